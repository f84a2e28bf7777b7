//! The locked drives of the node on which an offline command runs, and the directories of a recovery attempt on them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::{ClusterId, LogIndex};
use cairn_jobs::error_chain;
use cairn_journal::FileSystem;
use cairn_storage_node::{DirError, DriveClass, DriveDir, DriveIdentity, Formation, MemberRecord, RESTORE_MARKER};

use super::freed::Freed;
use super::{RecoveryOptions, Refusal};
use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::config::join_token::SharedSecret;
use crate::drives::locked::{LockedDrives, majority_node};
use crate::drives::markers::log::LogMarker;
use crate::drives::markers::unfinished_restore;
use crate::drives::{generation, remembered};
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::peers::recovery::{self as rpc, LogState};

#[derive(Debug)]
pub(super) struct StoppedNode {
    pub env: Environment,
    pub locked: LockedDrives,
    pub record: MemberRecord,
    /// `None` if the cluster secret is lost.
    pub cluster_file: Option<ClusterFile>,
    /// Further drives to scan. Nothing is recorded on them.
    pub others: Vec<Arc<DriveDir>>,
    /// The directories that cannot be used, with the reasons.
    pub unusable: Vec<String>,
    /// Whether the command has formatted the drives.
    pub is_new: bool,
}

/// This node's own copy of the metadata.
#[derive(Debug)]
pub(super) struct LocalCopy {
    pub log: LogState,
    /// Whether `cairn server` could use this copy. Only then does the copy count toward a quorum.
    pub can_vote: bool,
    /// The node addresses that are registered in this copy's rows.
    pub addresses: Vec<String>,
    pub freed: Freed,
}

impl StoppedNode {
    /// Locks the drives, and formats nothing. With `replaces_metadata`, the node's own metadata is not needed, so its metadata
    /// drives need not be configured.
    pub fn open(
        env: &Environment,
        options: &RecoveryOptions,
        to_scan: &[PathBuf],
        replaces_metadata: bool,
    ) -> anyhow::Result<Self> {
        let identity = |path: &Path| remembered::identity(&*env.files, path);
        let formed =
            |path: &Path| identity(path).filter(|it| it.state == Formation::Formed && it.class == DriveClass::Data);
        let mut own = options.dirs.clone();
        if own.is_empty() {
            let nodes: Vec<_> = to_scan.iter().filter_map(|path| Some(formed(path)?.node)).collect();
            let node = majority_node(&nodes);
            own.extend(to_scan.iter().filter(|path| formed(path).is_some_and(|it| Some(it.node) == node)).cloned());
        }
        let DriveIdentity { cluster, .. } = own.iter().find_map(|path| formed(path)).ok_or(Refusal::NoDrives)?;
        let cluster_file = cluster_file(options, cluster);
        let cluster = cluster_file.as_ref().map_or(cluster, |file| file.cluster);
        // Require a formed drive of the node that `open_node` will choose. Otherwise it would format empty directories.
        let nodes: Vec<_> = own.iter().filter_map(|path| Some(identity(path)?.node)).collect();
        let is_own = |path: &PathBuf| formed(path).is_some_and(|it| Some(it.node) == majority_node(&nodes));
        anyhow::ensure!(own.iter().any(is_own), Refusal::NoDrives);
        // Pass a random secret. The real one is not needed, because nothing is encrypted or decrypted offline.
        let locked = LockedDrives::open_node(env, &own, cluster, &ClusterSecret::generate(&*env.entropy))?;
        let locked = if replaces_metadata && options.metadata_drives.dirs.is_empty() {
            locked
        } else {
            locked.with_metadata_drives(env, &options.metadata_drives)?
        };

        let mut unusable: Vec<String> =
            locked.unusable().iter().map(|dir| format!("{}: {}", dir.path.display(), dir.reason)).collect();
        let mut others = locked.moved().to_vec();
        let mut seen: BTreeSet<_> = locked.dirs().iter().chain(&others).map(|dir| dir.identity().drive).collect();
        for path in to_scan.iter().filter(|path| !own.contains(path)) {
            if identity(path).is_some_and(|it| it.class == DriveClass::Metadata || !seen.insert(it.drive)) {
                continue;
            }
            match DriveDir::open(env.files.clone(), path) {
                Ok(dir) => {
                    dir.require(cluster)?;
                    others.push(Arc::new(dir));
                }
                Err(error @ DirError::Locked(_)) => return Err(error.into()),
                Err(error) => unusable.push(error_chain(&error)),
            }
        }
        let record = generation::enter(&locked)?;
        Ok(Self { env: env.clone(), locked, record, cluster_file, others, unusable, is_new: false })
    }

