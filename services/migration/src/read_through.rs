//! Serves a gateway's requests for the keys that a migration has not copied yet. It runs on every gateway, without the lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::lock::Mutex;
use cairn_core::share::FairSemaphore;
use cairn_core::{BucketId, ObjectKey};
use cairn_events::{Deps, Target};
use cairn_metadata::View;
use cairn_metadata::query::{VersionPage, VersionRequest};
use cairn_objects::encryption::{AES256, EncryptionMode, EncryptionStatus, KMS};
use cairn_objects::remote::{
    ImportScope, MigrationSource, RemoteBody, RemoteEntry, RemoteError, RemoteListing, RemoteObject, RemoteRef,
    RemoteResult, RemoteSelection,
};
use cairn_objects::transfer;
use cairn_s3_client::{
    ErrorKind, ListQuery, Listed, ObjectHead, ObjectPage, ObjectRef, RemoteBucket, S3Error, is_ambiguous,
};
use cairn_state_machine::Row;
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::recovery::{DRILL_REFUSAL, RecoveryRow};
use cairn_state_machine::rows::target::TargetRow;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::file_keys::{Entry, FileKeys};
use crate::files::{FileBucket, Files};
use crate::import::Importer;
use crate::object::{SourceObject, attributes, etag};
use crate::source::Source;
use crate::version_listing;

/// How many keys a gateway imports at a time for its clients.
const IMPORTS_MAX: usize = 64;

const PAGE_KEYS_MAX: usize = 1000;

/// Holds `None` while the import runs, and then its result.
type RunningImport = watch::Receiver<Option<Result<(), RemoteError>>>;

pub struct ReadThrough {
    deps: Deps,
    files: Files,
    /// Each open target, with the row that it was opened from.
    targets: Mutex<BTreeMap<String, (TargetRow, Arc<Target>)>>,
    imports: Mutex<BTreeMap<(BucketId, ObjectKey, ImportScope), RunningImport>>,
    permits: FairSemaphore,
    stop: DropGuard,
}

cairn_core::opaque_debug!(ReadThrough);

fn failed(error: impl ToString) -> RemoteError {
    RemoteError(error.to_string())
}

/// Lists a page. Returns `None` if the source (MinIO) rejects the prefix as an invalid name.
async fn list(source: &RemoteBucket, query: ListQuery<'_>) -> Result<Option<ObjectPage>, RemoteError> {
    match source.list(query).await {
        Err(error) if matches!(&*error.code, "XMinioInvalidObjectName" | "XMinioInvalidResourceName") => Ok(None),
        page => page.map(Some).map_err(failed),
    }
}

/// Whether a listing of the source shows `key`. Returns `None` if the source rejects the key as an invalid name.
async fn is_listed(source: &RemoteBucket, key: &str) -> Result<Option<bool>, RemoteError> {
    // Request two keys: with a limit of one, MinIO does a lookup instead, and may report another object under the name `key`.
    let page = list(source, ListQuery { prefix: key, max_keys: Some(2), ..ListQuery::default() }).await?;
    Ok(page.map(|page| page.objects.iter().any(|listed| listed.key == key)))
}

/// Passes the version id only to a source of files. At an S3 server, reading by id would need another permission.
fn object_ref<'a>(source: &Source, RemoteRef { key, version }: RemoteRef<'a>) -> ObjectRef<'a> {
    ObjectRef { key: key.as_str(), version: version.filter(|_| matches!(source, Source::Files(_))), etag: None }
}

async fn head(source: &Source, object: ObjectRef<'_>) -> Result<Option<SourceObject>, RemoteError> {
    if let Source::S3(bucket) = source {
        return Ok(s3_head(bucket, object.key).await?.map(SourceObject::from));
    }
    match source.head(object).await {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        object => object.map(Some).map_err(failed),
    }
}

async fn cannot_have(source: &Source, key: &str) -> Result<bool, RemoteError> {
    Ok(matches!(source, Source::S3(bucket) if is_ambiguous(key) && is_listed(bucket, key).await?.is_none()))
}

fn list_files(bucket: FileBucket, listing: RemoteListing) -> BoxStream<'static, Result<RemoteEntry, RemoteError>> {
    let keys = FileKeys::new(bucket, false, listing.start_after).within(&listing.prefix, listing.delimiter.as_deref());
    let entries =
        stream::try_unfold(keys, |mut keys| async { Ok(keys.next().await.map_err(failed)?.map(|it| (it, keys))) });
    let convert = |entry| match entry {
        Entry::CommonPrefix(name) => Some(RemoteEntry { name, object: None }),
        Entry::Key(key) => key.into_listed().pop().map(remote_entry),
    };
    entries.try_filter_map(move |entry| future::ok(convert(entry))).boxed()
}

