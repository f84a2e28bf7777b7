//! Upgrades and rollbacks. `--state-machine-version` makes the program act as an earlier release.

use bytes::Bytes;
use cairn_admin_api::api::identity::BucketAccess;
use cairn_admin_api::grant::Scope;
use cairn_harness::server::Launch;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{Response, S3, Testbed};
use cairn_node::config::credentials::Credentials;
use cairn_state_machine::STATE_MACHINE_VERSION;
use serde_json::{Value, json};

use crate::CAIRN;

/// The version of the previous release.
const EARLIER: [&str; 2] = ["--state-machine-version", "12"];

const TOO_OLD: &str = "supports only up to 12; upgrade this node";

/// Creates a user whose policy has an action that the previous release does not know.
async fn use_new_feature(s3: &S3) -> Response {
    let policy = json!({"Statement": {"Effect": "Allow", "Action": "cairn:ManageWebsiteHosts", "Resource": "*"}});
    let changes = json!([{"put_inline": {"name": "hosts", "document": policy.to_string()}}]);
    let user = json!({"kind": "user", "name": "webmaster", "changes": changes});
    s3.request("POST", "/.cairn/v1/identities", "", &[], user.to_string().into()).await
}

fn body(key: &str) -> Bytes {
    key.repeat(100_000 / key.len()).into()
}

