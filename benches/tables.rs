//! Loads and commits of the Iceberg catalog, on a server with 10,000 tables and on one with 10, in alternating turns.
//!
//! ```text
//! cargo measure -p cairn --bench tables
//! ```

#[path = "../tests/chaos/tables/client.rs"]
mod client;
#[path = "../gateway/tests/s3/tables/documents.rs"]
mod documents;

use std::time::Instant;

use cairn_harness::measure::{on_six_drives, spread};
use futures::{StreamExt, stream};

use self::client::{Client, TABLES, parse};

const SIZES: [usize; 2] = [10, 10_000];
const ROUNDS: usize = 7;
const TURNS: usize = 101;

/// A prime, so that the turns visit tables all over the large warehouse, and none twice.
const STRIDE: usize = 7919;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let homes = SIZES.map(|_| on_six_drives(env!("CARGO_BIN_EXE_cairn"), &std::env::temp_dir()));
    let servers = homes.each_ref().map(|(_, launch)| launch.start());
    let mut clients = Vec::new();
    for (server, size) in servers.iter().zip(SIZES) {
        let client = Client::log_in(server.endpoint(), server.credentials()).await;
        client.create_warehouse().await;
        stream::iter(0..size).for_each_concurrent(32, |number| create(&client, number)).await;
        clients.push(client);
    }
    let mut samples = [Vec::new(), Vec::new()];
    for turn in 0..ROUNDS * TURNS {
        for at in [turn % 2, 1 - turn % 2] {
            samples[at].push(load_and_commit(&clients[at], turn * STRIDE % SIZES[at]).await);
        }
    }
    for (at, operation) in ["load", "commit"].into_iter().enumerate() {
        let median = |round: &[[f64; 2]]| {
            let mut seconds = Vec::from_iter(round.iter().map(|turn| turn[at]));
            seconds.sort_by(f64::total_cmp);
            seconds[TURNS / 2] * 1000.0
        };
        let [few, many] = samples.each_ref().map(|turns| Vec::from_iter(turns.chunks(TURNS).map(median)));
        let ratio = spread(many.iter().zip(&few).map(|(many, few)| many / few), 2);
        println!("a {operation}: {} ms against {} ms, or {ratio} times (target 1.5)", spread(many, 2), spread(few, 2));
    }
}

async fn create(client: &Client, number: usize) {
    client.send("POST", TABLES, Some(&documents::table(&format!("t{number}")))).await.ok();
}

/// Returns the seconds that a load and a commit of one table take. The table is replaced afterwards, so that the metadata in the
/// small warehouse does not grow.
async fn load_and_commit(client: &Client, number: usize) -> [f64; 2] {
    let route = format!("{TABLES}/t{number}");
    let timed = async |method, document| {
        let started = Instant::now();
        let response = client.send(method, &route, document).await;
        (started.elapsed().as_secs_f64(), parse(response))
    };
    let (load, table) = timed("GET", None).await;
    client.s3.request("PUT", &documents::manifest_list(&table["metadata"], 1), "", &[], "rows".into()).await.ok();
    let append = documents::append(&format!("sales.t{number}"), &table["metadata"], 1);
    let (commit, _) = timed("POST", Some(&append)).await;
    client.send("DELETE", &format!("{route}?purgeRequested=true"), None).await.ok();
    create(client, number).await;
    [load, commit]
}
