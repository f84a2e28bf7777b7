//! What a policy denies directly is also denied through aliases, copies, conditions and the source of a migration.

use std::sync::{Arc, Mutex};

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::View;
use cairn_metadata::query::{VersionPage, VersionRequest};
use cairn_objects::remote::{
    ImportScope, MigrationSource, RemoteBody, RemoteEntry, RemoteError, RemoteListing, RemoteObject, RemoteRef,
    RemoteResult, RemoteSelection,
};
use cairn_state_machine::Operation;
use cairn_state_machine::operation::{MigrationChange, TargetChange};
use cairn_state_machine::rows::migration::MigrationSettings;
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use futures::stream::BoxStream;
use serde_json::{Value, json};

use crate::commit::{apply, configure};
use crate::support::client::{HttpClient, TestResponse};
use crate::support::{Server, md5};

const PAST: &str = "/bucket--old-s3alias/k";
pub const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// A bucket with history, and a user whose own policy allows everything.
pub async fn start() -> (Server, HttpClient) {
    let server = Server::start().await.with_bucket().await;
    server.enable_history("bucket").await;
    let user = server.user_allowed(&["*"], "*").await;
    (server, user)
}

pub async fn deny(server: &Server, action: &str, condition: Value) {
    let statement =
        json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": "*", "Condition": condition});
    server.http.put("/bucket?policy=", json!({ "Statement": statement }).to_string()).await.ok();
}

async fn tag(server: &Server, level: &str) {
    let tags = format!("<Tagging><TagSet><Tag><Key>level</Key><Value>{level}</Value></Tag></TagSet></Tagging>");
    server.http.put("/bucket/k?tagging=", tags).await.ok();
}

pub async fn copy(user: &HttpClient, source: &str) -> TestResponse {
    user.request("PUT", "/bucket/copy").header("x-amz-copy-source", source).send().await
}

pub async fn commit(user: &HttpClient, members: Value) -> TestResponse {
    user.request("POST", "/bucket?cairn-commit=").body(json!({ "members": members }).to_string()).send().await
}

#[tokio::test]
async fn last_tags_of_an_overwritten_version_apply_to_its_past() {
    for (earlier, last, status) in [("open", "secret", 403), ("secret", "open", 200)] {
        let (server, user) = start().await;
        deny(&server, "s3:GetObject", json!({"StringEquals": {"s3:ExistingObjectTag/level": "secret"}})).await;
        server.http.put("/bucket/k", "first").await.ok();
        server.snapshot("bucket", "old").await;
        for level in [earlier, "other", earlier, last] {
            tag(&server, level).await;
        }
        assert_eq!(user.get("/bucket/k").await.status, status);
        for _ in 0..5 {
            user.put("/bucket/k", "second").await.ok();
            assert_eq!(user.get(PAST).await.status, status);
            assert_eq!(copy(&user, PAST).await.status, status);
        }
    }
}

