//! Encrypted multipart uploads. All parts use the data key that was generated when the upload was created.

use cairn_erasure::testing::bytes_of;

use super::{PART, Upload, same};
use crate::encryption::{
    BY_CUSTOMER, BY_NAME, BY_OTHER, BY_SERVER, PLAIN, of_reader, server, shown, with, with_source,
};

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_and_copied_parts_are_encrypted() {
    let server = server().await;
    let http = &server.http;
    let (first, second, last) = (bytes_of(1, PART), bytes_of(2, PART + 1), bytes_of(3, 100));
    let whole = [&first[..], &second, &last].concat();
    for said in [PLAIN, BY_SERVER, BY_NAME, BY_CUSTOMER] {
        for source in [PLAIN, BY_SERVER, BY_OTHER] {
            with(http.ask("PUT", "/bucket/source"), source).body(second.clone()).send().await.ok();
            let upload = Upload::begun(http, "/bucket/k", with(http.ask("POST", "/bucket/k?uploads="), said)).await;
            let part = with(upload.ask("PUT", "partNumber=1"), of_reader(said)).body(first.clone()).send().await.ok();
            shown(&part, said);
            let copy = upload.ask("PUT", "partNumber=2").header("x-amz-copy-source", "/bucket/source");
            let copied = with(with_source(copy, source), of_reader(said)).send().await.ok();
            shown(&copied, said);
            let end = with(upload.ask("PUT", "partNumber=3"), of_reader(said)).body(last.clone()).send().await.ok();
            let tag = copied.xml("ETag").unwrap();
            let parts = [(1, part.header("etag").to_owned()), (2, tag), (3, end.header("etag").to_owned())];
            shown(&with(upload.completing(&parts), of_reader(said)).send().await.ok(), said);
            let got = with(http.ask("GET", "/bucket/k"), of_reader(said)).send().await;
            shown(&got, said);
            same(&got, &whole);
            let number = with(http.ask("GET", "/bucket/k?partNumber=2"), of_reader(said)).send().await;
            same(&number, &second);
        }
    }
    server.check();
}

#[tokio::test]
async fn part_requires_key_of_its_upload() {
    let server = server().await;
    let http = &server.http;
    let begin = |said| Upload::begun(http, "/bucket/k", with(http.ask("POST", "/bucket/k?uploads="), said));
    let (theirs, ours) = (begin(BY_CUSTOMER).await, begin(BY_NAME).await);
    for (upload, said) in [(&theirs, PLAIN), (&theirs, BY_OTHER), (&ours, BY_CUSTOMER)] {
        with(upload.ask("PUT", "partNumber=1"), said).body("x").send().await.refused(400, "InvalidRequest");
    }
    with(ours.ask("PUT", "partNumber=1"), BY_SERVER).body("x").send().await.refused(400, "InvalidArgument");
    // Some clients repeat the headers of CreateMultipartUpload.
    with(ours.ask("PUT", "partNumber=1"), BY_NAME).body("x").send().await.ok();
    let part = with(theirs.ask("PUT", "partNumber=1"), BY_CUSTOMER).body("x").send().await.ok();
    let parts = [(1, part.header("etag").to_owned())];
    with(theirs.completing(&parts), BY_OTHER).send().await.refused(400, "InvalidRequest");
    theirs.complete(&parts).await.ok();
    assert_eq!(with(http.ask("GET", "/bucket/k"), BY_CUSTOMER).send().await.ok().body, "x");
}
