//! Disaster recovery.
//!
//! ```text
//! rebuilt metadata --BeginRecovery--> one voter, nothing is deleted --FinishRecovery--> normal operation
//! ```
//!
//! The drives may hold chunks that only the lost history referred to. They stay in the quarantine after the recovery is
//! finished, unless the operator has purged them.

use cairn_core::LogIndex;

use crate::apply::context::Context;
use crate::apply::topology::NO_CHECKPOINT;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{member, quarantine};
use crate::operation::RecoveryStart;
use crate::outcome::{Outcome, Rejection};
use crate::row::Table;
use crate::rows::backup::{BACKUP_TEXT_BYTES_MAX, BackupProgress, BackupRow, BackupTarget};
use crate::rows::cluster::ClusterRow;
use crate::rows::recovery::RecoveryRow;
use crate::rows::topology::{NodeRow, VoterRow};

/// Begins a new generation whose only voter is `start.node`. The caller must then end all sessions.
pub(crate) fn begin(rows: &mut Transaction<'_>, context: &Context<'_>, start: &RecoveryStart) -> Result<Outcome, Stop> {
    if context.session.is_some() || start.source.len() > BACKUP_TEXT_BYTES_MAX {
        return Err(malformed("a recovery begins offline, with a short description"));
    }
    let generation = context.index;
    for (key, _) in rows.all::<VoterRow>(&[Table::Voter as u8])? {
        rows.remove_at::<VoterRow>(&key)?;
    }
    for (key, node) in rows.all::<NodeRow>(&[Table::Node as u8])? {
        if node.voter.is_some() {
            rows.put_at(&key, NodeRow { voter: None, ..(*node).clone() })?;
        }
    }
    // The node may have joined after the point that was recovered.
    if rows.get::<NodeRow>(&start.node)?.is_none() {
        member::register_node(rows, context, start.node, "", &[])?;
    }
    let node = rows.require::<NodeRow>(&start.node)?;
    rows.put(&start.node, NodeRow { voter: Some(generation.0), ..(*node).clone() })?;
    rows.put(&generation.0, VoterRow { node: Some(start.node), ..NO_CHECKPOINT })?;
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { full: None, ..(*cluster).clone() })?;
    quarantine::record_rollback(rows, generation)?;
    // Keep holding back garbage, so that the old generation's backup stays restorable until the new generation has its own.
    for target in BackupTarget::ALL {
        let Some(row) = rows.get::<BackupRow>(&target)?.filter(|row| row.enabled) else { continue };
        let hold = row.progress.hold.or(Some(start.recovered.index));
        let progress = BackupProgress { hold, ..BackupProgress::default() };
        rows.put(&target, BackupRow { progress, ..(*row).clone() })?;
    }
    let RecoveryStart { recovered, source, began, drill, .. } = start.clone();
    rows.put(&(), RecoveryRow { generation, recovered, source, began, finished: None, drill })?;
    Ok(Outcome::Done)
}

pub(crate) fn finish(rows: &mut Transaction<'_>, context: &Context<'_>, generation: LogIndex) -> Result<Outcome, Stop> {
    let row = rows.get::<RecoveryRow>(&())?.filter(|row| row.generation == generation).ok_or(Rejection::Conflict)?;
    rows.put(&(), RecoveryRow { finished: row.finished.or(Some(context.time)), ..(*row).clone() })?;
    Ok(Outcome::Done)
}

pub(crate) fn is_unfinished(rows: &mut Transaction<'_>) -> Result<bool, Stop> {
    Ok(rows.get::<RecoveryRow>(&())?.is_some_and(|row| row.finished.is_none()))
}
