//! The invariants as code. Each named checker verifies one aspect of an invariant over all rows.
//!
//! Tests and the simulation run the checkers after every entry. They load all rows into memory, at a few hundred bytes
//! per row. They recompute everything and share only the row types with the code that maintains the rows.

mod consumers;
mod contents;
mod extremes;
mod history;
mod identity;
mod ledgers;
mod loaded;
mod migration;
mod packs;
mod sessions;
mod stripes;
mod trail;
mod uploads;
mod versions;

use core::fmt;

use cairn_state_machine::{RowError, RowSource};

pub use extremes::assert_safe_near_limits;
pub use loaded::Loaded;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub checker: &'static str,
    /// The number of the invariant, as in `docs/invariants.md`.
    pub invariant: u8,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {} ({}): {}", self.invariant, self.checker, self.detail)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Checker {
    pub name: &'static str,
    pub invariant: u8,
    run: fn(&Loaded, &mut Vec<String>),
}

pub const CHECKERS: &[Checker] = &[
    Checker { name: "buckets_have_one_name", invariant: 3, run: versions::buckets_have_one_name },
    Checker { name: "newest_is_newest", invariant: 3, run: versions::newest_is_newest },
    Checker { name: "one_null_version_per_key", invariant: 3, run: versions::one_null_version_per_key },
    Checker { name: "configurations_have_a_bucket", invariant: 3, run: uploads::configurations_have_a_bucket },
    Checker { name: "migrations_mark_their_buckets", invariant: 3, run: migration::migrations_mark_their_buckets },
    Checker { name: "ranges_are_within_extents", invariant: 4, run: contents::ranges_are_within_extents },
    Checker { name: "extents_are_within_stripes", invariant: 4, run: contents::extents_are_within_stripes },
    Checker { name: "stripes_are_placed", invariant: 6, run: stripes::stripes_are_placed },
    Checker { name: "removed_drives_hold_nothing", invariant: 6, run: stripes::removed_drives_hold_nothing },
    Checker { name: "drives_are_indexed_by_node", invariant: 6, run: stripes::drives_are_indexed_by_node },
    Checker { name: "session_state_is_consistent", invariant: 6, run: sessions::session_state_is_consistent },
    Checker { name: "garbage_is_unreferenced", invariant: 7, run: stripes::garbage_is_unreferenced },
    Checker { name: "ended_sessions_are_bounded", invariant: 7, run: sessions::ended_sessions_are_bounded },
    Checker { name: "references_balance", invariant: 11, run: contents::references_balance },
    Checker { name: "stripe_live_counts_balance", invariant: 11, run: contents::stripe_live_counts_balance },
    Checker { name: "bucket_ledgers_balance", invariant: 11, run: ledgers::bucket_ledgers_balance },
    Checker { name: "owner_ledgers_balance", invariant: 11, run: ledgers::owner_ledgers_balance },
    Checker { name: "usage_ledgers_balance", invariant: 11, run: ledgers::usage_ledgers_balance },
    Checker { name: "history_usage_balances", invariant: 11, run: history::history_usage_balances },
    Checker { name: "inline_ledger_balances", invariant: 11, run: ledgers::inline_ledger_balances },
    Checker { name: "compression_ledger_balances", invariant: 11, run: ledgers::compression_ledger_balances },
    Checker { name: "packs_balance", invariant: 11, run: packs::packs_balance },
    Checker { name: "copy_queue_balances", invariant: 11, run: packs::copy_queue_balances },
    Checker { name: "drive_ledgers_balance", invariant: 11, run: ledgers::drive_ledgers_balance },
    Checker { name: "profile_ledgers_balance", invariant: 11, run: ledgers::profile_ledgers_balance },
    Checker { name: "upload_ledgers_balance", invariant: 11, run: uploads::upload_ledgers_balance },
    Checker { name: "parts_have_an_upload", invariant: 11, run: uploads::parts_have_an_upload },
    Checker { name: "history_ledgers_balance", invariant: 11, run: history::history_ledgers_balance },
    Checker { name: "consumer_ledgers_balance", invariant: 11, run: consumers::consumer_ledgers_balance },
    Checker { name: "locks_require_versioning", invariant: 12, run: versions::locks_require_versioning },
    Checker { name: "manifests_are_complete", invariant: 13, run: contents::manifests_are_complete },
    Checker { name: "rows_are_bounded", invariant: 13, run: sessions::rows_are_bounded },
    Checker { name: "identity_indexes_match", invariant: 18, run: identity::identity_indexes_match },
    Checker { name: "identity_references_exist", invariant: 18, run: identity::identity_references_exist },
    Checker { name: "history_has_a_bucket", invariant: 23, run: history::history_has_a_bucket },
    Checker { name: "snapshots_have_one_name", invariant: 23, run: history::snapshots_have_one_name },
    Checker { name: "jobs_hold_their_pins", invariant: 23, run: history::jobs_hold_their_pins },
    Checker { name: "past_rows_do_not_overlap", invariant: 23, run: history::past_rows_do_not_overlap },
    Checker { name: "past_rows_will_expire", invariant: 23, run: history::past_rows_will_expire },
    Checker { name: "changes_are_ordered", invariant: 24, run: history::changes_are_ordered },
    Checker { name: "consumers_match_configurations", invariant: 26, run: consumers::consumers_match_configurations },
    Checker { name: "consumers_hold_their_changes", invariant: 26, run: consumers::consumers_hold_their_changes },
    Checker { name: "version_ids_are_unique", invariant: 33, run: versions::version_ids_are_unique },
    Checker { name: "foreign_ids_are_indexed", invariant: 33, run: versions::foreign_ids_are_indexed },
    Checker { name: "rounds_keep_their_index", invariant: 38, run: history::rounds_keep_their_index },
    Checker { name: "trail_ledgers_match", invariant: 39, run: trail::trail_ledgers_match },
];

pub fn check(rows: &dyn RowSource) -> Result<Vec<Violation>, RowError> {
    let loaded = Loaded::read(rows)?;
    let mut violations = Vec::new();
    for checker in CHECKERS {
        let mut messages = Vec::new();
        (checker.run)(&loaded, &mut messages);
        let violation = |detail| Violation { checker: checker.name, invariant: checker.invariant, detail };
        violations.extend(messages.into_iter().map(violation));
    }
    Ok(violations)
}
