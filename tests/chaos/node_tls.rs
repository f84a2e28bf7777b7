//! Mutual TLS between nodes: enabling it by rolling restart, rejecting peers without a certificate, and rotating
//! certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::{S3, Testbed};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::join_token::JoinToken;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::CAIRN;

const MACHINES: [&str; 3] = ["one", "two", "three"];

/// The certificate flags for `cairn server`.
pub(crate) const CERT_FLAGS: &str =
    "--node-cert /etc/cairn/node.crt --node-key /etc/cairn/node.key --node-ca /etc/cairn/nodes-ca.crt";

/// Allows for several reloads of the certificate files, which happen every ten seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a CA and one shared node certificate, and installs them on each machine.
pub(crate) fn certify(testbed: &Testbed, machines: &[&str]) {
    certify_until(testbed, machines, 700_000);
}

/// Like [`certify`], but the node certificate expires on `day`, counted from the Unix epoch.
pub(crate) fn certify_until(testbed: &Testbed, machines: &[&str], day: u64) {
    let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&authority_key).unwrap();
    let mut node = CertificateParams::new(vec!["nodes".to_owned()]).unwrap();
    node.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(day * 24 * 60 * 60);
    let node = node.signed_by(&key, &Issuer::new(params, authority_key)).unwrap();
    for machine in machines {
        let dir = testbed.path(machine, "/etc/cairn");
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
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    let token = testbed.form(&MACHINES, "/srv/disk-1", &[]);
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let gateways: Vec<S3> =
        (1..=3).map(|at| S3::new(&testbed.address(&format!("http://10.0.0.{at}:9000")), key.clone())).collect();
    gateways[0].make_bucket("films").await.ok();
    certify(testbed, &["one", "two", "three", "four"]);

    let section = "\n[node_tls]\ncertificate = \"node.crt\"\nkey = \"node.key\"\nauthorities = \"nodes-ca.crt\"\n";
    let mut written = 0;
    for (step, expected) in
        [(format!("{section}allow_plaintext = true\n"), "Remove `allow_plaintext`"), (section.to_owned(), "")]
    {
        for (at, machine) in MACHINES.into_iter().enumerate() {
            let file = testbed.path(machine, "/etc/cairn/node.toml");
            let text = fs::read_to_string(&file).unwrap();
            let before = text.split("\n[node_tls]").next().unwrap();
            fs::write(&file, format!("{before}{step}")).unwrap();
            testbed.run_ok("one", &format!("cairn node can-stop 10.0.0.{}:7000 --wait", at + 1));
            testbed.stop(machine);
            // The other two nodes must interoperate, whether or not each uses TLS yet.
            let body = Bytes::from(vec![written; 300_000]);
            gateways[(at + 1) % 3].put("films", &format!("{written}"), body).await.ok();
            written += 1;
            testbed.start(machine);
        }
        let (cli_output, _) = testbed.run("one", "cairn doctor");
        assert!(cli_output.contains(expected) && cli_output.contains("TLS") != expected.is_empty(), "{cli_output}");
    }
    for number in 0..written {
        let read = gateways[usize::from(number) % 3].get("films", &format!("{number}")).await.ok();
        assert_eq!(read, vec![number; 300_000]);
    }

    // The cluster secret alone is not enough to join.
    let flags = "/srv/disk-1 --peer-listen 10.0.0.4:7000";
    testbed.configure("four", flags, Some(&token));
    testbed.start_expecting_notice("four", "TLS");
    assert!(!testbed.path("four", "/srv/disk-1/drive.json").exists());
    testbed.configure("four", &format!("{flags} {CERT_FLAGS}"), Some(&token));
    testbed.start("four");
    let nodes: serde_json::Value = serde_json::from_str(&testbed.run_ok("four", "cairn node ls --json")).unwrap();
    assert_eq!(nodes.as_array().map(Vec::len), Some(4), "{nodes}");
}

/// Tries to connect to one node only, with the certificates of `machine`. Returns the output and whether it succeeded.
fn try_connect(testbed: &mut Testbed, machine: &str, at: usize) -> (String, bool) {
    let cluster = ClusterFile::read(&testbed.path("one", "/etc/cairn/cluster.json")).unwrap();
    let seeds = vec![testbed.address(&format!("10.0.0.{at}:7000")).parse().unwrap()];
    let token = JoinToken { cluster, seeds }.encode();
    testbed.configure(machine, &format!("/srv/disk-1 --peer-listen 10.0.0.9:7000 {CERT_FLAGS}"), Some(&token));
    let (cli_output, code) = testbed.run(machine, &format!("cairn secret renew --token {}", *token));
    (cli_output, code == 0)
}