    /// Formats empty directories. Until the recovery is committed, a marker keeps a server from starting on them.
    pub fn format(
        env: &Environment,
        options: &RecoveryOptions,
        cluster: ClusterId,
        is_cluster_node: bool,
    ) -> anyhow::Result<Self> {
        let cluster_file = cluster_file(options, cluster);
        if let Some(other) = cluster_file.as_ref().map(|file| file.cluster).filter(|other| *other != cluster) {
            anyhow::bail!(
                "the backup belongs to cluster {cluster}, but this node's cluster.json or token to cluster {other}"
            );
        }
        anyhow::ensure!(unfinished_restore::are_unused(&*env.files, &options.dirs), Refusal::NoDrives);
        unfinished_restore::mark_blank(&*env.files, &options.dirs)?;
        let locked = LockedDrives::open_node(env, &options.dirs, cluster, &ClusterSecret::generate(&*env.entropy))?;
        anyhow::ensure!(
            unfinished_restore::are_unused(&*env.files, &options.dirs) && locked.moved().is_empty(),
            Refusal::NoDrives
        );
        locked.dirs().iter().try_for_each(|dir| unfinished_restore::mark(dir))?;
        let record = MemberRecord { starts: is_cluster_node.into(), ..generation::enter(&locked)? };
        Ok(Self {
            env: env.clone(),
            locked,
            record,
            cluster_file,
            others: Vec::new(),
            unusable: Vec::new(),
            is_new: true,
        })
    }

    /// The highest generation that any of the drives mentions.
    pub fn highest_generation(&self) -> LogIndex {
        // Skip unreadable records: the backup's catalog shows the generation of such a drive too.
        let records = self.others.iter().filter_map(|dir| dir.member_record().ok()).chain([self.record]);
        LogIndex(
            records.flat_map(|it| [Some(it.generation), it.superseded_by, it.consent]).flatten().max().unwrap_or(0),
        )
    }

    /// Opens this node's metadata. A failure is described in the `LocalCopy`. The caller must stop the store.
    pub async fn open_copy(&self) -> (LocalCopy, Option<MetadataStore>) {
        let unusable = |reason| LocalCopy {
            log: LogState::unusable(reason),
            can_vote: false,
            addresses: Vec::new(),
            freed: Freed::default(),
        };
        if self.is_new {
            return (unusable("its drives are new".to_owned()), None);
        }
        let store = match MetadataStore::open_alone(&self.env, &self.locked, self.record).await {
            Ok(Some(store)) => store,
            Ok(None) => return (unusable("it is not a Raft member".to_owned()), None),
            Err(error) if error.is_log_absent() => {
                return (unusable("its log is lost".to_owned()), None);
            }
            Err(error) => return (unusable(format!("{:#}", anyhow::Error::from(error))), None),
        };
        let addresses = rpc::addresses(&store.node.local_rows());
        let diverged = LogMarker::Diverged.read(&self.locked, store.identity.voter.0);
        let copy = match diverged.and_then(|diverged| Ok((diverged, addresses?, Freed::read(&store.node)?))) {
            Ok((diverged, addresses, freed)) => {
                let can_vote =
                    diverged.is_none() && store.node.read_only().is_none() && self.record.superseded_by.is_none();
                LocalCopy { log: LogState::of(&store.node).await, can_vote, addresses, freed }
            }
            Err(error) => unusable(error.to_string()),
        };
        (copy, Some(store))
    }

    /// Describes this node's copy of the metadata, for commands that do not read its rows.
    pub async fn describe_copy(&self) -> LocalCopy {
        let (copy, store) = self.open_copy().await;
        close_copy(store).await;
        copy
    }

    pub fn delete_attempt(&self) {
        for dir in self.locked.dirs() {
            // Delete nothing on a drive whose record is unreadable, because `generation::enter` has not examined that drive.
            if dir.member_record().is_ok_and(|record| record.generation <= self.record.generation)
                && let Err(error) = dir.generations().delete(|generation| generation > self.record.generation)
            {
                tracing::warn!(%error, path = %dir.path().display(), "cannot delete the files of this attempt; the next start retries");
            }
            if self.is_new
                && let Err(error) = unformat(&*self.env.files, dir.path())
            {
                tracing::warn!(%error, path = %dir.path().display(), "cannot empty the directory again");
            }
        }
    }
}

/// Removes what formatting has created. It is not recursive, so it fails instead of deleting anything inside a subdirectory.
fn unformat(files: &dyn FileSystem, dir: &Path) -> std::io::Result<()> {
    let mut entries = files.list(dir)?;
    entries.retain(|entry| !cairn_platform::device::is_housekeeping(&entry.name) && !entry.name.starts_with('.'));
    entries.sort_by_key(|entry| (!entry.is_dir, entry.name == RESTORE_MARKER));
    entries.iter().try_for_each(|entry| files.remove(&dir.join(&entry.name)))
}

fn cluster_file(options: &RecoveryOptions, cluster: ClusterId) -> Option<ClusterFile> {
    options.secret.as_ref().map(|secret| match secret {
        SharedSecret::Token(file) => file.clone(),
        SharedSecret::Phrase(secret) => ClusterFile::new(cluster, secret.clone()),
    })
}

/// Stops the metadata store. It was only read, so a failure here does not affect the recovery.
pub(super) async fn close_copy(store: Option<MetadataStore>) {
    if let Some(store) = store
        && let Err(error) = store.stop().await
    {
        tracing::warn!(error = format!("{error:#}"), "cannot close this node's previous log cleanly");
    }
}
