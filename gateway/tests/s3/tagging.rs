//! Tags of objects, versions and buckets.

use crate::support::Server;
use crate::support::client::{HttpClient, TestResponse};

fn set(tags: &[(&str, &str)]) -> String {
    let tags = tags.iter().map(|(name, value)| format!("<Tag><Key>{name}</Key><Value>{value}</Value></Tag>"));
    format!("<Tagging><TagSet>{}</TagSet></Tagging>", tags.collect::<String>())
}

async fn put(http: &HttpClient, target: &str, tags: &[(&str, &str)]) -> TestResponse {
    let body = set(tags);
    let digest = crate::support::md5(&body);
    http.request("PUT", target).header("content-md5", &digest).body(body).send().await
}

async fn tags(http: &HttpClient, target: &str) -> Vec<(String, String)> {
    let response = http.get(target).await.ok();
    response.xml_all("Key").into_iter().zip(response.xml_all("Value")).collect()
}

fn pairs(tags: &[(&str, &str)]) -> Vec<(String, String)> {
    tags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[tokio::test]
async fn object_tags_can_be_set_on_put_and_later() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let created = http.request("PUT", "/bucket/k").header("x-amz-tagging", "foo=bar&bar&a+b=%C3%A4").body("text");
    let created = created.send().await.ok();
    assert_eq!(tags(http, "/bucket/k?tagging=").await, pairs(&[("a b", "ä"), ("bar", ""), ("foo", "bar")]));
    let before = http.get("/bucket/k").await.ok();
    assert_eq!(before.header("x-amz-tagging-count"), "3");
    put(http, "/bucket/k?tagging=", &[("z", "1"), ("y", "2")]).await.ok();
    assert_eq!(tags(http, "/bucket/k?tagging=").await, pairs(&[("y", "2"), ("z", "1")]));
    let head = http.request("HEAD", "/bucket/k").send().await.ok();
    assert_eq!((head.header("x-amz-tagging-count"), head.header("etag")), ("2", created.header("etag")));
    assert_eq!(head.header("last-modified"), before.header("last-modified"), "tagging does not create a version");
    assert_eq!(http.delete("/bucket/k?tagging=").await.ok().status, 204);
    assert!(tags(http, "/bucket/k?tagging=").await.is_empty());
    assert!(!http.get("/bucket/k").await.ok().headers.contains_key("x-amz-tagging-count"));
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"text");
    server.check_invariants();
}

#[tokio::test]
async fn invalid_tags_are_rejected_without_effect() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.request("PUT", "/bucket/k").header("x-amz-tagging", "a=1").body("text").send().await.ok();
    let names: Vec<String> = (0..11).map(|number| number.to_string()).collect();
    let eleven: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
    let (long_name, long_value) = ("n".repeat(129), "v".repeat(257));
    put(http, "/bucket/k?tagging=", &eleven).await.assert_error(400, "BadRequest");
    for rejected in [&[(&*long_name, "")][..], &[("n", &*long_value)], &[("n", "1"), ("n", "2")], &[("", "x")]] {
        put(http, "/bucket/k?tagging=", rejected).await.assert_error(400, "InvalidTag");
    }
    http.put("/bucket/k?tagging=", "<Tagging></Tagging>").await.assert_error(400, "MalformedXML");
    for (header, code) in [("a=1&a=2", "InvalidArgument"), ("a=%zz", "InvalidArgument"), ("aws:a=1", "InvalidTag")] {
        let request = http.request("PUT", "/bucket/other").header("x-amz-tagging", header).body("text");
        request.send().await.assert_error(400, code);
    }
    assert_eq!(tags(http, "/bucket/k?tagging=").await, pairs(&[("a", "1")]));
    http.get("/bucket/other?tagging=").await.assert_error(404, "NoSuchKey");
    put(http, "/bucket/other?tagging=", &[("a", "1")]).await.assert_error(404, "NoSuchKey");
    http.delete("/bucket/other?tagging=").await.assert_error(404, "NoSuchKey");
    put(http, "/missing/k?tagging=", &[("a", "1")]).await.assert_error(404, "NoSuchBucket");
    put(http, "/bucket/k?tagging=", &eleven[..10]).await.ok();
}

