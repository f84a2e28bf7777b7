//! Runs the commands in the standalone-server and repair pages, and compares their output.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Testbed, page};

use crate::{CAIRN, destroy};

/// Starts a standalone server and stores objects of one size.
async fn machine(testbed: &Testbed, disks: usize, state: &str, objects: usize, bytes: usize) -> Server {
    fs::create_dir_all(testbed.path("one", "/srv")).unwrap();
    let disks: Vec<PathBuf> = (1..=disks).map(|number| testbed.path("one", &format!("/srv/disk-{number}"))).collect();
    let server = Launch::server(CAIRN, &testbed.path("one", state), &disks).args(&["--form"]).start();
    let s3 = server.s3();
    s3.make_bucket("films").await.ok();
    for number in 0..objects {
        s3.put("films", &format!("{number}"), Bytes::from(vec![number as u8; bytes])).await.ok();
    }
    server
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_replacement_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let server = machine(&testbed, 6, "/var/lib/cairn", 20, 1000).await;
    destroy(testbed.path("one", "/srv/disk-3"));
    page::run(&mut testbed, page::section(include_str!("../../docs/how-to/one-machine.md"), "A disk fails"));
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_and_rebalance_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    // The testbed's commands look for the server in this directory.
    let server = machine(&testbed, 7, "/etc/cairn", 12, 3_000_000).await;
    let page = include_str!("../../docs/how-to/repair.md");
    for part in ["Drain a drive", "Add a drive and rebalance", "Throttle or pause repair"] {
        page::run(&mut testbed, page::section(page, part));
    }
    server.stop();
}