fn remote_entry(listed: Listed) -> RemoteEntry {
    let attributes = Attributes::new(listed.size, etag(&listed.etag));
    RemoteEntry {
        name: listed.key,
        object: Some(RemoteObject {
            attributes,
            modified: listed.modified,
            version_id: None,
            encryption: EncryptionStatus::default(),
        }),
    }
}

async fn s3_head(source: &RemoteBucket, key: &str) -> Result<Option<ObjectHead>, RemoteError> {
    let head = source.head(ObjectRef::current(key)).await;
    let is_doubtful = match &head {
        Ok(_) => is_ambiguous(key),
        Err(error) if error.code == "NoSuchKey" => return Ok(None),
        // Check with a listing: a failed HEAD has no body to distinguish a missing key from a missing bucket, or a bad name from
        // a denial.
        Err(error) => matches!(error.kind, ErrorKind::NotFound | ErrorKind::Permanent),
    };
    if is_doubtful && is_listed(source, key).await? != Some(true) { Ok(None) } else { head.map(Some).map_err(failed) }
}

async fn part_range(source: &Source, object: ObjectRef<'_>, number: u16) -> Result<core::ops::Range<u64>, RemoteError> {
    let source = match source {
        Source::S3(bucket) => bucket,
        Source::Files(bucket) => {
            let sizes = bucket.version(object).await.map_err(failed)?.part_sizes;
            let end_of = |parts: u16| sizes.iter().take(parts.into()).copied().fold(0, u64::saturating_add);
            return Ok(end_of(number.saturating_sub(1))..end_of(number));
        }
    };
    let head = source.head_part(object, number.into()).await.map_err(failed)?;
    let sent = head.headers.get("content-range").and_then(|range| range.to_str().ok()?.strip_prefix("bytes "));
    let start = sent.and_then(|range| range.split_once('-')?.0.parse().ok()).or((number == 1).then_some(0));
    let start: u64 = start.ok_or_else(|| failed("the source does not report where a part begins"))?;
    Ok(start..start.saturating_add(head.size))
}

impl ReadThrough {
    pub fn new(deps: Deps, files: Files) -> Self {
        let permits = FairSemaphore::new(IMPORTS_MAX).with_reserve();
        let stop = CancellationToken::new().drop_guard();
        Self { deps, files, targets: Mutex::default(), imports: Mutex::default(), permits, stop }
    }

    /// A stale read is enough: the caller has already seen the migration in a view of this node.
    fn open(&self, bucket: BucketId) -> Result<Importer, RemoteError> {
        let (view, ended) = (self.deps.client.read_stale(), || failed("the migration has ended"));
        let migration = MigrationRow::get(&view, &bucket).map_err(failed)?.ok_or_else(ended)?;
        if RecoveryRow::is_drill(&view).map_err(failed)? {
            return Err(failed(DRILL_REFUSAL));
        }
        let name = &migration.settings.target;
        let row = TargetRow::get(&view, name).map_err(failed)?.ok_or_else(ended)?;
        let open = self.targets.lock().get(name).filter(|(old, _)| old.changed == row.changed).map(|it| it.1.clone());
        let target = match open {
            Some(target) => target,
            None => {
                // Ignore the target's bandwidth limit. It is meant for the migration job, and must not delay clients.
                let unlimited = TargetRow { bandwidth: None, ..row.clone() };
                let target = Arc::new(self.deps.targets.open(name, &unlimited).map_err(failed)?);
                let mut targets = self.targets.lock();
                targets.retain(|name, _| matches!(TargetRow::get(&view, name), Ok(Some(_))));
                targets.insert(name.clone(), (row, target.clone()));
                target
            }
        };
        Importer::new(&self.deps, &self.files, target, transfer::share(), bucket, migration).map_err(failed)
    }

    /// Starts an import of `key`, or returns the same import if it is already running.
    async fn start(&self, bucket: BucketId, key: ObjectKey, scope: ImportScope) -> Result<RunningImport, RemoteError> {
        let importer = self.open(bucket)?;
        let permit = self.permits.acquire(importer.share, 1).await;
        let mut imports = self.imports.lock();
        imports.retain(|_, running| running.has_changed().is_ok() && running.borrow().is_none());
        let spawn = || {
            let (result, running) = watch::channel(None);
            let key = key.clone();
            let import = async move {
                let name = key.as_str();
                match scope {
                    ImportScope::Newest if head(&importer.source, ObjectRef::current(name)).await?.is_none() => Ok(()),
                    ImportScope::Newest => importer.import_newest(&key).await.map_err(failed),
                    ImportScope::All if cannot_have(&importer.source, name).await? => Ok(()),
                    ImportScope::All => importer.import_all(&key).await.map_err(failed),
                }
            };
            tokio::spawn(self.stop.token().clone().run_until_cancelled_owned(async move {
                result.send_replace(Some(import.await));
                drop(permit);
            }));
            running
        };
        Ok(imports.entry((bucket, key.clone(), scope)).or_insert_with(spawn).clone())
    }
}

