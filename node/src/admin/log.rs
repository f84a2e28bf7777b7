//! Converts the entries of this node's operation log to a list of changes.
//!
//! With `wait`, a request beyond the end of the log is a long poll: it returns when the next entry is applied, or empty on timeout.

mod trail;

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::log::{LogChange, LogOutcome, LogPage, LogRequest, is_bucket_filter};
use cairn_admin_api::format::timestamp;
use cairn_core::{BucketId, LogIndex, SessionId, VersionId, WallTime};
use cairn_iam::entity;
use cairn_identity::{Caller, IdentityError};
use cairn_metadata::{Client, LogContent, LogEntry, LogReadError, MetadataNode, View};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::{BucketRow, bucket_id_at, creation_position};
use cairn_state_machine::rows::history::DeletedBucketRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::rows::trail::TrailRow;
use cairn_state_machine::{Batch, Operation, Row, RowError};

use crate::api_error::{Result, invalid};
use crate::trail::{access_key, with_principal};

/// The number of entries returned if the request has no start index.
const ENTRIES_DEFAULT: u64 = 100;

/// The most names of deleted buckets that are looked up in the log for one page.
const LOOKUPS_MAX: usize = 64;

pub(super) async fn read(
    (node, client): (MetadataNode, Client),
    mut caller: Caller,
    request: LogRequest,
) -> Result<LogPage> {
    let account = caller.authorize_trail().map_err(IdentityError::from)?;
    let is_long_poll = request.wait > 0;
    let page = read_page(&node, &client, account, request).await?;
    // The caller's key may have been revoked during the wait.
    if is_long_poll {
        let view = client.read_stale();
        caller.principal = caller.principal.refresh((&view, view.index())).map_err(IdentityError::from)?;
        caller.authorize_trail().map_err(IdentityError::from)?;
    }
    Ok(page)
}

async fn read_page(node: &MetadataNode, client: &Client, account: EntityId, request: LogRequest) -> Result<LogPage> {
    if let Some(bucket) = request.bucket.as_ref().filter(|bucket| !is_bucket_filter(bucket)) {
        return Err(invalid(format_args!("{bucket:?} is not a bucket name or id")));
    }
    let tenant = Some(account).filter(|account| *account != EntityId::DEFAULT_ACCOUNT);
    if request.audit == Some(true) || tenant.is_some() {
        return trail::read(client, tenant, &request).await;
    }
    if request.before.is_some() {
        return Err(invalid("`before` applies only to the audit trail"));
    }
    let from = match (request.from, request.since_ms) {
        (Some(from), _) => LogIndex(from),
        (None, Some(since)) => first_since(node, client.applied_index(), WallTime(since)).await?,
        (None, None) => LogIndex((client.read_stale().index().0 + 1).saturating_sub(ENTRIES_DEFAULT)),
    };
    if request.wait > 0 {
        let waited =
            tokio::time::timeout(Duration::from_secs(request.wait.min(WAIT_SECONDS_MAX)), node.wait_applied(from))
                .await;
        waited.unwrap_or_default();
    }
    let from = from.max(node.first_log_index());
    let page = match node.read_log(from).await {
        // The log was truncated concurrently.
        Err(LogReadError::Purged { first }) => node.read_log(first).await?,
        page => page?,
    };
    let from = page.entries.first().map_or(page.next, |entry| entry.index);
    let mut builder = PageBuilder::new(node, client.read_stale());
    let mut changes = Vec::new();
    for entry in &page.entries {
        builder.entry(entry, request.bucket.as_deref(), &mut changes).await?;
    }
    changes.retain(|change| is_match(change, &request));
    Ok(LogPage { from: from.0, next: page.next.0, applied: page.applied.0, changes, audit: false })
}

fn is_match(change: &LogChange, LogRequest { key, user, hide_internal, .. }: &LogRequest) -> bool {
    // The name of a role is all but the last part, which names the session.
    let role = change.assumed_role.as_deref().and_then(|role| Some(role.trim_matches('"').rsplit_once('/')?.0));
    let user_name = change.user.as_deref().map(|name| name.trim_matches('"'));
    let mut names = [user_name, role, change.access_key.as_deref(), change.origin_key.as_deref()].into_iter().flatten();
    user.as_ref().is_none_or(|user| names.any(|name| name.eq_ignore_ascii_case(user)))
        && key.as_ref().is_none_or(|prefix| change.object.as_ref().is_some_and(|key| key.starts_with(prefix)))
        && !(*hide_internal && is_internal(change))
}

