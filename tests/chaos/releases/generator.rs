//! Writes the archive of the current release: `CAIRN_RELEASE=write cargo verify -p cairn --test chaos releases::generator`.
//! `CAIRN_LONG=1` checks that the generator works, and keeps nothing.
//!
//! When a release can store something new, add it here. Keep the archive small: ciphertext cannot be compressed.

mod version_11;
mod version_12;
mod version_13;

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use cairn_harness::object_mix::MASTER_KEYS;
use cairn_harness::{Server, webhook};
use serde_json::{Value, json};

use super::{
    Exchange, Expected, archive_dir, check_all, cli, hash, launch, read_audit_and_write, restore_and_read, run,
};

const ARCHIVE_BYTES_MAX: usize = 600_000;

const CUSTOMER_KEY: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="),
    ("x-amz-server-side-encryption-customer-key-md5", "tP/LI3N87DFaSk0aoqYgzg=="),
];

/// The subresource, root element and content of each bucket configuration. None of their rules matches an archived object.
const CONFIGURATIONS: [(&str, &str, &str); 5] = [
    ("tagging", "Tagging", "<TagSet><Tag><Key>team</Key><Value>storage</Value></Tag></TagSet>"),
    (
        "cors",
        "CORSConfiguration",
        "<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>",
    ),
    ("website", "WebsiteConfiguration", "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"),
    (
        "lifecycle",
        "LifecycleConfiguration",
        "<Rule><Expiration><Days>3</Days></Expiration><Filter><Prefix>tmp/</Prefix></Filter><ID>old</ID><Status>Enabled</Status></Rule>",
    ),
    (
        "notification",
        "NotificationConfiguration",
        "<QueueConfiguration><Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>prefix</Name><Value>tmp/</Value>\
         </FilterRule></S3Key></Filter><Id>new</Id><Queue>arn:cairn:sqs::hooks:queue</Queue></QueueConfiguration>",
    ),
];

/// Returns compressible bytes with a period of 61, so that a chunk or a block read from the wrong offset differs.
pub fn contents(seed: u8, length: usize) -> Bytes {
    (0..length).map(|at| (at % 61) as u8 ^ seed).collect()
}

fn exchange(method: &str, target: &str, status: u16, contains: &[&str]) -> Exchange {
    let contains = contains.iter().map(|part| (*part).to_owned()).collect();
    Exchange { method: method.to_owned(), target: target.to_owned(), status, contains, ..Exchange::default() }
}

fn get(target: &str, body: &[u8]) -> Exchange {
    Exchange { hash: Some(hash(body)), ..exchange("GET", target, 200, &[]) }
}

fn with_headers(exchange: Exchange, headers: &[(&str, &str)]) -> Exchange {
    Exchange { headers: headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(), ..exchange }
}

fn header<'a>(response: &'a http::Response<Bytes>, name: &str) -> &'a str {
    response.headers()[name].to_str().unwrap()
}

struct Writer<'a> {
    server: &'a Server,
    expected: Expected,
}

