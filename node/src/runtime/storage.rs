//! What everything else stands on: locked directories, the operation log on them, and the metadata behind it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ClusterId, DriveId, Geometry, NodeId};
use cairn_journal::Shell;
use cairn_journal::files::impatient::ImpatientFiles;
use cairn_journal::files::reserve::Reserves;
use cairn_lsm::RowsOptions;
use cairn_metadata::{MetadataNode, NoPeers, NodeConfig, Peers, SessionPolicy, Standing, Work};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, Orders, VoterId, copies_wanted};
use cairn_state_machine::FUNCTION_VERSION;
use cairn_storage_node::{DirError, DriveDir, Formation, Identity, Inspect, Slot, require_capacity};

use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::drives::dev_layout::{self, Plan};
use crate::drives::discovery::Found;
use crate::runtime::Parts;

/// The seat of the first voter. A voter's id is the index at which it joined, and the first one is there before the first
/// entry.
pub const FIRST_VOTER: u64 = 1;

/// Blocks of runs that are kept in memory. Far less than a page cache, because runs lie there too.
const RUN_CACHE_BYTES: usize = 16 << 20;

/// How long a disk may take over one step of a run, which is 8 MiB at most. Then the run goes to another: until it is written, rows
/// gather in memory and no garbage is collected.
const RUN_PATIENCE: Duration = Duration::from_secs(30);

/// When a run is cut. A start applies this much of the log again before it serves: filling an overlay costs some 50 ms for
/// each MiB, and a start should take less than a second.
const OVERLAY_BYTES_MAX: u64 = 16 << 20;

/// The directories of one server, locked, with what they carry.
#[derive(Debug)]
pub struct Rooms {
    dirs: Vec<Arc<DriveDir>>,
    moved: Vec<Arc<DriveDir>>,
    failing: Vec<Failing>,
    secret: ClusterSecret,
    of: u16,
}

/// A drive whose directory is there and does not answer.
#[derive(Debug, Clone)]
pub struct Failing {
    /// Where it is.
    pub path: PathBuf,
    /// Which one, where it still said so.
    pub drive: Option<DriveId>,
    /// What it answered.
    pub why: String,
}

impl Rooms {
    /// Opens the drives that are there and formats the fresh ones, as the plan says.
    pub fn open(parts: &Parts, dir: &Path, plan: &Plan, file: &ClusterFile) -> anyhow::Result<Self> {
        let mut dirs = Vec::new();
        let fail = |number: u16, drive: Option<DriveId>, why: String| Failing {
            path: dev_layout::path(dir, number),
            drive,
            why,
        };
        let mut failing: Vec<Failing> =
            plan.failing.iter().map(|(number, why)| fail(*number, None, why.clone())).collect();
        let most = Geometry::standard_for(usize::from(plan.of)).m();
        for &(number, identity) in &plan.present {
            match DriveDir::open(parts.files.clone(), &dev_layout::path(dir, number)) {
                Ok(opened) => dirs.push(Arc::new(opened)),
                Err(error @ DirError::Io { .. }) if plan.formed && plan.fresh.len() + failing.len() < most => {
                    failing.push(fail(number, Some(identity.drive), dev_layout::in_one_line(&error)));
                }
                Err(error) => return Err(error.into()),
            }
        }
        if dirs.is_empty() && !plan.present.is_empty() {
            anyhow::bail!("no drive answers");
        }
        let (cluster, node) = (file.cluster, standalone_node(parts, &dirs, file.cluster)?);
        plan.fresh.iter().try_for_each(|&number| require_capacity(&*parts.files, &dev_layout::path(dir, number)))?;
        for &number in &plan.fresh {
            let identity = Identity {
                cluster,
                node,
                drive: DriveId(parts.entropy.next_u64()),
                // In a cluster that exists, a fresh drive says so from its first moment: a start that saw nothing but
                // replacements would otherwise take them for the beginning of a cluster.
                state: if plan.formed { Formation::Formed } else { Formation::Forming },
                created: parts.clock.wall(),
                slot: Some(Slot { number, of: plan.of }),
            };
            let path = dev_layout::path(dir, number);
            dirs.push(Arc::new(DriveDir::format(parts.files.clone(), &path, identity)?));
        }
        Ok(Self { dirs, moved: Vec::new(), failing, secret: file.secret.clone(), of: plan.of })
    }

