//! Days until the certificates of this process expire.

use cairn_core::WallTime;
use prometheus_client::registry::Registry;

use crate::metrics::table::numbers;
use crate::peers::certificates::Ends;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub fn register(registry: &mut Registry, ends: Ends, now: WallTime) {
    let days_left = |expiry_ms: u64| expiry_ms.saturating_sub(now.as_millis()) / DAY_MS;
    let left = [("s3", ends.s3_ms), ("nodes", ends.nodes_ms)]
        .into_iter()
        .filter_map(|(shown_to, end_ms)| Some((vec![("certificate", shown_to.to_owned())], days_left(end_ms?))));
    numbers(registry, "certificate_days_left", "Whole days until a certificate of this process expires", left);
}
