//! The packing task: moves inline extents out of the metadata as soon as they fill a stripe, regardless of other repair
//! work.
//!
//! Packing is part of the write path, so it is not rate limited. Pausing repair does stop it; once the inline limit is
//! reached, writers then erasure-code small objects themselves.

use cairn_state_machine::Row;
use cairn_state_machine::rows::repair::RepairWishesRow;
use tokio_util::sync::CancellationToken;

use super::failed;
use crate::compact::Rewriter;
use crate::error::RepairError;
use crate::execute::rewrite;
use crate::jobs::JobKind;
use crate::lease;

/// Polls for work until the daemon stops.
pub(super) async fn pack(writer: Rewriter) {
    let Rewriter { meter, config, stop, .. } = &writer;
    let mut look = tokio::time::interval(config.rewrite_interval);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = look.tick() => {}
        }
        let packed = while_it_helps(
            stop,
            || pack_a_stripe(&writer),
            |extents| {
                meter.update(|progress| progress.extents_packed += extents);
            },
        );
        if let Err(error) = packed.await {
            failed(meter, &error);
            look.reset_after(config.retry_delay);
        }
    }
}

/// Packs one stripe if this daemon holds the lease and repair is not paused.
async fn pack_a_stripe(writer: &Rewriter) -> Result<u64, RepairError> {
    let Rewriter { stripes, meter, clock, .. } = writer;
    if !lease::holds(&stripes.client)? {
        return Ok(0);
    }
    let rows = stripes.client.read_stale();
    let paused = RepairWishesRow::get(&rows, &())?.unwrap_or_default().paused;
    meter.jobs().plan(JobKind::Pack, rewrite::due(&rows)?, clock.elapsed());
    drop(rows);
    if paused {
        return Ok(0);
    }
    let packed = rewrite::rewrite(stripes, meter).await?;
    if packed.chunks > 0 {
        meter.jobs().did(JobKind::Pack, packed, clock.elapsed());
    }
    Ok(packed.chunks)
}

/// Repeats a step and reports its progress until there is nothing left to do. A stop request waits for at most one
/// step.
async fn while_it_helps<F: Future<Output = Result<u64, RepairError>>>(
    stop: &CancellationToken,
    mut step: impl FnMut() -> F,
    mut tell: impl FnMut(u64),
) -> Result<(), RepairError> {
    while !stop.is_cancelled() {
        match step().await? {
            0 => break,
            done => tell(done),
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
        let endless = while_it_helps(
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
        let (mut left, mut told) = (4, Vec::new());
        let step = || {
            left -= 1;
            std::future::ready(Ok(left))
        };
        while_it_helps(&stop, step, |done| told.push(done)).await.unwrap();
        assert_eq!(told, [3, 2, 1]);
        let nowhere = || RepairError::NoDrive(StripeId(WriteId::from_bytes([0; 16])));
        let failing = while_it_helps(&stop, || std::future::ready(Err(nowhere())), |_| panic!("nothing was done"));
        assert!(matches!(failing.await, Err(RepairError::NoDrive(_))));
    }
}
