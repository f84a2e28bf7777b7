//! The migration job: crashes, a source that is down or changes, and objects that cannot be copied.

use std::process::Command;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_harness::server::Launch;
use cairn_harness::{Minio, S3, Server};
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::xml::Element;
use md5::{Digest as _, Md5};
use serde_json::{Value, json};

use crate::{CAIRN, eventually};

pub const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// A migration cannot read an object that was written with these headers.
pub const CUSTOMER_KEY: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key", "pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs="),
    ("x-amz-server-side-encryption-customer-key-md5", "DWygnHRtgiJ77HCm+1rvHw=="),
];

pub async fn cli(server: &Server, command: &str) -> (Value, i32) {
    let (text, code) = server.cli_async(&Vec::from_iter(command.split(' ').chain(["--json"]))).await;
    (serde_json::from_str(&text).unwrap_or_default(), code)
}

/// Runs `cairn migrate`, and returns the migration that it prints.
async fn migrate(server: &Server, command: &str, expected_code: i32) -> Value {
    let (printed, code) = cli(server, &format!("migrate {command}")).await;
    assert_eq!(code, expected_code, "{command}: {printed}");
    printed[0].clone()
}

/// Runs a command that must fail with this text in its error.
pub fn assert_refused(server: &Server, command: &str, expected: &str) {
    let output = Command::new(CAIRN).args(command.split(' ')).env("CAIRN_DIR", server.dir()).output().unwrap();
    let is_expected = output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(expected);
    assert!(is_expected, "{command}: {output:?}");
}

async fn set_source(server: &Server, url: &str, key: Credentials, bandwidth: Option<u64>) {
    let (user, secret) = (key.access_key, key.secret_key);
    let target = json!({"name": "old", "kind": "s3", "url": url, "user": user, "secret": secret, "bandwidth": bandwidth, "replace": true});
    server.s3().post_admin("targets", &target).await;
}

pub async fn send(s3: &S3, method: &str, path: &str, query: &str, body: impl Into<Bytes>) -> Element {
    Element::parse(&s3.request(method, path, query, &[], body.into()).await.ok()).unwrap_or_default()
}

/// A listed time without its milliseconds, which MinIO reports and Cairn does not.
pub fn listed_second(entry: &Element) -> &str {
    entry.text("LastModified").unwrap().split_once('.').unwrap().0
}

/// Every version with its id, date, ETag and the digest of its bytes, newest first.
async fn versions(s3: &S3, bucket: &str) -> Vec<Vec<String>> {
    let (listing, mut versions) = (send(s3, "GET", &format!("/{bucket}"), "versions=", "").await, Vec::new());
    for entry in listing.children.iter().filter(|it| matches!(&*it.name, "Version" | "DeleteMarker")) {
        let mut facts = Vec::from_iter(["Key", "VersionId"].map(|it| entry.text(it).unwrap().to_owned()));
        facts.push(listed_second(entry).to_owned());
        if entry.name == "Version" {
            let (path, query) =
                (format!("/{bucket}/{}", facts[0]), format!("versionId={}", entry.text("VersionId").unwrap()));
            let bytes = s3.request("GET", &path, &query, &[], Bytes::new()).await.ok();
            facts.extend([entry.text("ETag").unwrap().to_owned(), hex::encode(Md5::digest(bytes))]);
        }
        versions.push(facts);
    }
    versions
}

/// Uploads parts of different sizes.
async fn put_multipart(s3: &S3, path: &str) {
    let upload = send(s3, "POST", path, "uploads=", "").await.text("UploadId").unwrap().to_owned();
    let mut parts = String::new();
    for (number, size) in [(1, (5 << 20) + 1), (2, 5 << 20), (3, 10)] {
        let part = vec![number; size];
        parts +=
            &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", hex::encode(Md5::digest(&part)));
        send(s3, "PUT", path, &format!("partNumber={number}&uploadId={upload}"), part).await;
    }
    let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    send(s3, "POST", path, &format!("uploadId={upload}"), parts).await;
}

