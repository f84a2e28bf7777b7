//! Tests of `daemon::steps`.

use std::time::Duration;

use cairn_repair::daemon::steps::run_steps;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

#[tokio::test(start_paused = true)]
async fn interrupt_cancels_running_steps_and_starts_no_more() {
    let cancel = CancellationToken::new();
    let mut results = Vec::new();
    let step = |seconds| {
        let cancel = cancel.clone();
        async move { cancel.run_until_cancelled(sleep(Duration::from_secs(seconds))).await.map(|()| seconds) }
    };
    // The fourth step starts when the first completes, before the interrupt.
    run_steps(vec![1, 30, 20, 5], 3, &cancel, sleep(Duration::from_secs(3)), step, |done| results.push(done)).await;
    assert_eq!(results, [Some(1), None, None, None]);
    results.clear();
    run_steps(vec![1, 2], 3, &cancel, std::future::pending(), step, |done| results.push(done)).await;
    assert!(results.is_empty(), "already cancelled");
    let cancel = CancellationToken::new();
    run_steps(
        vec![2, 1],
        3,
        &cancel,
        std::future::pending(),
        |n| std::future::ready(Some(n)),
        |done| results.push(done),
    )
    .await;
    assert_eq!((results.len(), cancel.is_cancelled()), (2, false));
}
