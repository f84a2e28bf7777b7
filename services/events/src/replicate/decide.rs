//! Decides what replication does with one key. The decision is pure, and its table is in `docs/design/replication.md`.
//!
//! The replica may have the only copy of an object: a client may have written it there, or this cluster may have lost it in a
//! recovery. Replication therefore overwrites or deletes a replica automatically only if the key's present state is known to
//! supersede it. Anything else requires an administrator to confirm a plan (invariant 27).

/// Why the key is examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// A client or a lifecycle rule has changed the key.
    Change,
    /// An administrator has requested a retry of the failed key.
    Retry,
    /// The rules are new, a migration has imported the key, or its ACL has changed. None of these shows that the key was deleted,
    /// so its replica is never deleted for this reason.
    Fill,
    /// Changes were missed or lost, and deletes may be among them.
    Gap,
    /// The daily comparison, or one that an administrator requested. It only reports differences, which also become the plan of a
    /// later repair.
    Report,
    /// An administrator has confirmed a plan.
    Repair,
}

/// What the target has under the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replica {
    /// Nothing, or a delete marker.
    Absent,
    Equal,
    /// Equal, except that a correction of the time has extended the retention here.
    ShortLock,
    /// An earlier state of the key, which this cluster has sent.
    Outdated,
    /// This cluster sent the replica, but the key now has no row. It is unknown whether a delete or a rollback removed the row.
    Doubtful,
    /// An object that this cluster sent, and then lost locally in a recovery or a rollback.
    Lost,
    /// An object of another writer that is older than the local change, or that has the same bytes as the local object.
    Older,
    /// Any other object of another writer, which may be a clone of this cluster.
    Foreign,
    /// The target is a Cairn that replicates this object itself, possibly to this bucket.
    Replicated,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    pub trigger: Trigger,
    pub replica: Replica,
    /// Whether the key has a current object here.
    pub has_object: bool,
    /// A change of the key waits in the feed, so a difference is only lag.
    pub is_pending: bool,
    /// The comparison that planned the repair found exactly this object at the target.
    pub is_planned: bool,
    /// A migration is running, and no client has changed the key. The target may be the migration's source, so its object may be
    /// one that has yet to be imported.
    pub may_await_import: bool,
    /// The retention was extended while the clocks were ahead. Setting the time back will undo that here, but not at the target.
    pub is_lock_ahead: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The replica is up to date.
    Done,
    /// Does nothing, because a change of this key is still waiting in the feed and will be replicated.
    Skip,
    /// Counts a difference, and changes nothing.
    Leave,
    /// Sends the object or, if the key has none, deletes its replica.
    Write,
    ExtendLock,
    /// Puts the key on the failure list.
    Fail(Refusal),
    /// Stops the replication of the bucket.
    Stop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    LockAhead,
    Lost,
    Foreign,
}

pub(super) fn decide(evidence: Evidence) -> Decision {
    use Replica::{Absent, Doubtful, Equal, Foreign, Lost, Older, Outdated, Replicated, ShortLock};
    use Trigger::{Change, Fill, Gap, Repair, Report, Retry};
    let Evidence { trigger, replica, has_object, is_pending, is_planned, may_await_import, is_lock_ahead } = evidence;
    match (trigger, replica, has_object) {
        (_, Replicated, _) => Decision::Stop,
        _ if is_lock_ahead => Decision::Fail(Refusal::LockAhead),
        (_, Equal, _) | (_, Absent, false) => Decision::Done,
        (Report, ..) if is_pending => Decision::Skip,
        (Report, ..) => Decision::Leave,
        (_, ShortLock, _) => Decision::ExtendLock,
        (_, Absent, true) => Decision::Write,
        (Fill | Gap | Repair, _, false) | (Fill | Gap | Repair, Foreign, true) if may_await_import => Decision::Leave,
        (Repair, ..) if is_planned => Decision::Write,
        (Repair, ..) if is_pending => Decision::Skip,
        (Repair, ..) => Decision::Leave,
        (Change | Retry, Outdated | Doubtful | Older, _) | (Gap, Outdated, _) | (Fill, Outdated, true) => {
            Decision::Write
        }
        (Fill | Gap, _, false) => Decision::Leave,
        (_, Lost, _) => Decision::Fail(Refusal::Lost),
        (_, Doubtful | Older | Foreign, _) => Decision::Fail(Refusal::Foreign),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    use super::Replica::{Absent, Doubtful, Equal, Foreign, Lost, Older, Outdated, Replicated, ShortLock};
    use super::Trigger::{Change, Fill, Gap, Repair, Report, Retry};
    use super::*;

    const PAGE: &str = include_str!("../../../../docs/design/replication.md");

    fn all_evidence() -> Vec<Evidence> {
        let mut all = Vec::new();
        for trigger in [Change, Retry, Fill, Gap, Report, Repair] {
            for replica in [Absent, Equal, ShortLock, Outdated, Doubtful, Lost, Older, Foreign, Replicated] {
                all.extend((0..32).map(|bits: u8| Evidence {
                    trigger,
                    replica,
                    has_object: bits & 1 != 0,
                    is_pending: bits & 2 != 0,
                    is_planned: bits & 4 != 0,
                    may_await_import: bits & 8 != 0,
                    is_lock_ahead: bits & 16 != 0,
                }));
            }
        }
        all
    }

    /// The cells of each row of the decision table in `docs/design/replication.md`.
    fn table() -> Vec<Vec<&'static str>> {
        let lines = PAGE.lines().skip_while(|line| !line.starts_with("| Trigger | Replica |")).skip(2);
        let rows = lines.take_while(|line| line.starts_with('|'));
        rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
    }

    fn admits(cell: &str, value: impl Debug) -> bool {
        cell == "any" || cell.split(", ").any(|name| name == format!("{value:?}"))
    }

    fn applies(row: &[&str], evidence: Evidence) -> bool {
        let has_object = match row[2] {
            "any" => evidence.has_object,
            "object" => true,
            "none" => false,
            other => panic!("unknown state of the key: {other}"),
        };
        let holds = match row[3] {
            "" => true,
            "pending" => evidence.is_pending,
            "planned" => evidence.is_planned,
            "awaits import" => evidence.may_await_import,
            "lock ahead" => evidence.is_lock_ahead,
            other => panic!("unknown condition: {other}"),
        };
        admits(row[0], evidence.trigger)
            && admits(row[1], evidence.replica)
            && has_object == evidence.has_object
            && holds
    }

    #[test]
    fn decision_follows_the_table_of_the_design_page() {
        let table = table();
        let mut used = BTreeSet::new();
        for evidence in all_evidence() {
            let first = table.iter().position(|row| applies(row, evidence));
            let number = first.unwrap_or_else(|| panic!("no row applies to {evidence:?}"));
            assert_eq!(format!("{:?}", decide(evidence)), table[number][4], "{evidence:?}");
            used.insert(number);
        }
        assert_eq!(used.len(), table.len(), "only the rows {used:?} ever apply");
    }

    #[test]
    fn only_a_planned_repair_destroys_what_may_be_the_only_copy() {
        for evidence in all_evidence().into_iter().filter(|evidence| decide(*evidence) == Decision::Write) {
            assert!(evidence.trigger != Report && evidence.replica != Replicated, "{evidence:?}");
            let needs_plan = matches!(evidence.replica, Lost | Foreign)
                || (evidence.trigger == Repair && evidence.replica != Absent);
            assert!(!needs_plan || (evidence.trigger == Repair && evidence.is_planned), "{evidence:?}");
        }
    }
}
