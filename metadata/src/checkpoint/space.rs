//! Keeps the metadata reserves of this node's drives at the size that its rows need, and reacts when space runs out.
//!
//! ```text
//! chunks will soon be refused  the log keeps only what was written since the previous flush
//! a drive is low on space      the log keeps no history and is flushed every few MiB, so that it fits into the reserve
//! the log fills its share      appends are delayed, so that flushes keep up
//! too few drives have space    the node reports that it is full, and the cluster refuses everything that adds rows
//! ```
//!
//! The reserves are sized for the worst case: another program fills the filesystem, so that all metadata must fit into the
//! reserves, and then one drive fails. The runs are spread over the remaining drives, so each reserve needs only its share of
//! their copies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::units::{GIB, KIB, MIB};
use cairn_core::watch::Receiver;
use cairn_journal::FileSystem as _;
use cairn_journal::files::Space;
use cairn_journal::files::reserve::{LOG_SHARE_BYTES, Reserve, Reserves};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Operation, Row, RowError};
use futures::future::join_all;

use crate::client::view::RowsAt;
use crate::config::RunLocations;
use crate::node::Inner as Node;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A drive that takes longer to report its space or to resize its reserve is left out of that round.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A reserve grows in steps of this size.
const STEP_BYTES: u64 = 4 * MIB;

/// How far a reserve may exceed its target on a drive that may be nearly full. The slack avoids a resize after every small
/// change.
const SLACK_BYTES: u64 = 2 * STEP_BYTES;

/// A drive with less free space than this is low on space. Chunk writes stop earlier, so they alone cannot cause that.
const LOW_BELOW_BYTES: u64 = 32 * MIB;

/// A drive is full for metadata when less than this is free in addition to its reserve at the target size.
const FULL_BELOW_BYTES: u64 = 8 * MIB;

/// A full drive has space again once this much is free. The gap to `FULL_BELOW_BYTES` is wider than what a flush frees, so that
/// the state does not flap.
const RESUME_FROM_BYTES: u64 = 24 * MIB;

/// The most space that one append takes on a drive in addition to its entries: a block for the group's header, and padding.
pub const APPEND_OVERHEAD_BYTES: u64 = 8 * KIB;

/// The longest delay of one append. Shorter than an election timeout, because Raft waits meanwhile.
pub(crate) const DELAY_MAX: Duration = Duration::from_millis(500);

/// The part of a reserve that does not depend on the rows: the log's share, and one flush of a small memtable.
const BASE_BYTES: u64 = LOG_SHARE_BYTES + 8 * MIB;

/// The runs that compaction needs room for on any drive: its output, and the inputs that it has partly consumed.
const WORKING_RUNS: u64 = 6;

/// The most space that entries with these many bytes take in one copy of the log. Each entry may have been a separate append.
pub(crate) fn log_bytes_on_disk(entries: u64, entry_bytes: u64) -> u64 {
    entry_bytes + entries * APPEND_OVERHEAD_BYTES
}

/// What the reserves must hold.
#[derive(Debug, Clone, Copy)]
pub struct Demand {
    pub row_bytes: u64,
    /// The size of one run.
    pub run_bytes: u64,
    pub copies: usize,
    pub is_standalone: bool,
}

/// The reserve size and the full drives, as derived from one measurement of the drives' space.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// The target size of each reserve. `None` before the first round, which leaves the sizes unchanged.
    pub reserve_bytes: Option<u64>,
    pub full_directories: BTreeSet<PathBuf>,
    /// Whether too few drives have space.
    pub is_full: bool,
}

impl Plan {
    /// Computes the plan for the next round. `capacities` has the size to which each working drive's reserve could grow. `drives`
    /// is the number of all drives, including failed ones.
    pub fn next(&self, demand: Demand, capacities: &BTreeMap<PathBuf, u64>, drives: usize) -> Self {
        let margin = |is_full| if is_full { RESUME_FROM_BYTES } else { FULL_BELOW_BYTES };
        let mut usable: Vec<u64> = capacities.values().map(|it| it.saturating_sub(margin(self.is_full))).collect();
        usable.sort_unstable();
        // Plan for the loss of the largest drive, unless a drive has failed already.
        usable.truncate(drives.saturating_sub(1));
        let next = reserve_bytes(demand, &usable);
        // Use the larger of the old and the new size: another program may take the space that a shrinking reserve releases.
        let needed = next.max(self.reserve_bytes.unwrap_or(0));
        let lacks_space = |path: &&PathBuf| capacities[*path] < needed + margin(self.full_directories.contains(*path));
        let full_directories: BTreeSet<_> = capacities.keys().filter(lacks_space).cloned().collect();
        let is_full = capacities.len() - full_directories.len() < demand.copies.min(capacities.len());
        Self { reserve_bytes: Some(next), full_directories, is_full }
    }
}

