//! Encodes the model's requests as HTTP, and decodes the responses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_harness::object_mix::MixRequest;
use cairn_s3_client::xml::{self, Element};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::admin;
use super::request::{Amendment, Attributes, Condition, Outcome, Reply, Request, Source, Target, md5};
use crate::client::Client;

pub type Response = (u16, http::HeaderMap, Bytes);

/// The subresources of a bucket, with their documents. `$` is the value that varies.
pub const CONFIGS: [(&str, &str); 7] = [
    ("versioning", "<VersioningConfiguration><Status>$</Status></VersioningConfiguration>"),
    (
        "object-lock",
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>$</Mode>\
         <Years>50</Years></DefaultRetention></Rule></ObjectLockConfiguration>",
    ),
    (
        "encryption",
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>$</SSEAlgorithm>\
         </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>",
    ),
    ("tagging", "<Tagging><TagSet><Tag><Key>t</Key><Value>$</Value></Tag></TagSet></Tagging>"),
    (
        "cors",
        "<CORSConfiguration><CORSRule><ID>$</ID><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>\
         </CORSConfiguration>",
    ),
    ("website", "<WebsiteConfiguration><IndexDocument><Suffix>$</Suffix></IndexDocument></WebsiteConfiguration>"),
    (
        "policy",
        r#"{"Version":"2012-10-17","Statement":[{"Sid":"$","Effect":"Allow","Principal":"*","Action":"s3:GetObject",
            "Resource":"arn:aws:s3:::BUCKET/a"}]}"#,
    ),
];

const FIELD_HEADERS: [(&str, &str); 9] = [
    ("etag", "etag"),
    ("version", "x-amz-version-id"),
    ("marker", "x-amz-delete-marker"),
    ("label", "x-amz-meta-label"),
    ("tags", "x-amz-tagging-count"),
    ("encryption", "x-amz-server-side-encryption"),
    ("mode", "x-amz-object-lock-mode"),
    ("until", "x-amz-object-lock-retain-until-date"),
    ("hold", "x-amz-object-lock-legal-hold"),
];

pub fn document(name: &str) -> &'static str {
    CONFIGS.iter().find(|(it, _)| *it == name).unwrap().1
}

#[derive(Debug, Clone, Default)]
pub struct Call {
    pub method: String,
    pub path: String,
    pub query: String,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

impl Call {
    pub fn new(method: &str, path: String, query: &str, body: impl Into<Bytes>) -> Self {
        Self { method: method.into(), path, query: query.into(), headers: Vec::new(), body: body.into() }
    }

    pub async fn send(&self, client: &Client) -> Response {
        let headers: Vec<_> = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let Self { method, path, query, body, .. } = self;
        Box::pin(client.request(MixRequest { method, path, query, headers: &headers, body: body.clone(), key: None }))
            .await
    }

    pub fn header(mut self, name: &str, value: Option<impl ToString>) -> Self {
        self.headers.extend(value.map(|value| (name.to_owned(), value.to_string())));
        self
    }

    fn condition(self, condition: &Condition) -> Self {
        match condition {
            Condition::Always => self,
            Condition::Absent => self.header("if-none-match", Some("*")),
            Condition::Etag(etag) => self.header("if-match", Some(format!("\"{etag}\""))),
        }
    }

    fn attributes(self, attributes: &Attributes) -> Self {
        self.header("x-amz-meta-label", Some(attributes.label))
            .header("x-amz-tagging", attributes.tag.map(|tag| format!("t={tag}")))
            .header("x-amz-server-side-encryption", attributes.encryption.as_ref())
            .header("x-amz-object-lock-mode", attributes.retention.map(|(mode, _)| mode))
            .header("x-amz-object-lock-retain-until-date", attributes.retention.map(|(_, year)| date(year)))
            .header("x-amz-object-lock-legal-hold", attributes.hold.map(on_or_off))
    }

    fn bypass(self, bypass: bool) -> Self {
        self.header("x-amz-bypass-governance-retention", bypass.then_some(true))
    }

    fn source(self, bucket: &str, source: &Source) -> Self {
        let ((key, id), range) = match source {
            Source::Body(data) => return Self { body: data.bytes(), ..self },
            Source::Copy(target, range) => (target, range),
        };
        let version = id.as_ref().map(|id| format!("?versionId={id}")).unwrap_or_default();
        self.header("x-amz-copy-source", Some(format!("{bucket}/{}{version}", escape(key))))
            .header("x-amz-copy-source-range", range.map(byte_range))
    }
}

fn date(year: u32) -> String {
    format!("{year}-01-01T00:00:00Z")
}

fn on_or_off(hold: bool) -> &'static str {
    if hold { "ON" } else { "OFF" }
}

