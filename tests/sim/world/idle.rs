//! A standalone server that receives no requests for hours.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::{BucketName, Clock as _, SessionId};
use cairn_metadata::query;
use cairn_node::MetricsSource as _;
use cairn_node::environment::Environment;
use cairn_node::start::NodeRuntime;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row as _};
use http_body_util::Full;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::healing::{disk, post, start_server, status};
use super::{Client, World};
use crate::cluster::clock::MachineClock;
use crate::cluster::disks::Disks;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};
use crate::seeds::with_large_stack;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const SPIN_UP: Duration = Duration::from_secs(15);
const DISKS: [u64; 3] = [1, 2, 3];
const OBJECT: &str = "/idle/object";

struct Machine {
    env: Environment,
    clock: Arc<MachineClock>,
    disks: Disks,
    latency: Latency,
    server: NodeRuntime,
    client: Client,
}

async fn start(env: &Environment, disks: &[u64], is_new: bool) -> (NodeRuntime, Client) {
    let paths: Vec<_> = disks.iter().copied().map(disk).collect();
    start_server(env.clone(), &paths, is_new, RepairConfig::default()).await
}

fn content() -> Bytes {
    vec![7; 300_000].into()
}

/// Runs a scenario on a server with one object, in a bucket with Object Lock. The `mounted` disks can fail, and only
/// the others can be slow.
fn simulate(mounted: &[u64], scenario: impl AsyncFnOnce(Machine) + Send) {
    simulate_on(&DISKS, mounted, scenario);
}

fn simulate_on(all: &[u64], mounted: &[u64], scenario: impl AsyncFnOnce(Machine) + Send) {
    with_large_stack(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let world = World::new(1);
            let clock = MachineClock::new(0, 0);
            let disks = Disks::default();
            let latency = Latency::new(0);
            mounted.iter().for_each(|&number| disks.mount(&disk(number), number));
            let files = PoweredFiles {
                files: world.files.clone(),
                disks: disks.clone(),
                latency: latency.clone(),
                power: Power::default(),
            };
            let env =
                Environment { files: Arc::new(files), backup: Default::default(), ..world.environment(clock.clone()) };
            let (server, client) = start(&env, all, true).await;
            let lock = Some(("x-amz-bucket-object-lock-enabled", "true"));
            assert_eq!(client.exchange_conditional("PUT", "/idle", "", lock, Bytes::new()).await.0, 200);
            let machine = Machine { env, clock, disks, latency, server, client };
            machine.put(OBJECT, "", content()).await;
            scenario(machine).await;
        });
    });
}

impl Machine {
    async fn put(&self, path: &str, query: &str, body: Bytes) {
        let (code, response) = self.client.send("PUT", path, query, body).await;
        assert_eq!(code, 200, "{response:?}");
    }

    /// Locks the object until 46 minutes and 40 seconds after the start.
    async fn lock(&self) {
        let retention =
            "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2023-11-14T23:00:00Z</RetainUntilDate></Retention>";
        self.put(OBJECT, "retention=", retention.into()).await;
    }

    async fn delete_version(&self) -> u16 {
        let (_, headers, _) = self.client.exchange("HEAD", OBJECT, "", Bytes::new()).await;
        let query = format!("versionId={}", headers["x-amz-version-id"].to_str().unwrap());
        self.client.send("DELETE", OBJECT, &query, Bytes::new()).await.0
    }

    async fn is_redundant_in_metrics(&self) -> bool {
        self.server.metrics(None).text().await.contains("\ncairn_fully_redundant 1\n")
    }

    async fn let_disks_spin_down(&self) {
        sleep(5 * MINUTE).await;
        self.latency.hang_until(Instant::now() + SPIN_UP);
    }
}

