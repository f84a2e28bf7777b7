//! The cluster status as metrics: redundancy of data and metadata, usage, drives, nodes and repair.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::status::ClusterStatus;
use prometheus_client::registry::Registry;

use crate::metrics::degraded;
use crate::metrics::jobs;
use crate::metrics::table::{Labels, number, numbers, total, totals};

pub fn register(registry: &mut Registry, status: &ClusterStatus) {
    let version = vec![("version", status.version.clone())];
    numbers(registry, "build", "Always 1; the label holds the version", [(version, 1)]);
    let help = "Whether every stripe has the full redundancy of its profile";
    number(registry, "fully_redundant", help, u64::from(status.fully_redundant));
    number(
        registry,
        "redundancy_problems",
        "Number of reasons why the cluster is not fully redundant",
        status.reasons.len() as u64,
    );
    data(registry, status);
    degraded::register(registry, status);
    metadata(registry, status);
    stored(registry, status);
    drives(registry, &status.drives);
    crate::metrics::capacity::register(registry, status);
    nodes(registry, &status.nodes);
    repair(registry, status);
}

fn data(registry: &mut Registry, status: &ClusterStatus) {
    let data = &status.data;
    // Omitted until the first scan has finished.
    let survives = data.survives_drives.map(|drives| (Labels::new(), u64::from(drives)));
    numbers(registry, "data_survives_drives", "Further drives that may be lost without losing data", survives);
    let nodes = data.survives_nodes.map(|nodes| (Labels::new(), u64::from(nodes)));
    numbers(registry, "data_survives_nodes", "Further nodes that may be lost without losing data", nodes);
    let zones = data.survives_zones.map(|zones| (Labels::new(), u64::from(zones)));
    numbers(registry, "data_survives_zones", "Further zones that may be lost without losing data", zones);
    number(registry, "stripes", "Total number of stripes", data.stripes);
    let by_margin = data.stripes_by_margin.iter();
    let by_margin = by_margin.map(|(margin, &stripes)| (vec![("margin", margin.to_string())], stripes));
    numbers(
        registry,
        "stripes_by_margin",
        "Stripes by the number of further drive losses that they survive",
        by_margin,
    );
    number(
        registry,
        "stripes_degraded",
        "Stripes with less redundancy than their profile requires",
        data.stripes_degraded,
    );
    number(registry, "stripes_lost", "Stripes that are permanently unreadable", data.stripes_lost);
    let unreachable = "Stripes that are unreadable because drives are unreachable";
    number(registry, "stripes_unreachable", unreachable, data.stripes_unreachable);
    number(
        registry,
        "stripes_narrow",
        "Stripes encoded for fewer drives than their profile requires",
        data.stripes_narrow,
    );
    number(registry, "stripes_to_reencode", "Stripes waiting to be re-encoded", data.stripes_to_reencode);
    let needing = "Stripes that cannot be repaired until a drive or space is added";
    number(registry, "stripes_needing_a_drive", needing, data.stripes_needing_a_drive);
    number(registry, "chunks_missing", "Missing chunks", data.chunks_missing);
    number(registry, "chunks_unreachable", "Chunks on unreachable drives", data.chunks_unreachable);
}

fn metadata(registry: &mut Registry, status: &ClusterStatus) {
    let metadata = &status.metadata;
    let drives = "Further drives that may be lost without losing metadata";
    number(registry, "metadata_survives_drives", drives, u64::from(metadata.survives_drives));
    let nodes = "Further nodes that may be lost without losing quorum";
    number(registry, "metadata_survives_nodes", nodes, u64::from(metadata.survives_nodes));
    number(registry, "voters", "Raft voters", metadata.voters as u64);
    number(registry, "voters_target", "Target number of Raft voters", metadata.voters_target as u64);
    number(registry, "leader_known", "Whether a Raft leader is known", u64::from(metadata.leader.is_some()));
    number(registry, "log_copies", "Drives that each log entry is synced to", u64::from(metadata.copies));
    number(registry, "log_drives", "Drives that the log may use", metadata.log_drives.len() as u64);
    number(
        registry,
        "log_drives_excluded",
        "Drives that the log has stopped using because of errors",
        metadata.excluded_drives.len() as u64,
    );
    number(
        registry,
        "log_parts_under_replicated",
        "Parts of the log with too few copies",
        metadata.under_replicated_parts,
    );
    number(registry, "log_applied_index", "Index of the last applied log entry", metadata.applied_index);
    number(registry, "log_checkpoint_index", "Log index of the last checkpoint", metadata.checkpoint_index);
}

