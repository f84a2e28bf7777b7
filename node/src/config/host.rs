//! Detects the machine or container in which the process runs, and mounts on which data would not be durable.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cairn_admin_api::format::shell::quote;
use cairn_platform::device::{Mount, locate_directory};
use minicbor::{Decode, Encode};

use crate::config::key_files::resolve;
use crate::config::node::NodeConfig;

/// Facts about the machine on which the node runs. Simulations use the default value.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// The name that this node has in the cluster: the configured one, or else the host name if that is suitable.
    pub name: Option<String>,
    /// Whether the root filesystem is deleted with the container.
    has_transient_root: bool,
    /// The paths of the cluster secret and of the master keys, if this node's only copy is deleted with the container.
    transient_keys: Vec<String>,
}

/// Whether the process runs in Cairn's container image, which sets this variable.
pub fn is_image() -> bool {
    std::env::var_os("CAIRN_COMMAND").is_some()
}

/// A name may contain no colon, because of the form `NODE:PATH` for drives, and needs a letter so that it is no IP address.
pub fn is_node_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.contains(|any: char| any.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn is_root(mount: &Mount) -> bool {
    mount.mount_point == Path::new("/")
}

fn is_on_no_volume(path: &Path) -> bool {
    locate_directory(&resolve(path)).mount.is_some_and(|mount| is_root(&mount) || mount.filesystem == "tmpfs")
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is on no volume, and would be lost with the container: mount a volume, and choose a path in it, or set CAIRN_PERSISTENT_ROOT=true"
)]
pub struct NoVolume(PathBuf);

/// In the container image, refuses a path for a backup or its key if the path would be lost with the container.
pub fn require_volume(path: &Path) -> Result<(), NoVolume> {
    let is_exempt = std::env::var("CAIRN_PERSISTENT_ROOT").is_ok_and(|value| value == "true");
    if is_image() && !is_exempt && is_on_no_volume(path) { Err(NoVolume(resolve(path))) } else { Ok(()) }
}

/// The last lines of the startup banner when running in the container image.
pub fn image_hints(state: &Path) -> Vec<String> {
    let dir = quote(&state.to_string_lossy());
    let hint =
        |(command, purpose)| format!("docker exec CONTAINER cairn {command:<7} --dir {dir}    # prints {purpose}");
    let hints = [("env", "the root key"), ("console", "a login link"), ("status", "the redundancy")].map(hint);
    let heading = "The ports above are those inside the container. From outside (or with `kubectl exec POD --`):";
    [heading.to_owned()].into_iter().chain(hints).collect()
}

impl Host {
    pub fn detect(config: &NodeConfig) -> Self {
        // Most container engines use an overlay root. On btrfs and ZFS, only these marker files reveal a container.
        let is_marked = ["/.dockerenv", "/run/.containerenv"].iter().any(|mark| Path::new(mark).exists());
        let root = locate_directory(Path::new("/")).mount.map(|root| root.filesystem).unwrap_or_default();
        let is_container =
            is_image() || root.contains("overlay") || (is_marked && matches!(root.as_str(), "btrfs" | "zfs"));
        let has_transient_root = is_container && !config.persistent_root && !config.is_temporary;
        let secret = resolve(config.cluster_file.as_ref().unwrap_or(&config.state));
        let secret = Some(secret).filter(|path| config.cluster_secret.is_none() && is_on_no_volume(path));
        // Master keys in memory are not reported, because that is how Kubernetes mounts a Secret.
        let is_in_root = |path: &PathBuf| locate_directory(path).mount.is_some_and(|mount| is_root(&mount));
        let master_keys = config.master_keys.as_deref().map(resolve).filter(is_in_root);
        let transient_keys = secret.into_iter().chain(master_keys).filter(|_| has_transient_root);
        // Do not name the node after its host if the host name is a container id (Docker's default), or if a loopback peer
        // address shows that the nodes share one machine.
        let is_container_id = |name: &str| name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let host_name = Some(cairn_platform::network::host_name())
            .filter(|name| is_node_name(name) && !is_container_id(name) && name != "localhost")
            .filter(|_| {
                !config.peer_addresses().iter().any(|peer| peer.literal().is_some_and(|peer| peer.ip().is_loopback()))
            });
        Self {
            name: config.node_name.clone().or(host_name),
            has_transient_root,
            transient_keys: transient_keys.map(|path| path.display().to_string()).collect(),
        }
    }

    /// Examines the mount of a drive.
    pub fn check(&self, dir: &Path, mount: &Mount, preallocates: bool) -> MountReport {
        let is_in_memory = matches!(mount.filesystem.as_str(), "tmpfs" | "ramfs");
        let skips_syncs =
            mount.options.iter().any(|option| matches!(option.as_str(), "nobarrier" | "volatile" | "fsync=volatile"));
        let weaknesses = [
            (is_in_memory, "is in memory, so its drives are empty after a reboot"),
            (skips_syncs, "is mounted with nobarrier or volatile, so a power failure can lose acknowledged writes"),
            (
                !preallocates,
                "cannot reserve space, so the server may stop if other files or snapshots fill the disk, or at a quota that its free space does not reflect",
            ),
        ];
        let found = weaknesses.iter().filter(|(applies, _)| *applies);
        let drive = (self.has_transient_root && is_root(mount)).then(|| format!("the drive {}", dir.display()));
        MountReport {
            weaknesses: found.map(|(_, text)| format!("the filesystem {} {text}", mount.filesystem)).collect(),
            transient: self.transient_keys.iter().map(|dir| format!("the keys in {dir}")).chain(drive).collect(),
        }
    }
}

/// The durability problems of the mounts that hold one or more drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MountReport {
    /// These messages name no drive, so that a weakness of several drives appears only once.
    #[n(0)]
    pub weaknesses: BTreeSet<String>,
    /// The items that are stored in the container's own filesystem, and would be lost with the container.
    #[n(1)]
    pub transient: BTreeSet<String>,
}

impl MountReport {
    pub const TRANSIENT_REMEDY: &str = "Before you remove this container, stop it and copy that out with `docker cp`; then mount the copy at the same path (docs/how-to/containers.md). If the root filesystem is never discarded, set CAIRN_PERSISTENT_ROOT=true.";

    pub fn merged<'a>(reports: impl Iterator<Item = &'a Self> + Clone) -> Self {
        Self {
            weaknesses: reports.clone().flat_map(|report| report.weaknesses.clone()).collect(),
            transient: reports.flat_map(|report| report.transient.clone()).collect(),
        }
    }

    pub fn transient_warning(&self) -> Option<String> {
        let listed = Vec::from_iter(self.transient.iter().cloned()).join(" and ");
        (!listed.is_empty())
            .then(|| format!("no volume holds {listed}, which will be LOST when the container is removed or recreated"))
    }

    pub fn notices(&self) -> Vec<String> {
        let transient = self.transient_warning().map(|warning| format!("{warning}. {}", Self::TRANSIENT_REMEDY));
        transient.into_iter().chain(self.weaknesses.iter().cloned()).collect()
    }
}
