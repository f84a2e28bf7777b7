//! Days until the certificates of this process expire.

use cairn_core::WallTime;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauges;
use crate::peers::certificates::ExpiryTimes;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub fn register(registry: &mut Registry, expiry: ExpiryTimes, now: WallTime) {
    let days_left = |expiry_ms: u64| expiry_ms.saturating_sub(now.as_millis()) / DAY_MS;
    let left = [("s3", expiry.s3_ms), ("nodes", expiry.nodes_ms)]
        .into_iter()
        .filter_map(|(purpose, end_ms)| Some((vec![("certificate", purpose.to_owned())], days_left(end_ms?))));
    gauges(registry, "certificate_days_left", "Whole days until a certificate of this process expires", left);
}
