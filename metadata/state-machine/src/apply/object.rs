//! Object writes, deletes and attribute changes.
//!
//! ```text
//! versioning   newest (table Object)      older (table OlderVersion)
//! Off          the null version           none
//! Enabled      each write adds one        receives the previous newest version
//! Suspended    the null version           receives the previous newest version unless it is null;
//!                                         any existing null version is deleted
//! ```
//!
//! A delete without a version id adds a delete marker, or removes the null version if versioning is off. A delete with
//! a version id removes that version permanently, and the next older one may become the newest. A key has at most one
//! null version, which the newest row points to.
//!
//! Every removal of a version goes through [`ObjectUpdate::release_version`], which enforces Object Lock (invariant
//! 12).

use std::rc::Rc;

use bytes::Bytes;
use cairn_core::{BucketId, ObjectKey, SessionId, VersionId};

use crate::apply::condition::check_conditions;
use crate::apply::content;
use crate::apply::context::Context;
use crate::apply::inline::Owner;
use crate::apply::limit::Charges;
use crate::apply::quota;
use crate::apply::session::check_alive;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::{Conditions, NewContent, VersionChoice};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table, write_terminated};
use crate::rows::acl::Acl;
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Quota, Versioning};
use crate::rows::identity::EntityId;
use crate::rows::lock::{BucketLock, Bypass, Retention, VersionLock};
use crate::rows::object::{Attributes, ObjectRow, OlderVersionRow, VersionKind};
use crate::rows::upload::{UploadId, UploadRow};
use crate::source::RowSource;

/// The limit for the headers, metadata and tags of one version; well above the S3 request limits.
pub(crate) const ATTRIBUTES_BYTES_MAX: usize = 32 * 1024;

/// Creates a version. If it completes `upload`, its content must be a manifest of that upload's parts.
#[expect(clippy::too_many_arguments, reason = "the fields of one operation, all of distinct types")]
pub(crate) fn put<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    attributes: &Attributes,
    content: &NewContent,
    upload: Option<UploadId>,
    conditions: &Conditions,
    session: SessionId,
) -> Result<Outcome, Stop> {
    validate_attributes(attributes)?;
    let mut object = ObjectUpdate::open(rows, bucket, key)?;
    check_conditions(conditions, object.newest.as_deref())?;
    check_alive(rows, session)?;
    // Acquire the new content before releasing the old, so that a copy onto itself keeps its data.
    let is_encrypted = attributes.encryption.is_some();
    let owner = Owner { bucket, key, version: Some(context.version()), part: None, is_encrypted };
    let (content, bytes) = content::acquire(rows, context, attributes.profile, owner, content, upload, session)?;
    if bytes != attributes.size {
        return Err(malformed("the size does not match the content"));
    }
    let null = object.versioning != Versioning::Enabled;
    let mut attributes = attributes.clone();
    attributes.lock = object.lock_for_new_version(attributes.lock, context)?;
    let kind = VersionKind::Object { attributes, content };
    let writer = match upload {
        Some(upload) => rows.require::<UploadRow>(&(bucket, key.clone(), upload))?.writer,
        None => context.writer,
    };
    let version = object.add(rows, context, kind, null, writer)?;
    quota::check_version(rows, bucket, object.quota, (&object.before, &object.ledger), upload)?;
    // Completing an upload releases at least as much as it adds.
    if upload.is_none() {
        object.charges.check(rows)?;
    }
    object.close(rows)?;
    Ok(Outcome::Put { version, null, modified: context.time })
}

/// Finds a current or noncurrent version by id.
pub(crate) fn find<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    bucket: BucketId,
    key: &ObjectKey,
    version: VersionId,
) -> Result<Option<Rc<ObjectRow>>, Stop> {
    match rows.get_at::<ObjectRow>(&newest_key(bucket, key))? {
        Some(newest) if newest.version == version => Ok(Some(newest)),
        Some(_) => {
            let older = rows.get_at::<OlderVersionRow>(&older_key(bucket, key, version))?;
            Ok(older.map(|row| Rc::new(row.0.clone())))
        }
        None => Ok(None),
    }
}

/// The version that a client's choice selects, which may be a delete marker.
pub(crate) fn select<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    bucket: BucketId,
    key: &ObjectKey,
    choice: VersionChoice,
) -> Result<Option<Rc<ObjectRow>>, Stop> {
    let object = ObjectUpdate::open(rows, bucket, key)?;
    object.choose(choice).map_or(Ok(None), |version| object.version(rows, version))
}

