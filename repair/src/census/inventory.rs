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
use super::garbage::Garbage;
use crate::plan::PLAN_ORPHANS_MAX;
use crate::quarantine::Quarantine;

/// The chunk names in `(after, until]`. `None` means unbounded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Range {
    pub after: Option<ChunkName>,
    pub until: Option<ChunkName>,
}

/// A drive's state during one scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Answers,
    /// A request failed, so the drive is skipped for the rest of the scan.
    Silent,
    /// The drive is lost or removed, and is never queried.
    GivenUp,
}

/// What a drive holds in one range.
#[derive(Debug)]
pub(super) enum Held {
    /// Exactly the expected chunks.
    AsNamed,
    /// The drive did not respond.
    Unknown,
    /// The drive is lost, removed or unknown.
    GivenUp,
    /// The drive's contents differ from the rows.
    Otherwise {
        /// Expected chunks that are absent.
        missing: BTreeSet<ChunkName>,
        /// Number of chunks that are neither referenced nor garbage.
        suspected: u64,
        /// Their names, up to the capacity of a plan.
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

impl Held {
    /// Whether an expected chunk is known to be present.
    pub fn has(&self, name: &ChunkName) -> bool {
        match self {
            Self::AsNamed => true,
            Self::Unknown | Self::GivenUp => false,
            Self::Otherwise { missing, .. } => !missing.contains(name),
        }
    }
}

impl Holder {
    pub fn new(state: DriveState) -> Self {
        match state {
            DriveState::Active | DriveState::Draining => Self::Answers,
            DriveState::Lost | DriveState::Removed => Self::GivenUp,
        }
    }

    /// Compares a drive's chunks in `range` with `expected`, which must be sorted.
    pub async fn look(
        &mut self,
        drives: &Drives,
        drive: DriveId,
        range: Range,
        expected: Vec<ChunkName>,
        (rows, garbage): (&(impl RowSource + Sync), &Garbage),
        patience: Duration,
    ) -> Result<Held, RowError> {
        match self {
            Self::Answers => {}
            Self::Silent => return Ok(Held::Unknown),
            Self::GivenUp => return Ok(Held::GivenUp),
        }
        let compared = match drives.get(drive) {
            Ok(store) => compare(&*store, range, expected, (rows, garbage), patience).await,
            Err(error) => Err(error.into()),
        };
        match compared {
            Ok(held) => Ok(held),
            Err(CompareError::Rows(error)) => Err(error),
            Err(CompareError::Drive(error)) => {
                tracing::warn!(%drive, %error, "cannot list the chunks of a drive");
                *self = Self::Silent;
                Ok(Held::Unknown)
            }
        }
    }
}

async fn compare(
    store: &dyn ChunkStore,
    range: Range,
    expected: Vec<ChunkName>,
    (rows, garbage): (&(impl RowSource + Sync), &Garbage),
    patience: Duration,
) -> Result<Held, CompareError> {
    let mut digester = RangeDigester::default();
    expected.iter().for_each(|name| digester.add(name));
    let named = digester.finish();
    if within(patience, store, store.digest(range.after, range.until)).await? == named {
        return Ok(Held::AsNamed);
    }
    let mut missing: BTreeSet<ChunkName> = expected.into_iter().collect();
    let (mut suspected, mut orphans, mut quarantine) = (0, Vec::new(), Quarantine::default());
    let mut after = range.after;
    loop {
        let page = within(patience, store, store.list(after, PAGE)).await?;
        let inside = |stat: &&ChunkStat| range.until.is_none_or(|until| stat.name <= until);
        for stat in page.iter().take_while(inside) {
            if !missing.remove(&stat.name)
                && garbage.leaves(store.drive(), &stat.name)
                && !quarantine.count(rows, stat.name.write, stat.stored_bytes)?
            {
                suspected += 1;
                // Keep one more than fits, so that the plan is marked as truncated.
                if orphans.len() <= PLAN_ORPHANS_MAX {
                    orphans.push(stat.name);
                }
            }
        }
        after = page.last().map(|stat| stat.name);
        if page.len() < PAGE || range.until.is_some_and(|until| after > Some(until)) {
            return Ok(Held::Otherwise { missing, suspected, orphans, quarantine });
        }
    }
}

async fn within<T>(
    patience: Duration,
    store: &dyn ChunkStore,
    answer: impl Future<Output = Result<T, ChunkError>>,
) -> Result<T, ChunkError> {
    let late = |_| Err(ChunkError::Unavailable(store.drive(), Arc::from("request timed out")));
    tokio::time::timeout(patience, answer).await.unwrap_or_else(late)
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

/// The greatest possible chunk name in a stripe.
pub(super) fn last_name(stripe: StripeId) -> ChunkName {
    ChunkName { stripe, position: u8::MAX, write: WriteId::from_bytes([u8::MAX; WriteId::BYTES]) }
}