fn byte_range((first, last): (usize, usize)) -> String {
    format!("bytes={first}-{last}")
}

/// Percent-encodes a key for a path, a query or a header.
pub fn escape(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(key, ESCAPED).collect()
}

#[expect(clippy::too_many_lines, reason = "a table with one row for each request")]
pub fn encode(bucket: &str, request: &Request) -> Call {
    let on_bucket =
        |method, name: &str, body: String| Call::new(method, format!("/{bucket}"), &format!("{name}="), body);
    let plain = |method| Call::new(method, format!("/{bucket}"), "", "");
    let on_key = |method, key: &str, query: &str| Call::new(method, format!("/{bucket}/{}", escape(key)), query, "");
    let on_version = |method, (key, id): &Target, query: &str, body: String| {
        let query = [query.to_owned(), id.as_ref().map(|id| format!("versionId={id}")).unwrap_or_default()].join("&");
        Call { body: body.into(), ..on_key(method, key, query.trim_matches('&')) }
    };
    let on_snapshot =
        |path, field: &str, number: &u32| admin("POST", path, &json!({"bucket": bucket, field: format!("s{number}")}));
    let get = |target, query| on_version("GET", target, query, String::new());
    match request {
        Request::CreateBucket { lock } => plain("PUT").header("x-amz-bucket-object-lock-enabled", lock.then_some(true)),
        Request::DeleteBucket | Request::AbortUploads => plain("DELETE"),
        Request::Configure("quota", bytes) => {
            let bytes = bytes.as_ref().map(|bytes| bytes.parse::<u64>().unwrap());
            admin("POST", "buckets/quota", &json!({"bucket": bucket, "bytes": bytes}))
        }
        Request::Snapshot(number) => on_snapshot("history/snapshots", "name", number),
        Request::DeleteSnapshot(number) => on_snapshot("history/snapshots/remove", "name", number),
        Request::Rewind(number) => on_snapshot("history/rewind", "to", number),
        Request::PollRewind => admin("GET", &format!("history/job?bucket={bucket}"), &Value::Null),
        Request::At(number, inner) => {
            let call = encode(&format!("{bucket}--s{number}-s3alias"), inner);
            if inner.is_read() { call } else { Call { path: encode(bucket, inner).path, ..call } }
        }
        Request::Configure(name, Some(value)) => {
            on_bucket("PUT", name, document(name).replace('$', value).replace("BUCKET", bucket))
        }
        Request::Configure(name, None) => on_bucket("DELETE", name, String::new()),
        Request::Write { key, source, attributes, replaces, condition } => {
            let directive = (*replaces && matches!(source, Source::Copy(..))).then_some("REPLACE");
            let call = on_key("PUT", key, "").source(bucket, source).attributes(attributes).condition(condition);
            call.header("x-amz-metadata-directive", directive).header("x-amz-tagging-directive", directive)
        }
        Request::Rename { from, to, condition, token } => {
            let call = on_key("PUT", to, "renameObject=").header("x-amz-rename-source", Some(from));
            call.header("x-amz-client-token", Some(token)).condition(condition)
        }
        Request::Commit { put, data, delete, condition, token } => {
            let (base64, token) = (STANDARD.encode(data.bytes()), token.to_string());
            let mut put = json!({"op": "put", "key": put, "base64": base64, "metadata": {"label": token}});
            Call::default()
                .condition(condition)
                .headers
                .into_iter()
                .for_each(|(name, it)| put[name.replace('-', "_")] = it.into());
            let document = json!({"token": token, "members": [{"op": "delete", "key": delete}, put]});
            on_bucket("POST", "cairn-commit", document.to_string())
        }
        Request::Delete { target, bypass, condition } => {
            on_version("DELETE", target, "", String::new()).bypass(*bypass).condition(condition)
        }
        Request::DeleteMany { targets, bypass } => {
            let object = |(key, id): &Target| {
                let id = id.as_ref().map(|id| format!("<VersionId>{id}</VersionId>")).unwrap_or_default();
                format!("<Object><Key>{}</Key>{id}</Object>", xml::escape(key))
            };
            let objects: String = targets.iter().map(object).collect();
            on_bucket("POST", "delete", format!("<Delete>{objects}</Delete>")).bypass(*bypass)
        }
        Request::Amend(target, amendment) => match *amendment {
            Amendment::Tag(None) => on_version("DELETE", target, "tagging=", String::new()),
            Amendment::Tag(Some(tag)) => {
                on_version("PUT", target, "tagging=", document("tagging").replace('$', &tag.to_string()))
            }
            Amendment::Public(is_public) => on_version("PUT", target, "acl=", String::new())
                .header("x-amz-acl", Some(if is_public { "public-read" } else { "private" })),
            Amendment::Hold(hold) => on_version(
                "PUT",
                target,
                "legal-hold=",
                format!("<LegalHold><Status>{}</Status></LegalHold>", on_or_off(hold)),
            ),
            Amendment::Retention { to, bypass } => {
                let to = to.map(|(mode, year)| {
                    format!("<Mode>{mode}</Mode><RetainUntilDate>{}</RetainUntilDate>", date(year))
                });
                on_version("PUT", target, "retention=", format!("<Retention>{}</Retention>", to.unwrap_or_default()))
                    .bypass(bypass)
            }
        },
        Request::CreateUpload(key, attributes) => on_key("POST", key, "uploads=").attributes(attributes),
        Request::Part((key, id), number, source) => {
            on_key("PUT", key, &format!("partNumber={number}&uploadId={id}")).source(bucket, source)
        }
        Request::Complete((key, id), parts, condition) => {
            let part = |(number, etag): &(u16, String)| {
                format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
            };
            let body = format!(
                "<CompleteMultipartUpload>{}</CompleteMultipartUpload>",
                parts.iter().map(part).collect::<String>()
            );
            Call { body: body.into(), ..on_key("POST", key, &format!("uploadId={id}")).condition(condition) }
        }
        Request::Abort((key, id)) => on_key("DELETE", key, &format!("uploadId={id}")),
        Request::Get(target, range) => get(target, "").header("range", range.map(byte_range)),
        Request::GetTag(target) => get(target, "tagging="),
        Request::GetAcl(target) => get(target, "acl="),
        Request::GetConfig(name) => on_bucket("GET", name, String::new()),
        Request::ListObjects => plain("GET"),
        Request::ListVersions => on_bucket("GET", "versions", String::new()),
        Request::ListUploads => on_bucket("GET", "uploads", String::new()),
        Request::ListParts((key, id)) => on_key("GET", key, &format!("uploadId={id}")),
    }
}

