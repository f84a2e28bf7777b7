//! What state machine version 11 can newly store.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use cairn_harness::server::Launch;
use serde_json::{Value, json};

use super::{Exchange, Writer, cli, contents, exchange, get, header, run, with_headers};
use crate::recover::wait_for;
use crate::tables::client::{Client, TABLES, parse};
use crate::tables::documents;

impl Writer<'_> {
    /// Must run early, to keep the archive small: this backs up every existing object as incompressible ciphertext.
    pub(super) async fn version_11(&mut self, home: &Path) {
        let enable = format!("backup enable {0}/location --key-file {0}/backup.key --data", home.display());
        cli(self.server, &enable).await;
        self.compression().await;
        self.foreign_version_ids().await;
        self.tables().await;
        let remote = self.remote_object().await;
        cli(self.server, "jobs pause expiration").await;
        cli(self.server, "backup status --wait").await;
        run(Command::new("cp").args(["-a", "location", "offsite"]).current_dir(home));
        self.expected.offsite = self.expected.reads.iter().cloned().chain([remote]).collect();

        // Delete the remote object, because the archived drives must not depend on the external backup.
        self.send("DELETE", "/remote/cold", &[], Bytes::new()).await;
        self.wait_for_remote_bytes(0);
        cli(self.server, "backup disable --yes").await;
        crate::destroy(home.join("location"));
    }

    async fn compression(&mut self) {
        self.send("PUT", "/compressed", &[], Bytes::new()).await;
        cli(self.server, "bucket compression compressed on --encrypted").await;
        let body = contents(self.expected.reads.len() as u8, 3 << 20);
        let large = self.object("/compressed/large", body.len(), &[]).await;
        let range = get(&large, &body[1_000_000..2_200_000]).partial();
        self.expected.reads.push(with_headers(range, &[("range", "bytes=1000000-2199999")]));
        self.object("/compressed/small", 30_000, &[]).await;
        self.object("/compressed/encrypted", 2 << 20, &[("x-amz-server-side-encryption", "AES256")]).await;
    }

    async fn foreign_version_ids(&mut self) {
        let dir = tempfile::tempdir().unwrap();
        let source = Launch::dev(crate::CAIRN, dir.path()).start();
        let mut old = Writer { server: &source, expected: super::Expected::default() };
        old.send("PUT", "/migrated", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await;
        let first = old.object("/migrated/key", 100, &[]).await;
        old.object("/migrated/key", 200, &[]).await;
        let marker = old.send("DELETE", "/migrated/key", &[], Bytes::new()).await;

        let key = source.credentials();
        let target = json!({
            "name": "old", "kind": "s3", "url": source.endpoint(), "user": key.access_key, "secret": key.secret_key,
        });
        self.server.s3().post_admin("targets", &target).await;
        for line in ["migrate start old --yes --wait", "migrate finish --yes"] {
            cli(self.server, line).await;
        }
        self.object("/migrated/key", 300, &[]).await;
        self.expected.reads.extend(old.expected.reads);
        self.expected.reads.push(exchange("GET", "/migrated?versions=", 200, &[header(&marker, "x-amz-version-id")]));
        self.expected.writes.extend([exchange("DELETE", &first, 204, &[]), exchange("GET", &first, 404, &[])]);
    }

    async fn tables(&mut self) {
        let client = Client::log_in(self.server.endpoint(), self.server.credentials()).await;
        client.create_warehouse().await;
        client.send("POST", "namespaces/sales/views", Some(&documents::view("totals"))).await.ok();
        let empty = parse(client.send("POST", TABLES, Some(&documents::table("orders"))).await)["metadata"].take();
        for snapshot in [1, 2] {
            self.send("PUT", &documents::manifest_list(&empty, snapshot), &[], Bytes::new()).await;
        }
        let route = format!("{TABLES}/orders");
        let table = parse(client.send("POST", &route, Some(&documents::append("sales.orders", &empty, 1))).await);
        let target = format!("/_iceberg/v1/lake/{route}");
        self.expected.reads.extend([
            exchange("GET", &target, 200, &["snap-1.avro"]),
            exchange("GET", "/_iceberg/v1/lake/namespaces", 200, &["sales"]),
            exchange("GET", "/_iceberg/v1/lake/namespaces/sales/views/totals", 200, &["select 1"]),
        ]);
        let body = documents::append("sales.orders", &table["metadata"], 2).to_string();
        let commit = exchange("POST", &target, 200, &["snap-1.avro", "snap-2.avro"]);
        self.expected.writes.push(Exchange { body, ..commit });
    }

    /// Stores an object in a remote storage class, and returns the expected read of it.
    async fn remote_object(&self) -> Exchange {
        const RULES: &str = "<LifecycleConfiguration><Rule><Filter><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan></Filter>\
            <Status>Enabled</Status><Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>CLOUD</StorageClass></Transition>\
            </Rule></LifecycleConfiguration>";
        let body = contents(0, 70_000);
        cli(self.server, "profile add CLOUD --remote --yes").await;
        self.send("PUT", "/remote", &[], Bytes::new()).await;
        cli(self.server, "profile allow-remote remote --yes").await;
        self.send("PUT", "/remote/cold", &[], body.clone()).await;
        self.send("PUT", "/remote?lifecycle=", &[], RULES.into()).await;
        self.wait_for_remote_bytes(body.len());
        get("/remote/cold", &body)
    }

    fn wait_for_remote_bytes(&self, bytes: usize) {
        wait_for(&format!("{bytes} bytes are remote"), || {
            let status: Value = serde_json::from_str(&self.server.cli(&["status", "--json"]).0).unwrap();
            status["backups"][1]["data"]["remote_bytes"] == bytes
        });
    }
}
