//! Runs the model while the objects of a bucket are still at the source of a migration. The reference does not know where an object
//! is, so every decision must be the one for a local object.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use cairn_core::ObjectKey;
use cairn_gateway::Gateway;
use cairn_http_client::HttpError;
use cairn_s3_client::S3Transport;
use cairn_state_machine::operation::MigrationChange;
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::{Operation, Row as _};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use serde_json::json;

use super::explore;
use super::reference::Truth;
use super::run::{Findings, Run};
use super::world::{ACCOUNTS, Acl, BUCKETS, Identity, KEYS, Place, Request, Version};
use crate::support::{ACCESS_KEY, SECRET_KEY, Server};

/// The bucket without versioning.
pub const MIGRATED: usize = 0;

/// The keys at the source, with their tag `level`.
const OBJECTS: [(&str, Option<&str>); 3] = [(KEYS[0], Some("red")), (KEYS[1], Some("blue")), (KEYS[2], None)];

const OPERATIONS: &str = "GetObject GetObject HeadObject GetObjectAttributes GetObjectTagging GetObjectAcl PutObject PostObject
    CopyObject CopyObject RenameObject DeleteObject DeleteObjects Commit PutObjectTagging DeleteObjectTagging PutObjectAcl
    CreateMultipartUpload UploadPartCopy CompleteMultipartUpload ListObjects ListObjectsV2 AssumeRole";

/// The connection to the migration source. It stalls the migration job, so that only client requests import objects.
#[derive(Debug, Default)]
pub struct Source {
    gateway: OnceLock<Arc<Gateway>>,
    /// The keys that were requested during the current step. A listing has the empty key.
    pub requested: Mutex<BTreeSet<String>>,
}

impl S3Transport for Source {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        Box::pin(async move {
            let query = request.uri().query().unwrap_or_default();
            if query.split('&').any(|pair| pair == "prefix=") && !query.contains("max-keys=") {
                return std::future::pending().await;
            }
            let key = request.uri().path().strip_prefix("/bucket/").unwrap_or_default();
            // Do not record the listing that only reads the source's clock, because the migration job sends it too. A client
            // request causes that listing only after a HEAD, which is recorded.
            if !query.contains("max-keys=1&prefix=&") {
                self.requested.lock().unwrap().insert(key.to_owned());
            }
            let (head, body) = self.gateway.get().unwrap().handle(request.map(Full::new)).await.into_parts();
            Ok(http::Response::from_parts(head, BodyExt::collect(body).await.unwrap().to_bytes()))
        })
    }
}

impl Run {
    /// The objects that are only at the source.
    pub fn remote_objects(&self) -> Vec<(&'static str, Vec<Version>)> {
        let view = self.server.metadata.read_stale();
        let bucket = self.server.id_of(BUCKETS[MIGRATED]);
        let migration = MigrationRow::get(&view, &bucket).unwrap().filter(|it| it.state.is_open());
        let Some(migration) = migration else { return Vec::new() };
        let is_pending = |key: &str| migration.is_pending(&view, bucket, &ObjectKey::new(key).unwrap()).unwrap();
        let version = |level: Option<&str>| Version {
            identity: Identity { version_id: "null".to_owned(), ..Identity::default() },
            acl: Acl { owner: self.world.buckets[MIGRATED].stored.acl.owner, ..Acl::default() },
            tags: Vec::from_iter(level.map(|level| ("level".to_owned(), level.to_owned()))),
            ..Version::default()
        };
        OBJECTS.into_iter().filter(|it| is_pending(it.0)).map(|(key, level)| (key, vec![version(level)])).collect()
    }

    async fn add_source(&self) -> Server {
        let source = Server::start().await.with_bucket().await;
        for (key, level) in OBJECTS {
            let tags = level.map(|level| format!("level={level}")).unwrap_or_default();
            let put = source.http.request("PUT", &format!("/bucket/{key}")).header("x-amz-tagging", &tags);
            put.body("text").send().await.ok();
        }
        self.source.gateway.set(source.gateway.clone()).unwrap();
        let target = json!({
            "name": "source",
            "kind": "s3",
            "url": "http://localhost/bucket",
            "user": ACCESS_KEY,
            "secret": SECRET_KEY,
            "account": ACCOUNTS[self.world.buckets[MIGRATED].stored.acl.owner].to_string(),
        });
        self.server.administer("targets", target).await;
        source
    }

    /// Empties the bucket and starts its migration again.
    async fn restart_migration(&mut self, findings: &mut Findings) {
        let name = BUCKETS[MIGRATED];
        // Ignore rejections, which are expected before the first migration. A later rejection makes the start below fail.
        let changes = [MigrationChange::Cancel, MigrationChange::Clean];
        let operations = changes.map(|change| Operation::Migration(self.server.id_of(name), change));
        self.server.metadata.propose(operations.into()).await.unwrap();
        self.synchronize();
        self.server.http.delete(&format!("/{name}/kept")).await.ok();
        for key in KEYS {
            let place = Place { bucket: MIGRATED, key: Some(key), ..Place::default() };
            self.step(&Request { operation: "DeleteObject", place, ..Request::default() }, findings).await;
        }
        let start = json!({"bucket": name, "target": "source", "source_bucket": "bucket"});
        self.server.administer("migrations", start).await;
        self.synchronize();
    }
}

#[test]
fn objects_at_the_source_of_a_migration_are_authorized_like_local_ones() {
    let read_through = Cell::new(0);
    let kept_away = Cell::new(0);
    explore("migration", 3, async |run, findings| {
        let _source = run.add_source().await;
        for operation in [OPERATIONS; 8].into_iter().flat_map(str::split_whitespace) {
            if run.remote_objects().len() < 2 {
                run.restart_migration(findings).await;
            }
            let Some(request) = run.prepared_request(operation, findings).await else { continue };
            let remote = run.remote_objects();
            let before = run.world.clone();
            let response = run.step(&request, findings).await;
            let requested = run.source.requested.lock().unwrap().clone();
            let is_forbidden = |key: &str| before.may_consult_source(&request, MIGRATED, key) == Truth::No;
            for key in requested.iter().filter(|key| is_forbidden(key)) {
                let problem = format!("requested {key:?} from the source, although no object would admit it");
                findings.failures.push(run.describe(&problem, &before, &request, &response));
            }
            let key = request.place.key.filter(|_| request.place.bucket == MIGRATED);
            let is_kept_away = remote.iter().any(|it| Some(it.0) == key && is_forbidden(it.0));
            kept_away.update(|count| count + usize::from(is_kept_away));
            read_through.update(|count| count + usize::from(!requested.is_empty()));
        }
    });
    let is_replay = std::env::var_os("CAIRN_SEED").is_some();
    assert!(is_replay || (read_through.get() >= 50 && kept_away.get() >= 10), "{read_through:?}, {kept_away:?}");
}
