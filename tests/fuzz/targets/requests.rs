//! Targets for requests to the S3, IAM, STS and admin APIs. The parts of an input are requests, as [`super::script`] reads them.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use cairn_s3_client::xml::Element;
use percent_encoding::percent_decode;
use serde_json::{Value, json};

use super::script::{Response, Session, cut};
use super::server::{FIXTURE, with_server};
use super::{SEPARATOR, sample_file, split};

/// These requests would connect to a server or open a directory that the input names.
const EXCLUDED: [&str; 5] = ["=AssumeRoleWith", "v1/alerts", "v1/targets", "v1/backup/external", "v1/drives"];

pub fn run(input: &[u8]) -> bool {
    send_all(input).is_some_and(|responses| responses.iter().all(|response| (200..400).contains(&response.status)))
}

/// An input counts as accepted if its request is decoded, because many generated samples name things that do not exist.
pub fn admin(input: &[u8]) -> bool {
    let errors = ["invalid type", "unknown field", "invalid query string", "SignatureDoesNotMatch"];
    send_all(input).is_some_and(|responses| !errors.iter().any(|error| responses[0].text.contains(error)))
}

fn is_excluded(input: &[u8]) -> bool {
    let text = percent_decode(input).decode_utf8_lossy();
    EXCLUDED.iter().any(|excluded| text.contains(excluded))
}

fn send_all(input: &[u8]) -> Option<Vec<Response>> {
    if is_excluded(input) {
        return None;
    }
    with_server(async |server| {
        let (mut session, mut responses) = (Session { server, variables: FIXTURE.variables.clone() }, Vec::new());
        // A bandwidth limit can delay a response indefinitely, so allow timeouts if the input may set one.
        let may_wait = memchr::memmem::find(input, b"bandwidth").is_some();
        for request in split(input, SEPARATOR).into_iter().take(8) {
            responses.extend(send(&mut session, request, may_wait).await);
            if responses.last().is_some_and(|response| response.status == 200) {
                put_back(&mut session, request).await;
            }
        }
        if server.has_changed() && probe(&mut session, may_wait).await && !may_wait {
            server.keep_changes();
        }
        Some(responses).filter(|responses| !responses.is_empty())
    })
}

