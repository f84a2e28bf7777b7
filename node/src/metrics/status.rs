//! The cluster status as metrics: redundancy of data and metadata, usage, drives, nodes and repair.

use std::collections::BTreeMap;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::problem::Problem;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{Protection, SafetyLevel, Verdict};
use prometheus_client::registry::Registry;

use crate::metrics::degraded;
use crate::metrics::jobs;
use crate::metrics::register::{Labels, counter, counters, gauge, gauges};

pub fn register(registry: &mut Registry, status: &ClusterStatus) {
    let version = vec![("version", status.version.clone())];
    gauges(registry, "build", "Always 1; the label holds the version", [(version, 1)]);
    problems(registry, status.problems());
    verdict(registry, &status.verdict());
    data(registry, status);
    degraded::register(registry, status);
    metadata(registry, status);
    usage(registry, status);
    drives(registry, &status.drives);
    crate::metrics::capacity::register(registry, status);
    nodes(registry, &status.nodes);
    repair(registry, status);
    if let Some(pair) = &status.standby {
        gauges(
            registry,
            "site_role",
            "Always 1; the label holds the role in a pair of sites",
            [(vec![("role", pair.role.to_string())], 1)],
        );
        gauge(registry, "standby_lag_seconds", "Age of the state that the standby has completely", pair.lag_seconds);
        gauge(
            registry,
            "standby_unsent_snapshots",
            "Snapshots of writes that the other site never received",
            pair.unsent.len() as u64,
        );
    }
    let failing = status.alerts.iter().filter(|alert| alert.error.is_some()).count();
    gauge(registry, "alerts_failing", "Alerts whose receiver this node could not reach", failing as u64);
}

pub fn problems(registry: &mut Registry, problems: Vec<Problem>) {
    let mut counts = BTreeMap::<Labels, u64>::new();
    for problem in problems {
        *counts.entry(vec![("name", problem.name), ("severity", problem.severity.to_string())]).or_default() += 1;
    }
    gauges(registry, "problems", "The problems that the status lists", counts);
}

/// `status` is `None` if it is not available.
pub fn needs_attention(registry: &mut Registry, status: Option<&ClusterStatus>) {
    let help = "Whether a problem is a warning or critical, or the status is not available";
    gauge(registry, "needs_attention", help, u64::from(status.is_none_or(|it| it.verdict().needs_attention)));
}

fn verdict(registry: &mut Registry, verdict: &Verdict) {
    let levels = SafetyLevel::ALL.map(|level| (vec![("level", level.to_string())], u64::from(level == verdict.level)));
    gauges(registry, "safety_level", "1 for the level of the verdict on safety, and 0 for the others", levels);
    let help = "Whether every stripe has the full redundancy of its profile";
    gauge(registry, "fully_redundant", help, u64::from(verdict.level.is_healthy()));
    let help = "Number of reasons why the cluster is not fully redundant";
    gauge(registry, "redundancy_problems", help, verdict.problems().len() as u64);
    let has_lapsed = |protection| u64::from(verdict.lapses.iter().any(|lapse| lapse.protection == protection));
    let lapses =
        Protection::ALL.map(|protection| (vec![("protection", protection.to_string())], has_lapsed(protection)));
    gauges(registry, "protection_lapsed", "Whether a protection has passed its threshold", lapses);
    let Verdict { data, metadata, .. } = verdict;
    for (name, help, margin) in [
        ("data_survives_drives", "Further drives that may be lost without losing data", data.spare_drives()),
        ("data_survives_nodes", "Further nodes that may be lost without losing data", data.nodes),
        ("data_survives_zones", "Further zones that may be lost without losing data", data.zones),
        (
            "metadata_survives_drives",
            "Further drives that may be lost without losing metadata",
            metadata.spare_drives(),
        ),
        ("metadata_survives_nodes", "Further nodes that may be lost without losing quorum", metadata.nodes),
    ] {
        if let Some(margin) = margin {
            gauge(registry, name, help, u64::from(margin));
        }
    }
}