#[tokio::test]
async fn migration_resumes_after_a_crash_and_an_outage_of_the_source() {
    let (Some(mut minio), home) = (Minio::start(), tempfile::tempdir().unwrap()) else { return };
    let source = minio.s3();
    source.make_bucket("data").await.ok();
    for number in 0..100_u8 {
        source.put("data", &format!("{number:03}"), vec![number; 20 * usize::from(number)].into()).await.ok();
    }
    put_multipart(&source, "/data/z").await;
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    // At this rate the last object takes half a minute.
    set_source(&server, &minio.endpoint(), minio.credentials(), Some(256 << 10)).await;
    assert_eq!(migrate(&server, "start old --yes", 0).await["expected"]["versions"], 101);
    let uploads = async |server: &Server| cli(server, "bucket ls").await.0[0]["uploads"].as_u64().unwrap();
    let done = eventually("the large object is being copied", async || {
        let done = cli(&server, "migrate status").await.0[0]["done"]["versions"].as_u64().unwrap();
        (done > 0 && uploads(&server).await == 1).then_some(done)
    });
    let done = done.await;
    assert_eq!(send(&server.s3(), "GET", "/data", "uploads=", "").await.all("Upload").count(), 0);

    let launch = server.kill();
    minio.kill();
    let server = launch.start();
    let waiting = eventually("the job reports the outage", async || {
        let (printed, code) = cli(&server, "migrate status").await;
        (code == 3).then(|| printed[0].clone())
    });
    let waiting = waiting.await;
    assert!(waiting["last_error"].is_string() && waiting["done"]["versions"].as_u64().unwrap() >= done, "{waiting}");
    assert_eq!((&waiting["state"], &waiting["failed"]), (&json!("copying"), &json!(0)));
    server.s3().put("data", "written", "during the outage".into()).await.ok();
    server.s3().delete("data", "written").await.ok();
    assert_refused(&server, "target rm old", "the migration of data");

    minio.restart();
    set_source(&server, &minio.endpoint(), minio.credentials(), None).await;
    let verified = migrate(&server, "status --wait", 0).await;
    assert_eq!((&verified["done"], &verified["equal"]), (&verified["expected"], &json!(101)));
    assert_eq!(
        (versions(&server.s3(), "data").await, uploads(&server).await),
        (versions(&minio.s3(), "data").await, 0)
    );
    assert_eq!(migrate(&server, "finish data --wait", 0).await["state"], "finished");
    assert_refused(&server, "migrate start old data --yes", "is finished");
    assert_eq!((cli(&server, "target rm old").await.1, cli(&server, "audit").await.1), (0, 0));
}

#[tokio::test]
async fn versions_and_delete_markers_of_one_second_keep_their_order() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let source = old.s3();
    // Each bucket's name spells the history of its key: `v` is a version and `d` a delete marker. The listings of the first two
    // buckets cannot be told from those of a server that lists all delete markers apart from the versions.
    let buckets = ["vvvdd", "dddvv", "vdvddv"];
    for bucket in buckets {
        source.make_bucket(bucket).await.ok();
        send(&source, "PUT", &format!("/{bucket}"), "versioning=", VERSIONING).await;
        for change in bucket.chars() {
            match change {
                'v' => source.put(bucket, "key", "same".into()).await.ok(),
                _ => source.delete(bucket, "key").await.ok(),
            };
        }
    }
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    migrate(&server, "start old --yes --wait", 0).await;
    for bucket in buckets {
        let expected = versions(&source, bucket).await;
        assert_eq!((expected.len(), versions(&server.s3(), bucket).await), (bucket.len(), expected));
    }
}

#[tokio::test]
async fn status_of_a_migration_names_a_pause() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    old.s3().make_bucket("data").await.ok();
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    assert_eq!(cli(&server, "jobs pause migration").await.1, 0);
    cli(&server, "migrate start old --yes").await;
    let paused = migrate(&server, "status", 3).await;
    assert!(paused["last_error"].as_str().unwrap().contains("cairn jobs resume migration"));
    assert_eq!(cli(&server, "jobs resume migration").await.1, 0);
    assert_eq!(migrate(&server, "status --wait", 0).await["state"], "verified");
}

