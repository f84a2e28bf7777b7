//! A real MinIO is migrated while its clients already use Cairn.

mod identities;

use std::cell::Cell;
use std::collections::BTreeMap;

use base64::Engine as _;
use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{Minio, Response, S3, Server};
use cairn_s3_client::ESCAPED;
use cairn_s3_client::xml::Element;
use md5::{Digest as _, Md5};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use self::identities::client;
use crate::CAIRN;
use crate::migration::listed_second;

const ODD_KEYS: [&str; 7] = ["a b", "a+b", "a%2Fb", "q?x=1&y#z", "<&>\"'", "ünï/çødé 🪨", "folder/"];

/// The objects that `plain` should have.
type Model = BTreeMap<String, Bytes>;

/// `request` has the form `GET /bucket/key query`. Only the query must be percent-encoded.
async fn send(s3: &S3, request: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Response {
    let (mut words, body) = (request.split(' '), body.into());
    let [method, path, query] = [(); 3].map(|()| words.next().unwrap_or_default());
    // MinIO requires `Content-MD5` for configurations and locked objects.
    let digest = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body));
    let digest = (method == "PUT" && !body.is_empty()).then_some(("content-md5", digest.as_str()));
    s3.request(method, path, query, &Vec::from_iter(headers.iter().copied().chain(digest)), body).await
}

async fn status(s3: &S3, request: &str, headers: &[(&str, &str)]) -> u16 {
    send(s3, request, headers, "").await.status().unwrap()
}

async fn document(s3: &S3, request: &str) -> Element {
    Element::parse(&send(s3, request, &[], "").await.ok()).unwrap()
}

async fn cli(server: &Server, command: &str) -> (Value, i32) {
    let (text, code) = server.cli_async(&Vec::from_iter(command.split_whitespace().chain(["--json"]))).await;
    (serde_json::from_str(&text).unwrap_or(text.into()), code)
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string().replace('/', "%2F")
}

fn name(entry: &Element, field: &str) -> String {
    percent_decode_str(&entry.text(field).unwrap().replace('+', " ")).decode_utf8().unwrap().into_owned()
}

/// Compares all pages of both versions of ListObjects with the model.
async fn check_listings(s3: &S3, model: &Model, page_size: usize) {
    for (delimiter, is_v2) in [("", false), ("", true), ("/", false), ("/", true)] {
        let rolled_up =
            |key: &String| key[..key.find('/').filter(|_| delimiter == "/").map_or(key.len(), |at| at + 1)].to_owned();
        let (mut expected, mut listed) = (Vec::from_iter(model.keys().map(rolled_up)), Vec::new());
        expected.dedup();
        let (common, mut next) = (format!("delimiter={}&encoding-type=url", escape(delimiter)), String::new());
        loop {
            let query = match is_v2 {
                true => format!("continuation-token={next}&{common}&list-type=2&max-keys={page_size}"),
                false => format!("{common}&marker={next}&max-keys={page_size}"),
            };
            let page = document(s3, &format!("GET /plain {query}")).await;
            let prefixes = page.all("CommonPrefixes").map(|entry| name(entry, "Prefix"));
            let mut names = Vec::from_iter(page.all("Contents").map(|entry| name(entry, "Key")).chain(prefixes));
            names.sort();
            listed.extend_from_slice(&names);
            if page.text("IsTruncated") == Some("false") {
                break;
            }
            assert_eq!(names.len(), page_size, "{query}");
            next = escape(page.text("NextContinuationToken").unwrap_or(&names[page_size - 1]));
        }
        assert_eq!(listed, expected, "delimiter {delimiter:?}, V2: {is_v2}");
    }
}

async fn check_objects(s3: &S3, model: &Model) {
    for (key, bytes) in model {
        assert!(s3.get("plain", key).await.ok() == bytes, "{key}");
    }
}