#[test]
fn idle_server_uses_its_disks_once_an_hour() {
    simulate(&DISKS, async |machine| {
        machine.lock().await;
        let rule = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>9</Days></Expiration></Rule>\
                    </LifecycleConfiguration>";
        machine.put("/idle", "lifecycle=", rule.into()).await;
        post(&machine.client, "history/settings", json!({"bucket": "idle", "settings": {"window_seconds": 86_400}}))
            .await;
        machine.put(OBJECT, "", content()).await;
        let session = machine.server.client().session();
        sleep(2 * MINUTE).await;

        let accesses = Arc::new(Mutex::new(Vec::new()));
        let started = Instant::now();
        for number in DISKS {
            let accesses = accesses.clone();
            let files = machine.disks.disk_for(&disk(number)).unwrap();
            files.before_each(move |operation, path| {
                accesses.lock().push((started.elapsed(), operation, path.to_owned()))
            });
        }
        while started.elapsed() < 3 * HOUR {
            sleep(5 * MINUTE).await;
            assert!(machine.is_redundant_in_metrics().await);
            let probe =
                http::Request::get("/health/ready").header("host", "127.0.0.1:9000").body(Full::new(Bytes::new()));
            assert_eq!(machine.client.gateway.handle(probe.unwrap()).await.status(), 200);
            let lag_ms = machine.clock.wall().0.checked_sub(machine.server.client().confirmed_time().0).unwrap();
            assert!(Duration::from_millis(lag_ms) < HOUR + MINUTE);
        }
        let mut spin_ups = accesses.lock().clone();
        spin_ups.dedup_by(|later, first| later.0 < first.0 + MINUTE / 2);
        assert_eq!(spin_ups.len(), 3, "{spin_ups:#?}");
        assert!(spin_ups.is_sorted_by(|first, next| first.0 + HOUR <= next.0), "{spin_ups:#?}");

        machine.put("/idle/later", "", content()).await;
        sleep(15 * MINUTE).await;
        assert!(machine.client.send("GET", "/idle/later", "", Bytes::new()).await == (200, content()));
        assert_eq!(machine.server.client().session(), session);
    });
}

#[test]
fn lock_ends_on_time_for_a_request_after_idleness() {
    simulate(&[], async |machine| {
        machine.lock().await;
        sleep(44 * MINUTE).await;
        assert_eq!(machine.delete_version().await, 403);
        sleep(3 * MINUTE).await;
        assert_eq!(machine.delete_version().await, 204);
    });
}

#[test]
fn clock_step_while_idle_is_reported_and_ends_no_lock() {
    simulate(&[], async |machine| {
        machine.lock().await;
        sleep(5 * MINUTE).await;
        machine.clock.jump(86_400_000);
        sleep(MINUTE).await;
        assert!(machine.server.metadata().clock_offsets().late_ms > 86_000_000);
        assert_eq!(machine.delete_version().await, 403);
    });
}

#[test]
fn shutdown_records_the_idle_time() {
    simulate(&[], async |machine| {
        machine.let_disks_spin_down().await;
        drop(machine.client);
        machine.server.stop().await.unwrap();
        // Wait before restarting, because a drive monitor that was waiting for the disk to spin up still holds the drive's lock.
        sleep(Duration::from_secs(1)).await;
        let (server, _) = start(&machine.env, &DISKS, false).await;
        assert_eq!(server.metadata().clock_offsets().late_ms, 0);
    });
}

#[test]
fn spin_up_fails_no_request_and_no_drive() {
    simulate(&[], async |machine| {
        for body in [Bytes::from("inline"), content()] {
            machine.let_disks_spin_down().await;
            let started = Instant::now();
            machine.put(OBJECT, "", body).await;
            assert!(started.elapsed() >= SPIN_UP);
        }
        machine.let_disks_spin_down().await;
        assert!(status(&machine.client).await.fully_redundant);
    });
}

#[test]
fn status_reports_disks_that_do_not_spin_up_until_they_do() {
    simulate(&[], async |machine| {
        sleep(5 * MINUTE).await;
        machine.latency.hang_until(Instant::now() + Duration::from_secs(25));
        assert!(!status(&machine.client).await.fully_redundant);
        assert!(!machine.is_redundant_in_metrics().await);
        sleep(MINUTE).await;
        assert!(status(&machine.client).await.fully_redundant);
    });
}

