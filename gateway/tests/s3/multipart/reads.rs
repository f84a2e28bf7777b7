//! Reading multipart objects by part number, and listing their parts with GetObjectAttributes.

use bytes::Bytes;

use super::{PART_BYTES_MIN, Upload, etag_of, server};
use crate::support::client::TestResponse;

/// Part numbers need not be consecutive.
const NUMBERS: [u16; 3] = [2, 5, 9];

fn bodies() -> [Bytes; 3] {
    [vec![1; PART_BYTES_MIN].into(), vec![2; PART_BYTES_MIN + 1].into(), Bytes::from_static(b"the last")]
}

async fn uploaded(upload: &Upload) {
    let mut parts = Vec::new();
    for (number, body) in NUMBERS.into_iter().zip(bodies()) {
        parts.push((number, etag_of(&body)));
        upload.part(number, body).await.ok();
    }
    upload.complete(&parts).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_part_is_read_by_its_number() {
    let server = server().await;
    uploaded(&Upload::create(&server.http, "/bucket/k").await).await;
    let size: usize = bodies().iter().map(Bytes::len).sum();
    let request = |method: &'static str, number: u16| {
        let http = server.http.clone();
        async move {
            let request = http.request(method, &format!("/bucket/k?partNumber={number}"));
            request.header("x-amz-checksum-mode", "ENABLED").send().await
        }
    };
    let mut at = 0;
    for (number, body) in NUMBERS.into_iter().zip(bodies()) {
        let got = request("GET", number).await.ok();
        assert_eq!((got.status.as_u16(), got.header("x-amz-mp-parts-count")), (206, "3"));
        assert!(got.body == body, "part {number}");
        assert_eq!(got.header("content-range"), format!("bytes {at}-{}/{size}", at + body.len() - 1));
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, &body).to_be_bytes();
        let crc = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, crc);
        assert_eq!(got.header("x-amz-checksum-crc64nvme"), crc, "the part's own checksum");
        let head = request("HEAD", number).await.ok();
        assert_eq!((head.status.as_u16(), head.header("content-length")), (206, &*body.len().to_string()));
        at += body.len();
    }
    for number in [1, 3, 10, 10_000] {
        request("GET", number).await.assert_error(416, "InvalidPartNumber");
    }
    assert!(!server.http.get("/bucket/k").await.ok().headers.contains_key("x-amz-mp-parts-count"));
}

#[tokio::test(flavor = "multi_thread")]
async fn part_reports_composite_checksum_type() {
    let server = server().await;
    let begin = server.http.request("POST", "/bucket/k?uploads=").header("x-amz-checksum-algorithm", "SHA256");
    uploaded(&Upload::create_with(&server.http, "/bucket/k", begin).await).await;
    for target in ["/bucket/k", "/bucket/k?partNumber=5"] {
        let got = server.http.request("HEAD", target).header("x-amz-checksum-mode", "ENABLED").send().await.ok();
        assert_eq!(got.header("x-amz-checksum-type"), "COMPOSITE", "{target}");
        assert_eq!(got.header("x-amz-checksum-sha256").ends_with("-3"), target == "/bucket/k", "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn object_attributes_paginate_parts() {
    let server = server().await;
    uploaded(&Upload::create(&server.http, "/bucket/k").await).await;
    let page = |headers: &'static [(&'static str, &'static str)]| {
        let http = server.http.clone();
        async move {
            let mut request =
                http.request("GET", "/bucket/k?attributes").header("x-amz-object-attributes", "ObjectParts,ObjectSize");
            for (name, value) in headers {
                request = request.header(name, value);
            }
            request.send().await
        }
    };
    let summary = |response: &TestResponse| {
        let of = |name: &str| response.xml(name).unwrap_or_default();
        (response.xml_all("PartNumber").join(" "), of("IsTruncated"), of("NextPartNumberMarker"), of("PartsCount"))
    };
    let expected =
        |numbers: &str, more: &str, next: &str| (numbers.to_owned(), more.to_owned(), next.to_owned(), "3".to_owned());
    let all = page(&[]).await.ok();
    assert_eq!(summary(&all), expected("2 5 9", "false", "9"));
    assert_eq!(all.xml_all("Size"), bodies().map(|body| body.len().to_string()));
    assert_eq!(all.xml_all("ChecksumCRC64NVME").len(), 3);
    let first = page(&[("x-amz-max-parts", "2")]).await.ok();
    assert_eq!(summary(&first), expected("2 5", "true", "5"));
    let last = page(&[("x-amz-max-parts", "2"), ("x-amz-part-number-marker", "5")]).await.ok();
    assert_eq!(summary(&last), expected("9", "false", "9"));
    let after = page(&[("x-amz-part-number-marker", "9")]).await.ok();
    assert_eq!(summary(&after), expected("", "false", "9"));
    page(&[("x-amz-max-parts", "-1")]).await.assert_error(400, "InvalidArgument");
    page(&[("x-amz-part-number-marker", "x")]).await.assert_error(400, "InvalidArgument");
}
