//! The stamps that changes give to a version (invariant 27).

use cairn_core::WallTime;

use super::ObjectUpdate;
use crate::apply::clock;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::batch::RELEASE_0_2_VERSION;
use crate::rows::clock::ClockRow;
use crate::rows::object::ObjectRow;
use crate::rows::replication::{Amendment, Origin, Stamp};

impl ObjectUpdate<'_> {
    /// The origin of a row that a client changes. Its stamp exceeds that of the key, even if another site's clock is ahead.
    pub(super) fn changed_now(
        &self,
        rows: &mut Transaction<'_>,
        context: &Context<'_>,
    ) -> Result<Option<Origin>, Stop> {
        if self.newest.as_ref().is_none_or(|newest| newest.origin.is_none()) {
            return Ok(self.changed_after(&ClockRow::default(), context));
        }
        Ok(self.changed_after(&*clock::read(rows, context)?, context))
    }

    fn changed_after(&self, clock: &ClockRow, context: &Context<'_>) -> Option<Origin> {
        let earliest = match self.newest.as_ref().and_then(|it| Some((it.origin?, it.corrected_stamp(clock).time))) {
            // The position is enough. A time ahead of the log's would be forgotten with the key's last version, and the replica
            // would then reject the next write.
            Some((Origin::Local(stamp), time)) if stamp.position < context.version() => time,
            Some((Origin::Replica(_) | Origin::Local(_), time)) => WallTime(time.0.saturating_add(1)),
            Some((Origin::Changed(_), time)) => time,
            None => context.time,
        };
        context.since().map(|_| Origin::Changed(context.time.max(earliest)))
    }

    /// The origin of a version after a client has changed its attributes. Only those that are replicated raise the stamp.
    pub(super) fn amended_now(&self, context: &Context<'_>, before: &ObjectRow, after: &ObjectRow) -> Option<Origin> {
        if context.machine_version < RELEASE_0_2_VERSION {
            return self.changed_after(&ClockRow::default(), context);
        }
        let [old, new] = [before, after].map(|row| row.object().map(|(it, _)| (&it.tags, it.lock)));
        if old == new {
            return unchanged(context, before);
        }
        let stamp = before.stamp();
        let earliest = stamp.amended.map_or(0, |previous| previous.clock.saturating_add(1));
        let amended = Amendment { clock: context.time.0.max(earliest), position: context.version() };
        Some(Origin::Local(Stamp { amended: Some(amended), ..stamp }))
    }
}

/// The origin with which a row keeps its stamp under a new revision.
pub(super) fn unchanged(context: &Context<'_>, row: &ObjectRow) -> Option<Origin> {
    if context.machine_version < RELEASE_0_2_VERSION || row.is_replica() {
        row.origin
    } else {
        Some(Origin::Local(row.stamp()))
    }
}

/// The origin of an import that is dated in the future. Its date would outrank the key's next changes.
pub(super) fn imported(context: &Context<'_>) -> Option<Origin> {
    let is_ahead = context.import.as_ref().is_some_and(|import| import.modified > context.time);
    (is_ahead && context.machine_version >= RELEASE_0_2_VERSION).then_some(Origin::Changed(context.time))
}
