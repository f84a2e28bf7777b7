//! Declarative setup: `cairn apply`, `cairn export`, and both at startup.

use std::fs;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use cairn_harness::cluster::Cluster;
use cairn_harness::s3::{S3, unsigned};
use cairn_harness::server::{Launch, Server};
use cairn_node::config::credentials::Credentials;
use serde_json::{Value, json};

use crate::{CAIRN, fresh};

const SECRET: &str = "first-secret";

/// The last example of the guide, which has every field.
fn example() -> &'static str {
    include_str!("../../docs/how-to/apply.md").rsplit("```toml\n").next().unwrap().split("```").next().unwrap()
}

fn spawn(mut command: Command, file: &str, secret: &str) -> Child {
    command.env("APP_SECRET", secret).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(file.as_bytes()).unwrap();
    child
}

fn command(server: &Server, args: &[&str]) -> Command {
    let mut command = Command::new(CAIRN);
    command.args(["apply", "-", "--dir"]).arg(server.dir()).args(args);
    command
}

/// Standard output on success, and otherwise standard error.
fn finish(child: Child) -> Result<String, String> {
    let output = child.wait_with_output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(out) } else { Err(err) }
}

fn apply(server: &Server, file: &str, args: &[&str]) -> Result<String, String> {
    finish(spawn(command(server, args), file, SECRET))
}

fn export(server: &Server) -> String {
    let (file, code) = server.cli(&["export"]);
    assert_eq!(code, 0);
    file
}

/// The operations that clients have requested.
fn requested_operations(server: &Server) -> Vec<Value> {
    let (log, code) = server.cli(&["log", "tail", "--from", "0", "--json"]);
    assert_eq!(code, 0);
    let entries = log.lines().map(|line| line.parse::<Value>().unwrap());
    entries.filter(|it| it["access_key"].is_string()).collect()
}

fn app(endpoint: &str, secret: &str) -> S3 {
    S3::new(endpoint, Credentials { access_key: "app-key".to_owned(), secret_key: secret.to_owned() })
}

#[tokio::test]
async fn applied_file_takes_effect_once_and_its_export_reproduces_it() {
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let server = fresh(&homes[0]).start();
    let empty = export(&server);
    let diff = apply(&server, example(), &["--dry-run"]).unwrap();
    assert!(diff.contains("+ bucket photos\n    + versioning = true\n") && !diff.contains(SECRET), "{diff}");
    assert_eq!(export(&server), empty);

    assert!(apply(&server, example(), &[]).unwrap().ends_with("7 created, 0 updated\n"));
    let operations = requested_operations(&server);
    assert!(operations.len() > 15, "{operations:?}");
    assert_eq!(apply(&server, example(), &[]).unwrap(), "no changes\n");
    let exported = export(&server);
    assert!(exported.contains("# keys.app-key") && !exported.contains(SECRET), "{exported}");
    assert_eq!(apply(&server, &exported, &[]).unwrap(), "no changes\n");
    assert_eq!(requested_operations(&server), operations);

    let app = app(server.endpoint(), SECRET);
    for (key, status) in [("public/a", 200), ("private/a", 403)] {
        app.put("photos", key, Bytes::from_static(b"a")).await.ok();
        let url = format!("{}/photos/{key}", server.endpoint());
        assert_eq!(unsigned("GET", &url, Bytes::new()).await.status(), Some(status));
    }
    assert_eq!(app.delete("photos", "public/a").await.status(), Some(403));
    assert_eq!(app.put("logs", "a", Bytes::new()).await.status(), Some(403));

    // Apply the same file four times at once, so that the runs conflict on every item of the file.
    let second = fresh(&homes[1]).start();
    let runs = [(); 4].map(|()| spawn(command(&second, &[]), &exported, SECRET));
    assert!(runs.map(finish).map(Result::unwrap).iter().any(|printed| printed.contains("created")));
    let missing = apply(&second, example(), &[]).unwrap();
    assert_eq!(missing, "~ user app\n    + keys.app-key = \"(new secret)\"\n0 created, 1 updated\n");
    assert_eq!(export(&second), exported);
}

#[tokio::test]
async fn block_of_customer_keys_is_set_and_removed() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    for (setting, exported) in
        [(r#"{ BlockedEncryptionTypes = "SSE-C" }"#, json!({"BlockedEncryptionTypes": "SSE-C"})), ("true", json!(true))]
    {
        apply(&server, &format!("buckets.photos.encryption = {setting}"), &[]).unwrap();
        let file: Value = server.cli(&["export", "--json"]).0.parse().unwrap();
        assert_eq!(file["buckets"]["photos"]["encryption"], exported);
    }
}

#[tokio::test]
async fn stated_fields_are_set_exactly_and_omitted_ones_are_kept() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    apply(&server, example(), &[]).unwrap();
    let mut expected: Value = server.cli(&["export", "--json"]).0.parse().unwrap();
    let file = r#"
        [buckets.photos]
        versioning = false
        quota = false
        compression = false
        history = false
        public_read = false
        encryption = false
        tags = {}
        lifecycle = []
        website = false
        logging = false
        [users.APP]
        groups = []
        access.photos = "read-only"
        keys.app-key.secret_env = "APP_SECRET"
    "#;
    let report = finish(spawn(command(&server, &["--json"]), file, "second-secret")).unwrap();
    assert!(!report.contains("second-secret"), "{report}");
    assert_eq!(report.parse::<Value>().unwrap()["changes"][1]["action"], "update");
    expected["buckets"]["photos"] = json!({"versioning": "suspended", "cors": expected["buckets"]["photos"]["cors"]});
    expected["users"]["app"] =
        json!({"access": {"photos": "read-only"}, "inline_policies": expected["users"]["app"]["inline_policies"]});
    assert_eq!(server.cli(&["export", "--json"]).0.parse::<Value>().unwrap(), expected);
    assert_eq!(app(server.endpoint(), SECRET).get("photos", "a").await.status(), Some(403));
    assert_eq!(app(server.endpoint(), "second-secret").get("photos", "").await.status(), Some(200));

    // A new secret must not enable a key that an operator has disabled.
    server.s3().post_admin("keys/change", &json!({"access_key": "app-key", "action": "disable"})).await;
    assert!(apply(&server, file, &[]).unwrap().contains("access key app-key is disabled"));
    assert_eq!(app(server.endpoint(), SECRET).get("photos", "").await.status(), Some(403));
}

