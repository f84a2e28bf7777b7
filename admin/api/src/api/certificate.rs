//! Certificate expiry, and the warnings that both the status and `cairn doctor` derive from it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use cairn_core::WallTime;

/// A certificate that expires sooner causes a warning. Automatic renewal normally happens before that.
const WARNING_DAYS: u64 = 14;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// When a node's certificates expire, in milliseconds since the Unix epoch; null if there is no certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateExpiry {
    /// The certificate of the S3 endpoint.
    pub s3_ms: Option<u64>,
    /// The certificate for connections between nodes.
    pub nodes_ms: Option<u64>,
}

/// Returns messages about the certificates that have expired, and about those that expire soon.
pub fn check_expiry<'a>(
    nodes: impl IntoIterator<Item = (&'a str, CertificateExpiry)>,
    now: WallTime,
) -> (Vec<String>, Vec<String>) {
    let (mut expired, mut expiring) = (Vec::new(), Vec::new());
    let remedy = "replace its files, which are reloaded within seconds";
    for (node, expiry) in nodes {
        for (expiry_ms, kind, peers) in [(expiry.s3_ms, "S3", "clients"), (expiry.nodes_ms, "peer", "other nodes")] {
            let Some(expiry_ms) = expiry_ms else { continue };
            let certificate = format!("the {kind} certificate of node {node}");
            let days = expiry_ms.saturating_sub(now.as_millis()) / DAY_MS;
            if expiry_ms <= now.as_millis() {
                expired.push(format!("{certificate} has expired, and {peers} reject it: {remedy}"));
            } else if days < WARNING_DAYS {
                expiring.push(format!("{certificate} expires in {days} days: {remedy}"));
            }
        }
    }
    (expired, expiring)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_and_expiring_certificates_are_reported() {
        let now = WallTime(1_000 * DAY_MS);
        let days = |s3: u64, nodes: u64| CertificateExpiry {
            s3_ms: Some(s3 * DAY_MS + 1),
            nodes_ms: Some(nodes * DAY_MS + 1),
        };
        assert_eq!(check_expiry([("a", days(1014, 5000)), ("b", CertificateExpiry::default())], now), (vec![], vec![]));
        let (expired, expiring) = check_expiry([("a", days(1013, 999)), ("b", days(1000, 5000))], now);
        assert!(expired.len() == 1 && expired[0].contains("peer certificate of node a has expired"), "{expired:?}");
        assert!(
            expiring.len() == 2 && expiring[0].contains("S3 certificate of node a expires in 13 days"),
            "{expiring:?}"
        );
        assert!(expiring[1].contains("node b") && expiring[1].contains("in 0 days"), "{expiring:?}");
    }
}
