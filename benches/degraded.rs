//! What two lost drives of six cost clients of large objects: two real servers that are read from and written to by turns, one of them
//! without two of its directories. Nothing is rebuilt meanwhile, because there is nowhere to rebuild it. It writes some 14 GiB.
//!
//! ```text
//! cargo bench -p cairn --bench degraded
//! CAIRN_BENCH_DIR=/mnt/disk cargo bench ...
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
use cairn_loadgen::signature::Key;
use cairn_loadgen::xml;
use futures::future::join_all;
use http::Method;
use http_body_util::BodyExt;
use tempfile::TempDir;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const MIB: f64 = 1024.0 * 1024.0;

const CLIENTS: usize = 8;

/// As many drives are lost as 4+2 survives.
const LOST: usize = 2;

/// How often each server has its turn.
const TURNS: usize = 5;

/// How long objects are read before that is measured, and while it is.
const ROUND: Duration = Duration::from_secs(2);

const PUT: &str = "put --size 16MiB --concurrency 8 --objects 40 --duration 1h --keep";

fn main() {
    let servers = [0, LOST].map(without);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let compare = |what: &str, aim: u32, speed: &dyn Fn(&Server) -> f64| {
        let turns: [[f64; 2]; TURNS] = std::array::from_fn(|_| servers.each_ref().map(|(server, _)| speed(server)));
        let [well, degraded] = [0, 1].map(|which| spread(turns.map(|turn| turn[which]), 0));
        let share = spread(turns.map(|[well, degraded]| degraded / well * 100.0), 0);
        println!("{what}: {well} MiB/s while all is well, {degraded} without them: {share} % (aim {aim} %)");
    };
    println!("16 MiB, {CLIENTS} clients, six directories, {LOST} of them lost, {TURNS} turns");
    // What the kernel remembers of the drives is another thing for each of them, until all was read.
    for (server, _) in &servers {
        runtime.block_on(reads(server));
    }
    compare("GET", 70, &|server| runtime.block_on(reads(server)));
    compare("PUT", 80, &|server| server.bench(PUT)["mib_per_second"].as_f64().expect("a number"));
    println!("2+2 writes each byte twice, 4+2 one and a half times: where the disk is the limit, PUT keeps 75 %");
}

/// A server that has lost so many drives since objects were put.
fn without(lost: usize) -> (Server, TempDir) {
    let (home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    server.bench(&format!("{PUT} --bucket kept"));
    server.stop();
    for drive in launch.drives.iter().flatten().take(lost) {
        fs::remove_dir_all(drive).expect("the drive goes");
    }
    (launch.start(), home)
}

/// Reads what was written while all was well. `cairn bench get` would read what it has just put on the drives that are left.
async fn reads(server: &Server) -> f64 {
    let endpoint = Endpoint::parse(server.endpoint()).expect("an address");
    let root = server.credentials();
    let key = Key { access_key: root.access_key.clone(), secret_key: root.secret_key.clone() };
    let clock: Arc<dyn Clock> = SystemClock::start();
    let client = || S3Client::new(&endpoint, (key.clone(), Trust::plaintext()), "us-east-1", clock.clone());
    let mut clients: Vec<S3Client> = (0..CLIENTS).map(|_| client()).collect();
    let listed = clients[0]
        .send_buffered(S3Request::new(Method::GET, "/kept", "list-type=2&max-keys=1000"))
        .await
        .expect("a listing");
    let paths: Vec<String> = xml::texts(&listed, "Key").map(|key| format!("/kept/{key}")).collect();
    // The first round makes the connections, and is not counted.
    read_on(&mut clients, &paths).await;
    read_on(&mut clients, &paths).await
}

/// Reads objects for a round, each client from another one on; how many MiB a second.
async fn read_on(clients: &mut [S3Client], paths: &[String]) -> f64 {
    let start = Instant::now();
    let readers = clients.iter_mut().enumerate().map(|(number, client)| async move {
        let (mut bytes, mut next) = (0, number * paths.len() / CLIENTS);
        while start.elapsed() < ROUND {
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
        (client.send(S3Request::new(Method::GET, path, "")).await.expect("it is there").into_body(), 0);
    while let Some(frame) = body.frame().await {
        bytes += frame.expect("it comes whole").data_ref().map_or(0, |data| data.len());
    }
    bytes
}
