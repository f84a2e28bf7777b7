//! Identifies the physical disks that store a directory.
//!
//! ```text
//! directory -> mount (/proc/self/mountinfo) -> device -> disks (/sys/dev/block) -> model, serial number, size
//! ```
//! Whatever the system does not expose is omitted, as in a container or on a filesystem without a device.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;

/// The deepest stack of block devices that is followed, such as encryption on a logical volume on a disk.
const LAYERS_MAX: usize = 8;

/// The filesystem and disks that store a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceLocation {
    /// Why the directory cannot be inspected.
    pub problem: Option<String>,
    /// The filesystem that contains the directory.
    pub mount: Option<Mount>,
    pub disks: Vec<Disk>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub mount_point: PathBuf,
    /// Its type, such as `xfs`.
    pub filesystem: String,
    /// Its device, such as `/dev/sda1`.
    pub device: String,
    /// The filesystem's own options, such as `nobarrier`.
    pub options: Vec<String>,
}

impl Mount {
    /// The server of a network filesystem: its address if known, because one server may have several names.
    pub fn server(&self) -> Option<&str> {
        let name = match self.filesystem.as_str() {
            "nfs" | "nfs4" | "fuse.sshfs" => self.device.rsplit_once(':')?.0.rsplit('@').next(),
            "cifs" | "smb3" => self.device.trim_start_matches('/').split('/').next(),
            _ => return None,
        };
        self.options.iter().find_map(|option| option.strip_prefix("addr=")).or(name)
    }
}

/// Whether a filesystem, a NAS or a file manager creates this entry by itself, so that a directory with it still counts as empty.
pub fn is_housekeeping(name: &str) -> bool {
    const NAMES: &str = "lost+found @eaDir @tmp #recycle #snapshot @Recycle @Recently-Snapshot .@__thumb .streams .zfs .snapshot \
        .snapshots .recycle .Recycle.Bin aquota.user aquota.group .DS_Store .fseventsd .Spotlight-V100 Thumbs.db desktop.ini";
    name.starts_with(".Trash") || NAMES.split(' ').any(|known| known == name)
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Disk {
    /// Its kernel name, such as `sda`.
    pub name: String,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub bytes: Option<u64>,
    /// Whether the kernel reports a hard disk. Many virtual disks are reported as one.
    pub rotational: bool,
}

/// An id of the running kernel. Disk names and device numbers are comparable only between nodes with the same id. The portable
/// fallback gives every machine the same id, so that one disk is never mistaken for two.
pub fn kernel_id() -> Option<String> {
    if crate::is_portable() {
        return Some("unknown".to_owned());
    }
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// Whether an error concerns specific blocks and not the whole device: a failed transfer, a medium or target error, or a
/// checksum failure in a lower layer.
pub fn is_media_error(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::IO | Errno::NODATA | Errno::ILSEQ | Errno::BADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(Errno::REMOTEIO | Errno::UCLEAN) => true,
        _ => false,
    }
}

/// Finds the filesystem and the disks that store a directory. Blocks, possibly for long if the disk hangs. The portable fallback
/// finds neither.
pub fn locate_directory(directory: &Path) -> DeviceLocation {
    let mut location = DeviceLocation::default();
    let found = match fs::canonicalize(directory) {
        Ok(found) => found,
        Err(error) => {
            location.problem = Some(error.to_string());
            // The directory is inaccessible, but its path still tells on which mount it is, unless the path contains a symbolic
            // link.
            if directory.ancestors().any(Path::is_symlink) {
                return location;
            }
            directory.to_owned()
        }
    };
    if crate::is_portable() {
        return location;
    }
    // Not every system has this file.
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    location.mount = mount_of(&mounts, &found);
    let device = location.mount.as_ref().and_then(|mount| fs::metadata(&mount.device).ok()).map(|found| found.rdev());
    let device = device.filter(|&device| device != 0).or_else(|| fs::metadata(&found).ok().map(|found| found.dev()));
    if let Some(device) = device {
        let (major, minor) = (rustix::fs::major(device as _), rustix::fs::minor(device as _));
        let node = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        disks_below(&node, LAYERS_MAX, &mut location.disks);
    }
    location
}

/// The deepest mount that contains a path. If several share that mount point, returns the last, which hides the others.
fn mount_of(mountinfo: &str, path: &Path) -> Option<Mount> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mount_point = PathBuf::from(unescaped(left.split(' ').nth(4)?));
        let mut right = right.split(' ');
        let filesystem = right.next()?.to_owned();
        let device = unescaped(right.next()?);
        Some(Mount {
            mount_point,
            filesystem,
            device,
            options: right.flat_map(|all| all.split(',')).map(unescaped).collect(),
        })
    });
    mounts
        .filter(|mount| path.starts_with(&mount.mount_point))
        .max_by_key(|mount| mount.mount_point.components().count())
}

