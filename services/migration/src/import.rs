//! Brings one key up to date with the source. Any number of importers may race: the state machine admits each version once.

use core::ops::ControlFlow;
use std::sync::Arc;

use cairn_core::lock::Mutex;
use cairn_core::share::Share;
use cairn_core::{BucketId, Entropy, ObjectKey, VersionId};
use cairn_events::backoff::Backoff;
use cairn_events::{Deps, Target, TargetError};
use cairn_metadata::{Client, View};
use cairn_objects::encryption::EncryptionError;
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::encryption::key_service::KeyServiceError;
use cairn_objects::{ObjectError, ObjectStore, UploadRef, last_or_first_rejection};
use cairn_s3_client::{ErrorKind, Listed, ObjectRef};
use cairn_state_machine::operation::{Conditions, Import, ImportPlace, Operation, VersionChoice};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::migration::{MigrationKeyRow, MigrationRow, RANKS_MAX, RemovedImportRow};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Outcome, Rejection, Row};

use crate::compare::{LocalKey, compare, is_null};
use crate::failure::ImportError;
use crate::files::Files;
use crate::object::SourceKey;
use crate::source::{Source, SourceKeys};

/// A key counts as failed after it was compared this many times, or after a working source has failed this many times to deliver
/// one of its versions.
const ATTEMPTS_MAX: usize = 5;

pub struct Importer {
    pub(crate) client: Client,
    pub(crate) objects: Arc<ObjectStore>,
    pub(crate) target: Arc<Target>,
    /// Identifies the account to which this importer's use of the target's limits is charged.
    pub(crate) share: Share,
    pub(crate) source: Source,
    pub(crate) bucket: BucketId,
    pub(crate) migration: MigrationRow,
    /// The uploads that an earlier worker has left, until they are resumed.
    pub(crate) interrupted: Mutex<Vec<(UploadRef, UploadRow)>>,
    entropy: Arc<dyn Entropy>,
    /// `None` if errors are returned at once, as for a read-through. The migration job instead retries during an outage, and the
    /// mutex then holds the error to report in its status.
    outage: Option<Mutex<Option<String>>>,
}

cairn_core::opaque_debug!(Importer, bucket);

impl Importer {
    /// An importer that returns the first error.
    pub fn new(
        deps: &Deps,
        files: &Files,
        target: Arc<Target>,
        share: Share,
        bucket: BucketId,
        migration: MigrationRow,
    ) -> Result<Self, TargetError> {
        let mut source = Source::new(files, &target, &migration.settings.source_bucket)?;
        if let Source::Files(files) = &mut source {
            files.destination = Some((deps.client.clone(), bucket));
        }
        let (client, objects, entropy) = (deps.client.clone(), deps.objects.clone(), deps.entropy.clone());
        Ok(Self {
            client,
            objects,
            target,
            share,
            source,
            bucket,
            migration,
            interrupted: Mutex::default(),
            entropy,
            outage: None,
        })
    }

    pub(crate) fn retrying(self) -> Self {
        Self { outage: Some(Mutex::default()), ..self }
    }

    pub(crate) fn outage(&self) -> Option<String> {
        self.outage.as_ref()?.lock().clone()
    }

    pub(crate) fn set_outage(&self, reason: Option<&ImportError>) {
        if let Some(outage) = &self.outage {
            *outage.lock() = reason.map(ToString::to_string);
        }
    }

    /// Imports the source's current version of a key, unless the key already has a version here or a client has deleted it.
    pub async fn import_newest(&self, key: &ObjectKey) -> Result<(), ImportError> {
        for _ in 0..ATTEMPTS_MAX {
            if !self.migration.is_pending(&self.client.read().await?, self.bucket, key)? {
                return Ok(());
            }
            let head = match self.source.head(ObjectRef::current(key.as_str())).await {
                // Check that the bucket exists, because a failed HEAD does not show whether the key or the bucket is missing.
                Err(error) if error.kind == ErrorKind::NotFound => return Ok(self.source.check().await?),
                object => object?.head,
            };
            let (size, etag, modified) = (head.size, head.etag, head.modified);
            let version = self.migration.settings.all_versions.then(|| head.version.unwrap_or_else(|| "null".into()));
            let (name, is_latest, is_delete_marker) = (key.as_str().to_owned(), true, false);
            let mut listed =
                Listed { key: name, version, is_latest, is_delete_marker, size, etag, modified, class: None };
            // Record milliseconds if the source lists them, to tell this version from a newer one in the same second.
            listed.modified = self.source.exact_time(&listed).await?.unwrap_or(modified);
            match self.import(key, &listed, ImportPlace::Rank(0)).await {
                Err(ImportError::Changed) => {}
                result => return result.map(drop),
            }
        }
        Err(ImportError::Changed)
    }

    /// Imports every version of a key that is not here yet.
    pub async fn import_all(&self, key: &ObjectKey) -> Result<(), ImportError> {
        self.synchronize(key, None, false).await
    }

