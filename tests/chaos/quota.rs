//! Quotas and bucket limits. A quota is exact even with concurrent writers on all nodes.

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, S3};
use cairn_node::config::credentials::Credentials;
use futures::future::join_all;

use crate::CAIRN;
use crate::workload::BUCKET;

const OBJECT_BYTES: usize = 3000;

/// How many objects fit.
const FIT: usize = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_is_exact_with_concurrent_writers() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let gateways: Vec<S3> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    gateways[0].make_bucket(BUCKET).await.ok();
    // The remainder is too small for another object.
    let (cli_output, code) =
        cluster.cli(&["bucket", "quota", BUCKET, "--bytes", &(FIT * OBJECT_BYTES + 999).to_string()]);
    assert!(code == 0 && cli_output.contains("118.2 KiB"), "{cli_output}");
    let body = Bytes::from(vec![7; OBJECT_BYTES]);
    let keys: Vec<String> = (0..FIT * 2).map(|number| format!("k{number}")).collect();
    let puts = keys.iter().enumerate().map(|(number, key)| gateways[number % 3].put(BUCKET, key, body.clone()));
    let responses = join_all(puts).await;
    let rejected: Vec<_> = responses.iter().filter(|response| !response.is_success()).collect();
    assert_eq!(rejected.len(), FIT, "exactly the objects over the quota must be rejected");
    for response in rejected {
        let text = format!("{response:?}");
        assert!(response.status() == Some(403) && text.contains("<Code>QuotaExceeded</Code>"), "{text}");
    }
    // A delete is accepted and frees quota immediately.
    let stored = keys.iter().zip(&responses).find(|(_, response)| response.is_success()).unwrap().0;
    assert_eq!(gateways[1].put(BUCKET, "late", body.clone()).await.status(), Some(403));
    gateways[2].delete(BUCKET, stored).await.ok();
    gateways[1].put(BUCKET, "late", body.clone()).await.ok();
    let usage: serde_json::Value =
        serde_json::from_str(&cluster.cli(&["bucket", "usage", BUCKET, "--json"]).0).unwrap();
    assert_eq!((usage["objects"].as_u64(), usage["bytes"].as_u64()), (Some(40), Some(120_000)), "{usage}");
    assert_eq!(usage["quota_bytes"].as_u64(), Some(120_999));
    let (_, code) = cluster.cli(&["bucket", "quota", BUCKET, "--none"]);
    assert_eq!(code, 0);
    gateways[0].put(BUCKET, "more", body).await.ok();
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_limit_is_set_by_the_administrator_and_exempts_root() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let created = server.s3().request("POST", "/.cairn/v1/users", "", &[], Bytes::new()).await.ok();
    let created: serde_json::Value = serde_json::from_slice(&created).unwrap();
    let field = |name: &str| created[name].as_str().unwrap().to_owned();
    let key = field("access_key");
    let user = S3::new(server.endpoint(), Credentials { access_key: key.clone(), secret_key: field("secret_key") });
    let limit = |args: &[&str]| server.cli(&[&["bucket", "limit"], args].concat());
    assert!(limit(&[]).0.contains("10000 buckets (the default)"));
    assert_eq!(limit(&["--max", "1"]).1, 0);
    user.make_bucket("first").await.ok();
    let rejected = user.make_bucket("second").await;
    assert!(rejected.status() == Some(400) && format!("{rejected:?}").contains("TooManyBuckets"), "{rejected:?}");
    for name in ["root-one", "root-two"] {
        server.s3().make_bucket(name).await.ok();
    }
    assert_eq!(limit(&["--user", &key, "--max", "2"]), (format!("{key} may own 2 buckets and owns 1\n"), 0));
    user.make_bucket("second").await.ok();
    assert_eq!(limit(&["--user", "nobody", "--max", "2"]).1, 1);
    server.stop();
}
