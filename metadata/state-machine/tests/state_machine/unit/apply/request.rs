//! Tests of `apply::request`.

use cairn_state_machine::apply::request::{admit, store};
use cairn_state_machine::apply::transaction::Transaction;
use cairn_state_machine::operation::OPERATION_BYTES_MAX;
use cairn_state_machine::outcome::{Outcome, Rejection};

use crate::apply::{GATEWAY, Harness};

#[test]
fn rejections_that_exceed_a_row_lose_their_reasons() {
    let (mut harness, _) = Harness::bootstrapped();
    let request = harness.request(GATEWAY);
    let long = Rejection::TargetUnavailable { name: "n".repeat(OPERATION_BYTES_MAX) };
    let mut outcomes = [Outcome::Done, Outcome::Rejected(long)];
    let mut rows = Transaction::new(&harness.rows);
    store(&mut rows, request, &mut outcomes).unwrap();
    assert_eq!(outcomes, [Outcome::Done, Outcome::Rejected(Rejection::TooLarge)]);
    assert_eq!(admit(&mut rows, request).unwrap().unwrap(), outcomes);
}