impl Writer<'_> {
    async fn send(&self, method: &str, target: &str, headers: &[(&str, &str)], body: Bytes) -> http::Response<Bytes> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let response = self.server.s3().exchange(method, path, query, headers, body).await.unwrap();
        assert!(response.status().is_success(), "{method} {target}: {response:?}");
        response
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&cli(self.server, &format!("{line} --json")).await).unwrap()
    }

    /// Stores an object, and records its bytes, ETag and these headers as an expected read. Returns the version's path and query.
    async fn object(&mut self, path: &str, size: usize, headers: &[(&str, &str)]) -> String {
        let body = contents(self.expected.reads.len() as u8, size);
        let response = self.send("PUT", path, headers, body.clone()).await;
        let version = response.headers().get("x-amz-version-id").map(|id| id.to_str().unwrap());
        let target = version.map_or(path.to_owned(), |id| format!("{path}?versionId={id}"));
        let (secret, echoed) = if headers == CUSTOMER_KEY { (headers, &[][..]) } else { (&[][..], headers) };
        let echoed = echoed.iter().copied().chain([("etag", header(&response, "etag"))]);
        let contains = echoed.map(|(name, value)| format!("{name}: {value}")).collect();
        self.expected.reads.push(with_headers(Exchange { contains, ..get(&target, &body) }, secret));
        target
    }

    /// Uploads the parts of a multipart upload. Returns the request that completes it, and the expected read of the object.
    async fn upload(&self, path: &str, sizes: &[usize]) -> (Exchange, Exchange) {
        let created = self.send("POST", &format!("{path}?uploads="), &[], Bytes::new()).await;
        let id = str::from_utf8(created.body()).unwrap().split(['<', '>']).skip_while(|it| *it != "UploadId").nth(1);
        let (id, mut parts, mut whole) = (id.unwrap(), String::new(), Vec::new());
        for (size, number) in sizes.iter().zip(1..) {
            let body = contents(number, *size);
            whole.extend_from_slice(&body);
            let response = self.send("PUT", &format!("{path}?partNumber={number}&uploadId={id}"), &[], body).await;
            parts +=
                &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", header(&response, "etag"));
        }
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        (Exchange { body, ..exchange("POST", &format!("{path}?uploadId={id}"), 200, &[]) }, get(path, &whole))
    }

    async fn objects(&mut self) {
        cli(self.server, "profile add LOCAL 4+2+2").await;
        self.send("PUT", "/objects", &[], Bytes::new()).await;
        self.object("/objects/empty", 0, &[]).await;
        self.object("/objects/inline", 100, &[("content-type", "text/plain"), ("x-amz-meta-color", "red")]).await;
        self.object("/objects/packed", 200_000, &[]).await;
        self.object("/objects/local-groups", 300_000, &[("x-amz-storage-class", "LOCAL")]).await;
        self.object("/objects/sse-s3", 66_000, &[("x-amz-server-side-encryption", "AES256")]).await;
        self.object("/objects/sse-kms", 500, &[("x-amz-server-side-encryption", "aws:kms")]).await;
        self.object("/objects/sse-c", 500, &CUSTOMER_KEY).await;
        self.object("/objects/large", 1_500_000, &[]).await;
        let copy = Exchange { target: "/objects/copy".into(), ..self.expected.reads.last().unwrap().clone() };
        let tags = [("x-amz-tagging-directive", "REPLACE"), ("x-amz-tagging", "kind=copy")];
        self.send("PUT", &copy.target, &[("x-amz-copy-source", "objects/large"), tags[0], tags[1]], Bytes::new()).await;
        let (complete, multipart) = self.upload("/objects/multipart", &[5 << 20, 1000]).await;
        complete.check(self.server).await;
        let (complete, pending) = self.upload("/objects/pending", &[70_000]).await;
        self.expected.writes.extend([complete, pending, exchange("DELETE", "/objects/large", 204, &[]), copy.clone()]);
        self.expected.reads.extend([
            copy,
            multipart,
            get("/objects/multipart?partNumber=2", &contents(2, 1000)).partial(),
            exchange("GET", "/objects/copy?tagging=", 200, &["<Key>kind</Key><Value>copy</Value>"]),
            exchange("GET", "/objects?uploads=", 200, &["<Key>pending</Key>"]),
            exchange("GET", "/objects?list-type=2", 200, &["<KeyCount>10</KeyCount>"]),
        ]);
    }

    async fn versions_and_locks(&mut self) {
        self.send("PUT", "/locked", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await;
        let until = ("x-amz-object-lock-retain-until-date", "2999-01-01T00:00:00");
        let retained = self.object("/locked/record", 300, &[]).await;
        let retention = format!("<Mode>COMPLIANCE</Mode><RetainUntilDate>{}Z</RetainUntilDate>", until.1);
        let body = format!("<Retention>{retention}</Retention>").into();
        self.send("PUT", "/locked/record?retention=", &[], body).await;
        let held = self.object("/locked/record", 80_000, &[]).await;
        self.send("PUT", "/locked/record?legal-hold=", &[], "<LegalHold><Status>ON</Status></LegalHold>".into()).await;
        self.send("DELETE", "/locked/record", &[], Bytes::new()).await;
        self.expected.reads.extend([
            exchange("GET", "/locked/record", 404, &["x-amz-delete-marker: true"]),
            exchange("HEAD", &retained, 200, &[&format!("{}: {}", until.0, until.1)]),
            exchange("DELETE", &retained, 403, &[]),
            exchange("DELETE", &held, 403, &[]),
        ]);
    }

    /// The expected reads of past states use only snapshots, because other history expires with the window.
    async fn history(&mut self) {
        self.send("PUT", "/past", &[], Bytes::new()).await;
        cli(self.server, "bucket history past --window 7d").await;
        let old = [("changed", contents(1, 90_000)), ("deleted", contents(2, 200))];
        for (key, body) in &old {
            self.send("PUT", &format!("/past/{key}"), &[], body.clone()).await;
            self.expected.reads.push(get(&format!("/past--first-s3alias/{key}"), body));
        }
        cli(self.server, "snapshot create past first --protected").await;
        self.object("/past/changed", 400, &[]).await;
        self.send("DELETE", "/past/deleted", &[], Bytes::new()).await;
        cli(self.server, "bucket fork past fork --at first --wait").await;
        self.expected.reads.extend([get("/fork/changed", &old[0].1), exchange("GET", "/past/deleted", 404, &[])]);
    }

    async fn identities_and_configurations(&mut self) {
        let key = async |line| Some(serde_json::from_value(self.json(line).await).unwrap());
        let (reader, tenant) =
            (key("user add reader --bucket objects --access read-only").await, key("account add tenant").await);
        for line in ["group add staff", "group add-user staff reader", "role add deploy --trust-user reader"] {
            cli(self.server, line).await;
        }
        cli(self.server, "limit set --bucket objects --objects 123456").await;
        let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObjectTagging", "Resource": "arn:aws:s3:::objects/packed"});
        self.send("PUT", "/objects?policy=", &[], json!({ "Statement": [deny] }).to_string().into()).await;
        self.expected.reads.extend([
            Exchange { key: reader.clone(), ..exchange("GET", "/objects/inline?tagging=", 200, &[]) },
            Exchange { key: reader.clone(), ..exchange("GET", "/objects/packed?tagging=", 403, &["AccessDenied"]) },
            Exchange { key: reader, ..exchange("DELETE", "/objects/inline", 403, &["AccessDenied"]) },
            Exchange { key: tenant.clone(), ..exchange("GET", "/", 200, &[]) },
            Exchange { key: tenant, ..exchange("GET", "/objects/inline", 403, &["AccessDenied"]) },
            exchange("GET", "/.cairn/v1/identities/show?kind=group&name=staff", 200, &["reader"]),
            exchange("GET", "/.cairn/v1/identities/show?kind=role&name=deploy", 200, &["reader"]),
            exchange("GET", "/.cairn/v1/buckets", 200, &["123456"]),
        ]);
        let url = webhook::serve(|_| webhook::Reply::Status(200));
        let target =
            json!({"name": "hooks", "kind": "webhook", "url": url, "secret": "0123456789abcdef0123456789abcdef"});
        self.server.s3().post_admin("targets", &target).await;
        self.expected.reads.push(exchange("GET", "/.cairn/v1/targets", 200, &[&url]));
        for (resource, root, content) in CONFIGURATIONS {
            let target = format!("/objects?{resource}=");
            self.send("PUT", &target, &[], format!("<{root}>{content}</{root}>").into()).await;
            let values: Vec<_> = content.split('<').filter_map(|tag| Some(tag.split_once('>')?.1)).collect();
            self.expected.reads.push(exchange("GET", &target, 200, &values));
        }
    }

    /// Fills the memtable with inline objects, until it is flushed.
    async fn checkpoint(&self) {
        self.send("PUT", "/filler", &[], Bytes::new()).await;
        for number in 0.. {
            assert!(number < 1000, "there was no checkpoint");
            self.send("PUT", &format!("/filler/{number}"), &[], vec![0; 60_000].into()).await;
            let raft = self.send("GET", "/.cairn/v1/raft", &[], Bytes::new()).await;
            if serde_json::from_slice::<Value>(raft.body()).unwrap()["checkpoint_index"] != 0 {
                return;
            }
        }
    }
}

