//! Size-tiered compaction planning. No I/O.
//!
//! Runs of similar size are compacted once there are enough of them, so write amplification is logarithmic in the total
//! size. Only adjacent runs are compacted, because newer runs shadow older ones. Tombstones can be dropped only when
//! the oldest run is included.
//!
//! If the preferred compaction exceeds the size limits, a smaller one is planned instead.

use cairn_core::LogIndex;

use crate::run::format::FOOTER_BYTES_MAX;
use crate::run_set::{RUNS_MAX, RunId, RunRef, RunSet};

/// Above this many runs, any adjacent runs that fit are compacted. The rest of [`RUNS_MAX`] is left for flushes.
const RUNS_SOFT_MAX: usize = RUNS_MAX - 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionPolicy {
    /// The number of similar adjacent runs that triggers a compaction. A lower value trades write amplification for
    /// read amplification.
    pub width_min: usize,
    /// Above this many runs, adjacent ones are compacted regardless of size, because a scan reads every run.
    pub runs_max: usize,
    pub input_bytes_max: u64,
    /// The maximum estimated size of the output's footer.
    pub footer_bytes_max: u64,
    /// Also compact all runs once a sixteenth of the entries are tombstones. For a node that is low on space: deleted
    /// rows would otherwise keep their space until the newer runs are as large as the oldest, which cannot happen while
    /// writes are rejected.
    pub reclaim_space: bool,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        // The footer is an estimate: interleaving runs can lengthen the separators in the block index.
        Self {
            width_min: 4,
            runs_max: 12,
            input_bytes_max: u64::MAX,
            footer_bytes_max: FOOTER_BYTES_MAX / 8 * 7,
            reclaim_space: false,
        }
    }
}

/// A description of a compaction, which [`check`] can validate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionPlan {
    /// Adjacent runs, newest first.
    pub inputs: Vec<RunId>,
    /// The output covers the log indexes in `(after, index]`.
    pub after: LogIndex,
    pub index: LogIndex,
    pub drops_tombstones: bool,
    /// Also an upper bound on the size of each output copy.
    pub input_bytes: u64,
    pub input_entries: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPlan {
    #[error("the plan's runs are not adjacent in the run set")]
    NotAdjacent,
    #[error("the plan has fewer than two runs")]
    TooFew,
    #[error("the plan drops tombstones but does not include the oldest run")]
    TombstonesNeeded,
    #[error("the plan's totals do not match its runs")]
    WrongTotals,
}

fn describe(runs: &[RunRef], start: usize, width: usize) -> CompactionPlan {
    let inputs = &runs[start..start + width];
    CompactionPlan {
        inputs: inputs.iter().map(|run| run.id).collect(),
        after: inputs[width - 1].after,
        index: inputs[0].index,
        drops_tombstones: start + width == runs.len(),
        input_bytes: inputs.iter().map(|run| run.file_bytes).sum(),
        input_entries: inputs.iter().map(|run| run.entries).sum(),
    }
}

/// Plans the next compaction, if one is due. `footer_bytes` estimates the output's footer for the given inputs.
pub fn plan(
    set: &RunSet,
    policy: &CompactionPolicy,
    footer_bytes: impl Fn(&[RunRef]) -> u64,
) -> Option<CompactionPlan> {
    assert!(policy.width_min >= 2, "a compaction has at least two inputs");
    assert!(policy.runs_max >= 1, "some runs remain");
    let runs = set.runs();
    let bytes = |run: &RunRef| run.file_bytes;
    let total = |inputs: &[RunRef]| inputs.iter().map(bytes).sum::<u64>();
    let fits =
        |inputs: &[RunRef]| total(inputs) <= policy.input_bytes_max && footer_bytes(inputs) <= policy.footer_bytes_max;
    // The newer runs have outgrown the oldest: compact everything to reclaim deleted and overwritten rows.
    let newer: u64 = runs.iter().rev().skip(1).map(bytes).sum();
    if runs.len() >= policy.width_min && runs.last().is_some_and(|oldest| newer >= oldest.file_bytes) && fits(runs) {
        return Some(describe(runs, 0, runs.len()));
    }
    let (tombstones, entries) = runs.iter().fold((0, 0), |sum, run| (sum.0 + run.tombstones, sum.1 + run.entries));
    if policy.reclaim_space && runs.len() >= 2 && tombstones > entries / 16 && fits(runs) {
        return Some(describe(runs, 0, runs.len()));
    }
    // Find adjacent runs in which none is larger than the sum of the newer ones.
    for start in 0..runs.len() {
        let mut sum = bytes(&runs[start]);
        let mut width = 1;
        while let Some(next) = runs.get(start + width).filter(|next| next.file_bytes <= sum)
            && fits(&runs[start..=start + width])
        {
            sum += bytes(next);
            width += 1;
        }
        if width >= policy.width_min {
            return Some(describe(runs, start, width));
        }
    }
    // A run that is too large to compact with one of its own size does not count against `runs_max`. Otherwise, once
    // there are that many of them, every flush would rewrite one.
    let full_sized = runs.iter().filter(|run| !fits(&[**run, **run])).count();
    let runs_max = (policy.runs_max + full_sized).min(RUNS_SOFT_MAX);
    // Still too many runs: choose the cheapest adjacent ones that reduce the count within the limits.
    (2..=(runs.len() + 1).saturating_sub(runs_max)).rev().find_map(|width| {
        let fitting = runs.windows(width).enumerate().filter(|(_, inputs)| fits(inputs));
        fitting.min_by_key(|(_, inputs)| total(inputs)).map(|(start, _)| describe(runs, start, width))
    })
}

