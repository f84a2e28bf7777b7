//! Metrics of inbound connections from other nodes.

use cairn_cluster::server::ListenerCounts;
use prometheus_client::registry::Registry;

use crate::metrics::register::counter;

pub fn register(registry: &mut Registry, counts: ListenerCounts) {
    counter(registry, "peer_requests", "Requests received from other nodes", counts.requests);
    counter(
        registry,
        "peer_handshake_failures",
        "Connections that failed authentication or timed out in the handshake",
        counts.failed_handshakes,
    );
    counter(
        registry,
        "peer_protocol_errors",
        "Connections from other nodes that were closed because of a protocol error",
        counts.protocol_errors,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_counters_are_exported_and_documented() {
        let mut registry = Registry::default();
        register(&mut registry, ListenerCounts { requests: 3, failed_handshakes: 2, protocol_errors: 1 });
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let page = include_str!("../../../docs/reference/metrics.md");
        for (name, value) in [("peer_requests", 3), ("peer_handshake_failures", 2), ("peer_protocol_errors", 1)] {
            assert!(text.contains(&format!("{name}_total {value}\n")), "{text}");
            assert!(page.contains(&format!("`cairn_{name}`")), "{name}");
        }
    }
}
