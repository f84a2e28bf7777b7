//! What state machine version 12 can newly store.

use std::fs;

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{Server, webhook};

use super::{Expected, Writer, cli, exchange, header};
use crate::recover::wait_for;

/// The subresource and document of each new bucket configuration, and a part of it that must be read back.
const CONFIGURATIONS: [(&str, &str, &str); 3] = [
    (
        "versioning",
        "<VersioningConfiguration><Status>Enabled</Status><MfaDelete>Disabled</MfaDelete></VersioningConfiguration>",
        "<MfaDelete>Disabled</MfaDelete>",
    ),
    ("accelerate", "<AccelerateConfiguration><Status>Suspended</Status></AccelerateConfiguration>", "Suspended"),
    (
        "encryption",
        "<ServerSideEncryptionConfiguration><Rule><BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType>\
         </BlockedEncryptionTypes></Rule></ServerSideEncryptionConfiguration>",
        "SSE-C",
    ),
];

/// A switch is refused until the first copy is complete.
fn promote(site: &Server) {
    wait_for("the switch", || site.cli(&["standby", "promote", "--yes"]).1 == 0);
}

impl Writer<'_> {
    /// Makes the server a standby for a while, so that its log has versions from another site. It ends unpaired, because a
    /// paired site refuses migrations and remote storage classes.
    pub(super) async fn standby(&mut self) {
        let dir = tempfile::tempdir().unwrap();
        let keys = self.server.dir().join("master.keys");
        let other = Launch::server(crate::CAIRN, &dir.path().join("state"), &[dir.path().join("drive")]);
        let other = other.args(&["--master-keys", keys.to_str().unwrap()]).start();
        let invitation = self.json(&format!("standby allow {}", other.endpoint())).await;
        cli(&other, &format!("standby follow {}", invitation["token"].as_str().unwrap())).await;
        promote(&other);

        // The primary's root key has replaced that of the other site.
        fs::copy(self.server.dir().join("credentials.json"), other.dir().join("credentials.json")).unwrap();
        let mut primary = Writer { server: &other, expected: Expected::default() };
        primary.send("PUT", "/received", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await;
        primary.object("/received/key", 100, &[("x-amz-meta-color", "blue")]).await;
        primary.object("/received/key", 200, &[("x-amz-server-side-encryption", "AES256")]).await;
        let marker = primary.send("DELETE", "/received/key", &[], Bytes::new()).await;
        let (complete, multipart) = primary.upload("/received/multipart", &[1000]).await;
        complete.check(&other).await;
        promote(self.server);
        cli(self.server, "standby rm --yes").await;
        self.expected.reads.extend(primary.expected.reads);
        let versions = exchange("GET", "/received?versions=", 200, &[header(&marker, "x-amz-version-id")]);
        self.expected.reads.extend([multipart, versions]);
    }

    /// Must run while an external backup is enabled.
    pub(super) async fn version_12(&mut self) {
        self.send("PUT", "/settings", &[], Bytes::new()).await;
        for (resource, document, part) in CONFIGURATIONS {
            let target = format!("/settings?{resource}=");
            self.send("PUT", &target, &[], document.into()).await;
            self.expected.reads.push(exchange("GET", &target, 200, &[part]));
        }
        cli(self.server, "backup exclude settings --yes").await;
        let url = webhook::serve(|_| webhook::Reply::Status(200));
        cli(self.server, &format!("alert add {url} --name on-call")).await;
        cli(self.server, "alert threshold backup 6h").await;
        self.expected.reads.push(exchange("GET", "/.cairn/v1/alerts", 200, &["on-call", "21600"]));
    }
}
