//! Checks the rows of history and of the change feed (invariants 23 and 24).

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{BucketId, LogIndex};

use crate::Loaded;
use crate::ledgers::compare;
use cairn_state_machine::rows::history::{PastId, SnapshotRow, is_pin, pin_name};
use cairn_state_machine::rows::job::{JobKind, JobState};
use cairn_state_machine::rows::limit::{HistoryPayers, HistoryUsageRow};

/// Each bucket's history counts the bytes of its past and change rows, its snapshots and its pins.
pub(crate) fn history_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted: BTreeMap<BucketId, [u64; 4]> = rows.histories.keys().map(|id| (*id, [0; 4])).collect();
    for ((bucket, key, _), past) in &rows.past {
        counted.entry(*bucket).or_default()[0] += past.bytes(key);
    }
    for ((bucket, _), change) in &rows.changes {
        counted.entry(*bucket).or_default()[1] += change.bytes();
    }
    for (bucket, _, name) in rows.snapshots.keys() {
        counted.entry(*bucket).or_default()[if is_pin(name) { 3 } else { 2 }] += 1;
    }
    let recorded = rows.histories.iter().map(|(id, it)| (*id, [it.past_bytes, it.change_bytes, it.snapshots, it.pins]));
    compare(&counted, &recorded.collect(), violations);
}

/// The history usage of each account and user equals the size of the rows that are charged to it.
pub(crate) fn history_usage_balances(rows: &Loaded, violations: &mut Vec<String>) {
    let past = rows.past.iter().map(|((_, key, _), past)| (past.payers, past.bytes(key)));
    let changes = rows.changes.values().map(|change| (change.payers, change.bytes()));
    let snapshots = rows.snapshots.values().map(|snapshot| (snapshot.payers, SnapshotRow::BYTES));
    let tokens = rows.commit_tokens.values().map(|token| (token.payers, token.bytes()));
    let mut counted = BTreeMap::<_, HistoryUsageRow>::new();
    for (payers, bytes) in past.chain(changes).chain(snapshots).chain(tokens) {
        for payer in HistoryPayers::ids(payers) {
            counted.entry(payer).or_default().bytes += bytes;
        }
    }
    compare(&counted, &rows.history_usage, violations);
}

/// Each history row belongs to an existing or a deleted bucket. The exception is history that is switched off, whose row remains
/// until its past rows, change rows and consumers are removed.
pub(crate) fn history_has_a_bucket(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, history) in &rows.histories {
        let (bucket, is_deleted) = (rows.buckets.get(id), rows.deleted_buckets.contains_key(id));
        let is_owned = match bucket {
            Some(bucket) => !is_deleted && bucket.filling.is_none(),
            None => is_deleted || history.settings.is_none() && history.feed.is_none() && history.listened.is_none(),
        };
        if !is_owned || history.deleted != is_deleted || history.is_obsolete() {
            violations.push(format!("{id:?} is {bucket:?} (deleted: {is_deleted}), but has {history:?}"));
        }
        if history.settings.is_none() && history.snapshots + history.pins > 0 {
            violations.push(format!("{id:?} has snapshots, but its history is off"));
        }
    }
    for id in rows.deleted_buckets.keys().filter(|id| !rows.histories.contains_key(id)) {
        violations.push(format!("the deleted {id:?} has no history"));
    }
}

/// A bucket that is tracked for a paired site has history. During a round, clients see the bucket as it was when the round began,
/// so that index must not have expired.
pub(crate) fn rounds_keep_their_index(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, bucket) in &rows.buckets {
        let tracked = rows.histories.get(id).and_then(|history| Some((history, history.tracking?)));
        let is_valid = tracked.map_or(bucket.round.is_none(), |(history, tracking)| {
            history.settings.is_some()
                && tracking.round == bucket.round
                && bucket.round.is_none_or(|round| history.horizon <= round)
        });
        if !is_valid {
            violations.push(format!("{id:?} is shown at {:?}, but has {tracked:?}", bucket.round));
        }
    }
}