/// Exercises the state that an input has stored, because a bad value may do harm only when it is read. Returns whether the
/// fixture's users can still use their buckets; if not, further inputs would cover little code.
async fn probe(session: &mut Session<'_>, may_wait: bool) -> bool {
    static REQUESTS: LazyLock<Vec<u8>> = LazyLock::new(|| sample_file("probe").remove(0));
    let mut is_usable = true;
    for request in split(&REQUESTS, SEPARATOR) {
        let response = send(session, request, may_wait).await;
        is_usable &= response.is_some_and(|response| response.status == 200 || request.starts_with(b"@raw"));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let violations = cairn_invariants::check(&session.server.node.metadata().local_rows()).unwrap();
    assert!(violations.is_empty(), "{}", violations[0]);
    is_usable
}

/// Sends a request, and fails on a 500: the server is healthy, so no request may cause an internal error.
async fn send(session: &mut Session<'_>, request: &[u8], may_wait: bool) -> Option<Response> {
    let (response, line) = (session.send(request).await, cut(request, b"\n").0.escape_ascii());
    assert!(response.is_some() || may_wait, "no response to {line}");
    if std::env::var_os("CAIRN_TRACE").is_some() {
        eprintln!("{line}\n{}", response.as_ref()?.text);
    }
    let response = response?;
    assert!(response.status != 500, "500 for {line}: {}", response.text);
    let (head, body) = response.text.split_once("\r\n\r\n").unwrap_or_default();
    if body.starts_with("<?xml") && !head.contains("\netag:") {
        assert!(Element::parse(body.as_bytes()).is_some_and(|it| is_xml_text(&it)), "invalid XML for {line}: {body}");
    }
    Some(response)
}

/// Whether XML 1.0 can represent all of its text.
fn is_xml_text(element: &Element) -> bool {
    let is_valid = |c| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    element.content.chars().all(is_valid) && element.children.iter().all(is_xml_text)
}

/// If `request` stored a bucket configuration, reads the document back and checks that a PUT of it is accepted.
async fn put_back(session: &mut Session<'_>, request: &[u8]) {
    let (head, body) = cut(request, b"\n\n");
    let Some(target) = head.strip_prefix(b"PUT /data?").filter(|_| body.starts_with(b"<")) else { return };
    let target = String::from_utf8_lossy(cut(target, b"\n").0);
    let Some(stored) = send(session, format!("GET /data?{target}").as_bytes(), true).await else { return };
    let document = stored.text.split_once("\r\n\r\n").unwrap_or_default().1;
    if stored.status == 200 && !document.contains('$') {
        let put = format!("PUT /data?{target}\ncontent-md5: $md5\n\n{document}");
        let response = send(session, put.as_bytes(), true).await;
        response.inspect(|it| assert!(it.status < 300, "{target} cannot be put back: {document}\n{}", it.text));
    }
}

pub fn s3_samples() -> Vec<Vec<u8>> {
    sample_file("s3")
}

pub fn iam_samples() -> Vec<Vec<u8>> {
    sample_file("iam")
}

/// Requests for every operation of the OpenAPI document, and for MinIO's admin API.
pub fn admin_samples() -> Vec<Vec<u8>> {
    let (document, mut samples) = (cairn_admin_api::openapi::document(), BTreeSet::from_iter(sample_file("admin")));
    for route in cairn_admin_api::endpoints::ALL {
        let path = format!("{}{}", cairn_admin_api::endpoints::PREFIX, route.path);
        let operation = &document["paths"][&path][route.method.as_str().to_lowercase()];
        for with_optional in [false, true] {
            let example = |name: &str, schema: &Value| example(&document, name, schema, with_optional);
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let pairs =
                parameters.filter(|it| it["in"] == "query" && (with_optional || it["required"] == true)).map(|it| {
                    let name = it["name"].as_str().unwrap();
                    format!("{name}={}", example(name, &it["schema"]).to_string().trim_matches('"').replace('+', "%2B"))
                });
            let body = operation.pointer("/requestBody/content/application~1json/schema");
            let body = body.map_or(String::new(), |schema| example("", schema).to_string());
            let (path, query) = (path.replace("{name}", "other"), pairs.collect::<Vec<_>>().join("&"));
            samples.insert(format!("{} {path}?{query}\n\n{body}", route.method).into_bytes());
        }
    }
    samples.into_iter().filter(|sample| !is_excluded(sample)).collect()
}

/// A value for a field, which names something in the fixture where that is possible.
fn example(document: &Value, name: &str, schema: &Value, with_optional: bool) -> Value {
    let example = |name: &str, schema: &Value| example(document, name, schema, with_optional);
    let alternatives = ["oneOf", "anyOf", "allOf"].iter().find_map(|keyword| schema[keyword].as_array());
    if let Some(reference) = schema["$ref"].as_str() {
        return example(name, document.pointer(&reference[1..]).unwrap());
    } else if let Some(first) = alternatives.and_then(|alternatives| alternatives.first()) {
        return example(name, first);
    } else if let Some(value) = schema.get("const").or(schema["enum"].get(0)) {
        return value.clone();
    }
    match schema["type"].get(0).unwrap_or(&schema["type"]).as_str() {
        Some("boolean") => json!(false),
        Some("integer" | "number") => json!(if name.ends_with("seconds") { 3600 } else { 2 }),
        Some("array") => match schema["prefixItems"].as_array() {
            Some(items) => items.iter().map(|item| example(name, item)).collect(),
            None => json!([example(name, &schema["items"])]),
        },
        Some("string") => json!(match name {
            _ if name.ends_with("drive") || name == "drives" => FIXTURE.drive.to_string(),
            "node" | "nodes" => FIXTURE.node.to_string(),
            "bucket" => "data".into(),
            "name" | "user" => "alice".into(),
            "key" | "prefix" => "inline".into(),
            "access_key" => "ALICEALICEALICE1".into(),
            "account" => "default".into(),
            "target" => "remote".into(),
            "class" => "STANDARD".into(),
            "geometry" => "1+0".into(),
            "domain" => "drive".into(),
            "after" | "cursor" => "1".into(),
            _ => "first".to_owned(),
        }),
        _ => {
            let is_required = |name: &str| schema["required"].as_array().into_iter().flatten().any(|it| it == name);
            let fields = schema["properties"].as_object().into_iter().flatten();
            let fields = fields.filter(|(name, _)| with_optional || is_required(name));
            Value::Object(fields.map(|(name, schema)| (name.clone(), example(name, schema))).collect())
        }
    }
}
