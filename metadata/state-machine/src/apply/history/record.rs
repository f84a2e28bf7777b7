//! Saves the rows that an operation replaces in the version tables, and writes its change row.

use cairn_core::{BucketId, ObjectKey};

use super::usage;
use crate::apply::content;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::arithmetic::Arithmetic;
use crate::batch::RELEASE_0_4_VERSION;
use crate::outcome::Rejection;
use crate::rows::bucket::USAGE_BYTES_MAX;
use crate::rows::change::{ChangeRow, Current, Event, VersionSummary};
use crate::rows::foreign_id::ForeignIdRow;
use crate::rows::history::{HistoryRow, PastId, PastRow};
use crate::rows::identity::EntityId;
use crate::rows::object::ObjectRow;

/// The version table that a row is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Newest,
    Older,
}

/// What happens to the version of a replaced row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The version lives on in another row, which keeps the reference to the content.
    Kept,
    Removed,
}

/// Records one operation's change of one key.
pub(crate) struct Recorder<'k> {
    bucket: BucketId,
    account: Option<EntityId>,
    key: &'k ObjectKey,
    /// `None` if the bucket does not record changes.
    history: Option<HistoryRow>,
    past: Vec<PastId>,
}

/// Whether new history counts against quotas. It does not count if only a standby needs it, if a standby records it during a
/// round, or while it cannot expire because rows that a round replaced must be kept.
fn is_charged(history: &HistoryRow) -> bool {
    let has_readers = history.feed.is_some() || history.consumed.is_some() || history.listened.is_some();
    !history.keeps_received()
        && history.tracking.is_none_or(|tracking| tracking.round.is_none() && (has_readers || !tracking.is_implicit))
}

impl<'k> Recorder<'k> {
    pub(crate) fn open(
        rows: &mut Transaction<'_>,
        bucket: BucketId,
        account: Option<EntityId>,
        key: &'k ObjectKey,
    ) -> Result<Self, Stop> {
        let history = rows.get::<HistoryRow>(&bucket)?.filter(|history| history.records_changes());
        let history = history.as_deref().cloned();
        Ok(Self { bucket, account, key, history, past: Vec::new() })
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.history.is_some()
    }

    /// Rejects the change if the history has reached its limit or a quota. Call it for every change except a removal, before
    /// `save`.
    pub(crate) fn admit(&self, rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<(), Stop> {
        // The ledger can count well beyond this limit, so removals, which skip this check, can still be recorded without an
        // overflow.
        if self.history.as_ref().is_some_and(|history| history.bytes() >= USAGE_BYTES_MAX) {
            return Err(Rejection::UsageLimitExceeded { of: "history of the bucket".into() }.into());
        }
        match self.history.as_ref().filter(|it| it.is_at_limit()).and_then(|it| it.settings?.limit) {
            Some(limit) => Err(Rejection::HistoryFull { limit }.into()),
            None if self.history.as_ref().is_some_and(is_charged) => {
                usage::admit(rows, usage::payers(self.account, context.writer))
            }
            None => Ok(()),
        }
    }

    /// Must be called for each row that is overwritten or removed. Keeps it as a past row, or releases a removed version's content and id.
    pub(crate) fn save(
        &mut self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        (row, place): (&ObjectRow, Place),
        fate: Fate,
    ) -> Result<(), Stop> {
        let (content, removed) = (row.object().map(|(_, content)| content), fate == Fate::Removed);
        if let Some(history) = self.history.as_mut().filter(|history| history.settings.is_some()) {
            // Charge a removed version to the user who wrote it, not to the one who removes it.
            let payers = usage::payers(self.account, if removed { row.writer } else { context.writer });
            let payers = payers.filter(|_| is_charged(history) && !history.is_implicit());
            let past = PastRow { until: context.version(), removed, row: row.clone(), payers };
            // A row that was written and replaced within one entry is visible at no index, so it is not saved.
            if !past.retained_for().is_empty() {
                if let Some(content) = content.filter(|_| !removed) {
                    content::share(rows, content)?;
                }
                let id = PastId { older: (place == Place::Older).then_some(row.version), since: row.revision() };
                history.past_bytes.increase(past.bytes(self.key))?;
                usage::charge(rows, payers, past.bytes(self.key))?;
                self.past.push(id);
                return rows.put(&(self.bucket, self.key.clone(), id), past);
            }
        }
        if removed && let Some(key) = ForeignIdRow::key_of(self.bucket, self.key, row) {
            rows.remove::<ForeignIdRow>(&key)?;
        }
        content.filter(|_| removed).map_or(Ok(()), |content| content::release(rows, context, content))
    }

    /// Writes the change row. The version tables must already have been changed.
    pub(crate) fn close(
        self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        (event, subject, by_rewind): (Event, VersionSummary, bool),
        newest_key: &[u8],
    ) -> Result<(), Stop> {
        let Some(mut history) = self.history else { return Ok(()) };
        let newest = rows.get_at::<ObjectRow>(newest_key)?;
        let current = match newest.as_deref().map(VersionSummary::of).filter(|newest| newest.size.is_some()) {
            None => Current::Absent,
            Some(newest) if newest == subject => Current::Subject,
            Some(other) => Current::Other(other),
        };
        let author = context.proposal.author_at(context.position);
        let principal = author.and_then(|author| author.principal.clone());
        let round = history.tracking.and_then(|tracking| tracking.round);
        let mut term = None;
        if context.machine_version >= RELEASE_0_4_VERSION && round.is_none() {
            term = crate::apply::standby::site(rows)?.map(|site| site.state.term).filter(|term| *term > 1);
        }
        let change = ChangeRow {
            time: context.time.into(),
            event,
            key: self.key.clone(),
            subject,
            current,
            past: self.past,
            by_rewind,
            author: author.and_then(|author| author.key.clone()),
            principal: principal.filter(|_| context.machine_version >= RELEASE_0_4_VERSION),
            group: context.group,
            replica: None,
            stamp_time: None,
            imported: context.import.as_ref().map(|_| true),
            payers: usage::payers(self.account, context.writer).filter(|_| is_charged(&history)),
            round,
            term,
        };
        if let Some(tracking) = &mut history.tracking {
            tracking.changed = context.index;
            tracking.received = tracking.round.map_or(tracking.received, |_| context.index);
        }
        usage::charge(rows, change.payers, change.bytes())?;
        history.change_bytes.increase(change.bytes())?;
        rows.put(&(self.bucket, context.version()), change)?;
        rows.put(&self.bucket, history)
    }
}
