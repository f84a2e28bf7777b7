//! Deleted buckets, and the removal of history by an administrator.

use core::ops::ControlFlow;

use cairn_admin_api::Empty;
use cairn_admin_api::api::history::{
    BucketHistory, DeletedBucket, DeletedBucketPage, DeletedBucketRequest, ListDeletedRequest, PurgeHistoryRequest,
    PurgedHistory, UndeleteRequest,
};
use cairn_admin_api::format::timestamp;
use cairn_core::{BucketId, BucketName, ObjectKey};
use cairn_gateway::{BulkAccess, check_not_reserved};
use cairn_iam::history as action;
use cairn_identity::Caller;
use cairn_metadata::query;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow, PastRow, bucket_prefix};
use cairn_state_machine::rows::standby::{Pairing, Site};
use cairn_state_machine::{Cursor, Operation, Outcome, Row, Table};

use super::scope::{Deps, Scope};
use crate::admin::bucket;
use crate::api_error::{Result, conflict, invalid, not_found};

const PAGE_MAX: usize = 1000;

/// The most keys that one request purges, and the most snapshots that one proposal deletes.
const BATCH_MAX: usize = 64;

/// The most ids that an error lists.
const CANDIDATES_MAX: usize = 10;

type Deleted = (BucketId, DeletedBucketRow, HistoryRow);