#[tokio::test]
async fn file_that_cannot_be_applied_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    apply(&server, example(), &[]).unwrap();
    let (before, root) = (export(&server), server.credentials().access_key);
    for (rest, expected) in [
        ("[users.x]\npolicies = ['y']", "standard input:3:13: users.x.policies: policy y is not in the file"),
        ("[buckets.archive]\nobject_lock = false", "cannot be disabled; nothing was changed"),
        ("[buckets.archive]\nversioning = false", "cannot be suspended; nothing was changed"),
        (
            "[users.x]\nkeys.app-key.secret_env = 'APP_SECRET'",
            "belongs to user app. Remove one of the two keys with this id; nothing was changed",
        ),
        (
            &format!("[users.x]\nkeys.{root}.secret_env = 'APP_SECRET'"),
            "is a root key. Remove one of the two keys with this id; nothing was changed",
        ),
    ] {
        let error = apply(&server, &format!("[buckets.aaa]\n{rest}"), &[]).unwrap_err();
        assert!(error.contains(expected) && error.lines().count() == 1, "{error}");
    }

    // The caller's own permissions apply, and a key of another account cannot be taken over.
    let tenant = server.s3().add_account("tenant").await;
    let as_caller = |access_key: &str, secret_key: &str, file: &str| {
        let mut command = Command::new(CAIRN);
        command.args(["apply", "-", "--endpoint", server.endpoint()]);
        command.env("CAIRN_ROOT_ACCESS_KEY", access_key).env("CAIRN_ROOT_SECRET_KEY", secret_key);
        finish(spawn(command, file, "another-secret"))
    };
    let own_key = "[users.app]\nkeys.app-key.secret_env = 'APP_SECRET'";
    assert!(as_caller("app-key", SECRET, "[buckets.aaa]").unwrap_err().contains("403"));
    assert!(as_caller("app-key", SECRET, own_key).unwrap_err().contains("iam:CreateAccessKey"));
    assert!(as_caller(&tenant.access_key, &tenant.secret_key, own_key).unwrap_err().contains("must end with @"));
    as_caller(&tenant.access_key, &tenant.secret_key, "[buckets.tenant]\nversioning = true").unwrap();
    assert_eq!(export(&server), before);
    assert_eq!(app(server.endpoint(), SECRET).get("photos", "").await.status(), Some(200));
}

#[test]
fn server_validates_the_file_before_formatting_and_applies_it_over_tls() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    crate::tls::certify(home.path(), "ca.pem");
    fs::create_dir(at("drive")).unwrap();
    fs::write(at("setup.toml"), "[users.app]\nkeys.app-key.secret_file = 'secret'").unwrap();
    let launch = Launch::server(CAIRN, at("state").as_ref(), &[at("drive").into()])
        .args(&["--apply", &at("setup.toml"), "--tls-cert", &at("tls.crt"), "--tls-key", &at("tls.key")])
        .env("CAIRN_DEFAULT_BUCKETS", "first,second");
    let (status, error) = launch.start_expecting_failure();
    assert!(!status.success() && error.contains("setup.toml:2:14: ") && error.lines().count() == 1, "{error}");
    assert!(fs::read_dir(at("drive")).unwrap().next().is_none() && !fs::exists(at("state")).unwrap());

    fs::write(at("secret"), format!("{SECRET}\n")).unwrap();
    let server = launch.start();
    let file = "[buckets.first]\n[buckets.second]\n[users.app]\nkeys.app-key.secret_env = 'APP_SECRET'";
    assert_eq!(apply(&server, file, &[]).unwrap(), "no changes\n");
}

#[tokio::test]
async fn cluster_nodes_apply_the_same_file_before_they_serve() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("setup.toml");
    fs::write(&path, example()).unwrap();
    let launch = fresh(&home).args(&["--apply", path.to_str().unwrap(), "--default-buckets", "extra"]);
    let cluster = Cluster::from_launch(launch.env("APP_SECRET", SECRET), 3);
    for node in cluster.nodes() {
        assert_eq!(app(&node.s3, SECRET).get("photos", "").await.status(), Some(200));
        assert_eq!(cluster.s3(&node).get("extra", "").await.status(), Some(200));
    }
    assert!(cluster.stop().success());
}