#[test]
fn first_status_names_the_disk_of_a_mirror_that_hangs() {
    simulate_on(&[1, 2], &[2], async |machine| {
        sleep(5 * MINUTE).await;
        machine.latency.hang_until(Instant::now() + Duration::from_secs(25));
        let status = status(&machine.client).await;
        assert!(status.drives[0].has_failed() && !status.drives[1].has_failed(), "{status:#?}");
    });
}

#[test]
fn only_drive_starts_again_after_its_log_has_rotted_while_running() {
    simulate_on(&[1], &[1], async |machine| {
        let files = machine.disks.disk_for(&disk(1)).unwrap();
        drop(machine.client);
        machine.server.stop().await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let (server, _) = start(&machine.env, &[1], false).await;
        // Corrupt blocks in the only copy of the log. The scrub that follows the start finds them.
        for block in 2..8 {
            files.flip_bit(&disk(1).join("log/0000000001.segment"), block * 4096 + 100, 0).unwrap();
        }
        sleep(MINUTE).await;
        server.stop().await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let (_server, client) = start(&machine.env, &[1], false).await;
        assert_eq!(client.send("GET", OBJECT, "", Bytes::new()).await.0, 200);
    });
}

#[test]
fn first_scrape_reports_a_drive_that_was_removed_while_idle() {
    simulate(&DISKS, async |machine| {
        sleep(5 * MINUTE + Duration::from_secs(1)).await;
        machine.disks.disk_for(&disk(3)).unwrap().delete_tree(&disk(3));
        assert!(!machine.is_redundant_in_metrics().await);
    });
}

#[test]
fn first_status_reports_a_log_drive_that_began_to_refuse_writes_while_idle() {
    let mut reported = 0;
    for number in DISKS {
        simulate(&DISKS, async |machine| {
            sleep(5 * MINUTE).await;
            let files = machine.disks.disk_for(&disk(number)).unwrap();
            let mut plan = files.plan();
            plan.write_error = 1.0;
            files.set_plan(plan);
            reported += usize::from(!status(&machine.client).await.fully_redundant);
        });
    }
    assert_eq!(reported, 2, "an entry is written to two of three drives");
}

#[test]
fn first_status_reports_any_drive_that_became_unreadable_while_idle() {
    for number in DISKS {
        simulate(&DISKS, async |machine| {
            sleep(5 * MINUTE).await;
            let files = machine.disks.disk_for(&disk(number)).unwrap();
            let mut plan = files.plan();
            plan.read_error = 1.0;
            files.set_plan(plan);
            assert!(!status(&machine.client).await.fully_redundant, "disk {number}");
        });
    }
}

#[test]
fn idle_server_takes_scheduled_snapshots_on_time() {
    simulate(&[], async |machine| {
        let settings = json!({"window_seconds": 0, "schedule": {"every_seconds": 900, "keep": 9}});
        post(&machine.client, "history/settings", json!({"bucket": "idle", "settings": settings})).await;
        // The simulated time runs from 22:13:20 to 22:45:20, and so touches four 15-minute periods, each with one snapshot.
        sleep(32 * MINUTE).await;
        let view = machine.server.client().read_stale();
        let (bucket, _) = query::bucket_by_name(&view, &BucketName::new("idle").unwrap()).unwrap().unwrap();
        assert_eq!(query::snapshots(&view, bucket).unwrap().len(), 4);
    });
}

#[test]
fn idle_server_ends_a_session_without_a_client() {
    simulate(&[], async |machine| {
        let client = machine.server.client();
        let id = SessionId(7);
        let register = Operation::RegisterSession { id, kind: SessionKind::Gateway, node: machine.server.node() };
        assert_eq!(client.node().proposer.without_session(&[register]).await.unwrap().outcomes, [Outcome::Done]);
        sleep(3 * MINUTE).await;
        assert!(SessionRow::get(&client.read_stale(), &id).unwrap().is_none());
    });
}
