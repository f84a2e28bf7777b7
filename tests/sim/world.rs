//! Simulation of a standalone server across crashes, restarts and drive losses.

mod full;
mod half_broken;
mod hard_disks;
mod healing;
mod idle;
mod packing;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::SimulatedClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{Clock, Entropy, WallTime};
use cairn_gateway::GatewayConfig;
use cairn_harness::seed;
use cairn_journal::{FileSystem, WriterMode};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::log_retention::LogRetention;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Environment;
use cairn_node::start::NodeRuntime;
use cairn_node::start::root_key::RootKeySources;
use cairn_repair::RepairConfig;
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::quarantine::QuarantineRow;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::client::{Client, Ending};
use crate::model::Model;

const BUCKET: &str = "simulated";

/// Requests per client and boot.
const REQUESTS: usize = 40;

const CLIENTS: usize = 3;

/// One request in this many is a multipart upload.
const UPLOADS_ONE_IN: u32 = 50;

/// The S3 minimum size of every part but the last.
const PART_BYTES: usize = 5 << 20;

/// Simulated time allowed to restore full redundancy.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// State that persists across server restarts.
pub struct World {
    pub rng: StdRng,
    pub files: FaultyFs,
    pub trace: Vec<String>,
    entropy: Arc<dyn Entropy>,
    model: Model,
    wall: WallTime,
    has_bucket: bool,
    /// Whether the last check found full redundancy and no drive has been lost since.
    redundant: bool,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            files: FaultyFs::new(seed, FaultPlan::default()),
            trace: Vec::new(),
            entropy: SeededEntropy::new(seed),
            model: Model::default(),
            wall: WallTime(1_700_000_000_000),
            has_bucket: false,
            redundant: false,
        }
    }

    pub fn note(&mut self, line: String) {
        if std::env::var_os("CAIRN_SEED").is_some() {
            eprintln!("{line}");
        }
        self.trace.push(line);
    }

    fn dir() -> &'static Path {
        Path::new("/data")
    }

    /// Starts the server, verifies its contents and runs the workload. Without faults, also waits for repair and
    /// verifies again.
    pub fn boot(&mut self, faults: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let clock = SimulatedClock::at(self.wall);
            match self.start(clock.clone()).await {
                Ok(node_runtime) => self.run_workload(node_runtime, faults).await,
                // Power was cut during startup. The next start must recover from that.
                Err(error) if faults => self.note(format!("start failed: {error:#}")),
                Err(error) => panic!("the server does not start on a healthy disk: {error:#}"),
            }
            self.wall = WallTime(clock.wall().0 + 1000);
        });
        // Dropping the runtime cancels every task, like SIGKILL.
    }

    pub fn environment(&self, clock: Arc<dyn Clock>) -> Environment {
        Environment {
            state_dir: None,
            files: self.files.shared(),
            index_cache_mib: None,
            memory: cairn_node::memory::MemoryPlan::standard(),
            clock,
            entropy: self.entropy.clone(),
            writer_mode: WriterMode::Task,
            jobs: Default::default(),
            log_retention: LogRetention::default(),
            backup: crate::rare_backups(),
            webhooks: None,
            s3_transport: None,
            imports: Default::default(),
            faults: Default::default(),
            coding_pool: None,
            host: Default::default(),
            is_temporary: false,
        }
    }

    async fn start(&self, clock: Arc<dyn Clock>) -> anyhow::Result<NodeRuntime> {
        let plan = dev_layout::plan(&self.files, Self::dir(), Some(6))?;
        let env = self.environment(clock);
        // Generate the same cluster file at each start. A real one is on the system disk, which the simulation never fails.
        let (cluster, root_key) = (ClusterFile::generate(&*SeededEntropy::new(1)), RootKeySources::default());
        NodeRuntime::start_dev(
            env,
            Self::dir(),
            &plan,
            &cluster,
            root_key,
            RepairConfig::default(),
            GatewayConfig::default(),
        )
        .await
    }

    async fn run_workload(&mut self, node_runtime: NodeRuntime, faults: bool) {
        let client =
            Client { gateway: node_runtime.gateway().clone(), credentials: node_runtime.credentials().clone() };
        if !self.has_bucket {
            let (status, _) = client.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await;
            self.note(format!("bucket: {status}"));
            // 409: an earlier boot created the bucket but crashed before it responded.
            self.has_bucket = status == 200 || status == 409;
            if !self.has_bucket {
                return;
            }
        }
        if !self.check(&client).await {
            assert!(faults, "reads fail on a healthy disk");
            return;
        }
        self.write(&client).await;
        self.redundant = self.wait_for_repair(&node_runtime).await;
        if faults {
            drop(client);
            if self.rng.random_ratio(1, 2) {
                let stopped = node_runtime.stop().await;
                self.note(format!("stopped: {}", stopped.is_ok()));
            }
            return;
        }
        assert!(
            self.redundant,
            "not repaired within {REPAIR_TIMEOUT:?} on a healthy disk: {:?}",
            node_runtime.repair_status()
        );
        assert!(self.check(&client).await, "reads fail after repair");
        self.audit(&node_runtime).await;
        drop(client);
        node_runtime.stop().await.unwrap();
    }

    /// Checks every key and a listing against the model. Returns false if the server fails a request.
    async fn check(&mut self, client: &Client) -> bool {
        for key in self.model.keys() {
            let (status, body) = client.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await;
            match status {
                200 => self.model.check_read(&key, Some(body)),
                404 => self.model.check_read(&key, None),
                other => {
                    self.note(format!("reads end with {other}"));
                    return false;
                }
            }
        }
        let (status, body) = client.send("GET", &format!("/{BUCKET}"), "list-type=2", Bytes::new()).await;
        if status != 200 {
            return false;
        }
        let text = String::from_utf8_lossy(&body).into_owned();
        let listed: Vec<&str> = text.split("<Key>").skip(1).filter_map(|rest| rest.split("</Key>").next()).collect();
        assert_eq!(listed, self.model.present(), "a listing sees every acknowledged write");
        true
    }

    async fn write(&mut self, client: &Client) {
        let jobs = (0..CLIENTS).map(|number| {
            let mut own = StdRng::seed_from_u64(self.rng.random());
            async move {
                let mut outcomes = Vec::new();
                for _ in 0..REQUESTS {
                    let key = format!("c{number}-{}", own.random_range(0..8));
                    if own.random_ratio(1, UPLOADS_ONE_IN) {
                        let parts =
                            [PART_BYTES, own.random_range(1..70_000)].map(|length| seed::bytes(&mut own, length));
                        let ends = if own.random_ratio(1, 4) { Ending::Abort } else { Ending::Complete };
                        let (status, decided) = client.upload(&format!("/{BUCKET}/{key}"), &parts, ends).await;
                        let wrote = decided.then(|| Some(Bytes::from(parts.concat())));
                        outcomes.push((key, wrote, status, status == 200));
                        if status >= 500 {
                            break;
                        }
                        continue;
                    }
                    let body = own.random_ratio(4, 5).then(|| {
                        let length = *[0, 1, 700, 4096, 70_000, 1_300_000].choose(&mut own).unwrap();
                        seed::bytes(&mut own, length)
                    });
                    let method = if body.is_some() { "PUT" } else { "DELETE" };
                    let path = format!("/{BUCKET}/{key}");
                    let (status, _) = client.send(method, &path, "", body.clone().unwrap_or_default()).await;
                    let acknowledged = status == 200 || status == 204;
                    outcomes.push((key, Some(body), status, acknowledged));
                    if status >= 500 {
                        break;
                    }
                }
                outcomes
            }
        });
        let outcomes = futures::future::join_all(jobs).await;
        for (key, wrote, status, acknowledged) in outcomes.into_iter().flatten() {
            let length = wrote.as_ref().map(|body| body.as_ref().map(Bytes::len));
            self.trace.push(format!("{key} {length:?} -> {status}"));
            // An upload whose completion was never requested cannot have changed the key.
            if let Some(body) = wrote {
                self.model.record_write(&key, body, acknowledged);
            }
        }
    }

    /// Liveness: returns whether redundancy is restored in time. This is guaranteed only after faults have stopped.
    async fn wait_for_repair(&mut self, node_runtime: &NodeRuntime) -> bool {
        let started = tokio::time::Instant::now();
        while started.elapsed() < REPAIR_TIMEOUT {
            let found = node_runtime.repair_status().redundancy();
            if found.as_of_index.is_some() && found.stripes_degraded == 0 && found.drives_unlisted == 0 {
                self.note(format!("{} stripes are fully redundant", found.stripes));
                return true;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.note(format!("not repaired: {:?}", node_runtime.repair_status().redundancy()));
        false
    }

    /// Checks every invariant that depends only on the rows.
    async fn audit(&mut self, node_runtime: &NodeRuntime) {
        let view = node_runtime.client().read().await.unwrap();
        let quarantine = QuarantineRow::get(&view, &()).unwrap().unwrap_or_default();
        assert_eq!(quarantine.rollback_before.0, 0, "a crash or a partition was mistaken for a rollback");
        let findings = cairn_invariants::check(&view).unwrap();
        assert!(findings.is_empty(), "{findings:#?}");
    }

    /// Wipes two drives, provided earlier losses have been repaired. Losing more than m drives is expected to lose
    /// data.
    pub fn lose_drives(&mut self) {
        if !std::mem::take(&mut self.redundant) {
            return;
        }
        let lost: Vec<u16> = [1, 2, 3, 4, 5, 6].sample(&mut self.rng, 2).copied().collect();
        for &number in &lost {
            self.remove(&dev_layout::path(Self::dir(), number));
        }
        self.note(format!("lost drives {lost:?}"));
    }

    fn remove(&self, path: &Path) {
        let Ok(entries) = self.files.list(path) else { return };
        for entry in entries {
            let inside = path.join(&entry.name);
            if entry.is_dir {
                self.remove(&inside);
            } else {
                self.files.remove(&inside).unwrap();
            }
        }
        self.files.sync_dir(path).unwrap();
    }
}
