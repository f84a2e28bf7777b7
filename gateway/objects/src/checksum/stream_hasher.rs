//! Computes the digests of a streamed body concurrently with its write.
//!
//! A CRC is updated as each piece arrives, which costs no more than loading the bytes again later. MD5 is computed per
//! extent by the lane scheduler, and any other checksum runs in parallel on the coding pool.

use std::sync::Arc;

use bytes::Bytes;
use cairn_md5::Md5;
use cairn_state_machine::rows::object::ChecksumKind;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture, ready};
use tokio_util::sync::CancellationToken;

use crate::checksum::lane_scheduler::ScheduledStream;
use crate::checksum::{ChecksumHasher, Digests, ExpectedDigests};

/// Hashes one body. Every byte must be passed first to [`Self::observe`] and then to [`Self::add`].
pub struct StreamHasher {
    stream: Arc<ScheduledStream>,
    kind: ChecksumKind,
    crc: Option<ChecksumHasher>,
    /// The hashers after the last added extent. Awaiting this future tells the lane scheduler to stop waiting for a batch.
    deferred: BoxFuture<'static, DeferredHashers>,
}

/// MD5, and the checksum unless it is a CRC.
type DeferredHashers = (Md5, Option<ChecksumHasher>);

impl StreamHasher {
    /// Uses the algorithm that the client requested, or the default.
    pub fn new(expected_digests: &ExpectedDigests, stream: Arc<ScheduledStream>) -> Self {
        let kind = expected_digests.kind();
        let (crc, other) = match ChecksumHasher::new(kind) {
            crc @ ChecksumHasher::Crc(..) => (Some(crc), None),
            other => (None, Some(other)),
        };
        Self { stream, kind, crc, deferred: ready((Md5::default(), other)).boxed() }
    }

    /// Updates the CRC with bytes that have just arrived.
    pub fn observe(&mut self, piece: &[u8]) {
        if let Some(crc) = &mut self.crc {
            crc.update(piece);
        }
    }

    /// Waits until the previous extent is hashed, and starts hashing this one. `memory` is held until that is done. The lane
    /// scheduler may delay the extent to batch it with others, until `needed` is cancelled.
    pub async fn add(self, extent: Bytes, memory: impl Send + 'static, needed: CancellationToken) -> Self {
        let ((md5, other), stream, needed_signal) = (self.deferred.await, Arc::clone(&self.stream), needed.clone());
        let hashed = tokio::spawn(async move {
            let other = OptionFuture::from(other.map(|mut other| {
                let extent = extent.clone();
                stream.pool().run(extent.len(), move || {
                    other.update(&extent);
                    other
                })
            }));
            let deferred = tokio::join!(stream.update(md5, extent, needed_signal), other);
            drop(memory);
            deferred
        });
        let deferred = async move {
            needed.cancel();
            match hashed.await.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(deferred) => deferred,
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down and will drop this task.
                Err(Err(_)) => std::future::pending().await,
            }
        };
        Self { deferred: deferred.boxed(), ..self }
    }

    /// Waits for the last extent and returns the digests.
    pub async fn finish(self) -> Digests {
        let (md5, other) = self.deferred.await;
        let checksum = self.crc.or(other).expect("exactly one checksum hasher is set");
        Digests { md5: md5.finish(), checksum: (self.kind, checksum.finish()) }
    }
}

cairn_core::opaque_debug!(StreamHasher, kind);

#[cfg(test)]
mod tests {
    use cairn_erasure::CodingPool;

    use super::*;
    use crate::checksum::lane_scheduler::LaneScheduler;
    use crate::checksum::{BodyHasher, KINDS};

    #[tokio::test]
    async fn streamed_digests_match_buffered_when_other_streams_are_idle() {
        let body: Bytes = (0..250_007u32).map(|at| (at % 251) as u8).collect();
        let scheduler = LaneScheduler::new(CodingPool::per_core());
        let _idle: Vec<ScheduledStream> = (0..8).map(|_| scheduler.register()).collect();
        for (kind, ..) in KINDS {
            let (expected_digests, memory) = (ExpectedDigests::default().with_default_kind(kind), Arc::new(()));
            let mut streamed = StreamHasher::new(&expected_digests, Arc::new(scheduler.register()));
            for extent in body.chunks(100_003) {
                extent.chunks(7_001).for_each(|piece| streamed.observe(piece));
                streamed = streamed.add(body.slice_ref(extent), memory.clone(), CancellationToken::new()).await;
                assert_eq!(Arc::strong_count(&memory), 2, "only the pending extent holds memory");
            }
            let mut whole = BodyHasher::new(&expected_digests);
            whole.update(&body);
            assert_eq!(streamed.finish().await, whole.finish());
        }
    }
}