#[tokio::test]
async fn verification_finds_changes_of_the_source_and_repair_keeps_those_of_clients() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let (source, s3) = (old.s3(), server.s3());
    source.make_bucket("data").await.ok();
    source.put("data", "versions", "null".into()).await.ok();
    send(&source, "PUT", "/data", "versioning=", VERSIONING).await;
    let rule = "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>";
    let encryption = format!("<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>");
    send(&source, "PUT", "/data", "encryption=", encryption).await;
    for key in ["versions", "versions", "mine", "removed", "marked"] {
        source.put("data", key, key.into()).await.ok();
    }
    put_multipart(&source, "/data/parts").await;
    source.request("PUT", "/data/customer", "", &CUSTOMER_KEY, "unreadable".into()).await.ok();
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    let findings = async || {
        let (report, _) = cli(&server, "migrate report copy").await;
        let describe = |it: &Value| format!("{} {}", it["kind"].as_str().unwrap(), it["key"].as_str().unwrap());
        Vec::from_iter(report["findings"].as_array().unwrap().iter().map(describe))
    };

    let first = migrate(&server, "start old data=copy --yes --wait", 3).await;
    assert_eq!([&first["failed"], &first["equal"], &first["reads_source"]], [&json!(1), &json!(5), &json!(true)]);
    assert_eq!(findings().await, ["failed customer"]);
    assert_eq!(s3.request("GET", "/copy/parts", "partNumber=3", &[], Bytes::new()).await.ok(), vec![3; 10]);
    migrate(&server, "finish copy", 1).await;

    for key in ["customer", "removed"] {
        let listing = send(&source, "GET", "/data", &format!("prefix={key}&versions="), "").await;
        let query = format!("versionId={}", listing.text("Version/VersionId").unwrap());
        send(&source, "DELETE", &format!("/data/{key}"), &query, "").await;
    }
    for key in ["versions", "versions", "added"] {
        source.put("data", key, "later".into()).await.ok();
    }
    source.delete("data", "marked").await.ok();
    s3.put("copy", "mine", "changed here".into()).await.ok();
    migrate(&server, "verify copy --wait", 3).await;
    assert_eq!(findings().await, ["missing added", "different marked", "extra removed", "different versions"]);
    migrate(&server, "verify copy --repair --wait", 3).await;
    assert_eq!(findings().await, ["extra removed"]);
    let (status, _) = server.cli_async(&["migrate", "status"]).await;
    assert!(
        status.contains("--repair --delete") && !status.contains("--repair\n") && !status.contains("verified"),
        "{status}"
    );
    let last = migrate(&server, "verify copy --repair --delete --wait", 0).await;
    assert_eq!([&last["equal"], &last["changed"], &last["reads_source"]], [&json!(4), &json!(1), &json!(false)]);

    assert_eq!(s3.get("copy", "mine").await.ok(), "changed here");
    let mut copied = versions(&s3, "copy").await;
    copied.remove(copied.iter().position(|version| version[0] == "mine").unwrap());
    assert_eq!(copied, versions(&source, "data").await);
    assert_eq!(migrate(&server, "cancel copy --yes --wait", 0).await["state"], "cancelled");
}

#[tokio::test]
async fn version_that_the_source_adds_is_not_taken_for_one_that_a_client_removed() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let (source, s3) = (old.s3(), server.s3());
    for bucket in ["data", "plain"] {
        source.make_bucket(bucket).await.ok();
    }
    send(&source, "PUT", "/data", "versioning=", VERSIONING).await;
    let put = async |path: &'static str| {
        let response = source.exchange("PUT", path, "", &[], "source".into()).await.unwrap();
        (path, response.headers().get("x-amz-version-id").map(|id| format!("versionId={}", id.to_str().unwrap())))
    };
    let mut removed = Vec::new();
    for path in ["/data/oldest", "/data/only", "/data/repaired", "/plain/deleted"] {
        removed.push(put(path).await);
    }
    for path in ["/data/oldest", "/plain/later", "/plain/tagged"] {
        put(path).await;
    }
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    migrate(&server, "start old --yes --wait", 0).await;
    removed.push(put("/data/repaired").await);
    migrate(&server, "verify --repair --wait", 0).await;

    for (path, query) in removed {
        send(&s3, "DELETE", path, &query.unwrap_or_default(), "").await;
    }
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    send(&s3, "PUT", "/plain/tagged", "tagging=", tags).await;
    s3.put("plain", "later", "client".into()).await.ok();
    s3.put("plain", "new", "client".into()).await.ok();
    migrate(&server, "verify --wait", 0).await;

    let before = versions(&s3, "data").await;
    for path in ["/data/oldest", "/data/only", "/plain/deleted", "/plain/later", "/plain/new", "/plain/tagged"] {
        put(path).await;
    }
    assert_eq!(migrate(&server, "verify data --repair --wait", 3).await["different"], 2);
    assert_eq!(migrate(&server, "verify plain --repair --wait", 3).await["different"], 4);
    assert_eq!(versions(&s3, "data").await, before);
    assert_refused(&server, "migrate finish data", "resolved by hand");

    // The source writes `new` after the client did, but the copy of the source's version is inserted as the older one.
    s3.put("data", "new", "client".into()).await.ok();
    migrate(&server, "verify data --wait", 3).await;
    put("/data/new").await;
    assert_eq!(migrate(&server, "verify data --repair --wait", 3).await["different"], 3);
}

