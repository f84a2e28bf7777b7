//! Key files: a stolen drive contains no credentials, and losing the key files costs access keys but no objects.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, S3, Testbed};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::join_token::JoinToken;
use memchr::memmem;
use rustix::process::Signal;

use crate::CAIRN;

/// Every file below a directory, in a stable order.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// Every word of 64 hexadecimal digits in a text.
fn secrets_in(text: &[u8]) -> Vec<String> {
    let words = text.split(|byte| !byte.is_ascii_hexdigit()).filter(|word| word.len() == 64);
    words.map(|word| String::from_utf8(word.to_vec()).unwrap()).collect()
}

/// Reads every byte of a drive. It must contain none of the secrets, neither as text nor as bytes.
fn assert_no_secret_on(drive: &Path, secrets: &[String], key: &Credentials) {
    let mut needles = vec![key.secret_key.clone().into_bytes()];
    for secret in secrets {
        needles.push(secret.clone().into_bytes());
        needles.extend(hex::decode(secret).ok());
    }
    let mut saw_metadata = false;
    for file in files_below(drive) {
        let bytes = fs::read(&file).unwrap();
        saw_metadata |= memmem::find(&bytes, key.access_key.as_bytes()).is_some();
        assert!(needles.iter().all(|needle| memmem::find(&bytes, needle).is_none()), "{}", file.display());
    }
    assert!(saw_metadata, "the scan did not see the log of {}", drive.display());
}

fn credentials_of(response: &[u8]) -> Credentials {
    serde_json::from_slice(response).unwrap()
}

/// Creates the account `tenant`, which owns the object `films/title`.
async fn user_with_an_object(endpoint: &str, root: &Credentials) -> Credentials {
    let created = S3::new(endpoint, root.clone()).add_account("tenant").await;
    let s3 = S3::new(endpoint, created.clone());
    s3.make_bucket("films").await.ok();
    s3.put("films", "title", "content".into()).await.ok();
    created
}

/// The HTTP status of a read of `films/title` with this key.
async fn read_status(endpoint: &str, key: &Credentials) -> u16 {
    let response = S3::new(endpoint, key.clone()).get("films", "title").await;
    let status = response.status().unwrap();
    if status == 200 {
        assert_eq!(response.ok(), "content");
    }
    status
}

fn undecryptable_keys(server: &Server) -> serde_json::Value {
    let status: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
    status["undecryptable_access_keys"].clone()
}