pub(crate) fn delete<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    choice: VersionChoice,
    conditions: &Conditions,
    bypass: Option<Bypass>,
) -> Result<Outcome, Stop> {
    let mut object = ObjectUpdate::open(rows, bucket, key)?;
    let (version, null, marker) = match (choice, object.versioning) {
        (VersionChoice::Newest, Versioning::Enabled | Versioning::Suspended) => {
            check_conditions(conditions, object.newest.as_deref())?;
            super::capacity::admit_marker(rows)?;
            let null = object.versioning == Versioning::Suspended;
            let version = object.add(rows, context, VersionKind::DeleteMarker, null, context.writer)?;
            // Deleting an object must work in a full bucket. Such a marker needs an object below it, which the quota
            // admitted, so these markers at most double the count.
            if object.ledger.objects == object.before.objects {
                quota::check_version(rows, bucket, object.quota, (&object.before, &object.ledger), None)?;
                object.charges.check(rows)?;
            }
            (Some(version), null, true)
        }
        (choice, _) => {
            let wanted = object.choose(choice);
            let row = match wanted {
                Some(version) => object.version(rows, version)?,
                None => None,
            };
            check_conditions(conditions, row.as_deref())?;
            match row {
                Some(row) => {
                    object.remove(rows, context, &row, bypass)?;
                    (Some(row.version), row.null, row.object().is_none())
                }
                None => (None, choice == VersionChoice::Null, false),
            }
        }
    };
    object.close(rows)?;
    Ok(Outcome::Deleted { version, null, marker })
}

fn validate_attributes(attributes: &Attributes) -> Result<(), Stop> {
    if attributes.acl.as_ref().is_some_and(|acl| !acl.is_bounded()) {
        return Err(malformed("the object ACL is too large"));
    }
    if attributes.encryption.as_ref().is_some_and(|encryption| !encryption.is_valid()) {
        return Err(malformed("invalid object encryption"));
    }
    if attributes.weight() > ATTRIBUTES_BYTES_MAX {
        return Err(malformed("the object attributes are too large"));
    }
    Ok(())
}

type VersionRef<'k> = (BucketId, &'k ObjectKey, VersionChoice);

/// Changes the attributes of a version. Its content, id and `Last-Modified` are preserved.
pub(crate) fn update_attributes<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    (bucket, key, choice): VersionRef<'_>,
    change: impl FnOnce(&mut Attributes, Option<BucketLock>) -> Result<(), Stop>,
) -> Result<Outcome, Stop> {
    let object = ObjectUpdate::open(rows, bucket, key)?;
    let absent = || match choice {
        VersionChoice::Newest => Rejection::NoSuchKey,
        VersionChoice::Null | VersionChoice::Exactly(_) => Rejection::NoSuchVersion,
    };
    let wanted = object.choose(choice).ok_or_else(absent)?;
    let mut row = (*object.version(rows, wanted)?.ok_or_else(absent)?).clone();
    let VersionKind::Object { attributes, .. } = &mut row.kind else {
        return Err(match choice {
            VersionChoice::Newest => Rejection::NoSuchKey,
            _ => Rejection::IsDeleteMarker,
        }
        .into());
    };
    change(attributes, object.lock)?;
    validate_attributes(attributes)?;
    let (version, null) = (row.version, row.null);
    if object.newest.as_deref().is_some_and(|newest| newest.version == version) {
        rows.put_at(&object.newest_key, row)?;
    } else {
        rows.put_at(&older_key(bucket, key, version), OlderVersionRow(row))?;
    }
    Ok(Outcome::AttributesUpdated { version, null })
}

pub(crate) fn set_tags<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    version_ref: VersionRef<'_>,
    tags: Option<&Vec<(String, String)>>,
) -> Result<Outcome, Stop> {
    update_attributes(rows, version_ref, |attributes, _| {
        attributes.tags = tags.cloned();
        Ok(())
    })
}

pub(crate) fn set_acl<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    version_ref: VersionRef<'_>,
    acl: Option<&Acl>,
) -> Result<Outcome, Stop> {
    update_attributes(rows, version_ref, |attributes, _| {
        attributes.acl = acl.cloned();
        Ok(())
    })
}

pub(crate) fn set_retention<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    version_ref: VersionRef<'_>,
    retention: Option<Retention>,
    bypass: Option<Bypass>,
) -> Result<Outcome, Stop> {
    update_attributes(rows, version_ref, |attributes, bucket_lock| {
        bucket_lock.ok_or(Rejection::ObjectLockNotEnabled)?;
        let lock = attributes.lock.unwrap_or_default();
        if !lock.allows_change(retention, context.lock_time, bypass) {
            return Err(Rejection::Locked.into());
        }
        attributes.lock = Some(VersionLock { retention, ..lock });
        Ok(())
    })
}

