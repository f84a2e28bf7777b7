//! Formats changes in the event message structure of AWS, for notifications and listeners.

use core::fmt::Write;

use cairn_core::{VersionId, WallTime};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::notification::event_name;
use serde_json::json;
use time::OffsetDateTime;
use time::macros::format_description;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Aws,
    /// For MinIO's listen API: event names start with `s3:`, and keys are not URL-encoded.
    Minio,
}

/// Formats the events of one bucket as elements of `Records`.
#[derive(Debug, Clone)]
pub struct EventFormat {
    dialect: Dialect,
    /// The region, already encoded as JSON.
    region: String,
    /// The `bucket` member of an event, already encoded as JSON.
    bucket: String,
}

impl EventFormat {
    pub fn new(dialect: Dialect, region: Option<&str>, bucket: &str, owner: &str) -> Self {
        let arn = format!("arn:aws:s3:::{bucket}");
        let bucket = json!({ "name": bucket, "ownerIdentity": { "principalId": owner }, "arn": arn }).to_string();
        Self { dialect, region: json!(region.unwrap_or("us-east-1")).to_string(), bucket }
    }

    pub fn change(&self, rule: &str, position: VersionId, change: &ChangeRow) -> String {
        let (key, subject) = (change.key.as_str(), &change.subject);
        let (name, key) = match self.dialect {
            Dialect::Aws => (event_name(change).trim_start_matches("s3:"), url_encode(key)),
            Dialect::Minio => (event_name(change), key.to_owned()),
        };
        let object = [
            Some(format!(r#""key":{}"#, json!(key))),
            subject.size.map(|size| format!(r#""size":{size}"#)),
            subject.etag.map(|etag| format!(r#""eTag":"{etag}""#)),
            (!subject.null).then(|| format!(r#""versionId":{}"#, json!(subject.id()))),
        ];
        let object = object.into_iter().flatten().collect::<Vec<_>>().join(",");
        let author = match change.author.as_deref() {
            Some("") => "Anonymous",
            author => author.unwrap_or("cairn"),
        };
        self.record(name, (change.time.displayed(), author), rule, &object, &sequencer(change.term, position))
    }

    /// Reports that events up to `position` were lost.
    pub fn gap(&self, term: Option<u64>, position: VersionId, time: WallTime) -> String {
        self.record("cairn:Gap", (time, "cairn"), "", r#""key":"""#, &sequencer(term, position))
    }

    /// Formats one event. The client's address and the request ids are placeholders: Cairn does not record them, but parsers
    /// require them.
    fn record(
        &self,
        name: &str,
        (time, author): (WallTime, &str),
        rule: &str,
        object: &str,
        sequencer: &str,
    ) -> String {
        let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
        let time = OffsetDateTime::from(time.to_system()).format(format).expect("the year has four digits");
        let (Self { region, bucket, .. }, author, rule) = (self, json!(author), json!(rule));
        format!(
            "{{\"eventVersion\":\"2.1\",\"eventSource\":\"aws:s3\",\"awsRegion\":{region},\"eventTime\":\"{time}\",\
             \"eventName\":\"{name}\",\"userIdentity\":{{\"principalId\":{author}}},\
             \"requestParameters\":{{\"sourceIPAddress\":\"0.0.0.0\"}},\
             \"responseElements\":{{\"x-amz-request-id\":\"\",\"x-amz-id-2\":\"\"}},\
             \"s3\":{{\"s3SchemaVersion\":\"1.0\",\"configurationId\":{rule},\"bucket\":{bucket},\
             \"object\":{{{object},\"sequencer\":\"{sequencer}\"}}}}}}"
        )
    }
}

/// The term comes first, because log positions differ between the sites of a pair. A log index has at most 48 bits.
fn sequencer(term: Option<u64>, position: VersionId) -> String {
    format!("{:04X}{:012X}{:04X}", term.unwrap_or(0).min(0xFFFF), position.index.0, position.ordinal)
}

/// Encodes a key as a form value, except for its slashes.
fn url_encode(key: &str) -> String {
    let mut encoded = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b' ' => encoded.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"/-_.*".contains(&byte) => encoded.push(byte.into()),
            _ => write!(encoded, "%{byte:02X}").expect("writing to a string cannot fail"),
        }
    }
    encoded
}