#[tokio::test]
async fn each_version_has_its_own_tags() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "null").await.ok();
    http.put("/bucket?versioning=", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
        .await
        .ok();
    let old = http.put("/bucket/k", "old").await.ok().header("x-amz-version-id").to_owned();
    let new = http.put("/bucket/k", "new").await.ok().header("x-amz-version-id").to_owned();
    for (id, value) in [("null", "0"), (old.as_str(), "1"), (new.as_str(), "2")] {
        let response = put(http, &format!("/bucket/k?tagging=&versionId={id}"), &[("n", value)]).await.ok();
        assert_eq!(response.header("x-amz-version-id"), id);
    }
    for (id, value) in [("null", "0"), (old.as_str(), "1"), (new.as_str(), "2")] {
        assert_eq!(tags(http, &format!("/bucket/k?tagging=&versionId={id}")).await, pairs(&[("n", value)]));
    }
    let newest = http.get("/bucket/k?tagging=").await.ok();
    assert_eq!(newest.header("x-amz-version-id"), new);
    assert_eq!(http.delete(&format!("/bucket/k?tagging=&versionId={old}")).await.ok().header("x-amz-version-id"), old);
    assert!(tags(http, &format!("/bucket/k?tagging=&versionId={old}")).await.is_empty());
    let marker = http.delete("/bucket/k").await.ok().header("x-amz-version-id").to_owned();
    put(http, "/bucket/k?tagging=", &[("a", "1")]).await.assert_error(404, "NoSuchKey");
    let named = format!("/bucket/k?tagging=&versionId={marker}");
    put(http, &named, &[("a", "1")]).await.assert_error(405, "MethodNotAllowed");
    http.get(&named).await.assert_error(405, "MethodNotAllowed");
    put(http, "/bucket/never?tagging=&versionId=null", &[("a", "1")]).await.assert_error(404, "NoSuchVersion");
    server.check_invariants();
}

#[tokio::test]
async fn bucket_tags_round_trip() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.get("/bucket?tagging=").await.assert_error(404, "NoSuchTagSet");
    assert_eq!(put(http, "/bucket?tagging=", &[("team", "store"), ("cost", "")]).await.ok().status, 204);
    assert_eq!(tags(http, "/bucket?tagging=").await, pairs(&[("cost", ""), ("team", "store")]));
    let names: Vec<String> = (0..51).map(|number| number.to_string()).collect();
    let many: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
    put(http, "/bucket?tagging=", &many).await.assert_error(400, "BadRequest");
    put(http, "/bucket?tagging=", &many[..50]).await.ok();
    assert_eq!(tags(http, "/bucket?tagging=").await.len(), 50);
    assert_eq!(http.delete("/bucket?tagging=").await.ok().status, 204);
    http.delete("/bucket?tagging=").await.ok();
    http.get("/bucket?tagging=").await.assert_error(404, "NoSuchTagSet");
    put(http, "/bucket?tagging=", &[("a", "1")]).await.ok();
    http.delete("/bucket").await.ok();
    http.put("/bucket", "").await.ok();
    http.get("/bucket?tagging=").await.assert_error(404, "NoSuchTagSet");
    http.get("/missing?tagging=").await.assert_error(404, "NoSuchBucket");
    server.check_invariants();
}

#[tokio::test]
async fn s3_control_manages_bucket_tags() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let target = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket";
    let request = |method, target: &str| http.request(method, target).header("x-amz-account-id", "000000000000");
    let listed = async || {
        let response = request("GET", target).send().await.ok();
        response.xml_all("Key").into_iter().zip(response.xml_all("Value")).collect::<Vec<_>>()
    };
    let tag = async |tags: &str| {
        let begin = "<TagResourceRequest xmlns=\"http://awss3control.amazonaws.com/doc/2018-08-20/\">";
        let body = format!("{begin}<Tags>{tags}</Tags></TagResourceRequest>");
        request("POST", target).body(body).send().await
    };
    assert!(listed().await.is_empty());
    put(http, "/bucket?tagging=", &[("a", "1"), ("b", "2")]).await.ok();
    assert_eq!(tag("<Tag><Key>b</Key><Value>&lt;3</Value></Tag>").await.status, 400, "`<` is not allowed in a tag");
    let tagged = tag("<Tag><Key>b</Key><Value>3</Value></Tag><Tag><Key>c</Key><Value>4</Value></Tag>").await;
    assert_eq!(tagged.status, 204);
    assert_eq!(listed().await, pairs(&[("a", "1"), ("b", "3"), ("c", "4")]));
    assert_eq!(request("DELETE", &format!("{target}?tagKeys=a&tagKeys=c")).send().await.status, 204);
    assert_eq!(tags(http, "/bucket?tagging=").await, pairs(&[("b", "3")]));
    assert_eq!(request("DELETE", &format!("{target}?tagKeys=b")).send().await.status, 204);
    http.get("/bucket?tagging=").await.assert_error(404, "NoSuchTagSet");
    let of_account = request("GET", target).header("host", "000000000000.localhost").send().await;
    assert_eq!(of_account.status, 200, "an account id in the host name is not a bucket");
    request("GET", "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Amissing").send().await.assert_error(404, "NoSuchBucket");
    request("GET", target).anonymous().send().await.assert_error(403, "AccessDenied");
    http.get(target).await.assert_error(404, "NoSuchBucket");
}
