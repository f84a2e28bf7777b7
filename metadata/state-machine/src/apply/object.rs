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
//! 12). Every row that is overwritten or removed goes through [`Recorder::save`], which keeps history (invariant 23).

mod foreign_id;
pub(crate) mod import;
pub(crate) mod received;

use std::rc::Rc;

use bytes::Bytes;
use cairn_core::{BucketId, ObjectKey, SessionId, VersionId, WallTime};

use self::import::KeyChanges;
use crate::apply::condition::check_conditions;
use crate::apply::context::Context;
use crate::apply::history::record::{Fate, Place, Recorder};
use crate::apply::history::usage::{self, Totals};
use crate::apply::inline::Owner;
use crate::apply::limit::Charges;
use crate::apply::quota;
use crate::apply::session::check_alive;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{bucket, capacity, clock, content};
use crate::arithmetic::Arithmetic;
use crate::operation::{Conditions, ImportPlace, NewContent, VersionChoice};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::acl::Acl;
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Quota, Versioning};
use crate::rows::change::{Event, VersionSummary};
use crate::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use crate::rows::foreign_id::{ForeignIdRow, IdPrefix};
use crate::rows::identity::EntityId;
use crate::rows::lock::{BucketLock, Bypass, Retention, VersionLock};
use crate::rows::migration::ranked_version;
use crate::rows::object::{Attributes, ObjectRow, OlderVersionRow, VersionKind};
use crate::rows::replication::{Origin, Stamp};
use crate::rows::upload::{UploadId, UploadRow};

/// The limit for the headers, metadata and tags of one version; well above the S3 request limits.
pub(crate) const ATTRIBUTES_BYTES_MAX: usize = 32 * 1024;

/// Creates a version. If it completes `upload`, its content must be a manifest of that upload's parts.
#[expect(clippy::too_many_arguments, reason = "the fields of one operation, all of distinct types")]
pub(crate) fn put(
    rows: &mut Transaction<'_>,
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
    check_conditions(rows, conditions, object.newest.as_deref())?;
    check_alive(rows, session)?;
    object.recorder.admit(rows, context)?;
    object.replica = conditions.replica;
    let event = match (upload, content) {
        (Some(_), _) => Event::CompleteUpload,
        (None, NewContent::Shared { .. }) => Event::Copy,
        (None, _) => Event::Put,
    };
    // Acquire the new content before releasing the old, so that a copy onto itself keeps its data.
    let is_encrypted = attributes.encryption.is_some();
    let owner = Owner { bucket, key, version: Some(context.version()), part: None, is_encrypted };
    let (content, bytes) = content::acquire(rows, context, attributes.profile, owner, content, upload, session)?;
    if bytes != attributes.size {
        return Err(malformed("the size does not match the content"));
    }
    let mut attributes = attributes.clone();
    attributes.lock = object.lock_for_new_version(attributes.lock, context)?;
    let kind = VersionKind::Object { attributes, content };
    let writer = match upload {
        Some(upload) => rows.require::<UploadRow>(&(bucket, key.clone(), upload))?.writer,
        None => context.writer,
    };
    // Skip the quota check when a multipart upload completes, because its parts are already counted.
    let totals = object.totals(rows, context, upload.is_some() || context.group.is_some())?;
    let added = object.add(rows, context, kind, writer)?;
    object.check_quotas(rows, context, upload)?;
    object.close(rows, context, event, added.clone())?;
    totals.check(rows)?;
    let foreign_id = added.foreign_id.filter(|_| context.import.is_none());
    Ok(Outcome::Put { version: added.version, null: added.null, modified: context.time, foreign_id })
}

pub(crate) fn check(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    conditions: &Conditions,
) -> Result<Outcome, Stop> {
    let newest = select(rows, bucket, key, VersionChoice::Newest)?;
    check_conditions(rows, conditions, newest.as_deref())?;
    Ok(Outcome::Done)
}