    /// Opens the drives that a server was given, and formats those that a cluster is formed on.
    pub fn open_server(parts: &Parts, found: &Found, file: &ClusterFile) -> anyhow::Result<Self> {
        let (mut dirs, mut failing) = (Vec::new(), Vec::new());
        for (path, identity) in &found.present {
            match DriveDir::open(parts.files.clone(), path) {
                Ok(opened) => {
                    let alone = opened.enlistment()?.membership.is_none();
                    anyhow::ensure!(
                        alone,
                        "{} is the drive of a node of a cluster: start it with `cairn node --config FILE`",
                        path.display()
                    );
                    dirs.push(Arc::new(opened));
                }
                Err(error @ DirError::Io { .. }) if found.formed => {
                    let why = dev_layout::in_one_line(&error);
                    failing.push(Failing { path: path.clone(), drive: Some(identity.drive), why });
                }
                Err(error) => return Err(error.into()),
            }
        }
        if dirs.is_empty() && found.formed {
            anyhow::bail!("no drive answers");
        }
        let (cluster, node) = (file.cluster, standalone_node(parts, &dirs, file.cluster)?);
        let count = u16::try_from(found.present.len() + found.fresh.len()).unwrap_or(u16::MAX);
        for (number, path) in (1..).zip(&found.fresh) {
            let identity = Identity {
                cluster,
                node,
                drive: DriveId(parts.entropy.next_u64()),
                state: Formation::Forming,
                created: parts.clock.wall(),
                slot: Some(Slot { number, of: count }),
            };
            dirs.push(Arc::new(DriveDir::format(parts.files.clone(), path, identity)?));
        }
        // How many belong together is what some drive was told when it was made, or what is here now, whichever is more.
        let told = dirs.iter().filter_map(|dir| dir.identity().slot).map(|slot| slot.of).max().unwrap_or(0);
        Ok(Self { dirs, moved: Vec::new(), failing, secret: file.secret.clone(), of: told.max(count) })
    }

    /// Opens the directories of a node of a cluster, and makes drives of them where the node is new. Beside drives that know the
    /// cluster nothing is made: an empty directory may be a disk that is not mounted.
    pub fn open_node(
        parts: &Parts,
        paths: &[PathBuf],
        cluster: ClusterId,
        secret: &ClusterSecret,
    ) -> anyhow::Result<Self> {
        let NodeDirs { dirs, mut failing, mut fresh } = NodeDirs::look(parts, paths)?;
        let mut seen = BTreeSet::new();
        for dir in &dirs {
            dir.require(cluster, None)?;
            let path = dir.path().display();
            anyhow::ensure!(seen.insert(dir.identity().drive), "{path} is a copy of another drive");
        }
        let node = whose(&dirs);
        let (mut dirs, moved): (Vec<_>, Vec<_>) = dirs.into_iter().partition(|dir| Some(dir.identity().node) == node);
        if dirs.iter().any(|dir| dir.identity().state == Formation::Formed) {
            let why = |why| format!("{why}: `cairn drive replace` or `cairn drive add` makes a drive of it");
            failing.extend(fresh.drain(..).map(|(path, what)| Failing { path, drive: None, why: why(what) }));
        } else if let Some(Failing { path, why, .. }) = failing.first() {
            anyhow::bail!("a node is not begun on drives of which one may know the cluster: {}: {why}", path.display());
        }
        let node = node.unwrap_or_else(|| NodeId(parts.entropy.next_u64().max(1)));
        fresh.iter().try_for_each(|(path, _)| require_capacity(&*parts.files, path))?;
        for (path, _) in fresh {
            let identity = Identity {
                cluster,
                node,
                drive: DriveId(parts.entropy.next_u64()),
                state: Formation::Forming,
                created: parts.clock.wall(),
                slot: None,
            };
            dirs.push(Arc::new(DriveDir::format(parts.files.clone(), &path, identity)?));
        }
        Ok(Self { dirs, moved, failing, secret: secret.clone(), of: u16::try_from(paths.len()).unwrap_or(u16::MAX) })
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        self.dirs[0].identity().cluster
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.dirs[0].identity().node
    }

    /// The cluster's secret, from the cluster file. No drive stores it.
    pub fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// The drives' directories.
    pub fn dirs(&self) -> &[Arc<DriveDir>] {
        &self.dirs
    }

    /// Drives that were another node's. Their chunks are served here, and their logs are nobody's.
    pub fn moved(&self) -> &[Arc<DriveDir>] {
        &self.moved
    }

    /// Drives whose directories are there and do not answer.
    pub fn failing(&self) -> &[Failing] {
        &self.failing
    }

    /// How many drives belong together.
    pub fn of(&self) -> u16 {
        self.of
    }