#[tokio::test]
async fn only_an_object_that_was_replaced_before_its_copy_is_assumed_older() {
    let home = tempfile::tempdir().unwrap();
    let tree = home.path().join("tree");
    std::fs::create_dir_all(tree.join("data")).unwrap();
    let backdate = |key| std::fs::File::create(tree.join("data").join(key)).unwrap().set_modified(UNIX_EPOCH).unwrap();
    backdate("copied");
    let options = ["--import-dir", tree.to_str().unwrap(), "--import-reserve-percent", "0"];
    let server = Launch::server(CAIRN, &home.path().join("state"), &[home.path().join("drive")]).args(&options).start();
    assert_eq!(cli(&server, &format!("target add old files {}", tree.display())).await.1, 0);
    migrate(&server, "start old --yes --wait", 0).await;
    for key in ["copied", "late", "new"] {
        server.s3().put("data", key, "client".into()).await.ok();
    }
    backdate("late");
    let finished = migrate(&server, "finish data --wait", 0).await;
    assert_eq!([&finished["changed"], &finished["assumed"]], [3, 1]);
    let (report, code) = server.cli_async(&["migrate", "report", "data"]).await;
    assert!(code == 0 && report.contains("assumed   late"), "{report}");
}

#[tokio::test]
async fn removed_import_is_recognized_by_its_encrypted_etag() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let (source, s3) = (old.s3(), server.s3());
    source.make_bucket("data").await.ok();
    source.request("PUT", "/data/key", "", &[("x-amz-server-side-encryption", "AES256")], "data".into()).await.ok();
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    migrate(&server, "start old --yes --wait", 0).await;
    let copy = s3.exchange("HEAD", "/data/key", "", &[], Bytes::new()).await.unwrap();
    assert_eq!(copy.headers()["x-amz-server-side-encryption"], "AES256");
    s3.delete("data", "key").await.ok();
    let verified = migrate(&server, "verify --wait", 0).await;
    assert_eq!([&verified["changed"], &verified["assumed"]], [1, 0]);
}

#[tokio::test]
async fn bucket_that_blocks_customer_keys_still_does_after_its_migration() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let blocked = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>";
    let kms =
        "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm></ApplyServerSideEncryptionByDefault>";
    let buckets = [("plain", "", None), ("encrypted", kms, Some("AES256"))];
    for (bucket, default, _) in buckets {
        old.s3().make_bucket(bucket).await.ok();
        let rule = format!(
            "<ServerSideEncryptionConfiguration><Rule>{default}{blocked}</Rule></ServerSideEncryptionConfiguration>"
        );
        send(&old.s3(), "PUT", &format!("/{bucket}"), "encryption=", rule).await;
    }
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    migrate(&server, "start old --yes --wait", 0).await;
    for (bucket, _, algorithm) in buckets {
        let copied = send(&server.s3(), "GET", &format!("/{bucket}"), "encryption=", "").await;
        assert_eq!(copied.text("Rule/BlockedEncryptionTypes/EncryptionType"), Some("SSE-C"), "{bucket}");
        assert_eq!(copied.text("Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm"), algorithm, "{bucket}");
    }
}

