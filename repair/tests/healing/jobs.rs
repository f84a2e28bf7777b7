//! The jobs that walk buckets or stripes continue at their cursor after each kind of interruption.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::units::{KIB, MIB};
use cairn_jobs::{JobSpec, JobState, JobStatus, Jobs, SAVE_INTERVAL, catalog};
use cairn_lifecycle::PAGE;
use cairn_metadata::query::{self, VersionEntry, VersionRequest};
use cairn_placement::BlockSize;
use cairn_repair::execute::profile_change;
use cairn_repair::{RepairConfig, RepairDaemon};
use cairn_state_machine::rows::background::JobCursorRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleRule, TransitionTime};
use cairn_state_machine::rows::session::{Lease, SessionKind};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, Row};
use tokio::time::sleep;

use crate::cluster::{TestCluster, run, start_daemon};
use crate::history::until;
use crate::lifecycle::{configure, propose, rule};
use crate::tiers::{COLD, add_profile, to_cold};

const PAGES: usize = 24;

/// A key that sorts before all others. A job that starts again from the beginning finds it; one that continues at its cursor does
/// not.
const BEHIND: &str = "behind";

struct Node {
    job: &'static JobSpec,
    jobs: Jobs,
    daemon: RepairDaemon,
}

impl Node {
    async fn start(cluster: &TestCluster, job: &'static JobSpec) -> Self {
        let deps = cluster.deps().await;
        Self { job, jobs: deps.jobs.clone(), daemon: start_daemon(deps, RepairConfig::for_dev()) }
    }

    fn status(&self) -> JobStatus {
        self.jobs.status(self.job).unwrap()
    }

    fn examined(&self) -> usize {
        self.status().position.map_or(0, |position| position.split(' ').next().unwrap().parse().unwrap())
    }

    /// Waits for the job's next step, checks that it got beyond `examined` versions, and returns the new count.
    async fn advances(&self, cluster: &TestCluster, examined: usize) -> usize {
        let steps = self.status().steps;
        until(cluster, "the job takes a step", || self.status().steps > steps).await;
        assert!(self.examined() > examined, "after {examined}: {:?}", self.status());
        self.examined()
    }
}

async fn put_pages(cluster: &mut TestCluster) {
    for page in 0..PAGES {
        let keys: Vec<_> = (0..PAGE).map(|number| format!("key/{page:02}/{number}")).collect();
        cluster.put(BlockSize::Small, &keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>()).await;
    }
}

async fn create_work(cluster: &mut TestCluster, job: &JobSpec) {
    add_profile(cluster, COLD, "COLD", "3+3").await;
    if job.name == catalog::PROFILE_CHANGE.name {
        for page in 0..PAGES {
            cluster.put(BlockSize::Large, &[(&format!("key/{page:02}"), MIB + 1)]).await;
        }
        let profile = BucketProfile { profile: COLD, reencoded: false, allow_lower_redundancy: false };
        return propose(
            cluster,
            Operation::PutBucketConfig { id: cluster.bucket, config: BucketConfig::Profile(profile) },
        )
        .await;
    }
    put_pages(cluster).await;
    let rule = if job.name == catalog::EXPIRATION.name {
        LifecycleRule { expiration: Some(Expiration::Date(WallTime(0))), ..rule("") }
    } else {
        to_cold("", TransitionTime::Date(WallTime(0)))
    };
    configure(cluster, vec![rule]).await;
}

fn standard_keys(cluster: &TestCluster) -> Vec<String> {
    let request =
        VersionRequest { bucket: cluster.bucket, prefix: "", delimiter: None, start_after: None, limit: usize::MAX };
    let key = |entry| match entry {
        VersionEntry::Version { key, row, .. } if row.object()?.0.profile != COLD => Some(key.as_str().to_owned()),
        _ => None,
    };
    query::list_versions(&cluster.client.read_stale(), &request).unwrap().entries.into_iter().filter_map(key).collect()
}

fn has_stored_cursor(cluster: &TestCluster, job: &JobSpec) -> bool {
    JobCursorRow::get(&cluster.client.read_stale(), &job.name.to_owned()).unwrap().is_some()
}

/// Asserts that the job is paused and makes no progress. Returns the number of versions that it has examined.
async fn assert_paused(node: &Node) -> usize {
    sleep(Duration::from_secs(2)).await;
    let paused = node.status();
    assert_eq!(paused.state, JobState::Paused);
    sleep(SAVE_INTERVAL).await;
    assert_eq!((node.status().steps, node.status().position), (paused.steps, paused.position));
    node.examined()
}

