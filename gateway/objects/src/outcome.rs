//! Combines the outcomes of operations that were proposed together.

use cairn_state_machine::Outcome;

/// The outcome of a sequence of dependent operations: the first rejection, which caused any later ones, or else the
/// last outcome.
pub fn last_or_first_rejection(outcomes: Vec<Outcome>) -> Outcome {
    let is_rejected = |outcome: &Outcome| matches!(outcome, Outcome::Rejected(_));
    let outcome = outcomes.into_iter().reduce(|before, next| if is_rejected(&before) { before } else { next });
    outcome.expect("each operation has one outcome")
}
