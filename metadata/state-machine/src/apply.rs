//! Applies a log entry to the rows and returns the changed rows and the outcomes.
//!
//! ```text
//! entry -> each proposal -> duplicate? -> yes: the stored outcomes
//!                                      -> no: each operation, in a Transaction over the rows
//! ```
//!
//! Each operation is atomic. The operations of a proposal succeed or fail independently, unless one depends on a
//! rejected one or they form an atomic group. Each submodule implements one family of operations.

mod atomic;
mod background;
mod backup;
mod bucket;
mod capacity;
mod clock;
mod cluster;
mod condition;
mod config;
mod consumer;
mod content;
mod context;
mod extent;
mod garbage;
mod guard;
mod history;
mod identity;
mod inline;
mod limit;
mod look_ahead;
mod manifest;
mod member;
mod migration;
mod object;
mod pack;
mod profile;
mod quarantine;
mod quota;
mod recovery;
mod repair;
#[doc(hidden)]
pub mod request;
mod rewrap;
mod row_cache;
mod session;
mod slice;
mod standby;
mod stripe;
mod takeover;
mod target;
mod topology;
mod trail;
#[doc(hidden)]
pub mod transaction;
mod upload;
mod website;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::batch::{Batch, ENTRY_OPERATIONS_MAX, STATE_MACHINE_VERSION, STATE_MACHINE_VERSION_MIN};
use crate::operation::Operation;
use crate::outcome::{Outcome, Rejection};
use crate::rows::cluster::ClusterRow;
use crate::rows::upload::UploadRow;
use crate::source::{RowError, RowSource};

pub use garbage::due_until;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// Each changed row once, in key order. `None` deletes the row.
    pub effects: Vec<(Bytes, Option<Bytes>)>,
    /// One list per proposal, with one outcome per operation.
    pub outcomes: Vec<Vec<Outcome>>,
}

/// Why an entry cannot be applied. Except after [`RowError::Busy`], the node must stop, because skipping the entry would make
/// it diverge from the other replicas.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The entry requires another release.
    #[error(
        "log entry {index} has state machine version {found}, but this release supports \
     {STATE_MACHINE_VERSION_MIN} to {STATE_MACHINE_VERSION}"
    )]
    UnsupportedVersion { index: LogIndex, found: u8 },
    /// Rows could not be read. They must be restored from another copy of the runs or from another node.
    #[error("cannot apply log entry {index}")]
    Rows {
        index: LogIndex,
        #[source]
        source: RowError,
    },
}

/// Applies one entry. The result depends only on the arguments.
///
/// `rows` must be the state after the preceding entry. It is not modified; the caller must publish the effects
/// atomically.
///
/// If a read returns [`RowError::Busy`], the entry fails, but only after the remaining operations have run. `rows` can thus
/// record as many of the entry's reads as possible, and prefetch them all before the next attempt.
pub fn apply(rows: &dyn RowSource, index: LogIndex, batch: &Batch) -> Result<Applied, ApplyError> {
    if !(STATE_MACHINE_VERSION_MIN..=STATE_MACHINE_VERSION).contains(&batch.machine_version) {
        return Err(ApplyError::UnsupportedVersion { index, found: batch.machine_version });
    }
    let mut transaction = Transaction::new(rows);
    let mut outcomes = Vec::with_capacity(batch.proposals.len());
    let mut ordinal = 0;
    for proposal in &batch.proposals {
        let mut context = Context::new(index, batch, proposal, ordinal);
        ordinal += proposal.operations.len();
        let result = if ordinal > ENTRY_OPERATIONS_MAX {
            Ok(request::reject_all(proposal, &Rejection::TooLarge))
        } else {
            request::apply_proposal(&mut transaction, &mut context, proposal)
        };
        match result {
            Ok(of_proposal) => outcomes.push(of_proposal),
            // If an operation was skipped because rows were busy, this error may be only a consequence. Report `Busy` then.
            Err(error) => return Err(ApplyError::Rows { index, source: transaction.take_busy().unwrap_or(error) }),
        }
    }
    if let Some(source) = transaction.take_busy() {
        return Err(ApplyError::Rows { index, source });
    }
    Ok(Applied { effects: transaction.into_effects(), outcomes })
}