/// For a rewind: makes the key's current object equal to `wanted`, by an ordinary write, attribute change or delete. It never
/// changes an Object Lock, and restores no public grant that the bucket now blocks.
pub(crate) fn revert(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key): (BucketId, &ObjectKey),
    wanted: Option<&ObjectRow>,
    administrator: bool,
) -> Result<(), Stop> {
    let mut object = ObjectUpdate { by_rewind: true, ..ObjectUpdate::open(rows, bucket, key)? };
    let (newest, past) = (object.newest.clone(), wanted.and_then(ObjectRow::object));
    if !administrator && (past.is_some() || object.versioning != Versioning::Off) {
        object.recorder.admit(rows, context)?;
    }
    // An administrator's rewind is exempt from the history quota, because an attacker can fill a quota with history.
    let totals = object.totals(rows, context, administrator || past.is_none())?;
    let mut acl = past.and_then(|(past, _)| past.acl.clone());
    if let Some(acl) = &mut acl
        && let Some(config) = rows.get::<BucketConfigRow>(&(bucket, ConfigKind::PublicAccess))?
        && matches!(config.config, BucketConfig::PublicAccess(block) if block.block_acls)
    {
        acl.grants.retain(|grant| !grant.is_public());
    }
    let (event, subject) = match (newest, past) {
        (Some(newest), Some((past, _))) if wanted.is_some_and(|wanted| wanted.version == newest.version) => {
            let (mut row, mut event) = ((*newest).clone(), Event::Tags);
            if let VersionKind::Object { attributes, .. } = &mut row.kind {
                event = if attributes.acl == acl { event } else { Event::Acl };
                (attributes.tags, attributes.acl) = (past.tags.clone(), acl);
            }
            row.origin = replica_origin(&newest);
            (event, object.amend(rows, context, &newest, row)?)
        }
        (_, Some((past, content))) => {
            content::share(rows, content)?;
            let attributes =
                Attributes { lock: object.lock_for_new_version(None, context)?, upload: None, acl, ..past.clone() };
            let kind = VersionKind::Object { attributes, content: content.clone() };
            let added = object.add(rows, context, kind, context.writer)?;
            object.check_quotas(rows, context, None)?;
            (Event::Copy, added)
        }
        (Some(newest), None) if object.versioning == Versioning::Off => {
            (Event::Delete, object.remove(rows, context, &newest, None)?)
        }
        (Some(_), None) => (Event::DeleteMarker, object.add(rows, context, VersionKind::DeleteMarker, context.writer)?),
        (None, None) => return Ok(()),
    };
    object.close(rows, context, event, subject)?;
    totals.check(rows)
}

/// Adds a version to a fork with its original id and date, as the oldest of its key. The version becomes private, because the
/// bucket policy that restricted its ACL is not copied.
pub(crate) fn append(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key): (BucketId, &ObjectKey),
    source: &ObjectRow,
    is_newest: bool,
) -> Result<(), Stop> {
    let bucket_row = rows.require::<BucketRow>(&bucket)?;
    let mut object = ObjectUpdate::of(rows, (bucket, &bucket_row), key)?;
    if object.newest.is_none() != is_newest || object.version(rows, source.version)?.is_some() {
        return Err(malformed("the versions of a key must be copied once, and the newest first"));
    }
    let totals = object.totals(rows, context, false)?;
    let mut row = ObjectRow { older_null: None, writer: context.writer, origin: None, ..source.clone() };
    if let VersionKind::Object { attributes, content } = &mut row.kind {
        (attributes.lock, attributes.upload, attributes.acl) = (None, None, None);
        content::share(rows, content)?;
    }
    object.add_beneath(rows, context, row)?;
    object.check_quotas(rows, context, None)?;
    object.close(rows, context, Event::Copy, VersionSummary::of(source))?;
    totals.check(rows)
}