/// Validates a plan against the current run set before it is executed.
pub fn check(plan: &CompactionPlan, set: &RunSet) -> Result<(), InvalidPlan> {
    let runs = set.runs();
    let (Some(newest), width) = (plan.inputs.first(), plan.inputs.len()) else { return Err(InvalidPlan::TooFew) };
    if width < 2 {
        return Err(InvalidPlan::TooFew);
    }
    let start = runs.iter().position(|run| run.id == *newest).ok_or(InvalidPlan::NotAdjacent)?;
    let named = runs.get(start..start + width).ok_or(InvalidPlan::NotAdjacent)?;
    if named.iter().zip(&plan.inputs).any(|(run, id)| run.id != *id) {
        return Err(InvalidPlan::NotAdjacent);
    }
    if plan.drops_tombstones && start + width != runs.len() {
        return Err(InvalidPlan::TombstonesNeeded);
    }
    let expected = CompactionPlan { drops_tombstones: plan.drops_tombstones, ..describe(runs, start, width) };
    if *plan == expected { Ok(()) } else { Err(InvalidPlan::WrongTotals) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::run::format::RunHash;

    /// Runs of these sizes, newest first.
    fn set(sizes: &[u64]) -> RunSet {
        let count = sizes.len() as u64;
        let run = |(place, &file_bytes): (usize, &u64)| RunRef {
            id: RunId(100 + place as u64),
            after: LogIndex(count - place as u64 - 1),
            index: LogIndex(count - place as u64),
            file_bytes,
            entries: file_bytes,
            tombstones: 0,
            hash: RunHash([0; 32]),
        };
        RunSet::new(LogIndex(count), sizes.iter().enumerate().map(run).collect()).unwrap()
    }

    /// Plans with footers that are a tenth of their runs.
    fn plan(set: &RunSet, policy: &CompactionPolicy) -> Option<CompactionPlan> {
        super::plan(set, policy, |inputs| inputs.iter().map(|run| run.file_bytes).sum::<u64>() / 10)
    }

    fn planned_inputs(sizes: &[u64]) -> Option<(Vec<u64>, bool)> {
        planned_inputs_with(sizes, &CompactionPolicy::default())
    }

    fn planned_inputs_with(sizes: &[u64], policy: &CompactionPolicy) -> Option<(Vec<u64>, bool)> {
        let plan = plan(&set(sizes), policy)?;
        Some((plan.inputs.iter().map(|id| id.0 - 100).collect(), plan.drops_tombstones))
    }

    #[test]
    fn similar_sizes_are_compacted_and_oldest_when_outgrown() {
        assert_eq!(planned_inputs(&[]), None);
        assert_eq!(planned_inputs(&[64]), None);
        assert_eq!(planned_inputs(&[64, 64, 64]), None);
        assert_eq!(planned_inputs(&[64, 64, 64, 64]), Some((vec![0, 1, 2, 3], true)));
        assert_eq!(planned_inputs(&[64, 64, 64, 900]), None);
        assert_eq!(planned_inputs(&[64, 64, 64, 64, 900]), Some((vec![0, 1, 2, 3], false)));
        assert_eq!(planned_inputs(&[64, 64, 256, 256, 256, 256, 4000]), Some((vec![2, 3, 4, 5], false)));
        assert_eq!(planned_inputs(&[64, 64, 1000, 1000]), Some((vec![0, 1, 2, 3], true)));
    }

    #[test]
    fn excess_runs_are_compacted_where_cheapest() {
        let sizes: Vec<u64> = (0..14).map(|n| 3u64.pow(n)).collect();
        assert_eq!(planned_inputs(&sizes), Some((vec![0, 1, 2], false)));
    }

    #[test]
    fn oversized_compaction_falls_back_to_smaller_one() {
        let sizes = [10, 10, 10, 10, 1000, 1000];
        assert_eq!(planned_inputs(&sizes), Some((vec![0, 1, 2, 3, 4, 5], true)));
        let by_input = CompactionPolicy { input_bytes_max: 1500, ..CompactionPolicy::default() };
        let by_footer = CompactionPolicy { footer_bytes_max: 150, ..CompactionPolicy::default() };
        for policy in [by_input, by_footer] {
            assert_eq!(planned_inputs_with(&sizes, &policy), Some((vec![0, 1, 2, 3], false)));
            assert_eq!(planned_inputs_with(&[1000; 20], &policy), None);
        }
    }

    #[test]
    fn full_sized_runs_are_rewritten_only_when_the_set_is_nearly_full() {
        let policy = CompactionPolicy { input_bytes_max: 1500, ..CompactionPolicy::default() };
        let behind_a_flush = |count| [vec![10], vec![1000; count]].concat();
        assert_eq!(planned_inputs_with(&behind_a_flush(20), &policy), None);
        assert_eq!(planned_inputs_with(&behind_a_flush(RUNS_MAX - 1), &policy), Some((vec![0, 1], false)));
    }

    #[test]
    fn plan_is_validated_against_run_set() {
        let all = set(&[64, 64, 64, 64, 900]);
        let good = plan(&all, &CompactionPolicy::default()).unwrap();
        assert_eq!(check(&good, &all), Ok(()));
        let check_modified = |modify: &dyn Fn(&mut CompactionPlan)| {
            let mut plan = good.clone();
            modify(&mut plan);
            check(&plan, &all)
        };
        assert_eq!(check_modified(&|plan| plan.drops_tombstones = true), Err(InvalidPlan::TombstonesNeeded));
        assert_eq!(check_modified(&|plan| plan.inputs.swap(1, 2)), Err(InvalidPlan::NotAdjacent));
        assert_eq!(check_modified(&|plan| plan.inputs.truncate(1)), Err(InvalidPlan::TooFew));
        assert_eq!(check_modified(&|plan| plan.inputs.clear()), Err(InvalidPlan::TooFew));
        assert_eq!(check_modified(&|plan| plan.input_entries += 1), Err(InvalidPlan::WrongTotals));
        assert_eq!(check(&good, &set(&[64])), Err(InvalidPlan::NotAdjacent));
    }

    proptest! {
        #[test]
        fn full_set_shrinks_if_any_adjacent_pair_fits(
            sizes in prop::collection::vec(1u64..5000, RUNS_MAX),
            input_bytes_max in 1u64..20_000,
        ) {
            let planned = plan(&set(&sizes), &CompactionPolicy { input_bytes_max, ..CompactionPolicy::default() });
            prop_assert_eq!(planned.is_some(), sizes.windows(2).any(|pair| pair[0] + pair[1] <= input_bytes_max));
            prop_assert!(planned.is_none_or(|planned| planned.input_bytes <= input_bytes_max));
        }

        #[test]
        fn plans_are_valid_and_compaction_terminates(sizes in prop::collection::vec(1u64..5000, 0..40)) {
            let mut sizes = sizes;
            let policy = CompactionPolicy::default();
            while let Some(plan) = plan(&set(&sizes), &policy) {
                prop_assert_eq!(check(&plan, &set(&sizes)), Ok(()));
                let start = (plan.inputs[0].0 - 100) as usize;
                let width = plan.inputs.len();
                prop_assert_eq!(plan.drops_tombstones, start + width == sizes.len());
                sizes.splice(start..start + width, [plan.input_bytes]);
            }
            prop_assert!(sizes.len() <= policy.runs_max);
        }
    }
}
