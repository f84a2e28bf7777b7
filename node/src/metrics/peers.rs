//! What other nodes ask of this one, and who else knocks at that door.

use cairn_cluster::server::ListenerCounts;
use prometheus_client::registry::Registry;

use crate::metrics::table::total;

/// Has it told.
pub fn register(registry: &mut Registry, counts: ListenerCounts) {
    total(registry, "peer_requests", "Requests of other nodes", counts.requests);
    total(registry, "peer_strangers", "Connections of whoever has not the secret, or was too slow", counts.strangers);
    total(registry, "peer_broken", "Connections of other nodes that were closed for what came", counts.broken);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nodes_ask_is_told_and_documented() {
        let mut registry = Registry::default();
        register(&mut registry, ListenerCounts { requests: 3, strangers: 2, broken: 1 });
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let page = include_str!("../../../docs/operations/metrics.md");
        for (name, value) in [("peer_requests", 3), ("peer_strangers", 2), ("peer_broken", 1)] {
            assert!(text.contains(&format!("{name}_total {value}\n")), "{text}");
            assert!(page.contains(&format!("`cairn_{name}`")), "{name}");
        }
    }
}
