//! Tests of `throttle::memory`.

use cairn_core::units::KIB;
use cairn_repair::throttle::memory::MoveBudget;
use futures::FutureExt as _;

#[test]
fn requests_are_admitted_while_they_fit() {
    let memory = MoveBudget::new(100 * KIB);
    let (first, second) = (memory.acquire(60 * KIB).now_or_never(), memory.acquire(40 * KIB).now_or_never());
    assert!(first.is_some() && second.is_some());
    assert!(memory.acquire(1).now_or_never().is_none());
    drop(first);
    assert!(memory.acquire(1 << 40).now_or_never().is_none(), "an oversized request must run alone");
    drop(second);
    assert!(memory.acquire(1 << 40).now_or_never().is_some());
}
