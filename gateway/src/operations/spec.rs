//! The columns of the table of operations.

use cairn_core::units::KIB;

use super::requirements::Requirement;
use super::settings::BucketSetting;
use crate::http::body::document::DocumentLimits;
use crate::http::body::xml::{check_configuration, check_xml};

#[derive(Debug, Clone, Copy)]
pub struct OperationSpec {
    /// The operation's name in s3s, in metrics and in traces.
    pub name: &'static str,
    pub requirement: Requirement,
    pub route: Route,
    /// The query parameter that selects it.
    pub subresource: Option<&'static str>,
    /// The name of the subresource in server access logs. Without one, the log says `BUCKET` or `OBJECT`. As on AWS, `UPLOAD`
    /// becomes `PART` for a PUT, and `TAGGING` becomes `OBJECT_TAGGING` for an object.
    pub log_name: Option<&'static str>,
    /// The supported query parameters, in addition to the subresource and those of a signature.
    pub parameters: &'static [&'static str],
    /// Query parameters that MinIO's clients send to every server, to ask for extensions. Like AWS, the gateway ignores them, and
    /// those clients work without the extra data.
    pub ignored_parameters: &'static [&'static str],
    /// The supported `x-amz-*` headers, in addition to the common ones. A trailing `*` matches any suffix.
    pub headers: &'static [&'static str],
    /// Which of [`ALL_CONDITIONS`] a write accepts.
    pub conditions: &'static [&'static str],
    pub body: BodyKind,
    pub existing_object: ExistingObject,
    /// Whether the operation works on an alias. True for reads and listings, and for the bucket queries that clients send before
    /// those.
    pub serves_alias: bool,
    /// Whether anonymous callers are refused, as on AWS, even if a policy or an ACL allows the operation.
    pub needs_signature: bool,
}

/// How a request for an operation is recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// By the router of s3s.
    S3,
    /// As a GET with the subresource.
    Get,
    /// As a POST with the subresource.
    Post,
}

#[derive(Debug, Clone, Copy)]
pub enum BodyKind {
    /// No body. If one is sent, it is not read.
    None,
    /// A short XML or JSON document, whose digests are verified as it is read.
    Document(DocumentLimits),
    Object,
    /// Streamed data of one part. The object's attributes were set when the upload was created.
    Part,
}

/// How an operation on a key depends on the object that has this key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingObject {
    /// The result may depend on it.
    Used,
    /// The object must exist, which is checked before the request body is read.
    Modified,
    /// The result is the same whether or not the object exists, unless the request has a condition or a version.
    Ignored,
}

/// The HTTP headers that restrict a write.
pub const ALL_CONDITIONS: &[&str] = &["if-match", "if-none-match", "if-unmodified-since"];

/// Headers that every operation supports or that have no effect. `x-amz-cf-id` is CloudFront's request id.
const COMMON_HEADERS: &[&str] = &[
    "x-amz-api-version",
    "x-amz-cf-id",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-expected-bucket-owner",
    "x-amz-security-token",
    "x-amz-user-agent",
];

/// Whether a header concerns the body's checksum. Unsupported algorithms are rejected when the header is parsed.
fn is_body_header(name: &str) -> bool {
    let checksum = name.strip_prefix("x-amz-checksum-").is_some_and(|kind| !matches!(kind, "mode" | "type"));
    checksum || matches!(name, "x-amz-sdk-checksum-algorithm" | "x-amz-trailer")
}

pub(super) const PAYER: &[&str] = &["x-amz-request-payer"];

const SHORT_DOCUMENT: DocumentLimits = DocumentLimits::new(64 * KIB, 2);

pub(super) const POLICY: BodyKind = BodyKind::Document(SHORT_DOCUMENT);

/// XML without control characters.
pub(super) const CONFIGURATION: BodyKind =
    BodyKind::Document(DocumentLimits { check: check_configuration, ..SHORT_DOCUMENT });

/// An XML body that may contain control characters. Its handler validates the values, and can return a more specific error.
pub(super) const XML: BodyKind = BodyKind::Document(DocumentLimits { check: check_xml, ..SHORT_DOCUMENT });

/// Begins a spec that accepts no parameter, header, condition, body or alias. `table!` fills in the name.
pub(super) const fn requires(requirement: Requirement) -> OperationSpec {
    OperationSpec {
        name: "",
        requirement,
        route: Route::S3,
        subresource: None,
        log_name: None,
        parameters: &[],
        ignored_parameters: &[],
        headers: &[],
        conditions: &[],
        body: BodyKind::None,
        existing_object: ExistingObject::Used,
        serves_alias: false,
        needs_signature: false,
    }
}

impl OperationSpec {
    pub fn is_read(&self) -> bool {
        ["Get", "Head", "List"].iter().any(|verb| self.name.starts_with(verb))
    }

    /// Whether the operation accepts the header `name`, which must start with `x-amz-` or `x-cairn-`.
    pub fn supports_header(&self, name: &str) -> bool {
        let for_body = !matches!(self.body, BodyKind::None) && is_body_header(name);
        let for_object = matches!(self.body, BodyKind::Object) && name.starts_with("x-amz-meta-");
        let for_operation = self.headers.iter().any(|supported| match supported.strip_suffix('*') {
            Some(begin) => name.starts_with(begin),
            None => *supported == name,
        });
        COMMON_HEADERS.contains(&name) || for_operation || for_body || for_object
    }

    pub(super) const fn setting(self, setting: BucketSetting) -> Self {
        self.subresource(setting.subresource()).logged_as(setting.log_name())
    }

    pub(super) const fn subresource(self, parameter: &'static str) -> Self {
        Self { subresource: Some(parameter), ..self }
    }

    pub(super) const fn logged_as(self, name: &'static str) -> Self {
        Self { log_name: Some(name), ..self }
    }

    pub(super) const fn route(self, route: Route) -> Self {
        Self { route, ..self }
    }

    pub(super) const fn parameters(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    pub(super) const fn ignored_parameters(self, ignored_parameters: &'static [&'static str]) -> Self {
        Self { ignored_parameters, ..self }
    }

    pub(super) const fn headers(self, headers: &'static [&'static str]) -> Self {
        Self { headers, ..self }
    }

    pub(super) const fn conditions(self, conditions: &'static [&'static str]) -> Self {
        Self { conditions, ..self }
    }

    pub(super) const fn body(self, body: BodyKind) -> Self {
        Self { body, ..self }
    }

    pub(super) const fn existing_object(self, existing_object: ExistingObject) -> Self {
        Self { existing_object, ..self }
    }

    pub(super) const fn serves_alias(self) -> Self {
        Self { serves_alias: true, ..self }
    }

    pub(super) const fn needs_signature(self) -> Self {
        Self { needs_signature: true, ..self }
    }
}
