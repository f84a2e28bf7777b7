//! Tests of `client::renewal`.

use std::time::Duration;

use cairn_core::LogIndex;
use cairn_metadata::client::renewal::{LastRenewal, is_due};
use cairn_metadata::client::session::watermarks::Watermarks;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn renewal_is_due_only_on_timeout_or_useful_progress() {
    let published = Watermarks { write_watermark: 4, read_watermark: LogIndex(10) };
    let last = LastRenewal { published, at: Instant::now() };
    let interval_max = Duration::from_secs(10);
    assert!(!is_due(last, published, interval_max, || panic!("garbage must not be scanned")));
    let wrote = Watermarks { write_watermark: 5, ..published };
    assert!(is_due(last, wrote, interval_max, || false));
    let read = Watermarks { read_watermark: LogIndex(11), ..published };
    assert!(!is_due(last, read, interval_max, || false));
    assert!(is_due(last, read, interval_max, || true));
    tokio::time::advance(interval_max).await;
    assert!(is_due(last, published, interval_max, || false));
}