fn one_drive_server(home: &Path) -> (Launch, PathBuf, PathBuf) {
    let (state, drive) = (home.join("state"), home.join("disk"));
    (Launch::server(CAIRN, &state, std::slice::from_ref(&drive)), state, drive)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_of_a_standalone_server_contains_no_secret() {
    let home = tempfile::tempdir().unwrap();
    let (server, _, disk) = one_drive_server(home.path());
    let dev = Launch::dev(CAIRN, &home.path().join("dev")).args(&["--drives", "1"]);
    for (launch, drive) in [(server.args(&["--form"]), disk), (dev, home.path().join("dev/drive-1"))] {
        let server = launch.start();
        let root = server.credentials();
        let user = user_with_an_object(server.endpoint(), &root).await;
        server.stop();
        for name in ["cluster.json", "credentials.json"] {
            assert_eq!(fs::metadata(launch.dir.join(name)).unwrap().permissions().mode() & 0o777, 0o600, "{name}");
        }
        let mut secrets = secrets_in(&fs::read(launch.dir.join("cluster.json")).unwrap());
        assert!(!secrets.is_empty());
        secrets.push(user.secret_key);
        assert_no_secret_on(&drive, &secrets, &root);
    }
}

#[test]
fn stolen_drive_of_a_node_contains_no_secret_and_cannot_join() {
    let home = tempfile::tempdir().unwrap();
    let testbed = &mut Testbed::new(CAIRN, home.path());
    testbed.form(&["one", "two"], "/srv/disk-1", &[]);
    let root = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let cluster = ClusterFile::read(&testbed.path("one", "/etc/cairn/cluster.json")).unwrap().cluster;

    // The thief tries everything that looks like a secret in the drive's small files, and then starts the drive with a new secret.
    let stolen = testbed.path("thief", "/srv/disk-1");
    fs::create_dir_all(stolen.parent().unwrap()).unwrap();
    testbed.signal("one", Signal::STOP);
    testbed.run_ok("one", "cp -r /srv/disk-1 ../thief/srv");
    testbed.signal("one", Signal::CONT);
    let small = fs::read_dir(&stolen).unwrap().filter_map(|entry| fs::read(entry.unwrap().path()).ok());
    let renew = |testbed: &mut Testbed, guess: ClusterFile| {
        let token =
            JoinToken { cluster: guess, seeds: vec![testbed.address("10.0.0.1:7000").parse().unwrap()] }.encode();
        testbed.assert_fails("thief", &format!("cairn secret renew --token {}", *token), &["another secret"]);
    };
    for secret in small.flat_map(|text| secrets_in(&text)) {
        let text = format!(r#"{{"format": 1, "cluster": "{cluster}", "secret": "{secret}"}}"#);
        testbed.run_ok("thief", &format!("umask 077; echo '{text}' > guess.json"));
        renew(testbed, ClusterFile::read(&testbed.path("thief", "guess.json")).unwrap());
    }
    testbed.configure("thief", "/srv/disk-1 --peer-listen 10.0.0.9:7000", None);
    testbed.start_expecting_notice_with(
        "thief",
        &["--peers", &testbed.address("10.0.0.1,10.0.0.9"), "--accept-new-secret"],
        "does not accept",
    );

    // A rotation does not write the new secret to a drive either.
    testbed.run_ok("one", "cairn secret rotate");
    let secrets = secrets_in(&fs::read(testbed.path("one", "/etc/cairn/cluster.json")).unwrap());
    assert_eq!(secrets.len(), 3, "the cluster secret, the peer secret and a retired handshake key");
    for machine in ["one", "two"] {
        testbed.kill(machine);
        assert_no_secret_on(&testbed.path(machine, "/srv/disk-1"), &secrets, &root);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_wrong_key_file_destroys_nothing() {
    let home = tempfile::tempdir().unwrap();
    let (launch, state, _) = one_drive_server(home.path());
    let server = launch.clone().args(&["--form"]).start();
    let root = server.credentials();
    let user = user_with_an_object(server.endpoint(), &root).await;
    server.stop();
    let (file, backup) = (state.join("cluster.json"), home.path().join("backup"));
    let right = fs::read_to_string(&file).unwrap();

    // The whole state directory is missing.
    fs::rename(&state, &backup).unwrap();
    let server = launch.start();
    assert_eq!(read_status(server.endpoint(), &server.credentials()).await, 200);
    for key in [&root, &user] {
        assert_eq!(read_status(server.endpoint(), key).await, 403);
    }
    assert_eq!(undecryptable_keys(&server), 2);
    for command in ["status", "doctor"] {
        assert!(server.cli(&[command]).0.contains("2 access keys cannot be decrypted"), "{command}");
    }
    assert_eq!(server.cli(&["doctor"]).1, 3);
    server.stop();
    fs::remove_dir_all(&state).unwrap();
    fs::rename(&backup, &state).unwrap();

    // The file has the right cluster id and a wrong secret. Like one of release 0.2.0, it has no checksum.
    fs::write(&file, right.trim_end().replace(&secrets_in(right.as_bytes())[0], &"7".repeat(64))).unwrap();
    let server = launch.start();
    assert_eq!(read_status(server.endpoint(), &root).await, 200, "credentials.json still has the root key");
    assert_eq!(read_status(server.endpoint(), &user).await, 403);
    server.stop();

    // The file belongs to another cluster.
    let cluster = ClusterFile::read(&file).unwrap().cluster.to_string();
    fs::write(&file, right.trim_end().replace(&cluster, &"7".repeat(32))).unwrap();
    let (status, cli_output) = launch.start_expecting_failure();
    assert!(!status.success() && cli_output.contains("cluster.json") && cli_output.contains(&cluster), "{cli_output}");

    fs::write(&file, &right).unwrap();
    let server = launch.start();
    for key in [&root, &user] {
        assert_eq!(read_status(server.endpoint(), key).await, 200);
    }
    assert_eq!(undecryptable_keys(&server), 1, "the root key that was set in between");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecryptable_keys_can_be_replaced_or_removed() {
    let home = tempfile::tempdir().unwrap();
    let (launch, state, _) = one_drive_server(home.path());
    let server = launch.clone().args(&["--form"]).start();
    let lost = server.credentials();
    let user = user_with_an_object(server.endpoint(), &lost).await;
    server.stop();
    fs::remove_dir_all(&state).unwrap();
    let server = launch.start();
    for (account, key) in [("default", &lost), ("tenant", &user)] {
        let listed = server.cli(&["key", "list", "--account", account, "--json"]).0;
        let listed: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
        let undecryptable = listed.iter().filter(|key| key["undecryptable"] == true).map(|key| &key["access_key"]);
        assert_eq!(undecryptable.collect::<Vec<_>>(), [key.access_key.as_str()]);
    }

    let added = credentials_of(server.cli(&["key", "add", "--root", "--account", "tenant", "--json"]).0.as_bytes());
    assert_eq!(read_status(server.endpoint(), &added).await, 200, "the account still owns the bucket");
    assert_eq!(read_status(server.endpoint(), &user).await, 403);
    let remove = |key: &Credentials| server.cli(&["key", "remove", &key.access_key, "--yes", "--force"]).1;
    assert_eq!(remove(&server.credentials()), 1, "the only root key that can be decrypted");
    assert_eq!((remove(&lost), remove(&user)), (0, 0));
    assert_eq!(undecryptable_keys(&server), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_the_loss_of_one_and_of_all_key_files() {
    let home = tempfile::tempdir().unwrap();
    let testbed = &mut Testbed::new(CAIRN, home.path()).with_grace(600);
    let token = testbed.form(&["one", "two", "three"], "/srv/disk-1", &[]);
    let endpoints = [1, 2, 3].map(|number| testbed.address(&format!("http://10.0.0.{number}:9000")));
    let root = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let user = user_with_an_object(&endpoints[0], &root).await;

    testbed.stop("three");
    fs::remove_file(testbed.path("three", "/etc/cairn/cluster.json")).unwrap();
    let cli_output = testbed.start_expecting_failure("three");
    assert!(cli_output.contains("cairn secret renew") && cli_output.contains("--accept-new-secret"), "{cli_output}");
    testbed.run_ok("three", &format!("cairn secret renew --token {token}"));
    testbed.start("three");
    assert_eq!(read_status(&endpoints[2], &user).await, 200);

    // A node that has lost its whole state directory needs only its settings and a token.
    let flags = |number: u8| format!("/srv/disk-1 --peer-listen 10.0.0.{number}:7000");
    testbed.stop("three");
    fs::remove_dir_all(testbed.path("three", "/etc")).unwrap();
    testbed.assert_fails(
        "three",
        "timeout 60 cairn server /srv/disk-1 --state /etc/cairn",
        &["belongs to a cluster node"],
    );
    assert!(
        !testbed.path("three", "/etc/cairn/cluster.json").exists(),
        "a file with another secret would block the next start"
    );
    testbed.run_ok("three", &format!("cairn secret renew --token {token} && rm /etc/cairn/cluster.json"));
    testbed.configure("three", &flags(3), Some(&token));
    testbed.start("three");
    assert_eq!(read_status(&endpoints[2], &user).await, 200);

    for (machine, number) in [("one", 1), ("two", 2), ("three", 3)] {
        testbed.kill(machine);
        fs::remove_dir_all(testbed.path(machine, "/etc")).unwrap();
        testbed.configure(machine, &flags(number), None);
    }
    testbed.env = vec![
        ("CAIRN_CLUSTER_SECRET", "a new secret for all three nodes of the cluster"),
        ("CAIRN_ROOT_ACCESS_KEY", "new"),
        ("CAIRN_ROOT_SECRET_KEY", "new-secret"),
    ];
    let peers = testbed.address("10.0.0.{1..3}");
    let restart = ["--peers", &peers, "--accept-new-secret"];
    testbed.launch_with("one", &restart, Stdio::inherit());
    testbed.launch_with("two", &restart, Stdio::inherit());
    testbed.start_with("three", &restart);
    let new = Credentials::read(&testbed.path("three", "/etc/cairn")).unwrap().unwrap();
    assert_eq!(new.access_key, "new");
    for (key, status) in [(&new, 200), (&root, 403), (&user, 403)] {
        assert_eq!(read_status(&endpoints[2], key).await, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_processes_start_with_nothing_but_their_drives() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir);
    let server = launch.clone().args(&["--processes", "2"]).start();
    let root = server.credentials();
    user_with_an_object(&cairn_node::config::state_dir::read_nodes(&dir).unwrap()[0].s3, &root).await;
    server.stop();
    assert_no_secret_on(&dir.join("node-1/drive-1"), &secrets_in(&fs::read(dir.join("cluster.json")).unwrap()), &root);
    for file in ["cluster.json", "credentials.json", "master.keys", "node-1/node.toml", "node-2/node.toml"] {
        fs::remove_file(dir.join(file)).unwrap();
    }
    let cluster = Cluster::from_launch(launch, 2);
    assert_eq!(read_status(&cluster.nodes()[1].s3, &Credentials::read(&dir).unwrap().unwrap()).await, 200);
}

#[test]
fn key_files_inside_a_drive_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let testbed = &mut Testbed::new(CAIRN, home.path());
    let words = ["inside the drive", "/srv/disk-1"];
    testbed.run_ok("one", "mkdir /srv/disk-1; ln -s /srv/disk-1 /srv/link");
    for dir in ["/srv/disk-1", "/srv/disk-1/keys/cairn", "/srv/link/keys", "/srv/absent/../disk-1/keys"] {
        testbed.assert_fails(
            "one",
            &format!("cairn node convert /srv/disk-1 --peer-listen 10.0.0.1:7000 --dir {dir}"),
            &words,
        );
        testbed.assert_fails(
            "one",
            &format!("timeout 60 cairn server --form /srv/disk-1 --listen 127.0.0.1:0 --state {dir}"),
            &words,
        );
    }
    assert_eq!(testbed.run_ok("one", "ls -A /srv/disk-1"), "", "a refused command writes nothing");

    let token = testbed.form(&["one"], "/srv/disk-1", &[]);
    testbed.stop("one");
    testbed.assert_fails(
        "one",
        &format!("timeout 60 cairn server /srv/disk-2 --peers 10.0.0.1 --peer-listen 10.0.0.1:7001 --state /srv/disk-1/keys --cluster-secret {token}"),
        &words,
    );
    testbed.assert_fails("one", "timeout 60 cairn dev --listen 127.0.0.1:0 --dir /srv/disk-1/dev", &words);
    testbed.run_ok("one", "mv /etc/cairn/cluster.json /srv/disk-1/; ln -s /srv/disk-1/cluster.json /etc/cairn/");
    testbed.assert_fails("one", "timeout 60 cairn server --config /etc/cairn/node.toml", &words);
}

#[test]
fn drive_of_the_previous_format_is_refused_untouched() {
    let home = tempfile::tempdir().unwrap();
    let testbed = &mut Testbed::new(CAIRN, home.path());
    for drive in ["/srv/dev/drive-1", "/srv/many/node-1/drive-1", "/srv/many/node-2/drive-2"] {
        testbed.run_ok("one", &format!("mkdir -p {drive}; echo '{{\"format\": 2}}' > {drive}/drive.json"));
    }
    let before = files_below(home.path());
    for command in [
        "dev --dir /srv/dev",
        "dev --dir /srv/many --processes 2",
        "server /srv/dev/drive-1 --state /var/lib/cairn",
        "node convert /srv/dev/drive-1 --peer-listen 10.0.0.1:7000",
    ] {
        testbed.assert_fails("one", &format!("cairn {command}"), &["drive-1", "drive format 2", "no longer"]);
    }
    assert_eq!(files_below(home.path()), before);
}

#[test]
fn node_that_restarts_by_itself_does_not_set_its_old_root_key_again() {
    let home = tempfile::tempdir().unwrap();
    let testbed = &mut Testbed::new(CAIRN, home.path());
    testbed.form(&["one", "two"], "/srv/disk-1 /srv/disk-2", &[]);
    let restart = |testbed: &mut Testbed, machine, secret| {
        testbed.stop(machine);
        testbed.start_with(machine, &["--root-access-key", "admin", "--root-secret-key", secret]);
    };
    restart(testbed, "two", "stolen-secret");
    testbed.run_ok("two", "mv /srv/disk-2 /srv/away && mkdir /srv/disk-2");
    restart(testbed, "two", "stolen-secret");
    restart(testbed, "one", "current-secret");

    // To open the drive, the node restarts within its process.
    testbed.run_ok("two", "rm -r /srv/disk-2 && mv /srv/away /srv/disk-2");
    testbed.run_until_ok("two", "cairn drive clear /srv/disk-2");
    testbed.run_until_ok("one", "cairn status | grep 'replaced while the process was running'");
    testbed.run_ok("one", "cairn env | grep current-secret");
}