/// Splits a request into steps, each with its outcome. The last step's outcome stands for the whole request.
pub fn decode(request: &Request, response: Option<&Response>) -> Vec<(Request, Outcome)> {
    let outcome = response.map_or(Outcome::Unknown, |response| outcome(request, response));
    match request {
        Request::DeleteBucket if matches!(outcome, Outcome::Unknown) => {
            vec![(Request::AbortUploads, Outcome::Unknown), (Request::DeleteBucket, outcome)]
        }
        Request::DeleteBucket => vec![(Request::AbortUploads, Outcome::Optional), (Request::DeleteBucket, outcome)],
        Request::DeleteMany { targets, bypass } => {
            let results = response.filter(|it| it.0 == 200).map(|(.., body)| Element::parse(body).unwrap());
            let step = |target: &Target| {
                let result = results
                    .as_ref()
                    .map(|all| all.children.iter().find(|it| it.text("Key") == Some(target.0)).unwrap());
                let request = Request::Delete { target: target.clone(), bypass: *bypass, condition: Condition::Always };
                (request, result.map_or(outcome.clone(), outcome_of_key))
            };
            targets.iter().map(step).collect()
        }
        _ => vec![(request.clone(), outcome)],
    }
}

fn failure(code: &str) -> Outcome {
    match code {
        "InsufficientCapacity" | "ConditionalRequestConflict" | "NotImplemented" | "OperationAborted" => {
            Outcome::Refused
        }
        // A copy gets `HistoryExpired` if its snapshot is deleted between its read and its commit.
        "NoSuchHistory" | "HistoryExpired" => failure("NoSuchSnapshot"),
        "InternalError" | "ServiceUnavailable" | "SlowDown" => Outcome::Unknown,
        _ => Outcome::Replied(Reply { error: Some(code.into()), ..Reply::default() }),
    }
}