async fn assert_readable(s3: &S3, keys: &[&str]) {
    for key in keys {
        assert!(s3.get("photos", key).await.ok() == body(key), "{key} differs");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_server_can_be_rolled_back_until_the_upgrade_is_finalized() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let drives = [1, 2, 3].map(|number| home.path().join(format!("disk-{number}")));
    let new = Launch::server(CAIRN, &testbed.path("one", "/etc/cairn"), &drives);
    let old = new.clone().args(&EARLIER);
    let server = old.start();
    server.s3().make_bucket("photos").await.ok();
    assert!(testbed.run_ok("one", "cairn upgrade finalize").contains("There is no upgrade to finalize"));
    server.stop();

    let server = new.start();
    server.s3().put("photos", "new", body("new")).await.ok();
    let refused = use_new_feature(&server.s3()).await;
    assert!(!refused.is_success() && format!("{refused:?}").contains("cairn upgrade finalize"), "{refused:?}");
    assert!(testbed.run("one", "cairn status").0.contains("the upgrade is not finalized"));
    let (text, code) = testbed.run("one", "cairn upgrade finalize");
    assert!(code == 1 && text.contains("nothing was changed"), "{text}");
    let unknown = json!({ "version": STATE_MACHINE_VERSION + 1 }).to_string().into();
    assert_eq!(server.s3().request("POST", "/.cairn/v1/upgrade", "", &[], unknown).await.status(), Some(409));
    server.kill();

    let server = old.start();
    assert_readable(&server.s3(), &["new"]).await;
    server.s3().put("photos", "old", body("old")).await.ok();
    server.stop();

    let server = new.start();
    let status: Value = serde_json::from_str(&testbed.run_ok("one", "cairn upgrade finalize --yes --json")).unwrap();
    assert_eq!((&status["version"], &status["target"]), (&json!(STATE_MACHINE_VERSION), &Value::Null));
    assert!(!testbed.run("one", "cairn status").0.contains("upgrade"));
    use_new_feature(&server.s3()).await.ok();
    server.stop();

    // The attempt to roll back damages nothing.
    let (status, errors) = old.start_expecting_failure();
    assert!(!status.success() && errors.contains(TOO_OLD), "{errors}");
    let server = new.start();
    assert_readable(&server.s3(), &["new", "old"]).await;
    testbed.run_ok("one", "cairn audit --physical");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizing_version_13_updates_grants_and_upload_ids_and_allows_host_names() {
    let home = tempfile::tempdir().unwrap();
    let new = Launch::server(CAIRN, &home.path().join("state"), &[home.path().join("disk")]);
    let server = new.clone().args(&EARLIER).start();
    let s3 = server.s3();
    s3.make_bucket("photos").await.ok();
    s3.put("photos", "k", body("k")).await.ok();
    // Store the read-only grant of release 0.3.0, once as it was generated and once under another name.
    let grant = Scope::parse("photos").unwrap().policy(BucketAccess::ReadOnly);
    let document = grant.replace(r#","s3:GetObjectAcl","s3:GetObjectVersionAcl""#, "");
    let mut keys = Vec::new();
    for name in ["bucket-photos", "own"] {
        let changes = json!([{"put_inline": {"name": name, "document": document}}, {"add_key": {}}]);
        let user = s3.post_admin("identities", &json!({"kind": "user", "name": name, "changes": changes})).await;
        let text = |field: &str| user["key"][field].as_str().unwrap().to_owned();
        keys.push(Credentials { access_key: text("access_key"), secret_key: text("secret_key") });
    }
    let created = s3.request("POST", "/photos/large", "uploads=", &[], Bytes::new()).await.ok();
    let created = String::from_utf8_lossy(&created);
    let id = created.split("<UploadId>").nth(1).unwrap().split('<').next().unwrap();
    server.stop();

    let server = new.start();
    let s3 = server.s3();
    let reads_acl = async |key: &Credentials| {
        S3::new(server.endpoint(), key.clone())
            .request("GET", "/photos/k", "acl=", &[], Bytes::new())
            .await
            .is_success()
    };
    let policy = json!({"Statement": {"Effect": "Allow", "Action": "cairn:ManageWebsiteHosts", "Resource": "*"}});
    let file = home.path().join("policy.json");
    std::fs::write(&file, policy.to_string()).unwrap();
    let commands =
        [["website", "add-host", "photos", "www.example.org"], ["policy", "add", "hosts", file.to_str().unwrap()]];
    for command in &commands {
        let text = server.cli_refused(command);
        assert!(text.contains("cairn upgrade finalize"), "{text}");
    }
    assert!(!reads_acl(&keys[0]).await);

    assert_eq!(server.cli_async(&["upgrade", "finalize", "--yes"]).await.1, 0);
    for command in &commands {
        assert_eq!(server.cli_async(command).await.1, 0, "{command:?}");
    }
    assert!(reads_acl(&keys[0]).await && !reads_acl(&keys[1]).await);
    s3.request("PUT", "/photos/large", &format!("partNumber=1&uploadId={id}"), &[], body("part")).await.ok();
    for (agent, listed_id) in [("curl", id.to_owned()), ("MinIO (linux; x64)", format!("u{id}"))] {
        let listed = s3.request("GET", "/photos", "uploads=", &[("user-agent", agent)], Bytes::new()).await.ok();
        assert!(String::from_utf8_lossy(&listed).contains(&format!("<UploadId>{listed_id}<")), "{agent}");
    }
    let created = s3.request("POST", "/photos/new", "uploads=", &[], Bytes::new()).await.ok();
    assert!(String::from_utf8_lossy(&created).contains("<UploadId>u"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_must_run_the_new_release_before_and_after_finalizing() {
    let home = tempfile::tempdir().unwrap();
    // Use a long grace period, so that no drive is declared lost while its node restarts.
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let token = testbed.form(&["one"], "/srv/disk-1 /srv/disk-2", &EARLIER);
    // A node that joins with the new release does not raise the version.
    testbed.configure("two", "/srv/disk-1 --peer-listen 10.0.0.2:7000", Some(&token));
    testbed.start("two");
    testbed.configure("three", "/srv/disk-1 --peer-listen 10.0.0.3:7000 --roles storage", Some(&token));
    testbed.start_with("three", &EARLIER);
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let s3 = S3::new(&testbed.address("http://10.0.0.2:9000"), key);
    s3.make_bucket("photos").await.ok();
    s3.put("photos", "mixed", body("mixed")).await.ok();

    // Poll for the reason, because gossip may not yet have reported a node that has just started.
    let blocked_by = |testbed: &mut Testbed, reason: &str| {
        testbed.run_until_ok("two", &format!("cairn upgrade status | grep '{reason}'"));
        testbed.assert_fails("two", "cairn upgrade finalize --yes", &[reason]);
    };
    blocked_by(&mut testbed, "10.0.0.1:7000 supports only up to version 12");
    testbed.kill("one");
    testbed.start("one");
    blocked_by(&mut testbed, "10.0.0.3:7000 supports only up to version 12");
    let request = json!({ "version": STATE_MACHINE_VERSION }).to_string().into();
    assert_eq!(s3.request("POST", "/.cairn/v1/upgrade", "", &[], request).await.status(), Some(409));
    testbed.kill("three");
    // A node of release 0.2.0 is refused even before the upgrade is finalized.
    let errors = testbed.start_expecting_failure_with("three", &["--state-machine-version", "11"]);
    assert!(errors.contains("runs a release before 0.3.0") && errors.contains("upgrade it to 0.3.0 first"), "{errors}");
    blocked_by(&mut testbed, "10.0.0.3:7000 does not respond");
    testbed.start("three");

    testbed.run_until_ok("two", "cairn upgrade finalize --yes");
    use_new_feature(&s3).await.ok();
    for machine in ["three", "two"] {
        testbed.kill(machine);
        let errors = testbed.start_expecting_failure_with(machine, &EARLIER);
        assert!(errors.contains(TOO_OLD), "{machine}: {errors}");
        testbed.start(machine);
    }
    assert_readable(&s3, &["mixed"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizing_version_13_ends_no_session_and_allows_restricted_keys() {
    let home = tempfile::tempdir().unwrap();
    let new = Launch::server(CAIRN, &home.path().join("state"), &[home.path().join("disk")]);
    new.clone().args(&EARLIER).start().stop();
    let server = new.start();
    server.s3().make_bucket("photos").await.ok();
    server.s3().put("photos", "k", body("k")).await.ok();
    assert_eq!(server.cli_async(&["user", "add", "app"]).await.1, 0);
    let session = server.s3().session().await;
    let restrict = ["key", "add", "app", "--bucket", "photos", "--access", "read-only"];
    for command in [&restrict[..], &["secret", "rotate"], &["log", "tail", "--audit"]] {
        let text = server.cli_refused(command);
        assert!(text.contains("cairn upgrade finalize"), "{text}");
    }

    assert!(server.cli_async(&["log", "tail", "--since", "1h"]).await.0.contains("CreateBucket"));
    assert_eq!(server.cli_async(&["upgrade", "finalize", "--yes"]).await.1, 0);
    assert_recorded(&server.cli_async(&trail::COMMAND).await.0, "POST upgrade", "finalized the upgrade");
    assert_readable(&session, &["k"]).await;
    assert_eq!(server.cli_async(&restrict).await.1, 0);
    assert_eq!(server.cli_async(&["secret", "rotate"]).await.1, 0);
    assert!(!session.get("photos", "k").await.is_success());
}
