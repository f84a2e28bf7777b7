//! Safety invariants that are checked continuously during fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::{ChunkName, DriveId};
use cairn_metadata::View;
use cairn_repair::scan::drive_states;
use cairn_state_machine::row::table_end;
use cairn_state_machine::rows::quarantine::QuarantineRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Row, RowError, RowSource, Table};

use super::machine::RunningNode;

#[derive(Debug, Default)]
pub struct InvariantChecker {
    /// The effects hash at each applied index. It must be the same on all replicas.
    effects: BTreeMap<u64, [u8; 32]>,
    leaders: BTreeMap<u64, u64>,
    /// The latest index checked, and the chunks referenced at that index.
    index: u64,
    chunks: BTreeSet<(DriveId, ChunkName)>,
    pub checks: u64,
    /// The log index of the rollback that a recovery has recorded, or zero.
    recovered_at: u64,
}

impl InvariantChecker {
    /// A checker for the new log that a recovery begins. It accepts the rollback that the recovery has recorded.
    pub fn after_recovery(view: &View) -> Self {
        Self { recovered_at: QuarantineRow::get(view, &()).unwrap().unwrap().rollback_before.0, ..Self::default() }
    }

    /// Checks that a node's state hash and leadership agree with those of the other nodes.
    pub fn check_node(&mut self, number: usize, running: &RunningNode) {
        let status = running.metadata.status();
        let hash = *self.effects.entry(status.applied_index.0).or_insert(status.effects_hash);
        assert_eq!(
            hash, status.effects_hash,
            "invariant 3 (one history): at {:?} the rows of machine {number} have diverged",
            status.applied_index
        );
        if status.leader == Some(status.voter) {
            let leader = *self.leaders.entry(status.term).or_insert(status.voter);
            assert_eq!(leader, status.voter, "invariant 3 (one leader): two members led in term {}", status.term);
        }
    }

    /// Checks the row invariants, and that new chunks were committed only to active drives.
    ///
    /// The checker reads runs from the simulated disk, and skips the check if it meets an injected read error. Any other error,
    /// such as a checksum mismatch, fails the test, except for a storage error if the disk `is_damaged`.
    pub fn check_rows(&mut self, view: &View, is_damaged: bool) {
        if let Err(error) = self.try_check_rows(view)
            && !(is_damaged && matches!(error, RowError::Storage(_)))
        {
            assert!(format!("{error:?}").contains("reason: Io(Os { code: 5,"), "cannot read the rows: {error:?}");
        }
    }

    fn try_check_rows(&mut self, view: &View) -> Result<(), RowError> {
        let quarantine = QuarantineRow::get(view, &())?.unwrap_or_default();
        assert!(
            quarantine.rollback_before.0 <= self.recovered_at,
            "a crash or a partition was mistaken for a rollback"
        );
        let found = cairn_invariants::check(view)?;
        assert!(found.is_empty(), "at {:?}: {found:#?}", view.index());
        let index = view.index().0;
        if index <= self.index {
            return Ok(());
        }
        let (drives, chunks) = (drive_states(view)?, chunks(view)?);
        for (drive, chunk) in chunks.difference(&self.chunks) {
            let row = &drives[drive];
            let closed = row.state != DriveState::Active && row.since.0 <= self.index;
            assert!(
                !closed,
                "invariant 6 (commits_go_to_active_drives): {chunk} was committed between {} and {index} to drive {drive}, \
                 which is {:?} since {:?}",
                self.index, row.state, row.since
            );
        }
        (self.index, self.chunks) = (index, chunks);
        self.checks += 1;
        Ok(())
    }
}

pub fn chunks(view: &View) -> Result<BTreeSet<(DriveId, ChunkName)>, RowError> {
    let (table, mut found) = (Table::Stripe, BTreeSet::new());
    view.scan(&[table as u8], Some(&table_end(table)), &mut |key, value| {
        let row = StripeRow::decode(key, value).unwrap();
        let stripe = StripeRow::read_key(&key[1..]).unwrap();
        for (position, placed) in (0u8..).zip(&row.positions) {
            found.insert((placed.drive, ChunkName { stripe, position, write: placed.write }));
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}
