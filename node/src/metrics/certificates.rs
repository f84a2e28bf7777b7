//! Days until the certificates of this process expire.

use cairn_core::WallTime;
use prometheus_client::registry::Registry;

use crate::admin::status::certificates::{Ends, days_left};
use crate::metrics::table::numbers;

pub fn register(registry: &mut Registry, ends: Ends, now: WallTime) {
    let left = [("s3", ends.s3_ms), ("nodes", ends.nodes_ms)]
        .into_iter()
        .filter_map(|(shown_to, end_ms)| Some((vec![("certificate", shown_to.to_owned())], days_left(end_ms?, now))));
    numbers(registry, "certificate_days_left", "Whole days until a certificate of this process expires", left);
}