/// For tests of the budget: applies only the first operation of an entry, and also returns the rows and bytes that it touched.
#[doc(hidden)]
pub fn measure_first_operation(
    rows: &dyn RowSource,
    index: LogIndex,
    batch: &Batch,
) -> Result<(Applied, (usize, usize)), RowError> {
    let proposal = &batch.proposals[0];
    let mut transaction = Transaction::new(rows);
    let mut context = Context::new(index, batch, proposal, 0);
    let outcome = apply_operation(&mut transaction, &mut context, &proposal.operations[0])?;
    let touched = transaction.touched();
    Ok((Applied { effects: transaction.into_effects(), outcomes: vec![vec![outcome]] }, touched))
}

/// Applies one operation atomically, rolling it back if it is rejected.
fn apply_operation(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    operation: &Operation,
) -> Result<Outcome, RowError> {
    rows.begin();
    match guard::check(rows, context, operation).and_then(|operation| dispatch(rows, context, operation)) {
        Ok(outcome) => {
            rows.commit();
            context.record_success(operation.unguarded());
            Ok(outcome)
        }
        Err(Stop::Rejected(rejection)) => {
            rows.roll_back();
            context.record_rejection(operation.unguarded());
            Ok(Outcome::Rejected(rejection))
        }
        Err(Stop::Rows(error)) => {
            rows.defer_if_busy(error)?;
            look_ahead::request_rows(rows.base(), operation);
            // The rows were busy, so this attempt will be discarded, and continues only to find the reads of later operations.
            // Treat the operation as rejected with `TooLarge`, which can happen to any operation, so that the later ones see a
            // valid state.
            rows.roll_back();
            context.record_rejection(operation.unguarded());
            Ok(Outcome::Rejected(Rejection::TooLarge))
        }
    }
}

fn dispatch(rows: &mut Transaction<'_>, context: &mut Context<'_>, operation: &Operation) -> Result<Outcome, Stop> {
    if let Operation::Bootstrap { .. } = operation {
        return cluster::bootstrap(rows, context, operation);
    }
    if let Some(site) = rows.get::<ClusterRow>(&())?.ok_or(Rejection::NotBootstrapped)?.site {
        standby::admit(rows, context, site, operation)?;
    }
    execute(rows, context, operation)
}

