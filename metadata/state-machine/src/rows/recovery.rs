//! The most recent disaster recovery. A cluster that was never recovered has no row.

use cairn_core::{LogIndex, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::backup::LogPoint;
use crate::rows::legacy_text;
use crate::source::{RowError, RowSource};

/// The error message for requests that are refused because the cluster is a drill.
pub const DRILL_REFUSAL: &str = "this cluster is a restore drill, which cannot be finished and must not write to the external \
    backup or the targets of production. To put it into service, stop it and repeat the recovery without --drill, \
    on empty directories if the drill began with those";

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RecoveryRow {
    /// The first log index of the recovered cluster. It is above every index of the history that was lost.
    #[n(0)]
    pub generation: LogIndex,
    /// The last entry that was recovered.
    #[n(1)]
    pub recovered: LogPoint,
    /// Where the metadata came from, for operators.
    #[n(2)]
    pub source: String,
    #[n(3)]
    pub began: WallTime,
    /// Until an operator has finished the recovery, no chunk is deleted (invariant 21).
    #[n(4)]
    pub finished: Option<WallTime>,
    /// `None` if the recovery began before version 12. The text of `source` then shows whether it is a drill.
    #[n(5)]
    pub drill: Option<bool>,
}

impl RecoveryRow {
    /// Whether the cluster is a drill: a recovery that is never finished.
    pub fn is_drill(rows: &(impl RowSource + ?Sized)) -> Result<bool, RowError> {
        Ok(Self::unfinished(rows)?.is_some_and(|row| row.drill.unwrap_or_else(|| legacy_text::is_drill(&row.source))))
    }

    /// If the entry at `index` was lost in the last recovery, returns the last index that was recovered.
    pub fn undone(rows: &(impl RowSource + ?Sized), index: LogIndex) -> Result<Option<LogIndex>, RowError> {
        let row = Self::get(rows, &())?.filter(|row| row.recovered.index < index && index < row.generation);
        Ok(row.map(|row| row.recovered.index))
    }

    /// The recovery that an operator has yet to finish, if there is one.
    pub fn unfinished(rows: &(impl RowSource + ?Sized)) -> Result<Option<Self>, RowError> {
        Ok(Self::get(rows, &())?.filter(|row| row.finished.is_none()))
    }
}

impl Row for RecoveryRow {
    const TABLE: Table = Table::Recovery;
    type Key = ();

    fn weight(&self) -> usize {
        64 + self.source.len()
    }

    cbor_row!();
}