/// The target size of each drive's reserve. `capacities` is in ascending order. If a drive cannot hold its share, the others
/// reserve more, up to a whole copy of the rows.
fn reserve_bytes(demand: Demand, capacities: &[u64]) -> u64 {
    let working_bytes = WORKING_RUNS * demand.run_bytes;
    // A cluster member needs room for an incoming snapshot beside its own runs. `working_bytes` already covers a small snapshot.
    let snapshot_bytes = if demand.is_standalone { 0 } else { demand.row_bytes.saturating_sub(working_bytes) };
    // Add 50% for the tombstones and garbage rows that wait for a compaction.
    let copy_bytes = (demand.row_bytes + snapshot_bytes) / 2 * 3;
    let fixed_bytes = BASE_BYTES + copy_bytes.min(working_bytes);
    let rooms: Vec<u64> = capacities.iter().map(|capacity| capacity.saturating_sub(fixed_bytes)).collect();
    let mut left = copy_bytes * demand.copies as u64;
    let share = rooms.iter().zip((1..=rooms.len() as u64).rev()).find_map(|(&room, drives)| {
        let share = left.div_ceil(drives);
        left = left.saturating_sub(room);
        (share <= room).then_some(share)
    });
    (fixed_bytes + share.unwrap_or(copy_bytes).min(copy_bytes)).next_multiple_of(STEP_BYTES)
}

/// The free space below which a drive may count as nearly full for object data. It is the sum of that threshold (10% of the
/// filesystem, or 16 MiB) and of the most space that chunk writes leave free (5% and 256 MiB).
fn tight_below_bytes(total_bytes: u64) -> u64 {
    total_bytes / 20 * 3 + (256 + 16) * MIB
}

/// Whether a drive is about to refuse chunks, so that the log should be shortened. Chunk writes leave one segment and a share of
/// the drive free, and the past takes up to such a share too. Once it is given up, it therefore stays so until another share is free.
fn is_past_in_the_way(space: Space, was_in_the_way: bool) -> bool {
    let share_bytes = (space.total_bytes / 20).min(GIB);
    let refused_below_bytes = cairn_journal::Options::segment_bytes_for(space.total_bytes) + share_bytes;
    let margin_bytes = share_bytes.max(LOW_BELOW_BYTES) + if was_in_the_way { share_bytes } else { 0 };
    space.available_bytes < refused_below_bytes + margin_bytes
}

/// How long an append of this many bytes waits when the log uses `log_bytes` of a reserve.
pub(crate) fn append_delay(log_bytes: u64, bytes: u64) -> Option<Duration> {
    let bytes_per_ms = match log_bytes * 4 / LOG_SHARE_BYTES {
        0 | 1 => return None,
        2 => KIB,
        _ => 64,
    };
    Some(Duration::from_millis((bytes + APPEND_OVERHEAD_BYTES) / bytes_per_ms).min(DELAY_MAX))
}

#[derive(Debug, Default)]
pub(crate) struct SpaceState {
    /// Whether this node has too few drives with space.
    node_full: AtomicBool,
    /// Whether this node or any other is full.
    cluster_full: AtomicBool,
    /// Whether one of this node's drives needs the space of the log's past.
    past_in_the_way: AtomicBool,
    full_directories: Mutex<BTreeMap<PathBuf, Weak<Reserve>>>,
}

impl SpaceState {
    pub(crate) fn is_node_full(&self) -> bool {
        self.node_full.load(Ordering::Relaxed)
    }

    pub(crate) fn is_past_in_the_way(&self) -> bool {
        self.past_in_the_way.load(Ordering::Relaxed)
    }

    pub(crate) fn is_cluster_full(&self) -> bool {
        self.cluster_full.load(Ordering::Relaxed)
    }

    /// What is left of a directory's reserve, or `None` if its drive is not full.
    pub(crate) fn reserve_left(&self, directory: &Path) -> Option<u64> {
        Some(self.full_directories.lock().get(directory)?.upgrade()?.reserved_bytes())
    }
}

/// One drive after its reserve was resized.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// The size of the reserve plus the filesystem's free space.
    capacity_bytes: u64,
    low: bool,
    space: Space,
}

pub fn measure(reserve: &Reserve, target: u64) -> std::io::Result<Measured> {
    // The target falls with every flush and then rises again, so let the reserve exceed it unless space is short.
    let mut space = reserve.resize(target, target + (target / 8).max(16 * STEP_BYTES))?;
    if space.available_bytes < LOW_BELOW_BYTES {
        space = reserve.resize(target, target)?;
    } else if space.available_bytes < tight_below_bytes(space.total_bytes) {
        space = reserve.resize(target, target.saturating_add(SLACK_BYTES))?;
    }
    let usage = reserve.usage();
    let capacity_bytes = space.available_bytes.saturating_add(usage.size_bytes);
    Ok(Measured {
        capacity_bytes,
        space,
        low: space.available_bytes < LOW_BELOW_BYTES || usage.log_bytes >= 2 * STEP_BYTES,
    })
}

