//! Opens the operation log on this node's drives and starts the Raft member on it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{DriveId, Geometry};
use cairn_journal::Shell;
use cairn_journal::files::impatient::ImpatientFiles;
use cairn_journal::files::reserve::Reserves;
use cairn_lsm::RowsOptions;
use cairn_metadata::{MetadataNode, NoPeers, NodeConfig, Peers, SessionPolicy, Standing, Work};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, Orders, VoterId, copies_wanted};
use cairn_state_machine::FUNCTION_VERSION;
use cairn_storage_node::DriveDir;

use crate::drives::locked::Rooms;
use crate::drives::raft_identity::FIRST_VOTER;
use crate::environment::Parts;

/// Size of the block cache for runs. It is small because the page cache also holds them.
const RUN_CACHE_BYTES: usize = 16 << 20;

/// Timeout for one I/O step of a run, which is at most 8 MiB. After it the run goes to another drive: until the run is
/// written, the memtable grows and no garbage is collected.
const RUN_PATIENCE: Duration = Duration::from_secs(30);

/// The memtable size that triggers a flush. Startup replays this much of the log at about 50 ms per MiB, and should
/// take less than a second.
const OVERLAY_BYTES_MAX: u64 = 16 << 20;

/// How this process takes part in Raft.
#[derive(Debug)]
pub struct Seat {
    /// The Raft member id.
    pub member: u64,
    /// Whether the member bootstraps the cluster, joins it or restarts.
    pub standing: Standing,
    /// Whether the drives record that the log was created. If so, an empty log means that it was lost.
    pub formed: bool,
    /// The number of local drives whose loss the log must survive.
    pub parity: u8,
    /// The transport to the other members.
    pub peers: Arc<dyn Peers>,
    /// Whether this is a standalone server. It serves reads from a log that is complete but has no write quorum.
    pub lone: bool,
    /// Session lifetime and renewal intervals.
    pub sessions: SessionPolicy,
    /// The highest state machine version that this member supports.
    pub function: u8,
}

impl Seat {
    /// The only voter of a standalone server.
    pub fn alone(rooms: &Rooms, formed: bool) -> Self {
        Self {
            member: FIRST_VOTER,
            standing: Standing::Founder,
            formed,
            parity: u8::try_from(Geometry::standard_for(usize::from(rooms.of())).m()).unwrap_or(u8::MAX),
            peers: Arc::new(NoPeers),
            lone: true,
            sessions: SessionPolicy::default(),
            function: FUNCTION_VERSION,
        }
    }
}

/// The operation log and the Raft member of this process.
#[derive(Debug)]
pub struct Core {
    pub identity: LogIdentity,
    pub log: OpLog,
    /// Drives that hold another member's log, which is left untouched.
    pub foreign: BTreeSet<DriveId>,
    /// The space reserves of the drives that hold the log and the runs.
    pub reserves: Arc<Reserves>,
    /// The Raft member and its state machine.
    pub node: MetadataNode,
}

impl Core {
    /// Opens the log and starts the Raft member. The cluster may still need to be bootstrapped.
    pub async fn start(parts: &Parts, rooms: &Rooms, seat: Seat, orders: Orders) -> anyhow::Result<Self> {
        let voter = VoterId(seat.member);
        let identity = LogIdentity { cluster: rooms.cluster(), node: rooms.node(), voter };
        let dirs = rooms.dirs();
        let copies = copies_wanted(seat.parity, 0, dirs.len());
        let options =
            Options { formed: seat.formed, copies_wanted: copies, orders, ..Options::new(parts.clock.clone()) };
        let drives = dirs.iter().map(|dir| LogDrive {
            id: dir.identity().drive,
            dir: dir.path().to_owned(),
            files: dir.reserve().clone(),
        });
        let (log, recovered) =
            OpLog::open(drives.collect(), identity, options, parts.entropy.clone(), parts.shell).await?;
        let foreign: BTreeSet<DriveId> = recovered.report.foreign.iter().copied().collect();
        let takes_part = |dir: &&Arc<DriveDir>| !foreign.contains(&dir.identity().drive);
        let run_directories: Vec<PathBuf> = dirs.iter().filter(takes_part).map(|dir| dir.runs()).collect();
        let run_copies = usize::from(copies).min(run_directories.len());
        let mut config = NodeConfig::new(rooms.node(), seat.member, run_directories, run_copies);
        (config.standing, config.peers, config.sessions) = (seat.standing, seat.peers, seat.sessions);
        let reserves = Arc::new(Reserves::default());
        dirs.iter().filter(takes_part).for_each(|dir| reserves.insert(dir.reserve().clone()));
        config.reserves = Some(reserves.clone());
        config.serve_covered = seat.lone;
        config.function = seat.function;
        config.cut.overlay_bytes = OVERLAY_BYTES_MAX;
        config.history = parts.log_retention.policy(smallest_drive_bytes(rooms));
        if parts.shell == Shell::Task {
            config.work = Work::Inline;
        }
        let rows = RowsOptions {
            files: match parts.shell {
                Shell::Thread => ImpatientFiles::shared(reserves.clone(), RUN_PATIENCE),
                Shell::Task => reserves.clone(),
            },
            overlays: parts.overlays.clone(),
            entropy: parts.entropy.clone(),
            cache_bytes: RUN_CACHE_BYTES,
        };
        let clock = parts.clock.clone();
        let node = MetadataNode::start(config, log.clone(), recovered, rows, clock, parts.entropy.clone()).await?;
        Ok(Self { identity, log, foreign, reserves, node })
    }

    /// Stops the Raft member and closes the log. The directories stay locked, so the caller can start again or close
    /// the drives.
    pub async fn stop(self) -> anyhow::Result<()> {
        Ok(self.node.close().await?)
    }
}

/// The size of the smallest filesystem among the drives. A filesystem that cannot be queried is ignored.
fn smallest_drive_bytes(rooms: &Rooms) -> u64 {
    let sizes = rooms.dirs().iter().filter_map(|dir| dir.files().space(dir.path()).ok());
    sizes.map(|space| space.total_bytes).min().unwrap_or(u64::MAX)
}
