//! Handlers that list consumers and their failures, and request retries and comparisons. Such a request is stored in the
//! consumer's row, where the worker finds it.

use std::sync::Arc;

use cairn_admin_api::api::consumer::{
    Consumer, ConsumerPage, ConsumerRequest, DeliveryFailure, LAG_CHANGES_MAX, ListConsumersRequest,
    VerifyReplicaRequest,
};
use cairn_core::Clock;
use cairn_metadata::query::{self, ConsumerId};
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::ConsumerChange;
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};

use super::target;
use crate::api_error::{Result, commit, conflict, invalid, not_found};
use crate::status::transfers;

/// The number of comparisons that one proposal starts.
const VERIFY_BATCH: usize = 16;

const PAGE_MAX: usize = 200;

/// Counting each consumer's undelivered changes is costly, so a page also ends once this many have been counted.
const PAGE_CHANGES_MAX: u64 = 10 * LAG_CHANGES_MAX;

type Deps = (Client, Arc<dyn Clock>);

/// Filters by the bucket name that the consumer's row stores, because a consumer can outlive its bucket.
fn select(view: &View, bucket: Option<&str>, target: Option<&str>) -> Result<Vec<(ConsumerId, ConsumerRow)>> {
    let mut found = query::consumers(view, None)?;
    found.retain(|((_, name), row)| {
        bucket.is_none_or(|bucket| bucket == row.bucket_name.as_str()) && target.is_none_or(|target| target == name)
    });
    Ok(found)
}

/// An existing bucket takes precedence over a deleted one of the same name.
fn find(view: &View, ConsumerRequest { bucket, target }: &ConsumerRequest) -> Result<(ConsumerId, ConsumerRow)> {
    let found = select(view, Some(bucket), Some(target))?.into_iter().min_by_key(|(_, row)| row.closed);
    found.ok_or_else(|| not_found(format_args!("the bucket {bucket} has no enabled rule for the target {target}")))
}

pub(super) async fn list((client, clock): Deps, request: ListConsumersRequest) -> Result<ConsumerPage> {
    let view = client.read().await?;
    request.target.as_ref().map(|name| target::find(&view, name)).transpose()?;
    let token = |((id, target), row): &(ConsumerId, ConsumerRow)| format!("{} {target} {id}", row.bucket_name);
    let mut found = select(&view, request.bucket.as_deref(), request.target.as_deref())?;
    found.retain(|it| request.after.as_ref().is_none_or(|after| token(it) > *after));
    found.sort_by_cached_key(token);
    let (mut page, mut counted, mut last) =
        (ConsumerPage { index: view.index().0, ..ConsumerPage::default() }, 0, None);
    for it in found {
        if page.consumers.len() == PAGE_MAX || counted >= PAGE_CHANGES_MAX {
            page.next = last;
            break;
        }
        last = Some(token(&it));
        let consumer = transfers::consumer(&view, it, LAG_CHANGES_MAX, clock.wall())?;
        counted += consumer.lag_changes;
        page.consumers.push(consumer);
    }
    Ok(page)
}

pub(super) async fn failures(client: Client, request: ConsumerRequest) -> Result<Vec<DeliveryFailure>> {
    let view = client.read().await?;
    let ((bucket, target), _) = find(&view, &request)?;
    let rows = query::failures(&view, bucket, &target)?.into_iter();
    Ok(rows
        .map(|row| DeliveryFailure { key: row.key.as_str().to_owned(), time_ms: row.time.0, reason: row.reason })
        .collect())
}

pub(super) async fn clear(deps: Deps, request: ConsumerRequest) -> Result<Consumer> {
    change(deps, request, ConsumerChange::Clear).await
}

pub(super) async fn retry(deps: Deps, request: ConsumerRequest) -> Result<Consumer> {
    change(deps, request, ConsumerChange::RetryFailures).await
}

pub(super) async fn verify(
    deps: Deps,
    VerifyReplicaRequest { bucket, target, repair, plan, deep }: VerifyReplicaRequest,
) -> Result<Consumer> {
    let request = ConsumerRequest { bucket, target };
    if repair {
        check_plan(&deps.0.read().await?, &request, plan)?;
    }
    let start = if deep == Some(true) {
        ConsumerChange::Compare { repair }
    } else {
        ConsumerChange::CompareListings { repair }
    };
    change(deps, request, start).await
}

fn check_plan(view: &View, request: &ConsumerRequest, plan: Option<String>) -> Result<()> {
    let (_, row) = find(view, request)?;
    let Some(plan) = plan else {
        return Err(invalid("a repair needs the id of a verification as its `plan`; use the `cairn` of this release"));
    };
    if !row.comparison.is_some_and(|pass| pass.id.to_string() == plan && pass.finished.is_some() && !pass.repair) {
        return Err(conflict("the plan is not the replica's last finished verification; verify it again"));
    }
    Ok(())
}

/// Starts a deep, report-only comparison of every replica. Skips a replica whose repairing comparison is running or due.
pub(super) async fn verify_all(client: &Client) -> Result<()> {
    let view = client.read().await?;
    let mut operations = Vec::new();
    for ((bucket, target), row) in query::consumers(&view, None)? {
        if row.is_replication() && !query::needs_comparison(&view, (bucket, &target), &row)? {
            operations.push(Operation::Consumer(bucket, target, ConsumerChange::Compare { repair: false }));
        }
    }
    drop(view);
    for batch in operations.chunks(VERIFY_BATCH) {
        for outcome in client.propose(batch.to_vec()).await? {
            if let Outcome::Rejected(rejection) = outcome
                && !matches!(rejection, Rejection::ComparisonRunning)
            {
                return Err(conflict(format_args!("cannot verify the replicas: {rejection}; repeat the command")));
            }
        }
    }
    Ok(())
}

async fn change((client, clock): Deps, request: ConsumerRequest, change: ConsumerChange) -> Result<Consumer> {
    let view = client.read().await?;
    let (id, before) = find(&view, &request)?;
    let is_repairing = query::needs_comparison(&view, (id.0, &id.1), &before)?
        || before.running_comparison().is_some_and(|it| it.repair);
    drop(view);
    if change != ConsumerChange::Clear && !before.is_replication() {
        return Err(invalid(format_args!("{} receives notifications, which cannot be retried or compared", id.1)));
    }
    if matches!(change, ConsumerChange::Compare { .. } | ConsumerChange::CompareListings { .. }) && is_repairing {
        return Err(conflict(format_args!(
            "a comparison is already repairing this replica; `cairn replication status {} --wait` waits for it",
            request.bucket
        )));
    }
    commit(&client, vec![Operation::Consumer(id.0, id.1.clone(), change)]).await?;
    let view = client.read().await?;
    // Clearing removes the consumer if its bucket is deleted. In that case, report the previous row.
    let row = ConsumerRow::get(&view, &id)?.unwrap_or(before);
    Ok(transfers::consumer(&view, (id, row), LAG_CHANGES_MAX, clock.wall())?)
}
