//! Passes the findings of a storage-only node's scrubs to a member, which surveys the chunks and forwards them to the repair leader.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use cairn_core::{ChunkName, LogIndex, StripeId, WriteId};
use tokio::time::{Instant, sleep};

use super::damage::DamageSet;

/// A damaged chunk on the wire: its stripe and position, its write, and its `DamageRecord::index`.
pub type DamagedChunk = (StripeId, u8, WriteId, LogIndex);

/// The limit on the chunks in one relayed report. Each costs a read of its stripe's row.
pub const RELAY_CHUNKS_MAX: usize = 256;

const INTERVAL: Duration = Duration::from_secs(1);

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Damage that is not repaired is reported again, because the member that received it may have been lost.
const RESEND_INTERVAL: Duration = Duration::from_secs(60);

/// The node knows no log index, so it marks a new finding with the lowest one that makes the member survey a known chunk again.
const NEW: LogIndex = LogIndex(1);

const REPEATED: LogIndex = LogIndex(0);

/// Reports each new finding until it is received. `send` returns the member that received the report, and the chunks that are still
/// referenced. The others are forgotten.
pub async fn run<M: Copy + Eq, E: Display, F: Future<Output = Result<(M, Vec<DamagedChunk>), E>>>(
    damage: &DamageSet,
    send: impl Fn(Vec<DamagedChunk>) -> F,
) -> Infallible {
    let (mut unsent, mut resend_at, mut recipient) = (BTreeMap::new(), Instant::now(), None);
    // Whether a finding may have been lost, through a restart of this node or with a member that had not forwarded it yet.
    let mut resends_as_new = true;
    loop {
        sleep(INTERVAL).await;
        let mut new = damage.take_findings();
        if Instant::now() >= resend_at {
            resend_at = Instant::now() + RESEND_INTERVAL;
            let all = damage.snapshot().into_keys();
            match std::mem::take(&mut resends_as_new) {
                true => new.extend(all),
                false => all.for_each(|chunk| _ = unsent.entry(chunk).or_insert(REPEATED)),
            }
        }
        unsent.extend(new.into_iter().map(|chunk| (chunk, NEW)));
        unsent.retain(|chunk, _| damage.contains(*chunk));
        let due: Vec<_> = unsent.iter().map(|(it, index)| (it.stripe, it.position, it.write, *index)).collect();
        for batch in due.chunks(RELAY_CHUNKS_MAX) {
            let (member, referenced) = match send(batch.to_vec()).await {
                Ok(reply) => reply,
                // Go on to the next batch, so that one that always fails cannot starve the others.
                Err(error) => {
                    tracing::warn!(%error, chunks = batch.len(), "cannot report damaged chunks; will retry");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            resends_as_new |= recipient.replace(member).is_some_and(|previous| previous != member);
            for sent @ &(stripe, position, write, _) in batch {
                let chunk = ChunkName { stripe, position, write };
                unsent.remove(&chunk);
                if !referenced.contains(sent) {
                    damage.remove(chunk);
                }
            }
        }
    }
}
