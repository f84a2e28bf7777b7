//! Mutual TLS between nodes: enabling it by rolling restart, rejecting peers without a certificate, and rotating
//! certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::{S3, Site};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::join_token::JoinToken;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::CAIRN;

const MACHINES: [&str; 3] = ["one", "two", "three"];

/// The certificate flags for `cairn join`.
const FILES: &str = "--node-cert /etc/cairn/node.crt --node-key /etc/cairn/node.key --node-ca /etc/cairn/nodes-ca.crt";

/// Certificate files are reloaded every ten seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// Creates a CA and one shared node certificate, and installs them on each machine.
fn certify(site: &Site, machines: &[&str]) {
    certify_until(site, machines, 700_000);
}

/// The same with the expiry date, in days since the Unix epoch.
fn certify_until(site: &Site, machines: &[&str], day: u64) {
    let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&authority_key).unwrap();
    let mut node = CertificateParams::new(vec!["nodes".to_owned()]).unwrap();
    node.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(day * 24 * 60 * 60);
    let node = node.signed_by(&key, &Issuer::new(params, authority_key)).unwrap();
    for machine in machines {
        let dir = site.path(machine, "/etc/cairn");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("nodes-ca.crt"), authority.pem()).unwrap();
        fs::write(dir.join("node.crt"), node.pem()).unwrap();
        fs::write(dir.join("node.key"), key.serialize_pem()).unwrap();
        fs::set_permissions(dir.join("node.key"), fs::Permissions::from_mode(0o600)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_tls_is_enabled_by_rolling_restart() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let token = site.form(&MACHINES, "/srv/disk-1", &[]);
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let through: Vec<S3> =
        (1..=3).map(|at| S3::new(&site.address(&format!("http://10.0.0.{at}:9000")), key.clone())).collect();
    through[0].make_bucket("films").await.ok();
    certify(site, &["one", "two", "three", "four"]);

    let section = "\n[node_tls]\ncertificate = \"node.crt\"\nkey = \"node.key\"\nauthorities = \"nodes-ca.crt\"\n";
    let mut written = 0;
    for (step, expected) in
        [(format!("{section}allow_plaintext = true\n"), "remove `allow_plaintext`"), (section.to_owned(), "")]
    {
        for (at, machine) in MACHINES.into_iter().enumerate() {
            let file = site.path(machine, "/etc/cairn/node.toml");
            let text = fs::read_to_string(&file).unwrap();
            let before = text.split("\n[node_tls]").next().unwrap();
            fs::write(&file, format!("{before}{step}")).unwrap();
            site.must("one", &format!("cairn node can-stop 10.0.0.{}:7000 --wait", at + 1));
            site.stop(machine);
            // The other two nodes must interoperate, whether or not each uses TLS yet.
            let body = Bytes::from(vec![written; 300_000]);
            through[(at + 1) % 3].put("films", &format!("{written}"), body).await.ok();
            written += 1;
            site.start(machine);
        }
        let (said, _) = site.run("one", "cairn doctor");
        assert!(said.contains(expected) && said.contains("TLS") != expected.is_empty(), "{said}");
    }
    for number in 0..written {
        let read = through[usize::from(number) % 3].get("films", &format!("{number}")).await.ok();
        assert_eq!(read, vec![number; 300_000]);
    }

    // The cluster secret alone is not enough to join.
    let join = format!("cairn join /srv/disk-1 --listen 10.0.0.4:7000 --token {token}");
    let (said, code) = site.run("four", &join);
    assert!(code == 1 && said.contains("requires TLS") && said.trim().lines().count() == 1, "{said}");
    site.must("four", &format!("{join} {FILES}"));
    site.start("four");
    let nodes: serde_json::Value = serde_json::from_str(&site.must("four", "cairn node ls --json")).unwrap();
    assert_eq!(nodes.as_array().map(Vec::len), Some(4), "{nodes}");
}

