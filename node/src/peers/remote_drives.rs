//! Keeps the drives of other nodes in this process's drive set.
//!
//! Every registered drive is reachable at the address that its node last announced. Requests to the drives of a suspect
//! or dead node fail at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Liveness, Members, Pool, RemoteDrive, refresh_health};
use cairn_core::{DriveId, Drives, NodeId, watch};
use cairn_metadata::Client;
use cairn_repair::scan::drive_states;
use cairn_state_machine::RowError;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

use crate::drives::names::registered_nodes;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long one poll waits for the slowest node. The next poll tries it again.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct RemoteDrives {
    pub pool: Arc<Pool>,
    /// The drive set of this process, including its local drives.
    pub drives: Arc<Drives>,
    pub client: Client,
    pub members: watch::Receiver<Arc<Members>>,
}

impl RemoteDrives {
    /// Runs until `stop` is cancelled. Sets `ready` after the first poll.
    pub async fn run(mut self, ready: watch::Sender<bool>, stop: CancellationToken) {
        let mut known = BTreeMap::new();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = self.members.changed() => if changed.is_err() { return },
                _ = ticks.tick() => {}
            }
            let members = self.members.borrow_and_update().clone();
            if let Err(error) = self.sync_with_metadata(&mut known) {
                tracing::error!(%error, "cannot read the cluster's drives from the metadata");
            }
            self.poll_health(&known, &members).await;
            ready.replace(true);
        }
    }

    /// Adds newly registered drives, drops removed ones, and records which are in other zones.
    fn sync_with_metadata(&self, known: &mut BTreeMap<DriveId, Arc<RemoteDrive>>) -> Result<(), RowError> {
        let view = self.client.read_stale();
        let rows = drive_states(&view)?;
        known.retain(|drive, _| {
            let stays = rows.get(drive).is_some_and(|row| row.state != DriveState::Removed);
            if !stays {
                self.drives.remove(*drive);
            }
            stays
        });
        let is_remote = |row: &DriveRow| row.node != self.pool.node() && row.state != DriveState::Removed;
        for (&drive, row) in rows.iter().filter(|(_, row)| is_remote(row)) {
            if known.get(&drive).is_none_or(|remote| remote.node() != row.node) {
                let remote = RemoteDrive::new(self.pool.clone(), row.node, drive);
                self.drives.insert(remote.clone());
                known.insert(drive, remote);
            }
        }
        if self.client.machine_version() >= RELEASE_0_4_VERSION {
            let mut drive_counts = BTreeMap::<NodeId, usize>::new();
            for remote in known.values() {
                *drive_counts.entry(remote.node()).or_default() += 1;
            }
            for (node, drives) in drive_counts {
                self.pool.set_drive_count(node, drives);
            }
        }
        let zones: BTreeMap<NodeId, String> =
            registered_nodes(&view)?.into_iter().map(|(node, row)| (node, row.zone)).collect();
        for remote in known.values() {
            remote.set_in_other_zone(zones.get(&remote.node()) != zones.get(&self.pool.node()));
        }
        Ok(())
    }

    /// Polls each live node for the health of its drives, and marks the other drives unreachable.
    async fn poll_health(&self, known: &BTreeMap<DriveId, Arc<RemoteDrive>>, members: &Members) {
        let mut alive = Vec::new();
        for remote in known.values() {
            match members.liveness(remote.node()) {
                Liveness::Alive => {
                    remote.mark_up();
                    alive.push(remote.clone());
                }
                Liveness::Suspect | Liveness::Dead => {
                    let state =
                        if members.is_loading(remote.node()) { "still opening its drives" } else { "unreachable" };
                    remote.mark_down(Arc::from(format!("node {} is {state}", remote.node())));
                }
            }
        }
        // Errors are recorded in each drive's health.
        if timeout(POLL_TIMEOUT, refresh_health(&alive)).await.is_err() {
            tracing::debug!("some nodes did not report the health of their drives in time");
        }
    }
}

/// Feeds addresses from gossip to the pool. It does not use the metadata, because Raft needs the addresses first.
pub async fn track_addresses(pool: Arc<Pool>, mut members: watch::Receiver<Arc<Members>>, stop: CancellationToken) {
    let mut previous: BTreeMap<NodeId, (Liveness, u64)> = BTreeMap::new();
    loop {
        let current = members.borrow_and_update().clone();
        for member in current.0.values() {
            let state = (member.liveness, member.generation);
            let has_changed = previous.insert(member.node, state) != Some(state);
            // Setting the address also ends the reconnection backoff of a node that has returned.
            if member.liveness == Liveness::Alive
                && let Some(profile) = &member.info
                && (has_changed || pool.address(member.node) != Some(profile.address))
            {
                pool.set_address(member.node, profile.address);
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = members.changed() => if changed.is_err() { return },
        }
    }
}