/// Every version of the locked bucket: what a listing shows, and its content, tags and lock.
async fn history(s3: &S3) -> Vec<Vec<String>> {
    let (listing, mut versions) = (document(s3, "GET /locked encoding-type=url&versions=").await, Vec::new());
    for entry in listing.children.iter().filter(|it| matches!(&*it.name, "Version" | "DeleteMarker")) {
        let (key, id) = (name(entry, "Key"), entry.text("VersionId").unwrap());
        let mut facts = vec![key.clone(), listed_second(entry).to_owned(), entry.name.clone(), id.to_owned()];
        if entry.name == "Version" {
            facts.extend(["IsLatest", "ETag", "Size"].map(|field| entry.text(field).unwrap().to_owned()));
            let get = async |query| {
                s3.request("GET", &format!("/locked/{key}"), &format!("{query}versionId={id}"), &[], "".into()).await
            };
            facts.push(hex::encode(Md5::digest(get("").await.ok())));
            for (query, path) in
                [("tagging=&", "TagSet/Tag/Value"), ("legal-hold=&", "Status"), ("retention=&", "Mode")]
            {
                let Response::Received(_, body) = get(query).await else { panic!("no response") };
                facts.push(Element::parse(&body).unwrap().text(path).unwrap_or_default().to_owned());
            }
        }
        versions.push(facts);
    }
    versions.sort();
    versions
}

