//! Polls the local rows for changes to drive states and repair settings, so that they take effect without waiting for
//! the next pass, whichever node the command was sent to. Also makes garbage collection urgent when drives are low on
//! space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{DriveId, Drives};
use cairn_metadata::Client;
use cairn_state_machine::rows::repair::RepairWishesRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::census::drive_states;
use crate::pace::Pace;
use crate::room::Room;

/// The operator-controlled inputs of a pass.
#[derive(Debug, PartialEq, Eq)]
struct Wishes {
    drives: BTreeMap<DriveId, DriveState>,
    repair: RepairWishesRow,
}

impl Wishes {
    fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let drives = drive_states(rows)?.into_iter().map(|(drive, row)| (drive, row.state)).collect();
        let repair = RepairWishesRow::get(rows, &())?.unwrap_or_default();
        Ok(Self { drives, repair })
    }

    /// Whether any active drive has used up its headroom.
    fn is_short_of_room(&self, drives: &Drives) -> bool {
        Room::measure(self.drives.iter().map(|(drive, state)| (*drive, *state)), drives).is_short()
    }
}

/// Wakes the daemon whenever the settings change. Rate limits are applied immediately.
pub(super) async fn watch(
    client: Client,
    drives: Arc<Drives>,
    pace: Arc<Pace>,
    wake: Arc<Notify>,
    every: Duration,
    stop: CancellationToken,
) {
    let mut known = None;
    let mut look = tokio::time::interval(every);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(look.tick()).await.is_some() {
        pace.watch();
        match Wishes::read(&client.read_stale()) {
            Ok(now) => {
                client.be_short_of_room(now.is_short_of_room(&drives));
                let changed = known.as_ref().is_some_and(|before| *before != now);
                pace.obey(now.repair);
                known = Some(now);
                if changed {
                    wake.notify_one();
                }
            }
            Err(error) => tracing::warn!(%error, "cannot read the repair settings"),
        }
    }
}
