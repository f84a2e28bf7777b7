//! Unusual requests, and details of responses, for which AWS's behavior is documented or recorded.

use crate::support::Server;
use crate::support::client::{RequestBuilder, as_user};

async fn server() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "text").await.ok();
    server
}

fn with_headers<'a>(request: RequestBuilder<'a>, headers: &[(&str, &str)]) -> RequestBuilder<'a> {
    headers.iter().fold(request, |request, (name, value)| request.header(name, value))
}

#[tokio::test]
async fn no_policy_opens_some_operations_to_anonymous_callers() {
    let server = server().await;
    let http = &server.http;
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}}"#;
    http.put("/bucket?policy=", policy).await.ok();
    http.request("PUT", "/bucket/open").anonymous().send().await.ok();
    let ownership =
        "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>";
    for (method, target, headers, body) in [
        ("POST", "/bucket/k?uploads=", &[][..], ""),
        ("PUT", "/bucket/copy", &[("x-amz-copy-source", "bucket/k")], ""),
        ("PUT", "/bucket?acl=", &[("x-amz-acl", "private")], ""),
        ("PUT", "/bucket/k?acl=", &[("x-amz-acl", "private")], ""),
        ("PUT", "/bucket?ownershipControls=", &[], ownership),
        ("GET", "/bucket?ownershipControls=", &[], ""),
        ("DELETE", "/bucket?ownershipControls=", &[], ""),
        // A rename includes a copy.
        ("PUT", "/bucket/renamed?renameObject=", &[("x-amz-rename-source", "k")], ""),
    ] {
        let request = || with_headers(http.request(method, target), headers).body(body);
        assert_eq!(request().anonymous().send().await.status, 403, "{method} {target}");
        as_user(request()).send().await.ok();
    }
}

#[tokio::test]
async fn invalid_requests_get_the_error_codes_of_aws() {
    let server = server().await;
    let ownerless = "<AccessControlPolicy><AccessControlList/></AccessControlPolicy>";
    let foreign = "<AccessControlPolicy><Owner><ID>1</ID></Owner><AccessControlList><Grant/></AccessControlList>\
                   </AccessControlPolicy>";
    let long = format!("<Tagging>{}</Tagging>", " ".repeat(64 * 1024));
    let preflight = [("origin", "https://example.com"), ("access-control-request-method", "PATCH")];
    for (method, target, headers, body, status, code) in [
        ("POST", "/", &[][..], "", 405, "MethodNotAllowed"),
        ("POST", "/bucket/k", &[], "", 405, "MethodNotAllowed"),
        ("POST", "/bucket", &[("content-type", "application/json")], "{}", 412, "PreconditionFailed"),
        ("PUT", "/bucket?acl=", &[], ownerless, 400, "MalformedACLError"),
        ("PUT", "/bucket/k?acl=", &[], ownerless, 400, "MalformedACLError"),
        ("PUT", "/bucket?acl=", &[], foreign, 400, "MalformedACLError"),
        ("PUT", "/bucket/k", &[("x-amz-checksum-md4", "AAAA")], "", 400, "InvalidRequest"),
        ("OPTIONS", "/bucket/k", &preflight, "", 400, "BadRequest"),
        ("PUT", "/bucket?tagging=", &[], &long, 400, "MaxMessageLengthExceeded"),
    ] {
        let response = with_headers(server.http.request(method, target), headers).body(body.to_owned()).send().await;
        let found = (response.status.as_u16(), response.xml("Code"));
        assert_eq!(found, (status, Some(code.to_owned())), "{method} {target}");
    }
}

#[tokio::test]
async fn empty_paging_parameters_count_as_absent() {
    let server = server().await;
    let http = &server.http;
    assert_eq!(http.get("/?continuation-token=").await.ok().xml_all("Name"), ["bucket"]);
    let id = http.request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    http.put(&format!("/bucket/k?partNumber=1&uploadId={id}"), "part").await.ok();
    for name in ["max-parts", "part-number-marker"] {
        assert_eq!(http.get(&format!("/bucket/k?{name}=&uploadId={id}")).await.ok().xml_all("PartNumber"), ["1"]);
    }
}

#[tokio::test]
async fn range_without_numbers_selects_the_whole_object() {
    let server = server().await;
    let read = server.http.request("GET", "/bucket/k").header("range", "bytes=-").send().await;
    assert_eq!((read.status.as_u16(), &*read.body), (200, &b"text"[..]));
}

#[tokio::test]
async fn undecodable_metadata_is_stored_as_it_was_sent() {
    let server = server().await;
    let http = &server.http;
    for value in ["=?UTF-8?B?=abc?=", "=?UTF-8?X?abc?=", "=?why?="] {
        http.request("PUT", "/bucket/k").header("x-amz-meta-note", value).send().await.ok();
        assert_eq!(http.get("/bucket/k").await.ok().header("x-amz-meta-note"), value);
    }
}

#[tokio::test]
async fn checksum_algorithm_of_a_put_is_never_an_error() {
    let server = server().await;
    let put = |algorithm| server.http.request("PUT", "/bucket/k").header("x-amz-checksum-algorithm", algorithm);
    assert_eq!(put("MADEUP").send().await.ok().header("x-amz-checksum-crc64nvme"), "AAAAAAAAAAA=");
    let other = || put("SHA1").header("x-amz-checksum-crc32", "AAAAAA==");
    assert_eq!(other().send().await.ok().header("x-amz-checksum-crc32"), "AAAAAA==");
    other().body("not empty").send().await.assert_error(400, "BadDigest");
}

#[tokio::test]
async fn checksum_type_of_an_upload_is_case_insensitive() {
    let server = server().await;
    let create = server.http.request("POST", "/bucket/k?uploads=").header("x-amz-checksum-algorithm", "crc32");
    let created = create.header("x-amz-checksum-type", "full_object").send().await.ok();
    assert_eq!(created.header("x-amz-checksum-type"), "FULL_OBJECT");
}

#[tokio::test]
async fn listed_buckets_have_a_region_and_an_arn() {
    let server = server().await;
    let listed = server.http.get("/?max-buckets=1").await.ok();
    assert_eq!(listed.xml_all("BucketRegion"), ["us-east-1"]);
    assert_eq!(listed.xml_all("BucketArn"), ["arn:aws:s3:::bucket"]);
}

#[tokio::test]
async fn last_page_of_uploads_has_next_markers() {
    let server = server().await;
    let http = &server.http;
    http.request("POST", "/bucket/a?uploads=").send().await.ok();
    let id = http.request("POST", "/bucket/b?uploads=").send().await.ok().xml("UploadId").unwrap();
    for (target, key, id) in [("/bucket?uploads=", "b", id.as_str()), ("/bucket?key-marker=b&uploads=", "", "")] {
        let page = http.get(target).await.ok();
        assert_eq!(page.xml_all("IsTruncated"), ["false"]);
        assert_eq!(page.xml_all("NextKeyMarker"), [key]);
        assert_eq!(page.xml_all("NextUploadIdMarker"), [id]);
    }
}
