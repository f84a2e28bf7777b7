//! Checks targets, consumers and their failures (invariant 26).

use std::collections::{BTreeMap, BTreeSet};

use crate::Loaded;
use crate::ledgers::compare;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::consumer::{FAILURES_MAX, FailureRow, ReplicaUpload};
use cairn_state_machine::rows::replica_marker::PENDING_TOKENS_MAX;
use cairn_state_machine::rows::target::TargetKind;

/// Each target counts its consumers and migrations, and each consumer its failures.
pub(crate) fn consumer_ledgers_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut users: BTreeMap<_, _> = rows.targets.keys().map(|name| (name, 0)).collect();
    let migrations = rows.migrations.values().filter(|it| !it.state.has_ended()).map(|it| &it.settings.target);
    for name in rows.consumers.keys().map(|(_, name)| name).chain(migrations) {
        *users.entry(name).or_default() += 1;
    }
    compare(&users, &rows.targets.iter().map(|(name, row)| (name, row.users)).collect(), violations);
    let mut failures: BTreeMap<_, _> = rows.consumers.keys().map(|id| (id.clone(), 0)).collect();
    for (id @ (bucket, target, _), row) in &rows.failures {
        let count = failures.entry((*bucket, target.clone())).or_default();
        *count += 1;
        if *id != FailureRow::id(*bucket, target, &row.key) || *count > FAILURES_MAX {
            violations.push(format!("the failure {id:?} is misplaced or exceeds the limit"));
        }
    }
    compare(&failures, &rows.consumers.iter().map(|(id, row)| (id.clone(), row.failures)).collect(), violations);
}

/// A bucket has an open consumer for exactly the targets that its rules name, and each is of the right kind.
pub(crate) fn consumers_match_configurations(rows: &Loaded, violations: &mut Vec<String>) {
    let mut named = BTreeSet::new();
    for ((bucket, _), row) in &rows.bucket_configs {
        match &row.config {
            BucketConfig::Notification(rules) => named.extend(rules.iter().map(|it| (*bucket, &it.target, false))),
            BucketConfig::Replication(replication) => {
                named.extend(replication.rules.iter().filter(|it| it.enabled).map(|it| (*bucket, &it.target, true)));
            }
            _ => {}
        }
    }
    let open = rows.consumers.iter().filter(|(_, row)| row.closed.is_none());
    let open = open.map(|((bucket, target), row)| (*bucket, target, row.is_replication())).collect();
    violations.extend(named.symmetric_difference(&open).map(|it| format!("{it:?} has only rules, or only a consumer")));
    for (id, row) in &rows.consumers {
        if rows
            .targets
            .get(&id.1)
            .is_none_or(|target| !TargetKind::of_consumer(row.is_replication()).contains(&target.kind))
        {
            violations.push(format!("the target of {id:?} is missing or of the wrong kind"));
        }
        if row.marker.as_ref().is_some_and(|marker| !row.is_replication() || marker.pending.len() > PENDING_TOKENS_MAX)
        {
            violations.push(format!("{id:?} has an invalid replica marker"));
        }
        if row.uploads.as_deref().is_some_and(|uploads| !ReplicaUpload::are_bounded(uploads))
            || !row.is_replication() && (row.worker.is_some() || row.uploads.is_some())
        {
            violations.push(format!("{id:?} has an invalid worker or invalid uploads"));
        }
    }
}

/// Each bucket's history row has the lowest cursor of its consumers, which decides whether changes are recorded and which are
/// trimmed.
pub(crate) fn consumers_hold_their_changes(rows: &Loaded, violations: &mut Vec<String>) {
    let mut lowest = BTreeMap::new();
    for ((bucket, _), row) in &rows.consumers {
        let cursor = lowest.entry(*bucket).or_insert(Some(row.cursor));
        *cursor = Some(row.cursor).min(*cursor);
    }
    let recorded = rows.histories.iter().map(|(id, history)| (*id, history.consumed));
    compare(&lowest, &recorded.filter(|(_, cursor)| cursor.is_some()).collect(), violations);
}