/// Retries [`try_connect`] until it succeeds.
fn connect_eventually(testbed: &mut Testbed, machine: &str, at: usize) {
    let started = Instant::now();
    loop {
        let (cli_output, succeeded) = try_connect(testbed, machine, at);
        if succeeded {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "node {at} did not reload its certificates: {cli_output}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_and_certificates_are_rotated_without_restart() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    certify(testbed, &MACHINES);
    testbed.form(&MACHINES, &format!("/srv/disk-1 {CERT_FLAGS}"), &[]);
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let gateways = [1, 3].map(|at| S3::new(&testbed.address(&format!("http://10.0.0.{at}:9000")), key.clone()));
    gateways[0].make_bucket("films").await.ok();

    // Certificates from a new CA are rejected until the nodes trust that CA.
    let joiners = ["four", "five", "six", "seven", "eight", "nine"];
    certify(testbed, &joiners);
    let file = |testbed: &Testbed, machine: &str, name: &str| testbed.path(machine, "/etc/cairn").join(name);
    let read = |testbed: &Testbed, machine: &str, name: &str| fs::read_to_string(file(testbed, machine, name)).unwrap();
    let (old, new) = (read(testbed, "one", "nodes-ca.crt"), read(testbed, "four", "nodes-ca.crt"));
    let both = format!("{old}{new}");
    joiners[..3].iter().for_each(|machine| fs::write(file(testbed, machine, "nodes-ca.crt"), &both).unwrap());
    assert!(!try_connect(testbed, "four", 1).1, "the new CA is not trusted yet");
    MACHINES.iter().for_each(|machine| fs::write(file(testbed, machine, "nodes-ca.crt"), &both).unwrap());
    for (at, machine) in (1..).zip(&joiners[..3]) {
        connect_eventually(testbed, machine, at);
    }
    // Once the nodes present new certificates, peers that trust only the new CA can connect.
    assert!(!try_connect(testbed, "seven", 1).1, "the nodes still present the old certificates");
    for name in ["node.crt", "node.key"] {
        let text = read(testbed, "four", name);
        MACHINES.iter().for_each(|machine| fs::write(file(testbed, machine, name), &text).unwrap());
    }
    for (at, machine) in (1..).zip(&joiners[3..]) {
        connect_eventually(testbed, machine, at);
    }
    // The cluster still works, without any restart.
    let body = Bytes::from(vec![7; 300_000]);
    gateways[1].put("films", "title", body.clone()).await.ok();
    assert_eq!(gateways[0].get("films", "title").await.ok(), body);
    // A restarted node must complete new handshakes with all peers.
    testbed.stop("two");
    testbed.start("two");
    let started = Instant::now();
    loop {
        let nodes: serde_json::Value = serde_json::from_str(&testbed.run_ok("two", "cairn node ls --json")).unwrap();
        if nodes.as_array().unwrap().iter().filter(|node| node["liveness"] == "alive").count() == 3 {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "{nodes}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn every_node_reports_expiring_certificates() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    let today = SystemClock::start().wall().as_millis() / (24 * 60 * 60 * 1000);
    certify_until(testbed, &["one", "two"], today + 9);
    testbed.form(&["one", "two"], &format!("/srv/disk-1 {CERT_FLAGS}"), &[]);
    for machine in ["one", "two"] {
        let started = Instant::now();
        loop {
            // Retry until each node sees the other as alive.
            let (cli_output, _) = testbed.run(machine, "cairn status");
            if cli_output
                .lines()
                .filter(|line| line.contains("peer certificate") && line.contains("expires in"))
                .count()
                == 2
            {
                break;
            }
            assert!(started.elapsed() < TIMEOUT, "{cli_output}");
            std::thread::sleep(Duration::from_millis(200));
        }
        let (cli_output, _) = testbed.run(machine, "cairn doctor");
        assert_eq!(
            cli_output.lines().filter(|line| line.contains("peer certificate") && line.contains("expires in")).count(),
            2,
            "{cli_output}"
        );
    }
}
