//! Brings back deleted objects from history or from versions, a page at a time. Unlike a rewind, it deletes nothing.
//!
//! The server keeps no state between the pages. Each key's operation is conditional on the object that the key had when the page
//! was read, and a restored key no longer differs, so an interrupted restore can simply be repeated.

use std::collections::BTreeMap;

use cairn_admin_api::api::history::{
    ObjectSource, ResolvedMoment, RestoreObjectsRequest, RestorePlan, RestoredObjects,
};
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::{BucketId, LogIndex, ObjectKey, WallTime};
use cairn_gateway::BulkAccess;
use cairn_iam::history as action;
use cairn_identity::Caller;
use cairn_metadata::query::{self, DiffEntry, EarlierVersionsRequest, Moment};
use cairn_state_machine::operation::{Guard, HistoryChange, KeyRestore, RestoreSource};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::job::JOB_EXCEPTIONS_MAX;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};

use super::diff::plan_of;
use super::scope::{Deps, Scope, explain};
use crate::api_error::{AdminError, Result, conflict, invalid, unavailable};

/// With the longest keys, a page is half the size of the largest proposal.
const PAGE_MAX: usize = 500;

/// Where the earlier objects come from.
#[derive(Debug, Clone, Copy)]
enum Source {
    /// The last object of each deleted key that history has.
    DeletedInHistory,
    /// The same, and for the keys that were deleted before the history begins, their last version.
    DeletedInBoth,
    Moment(ResolvedMoment),
    /// The versions of this time, or else the last object of each deleted key.
    Versions(Option<WallTime>),
}

/// One page of the keys to restore. Each entry has a `to`.
struct Page {
    entries: Vec<(DiffEntry, RestoreSource)>,
    /// The keys that have too many delete markers or later versions to be searched. They must not hold up the others.
    unsearched: Vec<ObjectKey>,
    next: Option<String>,
}

impl Page {
    /// Joins two pages that begin at the same key. For a key that both have, the later object is used, or else that of `self`.
    /// History has only a snapshot's object if the deletion is older than its window.
    fn merge(self, other: Self) -> Self {
        // Beyond the end of the shorter page, the entries of only one source are known.
        let mut next = [self.next, other.next].into_iter().flatten().min();
        let mut by_key = BTreeMap::<String, (DiffEntry, RestoreSource)>::new();
        let version = |entry: &DiffEntry| entry.to.as_ref().map(|row| row.version);
        for (entry, source) in self.entries.into_iter().chain(other.entries) {
            let key = entry.key.as_str().to_owned();
            let is_in_page = next.as_ref().is_none_or(|last| key <= *last);
            if is_in_page && by_key.get(&key).is_none_or(|(known, _)| version(known) < version(&entry)) {
                by_key.insert(key, (entry, source));
            }
        }
        if by_key.len() > PAGE_MAX {
            next = by_key.keys().nth(PAGE_MAX - 1).cloned();
        }
        let mut unsearched = [self.unsearched, other.unsearched].concat();
        unsearched.retain(|key| {
            !by_key.contains_key(key.as_str()) && next.as_deref().is_none_or(|last| key.as_str() <= last)
        });
        unsearched.sort();
        unsearched.dedup();
        Self { entries: by_key.into_values().take(PAGE_MAX).collect(), unsearched, next }
    }
}

fn history_settings(scope: &Scope, id: BucketId) -> Result<Option<HistorySettings>> {
    Ok(HistoryRow::get(&scope.view, &id)?.and_then(|history| history.configured()))
}

