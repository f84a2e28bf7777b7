//! Reads and sets rate limits and storage quotas. The gateways enforce the rates, and the state machine enforces the quotas.

use core::num::NonZeroU64;

use cairn_admin_api::api::limit::{LimitKind, Limits, LimitsPage, LimitsRequest, ListLimitsRequest, SetLimitsRequest};
use cairn_core::units::KIB;
use cairn_core::{BucketId, BucketName};
use cairn_iam::entity::{self, Stored};
use cairn_metadata::{Client, View, query};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Quota, Usage};
use cairn_state_machine::rows::identity::{EntityId, EntityKind};
use cairn_state_machine::rows::limit::{HistoryUsageRow, LimitRow, LimitScope, RateLimit};
use cairn_state_machine::rows::owner::{EVERY_OWNER, OwnerRow};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{Operation, Row};

use super::bucket;
use crate::api_error::{Result, commit, invalid, not_found};

/// The most rows that one page examines.
const PAGE_MAX: usize = 1000;

/// A lower limit is probably a mistake in the unit.
const BANDWIDTH_MIN: u64 = KIB;

/// A listing has three phases: entities by id, accounts that have only a bucket limit, and buckets by name. These prefixes mark a
/// cursor in the second and the third phase.
const OWNER_CURSOR: &str = "owner:";
const BUCKET_CURSOR: &str = "bucket:";

pub(super) async fn get(client: Client, request: LimitsRequest) -> Result<Limits> {
    find(&client.read().await?, &request).map(|(_, limits)| limits)
}

pub(super) async fn set(client: Client, request: SetLimitsRequest) -> Result<Limits> {
    let SetLimitsRequest { kind, name, account, requests, bandwidth, bytes, objects } = request;
    if requests == Some(Some(0)) || bandwidth.flatten().is_some_and(|bandwidth| bandwidth < BANDWIDTH_MIN) {
        return Err(invalid("the lowest rate limits are 1 request and 1 KiB per second"));
    }
    let selected = LimitsRequest { kind, name, account };
    let (scope, current) = find(&client.read().await?, &selected)?;
    if current.used_bytes.is_none() && bytes.flatten().or(objects.flatten()).is_some() {
        return Err(invalid("a role or the default account cannot have a storage quota; set it on users or buckets"));
    }
    let rate = RateLimit {
        requests: requests.unwrap_or(current.requests).and_then(NonZeroU64::new),
        bytes: bandwidth.unwrap_or(current.bandwidth).and_then(NonZeroU64::new),
    };
    let quota = Quota { bytes: bytes.unwrap_or(current.bytes), objects: objects.unwrap_or(current.objects) };
    commit(&client, vec![Operation::SetLimits(scope, LimitRow { rate, quota })]).await?;
    get(client, selected).await
}

pub(super) async fn list(client: Client, request: ListLimitsRequest) -> Result<LimitsPage> {
    let view = client.read().await?;
    let after = request.after.unwrap_or_default();
    if let Some(owner) = after.strip_prefix(OWNER_CURSOR) {
        return list_owners(&view, owner);
    }
    match after.strip_prefix(BUCKET_CURSOR) {
        Some(name) => list_buckets(&view, name),
        None => list_entities(&view, &after),
    }
}

fn list_entities(view: &View, after: &str) -> Result<LimitsPage> {
    let after = (!after.is_empty()).then(|| after.parse().map(EntityId)).transpose();
    let after = after.map_err(|_| invalid("invalid `after`"))?;
    let ids: Vec<EntityId> = LimitRow::page(view, after.as_ref(), PAGE_MAX)?.into_iter().map(|(id, _)| id).collect();
    let next = ids.get(PAGE_MAX - 1).map_or_else(|| OWNER_CURSOR.to_owned(), EntityId::to_string);
    let limits = ids.into_iter().map(|id| of_entity(view, &entity::require(view, id)?)).collect::<Result<_>>()?;
    Ok(LimitsPage { limits, next: Some(next) })
}

/// Lists the accounts that have only a bucket limit. With an empty `after`, it starts after the row of [`EVERY_OWNER`].
fn list_owners(view: &View, after: &str) -> Result<LimitsPage> {
    let owners = OwnerRow::page(view, Some(&after.to_owned()), PAGE_MAX)?;
    let mut limits = Vec::new();
    for (owner, row) in &owners {
        if row.bucket_limit.is_some()
            && let Ok(id) = owner.parse::<EntityId>()
            && LimitRow::get(view, &id)?.is_none()
            && let Some(account) = entity::get(view, id)?
        {
            limits.push(of_entity(view, &account)?);
        }
    }
    let next = owners
        .get(PAGE_MAX - 1)
        .map_or_else(|| BUCKET_CURSOR.to_owned(), |(owner, _)| format!("{OWNER_CURSOR}{owner}"));
    Ok(LimitsPage { limits, next: Some(next) })
}

