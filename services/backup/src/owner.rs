//! Decides which copy of a cluster may write to an external location (`docs/design/backup.md#metadata`). Pure.
//!
//! A clone of a cluster has every row and file of the original, so no fixed token can distinguish the two. Each round of writes
//! therefore uses a new token, which is committed to the log and then written to the location in a claim file:
//!
//! ```text
//! choose what to write -> commit a random token -> write the next claim -> list: are all newest claims ours? -> write
//! ```
//!
//! A clone made before the token was committed does not know the token, and stops when it sees the claim. A clone made afterwards
//! also has all the log entries that are written under that claim, so their histories agree so far. If two copies claim at once,
//! at least one sees the other's claim, so no conditional write is needed.

use std::collections::BTreeSet;

use cairn_core::LogIndex;
use cairn_state_machine::rows::backup::BackupRow;
use cairn_state_machine::rows::quarantine::QuarantineRow;
use cairn_state_machine::{Row, RowError, RowSource};

use crate::name::{ClaimName, FileName, RivalName, Timeline};

/// The timeline that the cluster writes to this backup.
pub fn current_timeline(rows: &impl RowSource, backup: &BackupRow) -> Result<LogIndex, RowError> {
    let rollback = QuarantineRow::get(rows, &())?.unwrap_or_default().rollback_before;
    Ok(backup.owner.as_ref().map_or(rollback, |owner| owner.timeline.max(rollback)))
}

/// The claim files and rival files in a backup location.
#[derive(Debug, Default)]
pub struct Ownership {
    claims: BTreeSet<ClaimName>,
    pub(crate) rivals: BTreeSet<RivalName>,
}

impl Ownership {
    pub(crate) fn of<'a>(names: impl Iterator<Item = &'a FileName>) -> Self {
        let mut ownership = Self::default();
        for name in names {
            match *name {
                FileName::Claim(claim) => ownership.claims.insert(claim),
                FileName::Rival(rival) => ownership.rivals.insert(rival),
                _ => continue,
            };
        }
        ownership
    }

    /// The claims with the highest timeline and sequence number.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &ClaimName> {
        let rank = |claim: &ClaimName| (claim.timeline, claim.sequence);
        self.claims.iter().rev().take_while(move |claim| Some(rank(claim)) == self.claims.last().map(rank))
    }

    /// Whether this cluster may write to the location: it must know the token of every newest claim. Claims from timelines before
    /// its last change of owner, or before its finished recovery into `generation`, are ignored. Read `row` after listing the
    /// claims, so that `row` has every token that this cluster has written.
    pub fn admits(&self, row: &BackupRow, generation: LogIndex) -> bool {
        let owner = row.owner.clone().unwrap_or_default();
        self.newest()
            .all(|claim| claim.timeline < owner.timeline.max(generation) || owner.tokens.contains(&claim.token))
    }

    /// Whether the newest claim of an `earlier` listing has vanished although it should still exist. A claim is deleted only
    /// after two later claims were written.
    pub(crate) fn has_lost_claim_of(&self, earlier: &Self) -> bool {
        let is_replaced = |old: &ClaimName| self.claims_of(old.timeline).any(|new| new.sequence > old.sequence + 1);
        earlier.claims.last().is_some_and(|claim| !self.claims.contains(claim) && !is_replaced(claim))
    }

    pub(crate) fn next_claim(&self, timeline: Timeline, token: u64, hold: LogIndex) -> ClaimName {
        let sequence = self.claims_of(timeline).last().map_or(0, |last| last.sequence + 1);
        ClaimName { timeline, sequence, token, hold: hold.max(self.hold(timeline).unwrap_or_default()) }
    }

    /// The claims that `claim` makes obsolete. The claim just before it stays, or a concurrent listing could miss both.
    pub(crate) fn replaced_by(&self, claim: ClaimName) -> Vec<FileName> {
        let replaced = self.claims_of(claim.timeline).filter(|old| old.sequence + 1 < claim.sequence);
        replaced.copied().map(FileName::Claim).collect()
    }

    pub(crate) fn hold(&self, timeline: Timeline) -> Option<LogIndex> {
        self.claims_of(timeline).map(|claim| claim.hold).max()
    }

    /// If other copies of the cluster were refused in this timeline, the index up to which all of them were backed up.
    pub fn rival(&self, timeline: Timeline) -> Option<LogIndex> {
        self.rivals.iter().find(|rival| rival.timeline == timeline).map(|rival| rival.last)
    }

    fn claims_of(&self, timeline: Timeline) -> impl Iterator<Item = &ClaimName> {
        self.claims.iter().filter(move |claim| claim.timeline == timeline)
    }
}

#[cfg(test)]
mod tests {
    use cairn_state_machine::rows::backup::BackupOwner;

    use super::*;

    /// A claim is given as (timeline, sequence, token). The cluster has taken over in timeline 5, and knows the tokens 1 and 2.
    fn admits(claims: &[(u64, u64, u64)], generation: u64) -> bool {
        let claim = |&(timeline, sequence, token)| ClaimName {
            timeline: LogIndex(timeline),
            sequence,
            token,
            hold: LogIndex(0),
        };
        let ownership = Ownership { claims: claims.iter().map(claim).collect(), ..Ownership::default() };
        let owner = Some(BackupOwner { timeline: LogIndex(5), tokens: vec![1, 2] });
        ownership.admits(&BackupRow { owner, ..BackupRow::default() }, LogIndex(generation))
    }

    #[test]
    fn every_newest_claim_must_have_a_known_token() {
        assert!(admits(&[], 0) && admits(&[(5, 7, 9), (5, 8, 1), (5, 8, 2)], 0));
        assert!(!admits(&[(5, 8, 1), (5, 9, 9)], 0));
        assert!(!admits(&[(5, 8, 1), (5, 8, 0)], 0) && !admits(&[(5, 8, 1), (5, 8, 9)], 0));
    }

    #[test]
    fn change_of_owner_and_recovery_supersede_only_earlier_timelines() {
        assert!(admits(&[(4, 8, 9)], 0) && admits(&[(6, 8, 9)], 7));
        assert!(!admits(&[(5, 8, 1), (6, 0, 9)], 0) && !admits(&[(7, 0, 9)], 7));
    }
}