    /// Notes on every drive that the cluster exists. Only after the log has them all.
    pub fn mark_formed(&self) -> anyhow::Result<()> {
        for dir in &self.dirs {
            dir.mark_formed()?;
        }
        Ok(())
    }
}

/// The node id of a standalone server: that of its drives, which must belong to this cluster, or a new one.
fn standalone_node(parts: &Parts, dirs: &[Arc<DriveDir>], cluster: ClusterId) -> Result<NodeId, DirError> {
    dirs.iter().try_for_each(|dir| dir.require(cluster, None))?;
    let known = dirs.iter().max_by_key(|dir| dir.identity().state == Formation::Formed);
    Ok(known.map_or_else(|| NodeId(parts.entropy.next_u64().max(1)), |dir| dir.identity().node))
}

/// Which node drives make: that of most of them, and of the first where it is even. The others were in another one.
fn whose(dirs: &[Arc<DriveDir>]) -> Option<NodeId> {
    let count = |node: NodeId| dirs.iter().filter(|dir| dir.identity().node == node).count();
    // Of equals the last one is taken.
    dirs.iter().rev().map(|dir| dir.identity().node).max_by_key(|node| count(*node))
}

/// What lies in the directories of a node's file. Nothing was changed.
#[derive(Default)]
struct NodeDirs {
    dirs: Vec<Arc<DriveDir>>,
    failing: Vec<Failing>,
    /// Those without a drive, and why.
    fresh: Vec<(PathBuf, &'static str)>,
}

impl NodeDirs {
    fn look(parts: &Parts, paths: &[PathBuf]) -> Result<Self, DirError> {
        let mut found = Self::default();
        for path in paths {
            let drive = match DriveDir::inspect(&*parts.files, path) {
                Ok(Inspect::Missing) => Err("it is not there"),
                Ok(Inspect::Empty) => Err("it is empty"),
                Ok(Inspect::Drive { identity, .. }) => Ok(Some(identity.drive)),
                // Everything else fails, or is refused by name, when it is opened.
                Ok(_) | Err(DirError::Io { .. }) => Ok(None),
                Err(error) => return Err(error),
            };
            let drive = match drive {
                Ok(drive) => drive,
                Err(why) => {
                    found.fresh.push((path.clone(), why));
                    continue;
                }
            };
            match DriveDir::open(parts.files.clone(), path) {
                Ok(dir) => found.dirs.push(Arc::new(dir)),
                Err(error @ DirError::Io { .. }) => {
                    found.failing.push(Failing { path: path.clone(), drive, why: dev_layout::in_one_line(&error) });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }
}

/// Under which id this process takes part in the log, and how it reaches the others.
#[derive(Debug)]
pub struct Seat {
    /// The id.
    pub member: u64,
    /// What it knows of its past under that id.
    pub standing: Standing,
    /// Whether the drives say that its log was begun: an empty one is a lost one then.
    pub formed: bool,
    /// How many of its drives may be lost while nothing is lost with them.
    pub parity: u8,
    /// The way to the others.
    pub peers: Arc<dyn Peers>,
    /// Whether there are no others, and never were: then a log that is covered and cannot be written is served for reading.
    pub lone: bool,
    /// How sessions are kept alive.
    pub sessions: SessionPolicy,
    /// The latest version of the state machine's function that it takes part in.
    pub function: u8,
}

impl Seat {
    /// The only voter of a cluster that is one process.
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

/// The log and the metadata of this process.
#[derive(Debug)]
pub struct Core {
    /// Whose log it is.
    pub identity: LogIdentity,
    /// The log itself.
    pub log: OpLog,
    /// Drives that carry the log of another member, which is left alone.
    pub foreign: BTreeSet<DriveId>,
    /// The reserves of the drives that the log and the runs are on.
    pub reserves: Arc<Reserves>,
    /// The voter.
    pub node: MetadataNode,
}

impl Core {
    /// Opens the log on its drives and starts the voter on it. Ready, or to be formed.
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
        config.history = parts.history.policy(smallest_drive_bytes(rooms));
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

    /// Stops the voter and its log, and leaves the directories locked: to begin them once more, or to close the drives.
    pub async fn stop(self) -> anyhow::Result<()> {
        Ok(self.node.close().await?)
    }
}

/// The size of the smallest filesystem under a drive. One that cannot be asked does not count.
fn smallest_drive_bytes(rooms: &Rooms) -> u64 {
    let sizes = rooms.dirs().iter().filter_map(|dir| dir.files().space(dir.path()).ok());
    sizes.map(|space| space.total_bytes).min().unwrap_or(u64::MAX)
}
