//! Invariant 39: the records of the audit trail agree with their index and their ledgers.

use std::collections::BTreeMap;

use cairn_state_machine::rows::trail::TrailIndexRow;

use crate::Loaded;
use crate::ledgers::compare;

pub(crate) fn trail_ledgers_match(rows: &Loaded, violations: &mut Vec<String>) {
    let (mut index, mut bytes) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    for (position, record) in &rows.trail {
        let share = record.note.share();
        if record.dropped.is_some() && bytes.contains_key(&share) {
            violations.push(format!("the gap at {position:?} is not the oldest record of {share:?}"));
        }
        let starts = [rows.trail_start.map(|row| row.start), rows.trail_ledgers.get(&share).map(|row| row.start)];
        if starts.into_iter().flatten().any(|start| *position < start) {
            violations.push(format!("the record at {position:?} is before the start of the trail"));
        }
        index.insert((share, *position), TrailIndexRow);
        *bytes.entry(share).or_default() += record.bytes();
    }
    compare(&index, &rows.trail_index, violations);
    compare(&bytes, &rows.trail_ledgers.iter().map(|(share, row)| (*share, row.bytes)).collect(), violations);
}
