//! Waiting for runs, and not for ever: where a drive is late, the others are asked for its bytes, and whoever is first wins.
//!
//! ```text
//! runs side by side --all here--------------------------------------------> bytes
//!        |--------- one failed ------> read around it --------------------> bytes
//!        +--------- one is late -----> read around it, beside it ----first> bytes
//!                                         (a shunned drive is not asked at all while the others can give its bytes)
//! ```
//!
//! A drive that is late has done nothing wrong: nobody reports it to whoever repairs.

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

/// What became of a run until now.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    /// Its bytes are here, every block checked.
    Here(Bytes),
    /// Its chunk cannot give them.
    Failed(ChunkError),
    /// Nobody has answered yet, or was asked.
    Late,
}

impl From<Result<Bytes, ChunkError>> for Outcome {
    fn from(fetched: Result<Bytes, ChunkError>) -> Self {
        fetched.map_or_else(Self::Failed, Self::Here)
    }
}

/// A run that is being read, with its place among the others.
type Fetch<'a> = BoxFuture<'a, (usize, Result<Bytes, ChunkError>)>;

/// A read that goes on around those who are late.
type Around<'a> = Pin<Box<dyn Future<Output = Result<Vec<Bytes>, ReadStripeError>> + Send + 'a>>;

impl StripeReader {
    /// The bytes of all runs. The first one may have been asked for already.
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
        // What the kernel remembers is here at once, and costs no look at a clock.
        while let Poll::Ready(Some((at, fetched))) = futures::poll!(fetches.next()) {
            outcomes[at] = fetched.into();
        }
        let mut around = if unasked.is_empty() { None } else { beside(&outcomes) };
        // Once they have failed, the others have nothing more to give; who is late is waited for.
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
                read = async { around.as_mut().expect("only while there is one").await }, if around.is_some() => {
                    if read.is_ok() {
                        // What failed meanwhile was not seen by the read that has won.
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
