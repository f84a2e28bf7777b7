//! The usable capacity that the status reports is what really fits, on filesystems of unequal size.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::server::{Launch, Server};
use serde_json::Value;

use crate::workload::BUCKET;
use crate::{CAIRN, long};

const OBJECT_BYTES: u64 = 2 << 20;

fn standard(server: &Server, field: &str) -> u64 {
    let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
    status["classes"]["STANDARD"][field].as_u64().unwrap()
}

/// `disks` has the size in MiB of each filesystem, and the number of drives on it.
async fn fill_and_compare(home: &Path, geometry: &str, disks: &[(u64, usize)]) {
    let mut mounts = Vec::new();
    let mut drives = Vec::new();
    for (number, &(mib, count)) in disks.iter().enumerate() {
        let disk = home.join(format!("disk-{number}"));
        mount(&disk, mib << 20);
        drives.extend((0..count).map(|drive| disk.join(format!("drive-{drive}"))));
        mounts.push(disk);
    }
    let server = Launch::server(CAIRN, &home.join("state"), &drives).args(&["--form"]).start();
    assert_eq!(server.cli(&["profile", "set-default", geometry, "--yes"]).1, 0);
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    server.wait_until_redundant(Duration::from_secs(90));
    let usable = standard(&server, "usable_bytes");
    let stranded = standard(&server, "stranded_bytes");
    let (text, _) = server.cli(&["status"]);
    // Each disk that drives share is a finding with a line of its own.
    let lines_max = 5 + disks.iter().filter(|(_, count)| *count > 1).count();
    assert!(text.lines().count() <= lines_max && text.contains("room for") && text.contains("stranded"), "{text}");
    let profiles: Value = serde_json::from_str(&server.cli(&["profile", "ls", "--json"]).0).unwrap();
    let listed = profiles["profiles"][0]["usage"]["usable_bytes"].as_u64().unwrap();

    let body = Bytes::from(vec![7; OBJECT_BYTES as usize]);
    let mut stored = 0;
    loop {
        let response = s3.put(BUCKET, &stored.to_string(), body.clone()).await;
        if !response.is_success() {
            assert_eq!(response.status(), Some(507), "{response:?}");
            break;
        }
        stored += OBJECT_BYTES;
    }
    let left = standard(&server, "free_bytes");
    eprintln!("{geometry} on {disks:?}: {usable} usable, {stored} stored; {stranded} stranded, {left} left");
    for (estimate, real) in [(usable, stored), (listed, stored), (stranded, left)] {
        assert!(estimate.abs_diff(real) <= real / 10, "estimated {estimate}, and found {real}");
    }
    assert_eq!(standard(&server, "usable_bytes"), 0);
    server.stop();
    assert!(std::process::Command::new("umount").args(mounts).status().unwrap().success());
}

#[test]
fn estimate_is_within_a_tenth_of_what_fits() {
    in_mount_namespace("capacity::estimate_is_within_a_tenth_of_what_fits", |home| {
        let cases: [(&str, &[(u64, usize)]); 5] = [
            ("2+1", &[(200, 1), (360, 1), (600, 1)]),
            ("2+1", &[(400, 1), (800, 1), (1600, 1)]),
            ("1+1", &[(400, 1), (600, 1), (1600, 1)]),
            ("2+1", &[(300, 1), (400, 1), (500, 1), (600, 1), (1600, 1)]),
            ("2+1", &[(1200, 2), (1200, 1)]),
        ];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for (number, (geometry, disks)) in cases.into_iter().enumerate().filter(|(number, _)| *number == 0 || long()) {
            runtime.block_on(fill_and_compare(&home.join(number.to_string()), geometry, disks));
        }
    });
}
