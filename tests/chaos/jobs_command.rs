//! `cairn jobs` and the metrics of jobs, against real processes.

use std::time::{Duration, Instant};

use cairn_admin_api::api::jobs::{JobList, JobReport, JobState};
use cairn_harness::Testbed;

use crate::CAIRN;
use crate::recover::FAST_BACKUPS;

const TIMEOUT: Duration = Duration::from_secs(120);
const DISKS: &str = "/srv/disk-1 /srv/disk-2";

fn wait_until(testbed: &mut Testbed, what: &str, condition: impl Fn(&JobList) -> bool) -> JobList {
    let started = Instant::now();
    loop {
        let (output, _) = testbed.run("one", "cairn jobs --json 2>/dev/null");
        if let Some(list) = serde_json::from_str(&output).ok().filter(&condition) {
            return list;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}: {output}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn job<'a>(list: &'a JobList, name: &str) -> &'a JobReport {
    list.jobs.iter().find(|job| job.status.name == name).unwrap()
}

fn nodes_in(list: &JobList, name: &str, state: JobState) -> usize {
    job(list, name).nodes.iter().filter(|node| node.status.state == state).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_of_all_nodes_are_listed_paused_and_resumed() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let token = testbed.form(&["one", "two", "three"], DISKS, FAST_BACKUPS);
    let addresses = "--peer-listen 10.0.0.4:7000 --metrics 10.0.0.4:9200";
    testbed.configure("four", &format!("{DISKS} {addresses} --roles storage"), Some(&token));
    testbed.start("four");

    let list = wait_until(&mut testbed, "all nodes report", |list| job(list, "scrub").nodes.len() == 4);
    assert_eq!(list.missing_nodes, []);
    let page = include_str!("../../docs/how-to/jobs.md");
    for job in list.jobs.iter().filter(|job| job.cannot_pause.is_none()) {
        assert!(page.contains(&format!("`{}`", job.status.name)), "the guide lacks {}", job.status.name);
    }
    let url = testbed.address("http://10.0.0.4:9200/metrics");
    let metrics = cairn_harness::s3::unsigned("GET", &url, Default::default()).await.ok();
    assert!(String::from_utf8_lossy(&metrics).contains("\ncairn_job_stuck{name=\"scrub\"} 0\n"));

    testbed.run_until_ok("two", "cairn jobs pause expiration | grep '^State  *paused'");
    wait_until(&mut testbed, "the leader has paused it", |list| nodes_in(list, "expiration", JobState::Paused) == 1);
    testbed.run_until_ok("three", "cairn jobs | grep 'expiration .* paused .*cairn jobs resume expiration'");
    testbed.run_until_ok("three", "cairn jobs resume expiration");
    wait_until(&mut testbed, "it has resumed", |list| job(list, "expiration").status.state == JobState::Idle);

    testbed.assert_fails("one", "cairn jobs pause rebuild", &["cannot be paused", "cairn repair pause"]);
    for verb in ["show", "pause", "resume"] {
        testbed.assert_fails("one", &format!("cairn jobs {verb} nothing"), &["there is no job named"]);
    }

    wait_until(&mut testbed, "a backup counts as a step", |list| job(list, "drive-backup").status.steps > 0);

    testbed.kill("four");
    wait_until(&mut testbed, "it is missing", |list| {
        list.missing_nodes.len() == 1 && job(list, "scrub").nodes.len() == 3
    });
    testbed.run_until_ok("one", "cairn jobs 2>&1 | grep 'node 10.0.0.4:7000 are not included'");
}