#[tokio::test]
async fn noncurrent_version_is_authorized_as_a_version_through_an_alias() {
    let (server, user) = start().await;
    configure(&server.http, "versioning", VERSIONING).await;
    let first = server.http.put("/bucket/k", "first").await.ok();
    let version = first.header("x-amz-version-id");
    server.snapshot("bucket", "old").await;
    let reader = server.user_allowed(&["s3:GetObject", "cairn:ReadHistory"], "*").await;
    reader.get(PAST).await.ok();
    server.http.put("/bucket/k", "second").await.ok();
    user.get(PAST).await.ok();
    for (action, condition) in
        [("s3:GetObjectVersion", json!({})), ("s3:*", json!({"StringEquals": {"s3:VersionId": version}}))]
    {
        deny(&server, action, condition).await;
        user.get(&format!("/bucket/k?versionId={version}")).await.assert_error(403, "AccessDenied");
        user.get(PAST).await.assert_error(403, "AccessDenied");
        copy(&user, PAST).await.assert_error(403, "AccessDenied");
    }
    server.http.delete("/bucket?policy=").await.ok();
    reader.get(PAST).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn deny_of_the_null_version_holds_for_its_position() {
    let (server, user) = start().await;
    server.http.put("/bucket/k", "first").await.ok();
    let first = user.get("/bucket/k").await.ok();
    let by_position = format!("/bucket/k?versionId={}", first.header("x-cairn-revision"));
    configure(&server.http, "versioning", VERSIONING).await;
    server.http.put("/bucket/k", "second").await.ok();
    deny(&server, "s3:*", json!({"StringEquals": {"s3:VersionId": "null"}})).await;
    user.get(&by_position).await.assert_error(403, "AccessDenied");
    user.delete(&by_position).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn deny_of_a_copy_source_holds_for_each_of_its_names() {
    let (server, user) = start().await;
    server.http.put("/bucket/k", "first").await.ok();
    server.http.put("/bucket/open", "first").await.ok();
    server.snapshot("bucket", "old").await;
    deny(&server, "s3:PutObject", json!({"StringEquals": {"s3:x-amz-copy-source": "bucket/k"}})).await;
    let by_id = format!("b{}-old-s3alias/k", server.id_of("bucket"));
    for source in ["bucket/k", PAST, &by_id, "bucket/k?versionId=null"] {
        assert_eq!(copy(&user, source).await.status, 403, "{source}");
    }
    let member = json!({"op": "copy", "key": "copy", "source": "k", "source_bucket": "bucket--old-s3alias"});
    commit(&user, json!([member])).await.assert_error(403, "AccessDenied");
    copy(&user, "bucket--old-s3alias/open").await.ok();
}

#[tokio::test]
async fn deny_of_listing_versions_holds_for_aliases_and_the_feed() {
    let (server, user) = start().await;
    server.snapshot("bucket", "old").await;
    deny(&server, "s3:ListBucketVersions", json!({"StringNotEquals": {"s3:prefix": "open"}})).await;
    user.get("/bucket").await.ok();
    for target in ["/bucket?versions=", "/bucket--old-s3alias?list-type=2", "/bucket?cairn-changes="] {
        user.get(target).await.assert_error(403, "AccessDenied");
        user.get(&format!("{target}&prefix=open")).await.ok();
    }
}

#[tokio::test]
async fn condition_that_names_an_etag_needs_read_permission() {
    let (server, user) = start().await;
    let stored = server.http.put("/bucket/denied/pin", "1234").await.ok();
    server.http.put("/bucket/k", "").await.ok();
    crate::commit::deny(&server.http, "s3:GetObject", json!({})).await;
    let upload = user.request("POST", "/bucket/denied/pin?uploads=").send().await.ok().xml("UploadId").unwrap();
    let upload = format!("/bucket/denied/pin?uploadId={upload}");
    let part = user.put(&format!("{upload}&partNumber=1"), "x").await.ok();
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
    for (condition, status) in [("*", 412), (stored.header("etag"), 403)] {
        let mut statuses = Vec::new();
        for request in [
            user.request("PUT", "/bucket/denied/pin").body("x"),
            user.request("PUT", "/bucket/denied/pin").header("x-amz-copy-source", "bucket/k"),
            user.request("PUT", "/bucket/denied/pin?renameObject=").header("x-amz-rename-source", "k"),
            user.request("POST", &upload).body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")),
        ] {
            statuses.push(request.header("if-none-match", condition).send().await.status.as_u16());
        }
        assert_eq!(statuses, [status; 4], "{condition}");
    }
}

/// An empty migration source that records which keys are imported.
#[derive(Debug, Default)]
struct ImportLog(Mutex<Vec<String>>);

impl MigrationSource for ImportLog {
    fn is_replication_source<'a>(&'a self, _: &'a str, _: &'a str) -> RemoteResult<'a, bool> {
        Box::pin(async { Ok(false) })
    }

    fn extend_versions<'a>(
        &'a self,
        _: &'a View,
        _: &'a VersionRequest<'a>,
        page: VersionPage,
    ) -> RemoteResult<'a, VersionPage> {
        Box::pin(async { Ok(page) })
    }

    fn head<'a>(&'a self, _: BucketId, _: RemoteRef<'a>, _: bool) -> RemoteResult<'a, Option<RemoteObject>> {
        Box::pin(async { Ok(None) })
    }

    fn read<'a>(&'a self, _: BucketId, _: RemoteRef<'a>, _: Etag, _: RemoteSelection) -> RemoteResult<'a, RemoteBody> {
        unreachable!("the source is empty")
    }

    fn list(&self, _: BucketId, _: RemoteListing) -> BoxStream<'_, Result<RemoteEntry, RemoteError>> {
        Box::pin(futures::stream::empty())
    }

    fn import(&self, _: BucketId, key: ObjectKey, _: ImportScope) -> RemoteResult<'_, ()> {
        self.0.lock().unwrap().push(key.to_string());
        Box::pin(async { Ok(()) })
    }
}

pub async fn start_migration(server: &Server, all_versions: bool) {
    let target = TargetChange::Add(TargetRow::new(TargetKind::S3, "http://site".into(), vec![1]));
    apply(server, Operation::Target("site".into(), target)).await;
    let settings = MigrationSettings {
        target: "site".into(),
        source_bucket: "bucket".into(),
        all_versions,
        read_through: true,
        expected: None,
        files: None,
        unversioned: None,
    };
    apply(server, Operation::Migration(server.id_of("bucket"), MigrationChange::Start(settings))).await;
}

#[tokio::test]
async fn denied_keys_are_not_imported_from_the_source_of_a_migration() {
    let (server, user) = start().await;
    let imports = Arc::new(ImportLog::default());
    server.gateway.set_migration_source(imports.clone());
    start_migration(&server, false).await;
    crate::commit::deny(&server.http, "s3:*", json!({})).await;

    for (source, destination) in [("denied/renamed", "k"), ("renamed", "denied/k")] {
        let rename = user.request("PUT", &format!("/bucket/{destination}?renameObject="));
        rename.header("x-amz-rename-source", source).send().await.assert_error(403, "AccessDenied");
    }
    let check = |key| json!({"op": "check", "key": key, "if_none_match": "*"});
    let refused = commit(&user, json!([check("beside"), check("denied/checked")])).await;
    refused.assert_error(403, "AccessDenied");
    assert_eq!(refused.header("x-cairn-member"), "1");
    commit(&user, json!([check("checked")])).await.ok();
    let object = |key| format!("<Object><Key>{key}</Key><VersionId>null</VersionId></Object>");
    let document = format!("<Delete>{}{}</Delete>", object("denied/deleted"), object("deleted"));
    let delete = user.request("POST", "/bucket?delete=").header("content-md5", &md5(&document));
    assert_eq!(delete.body(document).send().await.ok().xml_all("Code"), ["AccessDenied"]);
    assert_eq!(*imports.0.lock().unwrap(), ["checked", "deleted"]);
}
