//! Decides whether the source files of one key may be deleted.
//!
//! Each version at the source must exist in this cluster with the same bytes. If a client has removed a copied version, its bytes
//! cannot be compared, so the files stay.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::units::MIB;
use cairn_core::{BucketId, ObjectKey, StripeId};
use cairn_events::{Deps, TargetError, WorkerError};
use cairn_metadata::query::{self, LocatedPlace};
use cairn_minio_drives::{Fingerprint, Version};
use cairn_objects::encryption::EncryptionMode;
use cairn_objects::{ObjectError, ReadSource};
use cairn_s3_client::{ErrorKind, ObjectRef, S3Error};
use cairn_state_machine::Row as _;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::migration::{ImportedVersion, MigrationRow};
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::takeover::UsageDigests;
use futures::TryStreamExt;

use crate::compare::{compare, is_same};
use crate::files::{FileBucket, listed, version_id};
use crate::import::{read_key, reveal_etags};
use crate::object::{SourceObject, attributes};

/// The most bytes and extents of a copied version that are read in one view.
const STEP_BYTES: u64 = 256 * MIB;
const STEP_EXTENTS: usize = 256;

pub enum Decision {
    /// Remove the source files, provided that `stripes` are fully redundant.
    Remove {
        fingerprint: Fingerprint,
        stripes: BTreeSet<StripeId>,
    },
    /// The source files are damaged or partly missing.
    Incomplete(String),
    Keep(String),
}

/// Why a check ends early.
enum Stop {
    Decided(Decision),
    Failed(WorkerError),
}

fn keep(reason: impl ToString) -> Stop {
    Stop::Decided(Decision::Keep(reason.to_string()))
}

fn failed(error: impl ToString) -> Stop {
    Stop::Failed(TargetError::unavailable(error).into())
}

impl From<S3Error> for Stop {
    fn from(error: S3Error) -> Self {
        match error.kind {
            ErrorKind::Permanent => Self::Decided(Decision::Incomplete(error.to_string())),
            ErrorKind::NotFound | ErrorKind::Changed => keep("it has changed at the source"),
            ErrorKind::Transient | ErrorKind::Configuration => failed(error),
        }
    }
}

impl From<ObjectError> for Stop {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Lost(_) | ObjectError::Encryption(_) => keep(format_args!("its copy cannot be read: {error}")),
            _ => failed(error),
        }
    }
}

pub struct Checker<'a> {
    pub deps: &'a Deps,
    pub bucket: BucketId,
    pub source: &'a FileBucket,
    pub migration: &'a MigrationRow,
    /// The current usage digests of the source's drives.
    pub digests: &'a UsageDigests,
}

