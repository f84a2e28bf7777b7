//! Wildcard matching under a step budget.
//!
//! One client writes a policy, and another chooses the text to match, so together they could make matching take time proportional
//! to the product of the two lengths. Every comparison is therefore charged to a budget, and an evaluation that exhausts it
//! denies the request.

/// The budget of one evaluation, which amounts to a few hundred microseconds. A step is about one comparison of a byte. A policy
/// of maximum size that has only prefix patterns uses a quarter of it, for any object key.
const STEPS_MAX: usize = 100_000;

/// How many bytes count as one step when they are searched, compared or copied in bulk.
pub const BULK_BYTES_PER_STEP: usize = 16;

/// The remaining steps of one evaluation. Once they are exhausted, its result is meaningless and must be discarded.
#[derive(Debug)]
pub struct StepBudget {
    left: Option<usize>,
    meter: CostMeter,
}

/// Receives the number of steps that an evaluation has spent, so that the caller can throttle expensive clients.
pub type CostMeter = fn(usize);

impl Drop for StepBudget {
    fn drop(&mut self) {
        (self.meter)(STEPS_MAX - self.left.unwrap_or(0));
    }
}

impl StepBudget {
    /// A full budget, which reports the spent steps to `meter` when it is dropped.
    pub fn new(meter: CostMeter) -> Self {
        Self { left: Some(STEPS_MAX), meter }
    }

    /// Charges for work. Returns false if the budget does not cover it.
    pub fn spend(&mut self, steps: usize) -> bool {
        self.left = self.left.and_then(|left| left.checked_sub(steps));
        self.left.is_some()
    }

    /// Whether a charge has exceeded the budget, so that part of the evaluation was skipped.
    pub fn is_exhausted(&self) -> bool {
        self.left.is_none()
    }
}

/// Matches `text` against a pattern in which `*` matches any sequence of characters and `?` one character. Returns
/// false if the budget is exhausted.
pub fn wildcard_match(pattern: &str, text: &str, steps: &mut StepBudget) -> bool {
    escaped_match(pattern.as_bytes(), text, steps)
}

/// Escapes `*` and `?`, so that [`escaped_match`] matches them literally. The bytes that replace them cannot occur in UTF-8.
pub(crate) fn escape(byte: u8) -> u8 {
    match byte {
        b'*' => 0xFF,
        b'?' => 0xFE,
        other => other,
    }
}

pub(crate) fn unescape(byte: u8) -> u8 {
    match byte {
        0xFF => b'*',
        0xFE => b'?',
        other => other,
    }
}

/// Like [`wildcard_match`], for a pattern that may contain [escaped](escape) wildcards.
pub(crate) fn escaped_match(pattern: &[u8], text: &str, steps: &mut StepBudget) -> bool {
    let (text, mut at, mut read) = (text.as_bytes(), 0, 0);
    // The position after the last star, and the position in the text at which the rest of the pattern is being tried.
    let mut star: Option<(usize, usize)> = None;
    while steps.spend(1) {
        match (pattern.get(at), text.get(read)) {
            (None, None) => return true,
            (Some(b'*'), _) if at + 1 == pattern.len() => return true,
            (Some(b'*'), _) => {
                at += 1;
                star = Some((at, read));
            }
            (Some(_), None) => return false,
            (Some(b'?'), Some(_)) => {
                let continuation = text[read + 1..].iter().take_while(|byte| *byte & 0xC0 == 0x80).count();
                (at, read) = (at + 1, read + 1 + continuation);
            }
            (Some(expected), Some(found)) if unescape(*expected) == *found => (at, read) = (at + 1, read + 1),
            _ => {
                let Some((after_star, tried)) = star else { return false };
                let rest = &text[tried + 1..];
                let skipped = match pattern[after_star] {
                    b'?' => Some(0),
                    literal => memchr::memchr(unescape(literal), rest),
                };
                steps.spend(skipped.unwrap_or(rest.len()) / BULK_BYTES_PER_STEP);
                let Some(skipped) = skipped else { return false };
                (at, read) = (after_star, tried + 1 + skipped);
                star = Some((at, read));
            }
        }
    }
    false
}

/// Whether an [escaped](escape) pattern may match a text that starts with `prefix`. False positives are possible.
pub(crate) fn may_match_below(pattern: &[u8], prefix: &str) -> bool {
    for (expected, found) in pattern.iter().zip(prefix.bytes()) {
        match expected {
            b'*' => return true,
            b'?' if !found.is_ascii() => return true,
            b'?' => {}
            literal if unescape(*literal) == found => {}
            _ => return false,
        }
    }
    pattern.len() >= prefix.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_prefix_of_a_match_is_ruled_out(pattern in "[aé*?]{0,4}", prefix in "[aé]{0,3}", rest in "[aé]{0,2}") {
            let matches = wildcard_match(&pattern, &format!("{prefix}{rest}"), &mut StepBudget::new(|_| {}));
            prop_assert!(!matches || may_match_below(pattern.as_bytes(), &prefix));
        }
    }

    fn reference_match(pattern: &[char], text: &[char]) -> bool {
        match pattern {
            [] => text.is_empty(),
            ['*', rest @ ..] => (0..=text.len()).any(|skipped| reference_match(rest, &text[skipped..])),
            [first, rest @ ..] => {
                text.first().is_some_and(|char| *first == '?' || first == char) && reference_match(rest, &text[1..])
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        #[test]
        fn wildcard_match_agrees_with_reference(pattern in "[a€ä*?*?]{0,6}", text in "[aa€ä*]{0,7}") {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            prop_assert_eq!(wildcard_match(&pattern, &text, &mut StepBudget::new(drop)), reference_match(&chars(&pattern), &chars(&text)));
        }
    }
}
