//! Concurrent completions, aborts, part uploads and source overwrites.

use cairn_test_support::memory_drives::seeded_bytes;
use futures::future::join_all;

use super::{PART_BYTES_MIN, Upload, assert_body, etag_of, server};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_completions_create_one_version() {
    let server = server().await;
    let http = &server.http;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    http.put("/bucket?versioning=", enabled).await.ok();
    let upload = Upload::create(http, "/bucket/k").await;
    let body = seeded_bytes(1, PART_BYTES_MIN);
    upload.part(1, body.clone()).await.ok();
    upload.part(2, "end").await.ok();
    let parts = [(1, etag_of(&body)), (2, etag_of(b"end"))];
    let responses = join_all((0..32).map(|_| upload.complete(&parts))).await;
    let ids: Vec<_> =
        responses.into_iter().map(|response| response.ok().header("x-amz-version-id").to_owned()).collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_eq!(http.get("/bucket?versions=").await.ok().xml_all("VersionId"), [ids[0].clone()]);
    assert_body(&http.get("/bucket/k").await, &[&body[..], b"end"].concat());
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn part_replacement_is_atomic_with_completion() {
    let server = server().await;
    for round in 0..20 {
        let upload = Upload::create(&server.http, &format!("/bucket/{round}")).await;
        let (old, new) = (seeded_bytes(1, 100_000), seeded_bytes(2, 100_001));
        upload.part(1, old.clone()).await.ok();
        let parts = [(1, etag_of(&old))];
        let (put, completed) = tokio::join!(upload.part(1, new.clone()), upload.complete(&parts));
        match completed.status.as_u16() {
            200 => assert_body(&server.http.get(&upload.target).await, &old),
            _ => {
                completed.assert_error(400, "InvalidPart");
                put.ok();
                upload.complete(&[(1, etag_of(&new))]).await.ok();
                assert_body(&server.http.get(&upload.target).await, &new);
            }
        }
    }
    // Replacing a part with the same bytes does not fail the completion.
    for round in 0..20 {
        let upload = Upload::create(&server.http, &format!("/bucket/same-{round}")).await;
        upload.part(1, "same").await.ok();
        let parts = [(1, etag_of(b"same"))];
        let (_, completed) = tokio::join!(upload.part(1, "same"), upload.complete(&parts));
        completed.ok();
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_and_abort_are_mutually_exclusive() {
    let server = server().await;
    for round in 0..20 {
        let upload = Upload::create(&server.http, &format!("/bucket/{round}")).await;
        upload.part(1, "part").await.ok();
        let parts = [(1, etag_of(b"part"))];
        let (aborted, completed) = tokio::join!(upload.abort(), upload.complete(&parts));
        match aborted.status.as_u16() {
            204 => {
                completed.assert_error(404, "NoSuchUpload");
                server.http.get(&upload.target).await.assert_error(404, "NoSuchKey");
            }
            _ => {
                aborted.assert_error(404, "NoSuchUpload");
                completed.ok();
                assert_body(&server.http.get(&upload.target).await, b"part");
            }
        }
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn part_copy_is_atomic_under_source_overwrites() {
    let server = server().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    let bodies = [seeded_bytes(1, 200_000), seeded_bytes(2, 200_000)];
    server.http.put("/bucket/source", bodies[0].clone()).await.ok();
    for round in 0..20 {
        let put = server.http.put("/bucket/source", bodies[round % 2].clone());
        let (put, copied) = tokio::join!(put, upload.copy(1, "/bucket/source", Some((0, 99_999))));
        put.ok();
        let etag = copied.ok().xml("ETag").unwrap();
        assert!(bodies.iter().any(|body| etag_of(&body[..100_000]) == etag), "a mixture");
    }
    server.check_invariants();
}