/// Tries to join through one node only. Returns the output and whether it succeeded.
fn knocks(site: &mut Site, machine: &str, at: usize) -> (String, bool) {
    let cluster = ClusterFile::read(&site.path("one", "/etc/cairn/cluster.json")).unwrap();
    let seeds = vec![site.address(&format!("10.0.0.{at}:7000")).parse().unwrap()];
    let token = JoinToken { cluster, seeds }.encode();
    let (said, code) =
        site.run(machine, &format!("cairn join /srv/disk-1 --listen 10.0.0.9:7000 --token {} {FILES}", *token));
    (said, code == 0)
}

/// Retries [`try_join`] until it succeeds.
fn gets_in(site: &mut Site, machine: &str, at: usize) {
    let began = Instant::now();
    loop {
        let (said, well) = knocks(site, machine, at);
        if well {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "node {at} did not reload its certificates: {said}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_and_certificates_are_rotated_without_restart() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    certify(site, &MACHINES);
    site.form(&MACHINES, &format!("/srv/disk-1 {FILES}"), &[]);
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let through = [1, 3].map(|at| S3::new(&site.address(&format!("http://10.0.0.{at}:9000")), key.clone()));
    through[0].make_bucket("films").await.ok();

    // Certificates from a new CA are rejected until the nodes trust that CA.
    let newcomers = ["four", "five", "six", "seven", "eight", "nine"];
    certify(site, &newcomers);
    let file = |site: &Site, machine: &str, name: &str| site.path(machine, "/etc/cairn").join(name);
    let read = |site: &Site, machine: &str, name: &str| fs::read_to_string(file(site, machine, name)).unwrap();
    let (old, new) = (read(site, "one", "nodes-ca.crt"), read(site, "four", "nodes-ca.crt"));
    let both = format!("{old}{new}");
    newcomers[..3].iter().for_each(|machine| fs::write(file(site, machine, "nodes-ca.crt"), &both).unwrap());
    assert!(!knocks(site, "four", 1).1, "the new CA is not trusted yet");
    MACHINES.iter().for_each(|machine| fs::write(file(site, machine, "nodes-ca.crt"), &both).unwrap());
    for (at, machine) in (1..).zip(&newcomers[..3]) {
        gets_in(site, machine, at);
    }
    // Once the nodes present new certificates, peers that trust only the new CA can join.
    assert!(!knocks(site, "seven", 1).1, "the nodes still present the old certificates");
    for name in ["node.crt", "node.key"] {
        let text = read(site, "four", name);
        MACHINES.iter().for_each(|machine| fs::write(file(site, machine, name), &text).unwrap());
    }
    for (at, machine) in (1..).zip(&newcomers[3..]) {
        gets_in(site, machine, at);
    }
    // The cluster still works, without any restart.
    let body = Bytes::from(vec![7; 300_000]);
    through[1].put("films", "title", body.clone()).await.ok();
    assert_eq!(through[0].get("films", "title").await.ok(), body);
    // A restarted node must complete new handshakes with all peers.
    site.stop("two");
    site.start("two");
    let began = Instant::now();
    loop {
        let nodes: serde_json::Value = serde_json::from_str(&site.must("two", "cairn node ls --json")).unwrap();
        if nodes.as_array().unwrap().iter().filter(|node| node["liveness"] == "alive").count() == 3 {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "{nodes}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn every_node_reports_expiring_certificates() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let today = SystemClock::start().wall().as_millis() / (24 * 60 * 60 * 1000);
    certify_until(site, &["one", "two"], today + 9);
    site.form(&["one", "two"], &format!("/srv/disk-1 {FILES}"), &[]);
    for machine in ["one", "two"] {
        let began = Instant::now();
        loop {
            // Retry until each node sees the other as alive.
            let (said, _) = site.run(machine, "cairn status");
            if said.lines().filter(|line| line.starts_with("Advice") && line.contains("expires in")).count() == 2 {
                break;
            }
            assert!(began.elapsed() < PATIENCE, "{said}");
            std::thread::sleep(Duration::from_millis(200));
        }
        let (said, _) = site.run(machine, "cairn doctor");
        assert_eq!(
            said.lines().filter(|line| line.contains("peer certificate") && line.contains("expires in")).count(),
            2,
            "{said}"
        );
    }
}
