//! The stamp of a version whose row changes while its content stays (invariant 27).

use super::ObjectUpdate;
use crate::apply::context::Context;
use crate::batch::RELEASE_0_2_VERSION;
use crate::rows::object::ObjectRow;
use crate::rows::replication::{Amendment, Origin, Stamp};

impl ObjectUpdate<'_> {
    /// The origin of a version after a client has changed its attributes. Only those that are replicated raise the stamp.
    pub(super) fn amended_now(&self, context: &Context<'_>, before: &ObjectRow, after: &ObjectRow) -> Option<Origin> {
        if context.machine_version < RELEASE_0_2_VERSION {
            return self.changed_now(context);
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
