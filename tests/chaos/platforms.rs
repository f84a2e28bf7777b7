//! The portable fallbacks, and builds for other processors. See `docs/reference/platforms.md`.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, Server};
use futures::future::join_all;

use crate::{CAIRN, cross_program};

const TIMEOUT: Duration = Duration::from_secs(120);

/// The checksums of [`body`], from independent implementations.
const ETAG: &str = "\"bdf77fef935350420b700f29bc0851c4\"";
const CHECKSUMS: [(&str, &str); 5] = [
    ("x-amz-checksum-crc32", "Pw0utg=="),
    ("x-amz-checksum-crc32c", "enbwMA=="),
    ("x-amz-checksum-crc64nvme", "ZkthZ1ZEnSk="),
    ("x-amz-checksum-sha1", "y2u2He+qb/qk4OxcLlhyVmdpPsg="),
    ("x-amz-checksum-sha256", "gUSwA78Xlfz7LxNASmahfjD5I7gmjWgLGYi+AyLPLmU="),
];

fn body() -> Bytes {
    (0..1_500_001u32).map(|at| (at % 251 + at / 251) as u8).collect()
}

fn status(server: &Server) -> serde_json::Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap()
}

#[tokio::test]
async fn portable_server_survives_a_crash_and_reports_what_it_lacks() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).env("CAIRN_PORTABLE", "1").start();
    server.s3().make_bucket("stones").await.ok();
    server.s3().put("stones", "kept", body()).await.ok();
    let server = server.kill().start();
    assert!(server.s3().get("stones", "kept").await.ok() == body());
    let warnings = status(&server)["drives"][0]["engine"]["filesystem_warnings"].to_string();
    for missing in ["preallocation", "hole punching", "direct I/O"] {
        assert!(warnings.contains(missing), "{warnings}");
    }
}

#[test]
fn unidentified_disks_count_as_one() {
    in_mount_namespace("platforms::unidentified_disks_count_as_one", |home: &Path| {
        let drives = ["one", "two", "three"].map(|name| home.join(name));
        drives.iter().for_each(|drive| mount(drive, 1 << 30));
        for (portable, is_shared) in [("1", true), ("0", false)] {
            let server = Launch::server(CAIRN, &home.join("state"), &drives).env("CAIRN_PORTABLE", portable).start();
            server.wait_until_redundant(TIMEOUT);
            let verdict = status(&server)["verdict"].to_string();
            assert_eq!(verdict.contains("all 3 drives share one disk"), is_shared, "{verdict}");
        }
    });
}

#[test]
fn portable_cluster_stops_a_node_that_was_restarted_manually() {
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("with space")).env("CAIRN_PORTABLE", "1");
    let mut cluster = Cluster::from_launch(launch, 3);
    let node = cluster.nodes().remove(2);
    cluster.kill(&node);
    let node = cluster.restart(&node);
    assert!(cluster.stop().success());
    assert!(cairn_platform::process::has_exited(node.pid));
}

/// Each CPU architecture has its own code for hashes and parity. Both builds must verify and decode what one of them wrote.
#[tokio::test]
async fn builds_agree_on_checksums_and_parity() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let drives: Vec<_> = (1..=6).map(|number| home.path().join(format!("drive-{number}"))).collect();
    let start = |program: &str| Launch::server(program, &home.path().join("state"), &drives).start();
    let server = start(&cross_program());
    let s3 = &server.s3();
    s3.make_bucket("stones").await.ok();
    // Upload concurrently, so that the uploads share the lanes of the multi-buffer MD5.
    let uploads = CHECKSUMS.map(|(name, value)| async move {
        let path = format!("/stones/{name}");
        let response = s3.exchange("PUT", &path, "", &[(name, value)], body()).await.unwrap();
        assert_eq!(response.status(), 200, "{response:?}");
        assert_eq!(response.headers()["etag"], ETAG);
        assert_eq!(s3.request("PUT", &path, "", &[(name, value)], "other".into()).await.status(), Some(400));
    });
    join_all(uploads).await;
    assert!(server.stop().1.success());
    drives[..2].iter().for_each(crate::destroy);
    for program in [&cross_program(), CAIRN] {
        let server = start(program);
        for (name, _) in CHECKSUMS {
            assert!(server.s3().get("stones", name).await.ok() == body(), "{program}: {name}");
        }
    }
}