pub(crate) fn set_legal_hold<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    version_ref: VersionRef<'_>,
    held: bool,
) -> Result<Outcome, Stop> {
    update_attributes(rows, version_ref, |attributes, bucket_lock| {
        bucket_lock.ok_or(Rejection::ObjectLockNotEnabled)?;
        attributes.lock = Some(VersionLock { legal_hold: Some(held), ..attributes.lock.unwrap_or_default() });
        Ok(())
    })
}

/// The state of one key while an operation changes it.
struct ObjectUpdate<'k> {
    bucket: BucketId,
    key: &'k ObjectKey,
    newest_key: Bytes,
    newest: Option<Rc<ObjectRow>>,
    versioning: Versioning,
    lock: Option<BucketLock>,
    quota: Option<Quota>,
    before: BucketLedgerRow,
    ledger: BucketLedgerRow,
    account: Option<EntityId>,
    charges: Charges,
}

impl<'k> ObjectUpdate<'k> {
    fn open<S: RowSource + ?Sized>(
        rows: &mut Transaction<'_, S>,
        bucket: BucketId,
        key: &'k ObjectKey,
    ) -> Result<Self, Stop> {
        let row = rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
        let ledger = *rows.require::<BucketLedgerRow>(&bucket)?;
        let newest_key = newest_key(bucket, key);
        let newest = rows.get_at::<ObjectRow>(&newest_key)?;
        let (versioning, lock, quota) = (row.versioning, row.lock, row.quota);
        let (account, charges) = (row.charged_account(), Charges::default());
        Ok(Self { bucket, key, newest_key, newest, versioning, lock, quota, before: ledger, ledger, account, charges })
    }

    /// The lock of a new version: the requested one, with the bucket's default retention if none was requested.
    fn lock_for_new_version(
        &self,
        requested: Option<VersionLock>,
        context: &Context<'_>,
    ) -> Result<Option<VersionLock>, Stop> {
        let Some(bucket_lock) = self.lock else {
            return if requested.is_some() { Err(Rejection::ObjectLockNotEnabled.into()) } else { Ok(None) };
        };
        let default = bucket_lock.default.map(|default| default.starting_at(context.time));
        let Some(requested) = requested else {
            return Ok(default.map(|retention| VersionLock { retention: Some(retention), legal_hold: None }));
        };
        Ok(Some(VersionLock { retention: requested.retention.or(default), ..requested }))
    }

    fn close<S: RowSource + ?Sized>(self, rows: &mut Transaction<'_, S>) -> Result<(), Stop> {
        self.charges.record(rows)?;
        if self.ledger == self.before { Ok(()) } else { rows.put(&self.bucket, self.ledger) }
    }

    fn add<S: RowSource + ?Sized>(
        &mut self,
        rows: &mut Transaction<'_, S>,
        context: &Context<'_>,
        kind: VersionKind,
        null: bool,
        writer: Option<EntityId>,
    ) -> Result<VersionId, Stop> {
        let version = context.version();
        let mut older_null = None;
        if let Some(replaced) = self.newest.clone() {
            assert!(replaced.version < version, "invariant 3: version ids increase in log order");
            older_null = if replaced.null { Some(replaced.version) } else { replaced.older_null };
            match older_null {
                Some(_) if null && replaced.null => self.release_version(rows, context, &replaced, None)?,
                Some(old) if null => {
                    self.demote(rows, &replaced)?;
                    let key = older_key(self.bucket, self.key, old);
                    let row = rows.get_at::<OlderVersionRow>(&key)?.ok_or_else(|| missing(&key))?;
                    rows.remove_at::<OlderVersionRow>(&key)?;
                    self.release_version(rows, context, &row.0, None)?;
                }
                _ => self.demote(rows, &replaced)?,
            }
            if null {
                older_null = None;
            }
            if replaced.object().is_some() {
                self.ledger.objects -= 1;
            }
        }
        if let VersionKind::Object { attributes, .. } = &kind {
            self.ledger.objects += 1;
            self.ledger.bytes += attributes.size;
        }
        self.ledger.versions += 1;
        let row = ObjectRow { version, null, modified: context.time, kind, older_null, writer };
        self.charges.add([self.account, writer], row.usage());
        rows.put_at(&self.newest_key, row)?;
        Ok(version)
    }

