//! A cluster goes over to TLS between its nodes, one restart after the other, and nobody without a certificate gets in afterwards.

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

/// Where a node's certificates are, as `cairn join` is told.
const FILES: &str = "--node-cert /etc/cairn/node.crt --node-key /etc/cairn/node.key --node-ca /etc/cairn/nodes-ca.crt";

/// How long replaced files may take until they are in use. They are looked at every ten seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// An authority, and one certificate of it for all nodes, in the directory of each.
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
async fn a_cluster_goes_over_to_tls_between_its_nodes_while_clients_write() {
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
            // What is written while it is away is written to the others: they talk, whichever of them speaks TLS already.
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

    // Whoever has the secret, and no certificate, stays outside.
    let join = format!("cairn join /srv/disk-1 --listen 10.0.0.4:7000 --token {token}");
    let (said, code) = site.run("four", &join);
    assert!(code == 1 && said.contains("requires TLS") && said.trim().lines().count() == 1, "{said}");
    site.must("four", &format!("{join} {FILES}"));
    site.start("four");
    let nodes: serde_json::Value = serde_json::from_str(&site.must("four", "cairn node ls --json")).unwrap();
    assert_eq!(nodes.as_array().map(Vec::len), Some(4), "{nodes}");
}

/// Has a machine ask one node alone whether it may join: what was said, and whether it may.
fn knocks(site: &mut Site, machine: &str, at: usize) -> (String, bool) {
    let cluster = ClusterFile::read(&site.path("one", "/etc/cairn/cluster.json")).unwrap();
    let seeds = vec![site.address(&format!("10.0.0.{at}:7000")).parse().unwrap()];
    let token = JoinToken { cluster, seeds }.encode();
    let (said, code) =
        site.run(machine, &format!("cairn join /srv/disk-1 --listen 10.0.0.9:7000 --token {} {FILES}", *token));
    (said, code == 0)
}

/// The same until it may.
fn gets_in(site: &mut Site, machine: &str, at: usize) {
    let began = Instant::now();
    loop {
        let (said, well) = knocks(site, machine, at);
        if well {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "node {at} does not go by its new files: {said}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authority_and_certificates_are_replaced_while_the_nodes_run() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    certify(site, &MACHINES);
    site.form(&MACHINES, &format!("/srv/disk-1 {FILES}"), &[]);
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let through = [1, 3].map(|at| S3::new(&site.address(&format!("http://10.0.0.{at}:9000")), key.clone()));
    through[0].make_bucket("films").await.ok();

    // Whoever has a certificate of another authority stays outside, until that one is believed, too.
    let newcomers = ["four", "five", "six", "seven", "eight", "nine"];
    certify(site, &newcomers);
    let file = |site: &Site, machine: &str, name: &str| site.path(machine, "/etc/cairn").join(name);
    let read = |site: &Site, machine: &str, name: &str| fs::read_to_string(file(site, machine, name)).unwrap();
    let (old, new) = (read(site, "one", "nodes-ca.crt"), read(site, "four", "nodes-ca.crt"));
    let both = format!("{old}{new}");
    newcomers[..3].iter().for_each(|machine| fs::write(file(site, machine, "nodes-ca.crt"), &both).unwrap());
    assert!(!knocks(site, "four", 1).1, "nobody has signed it whom the nodes believe");
    MACHINES.iter().for_each(|machine| fs::write(file(site, machine, "nodes-ca.crt"), &both).unwrap());
    for (at, machine) in (1..).zip(&newcomers[..3]) {
        gets_in(site, machine, at);
    }
    // Then the nodes show certificates of the new one, and whoever believes no other finds them.
    assert!(!knocks(site, "seven", 1).1, "the nodes still show the old ones");
    for name in ["node.crt", "node.key"] {
        let text = read(site, "four", name);
        MACHINES.iter().for_each(|machine| fs::write(file(site, machine, name), &text).unwrap());
    }
    for (at, machine) in (1..).zip(&newcomers[3..]) {
        gets_in(site, machine, at);
    }
    // Nobody was started again, and they talk.
    let body = Bytes::from(vec![7; 300_000]);
    through[1].put("films", "title", body.clone()).await.ok();
    assert_eq!(through[0].get("films", "title").await.ok(), body);
    // One that is started again has to greet all others anew.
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
fn a_certificate_is_named_before_it_ends_whichever_node_is_asked() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let today = SystemClock::start().wall().as_millis() / (24 * 60 * 60 * 1000);
    certify_until(site, &["one", "two"], today + 9);
    site.form(&["one", "two"], &format!("/srv/disk-1 {FILES}"), &[]);
    for machine in ["one", "two"] {
        let began = Instant::now();
        loop {
            // Until each has heard that the other one is alive.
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
