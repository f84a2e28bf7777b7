//! Combines the outcomes of operations that were proposed together.

use cairn_state_machine::Outcome;

/// What came of operations that build on each other: the outcome of the last one, or the refusal that the others follow
/// from.
pub fn last_or_first_refusal(outcomes: Vec<Outcome>) -> Outcome {
    let refused = |outcome: &Outcome| matches!(outcome, Outcome::Refused(_));
    let outcome = outcomes.into_iter().reduce(|before, next| if refused(&before) { before } else { next });
    outcome.expect("each operation has one outcome")
}
