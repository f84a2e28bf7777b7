//! Rejects XML documents that `s3s` would silently misread.
//!
//! `s3s` skips CDATA sections, attributes, text where it expects elements, and unknown children of roots and lists. It reads only
//! the leading digits of a number. A rule for `<Filter>logs/</Filter>` would thus apply to every object, a misspelled `<mode>` would
//! remove a retention, and `<Days>1,000</Days>` would mean one day.

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::QName;

use crate::http::body::BodyError;

/// The valid children of the roots and lists in which a skipped element would delete data or remove a protection.
fn known_children(name: &str) -> Option<&'static [&'static str]> {
    Some(match name {
        "AccessControlList" | "TargetGrants" => &["Grant"],
        "AccessControlPolicy" => &["AccessControlList", "Owner"],
        "BucketLoggingStatus" => &["LoggingEnabled"],
        "CompleteMultipartUpload" | "CompletedMultipartUpload" => &["Part"],
        "Delete" => &["Object", "Quiet"],
        "LegalHold" | "ObjectLockLegalHold" => &["Status"],
        "LifecycleConfiguration" | "BucketLifecycleConfiguration" => &["Rule", "ExpiryUpdatedAt"],
        "NotificationConfiguration" => {
            &["CloudFunctionConfiguration", "EventBridgeConfiguration", "QueueConfiguration", "TopicConfiguration"]
        }
        "ObjectLockConfiguration" => &["ObjectLockEnabled", "Rule"],
        "PublicAccessBlockConfiguration" => {
            &["BlockPublicAcls", "BlockPublicPolicy", "IgnorePublicAcls", "RestrictPublicBuckets"]
        }
        "ReplicationConfiguration" => &["Role", "Rule"],
        "Retention" | "ObjectLockRetention" => &["Mode", "RetainUntilDate"],
        "RoutingRules" => &["RoutingRule"],
        "Tagging" => &["TagSet"],
        "TagSet" | "Tags" => &["Tag"],
        "VersioningConfiguration" => &["ExcludedPrefixes", "ExcludeFolders", "MfaDelete", "Status"],
        "WebsiteConfiguration" => &["ErrorDocument", "IndexDocument", "RedirectAllRequestsTo", "RoutingRules"],
        _ => return None,
    })
}

/// Elements that must not contain text: `s3s` would skip the text, and accept the element as empty.
const STRUCTURES: [&str; 17] = [
    "AbortIncompleteMultipartUpload",
    "And",
    "Condition",
    "DefaultRetention",
    "DeleteMarkerReplication",
    "Expiration",
    "Filter",
    "FilterRule",
    "Grant",
    "NoncurrentVersionExpiration",
    "NoncurrentVersionTransition",
    "Part",
    "Redirect",
    "Rule",
    "S3Key",
    "Tag",
    "Transition",
];

const INTEGERS: [&str; 11] = [
    "Days",
    "DaysAfterInitiation",
    "MaxAgeSeconds",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
    "PartNumber",
    "Priority",
    "Size",
    "Years",
];

/// Bounds the parser's stack of open elements.
pub const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Nothing but white space so far.
    Unknown,
    Text,
    Integer,
    /// The integer has been read.
    Complete,
    /// Child elements, with the list of their valid names. `None` if `s3s` checks the names itself.
    Elements(Option<&'static [&'static str]>),
}

/// What a new element may contain. `parent` is `None` for the root.
fn open_element(start: &BytesStart<'_>, parent: Option<&mut Content>) -> Result<Content, BodyError> {
    let name = start.name().into_inner();
    // Allow only namespace declarations and attributes of `Grantee`: a grantee's type is the only XML attribute in S3.
    let is_allowed = |key: QName<'_>| key.as_namespace_binding().is_some() || name == "Grantee";
    if !start.attributes().with_checks(false).all(|attribute| attribute.is_ok_and(|it| is_allowed(it.key))) {
        return Err(BodyError::Xml);
    }
    let Some(parent) = parent else { return Ok(Content::Elements(known_children(name))) };
    match parent {
        Content::Unknown => *parent = Content::Elements(None),
        Content::Elements(known) if known.is_none_or(|known| known.contains(&name)) => {}
        _ => return Err(BodyError::Xml),
    }
    Ok(match known_children(name) {
        Some(known) => Content::Elements(Some(known)),
        None if STRUCTURES.contains(&name) => Content::Elements(None),
        None if INTEGERS.contains(&name) => Content::Integer,
        None => Content::Unknown,
    })
}

/// Rejects a document that `s3s` would misread. Syntax errors are not rejected here, because `s3s` reports them itself.
pub fn check_xml(document: &[u8]) -> Result<(), BodyError> {
    let mut reader = Reader::from_reader(document);
    reader.config_mut().expand_empty_elements = true;
    let mut open: Vec<Content> = Vec::new();
    loop {
        let text = match reader.read_event() {
            Ok(Event::Start(_)) if open.len() == DEPTH_MAX => return Err(BodyError::Xml),
            Ok(Event::Start(start)) => {
                let content = open_element(&start, open.last_mut())?;
                open.push(content);
                continue;
            }
            Ok(Event::End(_)) => {
                open.pop();
                continue;
            }
            Ok(Event::Text(text)) if !text.trim_ascii().is_empty() => Some(text),
            Ok(Event::GeneralRef(_)) => None,
            Ok(Event::CData(_)) => return Err(BodyError::Cdata),
            Ok(Event::Eof) | Err(_) => return Ok(()),
            Ok(_) => continue,
        };
        let Some(content) = open.last_mut() else { continue };
        *content = match content {
            Content::Unknown | Content::Text => Content::Text,
            Content::Integer if text.is_some_and(|it| it.trim_ascii().parse::<i64>().is_ok()) => Content::Complete,
            Content::Integer | Content::Complete | Content::Elements(_) => return Err(BodyError::Xml),
        };
    }
}

/// Like [`check_xml`], and rejects control characters. `s3s` parses them but refuses to write them, so a stored configuration
/// with one could not be read back.
pub fn check_configuration(document: &[u8]) -> Result<(), BodyError> {
    let is_control = |byte: &u8| *byte < b' ' && !b"\t\n\r".contains(byte);
    if document.iter().any(is_control) { Err(BodyError::Xml) } else { check_xml(document) }
}