    /// Moves the newest version to the table of older versions.
    fn demote<S: RowSource + ?Sized>(&self, rows: &mut Transaction<'_, S>, row: &ObjectRow) -> Result<(), Stop> {
        let older = OlderVersionRow(ObjectRow { older_null: None, ..row.clone() });
        rows.put_at(&older_key(self.bucket, self.key, row.version), older)
    }

    /// Releases a version's content and updates the ledger. Rejects the operation if the version is locked.
    fn release_version<S: RowSource + ?Sized>(
        &mut self,
        rows: &mut Transaction<'_, S>,
        context: &Context<'_>,
        row: &ObjectRow,
        bypass: Option<Bypass>,
    ) -> Result<(), Stop> {
        let lock = row.object().and_then(|(attributes, _)| attributes.lock);
        if lock.is_some_and(|lock| lock.prevents_delete(context.lock_time, bypass)) {
            return Err(Rejection::Locked.into());
        }
        self.charges.remove([self.account, row.writer], row.usage());
        let underflow = "invariant 11: a bucket counts every version";
        self.ledger.versions = self.ledger.versions.checked_sub(1).expect(underflow);
        let Some((attributes, content)) = row.object() else { return Ok(()) };
        self.ledger.bytes = self.ledger.bytes.checked_sub(attributes.size).expect(underflow);
        content::release(rows, context, content)
    }

    /// Resolves a selector to a version id, which need not exist.
    fn choose(&self, choice: VersionChoice) -> Option<VersionId> {
        let newest = self.newest.as_deref()?;
        match choice {
            VersionChoice::Newest => Some(newest.version),
            VersionChoice::Null if newest.null => Some(newest.version),
            VersionChoice::Null => newest.older_null,
            VersionChoice::Exactly(version) => Some(version),
        }
    }

    fn version<S: RowSource + ?Sized>(
        &self,
        rows: &mut Transaction<'_, S>,
        version: VersionId,
    ) -> Result<Option<Rc<ObjectRow>>, Stop> {
        find(rows, self.bucket, self.key, version)
    }

    /// Removes a version permanently. If it was the newest, the next older one replaces it.
    fn remove<S: RowSource + ?Sized>(
        &mut self,
        rows: &mut Transaction<'_, S>,
        context: &Context<'_>,
        row: &ObjectRow,
        bypass: Option<Bypass>,
    ) -> Result<(), Stop> {
        let newest = self.newest.clone().expect("a key with versions has a newest version");
        self.release_version(rows, context, row, bypass)?;
        if newest.version != row.version {
            rows.remove_at::<OlderVersionRow>(&older_key(self.bucket, self.key, row.version))?;
            if row.null {
                let without = ObjectRow { older_null: None, ..(*newest).clone() };
                rows.put_at(&self.newest_key, without)?;
            }
            return Ok(());
        }
        if row.object().is_some() {
            self.ledger.objects -= 1;
        }
        let prefix = older_prefix(self.bucket, self.key);
        // A bucket that was never versioned has no older versions.
        let next = match self.versioning {
            Versioning::Off => None,
            _ => rows.first::<OlderVersionRow>(&prefix, 1)?.pop(),
        };
        let Some((key, next)) = next else {
            return rows.remove_at::<ObjectRow>(&self.newest_key);
        };
        rows.remove_at::<OlderVersionRow>(&key)?;
        let next = &next.0;
        if next.object().is_some() {
            self.ledger.objects += 1;
        }
        let older_null = newest.older_null.filter(|&null| null != next.version);
        rows.put_at(&self.newest_key, ObjectRow { older_null, ..next.clone() })
    }
}

fn newest_key(bucket: BucketId, key: &ObjectKey) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + BucketId::BYTES + key.as_str().len());
    bytes.push(Table::Object as u8);
    bytes.extend_from_slice(&bucket.to_bytes());
    bytes.extend_from_slice(key.as_str().as_bytes());
    Bytes::from(bytes)
}

fn older_key(bucket: BucketId, key: &ObjectKey, version: VersionId) -> Bytes {
    OlderVersionRow::key(&(bucket, key.clone(), version))
}

fn older_prefix(bucket: BucketId, key: &ObjectKey) -> Vec<u8> {
    let mut prefix = vec![Table::OlderVersion as u8];
    prefix.extend_from_slice(&bucket.to_bytes());
    write_terminated(key.as_str().as_bytes(), &mut prefix);
    prefix
}

fn missing(key: &[u8]) -> Stop {
    Stop::Rows(crate::source::RowError::missing::<OlderVersionRow>(key))
}
