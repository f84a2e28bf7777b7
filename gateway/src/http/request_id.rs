//! Request ids, which appear in every response and in the log lines of the request.

use core::fmt;
use core::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::{Entropy, NodeId};
use hex_simd::{AsOut as _, AsciiCase};
use http::HeaderValue;

const DIGITS: usize = 16;

tokio::task_local! {
    static CURRENT: RequestId;
}

/// Runs `work` with `id` as the current request id.
pub fn scope<F: Future>(id: RequestId, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(id, work)
}

/// The id of the request that this task is serving, if any.
pub fn current() -> Option<RequestId> {
    CURRENT.try_with(|id| *id).ok()
}

/// Generates ids that are unique within a process and unlikely to collide across restarts.
#[derive(Debug)]
pub struct RequestIds {
    node: NodeId,
    start: u64,
    next: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId {
    node: NodeId,
    number: u64,
}

impl RequestIds {
    /// Starts at a random value.
    pub fn new(node: NodeId, entropy: &dyn Entropy) -> Self {
        Self { node, start: entropy.next_u64(), next: AtomicU64::new(0) }
    }

    /// Multiplying by an odd constant visits every `u64` once before it repeats.
    pub fn next(&self) -> RequestId {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        RequestId { node: self.node, number: self.start.wrapping_add(count.wrapping_mul(0x9E37_79B9_7F4A_7C15)) }
    }
}

impl RequestId {
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The value of `x-amz-id-2`: the node id, then the request id.
    pub fn extended(&self) -> String {
        format!("{}/{self}", self.node)
    }

    /// The id and the [extended id](Self::extended) as header values. Avoids `fmt`, because it runs for every response.
    pub fn headers(&self) -> [HeaderValue; 2] {
        let mut text = [b'/'; 2 * DIGITS + 1];
        let write = |number: u64, to: &mut [u8], case| _ = hex_simd::encode(&number.to_be_bytes(), to.as_out(), case);
        write(self.node.0, &mut text[..DIGITS], AsciiCase::Lower);
        write(self.number, &mut text[DIGITS + 1..], AsciiCase::Upper);
        [&text[DIGITS + 1..], &text]
            .map(|text| HeaderValue::from_bytes(text).expect("hex digits are a valid header value"))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$X}", self.number)
    }
}