/// Whether a change is housekeeping, or only one step of a client's request.
fn is_internal(change: &LogChange) -> bool {
    const STEPS: [&str; 8] = [
        "CreateStripe",
        "FinalizeStripe",
        "AddManifestPage",
        "AbandonManifest",
        "AddPartsPage",
        "AddSharedPage",
        "Atomic",
        "CheckObject",
    ];
    if change.description.is_some() {
        return false;
    }
    STEPS.contains(&&*change.operation) || change.access_key.is_none() && change.object.is_none()
}

/// Finds the first entry at or after a time by binary search.
async fn first_since(node: &MetadataNode, last: LogIndex, since: WallTime) -> Result<LogIndex> {
    let mut range = node.first_log_index().0..last.0 + 1;
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        let time = node.read_log(LogIndex(middle)).await?.entries.iter().find_map(|entry| match &entry.content {
            LogContent::Batch(batch) => Some(batch.time),
            LogContent::Blank | LogContent::Members(_) => None,
        });
        if time.is_some_and(|time| time < since) { range.start = middle + 1 } else { range.end = middle }
    }
    Ok(LogIndex(range.start))
}

/// Builds the changes of one page, and caches the names that it looks up.
struct PageBuilder<'a> {
    node: &'a MetadataNode,
    view: View,
    buckets: BTreeMap<BucketId, Option<String>>,
    sessions: BTreeMap<SessionId, Option<String>>,
    lookups: usize,
}

impl<'a> PageBuilder<'a> {
    fn new(node: &'a MetadataNode, view: View) -> Self {
        Self { node, view, buckets: BTreeMap::new(), sessions: BTreeMap::new(), lookups: 0 }
    }

    async fn entry(&mut self, entry: &LogEntry, filter: Option<&str>, changes: &mut Vec<LogChange>) -> Result<()> {
        let raft_change = |operation: &str, detail: String| LogChange {
            index: entry.index.0,
            term: entry.term,
            operation: operation.to_owned(),
            detail,
            ..LogChange::default()
        };
        match &entry.content {
            LogContent::Batch(batch) => self.batch(entry, batch, filter, changes).await?,
            _ if filter.is_some() => {}
            LogContent::Blank => changes.push(raft_change("NewLeader", String::new())),
            LogContent::Members(members) => {
                let role = |votes: &bool| if *votes { "voter" } else { "learner" };
                let describe = |(id, node, voting): &(u64, _, bool)| format!("{id}={node}:{}", role(voting));
                changes.push(raft_change("Members", members.iter().map(describe).collect::<Vec<_>>().join(" ")));
            }
        }
        Ok(())
    }