#[tokio::test]
async fn plan_names_the_tags_and_locks_that_the_source_withholds() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let source = old.s3();
    source.request("PUT", "/data", "", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await.ok();
    source.put("data", "key", "data".into()).await.ok();
    let user = serde_json::from_value(cli(&old, "user add reader --policy AmazonS3FullAccess").await.0).unwrap();
    set_source(&server, old.endpoint(), user, None).await;
    let denied = async || server.cli_async(&["migrate", "plan", "old"]).await.0.matches("key may not read").count();
    assert_eq!(denied().await, 0);
    let actions = ["s3:GetObjectVersionTagging", "s3:GetObjectRetention", "s3:GetObjectLegalHold"];
    let statement = json!({"Effect": "Deny", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::data/*"});
    send(&source, "PUT", "/data", "policy=", json!({"Statement": statement}).to_string()).await;
    assert_eq!(denied().await, 3);
}

#[tokio::test]
async fn request_with_a_version_id_imports_its_key_or_gets_503() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let (source, s3) = (old.s3(), server.s3());
    source.make_bucket("data").await.ok();
    send(&source, "PUT", "/data", "versioning=", VERSIONING).await;
    let put = async |path, headers: &[(&str, &str)], body: &'static str| {
        let response = source.exchange("PUT", path, "", headers, body.into()).await.unwrap();
        format!("versionId={}", response.headers()["x-amz-version-id"].to_str().unwrap())
    };
    put("/data/whole", &[], "first").await;
    put("/data/whole", &[], "second").await;
    let third = put("/data/whole", &[], "third").await;
    put("/data/broken", &[], "oldest").await;
    let unreadable = put("/data/broken", &CUSTOMER_KEY, "unreadable").await;
    let newest = put("/data/broken", &[], "newest").await;
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    assert_eq!(cli(&server, "jobs pause migration").await.1, 0);
    cli(&server, "migrate start old --yes").await;
    let request = async |method, path, query| s3.request(method, path, query, &[], Bytes::new()).await;

    request("DELETE", "/data/whole", &third).await.ok();
    assert_eq!(request("GET", "/data/whole", &third).await.status(), Some(404));
    assert_eq!(s3.get("data", "whole").await.ok(), "second");

    assert_eq!(request("GET", "/data/broken", &newest).await.ok(), "newest");
    assert_eq!(request("GET", "/data/broken", &unreadable).await.status(), Some(503));
    assert_eq!(request("DELETE", "/data/broken", &newest).await.status(), Some(503));
    old.kill();
    assert_eq!(request("GET", "/data/broken", &newest).await.ok(), "newest");
    let id = newest.trim_start_matches("versionId=");
    assert_eq!(cli(&server, &format!("placement explain data/broken --version {id}")).await.0["object"]["version"], id);
}

#[tokio::test]
async fn finish_verifies_again_unless_it_is_forced() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    old.s3().make_bucket("data").await.ok();
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    assert_refused(&server, "migrate plan old absent", "has no bucket absent");
    migrate(&server, "start old data --yes --wait", 0).await;
    old.s3().put("data", "late", "late".into()).await.ok();
    server.s3().post_admin("migrations/control", &json!({"bucket": "data", "action": "finish"})).await;
    assert_eq!(migrate(&server, "status data --wait", 3).await["missing"], 1, "the server verifies, not only the CLI");
    let repaired = migrate(&server, "verify data --repair --wait", 0).await;
    assert_eq!(repaired["state"], "verified", "a finish that has found differences is not resumed");
    old.s3().put("data", "later", "later".into()).await.ok();
    assert_refused(&server, "migrate finish data", "1 missing");
    old.stop();
    assert_refused(&server, "migrate finish data", "cannot verify data");

    // With a new cluster secret, the settings of the target cannot be decrypted.
    let (launch, _) = server.stop();
    for file in ["cluster.json", "credentials.json"] {
        std::fs::remove_file(home.path().join("new").join(file)).unwrap();
    }
    let server = launch.start();
    assert_refused(&server, "target test old", "cannot be decrypted");
    assert_eq!(migrate(&server, "finish data --force --wait", 0).await["state"], "finished");
}

#[tokio::test]
async fn denied_and_throttled_requests_do_not_reach_the_source() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    old.s3().make_bucket("data").await.ok();
    old.s3().put("data", "a", vec![0; 1 << 20].into()).await.ok();
    // At this rate the job never gets past the first key.
    set_source(&server, old.endpoint(), old.credentials(), Some(1)).await;
    migrate(&server, "start old data --yes", 0).await;
    let condition = json!({"StringEquals": {"s3:ExistingObjectTag/public": "yes"}});
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::data/public/*", "Condition": condition});
    send(&server.s3(), "PUT", "/data", "policy=", json!({"Statement": statement}).to_string()).await;
    // From now on, a request that reaches the source gets ServiceUnavailable.
    old.kill();
    let error_code = async |key: &str| {
        let url = format!("{}/data/{key}", server.endpoint());
        let response = cairn_harness::s3::unsigned("GET", &url, Bytes::new()).await;
        ["AccessDenied", "SlowDown", "ServiceUnavailable"]
            .into_iter()
            .find(|code| format!("{response:?}").contains(code))
    };
    assert_eq!(error_code("private").await, Some("AccessDenied"));
    assert_eq!(cli(&server, "limit set --bucket data --requests 1").await.1, 0);
    let codes = futures::future::join_all(["public/b"; 32].map(&error_code)).await;
    assert!(codes.contains(&Some("SlowDown")) && codes.contains(&Some("ServiceUnavailable")), "{codes:?}");
}

#[tokio::test]
async fn moments_during_a_migration_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let [old, server] = ["old", "new"].map(|name| Launch::dev(CAIRN, &home.path().join(name)).start());
    let s3 = server.s3();
    old.s3().make_bucket("data").await.ok();
    s3.make_bucket("data").await.ok();
    assert_eq!(cli(&server, "bucket history data --window 1d").await.1, 0);
    set_source(&server, old.endpoint(), old.credentials(), None).await;
    migrate(&server, "start old data --yes --wait", 0).await;
    old.s3().put("data", "late", "not copied yet".into()).await.ok();
    s3.put("data", "own", "written here".into()).await.ok();
    let consumers = s3.request("GET", "/.cairn/v1/consumers", "", &[], Bytes::new()).await.ok();
    let during = format!("i{}", serde_json::from_slice::<Value>(&consumers).unwrap()["index"]);
    assert_refused(&server, "snapshot create data early", "cairn migrate finish");
    migrate(&server, "verify data --repair --wait", 0).await;
    migrate(&server, "finish data --wait", 0).await;

    for command in [
        "bucket rewind data --yes --to",
        "bucket fork data copy --at",
        "snapshot create data early --at",
        "bucket diff data",
    ] {
        assert_refused(&server, &format!("{command} {during}"), "or a later moment");
    }
    let alias = format!("data--{during}-s3alias");
    assert_eq!(s3.get(&alias, "own").await.ok(), "written here");
    assert_eq!([s3.get(&alias, "late").await.status(), s3.get(&alias, "").await.status()], [Some(400); 2]);

    // Take a snapshot at a time whose latest change is an object that the migration imported.
    let now = cairn_metadata::query::Moment::Time(cairn_core::clock::SystemClock::start().wall());
    assert_eq!(cli(&server, &format!("snapshot create data complete --at {now}")).await.1, 0);
    s3.delete("data", "late").await.ok();
    assert_eq!(cli(&server, "bucket rewind data --to complete --yes --wait").await.1, 0);
    s3.get("data", "late").await.ok();
}

#[tokio::test]
async fn all_buckets_are_planned_started_and_finished_together() {
    let Some(minio) = Minio::start() else { return };
    let home = tempfile::tempdir().unwrap();
    for bucket in ["one", "two"] {
        minio.s3().make_bucket(bucket).await.ok();
    }
    let quota = json!({"quota": 1 << 30, "size": 1 << 30, "quotatype": "hard"}).to_string();
    send(&minio.s3(), "PUT", "/minio/admin/v3/set-bucket-quota", "bucket=two", quota).await;
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let mut target = json!({"name": "old", "kind": "s3", "url": minio.endpoint(), "user": Minio::ACCESS_KEY, "secret": Minio::SECRET_KEY});
    target["buckets"] = json!(["one", "two"]);
    server.s3().post_admin("targets", &target).await;

    let (plan, _) = server.cli_async(&["migrate", "plan", "old"]).await;
    for once in ["MinIO hides", "the quota", "the quota of 1.0 GiB"] {
        assert_eq!(plan.matches(once).count(), 1, "{once}: {plan}");
    }

    // A refused start removes the destination bucket only if the command itself created that bucket.
    server.s3().make_bucket("existing").await.ok();
    for (bucket, code) in [("fresh", 1), ("existing", 0)] {
        assert_refused(&server, &format!("migrate start old one={bucket} --yes"), "may not use the target");
        assert_eq!(cli(&server, &format!("bucket show {bucket}")).await.1, code, "{bucket}");
    }

    migrate(&server, "start old --yes --wait", 0).await;
    assert_refused(&server, "bucket rm one --yes", "being migrated");
    assert_refused(&server, "migrate finish", "--yes");
    for command in ["cancel", "finish --force", "verify --repair --delete"] {
        assert_refused(&server, &format!("migrate {command} --yes"), "name the buckets");
    }
    let (finished, _) = cli(&server, "migrate finish --yes --wait").await;
    assert!((0..2).all(|index| finished[index]["state"] == "finished"), "{finished}");
    assert_refused(&server, "migrate finish --yes", "no migration is in progress");
    let remedy = plan.split('`').find_map(|it| it.strip_prefix("cairn ")).unwrap();
    assert_eq!(cli(&server, remedy).await.0["bytes"], 1 << 30);
}