fn outcome_of_key(result: &Element) -> Outcome {
    let (marker, id) = (result.text("DeleteMarker").unwrap_or_default(), result.text("DeleteMarkerVersionId"));
    let fields = [("marker", marker.into()), ("versioned", id.is_some_and(|id| id != "null").to_string())].into();
    let reply = Reply { fields, ids: id.into_iter().map(Into::into).collect(), ..Reply::default() };
    result.text("Code").map_or(Outcome::Replied(reply), failure)
}

fn outcome(request: &Request, response: &Response) -> Outcome {
    use Request::{At, Configure, DeleteSnapshot, PollRewind, Rewind, Snapshot};
    let is_running = || serde_json::from_slice::<Value>(&response.2).unwrap()["state"] == "running";
    match (request, response.0) {
        (At(_, inner), _) => s3_outcome(inner, response),
        (PollRewind, 200) if is_running() => Outcome::Refused,
        (PollRewind, 404) => Outcome::Replied(Reply::default()),
        (Configure("quota", _) | Snapshot(_) | DeleteSnapshot(_) | Rewind(_) | PollRewind, status) => match status {
            ..300 => Outcome::Replied(Reply::default()),
            400..500 | 507 => Outcome::Refused,
            _ => Outcome::Unknown,
        },
        _ => s3_outcome(request, response),
    }
}

fn s3_outcome(request: &Request, (status, head, body): &Response) -> Outcome {
    let is_data = matches!(request, Request::Get(..)) && *status < 300;
    let root = if is_data { None } else { Element::parse(body) }.unwrap_or_default();
    let code = root.text("Code").unwrap_or_default();
    let message = root.text("Message").unwrap_or_default();
    match status {
        599 => return Outcome::Unknown,
        503 if message.contains("key service") => return Outcome::Optional,
        400..500 if matches!(request, Request::Configure("object-lock", _)) && message.contains("remote") => {
            return Outcome::Refused;
        }
        404 if matches!(request, Request::GetConfig(_)) && code != "NoSuchBucket" => {
            return Outcome::Replied(Reply::default());
        }
        300.. => return failure(code),
        _ => {}
    }
    let mut reply = Reply::default();
    for (field, name) in FIELD_HEADERS {
        reply.fields.extend(head.get(name).map(|value| (field, value.to_str().unwrap().replace('"', ""))));
    }
    reply.fields.extend(root.text("ETag").map(|etag| ("etag", etag.replace('"', ""))));
    let version = reply.fields.get("version").cloned();
    reply.fields.insert("versioned", version.as_ref().is_some_and(|id| id != "null").to_string());
    reply.ids.extend(version.or(root.text("UploadId").map(Into::into)));
    let mut list = |kinds: &[&str], names: &[&str]| -> String {
        let entries = Vec::from_iter(root.children.iter().filter(|child| kinds.contains(&&*child.name)));
        reply.ids =
            entries.iter().filter_map(|it| Some(it.text("VersionId").or(it.text("UploadId"))?.into())).collect();
        let entry = |entry: &Element| Vec::from_iter(names.iter().filter_map(|name| entry.text(name))).join(" ") + ";";
        entries.into_iter().map(entry).collect::<String>().replace('"', "")
    };
    let contents = match request {
        Request::Get(..) => md5(body),
        Request::GetTag(_) => root.text("TagSet/Tag/Value").unwrap_or_default().into(),
        Request::GetAcl(_) => String::from_utf8_lossy(body).contains("AllUsers").to_string(),
        Request::GetConfig(name) => {
            let (before, text) = (document(name).split_once('$').unwrap().0, String::from_utf8_lossy(body));
            let value = text.split_once(&before[before.rfind(['<', '{']).unwrap()..]).map_or("", |(_, rest)| rest);
            value.split(['<', '"']).next().unwrap().into()
        }
        Request::ListObjects => list(&["Contents"], &["Key", "ETag", "Size"]),
        Request::ListVersions => list(&["DeleteMarker", "Version"], &["Key", "VersionId", "IsLatest", "ETag", "Size"]),
        Request::ListUploads => list(&["Upload"], &["Key", "UploadId"]),
        Request::ListParts(_) => list(&["Part"], &["PartNumber", "ETag", "Size"]),
        _ => return Outcome::Replied(reply),
    };
    reply.fields.insert("contents", contents);
    Outcome::Replied(reply)
}
