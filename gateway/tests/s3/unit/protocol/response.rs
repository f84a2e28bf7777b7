//! Tests of `protocol::response`.

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_core::entropy::SeededEntropy;
use cairn_gateway::http::host::Hosts;
use cairn_gateway::http::request_id::RequestIds;
use cairn_gateway::protocol::error_document::{RequestSummary, ResponseContext};
use cairn_gateway::protocol::response::{finish, from_error, sanitize_xml};
use http::{HeaderValue, Method};
use s3s::{HttpResponse, s3_error};

fn finished(method: &Method) -> HttpResponse {
    let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
    let request = http::Request::builder().method(method).uri("/b/a&b").body(()).unwrap();
    let (request, hosts) = (RequestSummary::from_request(&request), Hosts::new(&[]));
    finish(from_error(s3_error!(NoSuchKey)), ResponseContext { request: &request, hosts: &hosts, region: "here", id })
}

#[test]
fn error_includes_resource_and_request_id() {
    let response = finished(&Method::GET);
    let id = response.headers()["x-amz-request-id"].to_str().unwrap().to_owned();
    let text = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
    assert!(text.contains("<Code>NoSuchKey</Code>"), "{text}");
    assert!(text.contains("<Resource>/b/a&amp;b</Resource>"), "{text}");
    assert!(text.contains(&format!("<RequestId>{id}</RequestId>")), "{text}");
    assert!(text.ends_with("</HostId></Error>"), "{text}");
    assert_eq!((response.status().as_u16(), &response.headers()["server"]), (404, &HeaderValue::from_static("Cairn")));
}

#[test]
fn an_error_for_head_has_no_body() {
    let response = finished(&Method::HEAD);
    assert_eq!(response.status(), 404);
    assert!(response.body().bytes().unwrap().is_empty());
    assert!(response.headers().contains_key("x-amz-id-2"));
}

#[test]
fn carriage_returns_and_noncharacters_are_sanitized() {
    for (written, expected) in [
        ("<a>b\nc\td</a>", None),
        ("<a>b\rc</a>", Some("<a>b&#13;c</a>")),
        ("<a>\u{FFFF}ä\u{FFFE}\u{FFFD}\r\n</a>", Some("<a>\u{FFFD}ä\u{FFFD}\u{FFFD}&#13;\n</a>")),
    ] {
        let sanitized = sanitize_xml(&Bytes::from_static(written.as_bytes()));
        assert_eq!(sanitized.as_deref(), expected.map(str::as_bytes), "{written:?}");
    }
}
