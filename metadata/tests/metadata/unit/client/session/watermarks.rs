//! Tests of `client::session::watermarks`.

use cairn_core::LogIndex;
use cairn_metadata::client::session::watermarks::{ViewTracker, WriteTracker};
use cairn_state_machine::rows::quarantine::first_counter_after_renewal;

#[test]
fn outstanding_tickets_hold_the_watermark_back() {
    let mut tracker = WriteTracker::new(LogIndex(10));
    assert_eq!(tracker.watermark(), 1);
    let first = tracker.begin_write();
    tracker.next_counter();
    let second = tracker.begin_write();
    assert_eq!(tracker.watermark(), first);
    tracker.end_write(first);
    assert_eq!(tracker.watermark(), second);
    tracker.end_write(second);
    assert_eq!((tracker.watermark(), tracker.outstanding()), (second + 1, 0));
}

#[test]
fn open_views_hold_the_watermark_back() {
    let mut tracker = ViewTracker::new(LogIndex(10));
    let at = |tracker: &ViewTracker| tracker.watermark(LogIndex(60)).0;
    assert_eq!(at(&tracker), 60);
    [52, 40, 40].into_iter().for_each(|index| tracker.open_view(LogIndex(index)));
    for (closed, watermark) in [(40, 40), (40, 52), (52, 60)] {
        tracker.close_view(LogIndex(closed));
        assert_eq!(at(&tracker), watermark);
    }
    assert_eq!(tracker.outstanding(), 0);
}

#[test]
fn counter_jumps_with_the_first_write_after_a_renewal() {
    let mut tracker = WriteTracker::new(LogIndex(10));
    tracker.renewed(LogIndex(13));
    assert_eq!(tracker.watermark(), 1);
    let floor = |index| first_counter_after_renewal(LogIndex(10), LogIndex(index)).unwrap();
    assert!((floor(13)..floor(14)).contains(&tracker.next_counter()));
}

#[test]
#[should_panic(expected = "below the published watermark")]
fn view_below_published_watermark_panics() {
    let mut tracker = ViewTracker::new(LogIndex(10));
    let published = tracker.watermark(LogIndex(60));
    tracker.commit_to(published);
    tracker.open_view(LogIndex(59));
}
