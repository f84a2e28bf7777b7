//! Which disk a directory lies on: what somebody needs to know who stands in front of the machine.
//!
//! ```text
//! directory -> mount (/proc/self/mountinfo) -> device -> disk below it (/sys/dev/block) -> model, serial number, size
//! ```
//! Each step that the system does not tell is left out, as in a container or on a filesystem without a device.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_core::DriveId;
use cairn_journal::files::real::RealFiles;
use cairn_storage_node::{DriveDir, Inspect};
use serde::{Deserialize, Serialize};

/// How many devices may stand on each other: a filesystem on encryption on a volume on a disk.
const LAYERS_MAX: usize = 8;

/// Where a drive is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Its directory.
    pub directory: PathBuf,
    /// Why that cannot be looked at, if it cannot.
    pub problem: Option<String>,
    /// The filesystem that it lies on.
    pub mount: Option<Mount>,
    /// The disks below that filesystem; several where one is made of them.
    pub disks: Vec<Hardware>,
}

/// A filesystem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Where it is mounted.
    pub at: PathBuf,
    /// Its kind: `xfs`, `ext4`.
    pub kind: String,
    /// The device, as the system names it.
    pub device: String,
}

/// A disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// As the system names it: `sda`.
    pub name: String,
    /// Its model.
    pub model: Option<String>,
    /// Its serial number, as it is printed on it.
    pub serial: Option<String>,
    /// Its size.
    pub bytes: Option<u64>,
}

/// Looks at a directory. Blocks on another thread: the disk may be the one that hangs.
pub async fn look(drive: DriveId, directory: PathBuf) -> Disk {
    let asked = directory.clone();
    let looked = tokio::task::spawn_blocking(move || examine(drive, &asked)).await;
    looked.unwrap_or_else(|error| Disk { directory, problem: Some(error.to_string()), ..Disk::default() })
}

/// Why the filesystem at this path may not be the drive's. An I/O error is no such reason: it comes from the failing disk itself.
fn why_absent(drive: DriveId, directory: &Path) -> Option<String> {
    match fs::metadata(DriveDir::identity_path(directory)) {
        Ok(_) => match DriveDir::inspect(&RealFiles, directory) {
            Ok(Inspect::Drive { identity, .. }) if identity.drive != drive => {
                Some(format!("it now holds another drive, {}", identity.drive))
            }
            _ => None,
        },
        Err(error) => {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied)
                .then(|| format!("the drive cannot be found there, its disk may be unmounted: {error}"))
        }
    }
}

fn examine(drive: DriveId, directory: &Path) -> Disk {
    let mut disk = Disk { directory: directory.to_owned(), problem: why_absent(drive, directory), ..Disk::default() };
    if disk.problem.is_some() {
        // Naming the disk at this path could make an operator pull a healthy one.
        return disk;
    }
    let found = match fs::canonicalize(directory) {
        Ok(found) => found,
        Err(error) => {
            disk.problem = Some(error.to_string());
            // The path still identifies the mount, unless a link leads elsewhere.
            if directory.ancestors().any(Path::is_symlink) {
                return disk;
            }
            directory.to_owned()
        }
    };
    // A system without this file is one of those that do not tell.
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    disk.mount = mount_of(&mounts, &found);
    let device = disk.mount.as_ref().and_then(|mount| fs::metadata(&mount.device).ok()).map(|found| found.rdev());
    let device = device.filter(|&device| device != 0).or_else(|| fs::metadata(&found).ok().map(|found| found.dev()));
    if let Some(device) = device {
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let node = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        disks_below(&node, LAYERS_MAX, &mut disk.disks);
    }
    disk
}

/// The mount that holds a path: of those above it the lowest, and of several in one place the last.
fn mount_of(mountinfo: &str, path: &Path) -> Option<Mount> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let at = PathBuf::from(unescaped(left.split(' ').nth(4)?));
        let mut right = right.split(' ');
        Some(Mount { at, kind: right.next()?.to_owned(), device: unescaped(right.next()?) })
    });
    mounts.filter(|mount| path.starts_with(&mount.at)).max_by_key(|mount| mount.at.components().count())
}

