//! Bucket history through the admin API and the CLI: its documentation page, its permissions, and recovery from an attack.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::client::HttpRequest;
use cairn_admin_api::endpoints::{self, Route};
use cairn_admin_api::openapi;
use cairn_harness::disks::{in_mount_namespace, leave_free, mount};
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Guide, Response, S3, Testbed};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};

use crate::CAIRN;
use crate::recover::wait_for;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the status and the body, which is null unless it is JSON.
async fn call(s3: &S3, route: &Route, fields: Value) -> (u16, Value) {
    let HttpRequest { method, path, query, body, .. } = HttpRequest::encode(route, fields);
    let mut pairs: Vec<_> = query.split('&').collect();
    pairs.sort_unstable();
    match s3.request(method.as_str(), &path, &pairs.join("&").replace("%2D", "-"), &[], body).await {
        Response::Received(status, body) => (status.as_u16(), serde_json::from_slice(&body).unwrap_or_default()),
        unknown => panic!("{}: {unknown:?}", route.name),
    }
}

/// Runs a command that must succeed, and returns its JSON output.
fn cli(server: &Server, command: &str) -> Value {
    let (text, code) = server.cli(&command.split(' ').chain(["--json"]).collect::<Vec<_>>());
    assert_eq!(code, 0, "{command}: {text}");
    text.parse().unwrap()
}