/// Prefers history, because it is exact, and also has the versions that were removed.
fn choose_source(scope: &Scope, id: BucketId, row: &BucketRow, request: &RestoreObjectsRequest) -> Result<Source> {
    let (settings, has_versions) = (history_settings(scope, id)?, row.versioning == Versioning::Enabled);
    if row.versioning == Versioning::Suspended {
        return Err(conflict(
            "versioning is suspended, so a restore could destroy null versions; enable it again first",
        ));
    }
    if settings.is_none() && !has_versions {
        let message = format_args!("bucket {} has neither history nor versions", row.name);
        return Err(AdminError(ApiError::new(ErrorCode::HistoryExpired, message)));
    }
    if request.changed && !has_versions && settings.is_none_or(|settings| settings.guaranteed == 0) {
        return Err(conflict(format_args!(
            "the bucket could discard the replaced objects at once; first guarantee its history, for example with \
             `cairn bucket history {} --window 7d --guaranteed 1d`",
            row.name
        )));
    }
    let Some(to) = &request.to else {
        if request.changed {
            return Err(invalid("changed objects can only be returned to a moment; name one"));
        }
        return Ok(match (settings.is_some(), has_versions) {
            (true, true) => Source::DeletedInBoth,
            (true, false) => Source::DeletedInHistory,
            (false, _) => Source::Versions(None),
        });
    };
    let resolved = scope.resolve((id, row), to);
    let is_outside_history =
        settings.is_none() || resolved.as_ref().is_err_and(|error| error.0.code == ErrorCode::HistoryExpired);
    match to.parse().map_err(invalid)? {
        Moment::Time(time) if has_versions && is_outside_history => Ok(Source::Versions(Some(time))),
        _ if settings.is_none() => Err(invalid("the bucket has versions but no history, so the moment must be a time")),
        _ => resolved.map(Source::Moment),
    }
}

fn read_page(scope: &Scope, bucket: BucketId, source: Source, request: &RestoreObjectsRequest) -> Result<Page> {
    let (view, administrator) = (&scope.view, scope.is_administrator());
    let (prefix, after) = (request.prefix.as_deref().unwrap_or_default(), request.after.as_deref());
    match source {
        Source::DeletedInHistory => {
            let after = after.map(ObjectKey::new).transpose().map_err(invalid)?;
            let present = AsOf { bucket, index: view.index(), administrator };
            let page = query::deleted_objects(view, present, prefix, after.as_ref(), PAGE_MAX)?;
            let mut entries = Vec::new();
            for query::DeletedEntry { key, index, .. } in page.entries {
                let to = PastRows(view, AsOf { index, ..present }).newest(&key)?.map(|(row, _)| row);
                entries.push((DiffEntry { key, from: None, to }, RestoreSource::History(index)));
            }
            Ok(Page { entries, unsearched: page.unsearched, next: page.next.map(|key| key.to_string()) })
        }
        Source::DeletedInBoth => {
            let in_history = read_page(scope, bucket, Source::DeletedInHistory, request)?;
            Ok(in_history.merge(read_page(scope, bucket, Source::Versions(None), request)?))
        }
        Source::Moment(moment) => {
            let start_after = after.map(str::parse).transpose().map_err(|_| invalid("invalid `after`"))?;
            let (from, to) = (view.index(), LogIndex(moment.index));
            let diff = query::DiffRequest { bucket, from, to, administrator, prefix, start_after, limit: PAGE_MAX };
            let page = query::diff(view, &diff)?;
            let is_wanted = |entry: &DiffEntry| match (&entry.from, &entry.to) {
                // The object was created since, and stays.
                (_, None) => false,
                (None, Some(_)) => true,
                // If the version is the same, only its tags or its ACL have changed.
                (Some(current), Some(earlier)) => request.changed && current.version != earlier.version,
            };
            let entries = page.entries.into_iter().filter(is_wanted).map(|entry| (entry, RestoreSource::History(to)));
            Ok(Page {
                entries: entries.collect(),
                unsearched: Vec::new(),
                next: page.next.map(|next| next.to_string()),
            })
        }
        Source::Versions(time) => {
            let (includes_changed, start_after) = (request.changed, after);
            let query = EarlierVersionsRequest { bucket, prefix, time, includes_changed, start_after, limit: PAGE_MAX };
            let query::EarlierVersionsPage { entries, unsearched, next } = query::earlier_versions(view, &query)?;
            let with_source = |entry: DiffEntry| {
                let version = entry.to.as_ref()?.version;
                Some((entry, RestoreSource::Version(version)))
            };
            Ok(Page { entries: entries.into_iter().filter_map(with_source).collect(), unsearched, next })
        }
    }
}