#[test]
fn bucket_walks_resume_after_a_panic_a_pause_a_restart_and_a_change_of_leader() {
    for job in [catalog::EXPIRATION, catalog::TRANSITION, catalog::PROFILE_CHANGE] {
        run(async |cluster| {
            create_work(cluster, job).await;
            let first = Node::start(cluster, job).await;
            let mut examined = first.advances(cluster, 0).await;

            first.jobs.inject_panic(job);
            cluster.put(BlockSize::Small, &[(BEHIND, 1)]).await;
            assert_eq!((first.status().state, first.status().panics), (JobState::Failing, 1));
            first.advances(cluster, examined).await;

            propose(cluster, Operation::PauseJob(job.name.into(), true)).await;
            examined = assert_paused(&first).await;
            assert!(has_stored_cursor(cluster, job));
            propose(cluster, Operation::PauseJob(job.name.into(), false)).await;
            examined = first.advances(cluster, examined).await;

            first.daemon.stop().await;
            let restarted = Node::start(cluster, job).await;
            restarted.advances(cluster, examined).await;
            assert!(restarted.status().resumed);

            let successor = Node::start(cluster, job).await;
            assert_eq!(successor.status().state, JobState::Standby);
            examined = restarted.examined();
            restarted.daemon.stop().await;
            successor.advances(cluster, examined).await;
            assert!(successor.status().resumed);

            if job.name == catalog::PROFILE_CHANGE.name {
                let is_complete = || profile_change::unfinished(&cluster.client.read_stale()).unwrap().is_empty();
                until(cluster, "the change is complete", is_complete).await;
                assert!(cluster.geometries().keys().eq(["3+3"]), "a full walk must follow");
                cluster.read_all().await;
            } else {
                until(cluster, "the walk ends", || successor.status().position.is_none()).await;
                assert_eq!(standard_keys(cluster), [BEHIND]);
            }
            until(cluster, "the cursor is removed", || !has_stored_cursor(cluster, job)).await;
            assert_eq!(successor.status().failures, 0);
            successor.daemon.stop().await;
        });
    }
}

#[test]
fn compaction_continues_at_the_cursor_of_its_predecessor() {
    run(async |cluster| {
        for stripe in 0..4 {
            let dead = format!("dead/{stripe}");
            cluster.put(BlockSize::Small, &[(&format!("live/{stripe}"), 16 * KIB), (&dead, 64 * KIB)]).await;
            cluster.delete(&dead).await;
        }
        let stripes: Vec<_> = cluster.rows().into_keys().collect();
        let predecessor = cluster.node.client(SessionKind::Repair).await.unwrap();
        let take = Operation::TakeLease { lease: Lease::Repair, session: predecessor.session() };
        let save = Operation::SaveJobCursor(catalog::COMPACTION.name.into(), StripeRow::lookup_key(&stripes[1]).into());
        assert_eq!(predecessor.propose(vec![take, save]).await.unwrap(), [Outcome::Done, Outcome::Done]);
        predecessor.close().await;

        let node = Node::start(cluster, catalog::COMPACTION).await;
        let remaining =
            || stripes.iter().copied().filter(|stripe| cluster.rows().contains_key(stripe)).collect::<Vec<_>>();
        until(cluster, "the scan ends", || !has_stored_cursor(cluster, node.job)).await;
        assert_eq!(remaining(), stripes[..2]);
        until(cluster, "the next scan finds the others", || remaining().is_empty()).await;
        cluster.read_all().await;
        node.daemon.stop().await;
    });
}

#[test]
fn changed_rules_discard_the_stored_cursor() {
    run(async |cluster| {
        create_work(cluster, catalog::EXPIRATION).await;
        let node = Node::start(cluster, catalog::EXPIRATION).await;
        node.advances(cluster, 0).await;
        node.daemon.stop().await;
        assert!(has_stored_cursor(cluster, catalog::EXPIRATION));
        cluster.put(BlockSize::Small, &[(BEHIND, 1)]).await;
        let left = standard_keys(cluster);
        configure(cluster, vec![LifecycleRule { expiration: Some(Expiration::Date(WallTime(0))), ..rule(BEHIND) }])
            .await;
        let node = Node::start(cluster, catalog::EXPIRATION).await;
        until(cluster, "the cursor is removed", || !has_stored_cursor(cluster, node.job)).await;
        assert_eq!(standard_keys(cluster), left[1..]);
        node.daemon.stop().await;
    });
}

#[test]
fn idle_jobs_write_no_log_entries() {
    run(async |cluster| {
        put_pages(cluster).await;
        let expiration = Some(Expiration::Days(10));
        configure(cluster, vec![LifecycleRule { expiration, ..to_cold("", TransitionTime::Days(9)) }]).await;
        let node = Node::start(cluster, catalog::EXPIRATION).await;
        let mut entries = Vec::new();
        for paused in [true, false] {
            for job in catalog::ALL.iter().filter(|job| job.cannot_pause.is_none()) {
                propose(cluster, Operation::PauseJob(job.name.into(), paused)).await;
            }
            let before = cluster.client.applied_index().0;
            let stored = until(cluster, "", || catalog::ALL.iter().any(|job| has_stored_cursor(cluster, job)));
            tokio::time::timeout(Duration::from_secs(120), stored).await.unwrap_err();
            entries.push(cluster.client.applied_index().0 - before);
        }
        assert!(node.status().steps >= PAGES as u64);
        // Session renewals add log entries in both periods. A job that wrote at every interval would add 120 more.
        assert!(entries[1] <= entries[0] + 2 && entries[0] < 120, "{entries:?}");
        node.daemon.stop().await;
    });
}
