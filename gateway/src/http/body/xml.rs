//! Rejects XML that `s3s` would read as something else than was written.
//!
//! `s3s` skips CDATA sections, skips text where it expects elements, and reads only the leading digits of a number. A rule for
//! `<Filter>logs/</Filter>` would thus apply to every object, and `<Days>1,000</Days>` would mean one day.

use quick_xml::Reader;
use quick_xml::events::Event;

use crate::http::body::BodyError;

/// Elements that contain other elements, but are also valid when empty. The root is always one.
const CONTAINERS: [&str; 21] = [
    "AbortIncompleteMultipartUpload",
    "AccessControlList",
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
    "RoutingRules",
    "Rule",
    "S3Key",
    "Tag",
    "TagSet",
    "TargetGrants",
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
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Nothing but white space so far.
    Unknown,
    Text,
    Integer,
    /// The integer has been read.
    Complete,
    Elements,
}

/// A document that is not well-formed passes, and `s3s` reports it.
pub fn check_xml(document: &[u8]) -> Result<(), BodyError> {
    let mut reader = Reader::from_reader(document);
    reader.config_mut().expand_empty_elements = true;
    let mut open: Vec<Content> = Vec::new();
    loop {
        let text = match reader.read_event() {
            Ok(Event::Start(start)) => {
                let name = start.name();
                if open.len() == DEPTH_MAX || open.last() == Some(&Content::Text) {
                    return Err(BodyError::Xml);
                }
                let content = match open.last_mut().map(|parent| *parent = Content::Elements) {
                    Some(()) if INTEGERS.contains(&name.as_ref()) => Content::Integer,
                    Some(()) if !CONTAINERS.contains(&name.as_ref()) => Content::Unknown,
                    _ => Content::Elements,
                };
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
            Content::Integer | Content::Complete | Content::Elements => return Err(BodyError::Xml),
        };
    }
}

/// `s3s` also reads control characters that it refuses to write, so a configuration with one could not be returned.
pub fn check_configuration(document: &[u8]) -> Result<(), BodyError> {
    let is_control = |byte: &u8| *byte < b' ' && !b"\t\n\r".contains(byte);
    if document.iter().any(is_control) { Err(BodyError::Xml) } else { check_xml(document) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_rule(content: &str) -> Result<(), BodyError> {
        check_xml(format!("<Configuration>\n <Rule>{content}</Rule>\n</Configuration>").as_bytes())
    }

    #[test]
    fn text_that_would_be_dropped_is_rejected() {
        for content in [
            "<Filter>logs/</Filter>",
            r#"<Filter xmlns="x" >logs/</Filter>"#,
            "<Filter><!-- -->logs/</Filter>",
            "<Filter>&#97;</Filter>",
            "<Filter><And>logs/</And></Filter>",
            "<Filter><Prefix/>logs/</Filter>",
            "<Object>v1<Key>a</Key></Object>",
            "<Object><Key>a</Key>v1</Object>",
            "<Days>1,000</Days>",
            "<Days>1<!-- -->e3</Days>",
            "<ObjectSizeGreaterThan>10 MB</ObjectSizeGreaterThan>",
            &"<a>".repeat(DEPTH_MAX),
        ] {
            assert_eq!(check_rule(content), Err(BodyError::Xml), "{content}");
        }
        assert_eq!(check_xml(b"<LegalHold>ON</LegalHold>"), Err(BodyError::Xml));
        assert_eq!(check_rule("<Key>a<![CDATA[.tmp]]></Key>"), Err(BodyError::Cdata));
    }

    #[test]
    fn ordinary_documents_pass() {
        for content in [
            "<Filter/>",
            "<Filter>\n  <!-- <![CDATA[ --> <Prefix> a &amp; b </Prefix>\n</Filter>",
            "<Expiration><Days>-1</Days></Expiration><Key>Filter</Key>",
        ] {
            assert_eq!(check_rule(content), Ok(()), "{content}");
        }
    }
}
