//! Chaos on a real network: nodes in network namespaces suffer overlapping faults while S3 clients use all of them.
//!
//! The seed determines the cluster's size and the sequence of faults. The timing of the processes is not reproducible.

mod clients;
mod faults;
mod nodes;
mod round;
mod router;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_harness::Seed;
use cairn_harness::disks::in_network_namespace;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use self::clients::{CLIENTS_PER_NODE, Progress};
use self::faults::Injector;
use self::nodes::Nodes;
use self::router::Router;
use crate::report::{self, Table, clock};
use crate::timeline::{self, Timeline};

/// How long the cluster may take to serve again after a fault, and to restore its redundancy at the end.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

fn shell(script: &str) {
    assert!(Command::new("sh").args(["-c", script]).status().unwrap().success(), "failed: {script}");
}

struct Run {
    nodes: Nodes,
    router: Arc<Router>,
    timeline: Arc<Timeline>,
    progress: Arc<Progress>,
    clients: Option<JoinHandle<()>>,
}

impl Run {
    /// Polls the condition. Fails as soon as a node has exited or the clients have found a violation.
    fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !condition(self) {
            self.nodes.assert_none_crashed();
            if let Some(Err(panic)) = self.clients.take_if(|clients| clients.is_finished()).map(JoinHandle::join) {
                resume_unwind(panic);
            }
            assert!(started.elapsed() < RECOVERY_TIMEOUT, "not within {RECOVERY_TIMEOUT:?}: {what}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn let_pass(&mut self, seconds: f64) {
        let until = self.timeline.seconds() + seconds;
        self.wait_until("time passes", |run| run.timeline.seconds() >= until);
    }

    fn wait_until_all_serve(&mut self) {
        self.timeline.open("recovery", "until every node has acknowledged new writes".into());
        let writes = |run: &Self, node: usize| run.progress.writes[node].load(Ordering::Relaxed);
        let before: Vec<u64> = (0..self.nodes.count).map(|node| writes(self, node)).collect();
        for (node, before) in before.into_iter().enumerate() {
            // Require more writes than can have been in flight, so that at least one of them is new.
            let has_written = |run: &Self| writes(run, node) > before + CLIENTS_PER_NODE as u64;
            self.wait_until(&format!("node {} serves writes", node + 1), has_written);
        }
        self.timeline.close("recovery");
    }

    /// Injects up to three faults, one after the other, and heals them in any order.
    fn episode(&mut self, bad_drive: &Path, generator: &mut StdRng) {
        let leader = self.nodes.leader(generator.random_range(1..=self.nodes.count));
        let (count, mut active) = (generator.random_range(1..=3), Vec::new());
        for &(name, fault) in faults::selected().sample(generator, count) {
            let mut order: Vec<usize> = (1..=self.nodes.count).collect();
            order.shuffle(generator);
            if generator.random() {
                order.sort_by_key(|node| Some(*node) != leader);
            }
            let mut injector = Injector { router: &self.router, nodes: &mut self.nodes, bad_drive };
            // The injector gets its own generator, because its number of draws depends on the files that exist.
            let (injected, text) = injector.inject((name, fault), &order, &mut StdRng::from_rng(generator));
            let leader = leader.map_or("unknown".into(), |leader| leader.to_string());
            eprintln!("{} {name}: {text} (leader {leader})", clock(self.timeline.seconds()));
            self.timeline.open(name, format!("{text} (leader {leader})"));
            active.push((name, injected));
            self.let_pass(generator.random_range(0.0..3.0));
        }
        let longest = if generator.random_ratio(1, 4) { 45.0 } else { 10.0 };
        self.let_pass(generator.random_range(0.0..longest));
        active.shuffle(generator);
        for (name, injected) in active {
            self.let_pass(generator.random_range(0.0..3.0));
            Injector { router: &self.router, nodes: &mut self.nodes, bad_drive }.heal(injected);
            self.timeline.close(name);
        }
    }

    fn run(&mut self, duration: Duration, generator: &mut StdRng) {
        let count = self.nodes.count;
        self.wait_until("the cluster forms", |run| {
            let status = run.nodes.json(1, "status");
            status["drives"].as_array().is_some_and(|drives| drives.len() == count * run.nodes.disks(1).len())
                && is_healthy(&status)
        });
        let (succeeded, output) = self.nodes.cli(1, "profile set-default 4+2 --yes");
        assert!(succeeded, "{output}");
        let (progress, timeline, own) = (self.progress.clone(), self.timeline.clone(), StdRng::from_rng(generator));
        self.clients = Some(std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(Box::pin(clients::run(progress, timeline, own)));
        }));
        self.wait_until_all_serve();

