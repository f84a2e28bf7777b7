//! Describes full and nearly full drives, for `cairn status`, `cairn doctor` and the console.

use crate::api::status::{Capacity, ClusterStatus, DriveCapacity, Fullness};
use crate::format::bytes;

/// The first line of `cairn status`, given its statement about redundancy.
pub fn headline(capacity: &Capacity, redundancy: &str) -> String {
    let fullest = capacity.drives.first().filter(|drive| drive.state == capacity.state);
    let fullest = fullest.map_or_else(|| "the metadata drives of a node are full".to_owned(), describe);
    match capacity.state {
        Fullness::Normal => redundancy.to_owned(),
        Fullness::NearlyFull => format!("{redundancy}; WARNING: {fullest}"),
        Fullness::Full => format!("FULL: {fullest}; {redundancy}"),
    }
}

/// Which writes are rejected, and every drive that is full or nearly full.
pub fn findings(capacity: &Capacity) -> Vec<String> {
    let rejected = match (capacity.full_nodes.as_slice(), capacity.data_refused) {
        ([], false) => None,
        ([], true) => Some(
            "new data is refused with 507 because too few drives have free space; reads and deletes work".to_owned(),
        ),
        (nodes, _) => Some(format!(
            "all writes are refused with 507 because the metadata drives of node {} are full; reads and deletes work",
            nodes.join(", ")
        )),
    };
    let drives = capacity.drives.iter().filter(|drive| drive.state != Fullness::Normal);
    rejected.into_iter().chain(drives.map(describe)).collect()
}

/// How many more bytes of objects fit in STANDARD.
pub fn usable_bytes(status: &ClusterStatus) -> Option<u64> {
    status.classes.get("STANDARD")?.usable_bytes
}

/// The free space that STANDARD cannot use, because it is on too few drives for a stripe. `None` if it is at most 5% of all free
/// space: even drives of equal size leave a little.
pub fn stranded_bytes(status: &ClusterStatus) -> Option<u64> {
    let standard = status.classes.get("STANDARD")?;
    // A failed drive can strand space on the others. Do not report that, because the remedy is to restore the drive.
    let is_complete = status.drives.iter().all(|drive| !drive.has_failed());
    standard.stranded_bytes.filter(|stranded| is_complete && *stranded > standard.free_bytes / 20)
}

pub fn remedy(capacity: &Capacity) -> Option<String> {
    const REMEDY: &str = "to free space: delete objects (in a versioned bucket, versions by id), remove other programs' files, \
                          enlarge the filesystem, or add drives with `cairn drive add DIR` (DIR is an empty directory on a new disk) \
                          and run `cairn rebalance apply`. `cairn du` shows whether history keeps deleted objects; at a former \
                          standby, see `cairn standby set --help`. Never delete files in a drive's directory";
    (capacity.state != Fullness::Normal).then(|| REMEDY.to_owned())
}

fn describe(drive: &DriveCapacity) -> String {
    let state = if drive.state == Fullness::Full { "full" } else { "nearly full" };
    format!("{} is {state} ({}% used, {} free)", drive.name, drive.used_percent, bytes(drive.free_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_full_is_only_a_warning() {
        let state = Fullness::NearlyFull;
        let drive = DriveCapacity { id: String::new(), name: "/srv/a".into(), state, used_percent: 92, free_bytes: 0 };
        let capacity = Capacity { state, drives: vec![drive], ..Capacity::default() };
        assert!(headline(&capacity, "SAFE").starts_with("SAFE; WARNING: /srv/a is nearly full (92% used"));
        assert!(!capacity.is_full() && remedy(&capacity).is_some());
    }
}
