//! Describes what is stored and how much more fits, for `cairn status` and the console.

use std::collections::BTreeMap;

use cairn_core::{FailureDomain, Geometry};

use crate::api::drive::{Drive, DriveState};
use crate::api::node::Node;
use crate::api::status::{ClusterStatus, Fullness, Usage};
use crate::format::{bytes, counted};

/// How many more bytes of objects fit in STANDARD.
pub fn usable_bytes(status: &ClusterStatus) -> Option<u64> {
    status.classes.get("STANDARD")?.usable_bytes
}

/// Whether a cluster refuses uploads to STANDARD, because too few drives work for even the narrowest stripe. A standalone server
/// writes plain copies in that case.
pub fn lacks_drives_for_uploads(status: &ClusterStatus) -> bool {
    let Ok(standard) = status.standard.parse::<Geometry>() else { return false };
    let working = status.drives.iter().filter(|drive| is_working(drive));
    !status.is_standalone() && standard.narrowed_to(working.count()).is_none()
}

/// A node of a cluster without which uploads to STANDARD would stop, because too few other drives work and have room. `None` if
/// they have stopped already.
pub fn node_needed_for_uploads(status: &ClusterStatus) -> Option<&Node> {
    let standard: Geometry = status.standard.parse().ok()?;
    let is_full = |drive: &Drive| {
        drive.out_of_space || status.capacity.drives.iter().any(|it| it.id == drive.id && it.state == Fullness::Full)
    };
    let writable: Vec<&Drive> = status.drives.iter().filter(|drive| is_working(drive) && !is_full(drive)).collect();
    if status.is_standalone() || standard.narrowed_to(writable.len()).is_none() {
        return None;
    }
    let left_without = |node: &Node| writable.iter().filter(|drive| drive.node != node.id).count();
    status.nodes.iter().find(|node| standard.narrowed_to(left_without(node)).is_none())
}

fn is_working(drive: &Drive) -> bool {
    drive.state == DriveState::Active && !drive.has_failed()
}

/// The free space that STANDARD cannot use, because it is on too few drives for a stripe. `None` if it is at most 5% of all free
/// space: even drives of equal size leave a little.
pub fn stranded_bytes(status: &ClusterStatus) -> Option<u64> {
    let standard = status.classes.get("STANDARD")?;
    // A failed drive can strand space on the others. Do not report that, because the remedy is to restore the drive.
    let is_complete = status.drives.iter().all(|drive| !drive.has_failed());
    standard.stranded_bytes.filter(|stranded| is_complete && *stranded > standard.free_bytes / 20)
}

/// Where the stranded space of a cluster is, and what would use it, to follow `is stranded`. `None` for a profile for drives.
pub fn stranded_advice(status: &ClusterStatus) -> Option<String> {
    let domain = status.classes.get("STANDARD")?.survival.as_ref()?.domain;
    if domain == FailureDomain::Drive {
        return None;
    }
    let name_of = |node: &Node| if domain == FailureDomain::Zone { node.zone.clone() } else { node.name().to_owned() };
    let mut free = BTreeMap::<String, u64>::new();
    for node in &status.nodes {
        let drives = status.drives.iter().filter(|drive| drive.node == node.id);
        let total = free.entry(name_of(node)).or_default();
        *total = drives.filter_map(|drive| drive.available_bytes).fold(*total, u64::saturating_add);
    }
    let (largest, _) = free.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    Some(format!("until the {domain}s other than {largest} get more drives"))
}

/// The size of everything that is stored, and the number of objects and buckets.
pub fn stored(stored: &Usage) -> String {
    let (objects, buckets) = (counted(stored.objects, "object"), counted(stored.buckets, "bucket"));
    let mut text = format!("{} in {objects}, {buckets}", bytes(stored.total_bytes()));
    for (size, what) in [(stored.past_bytes, "history"), (stored.upload_bytes, "unfinished uploads")] {
        if size > 0 {
            text += &format!("; {} of that is {what}", bytes(size));
        }
    }
    text
}
