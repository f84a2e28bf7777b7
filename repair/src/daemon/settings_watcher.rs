//! Polls the local rows for changes to drive states and repair settings, so that they take effect without waiting for
//! the next pass, whichever node the command was sent to. Also makes garbage collection urgent when drives are low on
//! space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{DriveId, Drives, FailureDomain, Geometry, NodeId};
use cairn_metadata::{Client, query};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::scan::drive_states;
use crate::supervise::zones;
use crate::throttle::RateLimiter;
use crate::throttle::headroom::Headroom;

/// The operator-controlled inputs of a pass.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    drives: BTreeMap<DriveId, DriveState>,
    /// The drive class of each drive, and then of each profile.
    classes: Vec<Option<String>>,
    geometries: Vec<Geometry>,
    domains: Vec<Option<FailureDomain>>,
    zones: BTreeMap<NodeId, String>,
    pub repair: RepairSettingsRow,
    pub is_recovering: bool,
}

impl Settings {
    /// Whether both settings require the same chunks to move.
    pub fn has_same_work(&self, other: &Self) -> bool {
        let work = |it: &Self| (it.repair.paused, it.repair.rebalance, it.is_recovering);
        let has_same_domains = self.domains == other.domains && self.zones == other.zones;
        self.drives == other.drives && self.classes == other.classes && has_same_domains && work(self) == work(other)
    }

    pub fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let (drives, mut classes): (_, Vec<_>) =
            drive_states(rows)?.into_iter().map(|(drive, row)| ((drive, row.state), row.class)).unzip();
        let profiles = query::profiles(rows)?;
        let geometries = profiles.iter().map(|(_, row)| row.geometry).collect();
        let domains = profiles.iter().map(|(_, row)| row.domain).collect();
        classes.extend(profiles.into_iter().map(|(_, row)| row.drive_class));
        let repair = RepairSettingsRow::get(rows, &())?.unwrap_or_default();
        let is_recovering = RecoveryRow::unfinished(rows)?.is_some();
        Ok(Self { drives, classes, geometries, domains, zones: zones(rows)?, repair, is_recovering })
    }

    /// Whether any active drive has used up its headroom.
    fn is_low_on_space(&self, drives: &Drives) -> bool {
        Headroom::measure(self.drives.iter().map(|(drive, state)| (*drive, *state)), drives).is_low()
    }
}

/// Wakes the main loop and the stream whenever the settings change or a drive is detached. Rate limits are applied immediately.
pub(super) async fn watch(
    client: Client,
    drives: Arc<Drives>,
    limiter: Arc<RateLimiter>,
    wake: [Arc<Notify>; 2],
    interval: Duration,
    stop: CancellationToken,
) {
    let mut previous = None;
    let mut ticker = tokio::time::interval(interval);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticker.tick()).await.is_some() {
        limiter.has_local_clients();
        match Settings::read(&client.read_stale()) {
            Ok(now) => {
                client.set_reclaim_urgent(now.is_low_on_space(&drives));
                limiter.apply_settings(now.repair);
                let now = (now, drives.detached());
                let changed = previous.as_ref().is_some_and(|before| *before != now);
                previous = Some(now);
                if changed {
                    wake.iter().for_each(|task| task.notify_one());
                }
            }
            Err(error) => tracing::warn!(%error, "cannot read the repair settings"),
        }
        stop.run_until_cancelled(client.idle().delay_poll()).await;
    }
}
