//! Keeps the metadata reserves of this node's drives at the size that its rows need, and reacts when space runs out.
//!
//! ```text
//! a drive is low on space      the log keeps no history and is flushed every few MiB, so that it fits into the reserve
//! the log fills its share      appends are delayed, so that flushes keep up
//! too few drives have space    the node reports that it is full, and the cluster refuses everything that adds rows
//! ```
//!
//! The reserve is sized for the worst case, in which another program takes every freed block and all metadata ends up in it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::units::{KIB, MIB};
use cairn_core::watch::Receiver;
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

/// How much too large a reserve may be on a drive that may be nearly full, so that it does not follow every small change.
const SLACK_BYTES: u64 = 2 * STEP_BYTES;

/// A drive is low on space below this. Chunks always leave more than this free.
const LOW_BELOW_BYTES: u64 = 32 * MIB;

/// A drive has no space for more metadata when less than this is free beside a complete reserve.
const FULL_BELOW_BYTES: u64 = 8 * MIB;

/// It has space again from this much on. The gap is wider than what a flush frees, so that the state does not flap.
const RESUME_FROM_BYTES: u64 = 24 * MIB;

/// What one append takes on a drive at most beside its entries: a block for the group's header, and padding.
pub(crate) const APPEND_OVERHEAD_BYTES: u64 = 8 * KIB;

/// The longest delay of one append. Shorter than an election timeout, because Raft waits meanwhile.
pub(crate) const DELAY_MAX: Duration = Duration::from_millis(500);

/// The size of each drive's reserve, for rows of this size: the log's share, one flush of a small memtable, and three
/// times the rows. That is for the runs themselves, the tombstones and garbage rows of deleting everything, and a
/// compaction's output.
fn reserve_bytes(row_bytes: u64) -> u64 {
    (LOG_SHARE_BYTES + 8 * MIB).saturating_add(row_bytes.saturating_mul(3)).next_multiple_of(STEP_BYTES)
}

/// With less free space than this, a drive may be nearly full or full for object data: 10% of the filesystem or 16 MiB, plus the
/// largest headroom that chunks leave (5% and 256 MiB).
fn tight_below_bytes(total_bytes: u64) -> u64 {
    total_bytes / 20 * 3 + (256 + 16) * MIB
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
    full_directories: Mutex<BTreeSet<PathBuf>>,
}

impl SpaceState {
    pub(crate) fn is_node_full(&self) -> bool {
        self.node_full.load(Ordering::Relaxed)
    }

    pub(crate) fn is_cluster_full(&self) -> bool {
        self.cluster_full.load(Ordering::Relaxed)
    }

    pub(crate) fn is_directory_full(&self, directory: &Path) -> bool {
        self.full_directories.lock().contains(directory)
    }
}

/// One drive after its reserve was resized.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// The filesystem's free space, adjusted for the difference between the reserve's actual and target size.
    spare_bytes: u64,
    low: bool,
}

pub fn measure(reserve: &Reserve, target: u64) -> std::io::Result<Measured> {
    // The memtable grows and is flushed constantly. If there is enough space, do not shrink the reserve each time.
    let mut space = reserve.resize(target, target.saturating_mul(3))?;
    if space.available_bytes < LOW_BELOW_BYTES {
        space = reserve.resize(target, target)?;
    } else if space.available_bytes < tight_below_bytes(space.total_bytes) {
        space = reserve.resize(target, target.saturating_add(SLACK_BYTES))?;
    }
    let usage = reserve.usage();
    let spare_bytes = space.available_bytes.saturating_add(usage.size_bytes).saturating_sub(target);
    Ok(Measured { spare_bytes, low: space.available_bytes < LOW_BELOW_BYTES || usage.log_bytes >= 2 * STEP_BYTES })
}

/// Runs until the node is closed. Reporting is separate from measuring, which must go on without a quorum.
pub(crate) async fn monitor(node: Arc<Node>, reserves: Arc<Reserves>, locations: Receiver<RunLocations>) {
    let measuring = async {
        loop {
            let locations = locations.borrow().clone();
            check(&node, &reserves, &locations).await;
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

async fn check(node: &Node, reserves: &Reserves, locations: &RunLocations) {
    let rows = node.rows.stats();
    let target = reserve_bytes(rows.run_bytes + rows.memtable_bytes + rows.frozen_bytes);
    let measure_drive = async |directory: &PathBuf, target: u64| {
        let reserve = reserves.of(directory).ok()?;
        let measured = tokio::time::timeout(CHECK_TIMEOUT, node.config.blocking.run(move || measure(&reserve, target)));
        // A drive that fails or hangs is not full. The log and the chunk store report it when they write there.
        let failed = |error: &std::io::Error| tracing::debug!(?directory, %error, "cannot check a drive's space");
        Some((directory.clone(), measured.await.ok()?.inspect_err(failed).ok()?))
    };
    let measuring = locations.directories.iter().map(|directory| measure_drive(directory, target));
    // A drive without runs gives back the space that was reserved for them.
    let shrinking = locations.former.iter().map(|directory| measure_drive(directory, reserve_bytes(0)));
    let (measured, _) = futures::join!(join_all(measuring), join_all(shrinking));
    let drives: Vec<(PathBuf, Measured)> = measured.into_iter().flatten().collect();

    let state = &node.applied.space;
    let lacks_space = |(directory, measured): &&(PathBuf, Measured)| {
        measured.spare_bytes < if state.is_directory_full(directory) { RESUME_FROM_BYTES } else { FULL_BELOW_BYTES }
    };
    let full_directories: BTreeSet<PathBuf> = drives.iter().filter(lacks_space).map(|(path, _)| path.clone()).collect();
    let full = drives.len() - full_directories.len() < locations.copies.min(drives.len());
    if state.node_full.swap(full, Ordering::Relaxed) != full {
        match full {
            true => tracing::warn!(
                directories = ?full_directories,
                "metadata drives are full: writes are refused; reads and deletes go on. Delete objects or add drives"
            ),
            false => tracing::info!("metadata drives have space again"),
        }
    }
    if full {
        state.cluster_full.store(true, Ordering::Relaxed);
        // Refused writes cause no wake-up, and must be accepted as soon as there is space.
        node.config.idle.wake();
    }
    *state.full_directories.lock() = full_directories;
    node.applied.set_low_space(drives.iter().any(|(_, measured)| measured.low));
}

/// Proposes this node's state if the rows say otherwise. A report that is lost or arrives late is corrected by a later round.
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
