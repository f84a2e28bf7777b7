//! Simulation of a full disk. Clients fill it, and then another program takes every block that is freed.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::SimulatedClock;
use cairn_harness::seed;
use cairn_journal::files::reserve::{RESERVE_FILE, Reserve};
use cairn_node::start::NodeRuntime;
use cairn_test_support::faulty_fs::FaultPlan;
use futures::future::join_all;
use tokio::time::sleep;

use super::{BUCKET, Client, World};

/// The size of the one disk that all six drives share.
const CAPACITY: u64 = 1 << 30;

/// Initial free space: the headroom that chunks must leave, plus about 30 MiB.
const FREE_BYTES: u64 = 112 << 20;

/// How long deleted objects may take to free their space, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);

/// So many deletes exceed the log's share of the reserve, and so force the log to reuse its segments.
const DELETES_MIN: usize = 6_000;

/// Long keys make large rows, so that few empty objects fill the metadata.
fn path(size: usize, number: usize) -> String {
    format!("/{BUCKET}/{size}-{number}-{}", "k".repeat(950))
}

fn client(node_runtime: &NodeRuntime) -> Client {
    Client { gateway: node_runtime.gateway().clone(), credentials: node_runtime.credentials().clone() }
}

impl World {
    /// Starts the server, runs `work`, and cuts the power.
    fn until_power_cut<T>(&mut self, work: impl AsyncFnOnce(&mut Self, &NodeRuntime) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let done = runtime.block_on(async {
            let clock = SimulatedClock::at(self.wall);
            let node_runtime = self.start(clock).await.expect("the server starts on a full disk");
            work(self, &node_runtime).await
        });
        drop(runtime);
        self.files.crash();
        self.wall.0 += 3_600_000;
        done
    }

    /// Fills the disk with objects of these sizes in turn, and recovers by deleting them.
    pub fn fills_up_and_recovers(&mut self, sizes: [usize; 3]) {
        let plan = |capacity_bytes, filled| FaultPlan { capacity_bytes, filled, ..FaultPlan::default() };
        self.files.set_plan(plan(CAPACITY, false));
        let bytes = seed::bytes(&mut self.rng, sizes.into_iter().max().unwrap() + 256);
        let body = |size: usize, number: usize| bytes.slice(number % 256..number % 256 + size);

        let mut written = self.until_power_cut(async |world, node_runtime| {
            let client = client(node_runtime);
            assert_eq!(client.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
            assert_eq!(client.send("PUT", &path(sizes[0], 0), "", body(sizes[0], 0)).await.0, 200);
            sleep(Duration::from_secs(1)).await;
            let files = world.files.shared();
            let ballast = files.create("/ballast".as_ref()).unwrap();
            ballast.allocate(files.space(Self::dir()).unwrap().available_bytes - FREE_BYTES).unwrap();
            ballast.sync_data().and_then(|()| files.sync_dir("/".as_ref())).unwrap();
            let mut written = vec![(sizes[0], 0)];
            for size in sizes {
                let clients = if size > 1 << 20 { 1 } else { 32 };
                for first in (1..).step_by(clients) {
                    let put = async |number| client.send("PUT", &path(size, number), "", body(size, number)).await.0;
                    let statuses = join_all((first..first + clients).map(put)).await;
                    assert!(statuses.iter().all(|status| [200, 507].contains(status)), "{statuses:?}");
                    written
                        .extend((first..).zip(&statuses).filter(|(_, status)| **status == 200).map(|(n, _)| (size, n)));
                    if statuses.contains(&507) {
                        break;
                    }
                    assert!(first < 200_000, "more is accepted than can fit");
                    sleep(Duration::from_millis(20)).await;
                }
                world.note(format!("{} objects after those of {size} bytes", written.len()));
            }
            written
        });

        self.files.set_plan(plan(CAPACITY, true));
        let deleted = written.split_off(3);
        self.until_power_cut(async |_, node_runtime| {
            let client = client(node_runtime);
            for &(size, number) in &deleted {
                assert!(client.send("GET", &path(size, number), "", Bytes::new()).await == (200, body(size, number)));
                assert_eq!(client.send("DELETE", &path(size, number), "", Bytes::new()).await.0, 204);
                sleep(Duration::from_millis(1)).await;
            }
            for _ in deleted.len()..DELETES_MIN {
                assert_eq!(client.send("DELETE", &path(1, 1), "", Bytes::new()).await.0, 204);
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(client.send("PUT", &path(0, 0), "", Bytes::new()).await.0, 507);
        });
        let first = cairn_node::drives::dev_layout::path(Self::dir(), 1);
        assert!(Reserve::load(self.files.shared(), &first).unwrap().usage().log_bytes > 0, "{RESERVE_FILE} is unused");

        self.until_power_cut(async |world, node_runtime| {
            let client = client(node_runtime);
            sleep(TIMEOUT).await;
            assert!(world.wait_for_repair(node_runtime).await);
            assert!(
                node_runtime.metadata().status().log.failed.is_empty(),
                "a full drive must not be marked as failed"
            );
            // Stop the other program. It releases only the space that the deletes have freed.
            world.files.set_plan(plan(CAPACITY, false));
            sleep(Duration::from_secs(1)).await;
            for size in sizes {
                assert_eq!(client.send("PUT", &path(size, 1), "", body(size, 1)).await.0, 200, "{size} bytes");
                written.push((size, 1));
            }
            for &(size, number) in &written {
                assert!(client.send("GET", &path(size, number), "", Bytes::new()).await == (200, body(size, number)));
            }
            world.audit(node_runtime).await;
        });
    }
}