/// Decodes octal escapes, such as `\040` for a space.
fn unescaped(text: &str) -> String {
    let mut found = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        let octal = tail.get(..3).filter(|_| byte == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(escaped) => {
                found.push(escaped);
                rest = &tail[3..];
            }
            None => {
                found.push(byte);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&found).into_owned()
}

/// Collects the disks below a block device. `node` is its directory in `/sys`.
fn disks_below(node: &Path, layers: usize, found: &mut Vec<Disk>) {
    let Ok(node) = fs::canonicalize(node) else { return };
    let below = fs::read_dir(node.join("slaves")).map(|slaves| slaves.flatten().collect::<Vec<_>>());
    let below = below.unwrap_or_default();
    if !below.is_empty() && layers > 0 {
        below.iter().for_each(|slave| disks_below(&slave.path(), layers - 1, found));
        return;
    }
    // A partition's directory is inside that of its disk.
    let disk = if node.join("partition").exists() { node.parent().unwrap_or(&node) } else { &node };
    let read_first = |files: &[&str]| {
        let texts = files.iter().filter_map(|file| fs::read_to_string(disk.join(file)).ok());
        texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
    };
    let name = disk.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    // The size is in 512-byte sectors, regardless of the physical sector size.
    let bytes = read_first(&["size"]).and_then(|size| size.parse::<u64>().ok()).map(|sectors| sectors * 512);
    let serial = read_first(&["serial", "device/serial", "device/wwid", "wwid"]);
    let rotational = read_first(&["queue/rotational"]).as_deref() == Some("1");
    let entry = Disk { name, model: read_first(&["device/model"]), serial, bytes, rotational };
    if !found.contains(&entry) {
        found.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_volumes_name_their_server() {
        for (mount, server) in [
            ("nfs4 nas:/one rw,clientaddr=10.0.0.9,addr=10.0.0.5", Some("10.0.0.5")),
            ("cifs //nas.example.org/two rw,addr=10.0.0.5", Some("10.0.0.5")),
            ("nfs [fd00::1]:/three rw", Some("[fd00::1]")),
            ("fuse.sshfs user@nas:four rw", Some("nas")),
            ("ext4 /dev/disk/by-path/pci-0:1 rw", None),
        ] {
            assert_eq!(mount_of(&format!("1 0 0:1 / /mnt rw - {mount}"), Path::new("/mnt")).unwrap().server(), server);
        }
    }

    #[test]
    fn deepest_mount_containing_the_path_is_chosen() {
        let text = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
            30 22 8:17 / /srv/disk\\0401 rw - xfs /dev/sdb1 rw,noquota\n\
            31 22 0:40 / /srv rw master:2 shared:9 - tmpfs tmpfs rw\n\
            a line that makes no sense\n";
        let at = |path: &str| mount_of(text, Path::new(path)).map(|mount| (mount.filesystem, mount.device));
        assert_eq!(at("/srv/disk 1/cairn"), Some(("xfs".into(), "/dev/sdb1".into())));
        assert_eq!(at("/srv/disk 10"), Some(("tmpfs".into(), "tmpfs".into())), "a common prefix is not an ancestor");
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
        let sda = Disk {
            name: "sda".into(),
            model: text("STONE 9000"),
            serial: text("Z1"),
            bytes: Some(1 << 20),
            rotational: false,
        };
        assert_eq!(found, [sda, Disk { name: "sdb".into(), ..Disk::default() }]);
        let mut found = Vec::new();
        disks_below(&at("gone"), LAYERS_MAX, &mut found);
        assert!(found.is_empty());
    }
}