impl Checker<'_> {
    pub async fn check(&self, key: &str) -> Result<Decision, WorkerError> {
        match self.compare_key(key).await {
            Ok(decision) | Err(Stop::Decided(decision)) => Ok(decision),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    async fn compare_key(&self, name: &str) -> Result<Decision, Stop> {
        let key = &ObjectKey::new(name).map_err(keep)?;
        let owned = name.to_owned();
        let source = self.source.run(move |drives, bucket| drives.key(bucket, &owned)).await?;
        if source.has_leftovers {
            return Ok(Decision::Incomplete(
                "it has files that too few drives agree on, which were not copied".to_owned(),
            ));
        }
        if let Some(reason) = source.versions.iter().find_map(|version| version.unreadable.as_ref()) {
            return Err(keep(reason));
        }
        let view = self.deps.client.read().await.map_err(failed)?;
        let mut local = read_key(&view, self.bucket, key).map_err(failed)?;
        let is_migrating =
            BucketRow::get(&view, &self.bucket).map_err(failed)?.is_some_and(|row| row.migration.is_some());
        drop(view);
        reveal_etags(&self.deps.objects, &mut local).await?;
        let mut by_time = BTreeMap::<_, Vec<_>>::new();
        for row in &local.versions {
            by_time.entry(row.modified.displayed()).or_default().push(row);
        }
        let mut stripes = BTreeSet::new();
        for (version, listed) in source.versions.iter().zip(listed(name, &source.versions, true)) {
            let has_id = |row: &ObjectRow| self.migration.keeps_ids.is_none() || row.id() == version_id(version);
            let rows = by_time.entry(listed.modified).or_default();
            match rows
                .iter()
                .position(|row| has_id(row) && is_same(&ImportedVersion::of(row), false, &listed))
                .map(|position| rows.remove(position))
            {
                Some(row) => self.compare_version(key, version, row, &mut stripes).await?,
                None => {
                    return Err(keep(format_args!(
                        "its version {} was removed by a client, or never copied",
                        version_id(version)
                    )));
                }
            }
        }
        // Keep a key that differs: once its source files are pruned, the verification could no longer report it.
        let versions = listed(name, &source.versions, self.migration.settings.all_versions);
        let finding = compare(self.migration, &versions, &local).finding(&versions, &local, 0);
        if is_migrating && !versions.is_empty() && finding.is_some_and(|finding| finding.is_difference()) {
            return Err(keep("it counts as different; see `cairn migrate verify`"));
        }
        Ok(Decision::Remove { fingerprint: source.fingerprint, stripes })
    }

    async fn compare_version(
        &self,
        key: &ObjectKey,
        version: &Version,
        row: &ObjectRow,
        stripes: &mut BTreeSet<StripeId>,
    ) -> Result<(), Stop> {
        let Some((copied, _)) = row.object() else { return Ok(()) };
        let object = ObjectRef { key: key.as_str(), version: Some(version_id(version)), etag: Some(&version.etag) };
        let (found, mut body) = self.source.get(object, 0..version.size).await?;
        // Compare the properties only if MinIO may have run since the copy. Otherwise a client here caused any difference.
        let may_have_changed =
            self.migration.settings.files.as_ref().is_none_or(|files| files.digests != *self.digests);
        if may_have_changed && !has_same_properties(copied, &found, version) {
            return Err(keep("its metadata, tags or lock differ, and MinIO may have changed them since the copy"));
        }
        let mut original = blake3::Hasher::new();
        while let Some(bytes) = body.try_next().await? {
            original.update(&bytes);
        }
        if self.hash_copy(key, row, &found, stripes).await? != original.finalize() {
            return Err(keep(format_args!("the bytes of its version {} differ", version_id(version))));
        }
        Ok(())
    }

    /// Hashes Cairn's copy of a version, and adds the stripes that store it to `stripes`.
    async fn hash_copy(
        &self,
        key: &ObjectKey,
        row: &ObjectRow,
        original: &SourceObject,
        stripes: &mut BTreeSet<StripeId>,
    ) -> Result<blake3::Hash, Stop> {
        let customer_key =
            if let Some(EncryptionMode::Customer(key)) = &original.encryption { Some(key) } else { None };
        let mut hash = blake3::Hasher::new();
        let mut start = 0;
        while start < original.head.size {
            let view = self.deps.client.read().await.map_err(failed)?;
            let row = query::version(&view, self.bucket, key, VersionChoice::Exactly(row.version)).map_err(failed)?;
            let (copied, content) =
                row.as_ref().and_then(ObjectRow::object).ok_or_else(|| keep("it changed during the comparison"))?;
            let mut end = copied.size.min(start + STEP_BYTES);
            let extents = query::locate(&view, content, start..end, STEP_EXTENTS).map_err(failed)?;
            end = extents.last().map_or(end, |last| end.min(last.object_offset + u64::from(last.length)));
            for extent in extents {
                match extent.place {
                    LocatedPlace::Inline(_) => {}
                    LocatedPlace::Stripe { id, .. } => drop(stripes.insert(id)),
                    LocatedPlace::Remote => {
                        return Err(keep("its copy is in a remote storage class, which has no redundancy"));
                    }
                }
            }
            let cipher = self.deps.objects.keys().unwrap_key(copied.encryption.as_ref(), customer_key).await?;
            let mut body =
                self.deps.objects.read(ReadSource { view, content: content.clone(), cipher }, start..end).await?;
            while let Some(bytes) = body.try_next().await.map_err(failed)? {
                hash.update(&bytes);
            }
            start = end;
        }
        Ok(hash.finalize())
    }
}

fn has_same_properties(copied: &Attributes, found: &SourceObject, version: &Version) -> bool {
    let original = attributes(&found.head, copied.etag);
    (&copied.headers, &copied.metadata, copied.lock) == (&original.headers, &original.metadata, original.lock)
        && copied.tags.as_deref().unwrap_or_default() == version.tags
}
