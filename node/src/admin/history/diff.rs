//! Diffs, the times of changes, deleted objects, and the plan of a rewind, which is a diff from the present to an earlier moment.

use cairn_admin_api::api::history::{
    ActivityRequest, BucketActivity, DeletedObject, DeletedObjectPage, DeletedObjectsRequest, DiffPage, DiffRequest,
    KeyChange, KeyDiff, PlanRewindRequest, ResolvedMoment, RewindPlan,
};
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::{BucketId, LogIndex, ObjectKey};
use cairn_iam::acl;
use cairn_identity::Caller;
use cairn_metadata::query::{self, DeletedEntry, DiffEntry, Moment};
use cairn_state_machine::Row;
use cairn_state_machine::past::AsOf;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Quota, Usage, Versioning};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::lifecycle::TABLES_PREFIX;
use cairn_state_machine::rows::limit::{HistoryUsageRow, LimitRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::upload::BucketUploadsRow;

use super::scope::{Deps, Scope, no_history};
use crate::api_error::{AdminError, Result, invalid};

const PAGE_MAX: usize = 1000;
const DELETED_PAGE_MAX: usize = 100;

fn page(
    scope: &Scope,
    (bucket, prefix): (BucketId, &str),
    [from, to]: [u64; 2],
    after: Option<String>,
) -> Result<(Vec<DiffEntry>, Option<String>)> {
    let start_after = after.map(|text| text.parse()).transpose().map_err(|_| invalid("invalid `after`"))?;
    let (from, to, administrator) = (LogIndex(from), LogIndex(to), scope.is_administrator());
    let request = query::DiffRequest { bucket, from, to, administrator, prefix, start_after, limit: PAGE_MAX };
    let page = query::diff(&scope.view, &request)?;
    Ok((page.entries, page.next.map(|next| next.to_string())))
}

fn describe(DiffEntry { key, from, to }: &DiffEntry) -> KeyDiff {
    let [old_size, new_size] = [from, to].map(|row| row.as_ref().map(|row| row.usage().bytes));
    let change = match (from, to) {
        (None, _) => KeyChange::Added,
        (_, None) => KeyChange::Deleted,
        _ => KeyChange::Changed,
    };
    let new_modified_ms = to.as_ref().map(|row| row.modified.displayed().as_millis());
    KeyDiff { key: key.as_str().to_owned(), change, old_size, new_size, new_modified_ms }
}

pub async fn diff(deps: Deps, caller: Caller, request: DiffRequest) -> Result<DiffPage> {
    let (scope, prefix) = (deps.open(&caller).await?, request.prefix.unwrap_or_default());
    let (id, row) = scope.listable_bucket(&request.bucket, &prefix)?;
    let now = ResolvedMoment { index: scope.view.index().0, time_ms: scope.now.as_millis() };
    let from = scope.resolve((id, &row), &request.from)?;
    let to = request.to.map_or(Ok(now), |to| scope.resolve((id, &row), &to))?;
    let (entries, next) = page(&scope, (id, &prefix), [from.index, to.index], request.after)?;
    Ok(DiffPage { from, to, keys: entries.iter().map(describe).collect(), next })
}

pub async fn activity(deps: Deps, caller: Caller, request: ActivityRequest) -> Result<BucketActivity> {
    let scope = deps.open(&caller).await?;
    let prefix = request.prefix.unwrap_or_default();
    let (bucket, _) = scope.listable_bucket(&request.bucket, &prefix)?;
    let activity = query::activity(&scope.view, scope.view.index(), bucket, &prefix, scope.now)?;
    let times_ms = activity.times.iter().map(|time| time.as_millis()).collect();
    Ok(BucketActivity { times_ms, is_partial: activity.is_partial })
}

pub async fn deleted_objects(deps: Deps, caller: Caller, request: DeletedObjectsRequest) -> Result<DeletedObjectPage> {
    let (scope, prefix) = (deps.open(&caller).await?, request.prefix.unwrap_or_default());
    let (bucket, _) = scope.listable_bucket(&request.bucket, &prefix)?;
    let after = request.after.map(ObjectKey::new).transpose().map_err(invalid)?;
    let present = AsOf { bucket, index: scope.view.index(), administrator: scope.is_administrator() };
    let query::DeletedPage { entries, next, .. } =
        query::deleted_objects(&scope.view, present, &prefix, after.as_ref(), DELETED_PAGE_MAX)?;
    let objects = entries.into_iter().map(|DeletedEntry { key, size, index, deleted }| DeletedObject {
        key: key.to_string(),
        size,
        moment: Moment::Index(index).to_string(),
        deleted_ms: deleted.map(|time| time.as_millis()),
    });
    Ok(DeletedObjectPage { objects: objects.collect(), next: next.map(|key| key.to_string()) })
}

pub async fn plan(deps: Deps, caller: Caller, request: PlanRewindRequest) -> Result<RewindPlan> {
    let (scope, prefix) = (deps.open(&caller).await?, request.prefix.unwrap_or_default());
    let (id, row) = scope.listable_bucket(&request.bucket, &prefix)?;
    // Clients take this code as the sign to look in the backup.
    if HistoryRow::get(&scope.view, &id)?.is_none_or(|history| history.settings.is_none()) {
        return Err(AdminError(ApiError { code: ErrorCode::HistoryExpired, ..no_history(&request.bucket).0 }));
    }
    let to = scope.resolve((id, &row), &request.to)?;
    let (entries, next) = page(&scope, (id, &prefix), [scope.view.index().0, to.index], request.after)?;
    plan_of(&scope, (id, &row), to, &entries, next)
}

/// Sums up one page of the differences from the present to `to`.
pub(super) fn plan_of(
    scope: &Scope,
    (id, row): (BucketId, &BucketRow),
    to: ResolvedMoment,
    entries: &[DiffEntry],
    next: Option<String>,
) -> Result<RewindPlan> {
    let sample = entries.iter().take(RewindPlan::SAMPLE_MAX).map(describe).collect();
    let (quota_free_bytes, quota_free_objects) = free_quota(scope, id, row)?;
    let mut plan = RewindPlan { to, sample, next, quota_free_bytes, quota_free_objects, ..RewindPlan::default() };
    plan.restore_free_bytes = free_beside_history(scope, row)?;
    plan.changes_tables = entries.iter().any(|entry| entry.key.as_str().starts_with(TABLES_PREFIX));
    for DiffEntry { from: current, to: wanted, .. } in entries {
        count(&mut plan, row.versioning, current.as_ref(), wanted.as_ref());
    }
    Ok(plan)
}

fn count(plan: &mut RewindPlan, versioning: Versioning, current: Option<&ObjectRow>, wanted: Option<&ObjectRow>) {
    let size = |row: Option<&ObjectRow>| row.map_or(0, |row| row.usage().bytes);
    let is_public = |row: Option<&ObjectRow>| {
        row.and_then(|row| row.object()?.0.acl.as_ref()).is_some_and(|it| acl::is_public(&it.grants))
    };
    if wanted.is_some() {
        (plan.restore, plan.restore_bytes) = (plan.restore + 1, plan.restore_bytes + size(wanted));
    } else {
        (plan.delete, plan.delete_bytes) = (plan.delete + 1, plan.delete_bytes + size(current));
    }
    plan.public += u64::from(is_public(wanted));
    // If only the tags or the ACL differ, the version is changed in place, so the usage does not grow.
    if current.zip(wanted).is_none_or(|(current, wanted)| current.version != wanted.version) {
        let replaced = current.filter(|row| row.null && versioning != Versioning::Enabled);
        let adds_version = wanted.is_some() || versioning != Versioning::Off;
        plan.growth_bytes += size(wanted).cast_signed() - size(replaced).cast_signed();
        plan.growth_objects += i64::from(adds_version) - i64::from(replaced.is_some());
    }
}

/// The bytes left in the account's and the caller's quotas after subtracting live data and history. `None` if no quota limits the
/// history of this rewind.
fn free_beside_history(scope: &Scope, row: &BucketRow) -> Result<Option<u64>> {
    let view = &scope.view;
    if scope.is_administrator() {
        return Ok(None);
    }
    let mut free = Vec::new();
    for payer in row.charged_account().into_iter().chain(scope.user()) {
        let live = Usage::get(view, &payer)?.unwrap_or_default().bytes;
        let history = HistoryUsageRow::get(view, &payer)?.unwrap_or_default().bytes;
        let quota = LimitRow::get(view, &payer)?.and_then(|limits| limits.quota.bytes);
        free.extend(quota.map(|quota| quota.saturating_sub(live).saturating_sub(history)));
    }
    Ok(free.into_iter().min())
}

/// How many more bytes and versions the quotas of a bucket and its account allow.
fn free_quota(Scope { view, .. }: &Scope, id: BucketId, row: &BucketRow) -> Result<(Option<u64>, Option<u64>)> {
    let (ledger, uploads) = (BucketLedgerRow::get(view, &id)?, BucketUploadsRow::get(view, &id)?);
    let usage = Usage::of(&ledger.unwrap_or_default(), &uploads.unwrap_or_default());
    let mut quotas: Vec<(Quota, Usage)> = vec![(row.quota.unwrap_or_default(), usage)];
    if let Some(account) = row.charged_account() {
        let quota = LimitRow::get(view, &account)?.unwrap_or_default().quota;
        quotas.push((quota, Usage::get(view, &account)?.unwrap_or_default()));
    }
    let bytes = quotas.iter().filter_map(|(quota, used)| Some(quota.bytes?.saturating_sub(used.bytes)));
    let objects = quotas.iter().filter_map(|(quota, used)| Some(quota.object_limit()?.saturating_sub(used.objects)));
    Ok((bytes.min(), objects.min()))
}
