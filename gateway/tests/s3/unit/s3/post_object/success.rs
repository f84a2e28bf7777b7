//! Tests of `s3::post_object::success`.

use cairn_gateway::protocol::form::Form;
use cairn_gateway::s3::post_object::success::{CreatedObject, respond};
use http::HeaderValue;
use http::header::{ETAG, LOCATION};
use s3s::{Body, HttpResponse};

fn respond_to(fields: &[(&str, &str)]) -> HttpResponse {
    let mut response = HttpResponse::new(Body::from("".to_owned()));
    response.headers_mut().insert(ETAG, HeaderValue::from_static("\"ab\""));
    let fields = fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    let form = Form { fields, ..Form::default() };
    respond(response, &form, &CreatedObject { bucket: "b", key: "a<b c", location: "http://h/b/a%3Cb%20c" })
}

#[test]
fn form_fields_select_the_response() {
    for (status, expected) in [(None, 204), (Some("200"), 200), (Some("404"), 204), (Some("201"), 201)] {
        let fields: Vec<_> = status.iter().map(|status| ("success_action_status", *status)).collect();
        let response = respond_to(&fields);
        assert_eq!(
            (response.status().as_u16(), &response.headers()[ETAG]),
            (expected, &HeaderValue::from_static("\"ab\""))
        );
        assert_eq!(response.headers()[LOCATION], "http://h/b/a%3Cb%20c");
        let body = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
        assert_eq!(body.contains("<Key>a&lt;b c</Key><ETag>\"ab\"</ETag>"), expected == 201, "{body}");
    }
    for (page, expected) in [
        ("https://x/done", "https://x/done?bucket=b&key=a%3Cb%20c&etag=%22ab%22"),
        ("http://x/?q=1", "http://x/?q=1&bucket=b&key=a%3Cb%20c&etag=%22ab%22"),
    ] {
        let response = respond_to(&[("success_action_redirect", page), ("success_action_status", "201")]);
        assert_eq!((response.status().as_u16(), response.headers()[LOCATION].to_str().unwrap()), (303, expected));
    }
    for page in ["javascript:alert(1)", "/relative", ""] {
        assert_eq!(respond_to(&[("success_action_redirect", page)]).status(), 204, "{page}");
    }
}
