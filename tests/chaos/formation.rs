//! Self-forming clusters: the same `cairn server --peers` command on every machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::{S3, Seed, Testbed};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::state_dir::read_nodes;
use rand::seq::SliceRandom as _;

use crate::{CAIRN, destroy};

const SECRET: &str = "the secret that all nodes of this test share";

const TIMEOUT: Duration = Duration::from_secs(120);

/// Machines `1`, `2`, ... at the addresses 10.0.0.1, 10.0.0.2, ... of a testbed.
struct Machines {
    testbed: Testbed,
    running: BTreeMap<u8, Child>,
}

impl Machines {
    fn new(home: &Path) -> Self {
        Self { testbed: Testbed::new(CAIRN, home), running: BTreeMap::new() }
    }

    fn path(&self, machine: u8, path: &str) -> std::path::PathBuf {
        self.testbed.path(&machine.to_string(), path)
    }

    fn start(&mut self, machine: u8, peers: &str, secret: &str) {
        self.start_with(machine, peers, secret, &[]);
    }

    fn start_with(&mut self, machine: u8, peers: &str, secret: &str, more: &[&str]) {
        fs::create_dir_all(self.path(machine, "srv")).unwrap();
        let mut command = Command::new(CAIRN);
        command.args(["server", "--console", "off", "--peers", &self.testbed.address(peers)]).args(more);
        command.args(["--peer-listen", &self.testbed.address(&format!("10.0.0.{machine}:7000"))]);
        command.arg(self.path(machine, "srv/disk-{1..2}")).env("CAIRN_STATE", self.path(machine, "etc/cairn"));
        command.envs([cairn_harness::server::RARE_BACKUPS]);
        command.env("CAIRN_CLUSTER_SECRET", secret).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(fs::File::create(self.path(machine, "log")).unwrap());
        assert!(self.running.insert(machine, command.spawn().unwrap()).is_none());
    }