/// Finds a current or noncurrent version by id.
pub(crate) fn find(
    rows: &mut Transaction<'_>,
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
pub(crate) fn select(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    choice: VersionChoice,
) -> Result<Option<Rc<ObjectRow>>, Stop> {
    let object = ObjectUpdate::open(rows, bucket, key)?;
    object.choose(choice).map_or(Ok(None), |version| object.version(rows, version))
}

pub(crate) fn delete(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    choice: VersionChoice,
    conditions: &Conditions,
    bypass: Option<Bypass>,
) -> Result<Outcome, Stop> {
    let mut object = ObjectUpdate::open(rows, bucket, key)?;
    if conditions.replica.is_some() && choice != VersionChoice::Newest {
        return Err(malformed("the replica of a delete cannot name a version"));
    }
    object.replica = conditions.replica;
    let (event, subject) = match (choice, object.versioning) {
        (VersionChoice::Newest, Versioning::Enabled | Versioning::Suspended) => {
            check_conditions(rows, conditions, object.newest.as_deref())?;
            capacity::admit_row(rows)?;
            object.recorder.admit(rows, context)?;
            let marker = object.add(rows, context, VersionKind::DeleteMarker, context.writer)?;
            // Check the quota only if the marker hides no object, because deletes must work in a full bucket. Each hidden object
            // passed the quota, so the exempt markers can at most double the number of versions.
            if object.ledger.objects == object.before.objects {
                quota::check_version(rows, bucket, object.quota, (&object.before, &object.ledger), None)?;
                object.charges.check(rows)?;
            }
            (Event::DeleteMarker, marker)
        }
        (choice, _) => {
            let row = object.choose(choice).map_or(Ok(None), |version| object.version(rows, version))?;
            check_conditions(rows, conditions, row.as_deref())?;
            let Some(row) = row else {
                // Nothing was found here, but during a migration the version may still be at the source. Record the delete, so
                // that the version is not imported later.
                if let Some(changes) = object.key_changes.filter(|_| !matches!(choice, VersionChoice::Exactly(_))) {
                    capacity::admit_row(rows)?;
                    changes.close(rows, context, (bucket, key), true)?;
                }
                let null = choice == VersionChoice::Null;
                return Ok(Outcome::Deleted { version: None, null, marker: false, foreign_id: None });
            };
            (Event::Delete, object.remove(rows, context, &row, bypass)?)
        }
    };
    object.close(rows, context, event, subject.clone())?;
    let VersionSummary { version, null, size, foreign_id, .. } = subject;
    let foreign_id = foreign_id.filter(|_| event == Event::DeleteMarker && context.import.is_none());
    Ok(Outcome::Deleted { version: Some(version), null, marker: size.is_none(), foreign_id })
}

pub(crate) fn validate_attributes(attributes: &Attributes) -> Result<(), Stop> {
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
fn update_attributes(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, key, choice): VersionRef<'_>,
    event: Event,
    change: impl FnOnce(&mut Attributes, Option<BucketLock>, &ObjectRow) -> Result<(), Stop>,
) -> Result<Outcome, Stop> {
    let mut object = ObjectUpdate::open(rows, bucket, key)?;
    let absent = || match choice {
        VersionChoice::Newest => Rejection::NoSuchKey,
        VersionChoice::Null | VersionChoice::Exactly(_) => Rejection::NoSuchVersion,
    };
    let wanted = object.choose(choice).ok_or_else(absent)?;
    let before = object.version(rows, wanted)?.ok_or_else(absent)?;
    let mut row = (*before).clone();
    let VersionKind::Object { attributes, .. } = &mut row.kind else {
        return Err(match choice {
            VersionChoice::Newest => Rejection::NoSuchKey,
            _ => Rejection::IsDeleteMarker,
        }
        .into());
    };
    let old_lock = attributes.lock;
    change(attributes, object.lock, &before)?;
    validate_attributes(attributes)?;
    let protects = attributes.lock.is_some_and(|lock| lock.is_much_stronger_than(old_lock, context.lock_time));
    if row != *before {
        // With history or a feed, every change adds rows, so check the limits. A change that makes the lock much stronger is
        // exempt: it protects data, and only a few such changes can follow each other.
        if !protects {
            object.recorder.admit(rows, context)?;
            if object.recorder.is_recording() {
                capacity::admit_row(rows)?;
            }
        }
        row.origin = replica_origin(&before);
        let subject = object.amend(rows, context, &before, row)?;
        object.close(rows, context, event, subject)?;
    }
    Ok(Outcome::AttributesUpdated { version: before.version, null: before.null, foreign_id: before.foreign_id.clone() })
}

pub(crate) fn set_tags(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    version_ref: VersionRef<'_>,
    tags: Option<&Vec<(String, String)>>,
) -> Result<Outcome, Stop> {
    let event = if tags.is_some() { Event::Tags } else { Event::TagsRemoved };
    update_attributes(rows, context, version_ref, event, |attributes, _, _| {
        attributes.tags = tags.cloned();
        Ok(())
    })
}

pub(crate) fn set_acl(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    version_ref: VersionRef<'_>,
    acl: Option<&Acl>,
) -> Result<Outcome, Stop> {
    update_attributes(rows, context, version_ref, Event::Acl, |attributes, _, _| {
        attributes.acl = acl.cloned();
        Ok(())
    })
}

pub(crate) fn set_retention(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    version_ref: VersionRef<'_>,
    retention: Option<Retention>,
    bypass: Option<Bypass>,
) -> Result<Outcome, Stop> {
    let clock = clock::read(rows)?;
    update_attributes(rows, context, version_ref, Event::Retention, |attributes, bucket_lock, row| {
        bucket_lock.ok_or(Rejection::ObjectLockNotEnabled)?;
        let lock = attributes.lock.unwrap_or_default();
        // Two dates are needed: `has_ended` treats a retention period whose start is still provisional as running, and `held` has
        // the corrected retain-until date with which the new one is compared.
        let has_ended =
            lock.corrected(row.modified, row.period_start(&clock)).allows_change(None, context.lock_time, None);
        let held = lock.corrected(row.modified, clock.corrected(row.modified, row.version.index));
        if !has_ended && !held.allows_change(retention, WallTime(0), bypass) {
            return Err(Rejection::Locked.into());
        }
        attributes.lock = Some(VersionLock { retention, ..lock });
        Ok(())
    })
}

pub(crate) fn set_legal_hold(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    version_ref: VersionRef<'_>,
    held: bool,
) -> Result<Outcome, Stop> {
    update_attributes(rows, context, version_ref, Event::LegalHold, |attributes, bucket_lock, _| {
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
    id_prefix: Option<IdPrefix>,
    /// The stamp of the change, if a source of release 0.2.0 sent it.
    replica: Option<Stamp>,
    before: BucketLedgerRow,
    ledger: BucketLedgerRow,
    account: Option<EntityId>,
    charges: Charges,
    recorder: Recorder<'k>,
    by_rewind: bool,
    /// Set during a migration.
    key_changes: Option<KeyChanges>,
}

impl<'k> ObjectUpdate<'k> {
    fn open(rows: &mut Transaction<'_>, bucket: BucketId, key: &'k ObjectKey) -> Result<Self, Stop> {
        let row = bucket::usable(rows, bucket)?;
        Self::of(rows, (bucket, &row), key)
    }

    fn of(rows: &mut Transaction<'_>, (bucket, row): (BucketId, &BucketRow), key: &'k ObjectKey) -> Result<Self, Stop> {
        let ledger = *rows.require::<BucketLedgerRow>(&bucket)?;
        let newest_key = newest_key(bucket, key);
        let newest = rows.get_at::<ObjectRow>(&newest_key)?;
        let (versioning, lock, quota) = (row.versioning, row.lock, row.quota);
        let (account, charges) = (row.charged_account(), Charges::default());
        let (recorder, by_rewind) = (Recorder::open(rows, bucket, account, key)?, false);
        Ok(Self {
            bucket,
            key,
            newest_key,
            newest,
            versioning,
            lock,
            quota,
            id_prefix: row.id_prefix,
            replica: None,
            before: ledger,
            ledger,
            account,
            charges,
            recorder,
            by_rewind,
            key_changes: row.migration.map(|id| KeyChanges::open(rows, (bucket, key), id, versioning)).transpose()?,
        })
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
        let default = bucket_lock.default.filter(|_| context.import.is_none()).map(|it| it.starting_at(context.time));
        let Some(requested) = requested else {
            return Ok(default.map(|retention| VersionLock { retention: Some(retention), legal_hold: None }));
        };
        Ok(Some(VersionLock { retention: requested.retention.or(default), ..requested }))
    }

    /// Checks the quotas of the bucket, account and user, except in an atomic group, which checks once at its end. `upload` is
    /// the multipart upload that the new version completes.
    fn check_quotas(
        &self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        upload: Option<UploadId>,
    ) -> Result<(), Stop> {
        if context.group.is_some() {
            return Ok(());
        }
        quota::check_version(rows, self.bucket, self.quota, (&self.before, &self.ledger), upload)?;
        // Completing an upload cannot raise the usage of an account or user, because the parts were already counted.
        if upload.is_none() { self.charges.check(rows) } else { Ok(()) }
    }

    fn totals(&self, rows: &mut Transaction<'_>, context: &Context<'_>, is_exempt: bool) -> Result<Totals, Stop> {
        Totals::of(rows, usage::payers(self.account, context.writer).filter(|_| !is_exempt))
    }

    fn close(
        self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        event: Event,
        subject: VersionSummary,
    ) -> Result<(), Stop> {
        let is_null = subject.null;
        self.recorder.close(rows, context, (event, subject, self.by_rewind), &self.newest_key)?;
        if let Some(changes) = self.key_changes {
            let is_amendment =
                matches!(event, Event::Tags | Event::TagsRemoved | Event::Acl | Event::Retention | Event::LegalHold);
            changes.close(rows, context, (self.bucket, self.key), is_null && !is_amendment)?;
        }
        self.charges.record(rows)?;
        if self.ledger == self.before { Ok(()) } else { rows.put(&self.bucket, self.ledger) }
    }

    fn add(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        kind: VersionKind,
        writer: Option<EntityId>,
    ) -> Result<VersionSummary, Stop> {
        let (version, mut null, mut modified) =
            (context.version(), self.versioning != Versioning::Enabled, context.time.into());
        if let Some(import) = &context.import {
            (null, modified) = (import.null || self.versioning == Versioning::Off, import.modified.into());
        }
        let ranked = context.import.as_ref().and_then(|import| match import.place {
            ImportPlace::Rank(rank) => Some(ranked_version(import.migration, rank)),
            ImportPlace::After(_) => None,
        });
        let version = ranked.unwrap_or(version);
        let foreign_id = self.new_foreign_id(context, version, null);
        let row = ObjectRow {
            version,
            null,
            modified,
            kind,
            older_null: None,
            writer,
            since: None,
            origin: None,
            foreign_id,
        };
        match ranked {
            Some(_) => self.add_beneath(rows, context, row),
            None => self.add_on_top(rows, context, row),
        }
    }

    fn add_on_top(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        row: ObjectRow,
    ) -> Result<VersionSummary, Stop> {
        let ObjectRow { version, null, .. } = row;
        let mut older_null = None;
        if let Some(replaced) = self.newest.clone() {
            assert!(replaced.version < version, "invariant 3: version ids increase in log order");
            older_null = if replaced.null { Some(replaced.version) } else { replaced.older_null };
            match older_null {
                Some(_) if null && replaced.null => self.release_version(rows, context, &replaced, None)?,
                Some(old) if null => {
                    self.demote(rows, context, &replaced)?;
                    let key = older_key(self.bucket, self.key, old);
                    let row = rows.get_at::<OlderVersionRow>(&key)?.ok_or_else(|| missing(&key))?;
                    rows.remove_at::<OlderVersionRow>(&key)?;
                    self.release_version(rows, context, &row.0, None)?;
                }
                _ => self.demote(rows, context, &replaced)?,
            }
            if null {
                older_null = None;
            }
            if replaced.object().is_some() {
                self.ledger.objects.decrease(1)?;
            }
        }
        let row = ObjectRow { older_null, origin: self.replica.map(Origin::Replica), ..row };
        self.ledger.objects.increase(u64::from(row.object().is_some()))?;
        self.register(rows, &row)?;
        let summary = VersionSummary::of(&row);
        rows.put_at(&self.newest_key, row).map(|()| summary)
    }

    /// Counts a new version, and indexes its id.
    fn register(&mut self, rows: &mut Transaction<'_>, row: &ObjectRow) -> Result<(), Stop> {
        self.ledger.versions.increase(1)?;
        self.ledger.bytes.increase(row.usage().bytes)?;
        self.charges.add([self.account, row.writer], row.usage())?;
        ForeignIdRow::key_of(self.bucket, self.key, row).map_or(Ok(()), |key| rows.put(&key, ForeignIdRow {}))
    }

    /// The table that a version was in when the operation began.
    fn place(&self, row: &ObjectRow) -> Place {
        if self.newest.as_ref().is_some_and(|newest| newest.version == row.version) {
            Place::Newest
        } else {
            Place::Older
        }
    }

    /// Replaces the row of a version with another row of the same version and content.
    fn amend(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        before: &ObjectRow,
        after: ObjectRow,
    ) -> Result<VersionSummary, Stop> {
        let (place, row) = (self.place(before), ObjectRow { since: Some(context.version()), ..after });
        self.recorder.save(rows, context, (before, place), Fate::Kept)?;
        match place {
            Place::Newest => rows.put_at(&self.newest_key, row)?,
            Place::Older => rows.put_at(&older_key(self.bucket, self.key, row.version), OlderVersionRow(row))?,
        }
        Ok(VersionSummary::of(before))
    }

    /// Moves the newest version to the table of older versions.
    fn demote(&mut self, rows: &mut Transaction<'_>, context: &Context<'_>, row: &ObjectRow) -> Result<(), Stop> {
        self.recorder.save(rows, context, (row, Place::Newest), Fate::Kept)?;
        let older = OlderVersionRow(ObjectRow { older_null: None, since: Some(context.version()), ..row.clone() });
        rows.put_at(&older_key(self.bucket, self.key, row.version), older)
    }

    /// Releases a version's content, or leaves it to history, and updates the ledger. Rejects the operation if the version is locked.
    fn release_version(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        row: &ObjectRow,
        bypass: Option<Bypass>,
    ) -> Result<(), Stop> {
        if let Some(lock) = row.object().and_then(|(attributes, _)| attributes.lock).filter(|_| !context.is_received())
        {
            let start = row.period_start(&*clock::read(rows)?);
            if lock.corrected(row.modified, start).prevents_delete(context.lock_time, bypass) {
                return Err(Rejection::Locked.into());
            }
        }
        if let Some(changes) = &mut self.key_changes {
            changes.remove(rows, context, (self.bucket, self.key), row)?;
        }
        self.charges.remove([self.account, row.writer], row.usage())?;
        self.ledger.versions.decrease(1)?;
        self.ledger.bytes.decrease(row.usage().bytes)?;
        self.recorder.save(rows, context, (row, self.place(row)), Fate::Removed)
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

    fn version(&self, rows: &mut Transaction<'_>, version: VersionId) -> Result<Option<Rc<ObjectRow>>, Stop> {
        find(rows, self.bucket, self.key, version)
    }

    /// Removes a version permanently. If it was the newest, the next older one replaces it.
    fn remove(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        row: &ObjectRow,
        bypass: Option<Bypass>,
    ) -> Result<VersionSummary, Stop> {
        let newest = self.newest.clone().expect("a key with versions has a newest version");
        let removed = VersionSummary::of(row);
        self.release_version(rows, context, row, bypass)?;
        if newest.version != row.version {
            rows.remove_at::<OlderVersionRow>(&older_key(self.bucket, self.key, row.version))?;
            if row.null {
                let origin = replica_origin(&newest);
                self.amend(rows, context, &newest, ObjectRow { older_null: None, origin, ..(*newest).clone() })?;
            }
            return Ok(removed);
        }
        if row.object().is_some() {
            self.ledger.objects.decrease(1)?;
        }
        let prefix = OlderVersionRow::prefix(self.bucket, self.key);
        // A bucket that was never versioned has no older versions.
        let next = match self.versioning {
            Versioning::Off => None,
            // The rows are ordered newest first. Start at the removed version, and not before the tombstones of all later ones.
            _ => rows.first_from::<OlderVersionRow>(&prefix, &older_key(self.bucket, self.key, row.version), 1)?.pop(),
        };
        let Some((key, next)) = next else {
            return rows.remove_at::<ObjectRow>(&self.newest_key).map(|()| removed);
        };
        rows.remove_at::<OlderVersionRow>(&key)?;
        let next = &next.0;
        self.recorder.save(rows, context, (next, Place::Older), Fate::Kept)?;
        if next.object().is_some() {
            self.ledger.objects.increase(1)?;
        }
        let older_null = newest.older_null.filter(|&null| null != next.version);
        rows.put_at(
            &self.newest_key,
            ObjectRow { older_null, since: Some(context.version()), origin: None, ..next.clone() },
        )
        .map(|()| removed)
    }
}

/// The origin of a row that is rewritten with the same content. Only a replica keeps its stamp.
fn replica_origin(row: &ObjectRow) -> Option<Origin> {
    if row.is_replica() { row.origin } else { None }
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

fn missing(key: &[u8]) -> Stop {
    Stop::Rows(crate::source::RowError::missing::<OlderVersionRow>(key))
}
