//! Clusters with many drives on each node, or with unequal nodes, survive the loss of any node. No repair command is run.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::repair::{RepairJob, RepairJobKind};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::units::MIB;
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::{Response, S3, Testbed, long_or_selected};
use cairn_node::config::credentials::Credentials;
use tokio::runtime::Runtime;

use crate::workload::BUCKET;
use crate::{CAIRN, long};

const MACHINES: [&str; 4] = ["one", "two", "three", "four"];

const TIMEOUT: Duration = Duration::from_secs(180);

/// Larger than an inline object.
const SMALL_BYTES: usize = 100_000;

/// As many as the AWS SDKs make by default.
const ATTEMPTS: usize = 3;

struct Site {
    testbed: Testbed,
    machines: Vec<&'static str>,
    gateways: Vec<S3>,
    runtime: Arc<Runtime>,
    /// The objects are named by the numbers below this.
    objects: Arc<AtomicUsize>,
    object_bytes: usize,
}

fn body(number: usize, size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Sends a request as an SDK behind a load balancer does: each attempt goes to the next node.
async fn with_retries(gateways: &[S3], number: usize, request: impl AsyncFn(&S3) -> Response) -> Response {
    let mut response = request(&gateways[number % gateways.len()]).await;
    for attempt in 1..ATTEMPTS {
        if response.is_success() {
            break;
        }
        response = request(&gateways[(number + attempt) % gateways.len()]).await;
    }
    response
}

impl Site {
    /// Forms a cluster with these numbers of drives. A node with none is a voter without chunks.
    fn form(testbed: Testbed, drives: &[usize]) -> Self {
        let runtime = Arc::new(Runtime::new().unwrap());
        let (machines, gateways, objects) = (Vec::new(), Vec::new(), Arc::default());
        let mut site = Self { testbed, machines, gateways, runtime, objects, object_bytes: SMALL_BYTES };
        drives.iter().for_each(|&count| site.add_node(count));
        site.wait_until_healthy();
        site.testbed.run_until_ok("one", &format!("cairn bucket add {BUCKET}"));
        site
    }

    fn add_node(&mut self, drives: usize) {
        let (machine, host) = (MACHINES[self.machines.len()], format!("10.0.0.{}", self.machines.len() + 1));
        let dirs: String = (1..=drives.max(1)).map(|number| format!("/srv/disk-{number}/cairn ")).collect();
        self.testbed.run_ok(machine, &format!("mkdir -p {dirs}"));
        let roles = if drives == 0 { "--roles gateway,metadata,repair" } else { "" };
        let token = (machine != "one").then(|| self.testbed.run_ok("one", "cairn node token"));
        self.testbed.configure(
            machine,
            &format!("{dirs} {roles} --peer-listen {host}:7000"),
            token.as_deref().map(str::trim),
        );
        self.testbed.start(machine);
        let credentials = Credentials::read(&self.testbed.path(machine, "/etc/cairn")).unwrap().unwrap();
        self.gateways.push(S3::new(&self.testbed.address(&format!("http://{host}:9000")), credentials));
        self.machines.push(machine);
    }

    fn wait_until(&mut self, machine: &str, what: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        let started = Instant::now();
        loop {
            if let Ok(status) = serde_json::from_str(&self.testbed.run(machine, "cairn status --json").0)
                && holds(&status)
            {
                return status;
            }
            let is_late = started.elapsed() > TIMEOUT;
            assert!(!is_late, "timed out until {what}:\n{}", self.testbed.run(machine, "cairn status --verbose").0);
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn wait_until_healthy(&mut self) -> ClusterStatus {
        self.wait_until("one", "the cluster is healthy", |status| {
            let is_in_use =
                status.drives.iter().all(|it| it.state == DriveState::Active && it.available_bytes.is_some());
            status.fully_redundant
                && status.metadata.voters == 3
                && status.nodes.iter().all(|it| it.is_alive())
                && is_in_use
        })
    }

    /// Uploads until `stop` is set. Panics if a request fails on every attempt.
    fn upload_in_background(&self, stop: &Arc<AtomicBool>) -> JoinHandle<()> {
        let (gateways, runtime, objects, stop) =
            (self.gateways.clone(), self.runtime.clone(), self.objects.clone(), stop.clone());
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                runtime.block_on(upload(&gateways, &objects, SMALL_BYTES)).ok();
                std::thread::sleep(Duration::from_millis(100));
            }
        })
    }

    fn upload(&self) -> Response {
        self.runtime.block_on(upload(&self.gateways, &self.objects, self.object_bytes))
    }

    fn wait_for_uploads(&self, uploader: &JoinHandle<()>) {
        let wanted = self.objects.load(Ordering::Relaxed) + 5;
        while self.objects.load(Ordering::Relaxed) < wanted {
            assert!(!uploader.is_finished(), "an upload has failed");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills a node, reads every object, and starts the node again.
    fn read_without(&mut self, machine: &str) {
        self.testbed.kill(machine);
        for number in 0..self.objects.load(Ordering::Relaxed) {
            let get = async |s3: &S3| s3.get(BUCKET, &number.to_string()).await;
            let response = self.runtime.block_on(with_retries(&self.gateways, number, get));
            assert!(response.is_success(), "object {number} cannot be read without {machine}: {response:?}");
            assert!(response.ok() == body(number, self.object_bytes), "object {number} differs");
        }
        self.testbed.start(machine);
    }

    fn read_without_each_node(&mut self) {
        for machine in self.machines.clone() {
            self.wait_until_healthy();
            self.read_without(machine);
        }
    }

    /// As in "Upgrade" in docs/how-to/cluster-operations.md.
    fn restart(&mut self, machine: &str, uploader: &JoinHandle<()>) {
        self.testbed.run_ok(machine, &format!("cairn node can-stop --wait --timeout {}s", TIMEOUT.as_secs()));
        self.testbed.stop(machine);
        self.wait_for_uploads(uploader);
        self.testbed.start(machine);
    }

    /// Keeps `three` down until its drives are lost and their chunks are rebuilt.
    fn outlast_grace_period(&mut self) {
        self.testbed.kill("three");
        self.wait_until("one", "the node's chunks are rebuilt", |status| {
            let mut lost = status.drives.iter().filter(|drive| drive.state == DriveState::Lost).peekable();
            lost.peek().is_some() && lost.all(|drive| drive.chunks == 0)
        });
        self.testbed.start("three");
    }
}

async fn upload(gateways: &[S3], objects: &AtomicUsize, size: usize) -> Response {
    let number = objects.load(Ordering::Relaxed);
    let put = async |s3: &S3| s3.put(BUCKET, &number.to_string(), body(number, size)).await;
    let response = with_retries(gateways, number, put).await;
    objects.fetch_add(usize::from(response.is_success()), Ordering::Relaxed);
    response
}

#[test]
fn three_nodes_of_six_drives_survive_any_node_after_maintenance() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[6, 6, 6]);
    let stop = Arc::new(AtomicBool::new(false));
    let uploader = site.upload_in_background(&stop);
    site.wait_for_uploads(&uploader);
    let restarted = if long() { [site.machines.clone(), site.machines.clone()].concat() } else { vec!["two", "one"] };
    for machine in restarted {
        site.restart(machine, &uploader);
    }
    site.wait_until_healthy();
    site.outlast_grace_period();
    site.wait_until_healthy();
    let (text, _) = site.testbed.run("one", "cairn status");
    assert!(text.contains("survives the loss of any 1 node, or 4 drives"), "{text}");
    if long() {
        site.read_without_each_node();
    } else {
        site.read_without("two");
    }
    stop.store(true, Ordering::Relaxed);
    uploader.join().unwrap();
}

