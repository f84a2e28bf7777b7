//! Tests of `restore`.

use cairn_core::{LogIndex, WallTime};
use cairn_metadata::restore::{GENERATION_EPOCH, GENERATION_GAP, next_generation};

#[test]
fn generation_is_above_known_indexes_and_unknown_earlier_generations() {
    let day = |days: u64| WallTime(GENERATION_EPOCH.0 + days * 86_400_000);
    let first = next_generation(LogIndex(1000), day(400));
    assert!(next_generation(first, WallTime(0)).0 >= first.0 + GENERATION_GAP, "even with a wrong clock");
    let entries_in_a_day = 86_400 * 10_000;
    assert!(next_generation(LogIndex(1000), day(401)).0 > first.0 + entries_in_a_day);
    assert!(next_generation(LogIndex(0), WallTime(u64::MAX)).0 < 3 << 46, "bucket ids have 48 bits of index");
}
