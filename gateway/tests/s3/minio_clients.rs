//! Requests of clients that were written for MinIO.

use cairn_gateway::GatewayConfig;
use cairn_state_machine::batch::RELEASE_0_3_VERSION;

use crate::post_object::{form, post};
use crate::support::Server;

const AGENT: &str = "MinIO (linux; x64) minio-js/8.0.7";

fn begins_with_a_letter(id: &str) -> bool {
    id.starts_with(|first: char| first.is_ascii_alphabetic())
}

#[tokio::test]
async fn ids_cannot_be_taken_for_numbers() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    for _ in 0..20 {
        let created = http.request("POST", "/bucket/k?uploads=").send().await.ok();
        assert!(begins_with_a_letter(&created.xml("UploadId").unwrap()), "{created:?}");
        assert!(begins_with_a_letter(created.header("x-amz-request-id")), "{created:?}");
    }
    let first = http.get("/bucket?max-uploads=15&uploads=").await.ok();
    let marker = first.xml("NextUploadIdMarker").unwrap();
    let rest = http.get(&format!("/bucket?key-marker=k&upload-id-marker={marker}&uploads=")).await.ok();
    let ids = [first.xml_all("UploadId"), rest.xml_all("UploadId")].concat();
    assert!(ids.len() == 20 && ids.iter().chain([&marker]).all(|id| begins_with_a_letter(id)), "{ids:?}");
}

#[tokio::test]
async fn upload_id_has_its_former_form_until_the_upgrade_and_works_in_both() {
    let before = Server::at_version(RELEASE_0_3_VERSION, 6, GatewayConfig::default()).await.with_bucket().await;
    let id = before.http.request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    assert!(id.len() == 20 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    assert_eq!(before.http.get("/bucket?uploads=").await.ok().xml_all("UploadId"), [id]);

    let server = Server::start().await.with_bucket().await;
    let id = server.http.request("POST", "/bucket/k?uploads=").send().await.ok().xml("UploadId").unwrap();
    let former = &id[1..];
    server.http.put(&format!("/bucket/k?partNumber=1&uploadId={former}"), "part").await.ok();
    for id in [&id, former] {
        let parts = server.http.get(&format!("/bucket/k?uploadId={id}")).await.ok();
        assert_eq!((parts.xml("UploadId").as_deref(), parts.xml_all("Size")), (Some(id), vec!["4".to_owned()]));
    }
}

#[tokio::test]
async fn extensions_are_refused_by_name_and_change_nothing() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "kept").await.ok();
    for (method, header) in
        [("PUT", "x-amz-meta-snowball-auto-extract"), ("DELETE", "x-minio-force-delete"), ("GET", "x-minio-extract")]
    {
        let refused = http.request(method, "/bucket/k").header(header, "true").send().await;
        refused.assert_error(501, "NotImplemented");
        assert!(refused.xml("Message").unwrap().contains(header), "{refused:?}");
        assert_eq!(&*http.get("/bucket/k").await.ok().body, b"kept");
    }
    let remove_bucket = || http.request("DELETE", "/bucket").header("x-minio-force-delete", "true").send();
    remove_bucket().await.assert_error(409, "BucketNotEmpty");
    http.request("DELETE", "/bucket/k").header("x-minio-force-delete", "false").send().await.ok();
    remove_bucket().await.ok();
}

#[tokio::test]
async fn form_with_several_keys_is_refused_by_name() {
    let server = Server::start().await;
    let http = &server.http;
    http.request("PUT", "/bucket").header("x-amz-acl", "public-read-write").send().await.ok();
    let body = form(&[("key", "k"), ("x-minio-fanout-list", r#"{"key": "other"}"#)], "name", b"text", "");
    post(http, "/bucket", body).await.assert_error(501, "NotImplemented");
    assert_eq!(http.get("/bucket/k").await.status, 404);
}

#[tokio::test]
async fn empty_source_condition_of_minio_js_7_is_absent() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "text").await.ok();
    let modified = http.get("/bucket/k").await.header("last-modified").to_owned();
    let copy = |agent| {
        let request = http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k");
        request.header("x-amz-copy-source-if-none-match", "").header("user-agent", agent)
    };
    copy("curl").send().await.assert_error(400, "InvalidArgument");
    let conditional = copy(AGENT).header("x-amz-copy-source-if-modified-since", &modified);
    conditional.send().await.assert_error(412, "PreconditionFailed");
    copy(AGENT).send().await.ok();
}

#[tokio::test]
async fn only_the_global_namespace_of_buckets_is_accepted() {
    let server = Server::start().await;
    let create = |namespace| server.http.request("PUT", "/bucket").header("x-amz-bucket-namespace", namespace).send();
    create("account-regional").await.assert_error(501, "NotImplemented");
    create("global").await.ok();
}

#[tokio::test]
async fn sdks_of_minio_get_the_responses_that_they_can_parse() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    assert_eq!(http.request("PUT", "/bucket?tagging=").header("user-agent", AGENT).body(tags).send().await.status, 200);
    http.request("PUT", "/bucket/k").header("x-amz-acl", "public-read").send().await.ok();
    let plain = http.get("/bucket/k?acl=").await.ok();
    let typed = http.request("GET", "/bucket/k?acl=").header("user-agent", AGENT).send().await.ok();
    assert!(plain.xml_all("Type").is_empty());
    assert_eq!(typed.xml_all("Type"), ["Group", "CanonicalUser"]);
    for element in ["ID", "DisplayName", "URI", "Permission"] {
        assert_eq!(typed.xml_all(element), plain.xml_all(element));
    }
}
