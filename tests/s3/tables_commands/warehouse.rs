//! A server with the bucket `lake`, whose tables are written with plain REST calls.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::{S3, Server};
use cairn_http_client::{HttpClient, Reach, Trust};
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::xml::Element;
use serde_json::{Value, json};

use crate::{CAIRN, fresh};

pub struct Warehouse {
    pub server: Server,
    pub s3: S3,
    token: String,
    dir: tempfile::TempDir,
}

/// The metadata of each table by its name, and the content of the files that it names.
pub type Tables = BTreeMap<String, (Value, Vec<Bytes>)>;

pub fn key_of(url: &Value) -> &str {
    url.as_str().unwrap().strip_prefix("s3://lake/").unwrap()
}

/// Runs `cairn`. Returns its exit code, and its standard output followed by its standard error.
pub async fn run_at(endpoint: &str, key: &Credentials, line: &str) -> (i32, String) {
    let mut command = tokio::process::Command::new(CAIRN);
    command.args(line.split(' ')).args(["--endpoint", endpoint]).stdin(std::process::Stdio::null()).kill_on_drop(true);
    command.env("CAIRN_ROOT_ACCESS_KEY", &key.access_key).env("CAIRN_ROOT_SECRET_KEY", &key.secret_key);
    let output = command.output().await.unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

impl Warehouse {
    /// Creates the tables in the namespace `sales`. The history window is zero, so only bucket snapshots keep the past.
    pub async fn with_tables(names: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let server = fresh(&dir).start();
        let Credentials { access_key, secret_key } = server.credentials();
        let secret = cairn_s3_client::encode_query_value(&secret_key);
        let form = format!("grant_type=client_credentials&client_id={access_key}&client_secret={secret}");
        let grant =
            unsigned("POST", &format!("{}/_iceberg/v1/oauth/tokens", server.endpoint()), form.into()).await.ok();
        let token = serde_json::from_slice::<Value>(&grant).unwrap()["access_token"].as_str().unwrap().to_owned();
        let lake = Self { s3: server.s3(), server, token, dir };
        lake.s3.make_bucket("lake").await.ok();
        lake.json("bucket history lake --window 0");
        lake.rest("POST", "namespaces", json!({ "namespace": ["sales"] })).await;
        futures::future::join_all(names.iter().map(|name| lake.create(name))).await;
        lake
    }

    pub async fn enable_versioning(&self) {
        let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        self.s3.request("PUT", "/lake", "versioning=", &[], versioning.into()).await.ok();
    }

    pub async fn encrypt_by_default(&self, algorithm: &str) {
        let encryption = format!(
            "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>{algorithm}\
             </SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
        );
        self.s3.request("PUT", "/lake", "encryption=", &[], encryption.into()).await.ok();
    }

    /// Adds a user who is no administrator, and has the permissions that a restore needs.
    pub fn add_restorer(&self, name: &str) -> Credentials {
        let policy = json!({ "Version": "2012-10-17", "Statement": [{
            "Effect": "Allow",
            "Action": ["s3:*", "cairn:Commit", "cairn:GetHistory", "cairn:ReadHistory", "cairn:CreateSnapshot"],
            "Resource": ["arn:aws:s3:::lake", "arn:aws:s3:::lake/*"],
        }] });
        let file = self.dir.path().join("policy.json");
        std::fs::write(&file, policy.to_string()).unwrap();
        assert_eq!(self.server.cli(&["policy", "add", name, file.to_str().unwrap()]).1, 0);
        self.json(&format!("user add {name} --policy {name} --no-key"));
        serde_json::from_value(self.json(&format!("key add {name}"))).unwrap()
    }

    /// The result of a command that succeeds.
    pub fn json(&self, line: &str) -> Value {
        let (output, code) = self.server.cli(&Vec::from_iter(line.split(' ').chain(["--json"])));
        assert_eq!(code, 0, "{line}: {output}");
        serde_json::from_str(&output).unwrap()
    }

    /// Checks that a command exits with `code` and prints `part`. Returns the whole output.
    pub async fn expect(&self, line: &str, code: i32, part: &str) -> String {
        let (actual, output) = run_at(self.server.endpoint(), &self.server.credentials(), line).await;
        assert!(actual == code && output.contains(part), "{line} ended with {actual}: {output}");
        output
    }

    pub async fn rest(&self, method: &str, path: &str, body: Value) -> Value {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{}/_iceberg/v1/lake/{path}", self.server.endpoint()))
            .header("authorization", format!("Bearer {}", self.token))
            .body(if body.is_null() { Bytes::new() } else { body.to_string().into() });
        let http = HttpClient::with_tls(Trust::plaintext(), Reach::Any);
        let response = Box::pin(http.send(request.unwrap(), Duration::MAX, usize::MAX)).await.unwrap();
        assert!(response.status().is_success(), "{method} {path}: {response:?}");
        serde_json::from_slice(response.body()).unwrap_or_default()
    }

    pub async fn create(&self, name: &str) {
        let schema =
            json!({ "type": "struct", "fields": [{ "id": 1, "name": "id", "type": "long", "required": true }] });
        self.rest("POST", "namespaces/sales/tables", json!({ "name": name, "schema": schema })).await;
        self.append(name).await;
    }

    pub async fn metadata(&self, name: &str) -> Value {
        self.rest("GET", &format!("namespaces/sales/tables/{name}"), Value::Null).await["metadata"].take()
    }

    pub async fn directory(&self, name: &str) -> String {
        key_of(&self.metadata(name).await["location"]).strip_prefix(".iceberg/files/").unwrap().to_owned()
    }

    /// Commits a snapshot with one file.
    pub async fn append(&self, name: &str) {
        let metadata = self.metadata(name).await;
        let id = metadata["last-sequence-number"].as_u64().unwrap() + 1;
        let key = format!("{}/data/day=a b+{id}", key_of(&metadata["location"]));
        self.s3.put("lake", &key, key.repeat(100).into()).await.ok();
        let snapshot = json!({
            "snapshot-id": id,
            "sequence-number": id,
            "timestamp-ms": metadata["last-updated-ms"],
            "manifest-list": format!("s3://lake/{key}"),
            "summary": { "operation": "append" },
        });
        let commit = json!({ "requirements": [], "updates": [{ "action": "add-snapshot", "snapshot": snapshot }] });
        self.rest("POST", &format!("namespaces/sales/tables/{name}"), commit).await;
    }

    pub async fn rename(&self, from: &str, to: &str) {
        let id = |name| json!({ "namespace": ["sales"], "name": name });
        self.rest("POST", "tables/rename", json!({ "source": id(from), "destination": id(to) })).await;
    }

    pub async fn drop_and_purge(&self, name: &str) {
        self.rest("DELETE", &format!("namespaces/sales/tables/{name}?purgeRequested=true"), Value::Null).await;
    }

    pub async fn tables(&self) -> Tables {
        let mut tables = Tables::new();
        for id in self.rest("GET", "namespaces/sales/tables", Value::Null).await["identifiers"].as_array().unwrap() {
            let name = id["name"].as_str().unwrap();
            let metadata = self.metadata(name).await;
            let mut files = Vec::new();
            for snapshot in metadata["snapshots"].as_array().unwrap() {
                files.push(self.s3.get("lake", key_of(&snapshot["manifest-list"])).await.ok());
            }
            tables.insert(name.to_owned(), (metadata, files));
        }
        tables
    }

    /// Takes a snapshot of the bucket, and returns the tables as of that snapshot.
    pub async fn snapshot(&self, name: &str) -> Tables {
        self.json(&format!("snapshot add lake {name}"));
        self.tables().await
    }

    pub async fn keys_containing(&self, part: &str) -> Vec<String> {
        let page = Element::parse(&self.s3.get("lake", "").await.ok()).unwrap();
        let keys = page.all("Contents").map(|entry| entry.text("Key").unwrap().to_owned());
        keys.filter(|key| key.contains(part)).collect()
    }

    /// Restores the whole warehouse, and checks that a second restore would find nothing to do.
    pub fn restore(&self, moment: &str) -> Value {
        let report = self.json(&format!("tables restore lake --to {moment} --yes"));
        let rest = self.json(&format!("tables restore lake --to {moment} --dry-run"));
        assert_eq!([&rest["entries"], &rest["namespaces"]], [&json!([]); 2]);
        report
    }
}
