//! The digests of a long body, beside everything else that is done with it.
//!
//! ```text
//! a piece arrives ----> a CRC, at once: it costs no more than fetching the bytes again would
//! an extent is whole -> MD5, in step with other streams; any other checksum beside it, on the coding pool
//! ```

use std::sync::Arc;

use bytes::Bytes;
use cairn_md5::Md5;
use cairn_state_machine::rows::object::ChecksumKind;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture, ready};
use tokio_util::sync::CancellationToken;

use crate::checksum::lane_scheduler::ScheduledStream;
use crate::checksum::{ChecksumHasher, Digests, ExpectedDigests};

/// Hashes one body. It is [shown](Self::observe) every byte, and then [given](Self::add) it.
pub struct StreamHasher {
    member: Arc<ScheduledStream>,
    kind: ChecksumKind,
    crc: Option<ChecksumHasher>,
    /// Behind the last extent that it was given. To wait for them hurries them.
    slow: BoxFuture<'static, Slow>,
}

/// MD5, and the checksum unless it is a CRC.
type Slow = (Md5, Option<ChecksumHasher>);

impl StreamHasher {
    /// Computes what these promises need, and a checksum of the default kind where they name none.
    pub fn new(expected_digests: &ExpectedDigests, member: Arc<ScheduledStream>) -> Self {
        let kind = expected_digests.kind();
        let (crc, other) = match ChecksumHasher::new(kind) {
            crc @ ChecksumHasher::Crc(..) => (Some(crc), None),
            other => (None, Some(other)),
        };
        Self { member, kind, crc, slow: ready((Md5::default(), other)).boxed() }
    }

    /// The next bytes that have arrived.
    pub fn observe(&mut self, piece: &[u8]) {
        if let Some(crc) = &mut self.crc {
            crc.update(piece);
        }
    }

    /// The next extent, once the one before is through. Its `memory` is held until it is hashed: soon after it is `needed` at the latest.
    pub async fn add(self, extent: Bytes, memory: impl Send + 'static, needed: CancellationToken) -> Self {
        let ((md5, other), member, hurried) = (self.slow.await, Arc::clone(&self.member), needed.clone());
        let hashed = tokio::spawn(async move {
            let other = OptionFuture::from(other.map(|mut other| {
                let extent = extent.clone();
                member.pool().run(extent.len(), move || {
                    other.update(&extent);
                    other
                })
            }));
            let slow = tokio::join!(member.update(md5, extent, hurried), other);
            drop(memory);
            slow
        });
        let slow = async move {
            needed.cancel();
            match hashed.await.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(slow) => slow,
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down, and whoever waits here goes with it.
                Err(Err(_)) => std::future::pending().await,
            }
        };
        Self { slow: slow.boxed(), ..self }
    }

    /// The end.
    pub async fn finish(self) -> Digests {
        let (md5, other) = self.slow.await;
        let checksum = self.crc.or(other).expect("it is a CRC or it is not");
        Digests { md5: md5.finish(), checksum: (self.kind, checksum.finish()) }
    }
}

impl core::fmt::Debug for StreamHasher {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "StreamHasher({:?})", self.kind)
    }
}

#[cfg(test)]
mod tests {
    use cairn_erasure::CodingPool;

    use super::*;
    use crate::checksum::lane_scheduler::LaneScheduler;
    use crate::checksum::{BodyHasher, KINDS};

    #[tokio::test]
    async fn every_kind_is_what_it_is_of_the_whole_body_though_no_company_comes() {
        let body: Bytes = (0..250_007u32).map(|at| (at % 251) as u8).collect();
        let together = LaneScheduler::new(CodingPool::per_core());
        let _silent: Vec<ScheduledStream> = (0..8).map(|_| together.join()).collect();
        for (kind, ..) in KINDS {
            let (expected_digests, memory) = (ExpectedDigests::default().with_default_kind(kind), Arc::new(()));
            let mut streamed = StreamHasher::new(&expected_digests, Arc::new(together.join()));
            for extent in body.chunks(100_003) {
                extent.chunks(7_001).for_each(|piece| streamed.observe(piece));
                streamed = streamed.add(body.slice_ref(extent), memory.clone(), CancellationToken::new()).await;
                assert_eq!(Arc::strong_count(&memory), 2, "only what waits to be hashed is held");
            }
            let mut whole = BodyHasher::new(&expected_digests);
            whole.update(&body);
            assert_eq!(streamed.finish().await, whole.finish());
        }
    }
}
