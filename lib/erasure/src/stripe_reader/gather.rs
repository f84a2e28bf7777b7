//! Hedged reads: if a drive is slow, its data is also decoded from the other chunks, and the first result wins.
//!
//! ```text
//! concurrent reads --all succeed-------------------------------------------> bytes
//!        |--------- one fails -------> degraded read ----------------------> bytes
//!        +--------- one is slow -----> degraded read in parallel --first---> bytes
//!                                      (an avoided drive is read only if the degraded read fails)
//! ```
//!
//! Slowness is not a fault and is not reported for repair.

use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use cairn_core::ChunkError;
use cairn_core::stripe::ChunkRun;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::survey::Noted;
use super::{ReadStripeError, StripeReader};
use crate::stripe_places::StripePlaces;

/// The state of the read of one chunk range.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    /// The data was read and verified.
    Here(Bytes),
    Failed(ChunkError),
    /// The read has not finished or was not started.
    Late,
}

impl From<Result<Bytes, ChunkError>> for Outcome {
    fn from(fetched: Result<Bytes, ChunkError>) -> Self {
        fetched.map_or_else(Self::Failed, Self::Here)
    }
}

/// A read in progress, which yields its index and result.
type Fetch<'a> = BoxFuture<'a, (usize, Result<Bytes, ChunkError>)>;

/// A degraded read that races the slow reads.
type Around<'a> = Pin<Box<dyn Future<Output = Result<Vec<Bytes>, ReadStripeError>> + Send + 'a>>;

impl StripeReader {
    /// Reads all ranges, hedging if necessary. `first` is a read of the first range that has already started.
    pub(super) async fn gather<'a>(
        &'a self,
        stripe: &'a StripePlaces,
        runs: Vec<ChunkRun>,
        first: Option<BoxFuture<'a, Result<Bytes, ChunkError>>>,
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        let (noted, began) = (Noted::default(), Instant::now());
        let bytes = runs.iter().map(|run| run.range.len()).max().unwrap_or(0);
        let mut outcomes = vec![Outcome::Late; runs.len()];
        let mut fetches: FuturesUnordered<Fetch<'a>> = FuturesUnordered::new();
        let begun = usize::from(first.is_some());
        if let Some(first) = first {
            fetches.push(Box::pin(async move { (0, first.await) }));
        }
        let wanted = runs[begun..].iter().fold(0, |all, run| all | 1 << run.position);
        let shunned = self.paces.shunned(stripe, wanted) & wanted;
        let is_shunned = |run: &ChunkRun| shunned >> run.position & 1 == 1;
        let mut unasked = Vec::new();
        for (at, run) in runs.iter().enumerate().skip(begun) {
            if is_shunned(run) {
                unasked.push(at);
            } else {
                fetches.push(self.run(stripe, at, run.clone()));
            }
        }
        let beside = |outcomes: &[Outcome]| -> Option<Around<'a>> {
            let outcomes = runs.iter().cloned().zip(outcomes.iter().cloned()).collect();
            Some(Box::pin(self.read_around(stripe, outcomes, noted.clone())))
        };
        // A page cache hit completes immediately and needs no timer.
        while let Poll::Ready(Some((at, fetched))) = futures::poll!(fetches.next()) {
            outcomes[at] = fetched.into();
        }
        let mut around = if unasked.is_empty() { None } else { beside(&outcomes) };
        // If the hedge fails, it is not repeated, and the slow reads are awaited.
        let (mut hopeless, mut look) = (false, began + self.paces.patience(bytes));
        let mut told = false;
        while fetches.len() + unasked.len() > 0 {
            tokio::select! {
                biased;
                Some((at, fetched)) = fetches.next(), if !fetches.is_empty() => {
                    if fetched.is_ok() {
                        self.paces.answered(drive_of(stripe, &runs[at]), runs[at].range.len(), began.elapsed());
                    }
                    outcomes[at] = fetched.into();
                }
                read = async { around.as_mut().expect("guarded by is_some").await }, if around.is_some() => {
                    if read.is_ok() {
                        // The hedge did not see faults that occurred after it started.
                        for (run, outcome) in runs.iter().zip(outcomes) {
                            if let Outcome::Failed(error) = outcome {
                                self.report(stripe, &noted, run.position, &error);
                            }
                        }
                        return read;
                    }
                    (around, hopeless) = (None, true);
                    fetches.extend(unasked.drain(..).map(|at| self.run(stripe, at, runs[at].clone())));
                }
                () = sleep_until(look), if around.is_none() && !hopeless => {
                    let late = || runs.iter().zip(&outcomes).filter(|(_, outcome)| matches!(outcome, Outcome::Late));
                    if !told {
                        told = true;
                        let took = began.elapsed();
                        late().for_each(|(run, _)| self.paces.late(drive_of(stripe, run), run.range.len(), took));
                    }
                    let waiting = late().fold(0, |all, (run, _)| all | 1 << run.position);
                    if self.paces.shunned(stripe, 0) & waiting == waiting || self.paces.allows() {
                        around = beside(&outcomes);
                    }
                    look = Instant::now() + self.paces.patience(bytes);
                }
            }
        }
        drop(around);
        if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Here(_))) {
            let here = outcomes.into_iter().filter_map(|outcome| match outcome {
                Outcome::Here(bytes) => Some(bytes),
                _ => None,
            });
            return Ok(here.collect());
        }
        self.read_around(stripe, runs.into_iter().zip(outcomes).collect(), noted).await
    }

    fn run<'a>(&'a self, stripe: &'a StripePlaces, at: usize, run: ChunkRun) -> Fetch<'a> {
        Box::pin(async move { (at, self.fetch(stripe, run.position, run.range).await) })
    }
}

fn drive_of(stripe: &StripePlaces, run: &ChunkRun) -> cairn_core::DriveId {
    stripe.positions[run.position as usize].drive
}
