//! `cairn migrate iam` with an archive from a real MinIO.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::server::Launch;
use cairn_harness::{Minio, S3, Server, skip};
use cairn_node::config::credentials::Credentials;
use serde_json::{Value, json};

use super::{cli, send};
use crate::CAIRN;
use crate::migration::assert_refused;

/// Starts MinIO, unless it or `mc` is missing.
pub fn minio() -> Option<Minio> {
    if Command::new("mc").arg("--version").output().is_err() {
        skip("`mc` is not on PATH; install it from conda-forge, as .ci/run does");
        return None;
    }
    Minio::start()
}

pub fn client(endpoint: &str, key: &str) -> S3 {
    S3::new(endpoint, Credentials { access_key: key.to_owned(), secret_key: format!("{key}-secret") })
}

/// Runs `mc admin` commands in `dir`, and returns the exported archive.
fn export(minio: &Minio, dir: &Path, commands: &str) -> PathBuf {
    for line in commands.lines().chain(["cluster iam export minio"]) {
        let output = minio.mc().current_dir(dir).arg("admin").args(line.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    dir.join("minio-iam-info.zip")
}

fn write_policy(dir: &Path, name: &str, statements: &[Value]) {
    std::fs::write(dir.join(name), json!({"Version": "2012-10-17", "Statement": statements}).to_string()).unwrap();
}

fn statement(effect: &str, actions: &[&str], resource: &str) -> Value {
    json!({"Effect": effect, "Action": actions, "Resource": [format!("arn:aws:s3:::{resource}")]})
}

/// `alice` may do everything, `bob` may read `plain` except for secrets, and `carol` may list and write it.
pub fn export_three_users(minio: &Minio, dir: &Path, more: &str) -> PathBuf {
    let mut tagged = statement("Deny", &["s3:GetObject"], "plain/*");
    tagged["Condition"] = json!({"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}});
    let (named, info) =
        (statement("Deny", &["s3:*"], "plain/dir/*"), json!({"Effect": "Allow", "Action": ["admin:ServerInfo"]}));
    write_policy(
        dir,
        "reader",
        &[statement("Allow", &["s3:GetObject", "s3:ListBucket"], "plain/*"), tagged, named, info],
    );
    write_policy(dir, "uploader", &[statement("Allow", &["s3:PutObject", "s3:ListBucket"], "plain/*")]);
    let commands = "policy create minio reader reader
        policy create minio uploader uploader
        user add minio alice alice-secret
        user add minio bob bob-secret
        user add minio carol carol-secret
        group add minio team alice
        policy attach minio readwrite --group team
        policy attach minio reader --user bob
        policy attach minio uploader --user carol";
    export(minio, dir, &format!("{commands}{more}"))
}

#[tokio::test]
async fn imported_keys_have_the_access_that_they_had_in_minio() {
    let (Some(minio), home) = (minio(), tempfile::tempdir().unwrap()) else { return };
    write_policy(home.path(), "narrow", &[statement("Allow", &["s3:Get*", "s3:PutObject"], "*/pub/*")]);
    write_policy(home.path(), "scoped", &[statement("Allow", &["s3:Get*", "s3:PutObject"], "plain/pub/*")]);
    let more = "
        user add minio dave dave-secret
        policy attach minio readwrite --user dave
        user svcacct add minio dave --access-key of-dave --secret-key of-dave-secret
        user disable minio dave
        group add minio off carol
        policy attach minio readwrite --group off
        group disable minio off
        user svcacct add minio bob --access-key of-bob --secret-key of-bob-secret --policy scoped
        user svcacct add minio alice --access-key of-alice --secret-key of-alice-secret --policy narrow
        user svcacct add minio alice --access-key stopped --secret-key stopped-secret
        user svcacct disable minio stopped
        policy attach minio diagnostics --user bob
        user svcacct add minio minio-root --access-key of-root --secret-key of-root-secret";
    let archive = export_three_users(&minio, home.path(), more);
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let import = async |flags: &str| cli(&server, &format!("migrate iam {} {flags}", archive.display())).await;

    let (plan, _) = import("--dry-run").await;
    let omitted = plan["omitted"].to_string();
    for expected in ["admin:ServerInfo", "group off", "service account of-root", "diagnostics of user bob"] {
        assert!(omitted.contains(expected), "{omitted}");
    }
    assert!(["-secret", "new secret"].iter().all(|text| !plan.to_string().contains(text)), "{plan}");
    assert_ne!(import("").await.1, 0, "there is no terminal to confirm the plan");
    assert_eq!(import("--yes").await.0["changes"], plan["changes"]);
    assert_eq!(import("--yes --root-user minio-root").await.0["changes"].as_array().unwrap().len(), 1);
    assert_eq!(import("--yes --root-user minio-root").await.0["changes"], json!([]));

    let mut outcomes = Vec::new();
    for (root, endpoint) in [(minio.s3(), minio.endpoint()), (server.s3(), server.endpoint().to_owned())] {
        root.make_bucket("plain").await.ok();
        for key in ["top", "pub/a", "dir/a"] {
            root.put("plain", key, "x".into()).await.ok();
        }
        let mut allowed = Vec::new();
        for key in ["alice", "bob", "carol", "dave", "of-dave", "of-bob", "of-alice", "stopped", "of-root"] {
            for request in ["GET /plain", "GET /plain/top", "GET /plain/pub/a", "GET /plain/dir/a", "PUT /plain/pub/b"]
            {
                let response = send(&client(&endpoint, key), request, &[], "").await;
                assert!(matches!(response.status(), Some(200 | 403)), "{key} {request}: {response:?}");
                allowed.extend(response.is_success().then(|| format!("{key} {request}")));
            }
        }
        outcomes.push(allowed);
    }
    assert_eq!(outcomes[0], outcomes[1]);
    assert_eq!(outcomes[1].len(), 16, "{:?}", outcomes[1]);

    // A service account that gets a policy becomes a user, and keeps its access key.
    let (stopped, edit) = (client(server.endpoint(), "stopped"), "user svcacct edit minio stopped --policy scoped");
    let add = "user svcacct add minio alice --access-key moved --secret-key moved-secret";
    for (commands, expected) in [(add, 200), ("user svcacct edit minio moved --policy scoped", 403), (edit, 403)] {
        std::fs::remove_file(&archive).unwrap();
        export(&minio, home.path(), commands);
        assert_eq!(import("--yes").await.1, 0, "{commands}");
        let moved = client(server.endpoint(), "moved");
        assert_eq!(moved.get("plain", "top").await.status(), Some(expected), "{commands}");
        moved.get("plain", "pub/a").await.ok();
        assert_eq!(stopped.get("plain", "pub/a").await.status(), Some(403), "{commands}");
    }

    let mut damaged = std::fs::read(&archive).unwrap();
    damaged[100] ^= 1;
    std::fs::write(&archive, damaged).unwrap();
    assert_ne!(import("--yes").await.1, 0);
}

#[tokio::test]
async fn translated_policies_deny_what_minio_denied() {
    let (Some(minio), home) = (minio(), tempfile::tempdir().unwrap()) else { return };
    let mut commands = String::new();
    let everything = statement("Allow", &["s3:*"], "plain/*");
    let denied = |actions: &[&str], resource| vec![everything.clone(), statement("Deny", actions, resource)];
    let users = [
        ("dora", denied(&["s3:GetObject", "s3:DeleteObject", "s3:GetObjectTagging"], "plain/hr/*")),
        ("vera", denied(&["s3:GetObjectVersion"], "plain/hr/*")),
        ("rita", vec![statement("Allow", &["s3:GetObject", "s3:DeleteObject", "s3:ListBucket"], "plain/*")]),
        ("yuri", denied(&["s3:PutBucketPolicy"], "plain")),
        ("xena", vec![statement("Allow", &["s3:*"], "plain/hr/*")]),
        ("nina", vec![statement("Allow", &["s3:*"], "other/*")]),
    ];
    for (user, statements) in &users {
        write_policy(home.path(), user, statements);
        commands += &format!("policy create minio {user} {user}\nuser add minio {user} {user}-secret\n");
        commands += &format!("policy attach minio {user} --user {user}\n");
    }
    let (archive, source) = (export(&minio, home.path(), &commands), minio.s3());
    source.make_bucket("plain").await.ok();
    for key in ["top", "hr/a"] {
        source.put("plain", key, "x".into()).await.ok();
    }
    let mut public = [statement("Allow", &["s3:Get*"], "plain/*"), statement("Deny", &["s3:GetObject"], "plain/hr/*")];
    public.iter_mut().for_each(|statement| statement["Principal"] = json!("*"));
    let policy = json!({"Version": "2012-10-17", "Statement": public}).to_string();
    send(&source, "PUT /plain policy=", &[], policy).await.ok();

    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let target = json!({"name": "old", "kind": "s3", "url": minio.endpoint(), "user": Minio::ACCESS_KEY, "secret": Minio::SECRET_KEY});
    server.s3().post_admin("targets", &target).await;
    assert_eq!(cli(&server, &format!("migrate iam {} --yes", archive.display())).await.1, 0);
    let (plan, _) = cli(&server, "migrate plan old").await;
    assert!(plan[0]["omitted"].to_string().contains("MinIO hides"), "{plan}");
    assert_eq!(cli(&server, "migrate start old --yes --wait").await.1, 0);

    for endpoint in [minio.endpoint(), server.endpoint().to_owned()] {
        for (user, request, expected) in [
            ("dora", "GET /plain/top versionId=null", 200),
            ("dora", "GET /plain/hr/a versionId=null", 403),
            ("dora", "GET /plain/hr/a tagging=&versionId=null", 403),
            ("dora", "DELETE /plain/hr/a versionId=null", 403),
            ("dora", "PUT /plain/top acl=", 200),
            ("rita", "GET /plain/top versionId=null", 200),
            ("rita", "GET /plain versions=", 200),
            ("rita", "DELETE /plain/none versionId=null", 204),
            ("rita", "PUT /plain/top acl=", 403),
            ("vera", "GET /plain/hr/a", 403),
            ("yuri", "PUT /plain/top acl=", 403),
            ("yuri", "PUT /plain acl=", 403),
            ("xena", "PUT /plain/hr/a acl=", 403),
            // The bucket policy affects only anonymous requests: it neither denies nor allows anything to users.
            ("xena", "GET /plain/hr/a", 200),
            ("nina", "GET /plain/hr/a", 403),
        ] {
            let acl = Vec::from_iter(request.ends_with("acl=").then_some(("x-amz-acl", "private")));
            let response = send(&client(&endpoint, user), request, &acl, "").await;
            assert_eq!(response.status(), Some(expected), "{endpoint}: {user} {request}: {response:?}");
        }
        for (path, expected) in [("top", 200), ("hr/a", 403), ("hr/a?versionId=null", 403)] {
            let response = cairn_harness::s3::unsigned("GET", &format!("{endpoint}/plain/{path}"), "".into()).await;
            assert_eq!(response.status(), Some(expected), "{endpoint}: {path}");
        }
    }
}

/// Creates a user with `AdministratorAccess` and these further changes.
async fn add_administrator(server: &Server, name: &str, changes: &[Value]) {
    let changes = [&[json!({"attach": "AdministratorAccess"})], changes].concat();
    server.s3().post_admin("identities", &json!({"kind": "user", "name": name, "changes": changes})).await;
}

fn import_key(id: &str, secret: &str) -> Value {
    json!({"import_key": {"access_key": id, "secret_key": secret}})
}

/// Returns the `cairn apply` command for a file that contains `text`.
fn apply_command(dir: &Path, text: &str) -> String {
    std::fs::write(dir.join("setup.toml"), text).unwrap();
    format!("apply {}", dir.join("setup.toml").display())
}

#[tokio::test]
async fn id_of_a_service_account_gives_it_no_access() {
    let (Some(minio), home) = (minio(), tempfile::tempdir().unwrap()) else { return };
    write_policy(home.path(), "any", &[statement("Allow", &["s3:*"], "*")]);
    let more = "
        user svcacct add minio carol --access-key ops --secret-key ops-secret --policy any
        user svcacct add minio carol --access-key named --secret-key named-secret --policy any
        user svcacct add minio carol --access-key app --secret-key app-secret";
    let import = format!("migrate iam {} --yes", export_three_users(&minio, home.path(), more).display());
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let root = server.s3();
    add_administrator(&server, "ops", &[]).await;
    root.make_bucket("plain").await.ok();
    let mut grants = ["plain/top", "plain/${aws:username}"].map(|key| statement("Allow", &["s3:GetObject"], key));
    grants[0]["Principal"] = json!({"AWS": "arn:aws:iam:::user/named"});
    grants[1]["Principal"] = json!("*");
    let policy = json!({"Version": "2012-10-17", "Statement": grants}).to_string();
    send(&root, "PUT /plain policy=", &[], policy).await.ok();

    // The import must be refused if a user already has the access key of a service account, even a user of that name.
    add_administrator(&server, "app", &[import_key("app", "another-secret")]).await;
    for flags in ["", " --adopt"] {
        assert_refused(&server, &format!("{import}{flags}"), "access key app belongs to user app");
    }
    root.post_admin("identities/remove", &json!({"kind": "user", "name": "app"})).await;

    assert_eq!(cli(&server, &import).await.1, 0);
    for id in ["ops", "named"] {
        let service_account = client(server.endpoint(), id);
        for key in ["top", id] {
            service_account.put("plain", key, "x".into()).await.ok();
            assert_eq!(service_account.get("plain", key).await.status(), Some(403), "{id} reads {key}");
        }
    }
    assert_eq!(cli(&server, "user show ops").await.0["keys"], json!([]));
}

#[tokio::test]
async fn imported_and_local_identities_merge_only_on_request() {
    let (Some(minio), home) = (minio(), tempfile::tempdir().unwrap()) else { return };
    let more = "\nuser svcacct add minio carol --access-key ops --secret-key ops-secret --policy uploader";
    let import = format!("migrate iam {} --yes", export_three_users(&minio, home.path(), more).display());
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let (root, apply) = (server.s3(), |text: &str| apply_command(home.path(), text));
    let document = std::fs::read_to_string(home.path().join("uploader")).unwrap();
    let tables = [
        ("user BOB", "[users.BOB]".to_owned()),
        ("group team", "[groups.team]".to_owned()),
        ("policy reader", format!("[policies.reader]\ndocument = '{document}'")),
    ];
    for (_, table) in &tables {
        assert_eq!(cli(&server, &apply(table)).await.1, 0);
    }
    assert_refused(&server, &import, "policy reader, group team, user bob: already here");

    // Recreate what release 0.2.0 imported for a service account: a user that is named after the access key and owns it.
    let inline = json!({"put_inline": {"name": "minio-service-account", "document": document}});
    add_administrator(&server, "ops", &[inline, import_key("ops", "ops-secret")]).await;
    assert_refused(&server, &apply("[users.ops]"), "user ops: imported from MinIO");
    let service_account = client(server.endpoint(), "ops");
    root.make_bucket("plain").await.ok();
    root.put("plain", "top", "x".into()).await.ok();
    service_account.get("plain", "top").await.ok();

    let (adopted, code) = cli(&server, &format!("{import} --adopt")).await;
    assert!(
        code == 0 && adopted["warnings"].to_string().contains("access key ops moves here from user ops"),
        "{adopted}"
    );
    assert_eq!(cli(&server, &import).await.0["changes"], json!([]));
    assert_eq!(service_account.get("plain", "top").await.status(), Some(403));
    service_account.put("plain", "top", "x".into()).await.ok();
    assert_eq!(cli(&server, &apply("[users.ops]")).await.1, 0);

    for (subject, table) in &tables {
        assert_refused(&server, &apply(table), &format!("{subject}: imported from MinIO"));
    }
    let (exported, _) = server.cli_async(&["export"]).await;
    assert_eq!(cli(&server, &apply(&exported)).await.0["changes"], json!([]));
    assert_eq!(cli(&server, &apply("[users.carol]\nimported = true\npolicies = ['readonly']")).await.1, 0);
    client(server.endpoint(), "carol").get("plain", "top").await.ok();
}