pub async fn plan(deps: Deps, caller: Caller, request: RestoreObjectsRequest) -> Result<RestorePlan> {
    let scope = deps.open(&caller).await?;
    let (id, row) = scope.listable_bucket(&request.bucket, request.prefix.as_deref().unwrap_or_default())?;
    let source = choose_source(&scope, id, &row, &request)?;
    let Page { entries, unsearched, next } = read_page(&scope, id, source, &request)?;
    let entries = Vec::from_iter(entries.into_iter().map(|(entry, _)| entry));
    let now = ResolvedMoment { index: scope.view.index().0, time_ms: scope.now.as_millis() };
    let (source, to, moment) = match source {
        Source::DeletedInHistory => (ObjectSource::History, None, now),
        Source::DeletedInBoth => (ObjectSource::Both, None, now),
        Source::Moment(moment) => (ObjectSource::History, Some(moment.moment()), moment),
        Source::Versions(None) => (ObjectSource::Versions, None, now),
        Source::Versions(Some(time)) => {
            (ObjectSource::Versions, request.to, ResolvedMoment { time_ms: time.as_millis(), ..now })
        }
    };
    let replace = entries.iter().filter(|entry| entry.from.is_some()).count() as u64;
    let guaranteed = history_settings(&scope, id)?.map(|settings| settings.guaranteed);
    Ok(RestorePlan {
        replaced_kept_seconds: guaranteed.filter(|_| row.versioning == Versioning::Off),
        source,
        to,
        index: now.index,
        replace,
        unsearched: unsearched.iter().map(ToString::to_string).collect(),
        keys: plan_of(&scope, (id, &row), moment, &entries, next)?,
    })
}

pub async fn restore(deps: Deps, caller: Caller, request: RestoreObjectsRequest) -> Result<RestoredObjects> {
    let (scope, prefix) = (deps.open(&caller).await?, request.prefix.as_deref().unwrap_or_default());
    let (id, row) = scope.listable_bucket(&request.bucket, prefix)?;
    scope.authorize(action::REWIND_BUCKET, &row)?;
    scope.authorize_bulk(BulkAccess::Rewind(prefix), id, &row)?;
    let Page { entries, unsearched, next } =
        read_page(&scope, id, choose_source(&scope, id, &row, &request)?, &request)?;
    let guard = Guard { bucket: Some(id), ..scope.caller.principal.guard(scope.view.index()) };
    let (mut result, administrator) =
        (RestoredObjects { next, ..RestoredObjects::default() }, scope.is_administrator());
    drop(scope);
    result.refused = unsearched.len() as u64;
    result.exceptions = unsearched
        .iter()
        .map(|key| format!("{key}: it has too many delete markers or later versions to be searched"))
        .collect();
    let (mut keys, mut operations) = (Vec::new(), Vec::new());
    for (DiffEntry { key, from, .. }, source) in entries {
        let replaces = from.map(|row| row.revision());
        if replaces.zip(request.planned_index).is_some_and(|(revision, planned)| revision.index.0 > planned) {
            result.skipped += 1;
            continue;
        }
        keys.push(key.clone());
        let change = HistoryChange::RestoreKey(KeyRestore { key, source, replaces, administrator });
        operations.push(guard.clone().protect(Operation::History(id, change)));
    }
    if operations.is_empty() {
        return Ok(result);
    }
    for (key, outcome) in keys.into_iter().zip(deps.client.propose(operations).await?) {
        match outcome {
            Outcome::Rejected(Rejection::Conflict) => result.skipped += 1,
            Outcome::Rejected(Rejection::AuthorizationChanged) => {
                return Err(unavailable("the bucket or the caller's permissions have just changed; try again"));
            }
            // These concern every key.
            Outcome::Rejected(
                rejection @ (Rejection::JobRunning
                | Rejection::Migrating
                | Rejection::BucketFilling
                | Rejection::NoSuchBucket
                | Rejection::NotPrimary(_)
                | Rejection::SwitchingSites),
            ) => return Err(explain(&rejection, &request.bucket)),
            Outcome::Rejected(rejection) => {
                result.refused += 1;
                if result.exceptions.len() < JOB_EXCEPTIONS_MAX {
                    result.exceptions.push(format!("{}: {rejection}", key.as_str()));
                }
            }
            _ => result.restored += 1,
        }
    }
    Ok(result)
}
