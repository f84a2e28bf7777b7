//! Reads a page of the audit trail.

use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::log::{LogChange, LogPage, LogRequest};
use cairn_core::WallTime;
use cairn_metadata::query::trail::Trail;
use cairn_metadata::{Client, View};
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::identity::EntityId;

use super::is_match;
use crate::api_error::{Result, invalid};
use crate::trail::to_change;

/// How often a long poll checks for a new record at most. Nearly all log entries have none.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Without an `account`, reads the records of all accounts.
pub(super) async fn read(client: &Client, account: Option<EntityId>, request: &LogRequest) -> Result<LogPage> {
    // An empty page would wrongly say that nothing has changed.
    if client.machine_version() < RELEASE_0_4_VERSION {
        return Err(invalid(
            "the audit trail begins with `cairn upgrade finalize`. Until then, only an administrator of the cluster can see \
             recent changes, with `cairn log tail --since 7d`",
        ));
    }
    if let Some(from) = request.from.filter(|_| request.wait > 0) {
        let timeout = Duration::from_secs(request.wait.min(WAIT_SECONDS_MAX));
        tokio::time::timeout(timeout, wait_for_record(client, account, from)).await.unwrap_or(Ok(()))?;
    }
    page(&client.read_stale(), account, request)
}

async fn wait_for_record(client: &Client, account: Option<EntityId>, from: u64) -> Result<()> {
    let mut applied = client.watch_applied();
    while Trail::new(&client.read_stale(), account).is_empty_in(from..u64::MAX)? && applied.changed().await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn page(view: &View, account: Option<EntityId>, request: &LogRequest) -> Result<LogPage> {
    let (trail, applied) = (Trail::new(view, account), view.index().0);
    let end = request.before.unwrap_or(u64::MAX).min(applied + 1);
    let page = match (request.from, request.since_ms) {
        (Some(from), _) => trail.first_page(from..end)?,
        (None, Some(since)) => trail.first_page(trail.first_since(WallTime(since), end)?..end)?,
        (None, None) => trail.last_page(end)?,
    };
    let mut changes = Vec::new();
    for (position, record) in &page.records {
        let mut change = to_change(*position, record);
        // A tenant learns which administrator of the cluster has changed its account, but not with which key or from where.
        let is_by_administrator = record.principal.as_ref().is_some_and(|it| it.account == EntityId::DEFAULT_ACCOUNT.0);
        if account.is_some() && is_by_administrator {
            let user = change.user.map(|user| format!("cluster/{user}"));
            change = LogChange { user, access_key: None, origin_key: None, source: None, ..change };
        }
        let is_in_bucket = request.bucket.is_none() || [&change.bucket, &change.bucket_id].contains(&&request.bucket);
        // A gap may have had matching records, so no filter hides it.
        if record.dropped.is_some() || (is_in_bucket && is_match(&change, request)) {
            changes.push(change);
        }
    }
    Ok(LogPage { from: page.indexes.start, next: page.indexes.end, applied, changes, audit: true })
}
