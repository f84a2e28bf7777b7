//! How safe the data is, and how that is known.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use cairn_core::{LogIndex, WallTime, follow};
use serde::Serialize;

use crate::error::RepairError;
use crate::exposure::Away;
use crate::exposure::count::Exposure;
use crate::jobs::Jobs;
use crate::lease::Leadership;
use crate::quarantine::Quarantine;

/// What the last finished pass found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Redundancy {
    /// The index at which the pass read the rows; none before the first one has finished.
    pub as_of_index: Option<LogIndex>,
    /// When it finished.
    pub as_of: Option<WallTime>,
    /// Stripes in all.
    pub stripes: u64,
    /// Stripes by how many further losses they survive.
    pub stripes_by_margin: BTreeMap<u8, u64>,
    /// How many nodes may be lost, whichever they are, before a stripe cannot be read; none where there is no stripe.
    pub survives_nodes: Option<u8>,
    /// The same in zones; none where there is only one.
    pub survives_zones: Option<u8>,
    /// Stripes that survive fewer losses than their geometry promises.
    pub stripes_exposed: u64,
    /// Since when the first of them does; none while none does. Of what the log does not date, since this daemon knows.
    pub exposed_since: Option<WallTime>,
    /// Stripes with fewer than k chunks left.
    pub stripes_lost: u64,
    /// Stripes that cannot be read at the moment, because drives do not answer; they are not lost.
    pub stripes_unreachable: u64,
    /// Stripes of another geometry than the profile's that are as safe as it promises: re-encoded, or written, to what
    /// fitted the drives.
    pub stripes_reshaped: u64,
    /// Stripes that are to be re-encoded to what fits the drives, now or when these have stood for long enough.
    pub stripes_to_reshape: u64,
    /// Stripes that can neither be rebuilt nor re-encoded before a drive comes, or space.
    pub stripes_needing_a_drive: u64,
    /// Positions that are missing, damaged or on drives that the log calls lost.
    pub positions_missing: u64,
    /// Positions on drives that do not answer. They are at risk, so no margin counts them; they are not rebuilt before the
    /// log calls the drive lost.
    pub positions_unreachable: u64,
    /// Drives that should answer and could not be listed.
    pub drives_unlisted: u64,
    /// Chunks that no stripe named when the rows were read: orphans, or writes under way. Where very much waits to be deleted, only those
    /// of a part of all chunks.
    pub orphans_suspected: u64,
    /// Unreferenced chunks that are kept until an operator purges them. They are not counted as suspected orphans.
    #[serde(skip)]
    pub quarantine: Quarantine,
    /// Ranges of names on a drive that were compared by their hash.
    pub ranges_compared: u64,
    /// Those of them that did not agree, so that the names themselves were read.
    pub ranges_listed: u64,
}

impl Redundancy {
    /// Counts one stripe of a geometry with `m` parity chunks, so many positions missing, and so many on drives that do
    /// not answer.
    pub fn count(&mut self, m: usize, missing: usize, unreachable: usize) {
        self.stripes += 1;
        self.positions_missing += missing as u64;
        self.positions_unreachable += unreachable as u64;
        match m.checked_sub(missing + unreachable) {
            Some(margin) => *self.stripes_by_margin.entry(margin as u8).or_default() += 1,
            None if missing > m => self.stripes_lost += 1,
            None => self.stripes_unreachable += 1,
        }
        if missing + unreachable > 0 {
            self.stripes_exposed += 1;
        }
    }
}

/// What the daemon has done and is doing, for whoever asks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// Positions moved since the start.
    pub positions_moved: u64,
    /// Their bytes.
    pub bytes_moved: u64,
    /// Steps that failed since the start; each was planned again.
    pub failures: u64,
    /// What stopped the last failed step.
    pub last_failure: Option<String>,
    /// Chunks deleted since the start.
    pub chunks_collected: u64,
    /// Extents moved from the metadata into stripes since the start.
    pub extents_packed: u64,
    /// Orphans condemned since the start.
    pub orphans_condemned: u64,
    /// Passes finished since the start.
    pub passes: u64,
    /// Positions of the current plan that are still to be moved.
    pub planned: u64,
    /// Positions for which there is no drive at the moment.
    pub waiting_for_a_drive: u64,
    /// Stripes of the current plan that are still to be re-encoded.
    pub reshapes_planned: u64,
    /// Stripes re-encoded since the start.
    pub stripes_reshaped: u64,
    /// Extents that moved with them.
    pub extents_reshaped: u64,
    /// Their bytes.
    pub bytes_reshaped: u64,
    /// Stripes that were mostly dead, or small, and whose living extents were written into full ones since the start.
    pub stripes_compacted: u64,
    /// How many bytes fewer these are.
    pub bytes_compacted: u64,
    /// Extents that were written anew since the start because their bucket has another profile now.
    pub extents_recoded: u64,
    /// Their bytes.
    pub bytes_recoded: u64,
    /// Why nothing is declared lost although nodes are dead; none where that is not so.
    pub held: Option<String>,
}

