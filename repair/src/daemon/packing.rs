//! Packing: small objects leave the metadata once they fill a stripe, whatever else is being repaired.
//!
//! It is a part of writing, so it goes as fast as it can. A pause holds it like everything else that moves data: what then comes beyond
//! what the metadata may carry is coded by those who write.

use cairn_state_machine::Row;
use cairn_state_machine::rows::repair::RepairWishesRow;
use tokio_util::sync::CancellationToken;

use super::failed;
use crate::compact::Rewriter;
use crate::error::RepairError;
use crate::execute::rewrite;
use crate::jobs::JobKind;
use crate::lease;

/// Looks all the time, until told to stop.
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

/// One step, if it is this daemon's to do and repair is not paused.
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

/// Repeats a step, and tells what it did, until it finds nothing more to do or it is time to stop: a stop waits for one
/// step at most.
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
    async fn a_stop_is_heard_between_two_steps() {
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
    async fn steps_end_when_one_finds_nothing_or_fails() {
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
