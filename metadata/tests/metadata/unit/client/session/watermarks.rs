//! Tests of `client::session::watermarks`.

use cairn_core::LogIndex;
use cairn_metadata::client::session::watermarks::{WatermarkTracker, Watermarks};
use cairn_state_machine::rows::quarantine::first_counter_after_renewal;

#[test]
fn outstanding_tickets_and_views_hold_watermarks_back() {
    let mut tracker = WatermarkTracker::new(LogIndex(10));
    let at = |tracker: &WatermarkTracker| tracker.publishable(LogIndex(60));
    assert_eq!(at(&tracker), Watermarks { write_watermark: 1, read_watermark: LogIndex(60) });
    let first = tracker.begin_write();
    tracker.next_counter();
    let second = tracker.begin_write();
    tracker.open_view(LogIndex(52));
    tracker.open_view(LogIndex(40));
    tracker.open_view(LogIndex(40));
    assert_eq!(at(&tracker), Watermarks { write_watermark: first, read_watermark: LogIndex(40) });
    tracker.end_write(first);
    tracker.close_view(LogIndex(40));
    assert_eq!(at(&tracker), Watermarks { write_watermark: second, read_watermark: LogIndex(40) });
    tracker.close_view(LogIndex(40));
    tracker.close_view(LogIndex(52));
    tracker.end_write(second);
    assert_eq!(at(&tracker), Watermarks { write_watermark: second + 1, read_watermark: LogIndex(60) });
    assert_eq!(tracker.outstanding(), (0, 0));
}

#[test]
fn counter_jumps_with_the_first_write_after_a_renewal() {
    let mut tracker = WatermarkTracker::new(LogIndex(10));
    tracker.renewed(LogIndex(13));
    assert_eq!(tracker.publishable(LogIndex(60)).write_watermark, 1);
    let floor = |index| first_counter_after_renewal(LogIndex(10), LogIndex(index)).unwrap();
    assert!((floor(13)..floor(14)).contains(&tracker.next_counter()));
}

#[test]
#[should_panic(expected = "below the published watermark")]
fn view_below_published_watermark_panics() {
    let mut tracker = WatermarkTracker::new(LogIndex(10));
    let published = tracker.publishable(LogIndex(60));
    tracker.commit_to(published);
    tracker.open_view(LogIndex(59));
}
