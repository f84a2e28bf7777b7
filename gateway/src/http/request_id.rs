//! Request ids, which appear in every response and in the log lines of the request.

use std::sync::atomic::{AtomicU64, Ordering};

pub use cairn_core::request::RequestId;
use cairn_core::request::RequestScope;
use cairn_core::{Entropy, NodeId};
use hex_simd::{AsOut as _, AsciiCase};
use http::HeaderValue;

const DIGITS: usize = 16;

/// Set in every id, so that its first digit is a letter. The XML parsers of some clients convert an id without one to a number.
const LEADING_BITS: u64 = 0b11 << 62;

/// The id of the request that this task is serving, if any.
pub fn current() -> Option<RequestId> {
    RequestScope::with(|scope| scope.id)
}

/// Generates ids that are unique within a process and unlikely to collide across restarts.
#[derive(Debug)]
pub struct RequestIds {
    node: NodeId,
    start: u64,
    next: AtomicU64,
}

impl RequestIds {
    pub fn new(node: NodeId, entropy: &dyn Entropy) -> Self {
        Self { node, start: entropy.next_u64(), next: AtomicU64::new(0) }
    }

    /// The ids look random but do not repeat, because multiplying the counter by an odd constant permutes the values of
    /// the other 62 bits.
    pub fn next(&self) -> RequestId {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        let number = self.start.wrapping_add(count.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        RequestId { node: self.node, number: number | LEADING_BITS }
    }
}

/// The id and the [extended id](RequestId::extended) as header values. This runs for every response, so it avoids the slower
/// `fmt`.
pub fn headers(id: RequestId) -> [HeaderValue; 2] {
    let mut text = [b'/'; 2 * DIGITS + 1];
    let write = |number: u64, to: &mut [u8], case| _ = hex_simd::encode(&number.to_be_bytes(), to.as_out(), case);
    write(id.node.0, &mut text[..DIGITS], AsciiCase::Lower);
    write(id.number, &mut text[DIGITS + 1..], AsciiCase::Upper);
    [&text[DIGITS + 1..], &text].map(|text| HeaderValue::from_bytes(text).expect("hex digits are a valid header value"))
}
