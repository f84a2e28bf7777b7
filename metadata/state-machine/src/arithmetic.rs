//! Arithmetic that cannot panic. Every node applies every entry, also after a restart, so one overflow would stop the cluster.
//!
//! | Number | Written as | Out of range |
//! |---|---|---|
//! | A ledger, reference count or offset | `plus`, `minus`, `increase`, `decrease`, [`total`] | the operation is rejected |
//! | A statistic, a time, a count of the audit | `accumulate`, `saturating_add` | stays at the maximum |
//! | A `usize`: a length or position in memory | `+`, `*`, `sum::<usize>()` | not possible |
//!
//! Clippy rejects arithmetic operators on all other types. The tidy test catches what Clippy misses: `-`, `sum` and `product`.

use crate::outcome::Rejection;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutOfRange {
    Overflow,
    /// More was subtracted than had been added, which violates invariant 11.
    Underflow,
}

/// Maps only to rejections that every release can decode. Outcomes are stored in rows, and this can happen in an entry of any
/// version.
impl From<OutOfRange> for Rejection {
    fn from(error: OutOfRange) -> Self {
        match error {
            OutOfRange::Overflow => Self::TooLarge,
            OutOfRange::Underflow => Self::Malformed { reason: "a ledger would be negative; run `cairn audit`".into() },
        }
    }
}

pub(crate) trait Arithmetic: Copy {
    fn plus(self, other: Self) -> Result<Self, OutOfRange>;

    fn minus(self, other: Self) -> Result<Self, OutOfRange>;

    /// Adds with saturation. Only for a number from which nothing is subtracted.
    fn accumulate(&mut self, other: Self);

    fn increase(&mut self, by: Self) -> Result<(), OutOfRange> {
        self.plus(by).map(|sum| *self = sum)
    }

    fn decrease(&mut self, by: Self) -> Result<(), OutOfRange> {
        self.minus(by).map(|rest| *self = rest)
    }
}

macro_rules! arithmetic {
    ($($integer:ty),*) => {
        $(impl Arithmetic for $integer {
            #[inline]
            fn plus(self, other: Self) -> Result<Self, OutOfRange> {
                self.checked_add(other).ok_or(OutOfRange::Overflow)
            }

            #[inline]
            fn minus(self, other: Self) -> Result<Self, OutOfRange> {
                self.checked_sub(other).ok_or(OutOfRange::Underflow)
            }

            #[inline]
            fn accumulate(&mut self, other: Self) {
                *self = self.saturating_add(other);
            }
        })*
    };
}

arithmetic!(u16, u32, u64, usize);

pub(crate) fn total<T: Arithmetic + Default>(terms: impl IntoIterator<Item = T>) -> Result<T, OutOfRange> {
    terms.into_iter().try_fold(T::default(), T::plus)
}
