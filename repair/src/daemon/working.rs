//! Runs the steps of a plan with bounded concurrency, until they are done or interrupted.

use std::pin::pin;

use futures::{Stream, StreamExt, stream};
use tokio_util::sync::CancellationToken;

/// Runs up to `concurrency` steps at a time and reports each result. When `interrupt` completes, `cancel` is cancelled:
/// no further step starts, steps that observe the token abort, and the others finish.
pub(super) async fn work<S, F: Future>(
    steps: Vec<S>,
    at_once: usize,
    over: &CancellationToken,
    reason: impl Future<Output = ()>,
    step: impl Fn(S) -> F,
    mut tell: impl FnMut(F::Output),
) {
    let steps = stream::iter(steps).take_while(|_| std::future::ready(!over.is_cancelled()));
    let mut under_way = pin!(steps.map(step).buffer_unordered(at_once.max(1)));
    let mut reason = pin!(reason);
    while let Some(done) = next(under_way.as_mut(), over, reason.as_mut()).await {
        tell(done);
    }
}

/// Returns the next completed step. `interrupt` is polled even when all steps have started.
async fn next<T>(
    mut under_way: impl Stream<Item = T> + Unpin,
    over: &CancellationToken,
    reason: impl Future<Output = ()>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = reason, if !over.is_cancelled() => over.cancel(),
        done = under_way.next() => return done,
    }
    under_way.next().await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn interrupt_cancels_running_steps_and_starts_no_more() {
        let over = CancellationToken::new();
        let mut told = Vec::new();
        let step = |seconds| {
            let over = over.clone();
            async move { over.run_until_cancelled(sleep(Duration::from_secs(seconds))).await.map(|()| seconds) }
        };
        // The fourth step starts when the first completes, before the interrupt.
        work(vec![1, 30, 20, 5], 3, &over, sleep(Duration::from_secs(3)), step, |done| told.push(done)).await;
        assert_eq!(told, [Some(1), None, None, None]);
        told.clear();
        work(vec![1, 2], 3, &over, std::future::pending(), step, |done| told.push(done)).await;
        assert!(told.is_empty(), "already cancelled");
        let over = CancellationToken::new();
        work(vec![2, 1], 3, &over, std::future::pending(), |n| std::future::ready(Some(n)), |done| told.push(done))
            .await;
        assert_eq!((told.len(), over.is_cancelled()), (2, false));
    }
}
