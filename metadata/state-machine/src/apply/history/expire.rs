//! Releases past rows and removes change rows, as far as one operation's budget allows.
//!
//! ```text
//! change rows   removed | trim -> | expire -> | within the window
//!                    trimmed    expired
//! ```
//! Expiring a change moves the horizon to it and releases the past rows that it made, unless a snapshot keeps them. After such a
//! snapshot is deleted, a sweep finds them.

use std::rc::Rc;

use bytes::Bytes;
use cairn_core::{BucketId, ObjectKey, VersionId};

use super::{has_snapshot, store, usage};
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::apply::{clock, content, extent, standby};
use crate::arithmetic::Arithmetic;
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::change::ChangeRow;
use crate::rows::cluster::ClusterRow;
use crate::rows::foreign_id::ForeignIdRow;
use crate::rows::history::{HistoryRow, PastRow, Sweep, bucket_prefix};

/// Rows are read in pages, because each scan has to open every level of the tree.
const CHANGES_PER_PAGE: usize = 32;
const PAST_ROWS_PER_PAGE: usize = 4;

/// The budget reserved for one page of change rows or past rows, or an atomic group's change rows, plus the final write.
const SPARE_ROWS: usize = 512;
const SPARE_BYTES: usize = 256 * 1024;

/// Enough for the change rows of an atomic group and one more page, if each has the longest key and two of the longest foreign ids.
const GROUP_BYTES_MAX: usize = 800 * 1024;

/// The most changes that one operation expires, and the most that it trims. Other requests wait while it is applied.
pub(crate) const CHANGES_MAX: usize = 512;

struct Expiry<'t, 'r, 'c> {
    rows: &'t mut Transaction<'r>,
    context: &'t Context<'c>,
    bucket: BucketId,
    history: HistoryRow,
}

pub(super) fn step(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    low_on_space: bool,
) -> Result<Outcome, Stop> {
    let Some(history) = rows.get::<HistoryRow>(&bucket)? else { return Ok(Outcome::Done) };
    let mut expiry = Expiry { rows, context, bucket, history: (*history).clone() };
    if history.has_expired_listener(context.lock_time) {
        expiry.history.listened = None;
    }
    // Trim change rows first, so that trimming progresses even if expiry uses up the budget of every operation.
    expiry.trim(false)?;
    let expired = expiry.expire(low_on_space)?;
    let finished = expiry.sweep()? & expiry.trim(expired)? & expired;
    expiry.finish(finished)
}

pub(super) fn purge_key(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    key: &ObjectKey,
) -> Result<Outcome, Stop> {
    standby::prepare_purge(rows, context, bucket)?;
    let history = rows.get::<HistoryRow>(&bucket)?.ok_or(Rejection::NoHistory)?;
    let mut expiry = Expiry { rows, context, bucket, history: (*history).clone() };
    let prefix = PastRow::key_prefix(bucket, key);
    let next = expiry.walk(&prefix, prefix.clone(), |expiry, at, past| expiry.release(at, past))?;
    expiry.finish(next.is_none())
}