/// Runs until the node is closed. Reporting is separate from measuring, which must go on without a quorum.
pub(crate) async fn monitor(node: Arc<Node>, reserves: Arc<Reserves>, locations: Receiver<RunLocations>) {
    let measuring = async {
        let mut plan = Plan::default();
        loop {
            let locations = locations.borrow().clone();
            check(&node, &reserves, &locations, &mut plan).await;
            node.config.idle.sleep(CHECK_INTERVAL).await;
        }
    };
    let reporting = async {
        loop {
            if let Err(error) = report(&node).await {
                tracing::error!(%error, "cannot read which nodes are full");
            }
            node.config.idle.sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = node.failure.wait() => {}
        () = measuring => {}
        () = reporting => {}
    }
}

/// Resizes the reserve of each drive to `target` and measures the drive. If `target` is `None`, each reserve keeps its size.
async fn measure_all(
    node: &Node,
    reserves: &Reserves,
    directories: &[PathBuf],
    target: Option<u64>,
) -> Vec<(PathBuf, Measured)> {
    let measure_drive = async |directory: &PathBuf| {
        let reserve = reserves.of(directory).ok()?;
        let target = target.unwrap_or_else(|| reserve.usage().size_bytes.max(BASE_BYTES));
        let measured = tokio::time::timeout(CHECK_TIMEOUT, node.config.blocking.run(move || measure(&reserve, target)));
        // Leave out a drive that fails or hangs, instead of counting it as full. The next write to it reports the fault.
        let failed = |error: &std::io::Error| tracing::debug!(?directory, %error, "cannot check a drive's space");
        Some((directory.clone(), measured.await.ok()?.inspect_err(failed).ok()?))
    };
    join_all(directories.iter().map(measure_drive)).await.into_iter().flatten().collect()
}

/// Resizes the reserves according to `plan`, and replaces it with the plan for the next round.
async fn check(node: &Node, reserves: &Reserves, locations: &RunLocations, plan: &mut Plan) {
    let rows = node.rows.stats();
    // A drive without runs gives back the space that was reserved for them.
    let (drives, _) = futures::join!(
        measure_all(node, reserves, &locations.directories, plan.reserve_bytes),
        measure_all(node, reserves, &locations.former, Some(BASE_BYTES)),
    );
    let demand = Demand {
        row_bytes: rows.run_bytes + rows.memtable_bytes + rows.frozen_bytes,
        run_bytes: node.rows.sizes().run_bytes,
        copies: locations.copies,
        is_standalone: node.config.is_standalone,
    };
    let capacities = drives.iter().map(|(path, measured)| (path.clone(), measured.capacity_bytes)).collect();
    *plan = plan.next(demand, &capacities, locations.directories.len());

    let (state, full) = (&node.applied.space, plan.is_full);
    if state.node_full.swap(full, Ordering::Relaxed) != full {
        match full {
            true => tracing::warn!(
                directories = ?plan.full_directories,
                "metadata drives are full: writes are refused; reads and deletes go on. Delete objects or add drives"
            ),
            false => tracing::info!("metadata drives have space again"),
        }
    }
    if full {
        state.cluster_full.store(true, Ordering::Relaxed);
        // Keep the periodic checks running while the node is full. Refused writes do not end the idle state, yet writes must
        // resume as soon as there is space.
        node.config.idle.wake();
    }
    let with_reserve = |path: &PathBuf| Some((path.clone(), Arc::downgrade(&reserves.of(path).ok()?)));
    *state.full_directories.lock() = plan.full_directories.iter().filter_map(with_reserve).collect();
    node.applied.set_low_space(drives.iter().any(|(_, measured)| measured.low));

    let was_in_the_way = state.is_past_in_the_way();
    let is_in_the_way = drives.iter().any(|(_, measured)| is_past_in_the_way(measured.space, was_in_the_way));
    state.past_in_the_way.store(is_in_the_way, Ordering::Relaxed);
    if is_in_the_way && !was_in_the_way {
        // The log is purged only after a flush.
        node.applied.request_flush();
    }
}

/// Proposes whether this node is full, if the cluster row records the opposite. A later round corrects a lost or late report.
async fn report(node: &Node) -> Result<(), RowError> {
    let (state, id) = (&node.applied.space, node.config.node);
    let full = state.is_node_full();
    let differs = {
        let rows = RowsAt(node.rows.view());
        let Some(cluster) = ClusterRow::get(&rows, &())? else { return Ok(()) };
        state.cluster_full.store(full || !cluster.full_nodes().is_empty(), Ordering::Relaxed);
        cluster.full_nodes().contains(&id) != full && NodeRow::get(&rows, &id)?.is_some()
    };
    if differs {
        match node.proposer.without_session(&[Operation::ReportFull(id, full)]).await {
            Ok(response) => drop(node.has_applied(response.index).await),
            Err(error) => tracing::debug!(%error, full, "the node's capacity report was not committed; retrying"),
        }
    }
    Ok(())
}
