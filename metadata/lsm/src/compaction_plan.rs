//! Size-tiered planning of merges. No I/O.
//!
//! Levels of similar size are merged once there are enough of them, so write amplification is logarithmic in the total
//! size. Only adjacent levels are merged, because newer levels shadow older ones.
//!
//! A large merge takes hours. The levels that are flushed meanwhile are merged among themselves, and those merges go first.

use cairn_core::LogIndex;

use crate::level::Level;
use crate::run_set::{LEVELS_MAX, Merge};

/// Above this many levels, any adjacent levels that fit are merged. The rest of [`LEVELS_MAX`] is left for flushes.
const LEVELS_SOFT_MAX: usize = LEVELS_MAX - 8;

/// All levels are merged once one in this many entries is a tombstone. Tombstones are too small to trigger a merge by size. Of
/// eight entries, one is then a tombstone and one the row that it hides, so at most six are rewritten per tombstone.
const ENTRIES_PER_TOMBSTONE: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionPolicy {
    /// The number of similar adjacent levels that triggers a merge. A lower value trades write amplification for
    /// read amplification.
    pub width_min: usize,
    /// Above this many levels, adjacent ones are merged regardless of size, because a scan reads every level.
    pub levels_max: usize,
    /// A compaction whose inputs are larger than this is neither started nor continued.
    pub input_bytes_max: u64,
    /// Merge all levels at half as many tombstones as usual. For a node that is low on space.
    pub reclaim_space: bool,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        Self { width_min: 4, levels_max: 12, input_bytes_max: u64::MAX, reclaim_space: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LevelSize {
    pub id: LogIndex,
    pub bytes: u64,
    pub entries: u64,
    pub tombstones: u64,
}

impl LevelSize {
    pub fn of(level: &Level) -> Self {
        Self { id: level.id, bytes: level.bytes, entries: level.entries, tombstones: level.tombstones }
    }
}

fn total(levels: &[LevelSize]) -> u64 {
    levels.iter().map(|level| level.bytes).sum()
}

/// Chooses the merge to start or continue, and returns it with the size of its inputs. Both lists are newest first.
pub(crate) fn plan_merge(
    levels: &[LevelSize],
    unfinished: &[Merge],
    policy: &CompactionPolicy,
) -> Option<(Merge, u64)> {
    assert!(policy.width_min >= 2, "a merge has at least two inputs");
    assert!(policy.levels_max >= 1, "some levels remain");
    let (free, rest) = levels.split_at(
        unfinished.first().map_or(levels.len(), |merge| levels.partition_point(|level| level.id > merge.newest)),
    );
    let waiting = rest.iter().filter(|level| !unfinished.iter().any(|merge| merge.includes(level.id))).count();
    if let Some(inputs) = choose(free, waiting + unfinished.len(), policy) {
        return Some((Merge { newest: inputs[0].id, oldest: inputs[inputs.len() - 1].id }, total(inputs)));
    }
    let size = |merge: &Merge| rest.iter().filter(|level| merge.includes(level.id)).map(|level| level.bytes).sum();
    unfinished.iter().map(|merge| (*merge, size(merge))).find(|(_, bytes)| *bytes <= policy.input_bytes_max)
}

/// Chooses a merge among the newest `levels`. `older` is the number of older levels that will remain when the unfinished merges
/// are complete.
fn choose<'a>(levels: &'a [LevelSize], older: usize, policy: &CompactionPolicy) -> Option<&'a [LevelSize]> {
    let fits = |inputs: &[LevelSize]| total(inputs) <= policy.input_bytes_max;
    let (oldest, newer) = levels.split_last()?;
    // Merge everything, to reclaim deleted and overwritten rows, if the newer levels together are as large as the oldest, or if
    // there are many tombstones.
    let is_outgrown = levels.len() >= policy.width_min && total(newer) >= oldest.bytes;
    let (tombstones, entries) =
        levels.iter().fold((0, 0), |sum, level| (sum.0 + level.tombstones, sum.1 + level.entries));
    let tombstones_max = entries / ENTRIES_PER_TOMBSTONE / if policy.reclaim_space { 2 } else { 1 };
    let frees_space = levels.len() >= 2 && tombstones > tombstones_max;
    if older == 0 && (is_outgrown || frees_space) && fits(levels) {
        return Some(levels);
    }
    // Find adjacent levels in which none is larger than the sum of the newer ones.
    for start in 0..levels.len() {
        let mut end = start + 1;
        while levels.get(end).is_some_and(|next| next.bytes <= total(&levels[start..end])) && fits(&levels[start..=end])
        {
            end += 1;
        }
        if end - start >= policy.width_min {
            return Some(&levels[start..end]);
        }
    }
    // A level that is too large to merge with another of the same size does not count against `levels_max`. Otherwise, once there
    // were `levels_max` such levels, every flush would rewrite one of them.
    let full_sized = levels.iter().filter(|level| !fits(&[**level, **level])).count();
    let levels_max = (policy.levels_max + full_sized).min(LEVELS_SOFT_MAX);
    // The `older` levels count against the limit too, but at least `width_min` levels stay allowed here, so that they can collect
    // for a regular merge. Otherwise every flush would cause a rewrite.
    let levels_max = levels_max.saturating_sub(older).max(policy.width_min.min(levels_max));
    // If there are still too many levels, merge the cheapest adjacent ones that bring the count down to `levels_max`, or as near
    // to it as the size limit allows.
    (2..=(levels.len() + 1).saturating_sub(levels_max))
        .rev()
        .find_map(|width| levels.windows(width).filter(|inputs| fits(inputs)).min_by_key(|inputs| total(inputs)))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::prelude::*;

    use super::*;

    /// The id of the level at this position.
    fn id(position: usize) -> LogIndex {
        LogIndex(1000 - position as u64)
    }

    /// The positions of the planned inputs among levels of these sizes, newest first.
    fn planned_with(sizes: &[u64], unfinished: &[Range<usize>], policy: &CompactionPolicy) -> Option<Range<usize>> {
        let level = |(position, &bytes)| LevelSize { id: id(position), bytes, entries: bytes, tombstones: 0 };
        let levels: Vec<_> = sizes.iter().enumerate().map(level).collect();
        let merge = |range: &Range<usize>| Merge { newest: id(range.start), oldest: id(range.end - 1) };
        let (merge, bytes) = plan_merge(&levels, &unfinished.iter().map(merge).collect::<Vec<_>>(), policy)?;
        let inputs = (1000 - merge.newest.0) as usize..(1001 - merge.oldest.0) as usize;
        assert_eq!(bytes, sizes[inputs.clone()].iter().sum::<u64>());
        Some(inputs)
    }

    fn planned(sizes: &[u64]) -> Option<Range<usize>> {
        planned_with(sizes, &[], &CompactionPolicy::default())
    }

    fn limited(input_bytes_max: u64) -> CompactionPolicy {
        CompactionPolicy { input_bytes_max, ..CompactionPolicy::default() }
    }

    #[test]
    fn similar_sizes_are_compacted_and_oldest_when_outgrown() {
        assert_eq!(planned(&[]), None);
        assert_eq!(planned(&[64]), None);
        assert_eq!(planned(&[64, 64, 64]), None);
        assert_eq!(planned(&[64, 64, 64, 64]), Some(0..4));
        assert_eq!(planned(&[64, 64, 64, 900]), None);
        assert_eq!(planned(&[64, 64, 64, 64, 900]), Some(0..4));
        assert_eq!(planned(&[64, 64, 256, 256, 256, 256, 4000]), Some(2..6));
        assert_eq!(planned(&[64, 64, 1000, 1000]), Some(0..4));
    }

    #[test]
    fn excess_levels_are_compacted_where_cheapest() {
        let sizes: Vec<u64> = (0..14).map(|n| 3u64.pow(n)).collect();
        assert_eq!(planned(&sizes), Some(0..3));
    }

    #[test]
    fn oversized_compaction_falls_back_to_smaller_one() {
        let sizes = [10, 10, 10, 10, 1000, 1000];
        assert_eq!(planned(&sizes), Some(0..6));
        assert_eq!(planned_with(&sizes, &[], &limited(1500)), Some(0..4));
        assert_eq!(planned_with(&[1000; 20], &[], &limited(1500)), None);
    }

    #[test]
    fn full_sized_levels_are_rewritten_only_when_the_set_is_nearly_full() {
        let behind_a_flush = |count| [vec![10], vec![1000; count]].concat();
        assert_eq!(planned_with(&behind_a_flush(20), &[], &limited(1500)), None);
        assert_eq!(planned_with(&behind_a_flush(LEVELS_MAX - 1), &[], &limited(1500)), Some(0..2));
    }

    #[test]
    fn unfinished_merges_continue_after_those_of_newer_levels() {
        let (unfinished, policy) = ([4..6, 6..8], CompactionPolicy::default());
        assert_eq!(planned_with(&[10, 10, 10, 10, 1, 90, 1, 9000], &unfinished, &policy), Some(0..4));
        assert_eq!(planned_with(&[10, 10, 10, 40, 1, 90, 1, 9000], &unfinished, &policy), Some(4..6));
        assert_eq!(planned_with(&[10, 10, 10, 40, 1, 90, 1, 9000], &unfinished, &limited(50)), None);
    }

    /// Five billion objects of 190 bytes are 60,000 flushes of 16 MiB.
    #[test]
    fn write_amplification_stays_below_15_for_60000_flushes() {
        let (mut sizes, mut written) = (Vec::new(), 0);
        for flushes in 1..=60_000 {
            sizes.insert(0, 1);
            written += 1;
            while let Some(inputs) = planned(&sizes) {
                let bytes = sizes[inputs.clone()].iter().sum();
                sizes.splice(inputs, [bytes]);
                written += bytes;
            }
            assert!(written <= 15 * flushes, "{written} written for {flushes} flushes");
        }
        println!("write amplification: {:.1}", written as f64 / 60_000.0);
    }

    proptest! {
        #[test]
        fn full_set_shrinks_if_any_adjacent_pair_fits(
            sizes in prop::collection::vec(1u64..5000, LEVELS_MAX),
            input_bytes_max in 1u64..20_000,
        ) {
            let planned = planned_with(&sizes, &[], &limited(input_bytes_max));
            prop_assert_eq!(planned.is_some(), sizes.windows(2).any(|pair| pair[0] + pair[1] <= input_bytes_max));
            prop_assert!(planned.is_none_or(|inputs| sizes[inputs].iter().sum::<u64>() <= input_bytes_max));
        }

        #[test]
        fn compaction_terminates(sizes in prop::collection::vec(1u64..5000, 0..40)) {
            let mut sizes = sizes;
            while let Some(inputs) = planned(&sizes) {
                prop_assert!(inputs.len() >= 2);
                let bytes = sizes[inputs.clone()].iter().sum();
                sizes.splice(inputs, [bytes]);
            }
            prop_assert!(sizes.len() <= CompactionPolicy::default().levels_max);
        }
    }
}