/// Fills the buckets `plain` and `locked`. Returns the objects of the first, and the bytes of `locked/multipart`.
async fn fill(s3: &S3) -> (Model, Bytes) {
    s3.make_bucket("plain").await.ok();
    let numbered = (0..40).map(|number| format!("many/{number:02}"));
    let named = ["dir/a", "dir/b", "gone/a", "gone/b", "pub/a", "secret", "taken", "tagged", "original", "old", "zeta"];
    let keys = named.into_iter().chain(ODD_KEYS).map(str::to_owned).chain(numbered);
    let content = |key: &str| if key.ends_with('/') { Bytes::new() } else { format!("source of {key}").into() };
    let model = Model::from_iter(keys.map(|key| (key.clone(), content(&key))));
    for (key, bytes) in &model {
        let tags = [("x-amz-tagging", if key == "secret" { "secret=yes" } else { "secret=no" })];
        s3.request("PUT", &format!("/plain/{key}"), "", &tags, bytes.clone()).await.ok();
    }
    let statement =
        json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::plain/pub/*"});
    send(s3, "PUT /plain policy=", &[], json!({"Version": "2012-10-17", "Statement": [statement]}).to_string())
        .await
        .ok();
    let rule = "<ID>logs</ID><Status>Enabled</Status><Filter><Prefix>logs/</Prefix></Filter><Expiration><Days>30</Days></Expiration>";
    send(
        s3,
        "PUT /plain lifecycle=",
        &[],
        format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"),
    )
    .await
    .ok();

    send(s3, "PUT /locked", &[("x-amz-bucket-object-lock-enabled", "true")], "").await.ok();
    for (number, key) in ["versions", "deleted", "versions", "versions"].iter().chain(&ODD_KEYS[..6]).enumerate() {
        s3.put("locked", key, format!("{key} {number}").into()).await.ok();
    }
    s3.delete("locked", "deleted").await.ok();
    let lock = [
        ("x-amz-object-lock-legal-hold", "ON"),
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00Z"),
        ("x-amz-tagging", "case=44"),
    ];
    send(s3, "PUT /locked/evidence", &lock, "evidence").await.ok();
    let large = Bytes::from_iter((0..(5 << 20) + 1000_u32).map(|at| (at % 251) as u8));
    let upload = document(s3, "POST /locked/multipart uploads=").await.text("UploadId").unwrap().to_owned();
    let mut parts = String::new();
    for (number, part) in (1..).zip(large.chunks(5 << 20)) {
        send(s3, &format!("PUT /locked/multipart partNumber={number}&uploadId={upload}"), &[], part.to_vec())
            .await
            .ok();
        parts +=
            &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", hex::encode(Md5::digest(part)));
    }
    let complete = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    send(s3, &format!("POST /locked/multipart uploadId={upload}"), &[], complete).await.ok();
    let retention = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
    let lock = format!(
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{retention}</ObjectLockConfiguration>"
    );
    send(s3, "PUT /locked object-lock=", &[], lock).await.ok();
    (model, large)
}

async fn check_reads(alice: &S3, large: &Bytes) {
    assert!(alice.get("locked", "multipart").await.ok() == large);
    assert!(send(alice, "GET /locked/multipart partNumber=2", &[], "").await.ok() == large[5 << 20..]);
    assert_eq!(send(alice, "GET /plain/zeta", &[("range", "bytes=-4")], "").await.ok(), "zeta");
    let etag = hex::encode(Md5::digest("source of zeta"));
    assert_eq!(status(alice, "GET /plain/zeta", &[("if-none-match", &etag)]).await, 304);
    assert_eq!(status(alice, "GET /plain/zeta", &[("if-match", "\"other\"")]).await, 412);
    assert_eq!(status(alice, "GET /plain/zeta", &[("range", "bytes=99-")]).await, 416);
    // Cairn must return 404, although MinIO refuses some of these keys and treats `/zeta` as `zeta`.
    for absent in ["/plain/absent", "/locked/deleted", "/plain//zeta", "/plain/dir//a", "/plain/dir/../zeta"] {
        assert_eq!(status(alice, &format!("HEAD {absent}"), &[]).await, 404, "{absent}");
    }
}

/// Checks that the source's version ids are usable even before the migration has copied their key.
async fn check_version_ids(alice: &S3, source: &S3) {
    let listing = document(source, "GET /locked prefix=versions&versions=").await;
    let ids = Vec::from_iter(listing.all("Version").map(|entry| entry.text("VersionId").unwrap()));
    let head = alice.exchange("HEAD", "/locked/versions", "", &[], Bytes::new()).await.unwrap();
    assert_eq!(head.headers()["x-amz-version-id"], ids[0]);
    assert_eq!(send(alice, &format!("GET /locked/versions versionId={}", ids[2]), &[], "").await.ok(), "versions 0");
    assert_eq!(status(alice, &format!("GET /locked/deleted versionId={}", ids[2]), &[]).await, 404);
}

async fn check_authorization(endpoint: &str) {
    for (user, request, expected) in [
        ("bob", "GET /plain/zeta", 200),
        ("bob", "GET /plain/secret", 403),
        ("bob", "GET /plain/dir/a", 403),
        ("bob", "GET /plain/absent", 404),
        ("bob", "GET /locked/evidence", 403),
        ("carol", "GET /plain/zeta", 403),
        ("carol", "GET /plain/absent", 404),
    ] {
        assert_eq!(status(&client(endpoint, user), request, &[]).await, expected, "{user} {request}");
    }
    for (key, expected) in [("pub/a", 200), ("pub/absent", 403), ("zeta", 403)] {
        let response = cairn_harness::s3::unsigned("GET", &format!("{endpoint}/plain/{key}"), Bytes::new()).await;
        assert_eq!(response.status(), Some(expected), "{key}");
    }
}

/// Sends requests whose results depend on objects that have not yet been copied from the source.
async fn change_pending_keys(alice: &S3, root: &S3, model: &mut Model) {
    assert_eq!(status(alice, "PUT /plain/taken", &[("if-none-match", "*")]).await, 412);
    // This refused PUT imports the key's newest version, whose timestamp is later compared with the source's.
    assert_eq!(status(alice, "PUT /locked/q?x=1&y#z", &[("if-none-match", "*")]).await, 412);
    assert_eq!(status(alice, "PUT /plain/a//fresh", &[("if-none-match", "*")]).await, 200);
    assert_eq!(document(alice, "GET /plain/tagged tagging=").await.text("TagSet/Tag/Value"), Some("no"));
    send(alice, "PUT /plain/copy", &[("x-amz-copy-source", "plain/original")], "").await.ok();
    assert_eq!(status(alice, "PUT /plain/copy", &[("x-amz-copy-source", "plain//zeta")]).await, 404);
    send(alice, "PUT /plain/new renameObject=", &[("x-amz-rename-source", "old")], "").await.ok();
    let commit = json!({"members": [{"op": "copy", "key": "committed", "source": "many/39"}]}).to_string();
    send(root, "POST /plain cairn-commit=", &[], commit).await.ok();
    let renamed = model.remove("old").unwrap();
    let copies = [("copy", model["original"].clone()), ("committed", model["many/39"].clone()), ("new", renamed)];
    model.extend(copies.into_iter().chain([("a//fresh", Bytes::new())]).map(|(key, bytes)| (key.to_owned(), bytes)));
    let many = (0..20).map(|number| format!("many/{number:02}"));
    for key in ["gone/a", "gone/b", "dir/b"].map(str::to_owned).into_iter().chain(many) {
        alice.delete("plain", &key).await.ok();
        assert_eq!(alice.get("plain", &key).await.status(), Some(404));
        model.remove(&key);
    }
}

/// Writes, deletes and checks keys until the migration is verified.
async fn keep_writing(alice: &S3, model: &mut Model, is_verified: &Cell<bool>) {
    for round in (0..).take_while(|_| !is_verified.get()) {
        let (key, bytes) = (format!("many/{:02}", 15 + round * 7 % 20), Bytes::from(format!("round {round}")));
        if round % 3 == 0 {
            alice.delete("plain", &key).await.ok();
            model.remove(&key);
        } else {
            alice.put("plain", &key, bytes.clone()).await.ok();
            model.insert(key, bytes);
        }
        check_listings(alice, model, 11).await;
        check_objects(alice, model).await;
    }
}

#[tokio::test]
async fn minio_is_migrated_while_its_clients_use_cairn() {
    let (Some(mut minio), home) = (identities::minio(), tempfile::tempdir().unwrap()) else { return };
    let (mut model, large) = fill(&minio.s3()).await;
    let archive = identities::export_three_users(&minio, home.path(), "");
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let run = async |command: &str| {
        let (printed, code) = cli(&server, command).await;
        assert_eq!(code, 0, "{command}: {printed}");
        printed
    };
    let secret = home.path().join("secret");
    std::fs::write(&secret, Minio::SECRET_KEY).unwrap();
    let target = format!(
        "target add old s3 {} --user {} --secret-file {}",
        minio.endpoint(),
        Minio::ACCESS_KEY,
        secret.display()
    );
    run(&format!("migrate iam {} --yes", archive.display())).await;
    // At this rate the job copies almost nothing, so the requests below depend on the source.
    run(&format!("{target} --bandwidth 1")).await;
    run("migrate start old --yes").await;

    let alice = client(server.endpoint(), "alice");
    assert_eq!(document(&alice, "GET /plain lifecycle=").await.text("Rule/ID"), Some("logs"));
    assert_eq!(document(&alice, "GET /locked object-lock=").await.text("Rule/DefaultRetention/Days"), Some("1"));
    check_objects(&alice, &model).await;
    check_listings(&alice, &model, 1000).await;
    check_reads(&alice, &large).await;
    check_authorization(server.endpoint()).await;
    check_version_ids(&alice, &minio.s3()).await;
    change_pending_keys(&alice, &server.s3(), &mut model).await;
    check_listings(&alice, &model, 2).await;

    minio.kill();
    let unavailable =
        ["GET /plain/zeta", "GET /plain/zzz", "GET /plain", "GET /plain versions="].map(|it| status(&alice, it, &[]));
    assert_eq!(futures::future::join_all(unavailable).await, [503; 4]);
    assert_eq!(status(&client(server.endpoint(), "carol"), "GET /locked/multipart", &[]).await, 403);
    assert_eq!(status(&alice, "GET /plain/copy", &[]).await, 200);
    assert_eq!(status(&alice, "DELETE /plain/a//fresh", &[]).await, 204);
    model.remove("a//fresh");
    minio.restart();

    let is_verified = Cell::new(false);
    let job = async {
        run(&format!("{target} --replace")).await;
        run("migrate status --wait").await;
        is_verified.set(true);
    };
    tokio::join!(job, keep_writing(&alice, &mut model, &is_verified));
    check_reads(&alice, &large).await;
    check_authorization(server.endpoint()).await;
    let versions = history(&minio.s3()).await;
    assert_eq!((versions.len(), history(&alice).await), (13, versions));

    minio.s3().put("plain", "zeta", "planted".into()).await.ok();
    assert_eq!(cli(&server, "migrate verify plain --wait").await.1, 3);
    let report = cli(&server, "migrate report plain").await.0;
    let differences =
        Vec::from_iter(report["findings"].as_array().unwrap().iter().filter(|it| it["kind"] != "assumed"));
    assert_eq!(differences, [&json!({"key": "zeta", "kind": "different", "reason": null})], "{report}");
    run("migrate verify plain --repair --wait").await;
    model.insert("zeta".to_owned(), "planted".into());
    run("migrate finish plain --wait").await;
    minio.kill();
    check_objects(&alice, &model).await;
    check_listings(&alice, &model, 1000).await;
}