        let bad_drive = self.nodes.disks(generator.random_range(1..=count))[0].join("drive");
        let started = Instant::now();
        while started.elapsed() < duration {
            self.episode(&bad_drive, generator);
            // Skip the wait one time in three, so that the next fault hits a cluster that is still recovering.
            if generator.random_ratio(2, 3) {
                self.wait_until_all_serve();
            }
        }
        self.wait_until_all_serve();
        self.check_final_state();
    }

    fn check_final_state(&mut self) {
        let wait_until_healthy = |run: &mut Self| {
            for node in 1..=run.nodes.count {
                let what = format!("node {node} reports full redundancy");
                run.wait_until(&what, |run| is_healthy(&run.nodes.json(node, "status")));
            }
        };
        self.timeline.open("repair and checks", "scrub, full redundancy, last reads, audit".into());
        wait_until_healthy(self);
        // Only a scrub finds the corruption that no client has read.
        let (succeeded, output) = self.nodes.cli(1, "scrub start --bytes-per-second 1GiB");
        assert!(succeeded, "{output}");
        self.wait_until("the scrub finishes", |run| {
            let scrubs = run.nodes.json(1, "scrub status");
            scrubs["drives"].as_array().is_some_and(|all| all.iter().all(|it| it["scrub"]["finished"] != false))
        });
        wait_until_healthy(self);
        self.progress.finished.store(true, Ordering::Relaxed);
        // The join cannot hang, because each remaining client operation has a timeout.
        self.clients.take().unwrap().join().unwrap_or_else(|panic| resume_unwind(panic));
        let (balances, audit) = self.nodes.cli(1, "audit --physical");
        assert!(balances, "{audit}");
        self.nodes.assert_none_crashed();
        self.nodes.assert_none_panicked();
        self.timeline.close("repair and checks");
    }
}

fn is_healthy(status: &Value) -> bool {
    status["fully_redundant"] == true && status["metadata"]["voters"] == status["metadata"]["voters_target"]
}

#[test]
fn cluster_is_consistent_under_faults() {
    const NAME: &str = "network::cluster_is_consistent_under_faults";
    let Some(duration) = timeline::duration(NAME, Duration::from_secs(180)) else { return };
    in_network_namespace(NAME, |home| {
        let seed = Seed::take("network chaos");
        let (directory, mut generator) = (report::directory("chaos", seed.0), seed.generator());
        // Four nodes have three voters and six have five, so those clusters can replace a voter.
        let count = generator.random_range(4..=6);
        let writes = (0..count).map(|_| AtomicU64::new(0)).collect();
        let mut run = Run {
            router: Router::start(count, &mut generator),
            nodes: Nodes::start(count, home, &directory),
            timeline: Arc::new(Timeline::start(duration)),
            progress: Arc::new(Progress { writes, finished: false.into() }),
            clients: None,
        };
        let failure = catch_unwind(AssertUnwindSafe(|| run.run(duration, &mut generator))).err().map(report::message);
        let settings = format!("CAIRN_SEED={}; {count} nodes", seed.0);
        let mut report = run.timeline.report("Chaos on a real network", &settings, failure);
        let mut rows = vec![["Start", "Seconds", "Fault", "Details"].map(String::from).to_vec()];
        for span in &report.spans {
            let seconds = format!("{:.1}", span.to.unwrap_or(report.seconds) - span.from);
            rows.push(vec![clock(span.from), seconds, span.lane.into(), span.text.clone()]);
        }
        report.tables.push(Table("Faults", rows));
        for node in (1..=count).filter(|_| report.failure.is_some()) {
            run.nodes.signal(node, rustix::process::Signal::CONT);
            let status = run.nodes.cli(node, "status --verbose").1;
            std::fs::write(directory.join(format!("node-{node}.status")), status).unwrap();
        }
        report.finish(&directory);
    });
}
