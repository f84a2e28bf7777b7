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

use cairn_core::ChunkError;
use cairn_core::spans::{self, Step};
use cairn_core::stripe::ChunkRange;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::read_state::ReportedFaults;
use super::{Parts, ReadStripeError, StripeReader};
use crate::stripe_placement::StripePlacement;

/// The state of the read of one chunk range.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    Ready(Parts),
    Failed(ChunkError),
    /// The read has not finished or was not started.
    Pending,
}

impl Outcome {
    fn into_parts(self) -> Option<Parts> {
        match self {
            Self::Ready(parts) => Some(parts),
            Self::Failed(_) | Self::Pending => None,
        }
    }
}

impl From<Result<Parts, ChunkError>> for Outcome {
    fn from(fetched: Result<Parts, ChunkError>) -> Self {
        fetched.map_or_else(Self::Failed, Self::Ready)
    }
}

/// A read in progress, which yields its index and result.
type Fetch<'a> = BoxFuture<'a, (usize, Result<Parts, ChunkError>)>;

/// A degraded read that races the slow reads.
type Hedge<'a> = Pin<Box<dyn Future<Output = Result<Vec<Parts>, ReadStripeError>> + Send + 'a>>;

impl StripeReader {
    /// Reads all ranges, hedging if necessary. `first` is an already started read of the first range. The hedge delay begins only
    /// when the future `turn` has completed.
    pub(super) async fn read_hedged<'a>(
        &'a self,
        stripe: &'a StripePlacement,
        runs: Vec<ChunkRange>,
        first: Option<BoxFuture<'a, Result<Parts, ChunkError>>>,
        mut turn: Option<BoxFuture<'a, ()>>,
    ) -> Result<Vec<Parts>, ReadStripeError> {
        let (reported, started) = (ReportedFaults::default(), Instant::now());
        let bytes = runs.iter().map(|run| run.range.len()).max().unwrap_or(0);
        let mut outcomes = vec![Outcome::Pending; runs.len()];
        let (mut fetches, mut skipped, avoided) = self.start_reads(stripe, &runs, first);
        let start_hedge = |outcomes: &[Outcome]| -> Option<Hedge<'a>> {
            let outcomes = runs.iter().cloned().zip(outcomes.iter().cloned()).collect();
            let (span, reported) = (spans::start(Step::HedgedRead), reported.clone());
            Some(Box::pin(async move { span.finish(self.read_degraded(stripe, outcomes, reported).await) }))
        };
        // A page cache hit completes immediately and needs no timer.
        while let Poll::Ready(Some((at, fetched))) = futures::poll!(fetches.next()) {
            outcomes[at] = fetched.into();
        }
        let delay_from = |start: Instant| start..start + self.hedge_policy.hedge_delay(bytes);
        let (mut hedge, mut delay) = (None, delay_from(started));
        // A hedge decodes without the chunks whose reads are pending. If it fails, another attempt can succeed only after one of
        // those reads has finished, so remember how many were pending.
        let (mut pending_at_hedge, mut recorded) = (usize::MAX, false);
        while fetches.len() + skipped.len() > 0 {
            let pending = fetches.len() + skipped.len();
            if fetches.is_empty() && hedge.is_none() {
                // Only the ranges on drives that are avoided as slow remain. No read was sent to them, so hedge at once.
                (hedge, pending_at_hedge) = (start_hedge(&outcomes), pending);
            }
            tokio::select! {
                biased;
                Some((at, fetched)) = fetches.next(), if !fetches.is_empty() => {
                    if fetched.is_ok() {
                        self.hedge_policy.record_response(drive_of(stripe, &runs[at]), runs[at].range.len(), started.elapsed());
                    }
                    outcomes[at] = fetched.into();
                }
                read = async { hedge.as_mut().expect("guarded by is_some").await }, if hedge.is_some() => {
                    if read.is_ok() {
                        // Report the failed reads here, because the hedge has not reported those that failed after it started.
                        for (run, outcome) in runs.iter().zip(outcomes) {
                            if let Outcome::Failed(error) = outcome {
                                self.report(stripe, &reported, run.position, &error);
                            }
                        }
                        return read;
                    }
                    hedge = None;
                    fetches.extend(skipped.drain(..).map(|at| self.run(stripe, at, runs[at].clone())));
                }
                () = async { turn.as_mut().expect("guarded by is_some").await }, if turn.is_some() => {
                    (turn, delay) = (None, delay_from(Instant::now()));
                }
                () = sleep_until(delay.end), if turn.is_none() && hedge.is_none() && pending < pending_at_hedge => {
                    let late = || runs.iter().zip(&outcomes).filter(|(_, outcome)| matches!(outcome, Outcome::Pending));
                    for (run, _) in late().filter(|(run, _)| !is_avoided(avoided, run)) {
                        if !recorded {
                            self.hedge_policy.record_unfinished(drive_of(stripe, run), run.range.len(), started.elapsed());
                        }
                        self.hedge_policy.record_late(drive_of(stripe, run), delay.start);
                    }
                    recorded = true;
                    let waiting = late().fold(0, |all, (run, _)| all | 1 << run.position);
                    if self.hedge_policy.avoided(stripe, 0) & waiting == waiting || self.hedge_policy.try_take_token() {
                        (hedge, pending_at_hedge) = (start_hedge(&outcomes), pending);
                    }
                    delay = delay_from(Instant::now());
                }
            }
        }
        drop(hedge);
        if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Ready(_))) {
            return Ok(outcomes.into_iter().filter_map(Outcome::into_parts).collect());
        }
        self.read_degraded(stripe, runs.into_iter().zip(outcomes).collect(), reported).await
    }

    /// Starts the reads of all ranges except those on drives that are avoided as slow. Returns the reads, the indexes of the
    /// skipped ranges, and the mask of their positions.
    fn start_reads<'a>(
        &'a self,
        stripe: &'a StripePlacement,
        runs: &[ChunkRange],
        first: Option<BoxFuture<'a, Result<Parts, ChunkError>>>,
    ) -> (FuturesUnordered<Fetch<'a>>, Vec<usize>, u32) {
        let fetches: FuturesUnordered<Fetch<'a>> = FuturesUnordered::new();
        let started_count = usize::from(first.is_some());
        if let Some(first) = first {
            fetches.push(Box::pin(async move { (0, first.await) }));
        }
        let wanted = runs[started_count..].iter().fold(0, |all, run| all | 1 << run.position);
        let avoided = self.hedge_policy.avoided(stripe, wanted) & wanted;
        let mut skipped = Vec::new();
        for (at, run) in runs.iter().enumerate().skip(started_count) {
            if is_avoided(avoided, run) {
                skipped.push(at);
            } else {
                fetches.push(self.run(stripe, at, run.clone()));
            }
        }
        (fetches, skipped, avoided)
    }

    fn run<'a>(&'a self, stripe: &'a StripePlacement, at: usize, run: ChunkRange) -> Fetch<'a> {
        Box::pin(async move { (at, self.fetch_parts(stripe, run.position, run.range).await) })
    }
}

fn is_avoided(avoided: u32, run: &ChunkRange) -> bool {
    avoided >> run.position & 1 == 1
}

fn drive_of(stripe: &StripePlacement, run: &ChunkRange) -> cairn_core::DriveId {
    stripe.positions[run.position as usize].drive
}
