//! The cluster lifecycle as documented in `docs/operations/cluster.md`: init, join, rejected joins and disaster
//! recovery.

use std::time::{Duration, Instant};

use cairn_harness::s3::unsigned;
use cairn_harness::{Answer, S3, Site, page};
use cairn_node::config::credentials::Credentials;

use crate::CAIRN;

/// Splits the page into normal operation and disaster recovery, which needs its own machines.
fn page_of_a_cluster() -> (&'static str, &'static str) {
    let page = include_str!("../../docs/operations/cluster.md");
    page.split_once("\n## Disaster\n").expect("the page has a Disaster section")
}

#[test]
fn cluster_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    // Long enough to observe an unreachable node before it is declared dead.
    page::run(&mut Site::new(CAIRN, home.path()).with_grace(12), page_of_a_cluster().0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_majority_is_recovered_from_its_disks() {
    let home = tempfile::tempdir().unwrap();
    // No node may be declared dead while its disks are being moved.
    let mut site = Site::new(CAIRN, home.path()).with_grace(600);
    let (life, disaster) = page_of_a_cluster();
    page::run(&mut site, life.split("\n## Six machines\n").next().unwrap());
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let (s3, body) = (S3::new(&site.address("http://10.0.0.1:9000"), key), bytes::Bytes::from(vec![7; 3_000_000]));
    s3.make_bucket("films").await.ok();
    s3.put("films", "title", body.clone()).await.ok();
    // A graceful stop makes the departure known immediately. Only the disks remain.
    for machine in ["two", "three"] {
        site.stop(machine);
        std::fs::remove_dir_all(site.path(machine, "/etc")).unwrap();
    }
    page::run(&mut site, disaster);
    let began = Instant::now();
    loop {
        // Retry until the first node finds the disks at their new address.
        match s3.get("films", "title").await {
            Answer::Said(status, read) if status.is_success() => {
                assert!(read == body, "wrong content");
                return;
            }
            answer => assert!(began.elapsed() < Duration::from_secs(60), "{answer:?}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn invalid_init_and_join_fail_without_side_effects() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let made = site.must("one", "cairn init /srv/disk-1 /srv/disk-2 --listen 10.0.0.1:7000 --json");
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    assert_eq!((&made["config"], made["files"].as_array().map(Vec::len)), (&"/etc/cairn/node.toml".into(), Some(3)));
    site.refused("one", "cairn init /srv/disk-3 --listen 10.0.0.1:7000", &["node.toml", "already exists"]);
    let word = site.must("one", "cairn node token").trim().to_owned();
    let told: serde_json::Value = serde_json::from_str(&site.must("one", "cairn node token --json")).unwrap();
    assert_eq!(told["token"], word);
    let join = |drives: &str| format!("cairn join {drives} --listen 10.0.0.2:7000 --token {word}");
    site.refused("two", &join("/srv/disk-1"), &["10.0.0.1:7000", "refused"]);
    site.start("one");

    // A truncated token and an invalid one.
    site.refused("two", &join("/srv/disk-1").replace(&word, &word[..word.len() - 9]), &["incomplete"]);
    site.refused("two", &join("/srv/disk-1").replace(&word, "hunter2"), &["not a join token"]);
    // The secret and the drives of another cluster.
    site.must("six", "cairn init /srv/disk-1 --listen 10.0.0.6:7000");
    let stranger = "--cluster /etc/cairn/cluster.json --seeds 10.0.0.1:7000";
    let copy = site.path("two", "/etc/cairn/cluster.json");
    std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
    std::fs::copy(site.path("six", "/etc/cairn/cluster.json"), &copy).unwrap();
    site.refused("two", &format!("cairn join /srv/disk-1 --listen 10.0.0.2:7000 {stranger}"), &["another secret"]);
    std::fs::remove_file(copy).unwrap();
    std::fs::rename(site.path("six", "/srv/disk-1"), site.path("two", "/srv/foreign")).unwrap();
    site.refused("two", &join("/srv/disk-1 /srv/foreign"), &["/srv/foreign", "belongs to"]);
    site.refused("two", "cairn init /srv/foreign --listen 10.0.0.2:7000", &["/srv/foreign", "an existing cluster"]);
    // One directory under two names, and a directory with foreign files.
    std::os::unix::fs::symlink("disk-1", site.path("two", "/srv/link")).unwrap();
    std::fs::create_dir(site.path("two", "/srv/disk-1")).unwrap();
    site.refused("two", &join("/srv/disk-1 /srv/link"), &["/srv/link", "the same directory"]);
    std::fs::create_dir(site.path("two", "/srv/photos")).unwrap();
    std::fs::write(site.path("two", "/srv/photos/holiday.jpg"), b"mine").unwrap();
    site.refused("two", &join("/srv/photos"), &["/srv/photos", "holiday.jpg"]);
    site.refused("two", &join("/srv/disk-1").replace("10.0.0.2:7000", "0.0.0.0:7000"), &["listen", "0.0.0.0"]);
    assert!(!site.path("two", "/etc/cairn/node.toml").exists(), "a failed command must not create a node");
    assert!(!site.path("two", "/srv/disk-1/drive.json").exists(), "a failed command must not format a drive");

    // A valid join still works.
    site.must("two", &join("/srv/disk-1"));
    site.start("two");
    let nodes: serde_json::Value = serde_json::from_str(&site.must("two", "cairn node ls --json")).unwrap();
    assert_eq!(nodes.as_array().map(Vec::len), Some(2), "{nodes}");

    // A copy of a live node's drive cannot join.
    let copied = format!("cp -r /srv/disk-1 '{}'", site.path("three", "/srv").display());
    std::fs::create_dir_all(site.path("three", "/srv")).unwrap();
    site.must("two", &copied);
    let word = join("/srv/disk-1").replace("10.0.0.2", "10.0.0.3");
    site.refused("three", &word, &["/srv/disk-1", "10.0.0.2:7000", "alive"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_api_requires_a_root_key() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    site.must("one", "cairn init /srv/disk-1 --listen 10.0.0.1:7000");
    site.start("one");
    let root = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let endpoint = site.address("http://10.0.0.1:9000");
    let made = S3::new(&endpoint, root).request("POST", "/.cairn/v1/users", "", &[], bytes::Bytes::new()).await.ok();
    let user: serde_json::Value = serde_json::from_slice(&made).unwrap();
    let as_user = |key: &str| {
        let secret = user["secret_key"].as_str().unwrap();
        format!("AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret} cairn node ls --endpoint http://10.0.0.1:9000")
    };
    site.refused("one", &as_user(user["access_key"].as_str().unwrap()), &["403", "root access key"]);
    site.refused("one", &as_user("nobody"), &["403"]);
    site.refused("one", "cairn node ls --endpoint http://10.0.0.1:9000", &["CAIRN_ROOT_ACCESS_KEY"]);

    // Every endpoint rejects both a key that is not a root key and an unsigned request.
    let key = |name: &str| user[name].as_str().unwrap().to_owned();
    let user = Credentials { access_key: key("access_key"), secret_key: key("secret_key") };
    let root = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let (user, root) = (S3::new(&endpoint, user), S3::new(&endpoint, root));
    let mut asked = 0;
    for route in cairn_admin_api::endpoints::ALL {
        let (method, path) =
            (route.method.as_str(), format!("/.cairn/v1/{}", route.path.replace("{access_key}", "KEY")));
        let answers = [
            user.request(method, &path, "", &[], bytes::Bytes::new()).await,
            unsigned(method, &format!("{endpoint}{path}"), bytes::Bytes::new()).await,
        ];
        for answer in answers {
            assert_eq!(answer.status(), Some(403), "{method} {path}: {answer:?}");
        }
        if method == "GET" {
            let answer = root.request(method, &path, "", &[], bytes::Bytes::new()).await;
            assert!(!format!("{answer:?}").contains("unknown_route"), "{method} {path}: {answer:?}");
        }
        asked += 1;
    }
    assert!(asked > 25, "{asked}");
}