impl Exchange {
    fn partial(self) -> Self {
        Self { status: 206, ..self }
    }
}

async fn write_server(home: &Path) -> Expected {
    fs::create_dir(home.join("state")).unwrap();
    let keys = File::options().write(true).create_new(true).mode(0o600).open(home.join("state/master.keys"));
    keys.unwrap().write_all(MASTER_KEYS.as_bytes()).unwrap();
    // The smallest memory budget has the smallest memtable.
    let server = launch(home).args(&["--memory", "512MiB", "--backup-interval-seconds", "1"]).start();
    let mut writer = Writer { server: &server, expected: Expected::default() };
    writer.standby().await;
    writer.version_11(home).await;
    cli(&server, &format!("backup enable {0}/backup --no-data --key-file {0}/backup.key", home.display())).await;
    writer.objects().await;
    writer.versions_and_locks().await;
    writer.history().await;
    writer.identities_and_configurations().await;
    writer.version_12().await;
    writer.version_13().await;
    cli(&server, "backup status --wait").await;
    // Disable the backup, so that a server started from the archive does not write to the backup's directory.
    cli(&server, "backup disable --yes").await;
    writer.checkpoint().await;
    // These changes come after the checkpoint, so the archive has them only in the log.
    writer.object("/filler/0", 1000, &[]).await;
    writer.object("/filler/tail", 100_000, &[]).await;
    writer.send("DELETE", "/filler/1", &[], Bytes::new()).await;
    let mut expected = writer.expected;
    expected.reads.extend([exchange("GET", "/filler/1", 404, &[]), get("/filler/2", &[0; 60_000])]);
    cli(&server, "backup status --wait").await;
    check_all(&server, &expected.reads).await;
    server.kill();
    expected
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_of_this_release_is_generated() {
    let keep = std::env::var_os("CAIRN_RELEASE").is_some_and(|value| value == "write");
    if !keep && !crate::long() {
        return;
    }
    let (home, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let expected = write_server(home.path()).await;
    fs::write(home.path().join("expected.json"), serde_json::to_vec_pretty(&expected).unwrap()).unwrap();
    // The copy has holes in place of preallocated space. The metrics history is disposable, and has no frozen format.
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(home.path().join(".")).arg(copy.path()));
    let options =
        "--sparse --sort=name --owner=0 --group=0 --numeric-owner --exclude=metrics-history --exclude=nodes.json";
    let mut tar = Command::new("tar");
    tar.args(options.split(' ')).args(["-cJf", "-", "."]).env("XZ_OPT", "-9").current_dir(copy.path());
    let archive = run(&mut tar);
    restore_and_read(home.path(), &expected).await;
    read_audit_and_write(home.path(), &expected).await;
    if keep {
        // The size varies from run to run, and matters only for an archive that goes into the repository.
        assert!(archive.len() <= ARCHIVE_BYTES_MAX, "the archive has {} bytes", archive.len());
        let path = archive_dir().join(concat!(env!("CARGO_PKG_VERSION"), ".tar.xz"));
        File::create_new(path).expect("the archive of a release is never replaced").write_all(&archive).unwrap();
    }
}