    async fn batch(
        &mut self,
        entry: &LogEntry,
        batch: &Batch,
        filter: Option<&str>,
        changes: &mut Vec<LogChange>,
    ) -> Result<()> {
        let mut ordinal = 0_u16;
        for (proposal_index, proposal) in batch.proposals.iter().enumerate() {
            for (operation_index, operation) in proposal.operations.iter().enumerate() {
                let operation = operation.unguarded();
                let described = operation.describe();
                let created =
                    matches!(operation, Operation::CreateBucket { .. }).then(|| bucket_id_at(entry.index, ordinal));
                let author = proposal.author_at(operation_index);
                let key = author.and_then(|author| author.key.as_deref());
                let principal = author.and_then(|author| author.principal.as_ref());
                // A note that covers several operations is shown with the first.
                let note = author
                    .filter(|author| usize::from(author.first) == operation_index)
                    .and_then(|it| it.note.as_ref());
                let noted = note.and_then(|note| note.bucket.as_ref());
                let (id, number) =
                    (described.bucket.or(created).or(noted.map(|(id, _)| *id).filter(|id| id.0 != 0)), ordinal);
                ordinal = ordinal.saturating_add(1);
                let bucket = match (operation, id) {
                    (Operation::CreateBucket { name, .. }, _) => Some(name.to_string()),
                    (_, Some(id)) => self.bucket(id).await?,
                    (_, None) => None,
                };
                let id = id.map(|id| id.to_string());
                if filter.is_some_and(|filter| Some(filter) != bucket.as_deref() && Some(filter) != id.as_deref()) {
                    continue;
                }
                let (outcome, rejection) = match &entry.rejected {
                    None if note.is_some()
                        && TrailRow::get(&self.view, &VersionId { index: entry.index, ordinal: number })?.is_some() =>
                    {
                        (LogOutcome::Done, None)
                    }
                    None => (LogOutcome::Unknown, None),
                    Some(rejected) => match rejected
                        .iter()
                        .find(|(proposal, operation, _)| (*proposal, *operation) == (proposal_index, operation_index))
                    {
                        Some((_, _, rejection)) => (LogOutcome::Refused, Some(rejection.to_string())),
                        None => (LogOutcome::Done, None),
                    },
                };
                let change = LogChange {
                    index: entry.index.0,
                    ordinal: u32::from(number),
                    time: Some(timestamp(batch.time)),
                    term: entry.term,
                    access_key: key.map(access_key),
                    user: key.filter(|_| principal.is_none()).map_or(Ok(None), |key| self.user(key, batch.time))?,
                    origin_key: None,
                    assumed_role: None,
                    source: author.and_then(|author| author.source).map(|source| source.to_string()),
                    account: note.map(|note| note.account.to_string()),
                    description: note.map(|note| note.text.clone()),
                    session: proposal.request.map(|request| request.session.to_string()),
                    role: proposal.request.map_or(Ok(None), |request| self.role(request.session))?,
                    operation: note.map_or(described.name, |note| &note.operation).to_owned(),
                    bucket,
                    bucket_id: id,
                    object: described.key.map(|key| key.as_str().to_owned()),
                    detail: described.detail,
                    outcome,
                    refusal: rejection,
                };
                changes.push(with_principal(change, principal));
            }
        }
        Ok(())
    }

    /// A bucket's name. If the bucket has no row any more, the name is read from the log entry that created it, if that still
    /// exists.
    async fn bucket(&mut self, id: BucketId) -> Result<Option<String>> {
        if let Some(known) = self.buckets.get(&id) {
            return Ok(known.clone());
        }
        let deleted = DeletedBucketRow::get(&self.view, &id)?.map(|deleted| deleted.row);
        let name = match BucketRow::get(&self.view, &id)?.or(deleted) {
            Some(row) => Some(row.name.to_string()),
            None if self.lookups < LOOKUPS_MAX => {
                self.lookups += 1;
                self.former_name(id).await
            }
            None => None,
        };
        self.buckets.insert(id, name.clone());
        Ok(name)
    }

    async fn former_name(&self, id: BucketId) -> Option<String> {
        let (index, ordinal) = creation_position(id);
        // The name is optional, so a truncated log is not an error.
        let page = self.node.read_log(index).await.ok()?;
        let LogContent::Batch(batch) = &page.entries.first()?.content else { return None };
        let mut operations = batch.proposals.iter().flat_map(|proposal| &proposal.operations);
        match operations.nth(usize::from(ordinal)).map(Operation::unguarded) {
            Some(Operation::CreateBucket { name, .. } | Operation::History(_, HistoryChange::Fork { name, .. })) => {
                Some(name.to_string())
            }
            _ => None,
        }
    }

    /// The owner of a key, for an entry from before state machine version 13, which does not name the principal.
    fn user(&self, key: &str, time: WallTime) -> Result<Option<String>> {
        // Ignore a key that was created after `time`: the id of a deleted key can be reused for another user.
        let row = AccessKeyRow::get(&self.view, &key.to_owned())?.filter(|row| row.created <= time);
        let Some(row) = row else { return Ok(None) };
        Ok(entity::get(&self.view, row.owner)?.as_ref().map(super::user_names::of_entity))
    }

    fn role(&mut self, id: SessionId) -> Result<Option<String>, RowError> {
        if let Some(known) = self.sessions.get(&id) {
            return Ok(known.clone());
        }
        let role = SessionRow::get(&self.view, &id)?.map(|row| match row.kind {
            SessionKind::Gateway => format!("gateway on {}", row.node),
            SessionKind::Repair => format!("repair on {}", row.node),
        });
        self.sessions.insert(id, role.clone());
        Ok(role)
    }
}
