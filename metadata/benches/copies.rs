//! Compares commit throughput for 64 clients with one and with three copies of the log.
//!
//! The two configurations alternate so that both see the same noise. Unlike real drives, the directories share one
//! device.
//!
//! ```text
//! cargo measure -p cairn-metadata --bench copies            in the system's temporary directory
//! CAIRN_BENCH_DIR=/mnt/disk cargo measure ...               in another directory
//! ```

mod node;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_core::{BucketId, ExtentId};
use cairn_metadata::Client;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::{NewExtent, NewPlace};
use cairn_state_machine::rows::session::SessionKind;

const CLIENTS: usize = 64;
const ROUNDS: usize = 8;
const ROUND_DURATION: Duration = Duration::from_secs(2);

const COPY_COUNTS: [usize; 2] = [1, node::COPIES];

fn main() {
    let parent = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let dir = tempfile::Builder::new().prefix("cairn-copies").tempdir_in(parent).expect("create a temporary directory");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
    runtime.block_on(async {
        for bytes in [4096, 64] {
            let mut voters = Vec::new();
            for copies in COPY_COUNTS {
                let at = dir.path().join(format!("{bytes}-{copies}"));
                let (voter, _log) = node::start(&at, node::MEMTABLE_BYTES, copies).await;
                let client = voter.client(SessionKind::Gateway).await.expect("a session");
                let bucket = node::bucket(&client, "bench").await;
                voters.push((voter, client, bucket));
            }
            let mut rates = COPY_COUNTS.map(|_| Vec::new());
            for round in 0..ROUNDS {
                for which in 0..COPY_COUNTS.len() {
                    let which = (which + round) % COPY_COUNTS.len();
                    let (_, client, bucket) = &voters[which];
                    rates[which].push(commits(client, *bucket, bytes, round).await);
                }
            }
            for (copies, rates) in COPY_COUNTS.iter().zip(&mut rates) {
                rates.sort_by(f64::total_cmp);
                println!(
                    "{bytes} bytes, {copies} copies: median {:.0}/s, best {:.0}/s",
                    rates[ROUNDS / 2],
                    rates[ROUNDS - 1]
                );
            }
            println!("{bytes} bytes: {:.2} of one copy", rates[1][ROUNDS / 2] / rates[0][ROUNDS / 2]);
            for (voter, client, _) in voters {
                client.close().await;
                voter.close().await.expect("close the node");
            }
        }
    });
}

/// Returns commits per second.
async fn commits(client: &Client, bucket: BucketId, bytes: usize, round: usize) -> f64 {
    let (stop, started) = (Arc::new(AtomicBool::new(false)), Instant::now());
    let clients: Vec<_> = (0..CLIENTS)
        .map(|n| {
            let (client, stop) = (client.clone(), stop.clone());
            tokio::spawn(async move {
                let mut count = 0_u64;
                while !stop.load(Ordering::Relaxed) {
                    let ticket = client.begin_write();
                    let extent = NewExtent {
                        id: ExtentId { write: ticket.id(), ordinal: 0 },
                        length: bytes as u32,
                        place: NewPlace::Inline(vec![7; bytes].into()),
                        frames: None,
                    };
                    let put = node::put(bucket, &format!("{bytes}/{round}/{n}/{count}"), extent, client.session());
                    let outcomes = client.propose(vec![put]).await.expect("a response");
                    assert!(matches!(outcomes[..], [Outcome::Put { .. }]), "{outcomes:?}");
                    count += 1;
                }
                count
            })
        })
        .collect();
    tokio::time::sleep(ROUND_DURATION).await;
    stop.store(true, Ordering::Relaxed);
    let mut count = 0;
    for client in clients {
        count += client.await.expect("a client");
    }
    count as f64 / started.elapsed().as_secs_f64()
}