impl Expiry<'_, '_, '_> {
    fn finish(self, finished: bool) -> Result<Outcome, Stop> {
        store(self.rows, self.bucket, self.history)?;
        Ok(if finished { Outcome::Done } else { Outcome::Unfinished })
    }

    fn can_release(&self) -> bool {
        extent::can_release_version(self.rows, SPARE_ROWS, SPARE_BYTES)
    }

    fn can_trim_group(&self) -> bool {
        self.rows.has_budget(0, GROUP_BYTES_MAX)
    }

    fn changes_after(&mut self, position: VersionId) -> Result<Vec<(VersionId, Rc<ChangeRow>)>, Stop> {
        let (prefix, from) = (bucket_prefix(Table::Change, self.bucket), ChangeRow::key_after(self.bucket, position));
        let page = self.rows.first_from::<ChangeRow>(&prefix, &from, CHANGES_PER_PAGE)?;
        page.into_iter().map(|(key, row)| Ok((ChangeRow::parse_key(&key)?.1, row))).collect()
    }

    /// Expires the changes that are due, within the budget. Like `trim` and `sweep`, it returns whether it has finished.
    fn expire(&mut self, low_on_space: bool) -> Result<bool, Stop> {
        let clock = clock::read(self.rows)?;
        let site = standby::site(self.rows)?;
        for _ in 0..CHANGES_MAX / CHANGES_PER_PAGE {
            if !self.can_release() {
                break;
            }
            let page = self.changes_after(self.history.expired)?;
            for (position, change) in &page {
                if !self.history.may_expire((*position, change), &clock, self.context.lock_time, low_on_space) {
                    return Ok(true);
                }
                let time = (&*clock, self.context.lock_time);
                if let Some(site) = site
                    && site.holds(self.rows.base(), &self.history, (*position, change), time, low_on_space)?
                {
                    return Ok(true);
                }
                if position.index > self.history.horizon {
                    (self.history.horizon, self.history.horizon_time) = (position.index, change.time);
                }
                for id in &change.past {
                    if !self.can_release() {
                        return Ok(false);
                    }
                    let at = PastRow::key(&(self.bucket, change.key.clone(), *id));
                    if let Some(past) = self.rows.get_at::<PastRow>(&at)? {
                        self.release_if_expired(&at, &past)?;
                    }
                }
                self.history.expired = *position;
            }
            if page.len() < CHANGES_PER_PAGE {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes expired change rows. It never stops within an atomic group, so that a reader sees the whole group or none of it.
    /// If expiry is unfinished, it may have stopped within a group, so the changes of that entry are kept.
    fn trim(&mut self, expiry_finished: bool) -> Result<bool, Stop> {
        let clock = clock::read(self.rows)?;
        let (mut group, mut count) = (None, 0);
        let is_full = self.rows.require::<ClusterRow>(&())?.full.is_some();
        while self.history.trimmed < self.history.expired {
            if group.is_none() && !self.can_release() {
                return Ok(false);
            }
            let page = self.changes_after(self.history.trimmed)?;
            for (position, change) in &page {
                if group.is_none() || change.group_at(*position) != group {
                    let is_left = !expiry_finished && position.index == self.history.expired.index;
                    if is_left || !self.history.may_trim((*position, change), &clock, self.context.lock_time, is_full) {
                        return Ok(true);
                    }
                    if count >= CHANGES_MAX || !self.can_release() || (change.group.is_some() && !self.can_trim_group())
                    {
                        return Ok(false);
                    }
                }
                self.rows.remove::<ChangeRow>(&(self.bucket, *position))?;
                usage::refund(self.rows, change.payers, change.bytes())?;
                self.history.change_bytes.decrease(change.bytes())?;
                (self.history.trimmed, group, count) = (*position, change.group_at(*position), count + 1);
            }
            if page.is_empty() {
                break;
            }
        }
        Ok(true)
    }

    fn sweep(&mut self) -> Result<bool, Stop> {
        let Some(Sweep { next, repeat }) = self.history.sweep.clone() else { return Ok(true) };
        let prefix = bucket_prefix(Table::Past, self.bucket);
        let from = if next.is_empty() { prefix.clone() } else { next };
        self.history.sweep = match self.walk(&prefix, from, Self::release_if_expired)? {
            Some(next) => Some(Sweep { next, repeat }),
            None => repeat.then(Sweep::default),
        };
        Ok(self.history.sweep.is_none())
    }

    /// Visits past rows while the budget lasts. Returns where to continue, unless it has reached the end.
    fn walk(
        &mut self,
        prefix: &[u8],
        mut from: Vec<u8>,
        visit: impl Fn(&mut Self, &Bytes, &PastRow) -> Result<(), Stop>,
    ) -> Result<Option<Vec<u8>>, Stop> {
        while self.can_release() {
            let page = self.rows.first_from::<PastRow>(prefix, &from, PAST_ROWS_PER_PAGE)?;
            for (at, past) in &page {
                if !self.can_release() {
                    return Ok(Some(from));
                }
                visit(self, at, past)?;
                from = [at, &[0][..]].concat();
            }
            if page.len() < PAST_ROWS_PER_PAGE {
                return Ok(None);
            }
        }
        Ok(Some(from))
    }

    fn release_if_expired(&mut self, at: &Bytes, past: &PastRow) -> Result<(), Stop> {
        let is_kept = past.until.index > self.history.horizon
            || has_snapshot(self.rows, (self.bucket, &self.history), past.retained_for())?;
        if is_kept { Ok(()) } else { self.release(at, past) }
    }

    fn release(&mut self, at: &Bytes, past: &PastRow) -> Result<(), Stop> {
        self.rows.remove_at::<PastRow>(at)?;
        let (_, key, _) = PastRow::parse_key(at)?;
        if past.removed
            && let Some(id) = ForeignIdRow::key_of(self.bucket, &key, &past.row)
        {
            self.rows.remove::<ForeignIdRow>(&id)?;
        }
        let bytes = past.bytes(&key);
        usage::refund(self.rows, past.payers, bytes)?;
        self.history.past_bytes.decrease(bytes)?;
        past.row.object().map_or(Ok(()), |(_, content)| content::release(self.rows, self.context, content))
    }
}
