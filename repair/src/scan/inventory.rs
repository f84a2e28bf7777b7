//! Compares a drive's chunks with those that the rows expect: first by a hash over a range of names, then by listing if
//! the hashes differ.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, RangeDigester};
use cairn_core::{ChunkError, ChunkName, ChunkStore, DriveId, Drives, StripeId, WriteId};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{RowError, RowSource};

use super::PAGE;
use super::garbage::GarbageSet;
use super::probe::is_dead;
use crate::gc::condemn::OrphanSink;
use crate::plan::{Orphan, PLAN_ORPHANS_MAX};
use crate::scan::quarantine::Quarantine;

/// The chunk names in `(after, until]`. `None` means unbounded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Range {
    pub after: Option<ChunkName>,
    pub until: Option<ChunkName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DriveScanner {
    Responding,
    /// A request failed, so the drive is skipped for the rest of the scan.
    Unresponsive,
    /// The drive is lost or removed, and is never queried.
    Lost,
}

#[derive(Debug)]
pub(super) enum RangeContents {
    /// Exactly the expected chunks.
    Matching,
    /// The drive did not respond.
    Unknown,
    /// The drive is lost, detached, removed or unknown.
    Lost,
    Differing {
        missing: BTreeSet<ChunkName>,
        /// The chunks that are neither referenced nor garbage, up to the capacity of a plan.
        orphans: Vec<ChunkName>,
        /// Unreferenced chunks that are quarantined, and therefore not among the orphans.
        quarantine: Quarantine,
    },
}

#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error(transparent)]
    Drive(#[from] ChunkError),
    #[error(transparent)]
    Rows(#[from] RowError),
}

impl RangeContents {
    /// Whether an expected chunk is known to be present.
    pub fn contains(&self, name: &ChunkName) -> bool {
        match self {
            Self::Matching => true,
            Self::Unknown | Self::Lost => false,
            Self::Differing { missing, .. } => !missing.contains(name),
        }
    }
}

impl DriveScanner {
    pub fn new(state: DriveState) -> Self {
        match state {
            DriveState::Active | DriveState::Draining => Self::Responding,
            DriveState::Lost | DriveState::Removed => Self::Lost,
        }
    }

    /// Compares a drive's chunks in `range` with `expected`, which must be sorted.
    pub async fn scan_range(
        &mut self,
        drives: &Drives,
        drive: DriveId,
        range: Range,
        expected: Vec<ChunkName>,
        (rows, garbage, sink): (&(impl RowSource + Sync), &GarbageSet, Option<&OrphanSink>),
        timeout: Duration,
    ) -> Result<RangeContents, RowError> {
        match self {
            Self::Responding => {}
            Self::Unresponsive => return Ok(RangeContents::Unknown),
            Self::Lost => return Ok(RangeContents::Lost),
        }
        if drives.get(drive).is_ok_and(|store| store.is_detached()) {
            return Ok(RangeContents::Lost);
        }
        if range.after.is_none() && is_dead(drives, drive, timeout).await {
            tracing::warn!(%drive, "cannot read the chunks of a drive");
            *self = Self::Unresponsive;
            return Ok(RangeContents::Unknown);
        }
        let compared = match drives.get(drive) {
            Ok(store) => compare(&*store, range, expected, (rows, garbage, sink), timeout).await,
            Err(error) => Err(error.into()),
        };
        match compared {
            Ok(contents) => Ok(contents),
            Err(CompareError::Rows(error)) => Err(error),
            Err(CompareError::Drive(error)) => {
                tracing::warn!(%drive, %error, "cannot list the chunks of a drive");
                *self = Self::Unresponsive;
                Ok(RangeContents::Unknown)
            }
        }
    }
}

async fn compare(
    store: &dyn ChunkStore,
    range: Range,
    expected: Vec<ChunkName>,
    (rows, garbage, sink): (&(impl RowSource + Sync), &GarbageSet, Option<&OrphanSink>),
    timeout: Duration,
) -> Result<RangeContents, CompareError> {
    let mut digester = RangeDigester::default();
    expected.iter().for_each(|name| digester.add(name));
    let expected_digest = digester.finish();
    if with_timeout(timeout, store, store.digest(range.after, range.until)).await? == expected_digest {
        return Ok(RangeContents::Matching);
    }
    let mut missing: BTreeSet<ChunkName> = expected.into_iter().collect();
    let (mut orphans, mut quarantine) = (Vec::new(), Quarantine::default());
    let mut after = range.after;
    loop {
        let page = with_timeout(timeout, store, store.list(after, PAGE)).await?;
        let inside = |stat: &&ChunkStat| range.until.is_none_or(|until| stat.name <= until);
        for stat in page.iter().take_while(inside) {
            if !missing.remove(&stat.name)
                && garbage.is_orphan_candidate(store.drive(), &stat.name)
                && !quarantine.count(rows, stat.name.write, stat.stored_bytes)?
                // Keep one more than fits, so that the plan is marked as truncated.
                && orphans.len() <= PLAN_ORPHANS_MAX
            {
                orphans.push(stat.name);
            }
        }
        if let Some(sink) = sink {
            sink.add(orphans.drain(..).map(|chunk| Orphan { chunk, drive: store.drive() }).collect()).await;
        }
        after = page.last().map(|stat| stat.name);
        if page.len() < PAGE || range.until.is_some_and(|until| after > Some(until)) {
            return Ok(RangeContents::Differing { missing, orphans, quarantine });
        }
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    store: &dyn ChunkStore,
    request: impl Future<Output = Result<T, ChunkError>>,
) -> Result<T, ChunkError> {
    let timed_out = |_| Err(ChunkError::Unavailable(store.drive(), Arc::from("request timed out")));
    tokio::time::timeout(timeout, request).await.unwrap_or_else(timed_out)
}

/// The expected chunk names, sorted and grouped by drive number. `placed` gives the drive number of each position.
pub(super) fn names_by_drive(page: &[(StripeId, StripeRow)], placed: &[usize], drives: usize) -> Vec<Vec<ChunkName>> {
    let names = page.iter().flat_map(|(stripe, row)| {
        let positions = (0u8..).zip(&row.positions);
        positions.map(move |(position, placed)| ChunkName { stripe: *stripe, position, write: placed.write })
    });
    let mut named = vec![Vec::new(); drives];
    for (name, &drive) in names.zip(placed) {
        if let Some(named) = named.get_mut(drive) {
            named.push(name);
        }
    }
    named
}

pub(super) fn last_name(stripe: StripeId) -> ChunkName {
    ChunkName { stripe, position: u8::MAX, write: WriteId::from_bytes([u8::MAX; WriteId::BYTES]) }
}
