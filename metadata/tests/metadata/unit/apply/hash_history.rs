//! Tests of `apply::hash_history`.

use cairn_core::LogIndex;
use cairn_metadata::apply::hash_history::{HashHistory, HashSample, SAMPLE_INTERVAL, SAMPLES_MAX};

#[test]
fn members_are_compared_at_common_samples() {
    let (mut ahead, mut behind, mut diverged) =
        (HashHistory::default(), HashHistory::default(), HashHistory::default());
    assert_eq!(ahead.newest(), None);
    let entries = SAMPLE_INTERVAL * (SAMPLES_MAX as u64 + 2);
    for index in 1..=entries {
        ahead.record(LogIndex(index), [7; 32]);
    }
    for index in 1..entries - SAMPLE_INTERVAL {
        behind.record(LogIndex(index), [7; 32]);
        diverged.record(LogIndex(index), [8; 32]);
    }
    assert_eq!(ahead.matches(&behind.newest().unwrap()), Some(true));
    assert_eq!(ahead.matches(&diverged.newest().unwrap()), Some(false));
    assert_eq!(behind.matches(&ahead.newest().unwrap()), None, "the lagging member has no such sample");
    assert_eq!(ahead.samples.len(), SAMPLES_MAX);
    let first = HashSample { index: LogIndex(SAMPLE_INTERVAL), effects: [7; 32].into() };
    assert_eq!(ahead.matches(&first), None, "forgotten");
}
