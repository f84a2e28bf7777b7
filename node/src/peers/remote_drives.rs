//! Keeps the drives of other nodes in this process's drive set.
//!
//! Every registered drive is reachable at the address that its node last announced. Requests to the drives of a suspect
//! or dead node fail at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Members, Pool, RemoteDrive, Standing};
use cairn_core::{DriveId, Drives, NodeId, follow};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::future::join_all;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

/// How often the health of remote drives is polled.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long one poll waits for the slowest drive. The next poll tries it again.
const ANSWER_PATIENCE: Duration = Duration::from_secs(2);

/// The task that maintains the remote drives.
#[derive(Debug)]
pub struct RemoteDrives {
    pub pool: Arc<Pool>,
    /// The drive set of this process, including its local drives.
    pub drives: Arc<Drives>,
    pub client: Client,
    pub members: follow::Receiver<Arc<Members>>,
}

impl RemoteDrives {
    /// Runs until `stop` is cancelled. Sets `ready` after the first poll.
    pub async fn keep(mut self, ready: follow::Sender<bool>, stop: CancellationToken) {
        let mut known = BTreeMap::new();
        let mut ticks = tokio::time::interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = self.members.changed() => if changed.is_err() { return },
                _ = ticks.tick() => {}
            }
            let members = self.members.borrow_and_update().clone();
            match drive_states(&self.client.read_stale()) {
                Ok(rows) => self.follow(&rows, &mut known),
                Err(error) => tracing::error!(%error, "cannot read the cluster's drives from the metadata"),
            }
            self.look(&known, &members).await;
            ready.replace(true);
        }
    }

    /// Adds newly registered drives and drops removed ones.
    fn follow(&self, rows: &BTreeMap<DriveId, DriveRow>, known: &mut BTreeMap<DriveId, Arc<RemoteDrive>>) {
        known.retain(|drive, _| {
            let stays = rows.get(drive).is_some_and(|row| row.state != DriveState::Removed);
            if !stays {
                self.drives.remove(*drive);
            }
            stays
        });
        let elsewhere = |row: &DriveRow| row.node != self.pool.node() && row.state != DriveState::Removed;
        for (&drive, row) in rows.iter().filter(|(_, row)| elsewhere(row)) {
            if known.get(&drive).is_none_or(|remote| remote.node() != row.node) {
                let remote = RemoteDrive::new(self.pool.clone(), row.node, drive);
                self.drives.insert(remote.clone());
                known.insert(drive, remote);
            }
        }
    }

    /// Polls the drives of live nodes, and marks the other drives unreachable.
    async fn look(&self, known: &BTreeMap<DriveId, Arc<RemoteDrive>>, members: &Members) {
        let mut asked = Vec::new();
        for remote in known.values() {
            match members.standing(remote.node()) {
                Standing::Alive => {
                    remote.trust();
                    asked.push(remote.refresh());
                }
                Standing::Suspect | Standing::Dead => {
                    remote.distrust(Arc::from(format!("node {} is unreachable", remote.node())));
                }
            }
        }
        // Errors are recorded in each drive's health.
        if timeout(ANSWER_PATIENCE, join_all(asked)).await.is_err() {
            tracing::debug!("some remote drives did not report their health in time");
        }
    }
}

/// Updates the pool with the addresses of live members.
fn meet(pool: &Pool, members: &Members) {
    for member in members.with(Standing::Alive) {
        if let Some(profile) = &member.profile
            && pool.address(member.node) != Some(profile.address)
        {
            pool.set_address(member.node, profile.address);
        }
    }
}

/// Feeds addresses from gossip to the pool. It does not use the metadata, because Raft needs the addresses first.
pub async fn keep_addresses(pool: Arc<Pool>, mut members: follow::Receiver<Arc<Members>>, stop: CancellationToken) {
    let mut standing: BTreeMap<NodeId, (Standing, u64)> = BTreeMap::new();
    loop {
        let now = members.borrow_and_update().clone();
        for member in now.0.values() {
            let is = (member.standing, member.generation);
            // Setting the address also ends the reconnection backoff of a node that has returned.
            if standing.insert(member.node, is) != Some(is)
                && member.standing == Standing::Alive
                && let Some(profile) = &member.profile
            {
                pool.set_address(member.node, profile.address);
            }
        }
        meet(&pool, &now);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = members.changed() => if changed.is_err() { return },
        }
    }
}
