//! The interfaces through which a process reaches the outside world, so that the simulator can replace them.

use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_backup::BackupConfig;
use cairn_backup::store::StoreContext;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::units::{GIB, MIB};
use cairn_core::{Clock, ClusterId, DriveId, Entropy, NodeId};
use cairn_erasure::CodingPool;
use cairn_jobs::Jobs;
use cairn_journal::files::real::RealFs;
use cairn_journal::{FileSystem, WriterMode};
use cairn_storage_node::{DriveClass, DriveIdentity, Formation};

use crate::config::host::Host;
use crate::config::log_retention::LogRetention;
use crate::config::node::NodeConfig;
use crate::faults::FaultRecord;
use crate::imports::Imports;
use crate::memory::MemoryPlan;

/// Assumed if the machine's memory is unknown.
const MACHINE_BYTES_DEFAULT: u64 = 2 * GIB;

const TEMPORARY_SEGMENT_BYTES: u64 = 2 * MIB;

/// The real interfaces in production, and simulated ones in a simulation.
#[derive(Debug, Clone)]
pub struct Environment {
    pub files: Arc<dyn FileSystem>,
    /// `None` if the process has no state directory.
    pub state_dir: Option<PathBuf>,
    /// If set, each drive keeps its chunk index in sled, with a cache of this size. Otherwise the index is in memory.
    pub index_cache_mib: Option<NonZeroU16>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// Whether blocking work runs on threads or, in a simulation, on tasks.
    pub writer_mode: WriterMode,
    pub log_retention: LogRetention,
    pub backup: BackupConfig,
    /// The status of the background jobs of the node that uses this environment.
    pub jobs: Jobs,
    pub faults: Arc<FaultRecord>,
    pub memory: MemoryPlan,
    /// Replaces the transport to webhooks. With `None`, they are reached over the network.
    pub webhooks: Option<Arc<dyn cairn_events::WebhookSink>>,
    /// Replaces the transport to S3 targets. With `None`, they are reached over the network.
    pub s3_transport: Option<Arc<dyn cairn_s3_client::S3Transport>>,
    /// `None` gives the gateway and repair a pool each, with a thread for each core unless this is a simulation.
    pub coding_pool: Option<CodingPool>,
    pub imports: Arc<Imports>,
    pub host: Host,
    /// A temporary server keeps no metadata reserve, and preallocates little.
    pub is_temporary: bool,
}

impl Environment {
    pub fn real(config: &NodeConfig) -> anyhow::Result<Self> {
        let limit = cairn_platform::memory::limit_bytes();
        let memory = match config.memory_bytes()? {
            Some(bytes) => MemoryPlan::new(bytes),
            None => MemoryPlan::for_machine(limit.unwrap_or(MACHINE_BYTES_DEFAULT)),
        };
        Ok(Self {
            memory: memory.on_machine(limit),
            files: RealFs::shared(),
            state_dir: Some(config.state.clone()),
            index_cache_mib: config.index_cache_mib,
            clock: SystemClock::start(),
            entropy: SystemEntropy::shared(),
            writer_mode: WriterMode::Thread,
            log_retention: config.log_retention,
            backup: config.backup.config(),
            jobs: Jobs::default(),
            faults: Arc::default(),
            imports: Arc::new(Imports::new(config)?),
            host: Host::detect(config),
            webhooks: None,
            s3_transport: None,
            coding_pool: None,
            is_temporary: config.is_temporary,
        })
    }

    /// Creates the context for opening external backups. Call it once, because each context has its own thread limit.
    pub fn backup_context(&self) -> StoreContext {
        StoreContext::new(self.files.clone(), self.writer_mode, self.clock.clone(), self.entropy.clone())
    }

    /// The identity for a new data drive. `slot` is left unset.
    pub(crate) fn new_drive_identity(&self, cluster: ClusterId, node: NodeId, state: Formation) -> DriveIdentity {
        let (drive, created) = (DriveId(self.entropy.next_u64()), self.clock.wall());
        DriveIdentity { cluster, node, drive, state, created, slot: None, class: DriveClass::Data }
    }

    /// The size of a journal's segments while it is small.
    pub(crate) fn initial_segment_bytes(&self, default: u64) -> u64 {
        if self.is_temporary { TEMPORARY_SEGMENT_BYTES } else { default }
    }

    pub(crate) fn coding_pool(&self) -> CodingPool {
        self.coding_pool.clone().unwrap_or_else(|| match self.writer_mode {
            WriterMode::Thread => CodingPool::per_core(),
            WriterMode::Task => CodingPool::inline(),
        })
    }
}