#[test]
fn default_and_recommendation_survive_the_largest_of_unequal_nodes() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[3, 2, 1]);
    (0..6).for_each(|_| drop(site.upload().ok()));
    assert_eq!(site.wait_until_healthy().standard, "2+2");
    site.read_without("one");
    // Twelve drives would suffice for 8+4, but these nodes hold only 10 of its chunks within its limit.
    site.add_node(6);
    site.wait_until_healthy();
    let listed = site.testbed.run_ok("one", "cairn profile ls");
    assert!(listed.contains("6+3 is recommended") && !listed.contains("8+4"), "{listed}");
    let (plan, _) = site.testbed.run("one", "cairn profile set-default 8+4");
    assert!(plan.contains("WILL NO LONGER BE PROTECTED against the loss of a node"), "{plan}");
}

#[test]
fn two_servers_and_a_voter_without_chunks_survive_any_node() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    // The voter creates the cluster.
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[0, 2, 2]);
    let status = site.wait_until_healthy();
    assert_eq!((status.standard.as_str(), status.drives.len()), ("1+1", 4));
    let stop = Arc::new(AtomicBool::new(false));
    let uploader = site.upload_in_background(&stop);
    for machine in ["two", "three", "one"] {
        site.restart(machine, &uploader);
    }
    site.wait_until_healthy();
    site.outlast_grace_period();
    stop.store(true, Ordering::Relaxed);
    uploader.join().unwrap();
    site.read_without_each_node();
}

