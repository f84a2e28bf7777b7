//! Large-object throughput with two of six drives lost. Alternates between a healthy and a degraded server. No rebuild
//! runs, because there is no spare drive. Writes about 14 GiB.
//!
//! ```text
//! cargo measure -p cairn --bench degraded
//! CAIRN_BENCH_DIR=/mnt/disk cargo measure ...
//! ```

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_admin_api::client::Trust;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_harness::server::Server;
use cairn_loadgen::client::{S3Client, S3Request};
use cairn_loadgen::endpoint::Endpoint;
use cairn_s3_client::signature::cached::Key;
use cairn_s3_client::xml;
use futures::future::join_all;
use http::Method;
use http_body_util::BodyExt;
use tempfile::TempDir;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const MIB: f64 = 1024.0 * 1024.0;

const CLIENTS: usize = 8;

/// The most that 4+2 tolerates.
const LOST: usize = 2;

/// Measurements per server.
const ROUNDS: usize = 5;

/// The duration of the warm-up, and of the measurement.
const ROUND_DURATION: Duration = Duration::from_secs(2);

const PUT: &str = "put --size 16MiB --concurrency 8 --objects 40 --duration 1h --keep";

fn main() {
    let servers = [0, LOST].map(start_degraded);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let compare = |what: &str, target: u32, speed: &dyn Fn(&Server) -> f64| {
        let rounds: [[f64; 2]; ROUNDS] = std::array::from_fn(|_| servers.each_ref().map(|(server, _)| speed(server)));
        let [healthy, degraded] = [0, 1].map(|which| spread(rounds.map(|round| round[which]), 0));
        let share = spread(rounds.map(|[healthy, degraded]| degraded / healthy * 100.0), 0);
        println!("{what}: {healthy} MiB/s healthy, {degraded} degraded: {share} % (target {target} %)");
    };
    println!("16 MiB, {CLIENTS} clients, six directories, {LOST} of them lost, {ROUNDS} turns");
    // Warm the page cache equally for both servers.
    for (server, _) in &servers {
        runtime.block_on(reads(server));
    }
    compare("GET", 70, &|server| runtime.block_on(reads(server)));
    compare("PUT", 80, &|server| server.bench(PUT)["mib_per_second"].as_f64().expect("a number"));
    println!("2+2 writes each byte twice, 4+2 one and a half times: where the disk is the limit, PUT keeps 75 %");
}

/// Writes objects, then restarts the server without `lost` drives.
fn start_degraded(lost: usize) -> (Server, TempDir) {
    let (home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    server.bench(&format!("{PUT} --bucket kept"));
    server.stop();
    for drive in launch.drives.iter().flatten().take(lost) {
        fs::remove_dir_all(drive).expect("the drive is removed");
    }
    (launch.start(), home)
}

/// Reads the objects written before the loss. `cairn bench get` would write new ones to the remaining drives.
async fn reads(server: &Server) -> f64 {
    let endpoint = Endpoint::parse(server.endpoint()).expect("an address");
    let root = server.credentials();
    let key = Key { access_key: root.access_key.clone(), secret_key: root.secret_key.clone() };
    let clock: Arc<dyn Clock> = SystemClock::start();
    let client = || S3Client::new(&endpoint, key.clone(), Trust::plaintext(), "us-east-1", clock.clone());
    let mut clients: Vec<S3Client> = (0..CLIENTS).map(|_| client()).collect();
    let listed = clients[0]
        .send_buffered(S3Request::new(Method::GET, "/kept", "list-type=2&max-keys=1000"))
        .await
        .expect("a listing");
    let paths: Vec<String> = xml::texts(&listed, "Key").map(|key| format!("/kept/{key}")).collect();
    // The first round opens the connections and is not counted.
    read_round(&mut clients, &paths).await;
    read_round(&mut clients, &paths).await
}

/// Reads for one round, with each client starting at a different object. Returns MiB/s.
async fn read_round(clients: &mut [S3Client], paths: &[String]) -> f64 {
    let start = Instant::now();
    let readers = clients.iter_mut().enumerate().map(|(number, client)| async move {
        let (mut bytes, mut next) = (0, number * paths.len() / CLIENTS);
        while start.elapsed() < ROUND_DURATION {
            bytes += read(client, &paths[next % paths.len()]).await;
            next += 1;
        }
        bytes
    });
    let bytes: usize = join_all(readers).await.into_iter().sum();
    bytes as f64 / MIB / start.elapsed().as_secs_f64()
}

async fn read(client: &mut S3Client, path: &str) -> usize {
    let (mut body, mut bytes) =
        (client.send(S3Request::new(Method::GET, path, "")).await.expect("the object exists").into_body(), 0);
    while let Some(frame) = body.frame().await {
        bytes += frame.expect("the body is complete").data_ref().map_or(0, |data| data.len());
    }
    bytes
}