fn list_buckets(view: &View, after: &str) -> Result<LimitsPage> {
    let after = (!after.is_empty()).then(|| BucketName::new(after)).transpose().map_err(invalid)?;
    let found = query::buckets(view, after.as_ref(), PAGE_MAX)?;
    let next = found.get(PAGE_MAX - 1).map(|(name, ..)| format!("{BUCKET_CURSOR}{name}"));
    let limited = found.into_iter().filter(|(.., row)| row.quota.is_some() || row.rate_limit.is_some());
    Ok(LimitsPage { limits: limited.map(|(_, id, row)| of_bucket(view, id, row)).collect::<Result<_>>()?, next })
}

fn find(view: &View, LimitsRequest { kind, name, account }: &LimitsRequest) -> Result<(LimitScope, Limits)> {
    let found = match (kind, account) {
        (LimitKind::Bucket | LimitKind::Account, Some(_)) => {
            return Err(invalid("`account` applies only to users and roles"));
        }
        (LimitKind::Bucket, None) => {
            let (id, row) = bucket::find(view, name)?;
            return Ok((LimitScope::Bucket(id), of_bucket(view, id, row)?));
        }
        (LimitKind::Account, None) => find_account(view, name)?,
        (LimitKind::User | LimitKind::Role, account) => {
            let account = account.as_ref().map(|account| find_account(view, account)).transpose()?;
            let account = account.map_or(EntityId::DEFAULT_ACCOUNT, |account| account.id);
            let kind = if *kind == LimitKind::User { EntityKind::User } else { EntityKind::Role };
            let found = entity::find(view, account, kind, name)?;
            found.ok_or_else(|| not_found(format_args!("there is no {kind} {name} in account {account}")))?
        }
    };
    Ok((LimitScope::Entity(found.id), of_entity(view, &found)?))
}

fn find_account(view: &View, name: &str) -> Result<Stored> {
    let found = match name.parse() {
        Ok(id) => entity::get(view, id)?.filter(|found| found.kind() == EntityKind::Account),
        Err(_) => entity::find(view, EntityId::DEFAULT_ACCOUNT, EntityKind::Account, name)?,
    };
    found.ok_or_else(|| not_found(format_args!("there is no account {name}")))
}

fn of_entity(view: &View, entity: &Stored) -> Result<Limits> {
    let kind = match entity.kind() {
        EntityKind::Account => LimitKind::Account,
        EntityKind::Role => LimitKind::Role,
        _ => LimitKind::User,
    };
    let has_ledger = kind != LimitKind::Role && entity.id != EntityId::DEFAULT_ACCOUNT;
    let usage = has_ledger.then_some(Usage::get(view, &entity.id)?.unwrap_or_default());
    let limits = LimitRow::get(view, &entity.id)?.unwrap_or_default();
    let history = HistoryUsageRow::get(view, &entity.id)?.unwrap_or_default().bytes;
    let usage = usage.map(|live| Usage { bytes: live.bytes.saturating_add(history), ..live });
    let mut described = describe(kind, entity.name.clone(), entity.account.to_string(), limits, usage);
    if kind == LimitKind::Account && has_ledger {
        let owner = OwnerRow::get(view, &entity.id.to_string())?.unwrap_or_default();
        let every_owner = OwnerRow::get(view, &EVERY_OWNER.to_owned())?.unwrap_or_default();
        described.max_buckets = Some(owner.effective_limit(&every_owner));
        described.used_buckets = Some(owner.buckets);
    }
    Ok(Limits { history_bytes: has_ledger.then_some(history), ..described })
}

fn of_bucket(view: &View, id: BucketId, row: BucketRow) -> Result<Limits> {
    let ledger = BucketLedgerRow::get(view, &id)?.unwrap_or_default();
    let usage = Usage::of(&ledger, &BucketUploadsRow::get(view, &id)?.unwrap_or_default());
    let limits = LimitRow { rate: row.rate_limit.unwrap_or_default(), quota: row.quota.unwrap_or_default() };
    Ok(describe(LimitKind::Bucket, row.name.to_string(), row.owner, limits, Some(usage)))
}

fn describe(kind: LimitKind, name: String, account: String, limits: LimitRow, usage: Option<Usage>) -> Limits {
    Limits {
        kind,
        name,
        account,
        requests: limits.rate.requests.map(u64::from),
        bandwidth: limits.rate.bytes.map(u64::from),
        bytes: limits.quota.bytes,
        objects: limits.quota.objects,
        used_bytes: usage.map(|usage| usage.bytes),
        history_bytes: None,
        used_objects: usage.map(|usage| usage.objects),
        max_buckets: None,
        used_buckets: None,
    }
}
