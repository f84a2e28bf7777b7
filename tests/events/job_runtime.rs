//! Every job of a complete node, as the admin API reports it. `repair/tests/healing/jobs.rs` checks the cursors.
//!
//! The node is simulated, but this test is not in `tests/sim`: recorded panics are global to the process, and would change the
//! traces of the simulations there.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::jobs::JobList;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::clock::{SimulatedClock, SystemClock};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{Clock, WallTime};
use cairn_jobs::{JobSpec, JobState, JobStatus, Jobs, RunsOn, catalog};
use cairn_journal::WriterMode;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Environment;
use cairn_node::memory::MemoryPlan;
use cairn_node::start::NodeRuntime;
use cairn_repair::RepairConfig;
use cairn_s3_client::signature::{Request, Signer};
use cairn_state_machine::rows::session::{Lease, SessionKind, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use http_body_util::{BodyExt, Full};

use crate::eventually;

pub struct Node(pub NodeRuntime);

pub fn environment() -> Environment {
    Environment {
        state_dir: None,
        files: FaultyFs::new(0, FaultPlan::default()).shared(),
        index_cache_mib: None,
        memory: MemoryPlan::standard(),
        clock: SimulatedClock::at(WallTime(1_700_000_000_000)),
        entropy: SeededEntropy::new(0),
        writer_mode: WriterMode::Task,
        jobs: Jobs::default(),
        log_retention: Default::default(),
        backup: Default::default(),
        webhooks: None,
        s3_transport: None,
        imports: Default::default(),
        faults: Default::default(),
        coding_pool: None,
        host: Default::default(),
        is_temporary: false,
    }
}

impl Node {
    pub async fn start(env: &Environment) -> Self {
        let dir = Path::new("/data");
        let plan = dev_layout::plan(&*env.files, dir, Some(1)).unwrap();
        let cluster = ClusterFile::generate(&*SeededEntropy::new(1));
        let repair = RepairConfig::for_dev();
        let starting =
            NodeRuntime::start_dev(env.clone(), dir, &plan, &cluster, Default::default(), repair, Default::default());
        Self(Box::pin(starting).await.unwrap())
    }

    /// Sends a request to the admin API, and returns the response body. `None` if the request is refused.
    pub async fn call(&self, method: &str, path: &str, body: String) -> Option<Bytes> {
        let path = &format!("/.cairn/v1/{path}");
        let request = Request { method, host: "127.0.0.1:9000", path, query: "", body: Some(body.as_bytes()) };
        let key = self.0.credentials();
        let request =
            Signer::new(&key.access_key, &key.secret_key).build("", request, &[], SystemClock::start().wall());
        let request = request.header("content-length", body.len()).body(Full::new(Bytes::from(body))).unwrap();
        let (head, body) = Box::pin(self.0.gateway().handle(request)).await.into_parts();
        head.status.is_success().then_some(body.collect().await.unwrap().to_bytes())
    }

    pub async fn control(&self, action: &str, job: &JobSpec) -> bool {
        self.call("POST", &format!("jobs/{action}"), serde_json::json!({"name": job.name}).to_string()).await.is_some()
    }

    async fn reaches(&self, job: &JobSpec, state: JobState) -> JobStatus {
        eventually(&format!("{} is {state:?}", job.name), async || {
            let list: JobList = serde_json::from_slice(&self.call("GET", "jobs", String::new()).await?).unwrap();
            list.jobs.into_iter().map(|it| it.status).find(|it| it.name == job.name && it.state == state)
        })
        .await
    }

    /// Whether the cluster's status reports the stalled job as a problem. `None` if the job is not listed as stalled.
    async fn is_problem(&self, job: &JobSpec) -> Option<bool> {
        let status: ClusterStatus =
            serde_json::from_slice(&self.call("GET", "status", String::new()).await.unwrap()).unwrap();
        let stalled = status.repair.stalled_jobs.iter().find(|it| it.job == job.name)?;
        assert!(status.advice.contains(&stalled.message));
        Some(stalled.is_problem)
    }
}

#[tokio::test(start_paused = true)]
async fn every_job_survives_a_panic_a_pause_a_restart_and_a_change_of_leader() {
    let jobs = || catalog::ALL.iter().copied().filter(|job| job.runs_on != RunsOn::Request);
    let after_pause = |job: &JobSpec| if job.cannot_pause.is_none() { JobState::Paused } else { JobState::Idle };
    let env = environment();
    let node = Node::start(&env).await;
    for job in jobs() {
        node.reaches(job, JobState::Idle).await;
        env.jobs.inject_panic(job);
        assert_eq!(node.reaches(job, JobState::Failing).await.reason, Some(format!("panic: failpoint {}", job.name)));
        // Garbage collection has a second instance, which rewrites the segments of the only drive.
        let instances = if job.name == catalog::GARBAGE_COLLECTION.name { 2 } else { 1 };
        assert_eq!(node.reaches(job, JobState::Idle).await.panics, instances);
        assert_eq!(node.control("pause", job).await, job.cannot_pause.is_none());
        assert_eq!(node.is_problem(job).await, job.cannot_pause.is_none().then_some(job.protects_data));
    }
    node.0.stop().await.unwrap();

    let node = Node::start(&env).await;
    for job in jobs() {
        assert_eq!(node.reaches(job, after_pause(job)).await.panics, 0);
    }

    let rival = node.0.metadata().client(SessionKind::Repair).await.unwrap();
    let leader = cairn_repair::lease::leader(&rival.read_stale()).unwrap().unwrap();
    let take = |lease| Operation::TakeLease { lease, session: rival.session() };
    let session = SessionRow::get(&rival.read_stale(), &leader.session).unwrap().unwrap();
    let depose = Operation::EndSession { id: leader.session, last_renewal: Some(session.renewed) };
    let outcomes = rival.propose(vec![depose, take(Lease::Repair), take(Lease::Events)]).await.unwrap();
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
    for job in jobs().filter(|job| job.runs_on != RunsOn::EveryNode) {
        assert_eq!(env.jobs.status(job).unwrap().state, JobState::Standby);
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    rival.close().await;
    for job in jobs() {
        node.reaches(job, after_pause(job)).await;
        assert!(job.cannot_pause.is_some() || node.control("resume", job).await);
        node.reaches(job, JobState::Idle).await;
        assert_eq!(node.is_problem(job).await, None);
    }
    node.0.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stuck_job_is_a_problem_in_the_status() {
    let env = environment();
    let node = Node::start(&env).await;
    for _ in 0..17 {
        env.jobs.inject_panic(catalog::REBUILD);
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    assert_eq!(node.is_problem(catalog::REBUILD).await, Some(true));
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(node.is_problem(catalog::REBUILD).await, None);
    node.0.stop().await.unwrap();
}
