//! The packing task: moves inline extents out of the metadata as soon as they fill a stripe, regardless of other repair
//! work.
//!
//! Packing is part of the write path, so it is not rate limited. Pausing repair does stop it; once the inline limit is
//! reached, writers then erasure-code small objects themselves.

use cairn_state_machine::Row;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use tokio_util::sync::CancellationToken;

use super::failed;
use crate::error::RepairError;
use crate::execute::compact::RewriteContext;
use crate::execute::pack;
use crate::lease;
use crate::status::jobs::JobKind;

/// Polls for work until the daemon stops.
pub(super) async fn pack(context: RewriteContext) {
    let RewriteContext { status, config, stop, .. } = &context;
    let mut ticker = tokio::time::interval(config.pack_interval);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = ticker.tick() => {}
        }
        let packed = repeat_until_idle(
            stop,
            || pack_one_stripe(&context),
            |extents| {
                status.update(|progress| progress.extents_packed += extents);
            },
        );
        if let Err(error) = packed.await {
            failed(status, &error);
            ticker.reset_after(config.retry_delay);
        }
    }
}

/// Packs one stripe if this daemon holds the lease and repair is not paused.
async fn pack_one_stripe(context: &RewriteContext) -> Result<u64, RepairError> {
    let RewriteContext { stripes, status, clock, .. } = context;
    if !lease::is_held(&stripes.client)? {
        return Ok(0);
    }
    let rows = stripes.client.read_stale();
    let paused = RepairSettingsRow::get(&rows, &())?.unwrap_or_default().paused;
    status.jobs().set_remaining(JobKind::Pack, pack::due(&rows)?, clock.elapsed());
    drop(rows);
    if paused {
        return Ok(0);
    }
    let packed = pack::pack_stripe(stripes, status).await?;
    if packed.chunks > 0 {
        status.jobs().record_done(JobKind::Pack, packed, clock.elapsed());
    }
    Ok(packed.chunks)
}

/// Repeats a step and reports its progress until there is nothing left to do. A stop request waits for at most one
/// step.
async fn repeat_until_idle<F: Future<Output = Result<u64, RepairError>>>(
    stop: &CancellationToken,
    mut step: impl FnMut() -> F,
    mut on_progress: impl FnMut(u64),
) -> Result<(), RepairError> {
    while !stop.is_cancelled() {
        match step().await? {
            0 => break,
            done => on_progress(done),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_core::{StripeId, WriteId};

    use super::*;

    #[tokio::test]
    async fn stop_takes_effect_between_steps() {
        let stop = CancellationToken::new();
        let mut steps = 0;
        let endless = repeat_until_idle(
            &stop,
            || std::future::ready(Ok(1)),
            |_| {
                steps += 1;
                if steps == 3 {
                    stop.cancel();
                }
            },
        );
        endless.await.unwrap();
        assert_eq!(steps, 3);
    }

    #[tokio::test]
    async fn repetition_ends_when_a_step_is_idle_or_fails() {
        let stop = CancellationToken::new();
        let (mut left, mut reported) = (4, Vec::new());
        let step = || {
            left -= 1;
            std::future::ready(Ok(left))
        };
        repeat_until_idle(&stop, step, |done| reported.push(done)).await.unwrap();
        assert_eq!(reported, [3, 2, 1]);
        let no_drive = || RepairError::NoDrive(StripeId(WriteId::from_bytes([0; 16])));
        let failing = repeat_until_idle(&stop, || std::future::ready(Err(no_drive())), |_| panic!("nothing was done"));
        assert!(matches!(failing.await, Err(RepairError::NoDrive(_))));
    }
}