async fn delete_bucket(s3: &S3, bucket: &str) {
    s3.request("DELETE", &format!("/{bucket}"), "", &[], Bytes::new()).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let server = Launch::dev(CAIRN, &testbed.path("one", "/etc/cairn")).start();
    let s3 = server.s3();
    let mut guide = Guide::open("how-to/history.md");
    let mut run = |headings: &[&str]| headings.iter().for_each(|heading| guide.follow(&mut testbed, heading));
    s3.make_bucket("photos").await.ok();
    let photo = Bytes::from(vec![7; 850_000]);
    for key in ["cat.jpg", "dog.jpg"] {
        s3.put("photos", key, photo.clone()).await.ok();
    }
    run(&["Enable history", "Take snapshots"]);
    wait_for("the first scheduled snapshot is taken", || {
        cli(&server, "snapshot ls photos").as_array().unwrap().len() == 2
    });
    s3.put("photos", "cat.jpg", vec![8; 120_000].into()).await.ok();
    s3.delete("photos", "dog.jpg").await.ok();
    s3.put("photos", "passwords.txt", "correct horse".into()).await.ok();
    run(&["Read the past", "Rewind", "Fork a bucket"]);
    for key in ["cat.jpg", "dog.jpg"] {
        s3.delete("photos", key).await.ok();
    }
    delete_bucket(&s3, "photos").await;
    run(&["Bring a deleted bucket back", "Erase a secret from the history"]);
    for bucket in ["photos", "photos-test"] {
        assert!(s3.get(bucket, "cat.jpg").await.ok() == photo);
    }

    let (status, error) = call(&s3, endpoints::RESOLVE_MOMENT.route, json!({"bucket": "photos", "at": "i1"})).await;
    let oldest = format!("i{}", cli(&server, "bucket history photos")["oldest"]["index"]);
    assert!(status == 410 && error["message"].as_str().unwrap().contains(&oldest), "{error}");
    cli(&server, "bucket history photos-test --window 0s");
    let (text, _) = server.cli(&["bucket", "history", "photos-test", "--window", "7d"]);
    assert!(text.contains("window 7d, guaranteed 7d"), "{text}");
    s3.make_bucket("plain").await.ok();
    testbed.assert_fails("one", "cairn snapshot add plain", &["cairn bucket history plain --window 7d"]);
    testbed.assert_fails("one", "cairn bucket diff photos 2999-01-01T00:00:00Z", &["future"]);

    // If a quota will refuse writes of a rewind, the plan must warn of it, and the exit code must report it.
    s3.delete("photos", "dog.jpg").await.ok();
    cli(&server, "limit set --bucket photos --bytes 1MiB");
    let (text, code) = testbed.run("one", "cairn bucket rewind photos --to monday --yes --wait");
    assert!(code == 3 && text.contains("a quota will refuse") && text.contains("1 refused"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plans_diffs_and_purges_continue_across_pages() {
    const KEYS: usize = 1100;
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    cli(&server, "bucket history --default --window 1d");
    s3.make_bucket("photos").await.ok();
    s3.request("PUT", "/photos/a", "", &[("x-amz-acl", "public-read")], "public".into()).await.ok();
    cli(&server, "snapshot create photos start");
    s3.delete("photos", "a").await.ok();
    let put = async |number| drop(s3.put("photos", &format!("a/{number}"), "x".into()).await.ok());
    stream::iter(0..KEYS).for_each_concurrent(32, put).await;

    let plan = cli(&server, "bucket rewind photos --to start --dry-run");
    assert_eq!(
        json!([plan["restore"], plan["public"], plan["delete"], plan["growth_bytes"]]),
        json!([1, 1, KEYS, -1094])
    );
    assert_eq!(server.cli(&["bucket", "diff", "photos", "start"]).0.lines().count(), KEYS + 1);
    assert_eq!(cli(&server, "bucket rewind photos --to start --prefix a/ --yes --wait")["done"], KEYS);
    assert_eq!(server.cli(&["bucket", "purge-history", "photos", "--prefix", "", "--yes"]).1, 1);
    assert_eq!(cli(&server, "bucket purge-history photos a/1 --yes")["keys"], 1);
    assert_eq!(cli(&server, "bucket purge-history photos --prefix a/ --yes")["keys"], KEYS - 1);
    assert_eq!(s3.get("photos--start-s3alias", "a").await.ok(), "public");

    let history = cli(&server, "bucket history photos --limit 1");
    let stored = server.cli(&["status", "--json"]).0.parse::<Value>().unwrap()["stored"].take();
    assert_eq!(json!([stored["history_bytes"], stored["history_limits_reached"]]), json!([history["bytes"], 1]));
    delete_bucket(&s3, "photos").await;
    assert_eq!(cli(&server, "bucket undelete")[0]["snapshots"], 2);
    cli(&server, "bucket purge-history photos --deleted --yes");
    assert_eq!(cli(&server, "bucket undelete"), json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_continues_across_pages_and_keeps_newer_objects() {
    const KEYS: usize = 520;
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    let buckets = ["history", "versions", "both"];
    for bucket in buckets {
        s3.make_bucket(bucket).await.ok();
    }
    cli(&server, "bucket history history --window 1d");
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    for path in ["/versions", "/both"] {
        s3.request("PUT", path, "versioning=", &[], enabled.into()).await.ok();
    }
    for bucket in buckets {
        let lose = async |key: String| {
            s3.put(bucket, &key, key.clone().into()).await.ok();
            s3.delete(bucket, &key).await.ok();
        };
        let keys = |numbers: std::ops::Range<usize>| stream::iter(numbers.map(|number| format!("a/{number}")));
        keys(0..KEYS / 2).for_each_concurrent(32, &lose).await;
        // The keys that were deleted so far are then only in its versions.
        if bucket == "both" {
            cli(&server, "bucket history both --window 1d");
        }
        keys(KEYS / 2..KEYS).for_each_concurrent(32, &lose).await;
        lose("b".into()).await;
        s3.put(bucket, "a/7", "newer".into()).await.ok();
        let command = format!("bucket restore {bucket} --prefix a/");
        assert_eq!(cli(&server, &format!("{command} --dry-run"))["keys"]["restore"], KEYS - 1);
        assert_eq!(cli(&server, &format!("{command} --yes"))["restored"], KEYS - 1);
        assert_eq!(s3.get(bucket, "a/7").await.ok(), "newer");
        assert_eq!(s3.get(bucket, "a/99").await.ok(), "a/99");
        assert_eq!(cli(&server, &format!("bucket restore {bucket} --yes"))["restored"], 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_names_a_key_that_delete_markers_hide_and_restores_the_others() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket("notes").await.ok();
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    s3.request("PUT", "/notes", "versioning=", &[], enabled.into()).await.ok();
    cli(&server, "bucket history notes --window 1d");
    let mut versions = Vec::new();
    for key in ["buried", "covered"] {
        let response = s3.exchange("PUT", &format!("/notes/{key}"), "", &[], key.into()).await.unwrap();
        versions.push((key, response.headers()["x-amz-version-id"].to_str().unwrap().to_owned()));
    }
    cli(&server, "snapshot create notes before");
    for ((key, version), markers) in versions.into_iter().zip([1010, 20]) {
        s3.request("DELETE", &format!("/notes/{key}"), &format!("versionId={version}"), &[], Bytes::new()).await.ok();
        for _ in 0..markers {
            s3.delete("notes", key).await.ok();
        }
    }
    let (text, code) = server.cli(&["bucket", "restore", "notes", "--yes"]);
    assert!(code == 3 && text.contains(r#"left out, such as ["buried"]"#), "{text}");
    assert_eq!(s3.get("notes", "covered").await.ok(), "covered");
    cli(&server, "bucket restore notes --to before --yes");
    assert_eq!(s3.get("notes", "buried").await.ok(), "buried");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_finds_the_last_object_of_a_key_whose_versions_were_purged() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket("notes").await.ok();
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    s3.request("PUT", "/notes", "versioning=", &[], enabled.into()).await.ok();
    cli(&server, "bucket history notes --window 1d");
    let orders = [("newest-first", [2, 1, 0]), ("oldest-first", [0, 1, 2]), ("mixed", [2, 0, 1])];
    for (key, order) in orders {
        let (path, mut versions) = (format!("/notes/{key}"), Vec::new());
        for text in ["first", "second", "third"] {
            let response = s3.exchange("PUT", &path, "", &[], text.into()).await.unwrap();
            versions.push(response.headers()["x-amz-version-id"].to_str().unwrap().to_owned());
        }
        for number in order {
            s3.request("DELETE", &path, &format!("versionId={}", versions[number]), &[], Bytes::new()).await.ok();
        }
    }
    cli(&server, "bucket restore notes --yes");
    for (key, _) in orders {
        assert_eq!(s3.get("notes", key).await.ok(), "third", "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_prefers_the_last_version_to_an_older_snapshot() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket("notes").await.ok();
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    s3.request("PUT", "/notes", "versioning=", &[], enabled.into()).await.ok();
    cli(&server, "bucket history notes --window 0");
    s3.put("notes", "a", "old".into()).await.ok();
    cli(&server, "snapshot create notes monday");
    s3.put("notes", "a", "newest".into()).await.ok();
    s3.delete("notes", "a").await.ok();
    let started = Instant::now();
    while call(&s3, endpoints::LIST_DELETED_OBJECTS.route, json!({"bucket": "notes"})).await.1["objects"][0]["size"]
        != 3
    {
        assert!(started.elapsed() < TIMEOUT, "the deletion does not leave the history");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cli(&server, "bucket restore notes --yes");
    assert_eq!(s3.get("notes", "a").await.ok(), "newest");
}

/// A value for each field that the OpenAPI document requires in a request to `route`.
fn required_fields(document: &Value, route: &Route, bucket: &str) -> serde_json::Map<String, Value> {
    let operation = document["paths"][format!("{}{}", endpoints::PREFIX, route.path)].clone();
    let operation = &operation[route.method.as_str().to_lowercase()];
    let in_query = operation["parameters"].as_array().into_iter().flatten().filter(|it| it["required"] == true);
    let in_body = operation["requestBody"]["content"]["application/json"]["schema"]["required"].as_array();
    let names = in_query.map(|it| &it["name"]).chain(in_body.into_iter().flatten()).filter_map(Value::as_str);
    let value = |name| match name {
        "bucket" => bucket,
        "name" => "new",
        _ => "first",
    };
    names.map(|name| (name.to_owned(), value(name).into())).collect()
}

/// The actions that a request to `route` needs, each with its bucket.
fn needed_actions(route: &Route, bucket: &'static str) -> Vec<(&'static str, &'static str)> {
    let mut needed = vec![(route.action, bucket)];
    needed.extend(match route.path {
        "history/fork" => Some(("s3:CreateBucket", "new")),
        "history/undelete" => Some(("s3:CreateBucket", "gone")),
        "history/moment" => None,
        "history/restore" if route.action != "cairn:ReadHistory" => {
            return vec![(route.action, bucket), ("cairn:ReadHistory", bucket), ("s3:ListBucket", bucket)];
        }
        _ => (route.action == "cairn:ReadHistory").then_some(("s3:ListBucket", bucket)),
    });
    needed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_history_endpoint_needs_its_actions_on_the_bucket() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let account = async |name| S3::new(server.endpoint(), server.s3().add_account(name).await);
    let (owner, stranger) = (account("owner").await, account("stranger").await);
    for bucket in ["gone", "live"] {
        owner.make_bucket(bucket).await.ok();
        owner.post_admin("history/settings", &json!({"bucket": bucket, "settings": {"window_seconds": 3600}})).await;
        owner.post_admin("history/snapshots", &json!({"bucket": bucket, "name": "first"})).await;
    }
    delete_bucket(&owner, "gone").await;
    let created = json!({"kind": "user", "name": "app", "changes": [{"add_key": {}}]});
    let key = owner.post_admin("identities", &created).await["key"].take();
    let user = S3::new(server.endpoint(), serde_json::from_value(key).unwrap());
    let set_policy = async |statements: Value| {
        let policy =
            json!({"name": "test", "document": json!({"Version": "2012-10-17", "Statement": statements}).to_string()});
        let change = json!({"kind": "user", "name": "app", "changes": [{"put_inline": policy}]});
        owner.post_admin("identities/change", &change).await;
    };
    let statement = |effect: &str, action: &str, bucket: &str| json!({"Effect": effect, "Action": action, "Resource": format!("arn:aws:s3:::{bucket}")});

    let document = openapi::document();
    for route in endpoints::ALL.iter().filter(|route| route.path.starts_with("history/")) {
        let bucket = if ["history/deleted", "history/undelete"].contains(&route.path) { "gone" } else { "live" };
        let fields = required_fields(&document, route, bucket);
        // Returns whether the request is refused: it is denied, or the deleted bucket is hidden from the caller.
        let is_refused = async |s3: &S3| match call(s3, route, fields.clone().into()).await {
            (403, error) => error["code"] == "access_denied",
            (200, page) if bucket == "gone" => page["buckets"] == json!([]),
            (status, error) => {
                assert!(status < 500 && status != 400, "{}: {error}", route.name);
                status == 404 && bucket == "gone"
            }
        };
        let needed = needed_actions(route, bucket);
        assert!(is_refused(&stranger).await, "{} by another account", route.name);
        set_policy(json!([statement("Allow", "s3:*", "*"), statement("Allow", "*", "other")])).await;
        assert!(is_refused(&user).await, "{} with s3:*", route.name);
        for (action, bucket) in &needed {
            set_policy(json!([statement("Allow", "*", "*"), statement("Deny", action, bucket)])).await;
            assert!(is_refused(&user).await, "{} without {action}", route.name);
        }
        set_policy(needed.iter().map(|(action, bucket)| statement("Allow", action, bucket)).collect()).await;
        assert!(!is_refused(&user).await, "{} with {needed:?}", route.name);
    }
    let (_, error) = call(&stranger, endpoints::GET_HISTORY.route, json!({"bucket": "live"})).await;
    assert_eq!(error["message"], "access denied");

    set_policy(json!([statement("Allow", "*", "*"), statement("Deny", "cairn:ReadHistory", "live")])).await;
    for (route, fields) in [
        (endpoints::FORK_BUCKET.route, json!({"bucket": "live", "name": "second"})),
        (endpoints::START_REWIND.route, json!({"bucket": "live", "to": "first"})),
    ] {
        assert_eq!(call(&user, route, fields).await.0, 403, "{} reads the past", route.name);
    }

    // A fork reads every key, so a `Deny` in an identity policy blocks the fork unless `NotResource` covers all keys.
    for (exempt, status) in [("live/open/*", 403), ("live/", 403), ("li*", 202)] {
        let deny = json!({"Effect": "Deny", "Action": "s3:GetObject", "NotResource": format!("arn:aws:s3:::{exempt}")});
        set_policy(json!([statement("Allow", "*", "*"), deny])).await;
        let fields = json!({"bucket": "live", "name": "second"});
        assert_eq!(call(&user, endpoints::FORK_BUCKET.route, fields).await.0, status, "{exempt}");
    }

    // A diff reveals keys, so it obeys the bucket policy as a listing does.
    set_policy(statement("Allow", "*", "*")).await;
    let mut deny = statement("Deny", "s3:ListBucket", "live");
    (deny["Principal"], deny["Condition"]) = ("*".into(), json!({"StringNotEquals": {"s3:prefix": "open/"}}));
    owner.request("PUT", "/live", "policy=", &[], json!({"Statement": [deny]}).to_string().into()).await.ok();
    for (prefix, status) in [("open/", 200), ("", 403)] {
        let fields = json!({"bucket": "live", "from": "first", "prefix": prefix});
        assert_eq!(call(&user, endpoints::DIFF_BUCKET.route, fields).await.0, status);
        let fields = json!({"bucket": "live", "prefix": prefix});
        assert_eq!(call(&user, endpoints::GET_BUCKET_ACTIVITY.route, fields).await.0, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deny_statements_hold_for_forks_rewinds_and_diffs() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let owner = S3::new(server.endpoint(), server.s3().add_account("owner").await);
    owner.make_bucket("live").await.ok();
    owner.post_admin("history/settings", &json!({"bucket": "live", "settings": {"window_seconds": 3600}})).await;
    owner.post_admin("history/snapshots", &json!({"bucket": "live", "name": "first"})).await;
    let fork = |name| (endpoints::FORK_BUCKET.route, json!({"bucket": "live", "name": name}));
    let rewind = |prefix| (endpoints::START_REWIND.route, json!({"bucket": "live", "to": "first", "prefix": prefix}));
    let restore = |prefix| (endpoints::RESTORE_OBJECTS.route, json!({"bucket": "live", "prefix": prefix}));
    let diff = (endpoints::DIFF_BUCKET.route, json!({"bucket": "live", "from": "first"}));
    let always = json!({});
    let tagged = json!({"StringEquals": {"s3:ExistingObjectTag/level": "secret"}});
    let elsewhere = json!({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}});
    for (action, resource, condition, (route, fields), expected) in [
        ("s3:GetObject", "live/secret/*", &always, fork("fork"), 403),
        ("s3:GetObjectVersion", "live/*", &tagged, fork("fork"), 403),
        ("s3:ListBucket", "live", &always, fork("fork"), 403),
        ("s3:GetObject", "live/*", &tagged, rewind("open/"), 403),
        ("s3:DeleteObject", "live/secret/*", &always, rewind(""), 403),
        ("s3:PutObject", "live/secret/*", &always, rewind("secret/a"), 403),
        ("s3:GetObject", "live/secret/*", &always, restore(""), 403),
        ("s3:PutObject", "live/secret/*", &always, restore("secret/a"), 403),
        ("s3:*", "live/secret/*", &always, restore("open/"), 200),
        ("s3:ListBucketVersions", "live", &always, diff, 403),
        ("s3:PutObject", "live/*", &always, fork("minio"), 400),
        ("s3:PutObject", "live/*", &always, fork("one"), 202),
        ("s3:*", "live/*", &elsewhere, fork("two"), 202),
        ("s3:*", "live/secret/*", &always, rewind("open/"), 202),
    ] {
        let resource = format!("arn:aws:s3:::{resource}");
        let deny =
            json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": resource, "Condition": condition});
        owner.request("PUT", "/live", "policy=", &[], json!({"Statement": deny}).to_string().into()).await.ok();
        let (status, body) = call(&owner, route, fields).await;
        assert_eq!(status, expected, "{} under {deny}: {body}", route.name);
    }
    cli(&server, "bucket fork live by-root");
}

#[tokio::test]
async fn paused_fork_says_why_it_waits() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    server.s3().make_bucket("live").await.ok();
    server.s3().put("live", "key", original(1)).await.ok();
    cli(&server, "bucket history live --window 1d");
    cli(&server, "jobs pause rewind-and-fork");
    assert_eq!(cli(&server, "bucket fork live copy")["is_paused"], true);
    let (text, _) = server.cli(&["bucket", "job", "copy"]);
    assert!(text.contains("`cairn jobs resume rewind-and-fork`"), "{text}");
    cli(&server, "jobs resume rewind-and-fork");
    assert_eq!(cli(&server, "bucket job copy --wait")["is_paused"], false);
}

fn original(number: usize) -> Bytes {
    let mut bytes = vec![0; [0, 100, 48 << 10, 3 << 20][number % 4]];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

const OBJECTS: usize = 8;

/// Does all that the root key of the bucket's account can do to destroy its content.
async fn attack(owner: &S3) {
    for number in 0..OBJECTS {
        owner.put("photos", &number.to_string(), "encrypted".into()).await.ok();
    }
    let versions = owner.request("GET", "/photos", "versions=", &[], Bytes::new()).await.ok();
    let versions = cairn_s3_client::xml::Element::parse(&versions).unwrap();
    for version in versions.all("Version") {
        let [key, id] = ["Key", "VersionId"].map(|name| version.text(name).unwrap());
        owner.request("DELETE", &format!("/photos/{key}"), &format!("versionId={id}"), &[], Bytes::new()).await.ok();
    }
    let settings = |change: Value| (endpoints::SET_HISTORY.route, json!({"bucket": "photos", "settings": change}));
    let snapshot = |name| (endpoints::DELETE_SNAPSHOT.route, json!({"bucket": "photos", "name": name}));
    for (expected, (route, fields)) in [
        (200, snapshot("daily")),
        (403, snapshot("empty")),
        (202, (endpoints::FORK_BUCKET.route, json!({"bucket": "photos", "name": "fork", "at": "empty"}))),
        (202, (endpoints::START_REWIND.route, json!({"bucket": "photos", "to": "empty"}))),
        (200, (endpoints::GET_HISTORY_JOB.route, json!({"bucket": "photos", "wait": 20}))),
        (403, settings(json!({"off": true}))),
        (403, settings(json!({"guaranteed_seconds": 0}))),
        (403, settings(json!({"window_seconds": 0, "guaranteed_seconds": 0}))),
        (400, settings(json!({"window_seconds": 0}))),
        (200, settings(json!({"window_seconds": 3600, "limit_bytes": 1}))),
        (403, (endpoints::PURGE_HISTORY.route, json!({"bucket": "photos", "key": "", "prefix": true}))),
        (403, (endpoints::SET_DEFAULT_HISTORY.route, json!({"off": true}))),
    ] {
        let (status, body) = call(owner, route, fields.clone()).await;
        assert_eq!(status, expected, "{} {fields}: {body}", route.name);
    }
    delete_bucket(owner, "photos").await;
    assert_eq!(call(owner, endpoints::RELEASE_DELETED_BUCKET.route, json!({"bucket": "photos"})).await.0, 403);
    // Create and delete a second bucket of the same name, and then create a third, so that the name stays in use.
    owner.make_bucket("photos").await.ok();
    owner.post_admin("history/settings", &json!({"bucket": "photos", "settings": {"window_seconds": 3600}})).await;
    owner.post_admin("history/snapshots", &json!({"bucket": "photos"})).await;
    delete_bucket(owner, "photos").await;
    owner.make_bucket("photos").await.ok();
    for number in 0.. {
        let response = owner.put("photos", &number.to_string(), original(3)).await;
        if !response.is_success() && !response.waits_for_space() {
            return assert_eq!(response.status(), Some(507), "{response:?}");
        }
    }
}

async fn recover_from_attack(server: &Server, disks: &[PathBuf]) {
    let (root, owner) = (server.s3(), S3::new(server.endpoint(), server.s3().add_account("victim").await));
    for (bucket, guaranteed) in [("photos", "1h"), ("unguarded", "0")] {
        owner.make_bucket(bucket).await.ok();
        cli(server, &format!("bucket history {bucket} --window 7d --guaranteed {guaranteed}"));
    }
    cli(server, "snapshot create photos empty --protected");
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    owner.request("PUT", "/photos", "versioning=", &[], versioning.into()).await.ok();
    for number in 0..OBJECTS {
        owner.put("photos", &number.to_string(), original(number)).await.ok();
    }
    cli(server, "snapshot create photos daily");
    let before = cli(server, "bucket history photos");
    owner.put("unguarded", "key", original(1)).await.ok();
    disks.iter().for_each(|disk| leave_free(disk, 56 << 20));

    attack(&owner).await;
    // Wait until `unguarded`, whose history has no guaranteed age, loses it. Repair has then reacted to the full drives.
    owner.delete("unguarded", "key").await.ok();
    let started = Instant::now();
    while cli(server, "bucket history unguarded")["bytes"] != 0 {
        assert!(started.elapsed() < TIMEOUT, "history does not yield to full drives");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    let (status, error) = call(&root, endpoints::UNDELETE_BUCKET.route, json!({"bucket": "photos"})).await;
    let id = before["id"].as_str().unwrap();
    assert!(status == 409 && error["message"].as_str().unwrap().contains(id), "{error}");
    cli(server, &format!("bucket undelete photos --id {id} --as recovered"));
    cli(server, &format!("bucket rewind recovered --to i{} --yes --wait", before["now"]["index"]));
    for number in 0..OBJECTS {
        assert!(root.get("recovered", &number.to_string()).await.ok() == original(number), "object {number}");
    }
    cli(server, "audit --physical");
}

#[test]
fn root_recovers_every_object_after_its_owner_destroys_the_bucket() {
    in_mount_namespace("history::root_recovers_every_object_after_its_owner_destroys_the_bucket", |home| {
        let disks: Vec<PathBuf> = (1..=6).map(|number| home.join(format!("disk-{number}"))).collect();
        disks.iter().for_each(|disk| mount(disk, 320 << 20));
        let drives: Vec<PathBuf> = disks.iter().map(|disk| disk.join("drive")).collect();
        let server = Launch::server(CAIRN, &home.join("state"), &drives).args(&["--form"]).start();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(recover_from_attack(&server, &disks));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_with_a_quota_pays_for_history_and_cannot_lengthen_it() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let tenant = S3::new(server.endpoint(), server.s3().add_account("tenant").await);
    cli(&server, "limit set --account tenant --bytes 100000");
    cli(&server, "bucket history --default --window 1h --guaranteed 0");
    tenant.make_bucket("photos").await.ok();
    let settings = |change: Value| (endpoints::SET_HISTORY.route, json!({"bucket": "photos", "settings": change}));
    let mut statuses = Vec::new();
    for (route, fields) in [
        settings(json!({"window_seconds": 3601})),
        settings(json!({"guaranteed_seconds": 1})),
        settings(json!({"schedule": {"every_seconds": 60, "keep": 1, "protected": false}})),
        (endpoints::SET_HISTORY.route, json!({"bucket": "photos", "settings": {}, "feed_seconds": 3601})),
        (endpoints::CREATE_SNAPSHOT.route, json!({"bucket": "photos", "protected": true})),
    ] {
        statuses.push(call(&tenant, route, fields).await.0);
    }
    assert_eq!(statuses, [403; 5]);
    cli(&server, "bucket history photos --window 2h");

    let put = async || tenant.put("photos", "key", vec![7; 60_000].into()).await;
    put().await.ok();
    tenant.delete("photos", "key").await.ok();
    let refused = put().await;
    assert!(refused.status() == Some(403) && format!("{refused:?}").contains("history"), "{refused:?}");
    let held = cli(&server, "bucket history photos")["bytes"].take();
    let shown = cli(&server, "limit show --account tenant");
    assert_eq!([&shown["used_bytes"], &shown["history_bytes"]], [&held; 2]);

    let (route, fields) = settings(json!({"window_seconds": 0}));
    assert_eq!(call(&tenant, route, fields).await.0, 200);
    let deadline = Instant::now() + TIMEOUT;
    while !put().await.is_success() {
        assert!(Instant::now() < deadline, "history was not released");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
