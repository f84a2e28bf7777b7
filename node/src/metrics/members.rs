//! The replication lag and the snapshot transfer of each Raft member. Only the leader knows and reports them.

use cairn_admin_api::api::raft::{RaftMember, SnapshotTransfer};
use prometheus_client::registry::Registry;

use crate::metrics::register::gauges;

pub fn register(registry: &mut Registry, members: &[RaftMember]) {
    let labels = |member: &RaftMember| vec![("member", member.member.to_string()), ("node", member.node.clone())];
    let behind = members.iter().filter_map(|member| Some((labels(member), member.lag?)));
    gauges(registry, "log_entries_behind", "Log entries that a member is behind the leader", behind);
    let mut snapshots = |name, help, of: fn(SnapshotTransfer) -> u64| {
        gauges(registry, name, help, members.iter().filter_map(|member| Some((labels(member), of(member.snapshot?)))));
    };
    snapshots("snapshot_bytes", "Size of the snapshot that a member is receiving", |it| it.bytes_total);
    snapshots("snapshot_received_bytes", "Bytes of the snapshot that the member has", |it| it.bytes_done);
    snapshots("snapshot_runs", "Runs in the snapshot that a member is receiving", |it| it.runs_total);
    snapshots("snapshot_received_runs", "Runs of the snapshot that the member has verified", |it| it.runs_done);
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;

    use super::*;
    use crate::metrics::certificates;
    use crate::peers::certificates::ExpiryTimes;

    #[test]
    fn member_lag_and_certificate_expiry_are_exported_and_documented() {
        let member = |member, lag| RaftMember {
            member,
            node: format!("node-{member}"),
            matched_index: lag,
            lag,
            snapshot: (member == 3).then_some(SnapshotTransfer { bytes_done: 5, ..SnapshotTransfer::default() }),
            ..RaftMember::default()
        };
        let mut registry = Registry::default();
        register(&mut registry, &[member(1, Some(0)), member(2, Some(70)), member(3, None)]);
        let day = 24 * 60 * 60 * 1000;
        certificates::register(&mut registry, ExpiryTimes { s3_ms: Some(9 * day), nodes_ms: None }, WallTime(2 * day));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(samples.len(), 7, "{text}");
        assert!(samples.contains(&"snapshot_received_bytes{member=\"3\",node=\"node-3\"} 5"), "{text}");
        assert!(samples.contains(&"log_entries_behind{member=\"2\",node=\"node-2\"} 70"), "{text}");
        assert!(samples.contains(&"certificate_days_left{certificate=\"s3\"} 7"), "{text}");
        let page = include_str!("../../../docs/reference/metrics.md");
        assert!(page.contains("`cairn_log_entries_behind`") && page.contains("`cairn_certificate_days_left`"));
    }
}