#[test]
fn drain_that_leaves_two_nodes_lowers_the_failure_domain_with_consent() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[3, 3, 3]);
    site.testbed.run_ok("one", "cairn profile set-default 4+2 --yes");
    (0..6).for_each(|_| drop(site.upload().ok()));
    let request = serde_json::json!({"name": site.testbed.address("10.0.0.3:7000"), "node": true}).to_string();
    let refused = site.runtime.block_on(site.gateways[0].request("POST", "/.cairn/v1/drain", "", &[], request.into()));
    assert_eq!(refused.status(), Some(409), "{refused:?}");
    let plan = site.testbed.run_ok("one", "cairn node drain 10.0.0.3:7000 --yes --wait");
    assert!(plan.contains("WILL NO LONGER BE PROTECTED against the loss of a node"), "{plan}");
    // The drained node still votes, so a narrower profile would survive a node.
    let status = site.wait_until_healthy();
    let problem = status.problems().into_iter().find(|it| it.name == "profile-survives-no-node").unwrap();
    site.testbed.run_ok("one", &format!("{} --yes --wait", problem.next.split('`').nth(1).unwrap()));
    site.read_without_each_node();
}

#[test]
fn plan_of_a_drain_counts_the_stripes_that_must_be_narrowed() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[2, 3, 3]);
    site.testbed.run_ok("one", "cairn profile set-default 4+2 --yes");
    (0..6).for_each(|_| drop(site.upload().ok()));
    let status = site.wait_until_healthy();
    let mut drain_on_node_with = |drives: usize| {
        let node = status.nodes.iter().find(|node| node.drives == drives).unwrap();
        let drive = status.drives.iter().find(|drive| drive.node == node.id).unwrap();
        site.testbed.run_ok("one", &format!("cairn drive drain {} --yes --wait", drive.id))
    };
    // A node of three drives can still hold two chunks of each stripe, and a node of two cannot.
    let copying = drain_on_node_with(3);
    assert!(!copying.contains("must be re-encoded"), "{copying}");
    let narrowing = drain_on_node_with(2);
    assert!(narrowing.contains("6 stripes must be re-encoded"), "{narrowing}");
    site.read_without_each_node();
}

#[test]
fn status_says_that_uploads_are_refused_while_too_few_drives_are_up() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()).with_grace(3600), &[1, 1, 0]);
    drop(site.upload().ok());
    let healthy = site.testbed.run_ok("one", "cairn status");
    assert!(!healthy.to_lowercase().contains("uploads are refused"), "{healthy}");
    site.testbed.kill("two");
    site.wait_until("one", "the node is down", |status| {
        status.problems().iter().any(|it| it.name == "node-down" && it.message.contains("uploads are refused"))
    });
    let (text, _) = site.testbed.run("one", "cairn status");
    assert!(text.contains("UPLOADS ARE REFUSED"), "{text}");
    assert!(!site.upload().is_success());
}

#[test]
fn profile_in_use_keeps_the_failure_domain_of_standard() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[2, 2, 2]);
    site.testbed.run_ok("one", "cairn profile add OTHER 2+2 --survives node");
    site.testbed.run_ok("one", "cairn profile add OTHER 2+2 --survives drive --yes");
    site.testbed.run_ok("one", "cairn profile add OTHER 2+2 --survives node --yes");
    site.testbed.run_ok("one", &format!("cairn profile apply {BUCKET} OTHER --yes"));
    for lowering in ["2+2 --survives drive", "5+1"] {
        let refusal = site.testbed.run_ok("one", &format!("! cairn profile add OTHER {lowering} --yes 2>&1"));
        assert!(refusal.contains("OTHER is in use"), "{refusal}");
    }
    site.testbed.run_ok("one", "cairn profile add OTHER 6+2 --survives node --yes");
}

#[test]
fn adding_a_drive_says_when_new_stripes_survive_fewer_nodes() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[1, 1, 1, 1]);
    site.testbed.run_ok("one", "cairn profile set-default 2+2 --yes && mkdir /srv/disk-2");
    let added = site.testbed.run_ok("one", "cairn drive add /srv/disk-2");
    assert!(added.contains("before, STANDARD is written as 2+2, and survives the loss of any 2 nodes"), "{added}");
    assert!(added.contains("afterwards, STANDARD is written as 2+2, and survives the loss of any 1 node"), "{added}");
}

