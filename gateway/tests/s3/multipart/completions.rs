//! CompleteMultipartUpload: validation, conditions, many parts and versioning.

use cairn_state_machine::Table;
use cairn_test_support::memory_drives::seeded_bytes;

use super::{PART_BYTES_MIN, Upload, assert_body, etag_of, range, server};

#[tokio::test(flavor = "multi_thread")]
async fn invalid_part_lists_are_rejected() {
    let server = server().await;
    let http = &server.http;
    let upload = Upload::create(http, "/bucket/k").await;
    let large = seeded_bytes(1, PART_BYTES_MIN);
    for (number, body) in [(1, large.clone()), (2, "small".into()), (3, large.clone())] {
        upload.part(number, body).await.ok();
    }
    let (large, small, wrong) = (etag_of(&large), etag_of(b"small"), etag_of(b"other"));
    let named =
        |parts: &[(u16, &String)]| parts.iter().map(|(number, tag)| (*number, (*tag).clone())).collect::<Vec<_>>();
    for (parts, code) in [
        (named(&[]), "InvalidRequest"),
        (named(&[(3, &large), (1, &large)]), "InvalidPartOrder"),
        (named(&[(1, &large), (1, &wrong)]), "InvalidPart"),
        (named(&[(1, &wrong)]), "InvalidPart"),
        (named(&[(4, &large)]), "InvalidPart"),
        (named(&[(1, &large), (9_999, &large)]), "InvalidPart"),
        (named(&[(1, &large), (2, &small), (3, &large)]), "EntityTooSmall"),
        (named(&[(2, &small), (3, &large)]), "EntityTooSmall"),
        (named(&[(10_001, &small)]), "InvalidArgument"),
        (vec![(1, "made up".to_owned())], "InvalidPart"),
        (vec![(1, large.replace('"', "") + "-1")], "InvalidPart"),
    ] {
        upload.complete(&parts).await.assert_error(400, code);
    }
    for xml in ["", "<Other/>", "not xml", "<CompleteMultipartUpload><Part>"] {
        upload.request("POST", "").body(xml).send().await.assert_error(400, "MalformedXML");
    }
    let valid = named(&[(1, &wrong), (1, &large), (2, &small)]);
    let sized = |size: &str| upload.complete_request(&valid).header("x-amz-mp-object-size", size);
    sized("5").send().await.assert_error(400, "InvalidRequest");
    sized("-5").send().await.assert_error(400, "InvalidRequest");
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    server.check_invariants();
    // A subset of the parts, with unquoted ETags.
    let bare: Vec<_> = valid.iter().map(|(number, tag)| (*number, tag.replace('"', ""))).collect();
    upload.complete_request(&bare).header("x-amz-mp-object-size", &(PART_BYTES_MIN + 5).to_string()).send().await.ok();
    assert_body(&http.get("/bucket/k").await, &[&seeded_bytes(1, PART_BYTES_MIN)[..], b"small"].concat());
    server.check_invariants();
    let empty = Upload::create(http, "/bucket/empty").await;
    empty.part(1, "").await.ok();
    empty.complete(&[(1, etag_of(b""))]).await.ok();
    let got = http.get("/bucket/empty").await;
    assert_body(&got, b"");
    assert!(got.header("etag").ends_with("-1\""));
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn conditions_are_evaluated_at_completion() {
    let server = server().await;
    let http = &server.http;
    let old = http.put("/bucket/k", "old").await.ok().header("etag").to_owned();
    let upload = Upload::create(http, "/bucket/k").await;
    upload.part(1, "new").await.ok();
    let parts = [(1, etag_of(b"new"))];
    let with = |name: &str, value: &str| upload.complete_request(&parts).header(name, value);
    with("if-none-match", "*").send().await.assert_error(412, "PreconditionFailed");
    with("if-match", &etag_of(b"other")).send().await.assert_error(412, "PreconditionFailed");
    assert_body(&http.get("/bucket/k").await, b"old");
    assert_eq!(upload.list("").await.ok().xml_all("PartNumber"), ["1"], "the upload is unchanged");
    http.delete("/bucket/k").await.ok();
    with("if-match", &old).send().await.assert_error(404, "NoSuchKey");
    http.put("/bucket/k", "old").await.ok();
    with("if-match", &old).send().await.ok();
    assert_body(&http.get("/bucket/k").await, b"new");
    // Each of the three failed completions had built a manifest. Wait until all three are queued for removal.
    let abandoned = async {
        while server.count_rows(Table::Retirement) < 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), abandoned).await.unwrap();
    server.check_invariants();
}

/// This many parts need several manifest pages and log entries.
#[tokio::test(flavor = "multi_thread")]
async fn upload_with_hundreds_of_parts_completes() {
    const PARTS: u16 = 600;
    let server = server().await;
    let http = &server.http;
    let sources = [seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, PART_BYTES_MIN + 13)];
    for (source, name) in sources.iter().zip(["one", "two"]) {
        http.put(&format!("/bucket/{name}"), source.clone()).await.ok();
    }
    let upload = Upload::create(http, "/bucket/k").await;
    let which = |number: u16| usize::from(number.is_multiple_of(3));
    let mut parts = Vec::new();
    // Sparse numbers, so that part numbers and positions differ.
    for number in (1..=PARTS).map(|number| 7 * number) {
        let name = ["one", "two"][which(number)];
        let copied = upload.copy(number, &format!("/bucket/{name}"), None).await.ok();
        parts.push((number, copied.xml("ETag").unwrap()));
        assert_eq!(parts.last().unwrap().1, etag_of(&sources[which(number)]));
    }
    upload.complete(&parts).await.ok();
    let mut offsets = vec![0];
    for (number, _) in &parts {
        offsets.push(offsets.last().unwrap() + sources[which(*number)].len());
    }
    let head = http.request("HEAD", "/bucket/k").send().await.ok();
    assert_eq!(head.header("content-length"), offsets.last().unwrap().to_string());
    assert!(head.header("etag").ends_with("-600\""));
    for at in [1, 63, 64, 65, 256, 257, 599] {
        let (before, after) = (which(parts[at - 1].0), which(parts[at].0));
        let got = range(http, "/bucket/k", offsets[at] - 50, offsets[at] + 50).await;
        assert_body(&got, &[&sources[before][sources[before].len() - 50..], &sources[after][..50]].concat());
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn completion_returns_stable_version_id() {
    let server = server().await;
    let http = &server.http;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    http.put("/bucket?versioning=", enabled).await.ok();
    let mut ids = Vec::new();
    for body in ["one", "two"] {
        let upload = Upload::create(http, "/bucket/k").await;
        upload.part(1, body).await.ok();
        let parts = [(1, etag_of(body.as_bytes()))];
        let id = upload.complete(&parts).await.ok().header("x-amz-version-id").to_owned();
        assert_eq!(upload.complete(&parts).await.ok().header("x-amz-version-id"), id);
        ids.push(id);
    }
    for (id, body) in ids.iter().zip(["one", "two"]) {
        assert_body(&http.get(&format!("/bucket/k?versionId={id}")).await, body.as_bytes());
    }
    http.delete(&format!("/bucket/k?versionId={}", ids[1])).await.ok();
    assert_body(&http.get("/bucket/k").await, b"one");
    server.check_invariants();
}