fn data(registry: &mut Registry, status: &ClusterStatus) {
    let data = &status.data;
    let nines = status.durability.map(|durability| (Labels::new(), u64::from(durability.nines)));
    gauges(registry, "durability_nines", "Estimated annual durability against independent drive failures", nines);
    let heals = status.durability.map(|durability| (Labels::new(), u64::from(durability.healing.is_automatic())));
    gauges(registry, "healing_automatic", "Whether the next drive failure is repaired without an operator", heals);
    gauge(registry, "stripes", "Total number of stripes", data.stripes);
    let by_margin = data.stripes_by_margin.iter();
    let by_margin = by_margin.map(|(margin, &stripes)| (vec![("margin", margin.to_string())], stripes));
    gauges(registry, "stripes_by_margin", "Stripes by the number of further drive losses that they survive", by_margin);
    gauge(
        registry,
        "stripes_degraded",
        "Stripes with less redundancy than their profile requires",
        data.stripes_degraded,
    );
    gauge(registry, "stripes_in_backup", "Stripes whose data is only in the external backup", data.stripes_in_backup);
    gauge(registry, "stripes_lost", "Stripes that are permanently unreadable", data.stripes_lost);
    let unreachable = "Stripes that are unreadable because drives are unreachable";
    gauge(registry, "stripes_unreachable", unreachable, data.stripes_unreachable);
    gauge(
        registry,
        "stripes_narrow",
        "Stripes that are narrower or wider than their profile, with at least its parity",
        data.stripes_narrow,
    );
    gauge(registry, "stripes_to_reencode", "Stripes waiting to be re-encoded", data.stripes_to_reencode);
    let needing = "Stripes that cannot be repaired until a drive or space is added";
    gauge(registry, "stripes_needing_a_drive", needing, data.stripes_needing_a_drive);
    gauge(registry, "chunks_missing", "Missing chunks", data.chunks_missing);
    gauge(registry, "chunks_unreachable", "Chunks on unreachable drives", data.chunks_unreachable);
}

fn metadata(registry: &mut Registry, status: &ClusterStatus) {
    let metadata = &status.metadata;
    gauge(registry, "voters", "Raft voters", metadata.voters as u64);
    gauge(registry, "voters_target", "Target number of Raft voters", metadata.voters_target as u64);
    gauge(registry, "leader_known", "Whether a Raft leader is known", u64::from(metadata.leader.is_some()));
    let leader = status.nodes.iter().find(|node| metadata.leader.as_ref() == Some(&node.id));
    let is_outside = leader.zip(metadata.leader_zone.as_ref()).is_some_and(|(leader, zone)| leader.zone != *zone);
    gauge(
        registry,
        "leader_outside_zone",
        "Whether the Raft leader is outside its preferred zone",
        u64::from(is_outside),
    );
    gauge(registry, "log_copies", "Drives that each log entry is synced to", u64::from(metadata.copies));
    gauge(registry, "log_drives", "Drives that the log may use", metadata.log_drives.len() as u64);
    gauge(
        registry,
        "log_drives_excluded",
        "Drives that the log has stopped using because of errors",
        metadata.excluded_drives.len() as u64,
    );
    gauge(
        registry,
        "log_parts_under_replicated",
        "Parts of the log with too few copies",
        metadata.under_replicated_parts,
    );
    gauge(registry, "log_applied_index", "Index of the last applied log entry", metadata.applied_index);
    gauge(registry, "log_checkpoint_index", "Log index of the last checkpoint", metadata.checkpoint_index);
}

fn usage(registry: &mut Registry, status: &ClusterStatus) {
    let usage = &status.stored;
    gauge(registry, "buckets", "Buckets", usage.buckets);
    gauge(registry, "objects", "Objects, without delete markers", usage.objects);
    gauge(registry, "versions", "Object versions, including delete markers", usage.versions);
    gauge(registry, "stored_bytes", "Total size of all object versions", usage.bytes);
    gauge(registry, "compressed_bytes", "Size of all compressed data before compression", usage.compressed_bytes);
    gauge(registry, "compression_saved_bytes", "How much of that compression saves", usage.compression_saved_bytes);
    gauge(registry, "quarantine_chunks", "Chunks kept after a suspected rollback", status.quarantine.chunks);
    gauge(registry, "quarantine_bytes", "The size of the quarantined chunks", status.quarantine.bytes);
    let help = "1 from a disaster recovery until it is finished; no space is freed meanwhile";
    gauge(registry, "recovery_unfinished", help, u64::from(status.unfinished_recovery().is_some()));
    gauge(registry, "bucket_quotas", "Buckets that have a quota", usage.quotas);
    gauge(registry, "bucket_quotas_nearly_full", "Buckets at 90% of their quota or more", usage.quotas_nearly_full);
    gauge(registry, "history_bytes", "Space that the history of all buckets holds", usage.history_bytes);
    let help = "Buckets that refuse writes because their history has reached its limit";
    gauge(registry, "history_limits_reached", help, usage.history_limits_reached);
    gauge(registry, "history_jobs", "Running rewinds and forks", usage.history_jobs);
    let help = "Bytes of small objects stored inline in the metadata until they are moved into a stripe";
    gauge(registry, "stored_in_metadata_bytes", help, usage.bytes_in_metadata);
}

