//! Records when access keys were last used: at most once an hour for each key, in batches, outside the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::lock::ShardedRwLock;
use cairn_iam::Principal;
use cairn_metadata::Client;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Operation, Row};

const INTERVAL_MS: u64 = 3600 * 1000;

/// How long uses are collected before they are proposed.
const BATCH_DELAY: Duration = Duration::from_secs(2);

/// The most keys in one batch. A key that does not fit is recorded at its next use.
const BATCH_MAX: usize = 1000;

/// The most keys that are remembered as recorded.
const SEEN_MAX: usize = 100_000;

#[derive(Debug)]
pub struct KeyUse {
    client: Client,
    state: ShardedRwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When each key was last added to a batch.
    seen: BTreeMap<String, WallTime>,
    batch: Vec<String>,
}

fn is_recent(time: Option<WallTime>, now: WallTime) -> bool {
    time.is_some_and(|time| now.as_millis().saturating_sub(time.as_millis()) < INTERVAL_MS)
}

impl KeyUse {
    pub fn new(client: Client) -> Arc<Self> {
        Arc::new(Self { client, state: ShardedRwLock::default() })
    }

    /// Records the use of a key. A request with a session counts as a use of the permanent key that created the session, because
    /// removing that key would end the session.
    pub fn record(self: &Arc<Self>, principal: &Principal, now: WallTime) {
        let Some(id) = principal.permanent_key() else { return };
        let is_skipped = |state: &State| is_recent(state.seen.get(id).copied(), now) || state.batch.len() == BATCH_MAX;
        if is_skipped(&self.state.read()) {
            return;
        }
        let mut state = self.state.write();
        if is_skipped(&state) {
            return;
        }
        if state.seen.len() == SEEN_MAX {
            state.seen.clear();
        }
        state.seen.insert(id.to_owned(), now);
        state.batch.push(id.to_owned());
        if state.batch.len() == 1 {
            // A weak reference, so that the waiting task does not keep a stopped node's metadata open.
            let this = Arc::downgrade(self);
            tokio::spawn(async move {
                tokio::time::sleep(BATCH_DELAY).await;
                if let Some(this) = this.upgrade() {
                    this.flush(now).await;
                }
            });
        }
    }

    async fn flush(&self, now: WallTime) {
        let (mut batch, view) = (std::mem::take(&mut self.state.write().batch), self.client.read_stale());
        // Skip the keys whose use another gateway has recorded within the last hour.
        batch.retain(|id| !matches!(AccessKeyRow::get(&view, id), Ok(Some(key)) if is_recent(key.last_used, now)));
        drop(view);
        if batch.is_empty() || self.client.read_only().is_some() {
            return;
        }
        let changes = batch.iter().cloned().map(IdentityChange::RecordKeyUse).collect();
        if let Err(error) = self.client.propose(vec![Operation::Identity(changes)]).await {
            tracing::debug!(%error, "cannot record the use of access keys; their next use will be recorded");
            let mut state = self.state.write();
            batch.iter().for_each(|id| _ = state.seen.remove(id));
        }
    }
}