pub(crate) fn snapshots_have_one_name(rows: &Loaded, violations: &mut Vec<String>) {
    let snapshots: BTreeSet<_> = rows.snapshots.keys().filter(|(_, _, name)| !is_pin(name)).cloned().collect();
    let names = rows.snapshot_names.iter().map(|((bucket, name), row)| (*bucket, row.index, name.clone())).collect();
    violations.extend(snapshots.symmetric_difference(&names).map(|it| format!("{it:?} has only one of its two rows")));
}

/// The pinned indexes are exactly those that the running rewinds and forks need. A bucket is `filling` exactly while its fork
/// runs.
pub(crate) fn jobs_hold_their_pins(rows: &Loaded, violations: &mut Vec<String>) {
    let (mut needed, mut forks) = (BTreeSet::new(), BTreeSet::new());
    for (id, job) in &rows.jobs {
        if !rows.buckets.contains_key(id) {
            violations.push(format!("{id:?} has a job but does not exist"));
        }
        if job.state == JobState::Running {
            needed.extend(job.pins().into_iter().map(|index| (job.source(*id), index, pin_name(*id))));
            forks.extend(matches!(job.kind, JobKind::Fork { .. }).then_some(*id));
        }
    }
    let pins = rows.snapshots.keys().filter(|(_, _, name)| is_pin(name)).cloned().collect();
    violations
        .extend(needed.symmetric_difference(&pins).map(|pin| format!("the pin {pin:?} is missing or has no job")));
    for (id, _) in rows.buckets.iter().filter(|(id, bucket)| bucket.filling.is_some() != forks.contains(id)) {
        violations.push(format!("{id:?} is filling without a running fork, or the reverse"));
    }
}

/// The past and live rows that share a key in a version table are valid during intervals that do not overlap.
pub(crate) fn past_rows_do_not_overlap(rows: &Loaded, violations: &mut Vec<String>) {
    let mut previous = None;
    // Past rows with the same key are adjacent and in time order, so each is compared only with the previous row.
    for ((bucket, key, PastId { older, since }), past) in &rows.past {
        let live = match older {
            None => rows.newest.get(&(*bucket, key.clone())),
            Some(version) => rows.older.get(&(*bucket, key.clone(), *version)).map(|row| &row.0),
        };
        let place = (bucket, key, older);
        let is_valid = *since == past.row.revision()
            && older.is_none_or(|version| version == past.row.version)
            && *since < past.until
            && previous.is_none_or(|(other, until)| other != place || until <= *since)
            && live.is_none_or(|live| past.until <= live.revision());
        if !is_valid {
            violations.push(format!("the past row of {place:?} from {since} to {} is out of order", past.until));
        }
        previous = Some((place, past.until));
    }
}

/// No past row is leaked: its change has yet to expire, a snapshot keeps it, or a sweep will visit it.
pub(crate) fn past_rows_will_expire(rows: &Loaded, violations: &mut Vec<String>) {
    for ((bucket, key, id), past) in &rows.past {
        let Some(history) = rows.histories.get(bucket) else { continue };
        let change = rows.changes.get(&(*bucket, past.until)).filter(|_| past.until > history.expired);
        let (kept, first) = (past.retained_for(), |index: LogIndex| (*bucket, index, String::new()));
        if !change.is_some_and(|change| change.key == *key && change.past.contains(id))
            && rows.snapshots.range(first(kept.start)..).next().is_none_or(|(at, _)| *at >= first(kept.end))
            && history.sweep.is_none()
        {
            violations.push(format!("nothing will release the past row {id:?} of {key:?} in {bucket:?}"));
        }
    }
}

/// Change rows are removed from the oldest on, only after they have expired, and their corrected dates never decrease.
pub(crate) fn changes_are_ordered(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, history) in &rows.histories {
        let changes: Vec<_> = rows.changes.iter().filter(|((bucket, _), _)| bucket == id).collect();
        let is_valid = history.trimmed <= history.expired
            && history.expired.index <= history.horizon
            && changes.first().is_none_or(|((_, position), _)| *position > history.trimmed)
            && changes.is_sorted_by_key(|((_, position), change)| rows.clock.corrected(change.time, position.index));
        if !is_valid {
            violations.push(format!("the changes of {id:?} are out of order, or disagree with {history:?}"));
        }
    }
}
