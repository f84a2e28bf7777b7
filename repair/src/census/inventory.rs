//! What drives hold, compared with what the rows name: by one hash for a range of names, and by the names where it differs.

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

/// Names behind `after`, up to and including `until`; from the beginning and to the end without them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Range {
    pub after: Option<ChunkName>,
    pub until: Option<ChunkName>,
}

/// Whether a drive can say what it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Answers,
    /// It failed to, and is not asked again in this pass.
    Silent,
    /// The log has given it up, so nobody asks it.
    GivenUp,
}

/// What a drive holds of one range.
#[derive(Debug)]
pub(super) enum Held {
    /// What the rows name, and nothing else.
    AsNamed,
    /// The drive does not answer.
    Unknown,
    /// The log has given the drive up, or does not know it.
    GivenUp,
    /// Something else.
    Otherwise {
        /// What the rows name and is not there.
        missing: BTreeSet<ChunkName>,
        /// How many chunks are there that neither the rows name nor the garbage.
        suspected: u64,
        /// Which those are, as far as a plan has room for them.
        orphans: Vec<ChunkName>,
        /// Unreferenced chunks that are quarantined, and therefore not among the orphans.
        quarantine: Quarantine,
    },
}

/// Why a drive could not be compared.
#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error(transparent)]
    Drive(#[from] ChunkError),
    #[error(transparent)]
    Rows(#[from] RowError),
}

impl Held {
    /// Whether a chunk that the rows name is there, as far as is known.
    pub fn has(&self, name: &ChunkName) -> bool {
        match self {
            Self::AsNamed => true,
            Self::Unknown | Self::GivenUp => false,
            Self::Otherwise { missing, .. } => !missing.contains(name),
        }
    }
}

impl Holder {
    /// By what the log says of the drive.
    pub fn new(state: DriveState) -> Self {
        match state {
            DriveState::Active | DriveState::Draining => Self::Answers,
            DriveState::Lost | DriveState::Removed => Self::GivenUp,
        }
    }

    /// Compares what a drive holds with what the rows name there, in order.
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
                tracing::warn!(%drive, %error, "a drive cannot be listed");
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
                // One more than there is room for: so the plan knows that there are more.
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
    let late = |_| Err(ChunkError::Unavailable(store.drive(), Arc::from("it takes too long for an answer")));
    tokio::time::timeout(patience, answer).await.unwrap_or_else(late)
}

/// The chunks that stripes name, in order, by the numbers of the drives that they should be on; `placed` says that number of each position.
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

/// The greatest name that a chunk of a stripe could have.
pub(super) fn last_name(stripe: StripeId) -> ChunkName {
    ChunkName { stripe, position: u8::MAX, write: WriteId::from_bytes([u8::MAX; WriteId::BYTES]) }
}
