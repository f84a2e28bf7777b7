//! What state machine version 13 can newly store. The audit trail and the upload ids with their prefix come with every other change.

use bytes::Bytes;

use super::{Exchange, Writer, cli, contents, exchange, get};

impl Writer<'_> {
    /// Needs the bucket `objects`, and its reader.
    pub(super) async fn version_13(&mut self) {
        // This replaces the salt of temporary credentials.
        cli(self.server, "secret rotate").await;

        let key = self.json("key add reader --bucket objects/folder --access read-only").await;
        let key = Some(serde_json::from_value(key).unwrap());
        self.expected.reads.extend([
            Exchange { key: key.clone(), ..exchange("GET", "/objects/folder/missing?tagging=", 404, &["NoSuchKey"]) },
            Exchange { key, ..exchange("GET", "/objects/inline?tagging=", 403, &["AccessDenied"]) },
        ]);

        self.send("PUT", "/site", &[], Bytes::new()).await;
        cli(self.server, "bucket history site --window 7d").await;
        let page = contents(3, 300);
        self.send("PUT", "/site/index.html", &[], page.clone()).await;
        cli(self.server, "snapshot create site published").await;
        self.send("DELETE", "/site/index.html", &[], Bytes::new()).await;
        cli(self.server, "bucket restore site --yes").await;
        self.send("PUT", "/site/draft.html", &[], Bytes::new()).await;
        // The snapshot that this takes has a lifetime.
        cli(self.server, "bucket rewind site --to published --yes --wait").await;
        cli(self.server, "website publish site --host www.example.org --yes").await;
        self.expected.reads.extend([
            get("/site/index.html", &page),
            exchange("GET", "/site/draft.html", 404, &[]),
            exchange("GET", "/.cairn/v1/website-hosts", 200, &["www.example.org"]),
        ]);
    }
}
