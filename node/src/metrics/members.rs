//! The replication lag of each Raft member. Only the leader knows and reports it.

use cairn_admin_api::api::raft::RaftMember;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauges;

pub fn register(registry: &mut Registry, members: &[RaftMember]) {
    let behind = members.iter().filter_map(|member| {
        let labels = vec![("member", member.member.to_string()), ("node", member.node.clone())];
        Some((labels, member.lag?))
    });
    gauges(registry, "log_entries_behind", "Log entries that a member is behind the leader", behind);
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
            ..RaftMember::default()
        };
        let mut registry = Registry::default();
        register(&mut registry, &[member(1, Some(0)), member(2, Some(70)), member(3, None)]);
        let day = 24 * 60 * 60 * 1000;
        certificates::register(&mut registry, ExpiryTimes { s3_ms: Some(9 * day), nodes_ms: None }, WallTime(2 * day));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(samples.len(), 3, "{text}");
        assert!(samples.contains(&"log_entries_behind{member=\"2\",node=\"node-2\"} 70"), "{text}");
        assert!(samples.contains(&"certificate_days_left{certificate=\"s3\"} 7"), "{text}");
        let page = include_str!("../../../docs/reference/metrics.md");
        assert!(page.contains("`cairn_log_entries_behind`") && page.contains("`cairn_certificate_days_left`"));
    }
}
