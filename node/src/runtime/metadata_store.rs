//! Opens the operation log on this node's drives and starts the Raft member on it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{DriveId, Geometry};
use cairn_journal::WriterMode;
use cairn_journal::files::reserve::Reserves;
use cairn_journal::files::timeout::TimeoutFs;
use cairn_lsm::{LsmOptions, LsmSizes};
use cairn_metadata::{BlockingMode, MetadataConfig, MetadataNode, NoPeers, Peers, SessionPolicy, StartMode};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, RecoveryDirectives, VoterId, copies_wanted};
use cairn_state_machine::STATE_MACHINE_VERSION;
use cairn_storage_node::DriveDir;

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::FIRST_VOTER;
use crate::environment::Environment;

/// Timeout for one I/O step of a run, which is at most 8 MiB. After it the run goes to another drive: until the run is
/// written, the memtable grows and no garbage is collected.
const RUN_IO_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct RaftMemberConfig {
    pub member: u64,
    /// Whether the member bootstraps the cluster, joins it or restarts.
    pub start_mode: StartMode,
    /// Whether the drives record that the log was created. If so, an empty log means that it was lost.
    pub bootstrapped: bool,
    /// The number of local drives whose loss the log must survive.
    pub parity: u8,
    pub peers: Arc<dyn Peers>,
    /// Whether this is a standalone server. It serves reads from a log that is complete but has no write quorum.
    pub standalone: bool,
    pub sessions: SessionPolicy,
    pub state_machine_version: u8,
}

impl RaftMemberConfig {
    /// The only voter of a standalone server.
    pub fn standalone(locked: &LockedDrives, bootstrapped: bool) -> Self {
        Self {
            member: FIRST_VOTER,
            start_mode: StartMode::Bootstrap,
            bootstrapped,
            parity: u8::try_from(Geometry::standard_for(usize::from(locked.total())).m()).unwrap_or(u8::MAX),
            peers: Arc::new(NoPeers),
            standalone: true,
            sessions: SessionPolicy::default(),
            state_machine_version: STATE_MACHINE_VERSION,
        }
    }
}

/// The operation log and the Raft member of this process.
#[derive(Debug)]
pub struct MetadataStore {
    pub identity: LogIdentity,
    pub log: OpLog,
    /// Drives that hold another member's log, which is left untouched.
    pub foreign: BTreeSet<DriveId>,
    /// The space reserves of the drives that hold the log and the runs.
    pub reserves: Arc<Reserves>,
    /// The Raft member and its state machine.
    pub node: MetadataNode,
}

impl MetadataStore {
    /// Opens the log and starts the Raft member. The cluster may still need to be bootstrapped.
    pub async fn start(
        env: &Environment,
        locked: &LockedDrives,
        member: RaftMemberConfig,
        directives: RecoveryDirectives,
    ) -> anyhow::Result<Self> {
        let voter = VoterId(member.member);
        let identity = LogIdentity { cluster: locked.cluster(), node: locked.node(), voter };
        let dirs = locked.dirs();
        let copies = copies_wanted(member.parity, 0, dirs.len());
        let options = Options {
            initialized: member.bootstrapped,
            copies_wanted: copies,
            directives,
            ..Options::new(env.clock.clone())
        };
        let drives = dirs.iter().map(|dir| LogDrive {
            id: dir.identity().drive,
            dir: dir.path().to_owned(),
            files: dir.reserve().clone(),
        });
        let (log, recovered) =
            OpLog::open(drives.collect(), identity, options, env.entropy.clone(), env.writer_mode).await?;
        let foreign: BTreeSet<DriveId> = recovered.report.foreign.iter().copied().collect();
        let holds_own_log = |dir: &&Arc<DriveDir>| !foreign.contains(&dir.identity().drive);
        let run_directories: Vec<PathBuf> = dirs.iter().filter(holds_own_log).map(|dir| dir.runs()).collect();
        let run_copies = usize::from(copies).min(run_directories.len());
        let mut config = MetadataConfig::new(locked.node(), member.member, run_directories, run_copies);
        (config.start_mode, config.peers, config.sessions) = (member.start_mode, member.peers, member.sessions);
        let reserves = Arc::new(Reserves::default());
        dirs.iter().filter(holds_own_log).for_each(|dir| reserves.insert(dir.reserve().clone()));
        config.reserves = Some(reserves.clone());
        config.allow_read_only = member.standalone;
        config.version_max = member.state_machine_version;
        let sizes = LsmSizes::default();
        config.flush.memtable_bytes = sizes.memtable_bytes;
        config.retention = env.log_retention.policy(smallest_drive_bytes(locked));
        if env.writer_mode == WriterMode::Task {
            config.blocking = BlockingMode::Inline;
        }
        let rows = LsmOptions {
            files: match env.writer_mode {
                WriterMode::Thread => TimeoutFs::shared(reserves.clone(), RUN_IO_TIMEOUT),
                WriterMode::Task => reserves.clone(),
            },
            memtable_factory: env.memtables.clone(),
            entropy: env.entropy.clone(),
            sizes,
        };
        let clock = env.clock.clone();
        let node = MetadataNode::start(config, log.clone(), recovered, rows, clock, env.entropy.clone()).await?;
        Ok(Self { identity, log, foreign, reserves, node })
    }

    /// Stops the Raft member and closes the log. The directories stay locked, so the caller can start again or close
    /// the drives.
    pub async fn stop(self) -> anyhow::Result<()> {
        Ok(self.node.close().await?)
    }
}

/// The size of the smallest filesystem among the drives. A filesystem that cannot be queried is ignored.
fn smallest_drive_bytes(locked: &LockedDrives) -> u64 {
    let sizes = locked.dirs().iter().filter_map(|dir| dir.files().space(dir.path()).ok());
    sizes.map(|space| space.total_bytes).min().unwrap_or(u64::MAX)
}