#[test]
fn change_of_zone_that_narrows_the_stripes_needs_confirmation() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[2, 2, 2]);
    for (number, zone) in [(1, "a"), (2, "b"), (3, "c")] {
        site.testbed.run_ok("one", &format!("cairn zone set 10.0.0.{number}:7000 {zone}"));
    }
    site.testbed.run_ok("one", "cairn profile set-default 4+2 --survives zone --yes");
    let refusal = site.testbed.run_ok("one", "! cairn zone set 10.0.0.3:7000 b 2>&1");
    assert!(refusal.contains("afterwards, STANDARD is written as 2+2"), "{refusal}");
    site.testbed.run_ok("one", "cairn zone set 10.0.0.3:7000 b --yes");
    assert!(site.testbed.run_ok("one", "cairn profile ls").contains("4+2, written as 2+2"));
}

#[test]
fn change_that_leaves_two_zones_needs_confirmation_and_only_copies() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::form(Testbed::new(CAIRN, home.path()), &[2, 2, 2, 2]);
    for (number, zone) in [(1, "a"), (2, "b"), (3, "c"), (4, "c")] {
        site.testbed.run_ok("one", &format!("cairn zone set 10.0.0.{number}:7000 {zone}"));
    }
    site.testbed.run_ok("one", "cairn profile set-default 2+2 --survives zone --yes");
    (0..6).for_each(|_| drop(site.upload().ok()));
    let refusal = site.testbed.run_ok("one", "! cairn zone set 10.0.0.2:7000 c 2>&1");
    assert!(refusal.contains("fewer or smaller zones"), "{refusal}");
    site.testbed.run_ok("one", "cairn zone set 10.0.0.2:7000 c --yes");
    let status = site.wait_until("one", "the data survives a zone", |status| {
        let moved = status.repair.jobs.iter().filter(|job| job.chunks_done > 0);
        moved.count() > 0 && status.verdict().data.zones == Some(1)
    });
    let is_reencoding = |job: &RepairJob| job.kind == RepairJobKind::Recode && job.chunks_done > 0;
    assert!(!status.repair.jobs.iter().any(is_reencoding), "{:?}", status.repair.jobs);
}

/// `nodes` has the number of drives of each node, and their size in MiB.
fn fill(home: &Path, nodes: &[(usize, u64)]) {
    let testbed = Testbed::new(CAIRN, home).with_grace(3600);
    let mut mounts = Vec::new();
    for (machine, &(drives, mib)) in MACHINES.iter().zip(nodes) {
        for number in 1..=drives {
            let disk = testbed.path(machine, &format!("/srv/disk-{number}"));
            mount(&disk, mib * MIB);
            mounts.push(disk);
        }
    }
    let mut site = Site::form(testbed, &Vec::from_iter(nodes.iter().map(|(drives, _)| *drives)));
    site.object_bytes = 2 * MIB as usize;
    let status = site.wait_until_healthy();
    let room = status.classes["STANDARD"].usable_bytes.unwrap();
    let free_on =
        |node: &String| status.drives.iter().filter(|it| it.node == *node).flat_map(|it| it.available_bytes).sum();
    let free: Vec<u64> = status.nodes.iter().map(|node| free_on(&node.id)).collect();
    let geometry: cairn_core::Geometry = status.standard.parse().unwrap();
    let total: u64 = free.iter().sum();
    let best = (total - free.iter().max().unwrap()).min(total / geometry.positions() as u64 * geometry.k() as u64);
    let refusal = loop {
        let response = site.upload();
        if !response.is_success() {
            break response;
        }
    };
    assert!(refusal.status() == Some(507) || refusal.waits_for_space(), "{refusal:?}");
    let stored = (site.objects.load(Ordering::Relaxed) * site.object_bytes) as u64;
    eprintln!("{geometry} on {nodes:?}: room for {room}, stored {stored}, best {best}");
    assert!(stored.abs_diff(room) <= room / 20 && stored >= best / 100 * 85);
    site.read_without_each_node();
    drop(site);
    assert!(std::process::Command::new("umount").args(mounts).status().unwrap().success());
}

#[test]
fn unequal_clusters_store_what_the_status_offers_and_survive_any_node() {
    if !long_or_selected() {
        return;
    }
    let name = "failure_domains::unequal_clusters_store_what_the_status_offers_and_survive_any_node";
    in_mount_namespace(name, |home| {
        // A drive can refuse chunks with up to 16 MiB left, which must be small against its size.
        let shapes: [&[(usize, u64)]; 6] = [
            &[(4, 400), (1, 400), (1, 400), (1, 400)],
            &[(6, 520), (6, 520), (6, 400)],
            &[(4, 400), (4, 400), (2, 400)],
            &[(3, 400), (2, 400), (1, 400)],
            &[(6, 400), (2, 400), (2, 400), (2, 400)],
            &[(0, 0), (2, 800), (2, 400)],
        ];
        for (number, nodes) in shapes.into_iter().enumerate() {
            fill(&home.join(number.to_string()), nodes);
        }
    });
}
