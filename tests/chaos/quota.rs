//! Quotas and bucket limits. A quota is exact even with concurrent writers on all nodes.

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, S3};
use futures::future::join_all;
use tokio::time::{Duration, Instant};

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
    // The quota has room for `FIT` objects and 999 more bytes, which are too few for another object.
    let (cli_output, code) =
        cluster.cli(&["limit", "set", "--bucket", BUCKET, "--bytes", &(FIT * OBJECT_BYTES + 999).to_string()]);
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
    let usage: serde_json::Value = serde_json::from_str(&cluster.cli(&["bucket", "show", BUCKET, "--json"]).0).unwrap();
    assert_eq!((usage["objects"].as_u64(), usage["bytes"].as_u64()), (Some(40), Some(120_000)), "{usage}");
    assert_eq!(usage["quota_bytes"].as_u64(), Some(120_999));
    let (_, code) = cluster.cli(&["limit", "rm", "--bucket", BUCKET]);
    assert_eq!(code, 0);
    gateways[0].put(BUCKET, "more", body).await.ok();
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_limit_is_set_by_the_administrator_and_exempts_root() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let user = S3::new(server.endpoint(), server.s3().add_account("tenant").await);
    let limit = |args: &[&str]| server.cli(&[&["limit", "set"], args].concat());
    assert!(server.cli(&["limit", "show", "--all-accounts"]).0.contains("10000 buckets (the default)"));
    assert_eq!(limit(&["--all-accounts", "--max-buckets", "1"]).1, 0);
    user.make_bucket("first").await.ok();
    let rejected = user.make_bucket("second").await;
    assert!(rejected.status() == Some(400) && format!("{rejected:?}").contains("TooManyBuckets"), "{rejected:?}");
    for name in ["root-one", "root-two"] {
        server.s3().make_bucket(name).await.ok();
    }
    assert_eq!(
        limit(&["--account", "tenant", "--max-buckets", "2"]),
        ("tenant may own 2 buckets and owns 1\n".to_owned(), 0)
    );
    user.make_bucket("second").await.ok();
    assert_eq!(limit(&["--account", "missing", "--max-buckets", "2"]).1, 1);

    let expect = |line: &str, part: &str| {
        let (printed, code) = server.cli(&Vec::from_iter(line.split(' ')));
        assert!(code == 0 && printed.matches(part).count() == 1, "{line}: {printed}");
    };
    expect("limit ls", "2 of 2");
    expect("limit set --account tenant --max-buckets 3 --requests 100", "2 of 3");
    expect("limit ls", "2 of 3");
    expect("limit set --all-accounts --max-buckets 7", "7 buckets");
    expect("limit show --all-accounts", "7 buckets");
    expect("limit rm --account tenant", "2 of 3");
    expect("limit rm --account tenant --max-buckets", "7 buckets (the default)");
    expect("limit show --account tenant", "2 of 7");
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_gateways_share_a_rate_limit() {
    const LIMIT: f64 = 20.0;
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let gateways: Vec<S3> = cluster.nodes()[..2].iter().map(|node| cluster.s3(node)).collect();
    gateways[0].make_bucket(BUCKET).await.ok();
    assert_eq!(cluster.cli(&["limit", "set", "--bucket", BUCKET, "--requests", &LIMIT.to_string()]).1, 0);
    // Wait until each gateway admits about half of the limit. If they did not share it, each would admit all of it.
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (start, mut admitted) = (Instant::now(), [0_u32; 2]);
        while start.elapsed() < Duration::from_secs(3) {
            for (gateway, admitted) in gateways.iter().zip(&mut admitted) {
                *admitted += u32::from(gateway.get(BUCKET, "absent").await.status() == Some(404));
            }
        }
        let rates = admitted.map(|admitted| f64::from(admitted) / start.elapsed().as_secs_f64());
        if rates.iter().all(|rate| (0.35 * LIMIT..0.65 * LIMIT).contains(rate)) {
            break;
        }
        assert!(Instant::now() < deadline, "the gateways admit {rates:?} requests per second");
    }
    assert!(cluster.stop().success());
}
