//! `cairn migrate` against `rclone sync`, from the same MinIO into the same Cairn server. The measurements alternate, and those of
//! `cairn migrate` include its plan and its verification.
//!
//! ```text
//! cargo measure -p cairn --bench migration [small] [medium] [large]
//! ```
//! `minio` and `rclone` must be on `PATH`.

use std::process::Command;
use std::time::Instant;

use bytes::Bytes;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_harness::{Minio, Server};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const ROUNDS: usize = 3;

/// The bucket, and the number and size of its objects.
const SOURCES: [(&str, usize, usize); 3] =
    [("small", 20_000, 4 << 10), ("medium", 400, 1 << 20), ("large", 8, 64 << 20)];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let minio = Minio::start().expect("MinIO is installed");
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let target = json!({"name": "old", "kind": "s3", "url": minio.endpoint(), "user": Minio::ACCESS_KEY, "secret": Minio::SECRET_KEY});
    server.s3().post_admin("targets", &target).await;
    let selected: Vec<_> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    for (bucket, objects, size) in SOURCES {
        if !selected.is_empty() && !selected.iter().any(|name| name == bucket) {
            continue;
        }
        // Use a new client for each bucket, because MinIO has closed the idle connections of the previous client.
        let source = minio.s3();
        source.make_bucket(bucket).await.ok();
        let body = Bytes::from_iter((0..size).map(|at| at.to_le_bytes()[at % 3]));
        let put =
            async |number| drop(source.put(bucket, &format!("{}/{number}", number % 20), body.clone()).await.ok());
        stream::iter(0..objects).for_each_concurrent(8, put).await;
        let (mut rates, mut ratios) = (Vec::new(), [Vec::new(), Vec::new()]);
        for round in 0..ROUNDS {
            let seconds = migrate(&server, bucket, &format!("{bucket}-{round}"), objects);
            rates.push(objects as f64 / seconds);
            for (transfers, ratios) in [4, 64].into_iter().zip(&mut ratios) {
                ratios.push(
                    rclone(&minio, &server, bucket, &format!("{bucket}-{round}-{transfers}"), transfers) / seconds,
                );
            }
        }
        let [default, parallel] = ratios.map(|ratios| spread(ratios, 2));
        println!("{objects} objects of {} KiB: {} objects/s", size >> 10, spread(rates, 1));
        println!("  {default} times the speed of rclone, and {parallel} times that with 64 transfers (target 1)");
    }
}

fn migrate(server: &Server, source: &str, destination: &str, objects: usize) -> f64 {
    let started = Instant::now();
    let (text, code) =
        server.cli(&["migrate", "start", "old", &format!("{source}={destination}"), "--yes", "--wait", "--json"]);
    let seconds = started.elapsed().as_secs_f64();
    assert_eq!(code, 0, "{text}");
    assert_eq!(serde_json::from_str::<Value>(&text).expect("the output is JSON")[0]["equal"], objects);
    seconds
}

fn rclone(minio: &Minio, server: &Server, source: &str, destination: &str, transfers: usize) -> f64 {
    let mut command = Command::new("rclone");
    let remotes = [
        ("OLD", "Minio", minio.endpoint(), minio.credentials()),
        ("NEW", "Other", server.endpoint().into(), server.credentials()),
    ];
    for (remote, provider, endpoint, key) in remotes {
        let names = ["TYPE", "PROVIDER", "ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"];
        let values = ["s3", provider, &endpoint, &key.access_key, &key.secret_key];
        command.envs(names.map(|name| format!("RCLONE_CONFIG_{remote}_{name}")).into_iter().zip(values));
    }
    command.args(["sync", "--config", "", "--fast-list", &format!("old:{source}"), &format!("new:{destination}")]);
    command.args([format!("--transfers={transfers}"), format!("--checkers={}", 2 * transfers)]);
    let started = Instant::now();
    assert!(command.status().expect("rclone is installed").success());
    started.elapsed().as_secs_f64()
}
