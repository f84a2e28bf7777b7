//! The cluster lifecycle as documented in `docs/how-to/cluster.md`: formation, growth, rejected joins and disaster
//! recovery.

use std::time::{Duration, Instant};

use cairn_harness::s3::unsigned;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{Guide, Response, S3, Testbed};
use cairn_node::config::credentials::Credentials;

use crate::CAIRN;
use crate::pages::{root_client, store_photos};

/// Gives six machines the configuration that `docs/how-to/cluster.md` shows, and forms a cluster of the first three.
fn form(testbed: &mut Testbed) -> Guide {
    let mut guide = Guide::open("how-to/cluster.md");
    testbed.install(&["one", "two", "three", "four", "five", "six"], guide.code("Form a cluster", "toml"));
    guide.follow(testbed, "Form a cluster");
    guide
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    // The grace period is long enough for the commands to show an unreachable node before it is declared dead.
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(20);
    form(&mut testbed).follow(&mut testbed, "Add machines");
    let mut guide = Guide::open("how-to/cluster-operations.md");
    guide.follow(&mut testbed, "Stop a node");
    guide.follow(&mut testbed, "Upgrade");
    store_photos(&root_client(&testbed), 30).await;
    testbed.kill("six");
    guide.follow(&mut testbed, "When a machine fails");
    testbed.stop("six");
    for heading in ["Remove a failed machine", "Remove a healthy machine", "Assign zones", "Rotate the cluster secret"]
    {
        guide.follow(&mut testbed, heading);
    }
    assert_recorded(&testbed.run_ok("one", trail::COMMAND_LINE), "POST nodes/remove", "removed node 10.0.0.6:7000");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_majority_is_recovered_from_its_disks() {
    let home = tempfile::tempdir().unwrap();
    // No node may be declared dead while its disks are being moved.
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    form(&mut testbed);
    let (s3, body) = (root_client(&testbed), bytes::Bytes::from(vec![7; 3_000_000]));
    s3.make_bucket("films").await.ok();
    s3.put("films", "title", body.clone()).await.ok();
    // Stop two nodes gracefully, so that the first knows at once that they are gone. Keep only their disks.
    for machine in ["two", "three"] {
        testbed.stop(machine);
        std::fs::remove_dir_all(testbed.path(machine, "/var")).unwrap();
    }
    Guide::open("how-to/disaster-recovery.md").follow(&mut testbed, "Move the disks");
    let started = Instant::now();
    loop {
        // Retry until the first node finds the disks at their new address.
        match s3.get("films", "title").await {
            Response::Received(status, read) if status.is_success() => {
                assert!(read == body, "wrong content");
                return;
            }
            response => assert!(started.elapsed() < Duration::from_secs(60), "{response:?}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn invalid_attempts_to_join_fail_without_side_effects() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    let token = testbed.form(&["one"], "/srv/disk-1 /srv/disk-2", &[]);
    let reported: serde_json::Value = serde_json::from_str(&testbed.run_ok("one", "cairn node token --json")).unwrap();
    assert_eq!(reported["token"], token);
    let flags = "/srv/disk-1 --peer-listen 10.0.0.2:7000";
    testbed.stop("one");
    testbed.configure("two", flags, Some(&token));
    testbed.start_expecting_notice("two", "waiting for 10.0.0.1:7000");
    testbed.start("one");

    let join = |drives: &str| {
        let addresses = "--peers 10.0.0.1 --peer-listen 10.0.0.2:7000";
        format!("timeout 60 cairn server {drives} {addresses} --state /etc/cairn --cluster-secret {token}")
    };
    // A truncated token and an invalid one.
    testbed.assert_fails("two", &join("/srv/disk-1").replace(&token, &token[..token.len() - 9]), &["incomplete"]);
    testbed.assert_fails("two", &join("/srv/disk-1").replace(&token, "hunter2"), &["characters"]);
    let without_peers = format!("timeout 60 cairn server /srv/disk-1 --state /etc/cairn --cluster-secret {token}");
    testbed.assert_fails("two", &without_peers, &["join token", "--peers is missing"]);
    // The secret and the drives of another cluster.
    testbed.configure("six", "/srv/disk-1 --peer-listen 10.0.0.6:7000", None);
    testbed.start("six");
    let foreign_token = testbed.run_ok("six", "cairn node token");
    testbed.stop("six");
    testbed.configure("two", &format!("{flags} --peers 10.0.0.1"), Some(foreign_token.trim()));
    testbed.start_expecting_notice("two", "10.0.0.1:7000 does not accept this node's cluster secret");
    std::fs::rename(testbed.path("six", "/srv/disk-1"), testbed.path("two", "/srv/foreign")).unwrap();
    testbed.assert_fails("two", &join("/srv/disk-1 /srv/foreign"), &["/srv/foreign", "belongs to"]);
    // One directory under two names, and a directory with foreign files.
    std::os::unix::fs::symlink("disk-1", testbed.path("two", "/srv/link")).unwrap();
    std::fs::create_dir(testbed.path("two", "/srv/disk-1")).unwrap();
    testbed.assert_fails("two", &join("/srv/disk-1 /srv/link"), &["/srv/link", "the same directory"]);
    std::fs::create_dir(testbed.path("two", "/srv/photos")).unwrap();
    std::fs::write(testbed.path("two", "/srv/photos/holiday.jpg"), b"mine").unwrap();
    testbed.assert_fails("two", &join("/srv/photos"), &["/srv/photos", "holiday.jpg"]);
    assert!(!testbed.path("two", "/etc/cairn/cluster.json").exists(), "a failed start must not save a secret");
    assert!(!testbed.path("two", "/srv/disk-1/drive.json").exists(), "a failed start must not format a drive");

    // A valid attempt still works.
    testbed.configure("two", flags, Some(&token));
    testbed.start("two");
    let nodes: serde_json::Value = serde_json::from_str(&testbed.run_ok("two", "cairn node ls --json")).unwrap();
    assert_eq!(nodes.as_array().map(Vec::len), Some(2), "{nodes}");

    // A copy of a live node's drive cannot join.
    let copied = format!("cp -r /srv/disk-1 '{}'", testbed.path("three", "/srv").display());
    std::fs::create_dir_all(testbed.path("three", "/srv")).unwrap();
    testbed.stop("two");
    testbed.run_ok("two", &copied);
    testbed.start("two");
    testbed.configure("three", "/srv/disk-1 --peer-listen 10.0.0.3:7000", Some(&token));
    let errors = testbed.start_expecting_failure("three");
    assert!(errors.contains("already running at 10.0.0.2:7000"), "{errors}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_api_rejects_other_accounts_and_unsigned_requests() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    testbed.configure("one", "/srv/disk-1 --peer-listen 10.0.0.1:7000", None);
    testbed.start("one");
    let root = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let endpoint = testbed.address("http://10.0.0.1:9000");
    let user = S3::new(&endpoint, root).add_account("tenant").await;
    let as_user = |key: &str| {
        let secret = &user.secret_key;
        format!("AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret} cairn node ls --endpoint http://10.0.0.1:9000")
    };
    testbed.assert_fails("one", &as_user(&user.access_key), &["403", "only the default account"]);
    testbed.assert_fails("one", &as_user("nobody"), &["403"]);
    testbed.assert_fails("one", "cairn node ls --endpoint http://10.0.0.1:9000", &["CAIRN_ROOT_ACCESS_KEY"]);

    // Every endpoint rejects an unsigned request, and every `cairn:` action is denied to another account.
    let root = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let (user, root) = (S3::new(&endpoint, user), S3::new(&endpoint, root));
    let mut checked = 0;
    for route in cairn_admin_api::endpoints::ALL {
        let (method, path) = (route.method.as_str(), format!("/.cairn/v1/{}", route.path.replace(['{', '}'], "")));
        let responses = [
            user.request(method, &path, "", &[], bytes::Bytes::new()).await,
            unsigned(method, &format!("{endpoint}{path}"), bytes::Bytes::new()).await,
        ];
        // Skip the user's response on routes that an account may use for its own identities and bucket history. `history.rs`
        // checks those routes.
        for response in responses.iter().skip(usize::from(route.is_authorized_by_handler())) {
            assert_eq!(response.status(), Some(403), "{method} {path}: {response:?}");
        }
        if method == "GET" {
            let response = root.request(method, &path, "", &[], bytes::Bytes::new()).await;
            let unknown = response.status() == Some(404) && format!("{response:?}").contains("unknown_route");
            assert!(!unknown, "{method} {path}: {response:?}");
        }
        checked += 1;
    }
    assert!(checked > 25, "{checked}");
}