fn drives(registry: &mut Registry, drives: &[Drive]) {
    let labels = |drive: &Drive| -> Labels {
        vec![("drive", drive.id.clone()), ("label", drive.label.clone()), ("node", drive.node.clone())]
    };
    let each = |of: fn(&Drive) -> u64| drives.iter().map(move |drive| (labels(drive), of(drive)));
    let known =
        |of: fn(&Drive) -> Option<u64>| drives.iter().filter_map(move |d| of(d).map(|value| (labels(d), value)));
    let healthy = |drive: &Drive| u64::from(drive.state != DriveState::Lost && drive.problem.is_none());
    gauges(registry, "drive_healthy", "Whether a drive is reachable and accepts writes", each(healthy));
    let states = drives.iter().map(|drive| {
        let mut labels = labels(drive);
        labels.push(("state", drive.state.to_string()));
        (labels, 1)
    });
    gauges(registry, "drive_state", "Always 1; the label holds the drive's state", states);
    gauges(registry, "drive_chunks", "Chunks that the metadata references on a drive", each(|drive| drive.chunks));
    gauges(
        registry,
        "drive_chunk_bytes",
        "Bytes of the chunks that the metadata references on a drive",
        each(|drive| drive.bytes),
    );
    gauges(registry, "drive_garbage_bytes", "Bytes awaiting garbage collection", each(|drive| drive.garbage_bytes));
    gauges(registry, "drive_allocated_bytes", "Bytes allocated for chunks", known(|drive| drive.allocated_bytes));
    gauges(
        registry,
        "drive_available_bytes",
        "Bytes available for data, excluding reserves",
        known(|drive| drive.available_bytes),
    );
    counters(registry, "drive_errors", "Failed reads and writes", each(|drive| drive.errors));
    counters(registry, "drive_checksum_errors", "Failed verifications", each(Drive::checksum_errors));
}

fn nodes(registry: &mut Registry, nodes: &[Node]) {
    let each = |of: fn(&Node) -> bool| {
        nodes
            .iter()
            .map(move |node| (vec![("node", node.id.clone()), ("zone", node.zone.clone())], u64::from(of(node))))
    };
    gauges(registry, "node_alive", "Whether a node is reachable", each(|node| node.is_alive()));
    gauges(registry, "node_is_voter", "Whether a node is a Raft voter", each(|node| node.is_voter));
    gauges(registry, "node_is_leader", "Whether a node is the Raft leader", each(|node| node.is_leader));
}

fn repair(registry: &mut Registry, status: &ClusterStatus) {
    let repair = &status.repair;
    gauge(registry, "repair_chunks_planned", "Chunks waiting to be rebuilt", repair.chunks_planned);
    let waiting = "Chunks that cannot be rebuilt because no drive is available";
    gauge(registry, "repair_chunks_waiting_for_a_drive", waiting, repair.waiting_for_a_drive);
    gauge(registry, "repair_stripes_planned", "Stripes scheduled for re-encoding", repair.stripes_planned);
    counter(registry, "repair_stripes_reencoded", "Stripes re-encoded", repair.stripes_reencoded);
    counter(registry, "repair_chunks_rebuilt", "Chunks rebuilt", repair.chunks_rebuilt);
    counter(registry, "repair_bytes_rebuilt", "Bytes rebuilt", repair.bytes_rebuilt);
    counter(registry, "repair_objects_packed", "Small objects moved into stripes", repair.objects_packed);
    counter(
        registry,
        "repair_stripes_compacted",
        "Small or mostly deleted stripes that were compacted",
        repair.stripes_compacted,
    );
    counter(registry, "repair_bytes_compacted", "Bytes reclaimed by compaction", repair.bytes_compacted);
    counter(registry, "repair_chunks_collected", "Chunks deleted by garbage collection", repair.chunks_collected);
    counter(registry, "repair_orphans_marked", "Orphaned chunks marked as garbage", repair.orphans_marked);
    counter(registry, "repair_failures", "Repair steps that failed and will be retried", repair.failures);
    gauge(
        registry,
        "repair_held",
        "Whether declaring drives lost is suspended",
        u64::from(repair.hold_reason.is_some()),
    );
    jobs::register(registry, repair);
}