/// The first `limit` deleted buckets that `wanted` accepts and whose history is still switched on.
fn scan(scope: &Scope, limit: usize, wanted: impl Fn(BucketId, &BucketRow) -> bool) -> Result<Vec<Deleted>> {
    let (mut found, mut failure) = (Vec::new(), Ok(()));
    DeletedBucketRow::scan(&scope.view, &[Table::DeletedBucket as u8], |id, deleted| {
        if wanted(id, &deleted.row) {
            let history = HistoryRow::get(&scope.view, &id);
            failure = history.map(|it| found.extend(it.filter(|it| it.settings.is_some()).map(|it| (id, deleted, it))));
        }
        if failure.is_ok() && found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(failure.map(|()| found)?)
}

pub async fn list(deps: Deps, caller: Caller, request: ListDeletedRequest) -> Result<DeletedBucketPage> {
    let after: Option<BucketId> = request.after.map(|id| id.parse()).transpose().map_err(invalid)?;
    let scope = deps.open(&caller).await?;
    let is_visible = |id, row: &_| Some(id) > after && scope.caller.authorize_bucket(action::GET_HISTORY, row).is_ok();
    let found = scan(&scope, PAGE_MAX, is_visible)?;
    let next = found.get(PAGE_MAX - 1).map(|(id, ..)| id.to_string());
    let describe = |(id, DeletedBucketRow { row, deleted, .. }, history): Deleted| DeletedBucket {
        name: row.name.to_string(),
        id: id.to_string(),
        owner: row.owner,
        deleted_ms: deleted.as_millis(),
        bytes: history.bytes(),
        snapshots: history.snapshots,
    };
    Ok(DeletedBucketPage { buckets: found.into_iter().map(describe).collect(), next })
}

/// The deleted bucket that had this name, among those that `is_visible` accepts.
fn find(
    scope: &Scope,
    name: &BucketName,
    id: Option<&str>,
    is_visible: impl Fn(&BucketRow) -> bool,
) -> Result<Deleted> {
    let wanted: Option<BucketId> = id.map(str::parse).transpose().map_err(invalid)?;
    let matches = |id, row: &BucketRow| row.name == *name && wanted.is_none_or(|it| it == id) && is_visible(row);
    let mut found = scan(scope, CANDIDATES_MAX, matches)?;
    if found.len() > 1 {
        let ids: Vec<_> = found.iter().map(|(id, it, _)| format!("{id} (deleted {})", timestamp(it.deleted))).collect();
        return Err(conflict(format_args!("several deleted buckets were named {name}; add --id: {}", ids.join(", "))));
    }
    found.pop().ok_or_else(|| not_found(format_args!("no such deleted bucket {name}; see `cairn bucket undelete`")))
}

pub async fn undelete(deps: Deps, caller: Caller, request: UndeleteRequest) -> Result<BucketHistory> {
    let old = BucketName::new(request.bucket.as_str()).map_err(invalid)?;
    let name = request.name.map_or_else(|| Ok(old.clone()), BucketName::new).map_err(invalid)?;
    let decide = |scope: &Scope| {
        scope.authorize_name(action::UNDELETE_BUCKET, &old)?;
        let is_visible = |row: &BucketRow| scope.caller.authorize_bucket(action::UNDELETE_BUCKET, row).is_ok();
        let (id, DeletedBucketRow { row, .. }, _) = find(scope, &old, request.id.as_deref(), is_visible)?;
        // Under a new name, other policies apply to the bucket's content, so require the same permissions as for a fork.
        if name != old {
            scope.authorize(action::FORK_BUCKET, &row)?;
            scope.authorize_bulk(BulkAccess::Fork(&name), id, &row)?;
            check_not_reserved(&name).map_err(invalid)?;
        }
        scope.authorize("s3:CreateBucket", &BucketRow { name: name.clone(), ..row })?;
        if query::bucket_by_name(&scope.view, &name)?.is_some() {
            return Err(conflict(format_args!("the name {name} is in use; choose another with --as NAME")));
        }
        Ok((id, HistoryChange::Undelete(name.clone())))
    };
    let outcome = deps.change(&caller, name.as_str(), decide).await?;
    let Outcome::BucketCreated(id) = outcome else { unreachable!("a bucket is undeleted or not: {outcome:?}") };
    super::describe(&deps.open(&caller).await?, id, &name)
}

pub async fn release(deps: Deps, caller: Caller, request: DeletedBucketRequest) -> Result<Empty> {
    let name = BucketName::new(request.bucket).map_err(invalid)?;
    let (mut id, mut is_released) = (request.id, false);
    let mut is_first = true;
    while !is_released {
        let decide = |scope: &Scope| {
            scope.authorize_cluster(action::PURGE_HISTORY)?;
            let (bucket, _, history) = find(scope, &name, id.as_deref(), |_| true)?;
            let snapshots = query::snapshots(&scope.view, bucket)?.into_iter().take(BATCH_MAX);
            let mut changes: Vec<_> =
                snapshots.map(|(_, name, _)| HistoryChange::DeleteSnapshot { name, administrator: true }).collect();
            (id, is_released) = (Some(bucket.to_string()), changes.len() < BATCH_MAX);
            // Only the primary can change the settings of history, so a standby releases only the snapshots.
            let is_primary = Site::write_refusal(&scope.view)?.is_none();
            let (from, administrator) = (history.configured().filter(|_| is_primary), true);
            if is_first && changes.is_empty() && (from.is_none() || history.keeps_received()) {
                return Err(invalid("this history is kept for the pair of sites; see `cairn standby status`"));
            }
            changes.extend((is_released && from.is_some()).then_some(HistoryChange::Configure {
                from,
                to: None,
                administrator,
            }));
            Ok((None, changes.into_iter().map(|change| Operation::History(bucket, change)).collect()))
        };
        deps.commit(&caller, name.as_str(), decide).await?;
        is_first = false;
    }
    Ok(Empty {})
}

pub async fn purge(deps: Deps, caller: Caller, request: PurgeHistoryRequest) -> Result<PurgedHistory> {
    let mut keys = Vec::new();
    let decide = |scope: &Scope| {
        scope.authorize_cluster(action::PURGE_HISTORY)?;
        let (id, _) = bucket::find(&scope.view, &request.bucket)?;
        if HistoryRow::get(&scope.view, &id)?.is_some_and(|history| history.keeps_received()) {
            crate::admin::standby::require_site_key(
                &caller,
                "purge the history that this site keeps of received changes",
            )?;
        }
        keys = keys_with_past(scope, id, &request)?;
        Ok((Some(id), keys.iter().map(|key| Operation::History(id, HistoryChange::PurgeKey(key.clone()))).collect()))
    };
    let outcomes = deps.commit(&caller, &request.bucket, decide).await?;
    // Resume at the first unfinished key. Later keys that were finished have no past rows left, and are not found again.
    let finished = outcomes.iter().take_while(|outcome| **outcome == Outcome::Done).count();
    let last = keys[..finished].last().map(|key| key.as_str().to_owned()).or(request.after).unwrap_or_default();
    Ok(PurgedHistory {
        keys: outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count() as u64,
        is_paired: Site::read(&deps.open(&caller).await?.view)?.is_some_and(|site| site.pairing == Pairing::Paired),
        next: (finished < keys.len() || finished == BATCH_MAX).then_some(last),
    })
}

fn keys_with_past(scope: &Scope, bucket: BucketId, request: &PurgeHistoryRequest) -> Result<Vec<ObjectKey>> {
    let rows_of = |key: &str| ObjectKey::new(key).map(|key| PastRow::key_prefix(bucket, &key)).map_err(invalid);
    let mut cursor = Cursor::new(&scope.view, Table::Past, &bucket_prefix(Table::Past, bucket));
    if !request.prefix || !request.key.is_empty() {
        cursor.seek(Some(&rows_of(&request.key)?));
    }
    if let Some(after) = request.after.as_deref().filter(|after| !after.is_empty()) {
        cursor.seek(prefix_end(&rows_of(after)?).as_deref());
    }
    let mut keys = Vec::new();
    while let Some((at, _)) = cursor.advance()?.filter(|_| keys.len() < BATCH_MAX) {
        let (_, key, _) = PastRow::parse_key(&at)?;
        if key.as_str().strip_prefix(&request.key).is_none_or(|rest| !request.prefix && !rest.is_empty()) {
            break;
        }
        cursor.seek(prefix_end(&PastRow::key_prefix(bucket, &key)).as_deref());
        keys.push(key);
    }
    Ok(keys)
}
