//! Computes the replication stamps of object versions for log entries of state machine version 11. The results must not change,
//! because logs are replayed and a node of release 0.2.0 may apply the same entries. From version 12, a version has a stamp only
//! if a source on release 0.2.0 sent it, to tell it apart from a client's write (`docs/design/replication.md`).

use cairn_core::WallTime;

use super::ObjectUpdate;
use crate::apply::clock;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::rows::bucket::BucketRow;
use crate::rows::clock::{ClockRow, STAMP_AHEAD_MS_MAX};
use crate::rows::object::ObjectRow;
use crate::rows::replication::{Amendment, Origin, Stamp};

impl ObjectUpdate<'_> {
    /// The [`Origin`], which determines the replication stamp, of a version that is added as the newest of its key.
    pub(super) fn added_now(&self, rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<Option<Origin>, Stop> {
        if !context.has_stamps() {
            return Ok(self.recorder.replica.map(Origin::Replica));
        }
        let is_ahead = |origin: &Origin| *origin != Origin::Changed(context.time);
        let origin = self.recorder.replica.map(Origin::Replica).or(self.changed_now(rows, context)?.filter(is_ahead));
        Ok(match (origin, imported(context)) {
            (Some(Origin::Changed(inherited)), Some(Origin::Changed(own))) => Some(Origin::Changed(inherited.max(own))),
            (origin, imported) => origin.or(imported),
        })
    }

    /// The [`Origin`] of the version `next`, which becomes the newest because `removed` is deleted.
    pub(super) fn uncovered_now(
        &self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
        removed: &ObjectRow,
        next: &ObjectRow,
    ) -> Result<Option<Origin>, Stop> {
        if !context.has_stamps() {
            return Ok(None);
        }
        // If both are delete markers, the key stays deleted and is not replicated again, so its stamp must not rise.
        if removed.object().is_none() && next.object().is_none() {
            return Ok(unchanged(context, removed));
        }
        self.changed_now(rows, context)
    }

    /// The [`Origin`] of a row that a client changes. The new stamp is later than the key's current one, even if that came from a
    /// site whose clock is ahead.
    fn changed_now(&self, rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<Option<Origin>, Stop> {
        let origin = match self.newest.as_ref().map(|newest| newest.origin) {
            Some(None) => return Ok(self.changed_after(&ClockRow::default(), context)),
            Some(Some(_)) => self.changed_after(&*clock::read(rows)?, context),
            None => self.changed_after(&ClockRow::default(), context),
        };
        // Apply `earliest_time` although the key may have a row. That row may be an old replica that arrived after the key was
        // deleted here, and the new stamp must also be later than that delete.
        let Some(Origin::Changed(time)) = origin else { return Ok(origin) };
        Ok(Some(Origin::Changed(time.max(self.earliest_time(rows, context)?))))
    }

    /// Call this when the key's last row is removed. Another site may still have that row, with a stamp later than the log's
    /// time. Both this delete and the key's next version must get a later stamp, or that site would ignore them.
    pub(super) fn keep_last_stamp(&mut self, rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<(), Stop> {
        if !context.has_stamps() {
            return Ok(());
        }
        let time = match (self.recorder.replica, self.changed_now(rows, context)?) {
            (Some(received), _) => WallTime(received.time.0.saturating_add(1)),
            (None, Some(Origin::Changed(time))) => time,
            (None, _) => context.time,
        };
        self.recorder.stamp_time = Some(time);
        // The bucket's stamp floor is the minimum for the new stamps of all its keys, so raise it only to a time that targets
        // accept.
        if is_acceptable(context, time) && time > self.earliest_time(rows, context)? {
            let bucket = rows.require::<BucketRow>(&self.bucket)?;
            let stamp_floor = Some(Stamp::new(time, context.version()));
            rows.put(&self.bucket, BucketRow { stamp_floor, ..(*bucket).clone() })?;
        }
        Ok(())
    }

    /// The earliest time that a new stamp needs to outrank every delete that removed a key's last row in this bucket.
    fn earliest_time(&self, rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<WallTime, Stop> {
        match self.stamp_floor.filter(|floor| floor.time > context.time) {
            Some(floor) => Ok(clock::read(rows)?.stamp(floor).time.max(context.time)),
            None => Ok(context.time),
        }
    }

    fn changed_after(&self, clock: &ClockRow, context: &Context<'_>) -> Option<Origin> {
        let earliest = match self.newest.as_ref().and_then(|it| Some((it.origin?, it.corrected_stamp(clock).time))) {
            // After an earlier local change, the new stamp may have the same time, because its higher log position makes it the
            // later one.
            Some((Origin::Local(stamp), time)) if stamp.position < context.version() => time,
            Some((Origin::Replica(_) | Origin::Local(_), time)) => WallTime(time.0.saturating_add(1)),
            Some((Origin::Changed(_), time)) => time,
            None => context.time,
        };
        Some(Origin::Changed(context.time.max(earliest)))
    }

    /// The origin of a version after a client has changed its attributes. Only a change of tags or lock raises the stamp.
    pub(super) fn amended_now(&self, context: &Context<'_>, before: &ObjectRow, after: &ObjectRow) -> Option<Origin> {
        let [old, new] = [before, after].map(|row| row.object().map(|(it, _)| (&it.tags, it.lock)));
        if old == new || !context.has_stamps() {
            return unchanged(context, before);
        }
        let stamp = before.stamp();
        let earliest = stamp.amended.map_or(0, |previous| previous.clock.saturating_add(1));
        let amended = Amendment { clock: context.time.0.max(earliest), position: context.version() };
        Some(Origin::Local(Stamp { amended: Some(amended), ..stamp }))
    }
}

/// Whether a target with the same clock accepts a stamp with this time.
fn is_acceptable(context: &Context<'_>, time: WallTime) -> bool {
    time.0.saturating_sub(context.time.0) <= STAMP_AHEAD_MS_MAX
}

/// The [`Origin`] to store when a row is rewritten but its replication stamp must stay the same.
pub(super) fn unchanged(context: &Context<'_>, row: &ObjectRow) -> Option<Origin> {
    if row.is_replica() { row.origin } else { context.has_stamps().then(|| Origin::Local(row.stamp())) }
}

/// The origin of an imported version that is dated in the future. Later changes of the key inherit that time, so that they still
/// outrank the version if the migration's source becomes a replica.
pub(super) fn imported(context: &Context<'_>) -> Option<Origin> {
    let import = context.import.as_ref().filter(|_| context.has_stamps())?;
    let later = WallTime(import.modified.0.saturating_add(1));
    let time = if is_acceptable(context, later) { later } else { context.time };
    (import.modified > context.time).then_some(Origin::Changed(time))
}