/// Applies an operation without checking whether this site is a primary, a standby or fenced.
#[expect(clippy::too_many_lines, reason = "one short match arm per operation")]
fn execute(rows: &mut Transaction<'_>, context: &mut Context<'_>, operation: &Operation) -> Result<Outcome, Stop> {
    if rows.require::<ClusterRow>(&())?.full.is_some() {
        capacity::admit(operation, context.machine_version)?;
    }
    match operation {
        Operation::Bootstrap { .. } => unreachable!("`dispatch` handles it"),
        Operation::Guarded(..) => Err(malformed("guards cannot be nested")),
        Operation::UpgradeStateMachine { to } => cluster::upgrade(rows, context, *to),
        Operation::CorrectTime(change) => clock::correct(rows, context, change),
        Operation::PutRootKey { id, encrypted_secret } => identity::put_root_key(rows, context, id, encrypted_secret),
        Operation::Identity(changes) => identity::apply(rows, context, changes),
        Operation::RegisterSession { id, kind, node } => session::register(rows, context, *id, *kind, *node),
        Operation::RenewSession { id, write_watermark, read_watermark } => {
            session::renew(rows, context, *id, *write_watermark, *read_watermark)
        }
        Operation::EndSession { id, last_renewal } => session::end(rows, context, *id, *last_renewal),
        Operation::TakeLease { lease, session } => session::take_lease(rows, context, *lease, *session),
        Operation::RegisterDrives { node, drives } => topology::register_drives(rows, context, *node, drives),
        Operation::SetDriveState { drive, from, to } => topology::set_drive_state(rows, context, *drive, *from, *to),
        Operation::ReportCheckpoint { voter, index } => topology::report_checkpoint(rows, context, *voter, *index),
        Operation::RegisterNode { node, zone, drives } => member::register_node(rows, context, *node, zone, drives),
        Operation::AddMember { node } => member::add_member(rows, context, *node),
        Operation::PromoteToVoter { voter } => member::promote(rows, *voter),
        Operation::RemoveMember { member } => member::remove_member(rows, *member),
        Operation::RemoveNode(node) => member::remove_node(rows, context, *node),
        Operation::RecordTakeover(stamps) => takeover::record(rows, stamps),
        Operation::SetLeaderZone(zone) => member::set_leader_zone(rows, zone.clone()),
        Operation::SetZone(node, zone) => member::set_zone(rows, context, *node, zone),
        Operation::SetLocation(location) => topology::set_location(rows, location),
        Operation::AbandonDrive(drive, since) => topology::abandon_drive(rows, context, *drive, *since),
        Operation::ReportFull(node, full) => capacity::report(rows, *node, *full),
        Operation::SetVoterEligibility(node, may) => member::set_voter_eligibility(rows, context, *node, *may),
        Operation::SetQuota(id, quota) => quota::set(rows, *id, *quota),
        Operation::SetLimits(scope, limits) => limit::set(rows, context, *scope, *limits),
        Operation::SetBucketLimit(owner, limit) => quota::set_bucket_limit(rows, owner, *limit),
        Operation::CreateBucket { name, owner, lock, acl } => {
            bucket::create(rows, context, name, owner, *lock, acl.as_ref())
        }
        Operation::DeleteBucket { id } => bucket::delete(rows, context, *id),
        Operation::SetVersioning { id, versioning } => bucket::set_versioning(rows, *id, *versioning),
        Operation::CreateStripe { id, shape, positions } => stripe::create(rows, context, *id, *shape, positions),
        Operation::FinalizeStripe { id } => stripe::finalize(rows, context, *id),
        Operation::MovePosition { stripe, position, from, to } => {
            stripe::move_position(rows, context, *stripe, *position, *from, *to)
        }
        Operation::PutObject { bucket, key, attributes, content, conditions, session } => {
            object::put(rows, context, *bucket, key, attributes, content, None, conditions, *session)
        }
        Operation::DeleteObject { bucket, key, version, conditions, bypass } => {
            object::delete(rows, context, *bucket, key, *version, conditions, *bypass)
        }
        Operation::AddManifestPage { manifest, page, extents, profile } => {
            manifest::add_page(rows, context, *manifest, *page, extents, *profile)
        }
        Operation::AbandonManifest { manifest, session } => manifest::abandon(rows, *manifest, *session),
        Operation::RetirePage { manifest, page } => manifest::retire_page(rows, context, *manifest, *page),
        Operation::MoveExtent { extent, from, stripe, offset } => {
            extent::move_to(rows, context, *extent, *from, *stripe, *offset)
        }
        Operation::CreateUpload {
            bucket,
            key,
            initiator,
            profile,
            headers,
            metadata,
            tags,
            checksum,
            lock,
            acl,
            encryption,
        } => {
            let row = UploadRow {
                initiated: context.time.into(),
                initiator: initiator.clone(),
                profile: *profile,
                headers: headers.clone(),
                metadata: metadata.clone(),
                tags: tags.clone(),
                checksum: *checksum,
                lock: *lock,
                acl: acl.clone(),
                encryption: encryption.clone(),
                writer: context.writer,
            };
            upload::create(rows, context, *bucket, key, row)
        }
        Operation::PutPart { bucket, key, upload, number, size, md5, checksum, content, session } => {
            let name = (*bucket, key, *upload);
            upload::put_part(rows, context, name, *number, *size, *md5, checksum.as_ref(), content, *session)
        }
        Operation::AbortUpload { bucket, key, upload } => upload::abort(rows, *bucket, key, *upload),
        Operation::AddPartsPage { manifest, page, bucket, key, upload, parts } => {
            upload::add_parts_page(rows, context, *manifest, *page, (*bucket, key, *upload), parts)
        }
        Operation::CompleteUpload { bucket, key, upload, manifest, etag, checksum, conditions, session } => {
            let name = (*bucket, key, *upload);
            upload::complete(rows, context, name, *manifest, *etag, checksum.as_ref(), conditions, *session)
        }
        Operation::RetireUpload { upload } => upload::retire(rows, context, *upload),
        Operation::AddSharedPage { manifest, page, bucket, key, version, range, at } => {
            upload::add_shared_page(rows, context, *manifest, *page, (*bucket, key, *version, *at), *range)
        }
        Operation::SetObjectTags { bucket, key, version, tags } => {
            object::set_tags(rows, context, (*bucket, key, *version), tags.as_ref())
        }
        Operation::PutBucketConfig { id, config } => config::put(rows, context, *id, config),
        Operation::PutReplicaMarker(id, marker, expected) => {
            config::put_replica_marker(rows, context, *id, *marker, *expected)
        }
        Operation::RemoveBucketConfig { id, kind } => config::remove(rows, context, *id, *kind),
        Operation::LockBucket { id, lock } => bucket::lock(rows, *id, *lock),
        Operation::SetRetention { bucket, key, version, retention, bypass } => {
            object::set_retention(rows, context, (*bucket, key, *version), *retention, *bypass)
        }
        Operation::SetLegalHold { bucket, key, version, held } => {
            object::set_legal_hold(rows, context, (*bucket, key, *version), *held)
        }
        Operation::SetObjectAcl { bucket, key, version, acl } => {
            object::set_acl(rows, context, (*bucket, key, *version), acl.as_ref())
        }
        Operation::RewrapKey(rewrap) => rewrap::apply(rows, context, rewrap),
        Operation::MoveDrive(moved) => topology::move_drive(rows, *moved),
        Operation::PauseJob(job, paused) => background::pause(rows, job, *paused),
        Operation::SetAlerts(row) => background::set_alerts(rows, context, row),
        Operation::AddWebsiteHost(host, bucket) => website::add_host(rows, host, *bucket),
        Operation::RemoveWebsiteHost(host) => website::remove_host(rows, host),
        Operation::ReplaceCredentialSalt(random) => cluster::replace_salt(rows, context, *random),
        Operation::RecordRequest(..) => Ok(Outcome::Done),
        Operation::SaveJobCursor(job, cursor) => background::save_cursor(rows, context, job, cursor),
        Operation::ControlRepair(command) => repair::apply_command(rows, context, *command),
        Operation::Profile(change) => profile::change(rows, context, change),
        Operation::Condemn { chunk, drive } => garbage::condemn(rows, context, *chunk, *drive),
        Operation::Backup(change) => backup::change(rows, context, change),
        Operation::BeginRecovery(start) => recovery::begin(rows, context, start),
        Operation::FinishRecovery(generation) => recovery::finish(rows, context, *generation),
        Operation::History(bucket, change) => history::change(rows, context, *bucket, change),
        Operation::SetDefaultHistory(settings) => history::set_default(rows, *settings),
        Operation::Atomic(_) => Err(malformed("atomic groups cannot be nested")),
        Operation::CheckObject(bucket, key, conditions) => object::check(rows, *bucket, key, conditions),
        Operation::ExpireCommitTokens(keys) => atomic::expire_tokens(rows, context, keys),
        Operation::Migration(bucket, change) => migration::change(rows, context, *bucket, change),
        Operation::Import(import, operation) => {
            object::import::check(rows, import, operation)?;
            context.import = Some(import.clone());
            let result = dispatch(rows, context, operation);
            context.import = None;
            result
        }
        Operation::Target(name, change) => target::change(rows, context, name, change),
        Operation::Consumer(bucket, target, change) => {
            consumer::change(rows, context, &(*bucket, target.clone()), change)
        }
        Operation::Standby(change) => standby::change(rows, context, change).map(|()| Outcome::Done),
        Operation::Receive(fence, received) => {
            standby::receive(rows, context, *fence, received).map(|()| Outcome::Done)
        }
        Operation::SuspectRollback => quarantine::suspect_rollback(rows, context),
        Operation::PurgeQuarantine(last) => quarantine::purge(rows, *last),
        Operation::GarbageCollected { garbage } => garbage::remove_collected(rows, garbage),
    }
}
