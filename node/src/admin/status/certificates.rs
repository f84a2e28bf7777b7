//! When certificates end, and who is told in time: `cairn status` and `cairn doctor` of all nodes, Prometheus by each of its own.

use std::fmt::Display;
use std::sync::Arc;

use cairn_cluster::Pool;
use cairn_core::WallTime;
use cairn_gateway::tls::Tls;
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::admin::Outlook;
use crate::admin::status::Node;
use crate::admin::status::probe::Probes;

/// A certificate that ends sooner is worth a line. Who has it renewed by a program has a new one by then.
const DAYS_WARNED: u64 = 14;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// What a process shows of itself.
#[derive(Debug, Clone, Default)]
pub struct Certificates {
    /// To clients.
    pub s3: Option<Arc<Tls>>,
    /// To other nodes: on the way to them.
    pub nodes: Option<Arc<Pool>>,
}

/// When they end, in milliseconds since 1970; none where there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
pub struct Ends {
    /// The one that S3 is served with.
    #[n(0)]
    pub s3_ms: Option<u64>,
    /// The one that other nodes are shown.
    #[n(1)]
    pub nodes_ms: Option<u64>,
}

impl Certificates {
    /// When they end, as they are now: files are replaced while the process runs.
    pub fn ends(&self) -> Ends {
        Ends {
            s3_ms: self.s3.as_ref().and_then(|tls| tls.valid_until()).map(WallTime::as_millis),
            nodes_ms: self.nodes.as_ref().and_then(|pool| pool.valid_until()).map(WallTime::as_millis),
        }
    }
}

/// Whole days until then; 0 from the last one on.
pub fn days_left(end_ms: u64, now: WallTime) -> u64 {
    end_ms.saturating_sub(now.as_millis()) / DAY_MS
}

/// What has ended, and what ends soon, each with what mends it.
pub fn judge<Name: Display>(
    nodes: impl IntoIterator<Item = (Name, Ends)>,
    now: WallTime,
) -> (Vec<String>, Vec<String>) {
    let (mut wrong, mut advice) = (Vec::new(), Vec::new());
    for (node, ends) in nodes {
        let s3 = (ends.s3_ms, format!("the certificate that node {node} serves S3 with"), "clients refuse it");
        let others = (ends.nodes_ms, format!("the certificate that node {node} shows to others"), "they refuse it");
        for (end_ms, which, refused) in [s3, others] {
            let mended = "replace its files, which are taken over within seconds";
            match end_ms {
                Some(end_ms) if end_ms <= now.as_millis() => {
                    wrong.push(format!("{which} has ended, and {refused}: {mended}"));
                }
                Some(end_ms) if days_left(end_ms, now) < DAYS_WARNED => {
                    advice.push(format!("{which} ends in {} days: {mended}", days_left(end_ms, now)));
                }
                _ => {}
            }
        }
    }
    (wrong, advice)
}

/// Advice about the certificates of this node and of those that responded to a probe.
pub fn advise(outlook: Option<&Outlook>, own: Ends, nodes: &[Node], probes: &Probes, now: WallTime) -> Vec<String> {
    let ends = nodes.iter().filter_map(|node| {
        let is_this = outlook.is_none_or(|outlook| outlook.me.node.to_string() == node.id);
        Some((node.name(), if is_this { own } else { probes.get(node)?.as_ref().ok()?.certificates }))
    });
    let (mut said, soon) = judge(ends, now);
    said.extend(soon);
    said
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_named_before_it_ends_and_after() {
        let now = WallTime(1_000 * DAY_MS);
        let ends = |s3: u64, nodes: u64| Ends { s3_ms: Some(s3 * DAY_MS + 1), nodes_ms: Some(nodes * DAY_MS + 1) };
        assert_eq!(judge([("a", ends(1014, 5000)), ("b", Ends::default())], now), (vec![], vec![]));
        let (wrong, advice) = judge([("a", ends(1013, 999)), ("b", ends(1000, 5000))], now);
        assert!(wrong.len() == 1 && wrong[0].contains("node a shows to others has ended"), "{wrong:?}");
        assert!(advice.len() == 2 && advice[0].contains("node a serves S3 with ends in 13 days"), "{advice:?}");
        assert!(advice[1].contains("node b") && advice[1].contains("in 0 days"), "{advice:?}");
    }
}
