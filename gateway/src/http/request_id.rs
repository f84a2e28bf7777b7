//! The name of one request, in every answer and in the lines that are logged on the way to it.

use core::fmt;
use core::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::{Entropy, NodeId};
use hex_simd::{AsOut as _, AsciiCase};
use http::HeaderValue;

/// How long a name is, and that of a node.
const DIGITS: usize = 16;

tokio::task_local! {
    static ANSWERED: RequestId;
}

/// Runs what answers a request.
pub fn scope<F: Future>(id: RequestId, work: F) -> impl Future<Output = F::Output> {
    ANSWERED.scope(id, work)
}

/// The request that this task is answering, if it is.
pub fn current() -> Option<RequestId> {
    ANSWERED.try_with(|id| *id).ok()
}

/// Makes names that differ within a node and are unlikely to meet those of another start.
#[derive(Debug)]
pub struct RequestIds {
    node: NodeId,
    start: u64,
    next: AtomicU64,
}

/// The name of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId {
    node: NodeId,
    number: u64,
}

impl RequestIds {
    /// Begins where chance says.
    pub fn new(node: NodeId, entropy: &dyn Entropy) -> Self {
        Self { node, start: entropy.next_u64(), next: AtomicU64::new(0) }
    }

    /// The next name. An odd factor visits every number once before the first comes again.
    pub fn next(&self) -> RequestId {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        RequestId { node: self.node, number: self.start.wrapping_add(count.wrapping_mul(0x9E37_79B9_7F4A_7C15)) }
    }
}

impl RequestId {
    /// What `x-amz-id-2` says: the node that answered, then the request.
    pub fn extended(&self) -> String {
        format!("{}/{self}", self.node)
    }

    /// It and [the longer name](Self::extended), for every answer: without the detours of `fmt`.
    pub fn headers(&self) -> [HeaderValue; 2] {
        let mut text = [b'/'; 2 * DIGITS + 1];
        let write = |number: u64, to: &mut [u8], case| _ = hex_simd::encode(&number.to_be_bytes(), to.as_out(), case);
        write(self.node.0, &mut text[..DIGITS], AsciiCase::Lower);
        write(self.number, &mut text[DIGITS + 1..], AsciiCase::Upper);
        [&text[DIGITS + 1..], &text].map(|text| HeaderValue::from_bytes(text).expect("digits are a header's value"))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$X}", self.number)
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn names_differ() {
        let ids = RequestIds::new(NodeId(0xA5), &*SeededEntropy::new(1));
        let (a, b) = (ids.next(), ids.next());
        assert_ne!(a, b);
        assert_eq!(a.to_string().len(), 16);
        assert_eq!(a.extended(), format!("00000000000000a5/{a}"));
        assert_eq!(a.headers(), [a.to_string(), a.extended()]);
    }
}