fn stored(registry: &mut Registry, status: &ClusterStatus) {
    let stored = &status.stored;
    number(registry, "buckets", "Buckets", stored.buckets);
    number(registry, "objects", "Objects, without delete markers", stored.objects);
    number(registry, "versions", "Object versions, including delete markers", stored.versions);
    number(registry, "stored_bytes", "Total size of all object versions", stored.bytes);
    number(registry, "quarantine_chunks", "Chunks kept after a suspected rollback", status.quarantine.chunks);
    number(registry, "quarantine_bytes", "The size of the quarantined chunks", status.quarantine.bytes);
    number(registry, "bucket_quotas", "Buckets that have a quota", stored.quotas);
    number(registry, "bucket_quotas_nearly_full", "Buckets at 90% of their quota or more", stored.quotas_nearly_full);
    let here = "Bytes of small objects stored inline in the metadata until they are packed into a stripe";
    number(registry, "stored_in_metadata_bytes", here, stored.bytes_in_metadata);
}

fn drives(registry: &mut Registry, drives: &[Drive]) {
    let labels = |drive: &Drive| -> Labels {
        vec![("drive", drive.id.clone()), ("label", drive.label.clone()), ("node", drive.node.clone())]
    };
    let each = |of: fn(&Drive) -> u64| drives.iter().map(move |drive| (labels(drive), of(drive)));
    let known =
        |of: fn(&Drive) -> Option<u64>| drives.iter().filter_map(move |d| of(d).map(|value| (labels(d), value)));
    let sound = |drive: &Drive| u64::from(drive.state != DriveState::Lost && drive.problem.is_none());
    numbers(registry, "drive_healthy", "Whether a drive is reachable and accepts writes", each(sound));
    let states = drives.iter().map(|drive| {
        let mut labels = labels(drive);
        labels.push(("state", drive.state.to_string()));
        (labels, 1)
    });
    numbers(registry, "drive_state", "Always 1; the label holds the drive's state", states);
    numbers(registry, "drive_chunks", "Chunks that the metadata references on a drive", each(|drive| drive.chunks));
    numbers(
        registry,
        "drive_chunk_bytes",
        "Bytes of the chunks that the metadata references on a drive",
        each(|drive| drive.bytes),
    );
    numbers(registry, "drive_garbage_bytes", "Bytes awaiting garbage collection", each(|drive| drive.garbage_bytes));
    numbers(registry, "drive_allocated_bytes", "Bytes allocated for chunks", known(|drive| drive.allocated_bytes));
    numbers(
        registry,
        "drive_available_bytes",
        "Bytes available for data, excluding reserves",
        known(|drive| drive.available_bytes),
    );
    totals(registry, "drive_errors", "Failed reads and writes", each(|drive| drive.errors));
}

fn nodes(registry: &mut Registry, nodes: &[Node]) {
    let each = |of: fn(&Node) -> bool| {
        nodes
            .iter()
            .map(move |node| (vec![("node", node.id.clone()), ("zone", node.zone.clone())], u64::from(of(node))))
    };
    numbers(registry, "node_alive", "Whether a node is reachable", each(|node| node.is_alive()));
    numbers(registry, "node_is_voter", "Whether a node is a Raft voter", each(|node| node.is_voter));
    numbers(registry, "node_is_leader", "Whether a node is the Raft leader", each(|node| node.is_leader));
}

fn repair(registry: &mut Registry, status: &ClusterStatus) {
    let repair = &status.repair;
    number(registry, "repair_chunks_planned", "Chunks waiting to be rebuilt", repair.chunks_planned);
    let waiting = "Chunks that cannot be rebuilt because no drive is available";
    number(registry, "repair_chunks_waiting_for_a_drive", waiting, repair.waiting_for_a_drive);
    number(registry, "repair_stripes_planned", "Stripes scheduled for re-encoding", repair.stripes_planned);
    total(registry, "repair_stripes_reencoded", "Stripes re-encoded", repair.stripes_reencoded);
    total(registry, "repair_chunks_rebuilt", "Chunks rebuilt", repair.chunks_rebuilt);
    total(registry, "repair_bytes_rebuilt", "Bytes rebuilt", repair.bytes_rebuilt);
    total(registry, "repair_objects_packed", "Small objects packed into stripes", repair.objects_packed);
    total(
        registry,
        "repair_stripes_compacted",
        "Small or mostly deleted stripes that were compacted",
        repair.stripes_compacted,
    );
    total(registry, "repair_bytes_compacted", "Bytes reclaimed by compaction", repair.bytes_compacted);
    total(registry, "repair_chunks_collected", "Chunks deleted by garbage collection", repair.chunks_collected);
    total(registry, "repair_orphans_marked", "Orphaned chunks marked as garbage", repair.orphans_marked);
    total(registry, "repair_failures", "Repair steps that failed and will be retried", repair.failures);
    number(
        registry,
        "repair_held",
        "Whether declaring drives lost is suspended",
        u64::from(repair.hold_reason.is_some()),
    );
    jobs::register(registry, repair);
}
