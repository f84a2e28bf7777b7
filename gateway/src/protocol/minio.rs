//! What the S3 API does for clients that were written for MinIO. `docs/reference/minio.md` describes it.

use cairn_state_machine::rows::replication::{SOURCE_ENTRY, SOURCE_HEADER};
use http::HeaderMap;
use s3s::dto::{GetObjectAclOutput, Grantee};
use s3s::{S3Result, s3_error};

use crate::http::headers::text;
use crate::protocol::error_document::escape;
use crate::protocol::form::Form;
use crate::protocol::response::PrebuiltBody;

const EXTRACT_ARCHIVE: &str = "x-amz-meta-snowball-auto-extract";
const FORCE_DELETE: &str = "x-minio-force-delete";
const READ_IN_ARCHIVE: &str = "x-minio-extract";
const FAN_OUT: &str = "x-minio-fanout-list";
pub const SOURCE_IF_NONE_MATCH: &str = "x-amz-copy-source-if-none-match";

/// Whether a request comes from one of MinIO's SDKs. In two responses, some of them accept only MinIO's form, and some other
/// clients accept only that of AWS.
pub fn is_sdk(headers: &HeaderMap) -> bool {
    text(headers, "user-agent").is_some_and(|agent| agent.starts_with("MinIO ("))
}

/// Refuses the extensions with which the plain S3 operation would succeed without doing what the client has requested.
pub fn refuse_extensions(operation: &str, headers: &HeaderMap) -> S3Result<()> {
    let (name, advice) = match operation {
        // A replica is stored as it is at its source, where an earlier release may have kept the header as metadata.
        "PutObject" if is_set(headers, EXTRACT_ARCHIVE) && !is_replica(headers) => {
            (EXTRACT_ARCHIVE, "Upload the files of the archive one by one.")
        }
        // DeleteBucket may ignore this header, because it fails unless the bucket is empty. `mc rb --force` depends on that error.
        "DeleteObject" | "DeleteObjects" if is_set(headers, FORCE_DELETE) => {
            (FORCE_DELETE, "List the objects or versions, and delete each of them.")
        }
        "GetObject" | "HeadObject" | "ListObjectsV2" if is_set(headers, READ_IN_ARCHIVE) => {
            (READ_IN_ARCHIVE, "Download the archive.")
        }
        _ => return Ok(()),
    };
    Err(s3_error!(NotImplemented, "The header {name} is an extension of MinIO, and is not implemented. {advice}"))
}

/// Refuses a form that asks for its file to be stored under several keys.
pub fn refuse_fan_out(form: &Form) -> S3Result<()> {
    if form.field(FAN_OUT).is_some() {
        return Err(s3_error!(
            NotImplemented,
            "The field {FAN_OUT} is an extension of MinIO, and is not implemented. Upload the file once, and copy it."
        ));
    }
    Ok(())
}

/// minio-js 7 sends [`SOURCE_IF_NONE_MATCH`] without a value if its caller has not set that condition.
pub fn has_unset_source_condition(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(SOURCE_IF_NONE_MATCH).iter();
    matches!((values.next(), values.next()), (Some(only), None) if only.is_empty()) && is_sdk(headers)
}

/// Whether a header has any value other than a spelling of "false".
fn is_set(headers: &HeaderMap, name: &str) -> bool {
    let is_false = |value: &[u8]| ["", "0", "f", "false"].iter().any(|it| value.eq_ignore_ascii_case(it.as_bytes()));
    headers.get_all(name).iter().any(|value| !is_false(value.as_bytes()))
}

fn is_replica(headers: &HeaderMap) -> bool {
    headers.contains_key(SOURCE_HEADER) || headers.contains_key(format!("x-amz-meta-{SOURCE_ENTRY}"))
}

/// The response to GetObjectAcl with a `Type` element in each grantee, which minio-java 9 requires. AWS has only the attribute.
pub fn acl_document(acl: &GetObjectAclOutput) -> PrebuiltBody {
    let mut xml = Vec::from(
        r#"<?xml version="1.0" encoding="UTF-8"?><AccessControlPolicy xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#,
    );
    if let Some(owner) = &acl.owner {
        xml.extend_from_slice(b"<Owner>");
        element(&mut xml, "ID", owner.id.as_deref());
        element(&mut xml, "DisplayName", owner.display_name.as_deref());
        xml.extend_from_slice(b"</Owner>");
    }
    xml.extend_from_slice(b"<AccessControlList>");
    for grant in acl.grants.iter().flatten() {
        xml.extend_from_slice(b"<Grant>");
        if let Some(grantee) = &grant.grantee {
            write_grantee(&mut xml, grantee);
        }
        element(&mut xml, "Permission", grant.permission.as_ref().map(|permission| permission.as_str()));
        xml.extend_from_slice(b"</Grant>");
    }
    xml.extend_from_slice(b"</AccessControlList></AccessControlPolicy>");
    PrebuiltBody(xml.into())
}

fn write_grantee(xml: &mut Vec<u8>, grantee: &Grantee) {
    let kind = grantee.type_.as_str();
    let start = format!(r#"<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">"#);
    xml.extend_from_slice(start.as_bytes());
    element(xml, "Type", Some(kind));
    element(xml, "ID", grantee.id.as_deref());
    element(xml, "DisplayName", grantee.display_name.as_deref());
    element(xml, "URI", grantee.uri.as_deref());
    xml.extend_from_slice(b"</Grantee>");
}

fn element(xml: &mut Vec<u8>, name: &str, content: Option<&str>) {
    if let Some(content) = content {
        xml.extend_from_slice(format!("<{name}>").as_bytes());
        escape(content, xml);
        xml.extend_from_slice(format!("</{name}>").as_bytes());
    }
}
