//! Evaluates the node probes: reachability, clock skew, releases and TLS between nodes.

use cairn_admin_api::api::node::{NodeCheck, PeerTls};

/// Larger clock skew is reported. The log tolerates any skew, but S3 rejects signatures that are 15 minutes off.
const CLOCK_SKEW_MS_MAX: i64 = 5_000;

pub fn check(nodes: &[NodeCheck]) -> (Vec<String>, Vec<String>) {
    let (mut problems, mut advice) = (Vec::new(), Vec::new());
    for node in nodes {
        let name = node.name();
        if let Some(problem) = &node.problem {
            problems.push(format!("node {name} is unreachable from the responding node: {problem}"));
        }
        if let Some(problem) = &node.s3_problem {
            problems.push(format!("the S3 endpoint of node {name} is unreachable ({problem}): check the firewall"));
        }
    }
    // Compare with the median, so that one wrong clock does not make the others look wrong.
    let mut ahead: Vec<i64> = nodes.iter().filter_map(|node| node.clock_offset_ms).collect();
    ahead.sort_unstable();
    if let Some(&median) = ahead.get(ahead.len().saturating_sub(1) / 2) {
        for (node, ahead) in nodes.iter().filter_map(|node| Some((node, node.clock_offset_ms? - median))) {
            if ahead.abs() > CLOCK_SKEW_MS_MAX {
                let direction = if ahead > 0 { "ahead of" } else { "behind" };
                problems.push(format!(
                    "the clock of node {} is {} s {direction} the others: synchronize it with NTP (`timedatectl set-ntp true`)",
                    node.name(),
                    ahead.abs() / 1000
                ));
            }
        }
    }
    let mut versions: Vec<&str> = nodes.iter().filter_map(|node| node.version.as_deref()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        advice.push(format!("nodes run different releases ({}): finish the upgrade", versions.join(", ")));
    }
    advice.extend(tls_migration_advice(nodes));
    (problems, advice)
}

/// If only some nodes require TLS between nodes, advises the next step toward requiring it on all.
fn tls_migration_advice(nodes: &[NodeCheck]) -> Option<String> {
    let with_mode = |tls| {
        let names = nodes.iter().filter(|node| node.tls == Some(tls)).map(NodeCheck::name);
        names.collect::<Vec<_>>()
    };
    let (never, mixed, always) = (with_mode(PeerTls::Never), with_mode(PeerTls::Mixed), with_mode(PeerTls::Always));
    if mixed.is_empty() && (always.is_empty() || never.is_empty()) {
        return None;
    }
    Some(if never.is_empty() {
        format!(
            "all nodes use TLS, but plaintext is still accepted by {}: remove `allow_plaintext` from their configuration and restart them",
            mixed.join(", ")
        )
    } else {
        format!("some nodes use TLS between nodes, but not {}: add [node_tls] to their configuration", never.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, clock_offset_ms: i64) -> NodeCheck {
        NodeCheck {
            name: None,
            node: format!("node-{id}"),
            address: Some(format!("10.0.0.{id}:7000")),
            version: Some("1.0".to_owned()),
            clock_offset_ms: Some(clock_offset_ms),
            problem: None,
            s3_problem: None,
            tls: Some(PeerTls::Never),
            certificates: Default::default(),
        }
    }

    #[test]
    fn tls_migration_advice_names_next_step() {
        let with = |tls: [PeerTls; 2]| {
            let nodes = [NodeCheck { tls: Some(tls[0]), ..node(1, 0) }, NodeCheck { tls: Some(tls[1]), ..node(2, 0) }];
            check(&nodes).1.join("")
        };
        use PeerTls::{Always, Mixed, Never};
        assert_eq!((with([Never, Never]), with([Always, Always])), (String::new(), String::new()));
        assert!(with([Mixed, Never]).contains("not 10.0.0.2:7000: add [node_tls]"));
        assert!(with([Mixed, Always]).contains("10.0.0.1:7000: remove `allow_plaintext`"));
    }

    #[test]
    fn healthy_nodes_have_no_findings() {
        assert_eq!(check(&[node(1, 0), node(2, 900), node(3, -1200)]), (vec![], vec![]));
        assert_eq!(check(&[]), (vec![], vec![]));
    }

    #[test]
    fn skewed_clock_is_identified_from_any_node() {
        let hour = 3_600_000;
        let (problems, _) = check(&[node(1, 0), node(2, hour), node(3, 5)]);
        assert!(problems.len() == 1 && problems[0].contains("10.0.0.2:7000 is 3599 s ahead"), "{problems:?}");
        // The same skew, as node 2 measures it against its own wrong clock.
        let (problems, _) = check(&[node(1, -hour), node(2, 0), node(3, -hour)]);
        assert!(problems.len() == 1 && problems[0].contains("10.0.0.2:7000 is 3600 s ahead"), "{problems:?}");
    }

    #[test]
    fn unreachable_endpoints_and_mixed_releases_are_reported() {
        let down =
            NodeCheck { problem: Some("refused".to_owned()), version: None, clock_offset_ms: None, ..node(1, 0) };
        let firewalled =
            NodeCheck { s3_problem: Some("refused".to_owned()), version: Some("0.9".to_owned()), ..node(2, 0) };
        let (problems, advice) = check(&[down, firewalled, node(3, 0)]);
        assert!(
            problems.len() == 2 && problems[0].contains("10.0.0.1:7000") && problems[1].contains("10.0.0.2:7000"),
            "{problems:?}"
        );
        assert!(advice.len() == 1 && advice[0].contains("0.9, 1.0"), "{advice:?}");
    }
}
