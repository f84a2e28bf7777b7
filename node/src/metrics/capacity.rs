//! Metrics of how full the drives are.

use std::sync::Arc;

use cairn_admin_api::api::profile::ClassUsage;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::status::{DriveCapacity, Fullness};
use cairn_core::ChunkStore as _;
use cairn_journal::files::reserve::ReserveUsage;
use cairn_storage_node::Drive;
use prometheus_client::registry::Registry;

use crate::metrics::register::{Labels, gauge, gauges};

pub fn register(registry: &mut Registry, status: &ClusterStatus) {
    let capacity = &status.capacity;
    let labels = |id: &str| -> Option<Labels> {
        let drive = status.drives.iter().find(|drive| drive.id == id)?;
        Some(vec![("drive", drive.id.clone()), ("label", drive.label.clone()), ("node", drive.node.clone())])
    };
    let each = |of: fn(&DriveCapacity) -> u64| {
        capacity.drives.iter().filter_map(move |drive| Some((labels(&drive.id)?, of(drive))))
    };
    let used = "Percentage of a drive's filesystem that is not available for data";
    gauges(registry, "drive_used_percent", used, each(|drive| u64::from(drive.used_percent)));
    let nearly = "Whether a drive is nearly full or full";
    gauges(registry, "drive_nearly_full", nearly, each(|drive| u64::from(drive.state >= Fullness::NearlyFull)));
    gauges(registry, "drive_full", "Whether a drive is full", each(|drive| u64::from(drive.state == Fullness::Full)));
    let writes_rejected = u64::from(capacity.data_refused || !capacity.full_nodes.is_empty());
    gauge(registry, "capacity_exhausted", "Whether writes are refused for lack of space", writes_rejected);
    let each = |of: fn(&ClassUsage) -> Option<u64>| {
        status.classes.iter().filter_map(move |(class, usage)| Some((vec![("class", class.clone())], of(usage)?)))
    };
    gauges(
        registry,
        "class_stored_bytes",
        "Bytes of a storage class's chunks, including parity",
        each(|it| it.stored_bytes),
    );
    gauges(registry, "class_free_bytes", "Free space of the drives of a storage class", each(|it| Some(it.free_bytes)));
    let usable = "Estimated bytes of objects that still fit in a storage class";
    gauges(registry, "class_usable_bytes", usable, each(|it| it.usable_bytes));
    let stranded = "Free space that a storage class cannot use, because it is on too few drives";
    gauges(registry, "class_stranded_bytes", stranded, each(|it| it.stranded_bytes));
    gauges(registry, "class_full", "Whether a storage class refuses new data", each(|it| Some(it.full.into())));
    let lacking = "Whether a storage class uses all drives, because its drive class has too few";
    gauges(registry, "class_lacks_drives", lacking, each(|it| Some(it.lacks_drives.into())));
    let misplaced = "Stripes with a chunk outside the drive class of their profile";
    gauge(registry, "stripes_misplaced", misplaced, status.data.stripes_misplaced);
}

pub fn register_reserves(registry: &mut Registry, drives: &[Arc<Drive>]) {
    let each = |of: fn(ReserveUsage) -> u64| {
        drives.iter().map(move |drive| (vec![("drive", drive.drive().to_string())], of(drive.dir().reserve().usage())))
    };
    gauges(registry, "drive_reserve_bytes", "Size of a drive's metadata reserve", each(|usage| usage.size_bytes));
    let used = "Part of the reserve that holds metadata because the filesystem was full";
    gauges(registry, "drive_reserve_used_bytes", used, each(|usage| usage.used_bytes));
}