impl MigrationSource for ReadThrough {
    fn is_replication_source<'a>(&'a self, target: &'a str, prefix: &'a str) -> RemoteResult<'a, bool> {
        Box::pin(async move { cairn_events::is_replication_source(&self.deps, target, prefix).await.map_err(failed) })
    }

    fn head<'a>(
        &'a self,
        bucket: BucketId,
        wanted: RemoteRef<'a>,
        needs_tags: bool,
    ) -> RemoteResult<'a, Option<RemoteObject>> {
        Box::pin(async move {
            let Importer { source, migration, .. } = self.open(bucket)?;
            let object = object_ref(&source, wanted);
            let Some(SourceObject { head, encryption, .. }) = head(&source, object).await? else { return Ok(None) };
            // Import an SSE-C object first, because only a read of the local copy checks the client's key. The caller then finds
            // that the object is no longer pending.
            if matches!(encryption, Some(EncryptionMode::Customer(_))) {
                return self.import(bucket, wanted.key.clone(), ImportScope::Newest).await.map(|()| None);
            }
            let mut attributes = attributes(&head, etag(&head.etag));
            if head.tag_count.map_or(needs_tags, |count| count > 0) {
                attributes.tags = Some(source.tags(object).await.map_err(failed)?);
            }
            let version_id = migration.keeps_ids.map(|_| head.version.unwrap_or_else(|| "null".into()));
            let encryption = match encryption {
                Some(EncryptionMode::Named(key)) => EncryptionStatus { method: Some(KMS), key, customer: None },
                other => EncryptionStatus { method: other.map(|_| AES256), ..EncryptionStatus::default() },
            };
            Ok(Some(RemoteObject { attributes, modified: head.modified, version_id, encryption }))
        })
    }

    fn read<'a>(
        &'a self,
        bucket: BucketId,
        wanted: RemoteRef<'a>,
        expected: Etag,
        selection: RemoteSelection,
    ) -> RemoteResult<'a, RemoteBody> {
        Box::pin(async move {
            let source = self.open(bucket)?.source;
            let object = object_ref(&source, wanted);
            let range = match selection {
                RemoteSelection::Range(range) => range,
                RemoteSelection::Part(number) => part_range(&source, object, number).await?,
            };
            let download = source.get(object, range.clone()).await;
            let (SourceObject { head, .. }, body) = download.map_err(failed)?;
            if etag(&head.etag) != expected || head.size < range.end {
                return Err(failed("the object changed while it was read"));
            }
            // The mutex only makes the stream `Sync`.
            let body = Mutex::new(body.map_err(|error: S3Error| error.into()));
            Ok(RemoteBody { range, bytes: Box::pin(stream::poll_fn(move |cx| body.lock().poll_next_unpin(cx))) })
        })
    }

    fn list(&self, bucket: BucketId, listing: RemoteListing) -> BoxStream<'_, Result<RemoteEntry, RemoteError>> {
        let source = match self.open(bucket).map(|importer| importer.source) {
            Ok(Source::S3(source)) => source,
            Ok(Source::Files(source)) => return list_files(source, listing),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        // The state is `None` after the last page, and otherwise the token of the next one.
        let pages = stream::try_unfold(Some(None), move |state: Option<Option<String>>| {
            let RemoteListing { prefix, delimiter, start_after, first_page } = listing.clone();
            let source = source.clone();
            async move {
                let Some(token) = state else { return Ok(None) };
                let query = ListQuery {
                    prefix: &prefix,
                    delimiter: delimiter.as_deref(),
                    start_after: start_after.as_deref().filter(|_| token.is_none()),
                    token: token.as_deref(),
                    max_keys: token.is_none().then_some(first_page.min(PAGE_KEYS_MAX)),
                };
                let page = list(&source, query).await?.unwrap_or_default();
                let objects = page.objects.into_iter().map(remote_entry);
                let prefixes = page.prefixes.into_iter().map(|name| RemoteEntry { name, object: None });
                let mut entries = Vec::from_iter(objects.chain(prefixes));
                entries.sort_by(|left, right| left.name.cmp(&right.name));
                Ok::<_, RemoteError>(Some((stream::iter(entries).map(Ok), page.next.map(Some))))
            }
        });
        pages.try_flatten().boxed()
    }

    fn extend_versions<'a>(
        &'a self,
        view: &'a View,
        request: &'a VersionRequest<'a>,
        page: VersionPage,
    ) -> RemoteResult<'a, VersionPage> {
        Box::pin(async move {
            version_listing::extend(&self.open(request.bucket)?, view, request, page).await.map_err(failed)
        })
    }

    fn import(&self, bucket: BucketId, key: ObjectKey, scope: ImportScope) -> RemoteResult<'_, ()> {
        Box::pin(async move {
            let mut running = self.start(bucket, key, scope).await?;
            let result = running.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            result.unwrap_or_else(|| Err(failed("the import was interrupted")))
        })
    }
}