/// All of it, shared between the daemon and whoever asks.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    inner: Arc<RwLock<State>>,
    jobs: Jobs,
    away: follow::Sender<Arc<Away>>,
}

#[derive(Debug, Default)]
struct State {
    leadership: Leadership,
    redundancy: Redundancy,
    exposure: Option<Arc<Exposure>>,
    progress: Progress,
}

impl Meter {
    /// Whether this process's daemon is the one that counts and acts. Where it is not, [`Self::redundancy`] knows nothing,
    /// and the leader's node is to be asked.
    pub fn leadership(&self) -> Leadership {
        self.read().leadership
    }

    /// What the last finished pass found. Knows nothing where another daemon leads.
    pub fn redundancy(&self) -> Redundancy {
        self.read().redundancy.clone()
    }

    /// What the last finished pass found away. Nothing where another daemon leads.
    pub fn away(&self) -> Arc<Away> {
        self.away.borrow().clone()
    }

    /// The same, and what each later pass finds.
    pub(crate) fn follow_away(&self) -> follow::Receiver<Arc<Away>> {
        self.away.subscribe()
    }

    /// Which objects are less safe than promised, by the last count. None while nothing is away, before the first count, and
    /// where another daemon leads.
    pub fn exposure(&self) -> Option<Arc<Exposure>> {
        self.read().exposure.clone()
    }

    /// What was done since the start.
    pub fn progress(&self) -> Progress {
        self.read().progress.clone()
    }

    /// What is to be done, and how fast it goes.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Whoever stops leading forgets what it counted: it grows old without anybody's noticing.
    pub(crate) fn lead(&self, leadership: Leadership) {
        let mut state = self.write();
        if leadership != Leadership::Leading {
            self.jobs.forget();
            state.redundancy = Redundancy::default();
            state.exposure = None;
            self.away.replace(Arc::default());
            state.progress.held = None;
            (state.progress.planned, state.progress.reshapes_planned) = (0, 0);
            state.progress.waiting_for_a_drive = 0;
        }
        state.leadership = leadership;
    }

    pub(crate) fn publish(&self, mut redundancy: Redundancy, mut away: Away) {
        away.remember(&self.away.borrow());
        redundancy.exposed_since = away.oldest();
        let mut state = self.write();
        state.redundancy = redundancy;
        if away.is_nothing() {
            state.exposure = None;
        }
        self.away.replace(Arc::new(away));
    }

    /// Objects were counted. A count that ends behind a census that found everything there again is of yesterday.
    pub(crate) fn exposed(&self, exposure: Exposure) {
        let mut state = self.write();
        if !self.away.borrow().is_nothing() {
            state.exposure = Some(Arc::new(exposure));
        }
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.write().progress);
    }

    /// A step failed, and will be planned again.
    pub(crate) fn failed(&self, error: &RepairError) {
        self.update(|progress| {
            progress.failures += 1;
            progress.last_failure = Some(error.to_string());
        });
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.inner.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_are_counted_by_what_they_still_survive() {
        let mut found = Redundancy::default();
        for missing in [0, 0, 1, 2, 3] {
            found.count(2, missing, 0);
        }
        assert_eq!(found.stripes, 5);
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(2, 2), (1, 1), (0, 1)]));
        assert_eq!((found.stripes_exposed, found.stripes_lost, found.positions_missing), (3, 1, 6));
    }

    #[test]
    fn what_does_not_answer_is_at_risk_and_not_lost() {
        let mut found = Redundancy::default();
        for (missing, unreachable) in [(0, 1), (1, 1), (1, 2), (0, 6), (3, 1)] {
            found.count(2, missing, unreachable);
        }
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(1, 1), (0, 1)]));
        assert_eq!((found.stripes_unreachable, found.stripes_lost, found.stripes_exposed), (2, 1, 5));
        assert_eq!((found.positions_missing, found.positions_unreachable), (5, 11));
    }

    #[test]
    fn a_meter_that_follows_knows_nothing_of_the_data() {
        let meter = Meter::default();
        meter.lead(Leadership::Leading);
        let mut away = Away::default();
        away.silent(cairn_core::DriveId(1), WallTime(5));
        let found = Redundancy { as_of_index: Some(LogIndex(9)), stripes: 3, ..Redundancy::default() };
        meter.publish(found.clone(), away);
        meter.exposed(Exposure::default());
        assert_eq!(meter.redundancy().exposed_since, Some(WallTime(5)));
        assert!(meter.exposure().is_some());
        meter.publish(found, Away::default());
        meter.exposed(Exposure::default());
        assert!(meter.exposure().is_none(), "a count that comes too late says nothing");
        meter.update(|progress| progress.passes += 1);
        meter.lead(Leadership::Leading);
        assert_eq!(meter.redundancy().stripes, 3);
        meter.lead(Leadership::Unknown);
        assert_eq!(meter.redundancy(), Redundancy::default());
        assert!(meter.away().is_nothing());
        assert_eq!(meter.progress().passes, 1, "what was done was done");
    }
}
