//! Tests of `cairn bench`.

use std::process::Command;

use cairn_harness::server::Server;
use serde_json::Value;

use crate::{CAIRN, fresh};

/// Runs `cairn bench`. Returns its report, exit code and stderr.
fn bench(server: &Server, line: &str) -> (Value, i32, String) {
    let key = server.credentials();
    let output = Command::new(CAIRN)
        .args(["bench"])
        .args(line.split(' '))
        .args(["--endpoint", server.endpoint(), "--json"])
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", &key.secret_key)
        .output()
        .unwrap();
    let (out, printed) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(!out.contains(&key.secret_key) && !printed.contains(&key.secret_key), "the secret was printed");
    (serde_json::from_str(&out).unwrap_or_default(), output.status.code().unwrap(), printed.into_owned())
}

async fn buckets(server: &Server) -> String {
    let response = server.s3().request("GET", "/", "", &[], bytes::Bytes::new()).await;
    String::from_utf8(response.ok().to_vec()).unwrap()
}

#[tokio::test]
async fn every_workload_reports_results_and_cleans_up() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    for line in [
        "put --size 4KiB --concurrency 8 --duration 500ms",
        "put --size 0 --concurrency 2 --objects 50",
        "put --size 100KiB --concurrency 2 --objects 20 --sign-body",
        "get --size 300KiB --concurrency 4 --objects 20 --duration 500ms --verify",
        "stat --size 1KiB --concurrency 4 --objects 20 --duration 300ms",
        "list --size 1 --concurrency 2 --objects 1500 --duration 500ms",
        "delete --size 1KiB --concurrency 4 --objects 200",
        "mixed --size 20KiB --concurrency 6 --objects 60 --duration 4s --verify --threads 2",
        "multipart --size 6MiB --concurrency 2 --objects 6",
    ] {
        let (report, code, printed) = bench(&server, line);
        assert_eq!(code, 0, "{line}: {printed} {report}");
        assert_eq!(report["errors"], 0, "{line}: {report}");
        for figure in ["objects_per_second", "p50_ms", "p99_ms", "max_ms", "seconds"] {
            assert!(report[figure].as_f64().unwrap() > 0.0, "{line}: {figure} in {report}");
        }
        let moves =
            !line.contains("stat") && !line.contains("list") && !line.contains("delete") && !line.contains("--size 0");
        assert_eq!(report["mib_per_second"].as_f64().unwrap() > 0.0, moves, "{line}: {report}");
        if line.contains("--verify") {
            assert_eq!(report["verified"], report["by_operation"]["get"]["operations"], "{line}: {report}");
        }
        match line.split(' ').next().unwrap() {
            "delete" => assert_eq!(report["objects"], 200, "each object is deleted once"),
            "multipart" => assert_eq!((&report["objects"], &report["bytes"]), (&6.into(), &(36 << 20).into())),
            "mixed" => assert_eq!(report["by_operation"].as_object().unwrap().len(), 4, "{report}"),
            _ => {}
        }
    }
    let left = buckets(&server).await;
    assert!(!left.contains("<Name>"), "{left}");
}

#[test]
fn rate_limits_the_requests_and_a_backlog_counts_as_latency() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let run =
        |rate: u32| bench(&server, &format!("stat --size 1 --objects 2 --concurrency 2 --duration 1s --rate {rate}")).0;
    assert!((1..=20).contains(&run(20)["operations"].as_u64().unwrap()));
    assert!(run(10_000_000)["p999_ms"].as_f64().unwrap() > 500.0);
}

#[tokio::test]
async fn cleanup_removes_only_benchmark_objects() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let s3 = server.s3();
    s3.make_bucket("mine").await.ok();
    s3.put("mine", "precious", "p".into()).await.ok();
    let (_, code, printed) = bench(&server, "put --size 10 --concurrency 2 --objects 10 --bucket mine");
    assert_eq!(code, 0, "{printed}");
    let listed = s3.request("GET", "/mine", "list-type=2", &[], bytes::Bytes::new()).await.ok();
    let listed = String::from_utf8(listed.to_vec()).unwrap();
    assert!(listed.contains("<Key>precious</Key>") && listed.matches("<Key>").count() == 1, "{listed}");

    let (_, code, printed) = bench(&server, "put --size 10 --concurrency 2 --objects 10 --keep");
    assert_eq!(code, 0, "{printed}");
    assert!(printed.contains("keeping the objects in bucket cairn-bench-"), "{printed}");
    assert!(buckets(&server).await.contains("<Name>cairn-bench-"));
}

#[tokio::test]
async fn errors_are_reported_in_one_line() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    for (line, expected) in [
        ("put --concurrency 0", "--concurrency must be"),
        ("stat --verify", "--verify does not apply to the stat workload"),
        ("multipart --size 0", "makes 0 parts"),
    ] {
        let (report, code, printed) = bench(&server, line);
        assert_eq!((report, code), (Value::Null, 1), "{line}");
        assert!(printed.contains(expected) && printed.lines().count() == 1, "{line}: {printed}");
    }
    let run = |endpoint: &str, secret: &str| {
        let line =
            ["bench", "put", "--objects", "1", "--concurrency", "1", "--endpoint", endpoint, "--access-key", "AKID"];
        let output = Command::new(CAIRN).args(line).args(["--secret-key", secret]).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };
    let rejected = run(server.endpoint(), "an unknown secret");
    assert!(rejected.contains("InvalidAccessKeyId") && !rejected.contains("unknown secret"), "{rejected}");
    // Find a port on which nothing listens.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let unreachable = run(&format!("http://{free}"), "x");
    assert!(unreachable.contains("refused"), "{unreachable}");
    let plain = run(&server.endpoint().replace("http:", "https:"), "x");
    assert!(plain.contains("the server does not use TLS"), "{plain}");
}

#[tokio::test]
async fn comparison_of_two_servers_writes_a_table_and_a_page() {
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [first, second] = homes.each_ref().map(|home| fresh(home).start());
    let page = homes[0].path().join("page.html");
    let compare = |second_secret: &str| {
        Command::new(CAIRN)
            .args(["bench", "compare", first.endpoint(), second.endpoint(), "--html", page.to_str().unwrap()])
            .args("--sizes 4KiB,1MiB --turns 1 --duration 100ms --objects 8 --concurrency 2".split(' '))
            .env("AWS_ACCESS_KEY_ID", first.credentials().access_key)
            .env("AWS_SECRET_ACCESS_KEY", first.credentials().secret_key)
            .env("CAIRN_SECOND_ACCESS_KEY", second.credentials().access_key)
            .env("CAIRN_SECOND_SECRET_KEY", second_secret)
            .output()
            .unwrap()
    };
    let output = compare(&second.credentials().secret_key);
    assert!(output.status.success(), "{output:?}");
    let (table, html) = (String::from_utf8(output.stdout).unwrap(), std::fs::read_to_string(&page).unwrap());
    for load in ["put 4 KiB", "get 4 KiB", "get 1 MiB, first read", "get 1 MiB, third read", "stat", "list"] {
        assert!(table.lines().any(|line| line.trim_start().starts_with(load)), "{table}");
        assert_eq!(html.matches(&format!(">{load}<")).count(), 3, "two plots and the table: {html}");
    }
    assert!(!html.contains("NaN") && !html.contains("inf"), "{html}");

    // If one server fails, the earlier report is kept, and no benchmark bucket remains on either server.
    let refused = compare("a wrong secret");
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains(second.endpoint()));
    assert_eq!(std::fs::read_to_string(&page).unwrap(), html);
    for server in [&first, &second] {
        assert!(!buckets(server).await.contains("cairn-bench"));
    }
}
