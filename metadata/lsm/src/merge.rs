//! One step of a merge: moves the smallest keys of adjacent levels into the oldest of them, and writes at most one run.
//!
//! ```text
//! before   newer  [a ....... m][n ....... z]        after   newer          [h ... m][n ....... z]
//!          target [b ... f][g ........ y]                   target [a ... g][i ...... y]
//! ```
//! Runs that are consumed leave the tree, and those that are partly consumed are trimmed. So every step ends with a valid
//! tree, and the next step needs no state to find where to continue.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::LsmError;
use crate::level::{Level, LevelCursor, LevelRun, successor};
use crate::merge_iterator::{MergeIterator, Source};
use crate::run::reader::CacheMode;
use crate::run_set::Merge;
use crate::run_writer::RunWriter;
use crate::store::Shared;
use crate::tree::{Tree, may_contain};

/// A merge step also ends after reading this many full runs' worth of rows. Otherwise a step that drops most of its rows would
/// take very long to fill its output run.
const INPUT_RUNS_MAX: u64 = 4;

/// A run that is smaller than a full one divided by this is rewritten even if it overlaps no other, to combine it with its
/// neighbors.
const SMALL_RUN_DIVISOR: u64 = 4;

/// Returns the new contents of the merged levels, or nothing if the merge is complete.
pub(crate) fn step(
    shared: &Shared,
    tree: &Tree,
    merge: Merge,
    directories: &[PathBuf],
) -> Result<Vec<Arc<Level>>, LsmError> {
    let (newer, rest) = tree.levels.split_at(tree.levels.partition_point(|level| level.id > merge.newest));
    let (inputs, older) = rest.split_at(rest.partition_point(|level| level.id >= merge.oldest));
    let Some((target, upper)) = inputs.split_last() else { return Ok(Vec::new()) };
    let firsts = upper.iter().map(|level| &level.runs[0]).chain(target.runs.iter().filter(|part| part.trimmed));
    let Some(start) = firsts.map(|part| &part.first).min() else { return Ok(Vec::new()) };
    let upper_last = upper.iter().filter_map(|level| level.runs.last()).map(|part| &part.last).max();

    // Keep the target level's runs that end before `start`, and read the next one from its first row. Starting in its middle
    // would split it, and a run can lose rows only at its beginning.
    let mut runs = target.runs[..target.position(start)].to_vec();
    let from = runs.last().map_or_else(Vec::new, |part| successor(&part.last));
    let cursor = |level: &Arc<Level>| LevelCursor::seek_in(level.clone(), &from, CacheMode::Uncached);
    let mut rows =
        MergeIterator::new(inputs.iter().map(|level| cursor(level).map(Source::Level)).collect::<Result<_, _>>()?);

    let run_bytes = shared.options.sizes.run_bytes;
    let can_move = |part: &LevelRun| {
        let name = part.run.name();
        name.file_bytes >= run_bytes / SMALL_RUN_DIVISOR && (name.tombstones == 0 || !older.is_empty())
    };
    let index = newer.last().map_or(tree.index(), |level| level.id);
    let mut writer = RunWriter::new(shared, directories, target.id, index);
    let mut input_bytes = 0;
    while !writer.is_full() && input_bytes < INPUT_RUNS_MAX * run_bytes {
        if let Some(part) = rows.isolated_run() {
            let is_past_upper = upper_last.is_none_or(|last| part.first > *last);
            if is_past_upper || (can_move(part) && !writer.is_empty()) {
                break;
            }
            if can_move(part) {
                let next = successor(&part.last);
                runs.push(part.clone());
                rows.seek(&next)?;
                continue;
            }
        }
        let Some((key, value)) = rows.next_row()? else { break };
        input_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
        if value.is_some() || may_contain(older, &key) {
            writer.add(&key, value.as_ref())?;
        }
    }
    runs.extend(writer.finish()?);

    let mut remaining: Vec<_> = rows.levels().map(LevelCursor::remaining_runs).collect();
    remaining[upper.len()].splice(..0, runs);
    Ok(inputs.iter().zip(remaining).map(|(level, runs)| Level::new(level.id, runs)).collect())
}