    fn kill(&mut self, machine: u8) {
        let mut child = self.running.remove(&machine).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    fn log(&self, machine: u8) -> String {
        fs::read_to_string(self.path(machine, "log")).unwrap()
    }

    fn wait_until(&self, machine: u8, what: &str, condition: impl Fn() -> bool) {
        let started = Instant::now();
        while !condition() {
            assert!(started.elapsed() < TIMEOUT, "machine {machine} never {what}:\n{}", self.log(machine));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn wait_for_message(&self, machine: u8, text: &str) {
        let text = self.testbed.address(text);
        self.wait_until(machine, &format!("printed {text:?}"), || self.log(machine).contains(&text));
    }

    /// Waits until the machine serves, and returns its cluster and a client.
    fn serving(&self, machine: u8) -> (ClusterFile, S3) {
        let (state, pid) = (self.path(machine, "etc/cairn"), self.running[&machine].id());
        let node = || read_nodes(&state).unwrap().into_iter().find(|node| node.pid == pid);
        self.wait_until(machine, "served", || node().is_some() && Credentials::path_in(&state).exists());
        let s3 = S3::new(&node().unwrap().s3, Credentials::read(&state).unwrap().unwrap());
        (ClusterFile::read(&state.join("cluster.json")).unwrap(), s3)
    }

    fn assert_untouched(&self, machine: u8) {
        assert_eq!(fs::read_dir(self.path(machine, "srv")).unwrap().count(), 0);
        assert!(!self.path(machine, "etc").exists());
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // It may have exited already.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_forms_once_grows_and_is_not_formed_again() {
    const THREE: &str = "10.0.0.{1..3}";
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    let mut order = [1, 2, 3];
    order.shuffle(&mut Seed::take("the start order of a new cluster").generator());
    machines.start(order[0], THREE, SECRET);
    machines.start(order[1], "10.0.0.3,10.0.0.2:7000,10.0.0.1", SECRET);
    for machine in &order[..2] {
        machines.wait_for_message(*machine, &format!("waiting for 10.0.0.{}:7000 to start", order[2]));
        machines.assert_untouched(*machine);
    }
    machines.start(order[2], THREE, SECRET);
    let (cluster, s3) = machines.serving(1);
    let body = Bytes::from(vec![7; 2_000_000]);
    s3.make_bucket("films").await.ok();
    s3.put("films", "first", body.clone()).await.ok();
    assert!([2, 3].iter().all(|machine| machines.serving(*machine).0 == cluster));

    // A longer `--peers` list, and a missing peer, do not matter once the cluster has formed.
    machines.start(4, "10.0.0.{1..5}", SECRET);
    assert_eq!(machines.serving(4).1.get("films", "first").await.ok(), body);

    // The node that created the cluster loses everything, and returns while all others are down.
    (1..=4).for_each(|machine| machines.kill(machine));
    ["srv", "etc"].into_iter().for_each(|dir| destroy(machines.path(1, dir)));
    machines.start(1, THREE, SECRET);
    machines.wait_for_message(1, "waiting for 10.0.0.2:7000, 10.0.0.3:7000 to start");
    machines.assert_untouched(1);
    // A second node loses only its state directory. The cluster secret is enough to start it again.
    destroy(machines.path(2, "etc"));
    (2..=4).for_each(|machine| machines.start(machine, THREE, SECRET));
    assert!((1..=4).all(|machine| machines.serving(machine).0 == cluster));
    assert_eq!(machines.serving(1).1.get("films", "first").await.ok(), body);

    // A new node with another root key does not replace the cluster's.
    let join =
        format!("timeout 100 cairn server /srv/disk --peers {THREE} --peer-listen 10.0.0.5:7000 --state /etc/cairn");
    let settings = format!("MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=mistyped CAIRN_CLUSTER_SECRET='{SECRET}'");
    let (printed, code) = machines.testbed.run("5", &format!("{settings} {join}"));
    assert!(code == 1 && printed.contains("not a root key of the cluster"), "{printed}");
    machines.serving(1).1.get("films", "first").await.ok();

    // A member refuses a secret that differs from the one that it has recorded.
    machines.kill(4);
    machines.start(4, THREE, &SECRET.to_uppercase());
    machines.wait_for_message(4, "the configured cluster secret is not the one in");
    assert_eq!(machines.running.remove(&4).unwrap().wait().unwrap().code(), Some(1));
    assert_eq!(machines.log(4).lines().count(), 1);
}

#[test]
fn disagreeing_peers_explain_why_and_write_nothing() {
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    machines.start(1, "10.0.0.{1..2}", SECRET);
    machines.start(2, "10.0.0.{1..2}", &SECRET.to_uppercase());
    machines.start(3, "10.0.0.{3..4}", SECRET);
    machines.start(4, "10.0.0.{3..4},cairn.invalid", SECRET);
    machines.wait_for_message(1, "10.0.0.2:7000 does not accept this node's cluster secret");
    machines.wait_for_message(2, "10.0.0.1:7000 does not accept this node's cluster secret");
    machines.wait_for_message(3, "10.0.0.4:7000 lists other peers");
    machines.wait_for_message(4, "cannot resolve cairn.invalid:7000");
    (1..=4).for_each(|machine| machines.assert_untouched(machine));

    // The cluster forms as soon as node 2 is restarted with matching settings.
    machines.kill(2);
    machines.start(2, "10.0.0.{1..2}", SECRET);
    assert_eq!(machines.serving(1).0, machines.serving(2).0);
}

#[test]
fn storage_only_peers_wait_for_another_node_to_create_the_cluster() {
    const TWO: &str = "10.0.0.{1..2}";
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    (1..=2).for_each(|machine| machines.start_with(machine, TWO, SECRET, &["--roles", "storage"]));
    machines.wait_for_message(1, "all listed peers are storage-only");
    (1..=2).for_each(|machine| machines.assert_untouched(machine));
    machines.kill(2);
    machines.start(2, TWO, SECRET);
    machines.serving(2);
    machines.testbed.run_until_ok("2", "cairn node ls | grep '10.0.0.1:7000 *alive.*storage-only'");
}

#[test]
fn rotated_secret_admits_a_new_node_only_by_token() {
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    machines.start(1, "10.0.0.1", SECRET);
    let (cluster, _) = machines.serving(1);
    machines.testbed.run_until_ok("1", "cairn secret rotate");
    machines.kill(1);
    machines.start(1, "10.0.0.1", SECRET);
    machines.serving(1);
    machines.start(2, "10.0.0.{1..2}", SECRET);
    machines.wait_for_message(2, "cairn node token");
    machines.kill(2);
    let token = machines.testbed.run_ok("1", "cairn node token");
    machines.start(2, "10.0.0.{1..2}", &token);
    assert_eq!(machines.serving(2).0.cluster, cluster.cluster);
}

#[test]
fn missing_drives_or_a_mistyped_secret_change_nothing() {
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    machines.start(1, "10.0.0.1", SECRET);
    let (cluster, _) = machines.serving(1);
    machines.kill(1);
    let (mounted, unmounted) = (machines.path(1, "srv"), machines.path(1, "unmounted"));
    fs::rename(&mounted, &unmounted).unwrap();
    machines.start(1, "10.0.0.1", SECRET);
    machines.wait_for_message(1, "belonged to a cluster: mount the drives");
    machines.kill(1);
    // The rename also checks that nothing was written to the mount point: it fails on a non-empty directory.
    fs::rename(&unmounted, &mounted).unwrap();

    destroy(machines.path(1, "etc"));
    machines.start(1, "10.0.0.1", &SECRET.to_uppercase());
    machines.wait_for_message(1, "--accept-new-secret");
    assert_eq!(machines.running.remove(&1).unwrap().wait().unwrap().code(), Some(1));
    machines.start(1, "10.0.0.1", SECRET);
    assert_eq!(machines.serving(1).0, cluster);
}

#[tokio::test]
async fn new_cluster_secret_does_not_keep_the_saved_root_key() {
    let home = tempfile::tempdir().unwrap();
    let mut machines = Machines::new(home.path());
    let state = machines.path(1, "etc/cairn");
    let saved = || Credentials::read(&state).unwrap().unwrap();
    machines.start(1, "10.0.0.1", SECRET);
    machines.serving(1).1.make_bucket("films").await.ok();
    let stolen = saved();
    machines.kill(1);
    fs::remove_file(state.join("cluster.json")).unwrap();
    machines.start_with(1, "10.0.0.1", &SECRET.to_uppercase(), &["--accept-new-secret"]);
    machines.wait_until(1, "saved another root key", || saved() != stolen);
    machines.serving(1).1.put("films", "first", Bytes::new()).await.ok();
    let endpoint = &read_nodes(&state).unwrap()[0].s3;
    assert_eq!(S3::new(endpoint, stolen).get("films", "first").await.status(), Some(403));
}

#[test]
fn unusable_settings_are_refused_before_waiting() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let server = "timeout 60 cairn server --peers 10.0.0.1,10.0.0.2 --peer-listen 10.0.0.1:7000 --state /var/lib/cairn";
    testbed.assert_fails("one", &format!("{server} /srv/disk-1"), &["needs a cluster secret"]);
    testbed.assert_fails("one", "timeout 60 cairn server --advertise one /srv/disk-1", &["--peers is missing"]);
    let server = format!("{server} --cluster-secret '{SECRET}'");
    fs::write(testbed.path("one", "/srv/file"), "").unwrap();
    testbed.assert_fails("one", &format!("{server} /srv/disk-1 /srv/file/disk-2"), &["/srv/file/disk-2"]);
    assert!(!testbed.path("one", "/srv/disk-1").exists() && !testbed.path("one", "/var/lib").exists());

    let drives = [testbed.path("one", "/srv/disk-1")];
    cairn_harness::server::Launch::server(CAIRN, &testbed.path("one", "/etc/cairn"), &drives).start().stop();
    testbed.assert_fails("one", &format!("{server} /srv/disk-1"), &["standalone server", "cairn node convert"]);
}