    /// `listed` are the key's versions from an earlier listing. `deletes` removes versions that the source no longer has.
    pub(crate) async fn synchronize(
        &self,
        key: &ObjectKey,
        mut listed: Option<&[Listed]>,
        deletes: bool,
    ) -> Result<(), ImportError> {
        for _ in 0..ATTEMPTS_MAX {
            let local = self.retry(|| self.local(key, listed.is_none())).await?;
            let is_stale = listed.is_some();
            let current = if is_stale { Vec::new() } else { self.retry(|| self.source_versions(key)).await? };
            let source = listed.take().unwrap_or(&current);
            self.require_one_writer(source, &local).await?;
            let difference = compare(&self.migration, source, &local);
            let extra = if deletes { &difference.extra[..] } else { &[] };
            // The given listing may be outdated, so list the key again before adding newer versions or removing any. A client's
            // read may have imported a version that is newer than that listing.
            if is_stale && (!difference.above.is_empty() || !extra.is_empty()) {
                continue;
            }
            if source.len().max(difference.beneath.last().map_or(0, |(rank, _)| rank + 1)) > usize::from(RANKS_MAX) {
                return Err(ImportError::Refused(format!("the key has more than {RANKS_MAX} versions")));
            }
            let mut newest = local.versions.first().map(|row| row.version);
            let step = async {
                for (rank, version) in &difference.beneath {
                    self.import(key, version, ImportPlace::Rank(u16::try_from(*rank).unwrap_or(RANKS_MAX))).await?;
                }
                for version in &difference.above {
                    newest = self.import(key, version, ImportPlace::After(newest.ok_or(ImportError::Changed)?)).await?;
                }
                match newest.filter(|_| !extra.is_empty()) {
                    // Compare again before removing anything: a version that was just imported may have replaced an extra one.
                    Some(_) if !difference.above.is_empty() => Err(ImportError::Changed),
                    Some(newest) => self.remove(key, newest, extra, source.is_empty()).await,
                    None => Ok(()),
                }
            };
            match step.await {
                Err(ImportError::Changed) => {}
                // Retry a refusal if the local key has changed meanwhile. An importer with a newer listing may have added a
                // version with the same id.
                Err(error @ ImportError::Refused(_)) => {
                    let current = self.retry(|| self.local(key, true)).await?;
                    if current.versions.first().map(|row| row.version) == newest {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
        Err(ImportError::Changed)
    }

    /// Fails if both a restarted MinIO and a client here have changed the key, because neither change clearly wins.
    pub(crate) async fn require_one_writer(&self, source: &[Listed], local: &LocalKey) -> Result<(), ImportError> {
        if let (Source::Files(bucket), Some(files)) = (&self.source, &self.migration.settings.files)
            && local.state.changed
            && source.first().is_some_and(|newest| newest.modified > self.migration.started)
            && bucket.usage_digests().await?.is_used_since(&files.digests)
        {
            return Err(ImportError::Refused(
                "both a client here and MinIO have changed it since the migration began".into(),
            ));
        }
        Ok(())
    }

    async fn source_versions(&self, key: &ObjectKey) -> Result<Vec<Listed>, ImportError> {
        Ok(self.source.versions(&self.migration.settings, key.as_str()).await?)
    }

    pub(crate) async fn local(&self, key: &ObjectKey, is_linearizable: bool) -> Result<LocalKey, ImportError> {
        let view = if is_linearizable { self.client.read().await? } else { self.client.read_stale() };
        let mut local = read_key(&view, self.bucket, key)?;
        drop(view);
        reveal_etags(&self.objects, &mut local).await?;
        Ok(local)
    }

    /// Returns the position of the new version.
    async fn import(
        &self,
        key: &ObjectKey,
        version: &Listed,
        place: ImportPlace,
    ) -> Result<Option<VersionId>, ImportError> {
        let null = is_null(version) || self.migration.settings.unversioned == Some(true);
        let kept = version.version.as_deref().filter(|_| !null && self.migration.keeps_ids.is_some());
        let foreign_id =
            kept.map(ForeignId::new).transpose().map_err(|error| ImportError::Refused(error.to_string()))?;
        let import = Import { migration: self.migration.id, place, null, modified: version.modified, foreign_id };
        let outcome = match version.is_delete_marker {
            true => self.propose(import.of(self.deletion(key, VersionChoice::Newest))).await?,
            false => self.copy(key, version, import).await?,
        };
        Ok(match outcome {
            Outcome::Put { version, .. } => Some(version),
            Outcome::Deleted { version, .. } => version,
            _ => None,
        })
    }

    /// Removes the `extra` versions oldest first, so that `newest` is still the key's newest version at each removal.
    async fn remove(
        &self,
        key: &ObjectKey,
        newest: VersionId,
        extra: &[VersionId],
        is_unlisted: bool,
    ) -> Result<(), ImportError> {
        let exists = || async {
            match self.source.head(ObjectRef::current(key.as_str())).await {
                Err(error) if error.kind == ErrorKind::NotFound => Ok(false),
                head => Ok(head.map(|_| true)?),
            }
        };
        // Check that an unlisted key is really gone: MinIO does not list `a/b` while it has an object `a`.
        if is_unlisted && self.retry(exists).await? {
            return Err(ImportError::Refused("the source has the object, but does not list it".into()));
        }
        let (place, modified) = (ImportPlace::After(newest), self.migration.started);
        let import = Import { migration: self.migration.id, place, null: false, modified, foreign_id: None };
        for version in extra.iter().rev() {
            self.propose(import.of(self.deletion(key, VersionChoice::Exactly(*version)))).await?;
        }
        Ok(())
    }

    fn deletion(&self, key: &ObjectKey, version: VersionChoice) -> Operation {
        let (bucket, key) = (self.bucket, key.clone());
        Operation::DeleteObject { bucket, key, version, conditions: Conditions::default(), bypass: None }
    }

    pub(crate) async fn propose(&self, operation: Operation) -> Result<Outcome, ImportError> {
        let operations = [operation];
        self.retry(|| self.propose_once(&operations)).await
    }

    pub(crate) async fn propose_once(&self, operations: &[Operation]) -> Result<Outcome, ImportError> {
        match last_or_first_rejection(self.client.propose_slice(operations).await?) {
            Outcome::Rejected(rejection) => Err(rejection.into()),
            outcome => Ok(outcome),
        }
    }

    /// Retries a step through outages. If the source can list its bucket but the step keeps failing, only this key fails.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, ImportError>>>(
        &self,
        mut step: impl FnMut() -> F,
    ) -> Result<T, ImportError> {
        let (mut backoff, mut attempts) = (Backoff::new(self.entropy.clone()), 0);
        loop {
            let error = match step().await {
                Err(error) if self.outage.is_some() => error,
                result => return result.inspect(|_| self.set_outage(None)),
            };
            match &error {
                ImportError::Changed | ImportError::Refused(_) => return Err(error),
                ImportError::Unavailable(_) => self.set_outage(Some(&error)),
                ImportError::Source(cause) => {
                    attempts = if self.wait_for_source().await { 0 } else { attempts + 1 };
                    if attempts >= if cause.kind == ErrorKind::Permanent { 1 } else { ATTEMPTS_MAX } {
                        return Err(error);
                    }
                }
            }
            backoff.wait().await;
        }
    }

    /// Waits until the source's bucket can be listed. Returns whether the first attempt failed.
    async fn wait_for_source(&self) -> bool {
        let mut was_down = false;
        loop {
            let attempt = self.target.breaker.admit().await;
            let Err(error) = self.source.check().await else {
                attempt.succeeded();
                return was_down;
            };
            attempt.failed();
            self.set_outage(Some(&ImportError::Source(error)));
            was_down = true;
        }
    }

    /// The next key of the source's listing. Every kind of error is retried.
    pub(crate) async fn next_key(&self, keys: &mut SourceKeys) -> Option<SourceKey> {
        let (mut backoff, mut has_failed) = (Backoff::new(self.entropy.clone()), false);
        loop {
            match keys.next().await {
                Ok(next) if has_failed => {
                    self.set_outage(None);
                    return next;
                }
                Ok(next) => return next,
                Err(error) => self.set_outage(Some(&ImportError::Source(error))),
            }
            has_failed = true;
            backoff.wait().await;
        }
    }
}

pub(crate) fn read_key(view: &View, bucket: BucketId, key: &ObjectKey) -> Result<LocalKey, ImportError> {
    let is_unversioned = BucketRow::get(view, &bucket)?.ok_or(Rejection::NoSuchBucket)?.versioning == Versioning::Off;
    let name = (bucket, key.clone());
    let mut versions = Vec::from_iter(ObjectRow::get(view, &name)?);
    if !is_unversioned && !versions.is_empty() {
        OlderVersionRow::scan(view, &OlderVersionRow::prefix(bucket, key), |_, row| {
            versions.push(row.0);
            if versions.len() < 2 * usize::from(RANKS_MAX) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    let state = MigrationKeyRow::get(view, &name)?.unwrap_or_default();
    let mut removed = Vec::new();
    if state.changed {
        RemovedImportRow::scan(view, &RemovedImportRow::prefix(bucket, key), |(_, _, position), row| {
            removed.push((position, row));
            if removed.len() < 2 * usize::from(RANKS_MAX) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(LocalKey { versions, removed, state })
}

/// Replaces the stored ETags with those that clients see. A removed import loses its ETag if its master key was retired.
pub(crate) async fn reveal_etags(objects: &ObjectStore, local: &mut LocalKey) -> Result<(), ObjectError> {
    for (_, RemovedImportRow { version, encryption }) in &mut local.removed {
        let Some(encryption) = encryption.as_ref().filter(|it| it.master.is_some()) else { continue };
        version.etag = match objects.keys().digest_view(Some(encryption), None).await {
            Ok(DigestView::KeyUnavailable)
            | Err(ObjectError::Encryption(EncryptionError::KeyService {
                source: KeyServiceError::Denied { .. },
                ..
            })) => None,
            digests => {
                let digests = digests?;
                version.etag.map(|stored| digests.etag(stored))
            }
        };
    }
    objects.keys().reveal_etags(local.versions.iter_mut().collect()).await
}
