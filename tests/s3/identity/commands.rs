//! The identity commands, and the rotation of the root key.

use std::time::{Duration, Instant};

use cairn_core::entropy::SystemEntropy;
use cairn_harness::server::Launch;
use cairn_harness::{S3, Server};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;

use crate::fresh;

#[test]
fn identity_commands() {
    super::script("commands.py");
}

fn add_root_key(server: &Server) -> Credentials {
    serde_json::from_str(&server.cli(&["key", "add", "--root", "--json"]).0).unwrap()
}

async fn works(server: &Server, key: &Credentials) -> bool {
    S3::new(server.endpoint(), key.clone()).make_bucket("photos").await.is_success()
}

#[tokio::test]
async fn rotated_root_key_survives_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let old = server.credentials();
    let new = add_root_key(&server);
    assert!(works(&server, &old).await && works(&server, &new).await);
    assert!(server.cli(&["env"]).0.contains(&new.secret_key));
    assert_eq!(server.cli(&["key", "remove", &old.access_key, "--yes"]).1, 0);
    assert_eq!(server.cli(&["key", "remove", &new.access_key, "--yes", "--force"]).1, 1, "the last root key");

    // Put the old key file back, as on a node where the rotation command did not run.
    old.write(server.dir()).unwrap();
    let started = Instant::now();
    while server.credentials() != new {
        assert!(started.elapsed() < Duration::from_secs(60), "the server must replace the removed key");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // Restart with the old key file, as on a node that was down during the rotation.
    let (launch, _) = server.stop();
    old.write(&launch.dir).unwrap();
    let server = launch.start();
    assert_eq!(server.credentials(), new);
    assert!(!works(&server, &old).await && works(&server, &new).await);
}

#[tokio::test]
async fn known_root_key_in_the_environment_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let launch = fresh(&home).env("CAIRN_ROOT_ACCESS_KEY", "first").env("CAIRN_ROOT_SECRET_KEY", "first-secret");
    let server = launch.start();
    let old = server.credentials();
    let new = add_root_key(&server);
    let server = server.stop().0.start();
    assert!(works(&server, &old).await && works(&server, &new).await);

    assert_eq!(server.cli(&["key", "disable", "first", "--force"]).1, 0);
    let server = server.stop().0.start();
    assert_eq!(server.credentials(), new);
    assert!(!works(&server, &old).await && works(&server, &new).await);

    assert_eq!(server.cli(&["key", "remove", "first", "--yes"]).1, 0);
    let server = server.stop().0.start();
    assert!(!works(&server, &old).await && works(&server, &new).await);
}

#[tokio::test]
async fn outdated_settings_do_not_bring_a_replaced_root_key_back() {
    let home = tempfile::tempdir().unwrap();
    let [outdated, current] = ["first", "second"].map(|id| with_root_key(&home, id));
    let server = outdated.start();
    let old = server.credentials();
    server.stop();
    current.start().stop();
    let server = outdated.start();
    assert_eq!(server.credentials().access_key, "second");
    assert!(!works(&server, &old).await);
    assert!(server.cli(&["status"]).0.contains("has ignored its configured root key first"));
    server.stop();

    // With another cluster secret, the server can decrypt neither the current key nor the record of the replaced one.
    replace_cluster_secret(&outdated);
    old.write(&outdated.dir).unwrap();
    let server = outdated.start();
    assert!(!works(&server, &old).await && works(&server, &server.credentials()).await);
}

#[tokio::test]
async fn outdated_settings_do_not_bring_back_the_root_key_of_a_stolen_system_disk() {
    let home = tempfile::tempdir().unwrap();
    let outdated = with_root_key(&home, "first");
    let server = outdated.start();
    let stolen = server.credentials();
    server.stop();
    replace_cluster_secret(&outdated);
    with_root_key(&home, "second").start().stop();
    let server = outdated.start();
    assert_eq!(server.credentials().access_key, "second");
    assert!(!works(&server, &stolen).await);
    server.stop();
    replace_cluster_secret(&outdated);
    assert!(!works(&outdated.start(), &stolen).await);
}

#[tokio::test]
async fn root_keys_survive_the_loss_and_the_restore_of_the_cluster_file() {
    let home = tempfile::tempdir().unwrap();
    let launch = with_root_key(&home, "first");
    let server = launch.start();
    let (key, path) = (server.credentials(), launch.dir.join("cluster.json"));
    let second = add_root_key(&server);
    server.stop();
    let original = std::fs::read(&path).unwrap();
    replace_cluster_secret(&launch);
    let server = launch.start();
    assert!(works(&server, &key).await);
    server.stop();
    std::fs::write(&path, original).unwrap();
    let server = launch.start();
    assert!(works(&server, &key).await && works(&server, &second).await);
}

fn with_root_key(home: &tempfile::TempDir, id: &str) -> Launch {
    fresh(home).env("CAIRN_ROOT_ACCESS_KEY", id).env("CAIRN_ROOT_SECRET_KEY", "the-secret")
}

fn replace_cluster_secret(launch: &Launch) {
    let secret = ClusterSecret::generate(&SystemEntropy);
    ClusterFile::update(&launch.dir.join("cluster.json"), |file| *file = ClusterFile::new(file.cluster, secret))
        .unwrap();
}