/// Blanks and their like are written as `\040`.
fn unescaped(text: &str) -> String {
    let mut found = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, behind)) = rest.split_first() {
        let octal = behind.get(..3).filter(|_| byte == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(escaped) => {
                found.push(escaped);
                rest = &behind[3..];
            }
            None => {
                found.push(byte);
                rest = behind;
            }
        }
    }
    String::from_utf8_lossy(&found).into_owned()
}

/// Follows what a device stands on down to disks: `node` is its directory below `/sys`.
fn disks_below(node: &Path, layers: usize, found: &mut Vec<Hardware>) {
    let Ok(node) = fs::canonicalize(node) else { return };
    let below = fs::read_dir(node.join("slaves")).map(|slaves| slaves.flatten().collect::<Vec<_>>());
    let below = below.unwrap_or_default();
    if !below.is_empty() && layers > 0 {
        below.iter().for_each(|slave| disks_below(&slave.path(), layers - 1, found));
        return;
    }
    // A partition's directory lies in that of its disk.
    let disk = if node.join("partition").exists() { node.parent().unwrap_or(&node) } else { &node };
    let told = |files: &[&str]| {
        let texts = files.iter().filter_map(|file| fs::read_to_string(disk.join(file)).ok());
        texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
    };
    let name = disk.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    // In sectors of 512 bytes, whatever the disk's own are.
    let bytes = told(&["size"]).and_then(|size| size.parse::<u64>().ok()).map(|sectors| sectors * 512);
    let serial = told(&["serial", "device/serial", "device/wwid", "wwid"]);
    let hardware = Hardware { name, model: told(&["device/model"]), serial, bytes };
    if !found.contains(&hardware) {
        found.push(hardware);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_mount_above_a_directory_is_its_own() {
        let text = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
            30 22 8:17 / /srv/disk\\0401 rw - xfs /dev/sdb1 rw,noquota\n\
            31 22 0:40 / /srv rw master:2 shared:9 - tmpfs tmpfs rw\n\
            a line that makes no sense\n";
        let at = |path: &str| mount_of(text, Path::new(path)).map(|mount| (mount.kind, mount.device));
        assert_eq!(at("/srv/disk 1/cairn"), Some(("xfs".into(), "/dev/sdb1".into())));
        assert_eq!(at("/srv/disk 10"), Some(("tmpfs".into(), "tmpfs".into())), "a name that only begins so");
        assert_eq!(at("/home"), Some(("ext4".into(), "/dev/sda1".into())));
        assert_eq!(mount_of("", Path::new("/")), None);
    }

    #[test]
    fn a_disk_is_found_below_volumes_and_partitions() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for dir in ["sda/sda1", "sda/device", "dm-0/slaves", "sdb/slaves"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        for (file, text) in [
            ("sda/size", "2048\n"),
            ("sda/device/model", "STONE 9000  \n"),
            ("sda/device/serial", "Z1\n"),
            ("sda/sda1/partition", "1\n"),
        ] {
            fs::write(at(file), text).unwrap();
        }
        std::os::unix::fs::symlink(at("sda/sda1"), at("dm-0/slaves/sda1")).unwrap();
        std::os::unix::fs::symlink(at("sdb"), at("dm-0/slaves/sdb")).unwrap();
        let mut found = Vec::new();
        disks_below(&at("dm-0"), LAYERS_MAX, &mut found);
        found.sort_by(|a, b| a.name.cmp(&b.name));
        let text = |text: &str| Some(text.to_owned());
        let sda = Hardware { name: "sda".into(), model: text("STONE 9000"), serial: text("Z1"), bytes: Some(1 << 20) };
        assert_eq!(found, [sda, Hardware { name: "sdb".into(), ..Hardware::default() }]);
        let mut found = Vec::new();
        disks_below(&at("gone"), LAYERS_MAX, &mut found);
        assert!(found.is_empty());
    }

    #[test]
    fn no_disk_is_named_without_the_identity_file() {
        let home = tempfile::tempdir().unwrap();
        for directory in [home.path(), &home.path().join("gone")] {
            let disk = examine(DriveId(1), directory);
            assert_eq!((disk.mount, disk.disks), (None, Vec::new()));
            assert!(disk.problem.unwrap().contains("may be unmounted"));
        }
        fs::write(DriveDir::identity_path(home.path()), "damaged").unwrap();
        assert_eq!(examine(DriveId(1), home.path()).problem, None);
    }
}
