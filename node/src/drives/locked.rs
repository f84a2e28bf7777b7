//! Opens and locks the drive directories of a process, and formats new ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::{ClusterId, DriveId, Geometry, NodeId};
use cairn_storage_node::{DirError, DriveDir, Formation, Identity, Inspect, Slot, require_capacity};

use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::drives::dev_layout::{self, Plan};
use crate::drives::discovery::Found;
use crate::environment::Parts;

/// The locked drive directories of one process.
#[derive(Debug)]
pub struct Rooms {
    dirs: Vec<Arc<DriveDir>>,
    moved: Vec<Arc<DriveDir>>,
    failing: Vec<Failing>,
    secret: ClusterSecret,
    of: u16,
}

/// A drive directory that cannot be used.
#[derive(Debug, Clone)]
pub struct Failing {
    pub path: PathBuf,
    /// The drive's id, if it could be read.
    pub drive: Option<DriveId>,
    pub why: String,
}

impl Rooms {
    /// Opens the existing drives of `cairn dev` and formats the new ones.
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
            anyhow::bail!("none of the drives can be opened");
        }
        let (cluster, node) = (file.cluster, standalone_node(parts, &dirs, file.cluster)?);
        plan.fresh.iter().try_for_each(|&number| require_capacity(&*parts.files, &dev_layout::path(dir, number)))?;
        for &number in &plan.fresh {
            let identity = Identity {
                cluster,
                node,
                drive: DriveId(parts.entropy.next_u64()),
                // Mark a replacement as formed from the start. Otherwise a later start that finds only replacements
                // would bootstrap a new cluster on them.
                state: if plan.formed { Formation::Formed } else { Formation::Forming },
                created: parts.clock.wall(),
                slot: Some(Slot { number, of: plan.of }),
            };
            let path = dev_layout::path(dir, number);
            dirs.push(Arc::new(DriveDir::format(parts.files.clone(), &path, identity)?));
        }
        Ok(Self { dirs, moved: Vec::new(), failing, secret: file.secret.clone(), of: plan.of })
    }

    /// Opens the existing drives of `cairn server`, and formats new ones during a bootstrap.
    pub fn open_server(parts: &Parts, found: &Found, file: &ClusterFile) -> anyhow::Result<Self> {
        let (mut dirs, mut failing) = (Vec::new(), Vec::new());
        for (path, identity) in &found.present {
            match DriveDir::open(parts.files.clone(), path) {
                Ok(opened) => {
                    let alone = opened.enlistment()?.membership.is_none();
                    anyhow::ensure!(
                        alone,
                        "{} belongs to a cluster node: start it with `cairn node --config FILE`",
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
            anyhow::bail!("none of the drives can be opened");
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
        // The total is the count recorded when the drives were formatted or the number present now, whichever is
        // larger.
        let told = dirs.iter().filter_map(|dir| dir.identity().slot).map(|slot| slot.of).max().unwrap_or(0);
        Ok(Self { dirs, moved: Vec::new(), failing, secret: file.secret.clone(), of: told.max(count) })
    }

    /// Opens the drives of a cluster node, and formats them if the node is new. Nothing is formatted next to existing
    /// drives, because an empty directory may be an unmounted disk.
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
            let why =
                |why| format!("{why}: mount its disk, or format it with `cairn drive replace` or `cairn drive add`");
            failing.extend(fresh.drain(..).map(|(path, what)| Failing { path, drive: None, why: why(what) }));
        } else if let Some(Failing { path, why, .. }) = failing.first() {
            anyhow::bail!(
                "cannot initialize a new node while an unreadable directory may hold one of its drives: {}: {why}",
                path.display()
            );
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

    pub fn cluster(&self) -> ClusterId {
        self.dirs[0].identity().cluster
    }

    pub fn node(&self) -> NodeId {
        self.dirs[0].identity().node
    }

    /// The cluster secret, from the cluster file. No drive stores it.
    pub fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    pub fn dirs(&self) -> &[Arc<DriveDir>] {
        &self.dirs
    }

    /// Drives moved here from another node. Their chunks are served, and their logs are ignored.
    pub fn moved(&self) -> &[Arc<DriveDir>] {
        &self.moved
    }

    /// The directories that cannot be used.
    pub fn failing(&self) -> &[Failing] {
        &self.failing
    }

    /// The total number of drives, including unavailable ones.
    pub fn of(&self) -> u16 {
        self.of
    }

    /// Records on every drive that the cluster exists. Call this only after the metadata has registered them all.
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

/// The node that most of the drives belong to; on a tie, that of the first drive. The remaining drives were moved here.
fn whose(dirs: &[Arc<DriveDir>]) -> Option<NodeId> {
    let count = |node: NodeId| dirs.iter().filter(|dir| dir.identity().node == node).count();
    // `max_by_key` returns the last of equal elements, hence the reversal.
    dirs.iter().rev().map(|dir| dir.identity().node).max_by_key(|node| count(*node))
}

/// The result of inspecting a node's directories.
#[derive(Default)]
struct NodeDirs {
    dirs: Vec<Arc<DriveDir>>,
    failing: Vec<Failing>,
    /// Missing and empty directories, with a description.
    fresh: Vec<(PathBuf, &'static str)>,
}

impl NodeDirs {
    fn look(parts: &Parts, paths: &[PathBuf]) -> Result<Self, DirError> {
        let mut found = Self::default();
        for path in paths {
            let drive = match DriveDir::inspect(&*parts.files, path) {
                Ok(Inspect::Missing) => Err("the directory does not exist"),
                Ok(Inspect::Empty) => Err("the directory is empty"),
                Ok(Inspect::Drive { identity, .. }) => Ok(Some(identity.drive)),
                // Opening the directory reports the precise error.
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
