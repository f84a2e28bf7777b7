//! A tenant multiplies 16 MiB by part copies, renames, rewinds and forks until its account reaches the implicit limit.

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::server::{Launch, Server};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};

use crate::{CAIRN, long};

fn element(document: &[u8], name: &str) -> String {
    let (_, rest) = str::from_utf8(document).unwrap().split_once(&format!("<{name}>")).unwrap();
    rest.split_once('<').unwrap().0.to_owned()
}

async fn repeat_object(s3: &S3, source: &str, path: &str, times: usize) {
    let upload = element(&s3.request("POST", path, "uploads=", &[], Bytes::new()).await.ok(), "UploadId");
    let copy = async |number: usize| {
        let query = format!("partNumber={number}&uploadId={upload}");
        let copied = s3.request("PUT", path, &query, &[("x-amz-copy-source", source)], Bytes::new()).await.ok();
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", element(&copied, "ETag"))
    };
    let parts: String = stream::iter(1..=times).map(copy).buffered(8).collect().await;
    let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    s3.request("POST", path, &format!("uploadId={upload}"), &[], document.into()).await.ok();
}

fn cli(server: &Server, command: &str) -> Value {
    let (text, _) = server.cli(&command.split(' ').chain(["--json"]).collect::<Vec<_>>());
    text.parse().unwrap_or_else(|_| panic!("{command}: {text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forks_stop_at_the_limit() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let drives = ["1", "2", "3"].map(|name| home.path().join(name));
    drives.iter().for_each(|drive| std::fs::create_dir(drive).unwrap());
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives).start();
    let credentials = server.s3().add_account("tenant").await;
    let tenant = S3::new(server.endpoint(), credentials);
    tenant.make_bucket("data").await.ok();
    tenant.put("data", "small", vec![7; 16 << 20].into()).await.ok();
    repeat_object(&tenant, "data/small", "/data/large", 10_000).await;
    cli(&server, "bucket history data --window 1d");
    let mut keys = vec!["large".to_owned()];
    for round in 0..10 {
        cli(&server, &format!("snapshot create data round-{round}"));
        let renamed: Vec<_> = (0..keys.len()).map(|number| format!("{round}/{number}")).collect();
        for (from, to) in keys.iter().zip(&renamed) {
            let source = [("x-amz-rename-source", &*format!("/data/{from}"))];
            tenant.request("PUT", &format!("/data/{to}"), "renameObject=", &source, Bytes::new()).await.ok();
        }
        for prefix in (0..round).map(|earlier| format!("{earlier}/")).chain(["large".to_owned()]) {
            cli(&server, &format!("bucket rewind data --to round-{round} --prefix {prefix} --yes --wait"));
        }
        keys.extend(renamed);
    }

    // Each fork adds 156 TiB.
    let mut forks = (1..110).map(|number| cli(&server, &format!("bucket fork data fork-{number} --wait")));
    forks.find(|job| job["exceptions"][0].is_string()).expect("a fork reaches the limit");
    // The remaining allowance is less than one large object, so copying one part by part must be refused midway.
    let upload = element(&tenant.request("POST", "/data/copy", "uploads=", &[], Bytes::new()).await.ok(), "UploadId");
    let mut refused = None;
    for number in 1..=10_000 {
        let query = format!("partNumber={number}&uploadId={upload}");
        let copy =
            tenant.request("PUT", "/data/copy", &query, &[("x-amz-copy-source", "data/small")], Bytes::new()).await;
        if !copy.is_success() {
            refused = Some(copy);
            break;
        }
    }
    let copy = refused.expect("a part is refused");
    assert!(copy.status() == Some(403) && format!("{copy:?}").contains("16 PiB"), "{copy:?}");
    server.s3().make_bucket("other").await.ok();
    server.s3().put("other", "key", "value".into()).await.ok();
    let job = cli(&server, "bucket fork data last --wait");
    assert_eq!(json!([job["state"], job["done"]]), json!(["finished", 0]));
    assert!(job["exceptions"][0].as_str().unwrap().contains("16 PiB"), "{job}");
    tenant.delete("data", &keys[0]).await.ok();
    assert_eq!(server.cli(&["audit"]).1, 0);
}
