//! Runs the steps of a plan with bounded concurrency, until they are done or interrupted.

use std::pin::pin;

use futures::{Stream, StreamExt, stream};
use tokio_util::sync::CancellationToken;

/// Runs up to `concurrency` steps at a time and reports each result. When `interrupt` completes, `cancel` is cancelled:
/// no further step starts, steps that observe the token abort, and the others finish.
pub async fn run_steps<S, F: Future>(
    steps: Vec<S>,
    concurrency: usize,
    cancel: &CancellationToken,
    interrupt: impl Future<Output = ()>,
    step: impl Fn(S) -> F,
    mut on_done: impl FnMut(F::Output),
) {
    let steps = stream::iter(steps).take_while(|_| std::future::ready(!cancel.is_cancelled()));
    let mut in_flight = pin!(steps.map(step).buffer_unordered(concurrency.max(1)));
    let mut interrupt = pin!(interrupt);
    while let Some(done) = next(in_flight.as_mut(), cancel, interrupt.as_mut()).await {
        on_done(done);
    }
}

/// Returns the next completed step. `interrupt` is polled even when all steps have started.
async fn next<T>(
    mut in_flight: impl Stream<Item = T> + Unpin,
    cancel: &CancellationToken,
    interrupt: impl Future<Output = ()>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = interrupt, if !cancel.is_cancelled() => cancel.cancel(),
        done = in_flight.next() => return done,
    }
    in_flight.next().await
}
