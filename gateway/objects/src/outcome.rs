//! Combines the outcomes of operations that were proposed together.

use cairn_state_machine::Outcome;

/// The outcome of a sequence of dependent operations: the first rejection, which caused any later ones, or else the
/// last outcome.
pub fn last_or_first_refusal(outcomes: Vec<Outcome>) -> Outcome {
    let refused = |outcome: &Outcome| matches!(outcome, Outcome::Refused(_));
    let outcome = outcomes.into_iter().reduce(|before, next| if refused(&before) { before } else { next });
    outcome.expect("each operation has one outcome")
}
