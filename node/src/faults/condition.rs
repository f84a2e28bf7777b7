//! Decides the condition of a drive (`docs/design/repair.md#the-condition-of-a-drive`). `docs/design/repair.md` has the table that the test checks.

use cairn_admin_api::api::drive::DriveCondition;

use crate::faults::DriveErrors;

/// One write failure may be a loose cable, so the next start retries the drive. After two, an operator must act.
const WRITE_FAILURES_MAX: u32 = 1;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Evidence {
    pub errors: DriveErrors,
    /// The drive is unavailable, or the log or the chunk store has stopped writing to it. Being full does not count.
    pub has_fault: bool,
    /// The node is opening the drive, and could continue on its other drives instead.
    pub can_be_dropped: bool,
    /// The metadata has declared it lost.
    pub is_lost: bool,
}

pub(crate) fn decide(Evidence { errors, has_fault, can_be_dropped, is_lost }: Evidence) -> DriveCondition {
    if has_fault || (errors.write_failures > WRITE_FAILURES_MAX && can_be_dropped) {
        DriveCondition::Failed
    } else if is_lost {
        DriveCondition::Returning
    } else if errors == DriveErrors::default() {
        DriveCondition::Healthy
    } else {
        DriveCondition::Suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decision_matches_the_table_of_the_design_page() {
        let page = include_str!("../../../docs/design/repair.md");
        let rows = page
            .lines()
            .skip_while(|line| !line.starts_with("| Fault now |"))
            .skip(2)
            .take_while(|line| !line.is_empty());
        let rows: Vec<Vec<&str>> = rows.map(|line| line.split('|').skip(1).map(str::trim).collect()).collect();
        for bits in 0..32 {
            let facts: [bool; 5] = std::array::from_fn(|bit| bits >> bit & 1 == 1);
            let [has_fault, has_failed_twice, can_be_dropped, is_lost, has_errors] = facts;
            let write_failures = u32::from(has_errors) + u32::from(has_failed_twice);
            let errors = DriveErrors { write_failures, ..DriveErrors::default() };
            let applies = |row: &&Vec<&str>| row.iter().zip(facts).all(|(cell, holds)| cell.is_empty() || holds);
            if has_errors || !has_failed_twice {
                let decided = decide(Evidence { errors, has_fault, can_be_dropped, is_lost });
                assert_eq!(decided.to_string(), rows.iter().find(applies).unwrap()[5], "{facts:?}");
            }
        }
    }
}
