//! S3 Object Lock: retention and legal holds (invariant 12).
//!
//! ```text
//! bucket with Object Lock (permanent)  versioning stays enabled; versions may be retained or held
//! governance retention                 deletable early only with permission to bypass governance
//! compliance retention                 never deletable early; can only be extended
//! legal hold                           not deletable until the hold is removed
//! ```

use cairn_core::WallTime;
use minicbor::{Decode, Encode};

use crate::rows::clock::StoredDate;

const DAY_MILLIS: u64 = 24 * 60 * 60 * 1000;

/// The longest default retention: 100 years.
pub const RETENTION_DAYS_MAX: u32 = 36_500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum RetentionMode {
    /// A user with the bypass permission can delete the version or shorten its retention.
    #[n(0)]
    Governance,
    /// No user can delete the version or shorten its retention.
    #[n(1)]
    Compliance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Retention {
    #[n(0)]
    pub mode: RetentionMode,
    /// Compared with [`Batch::lock_time`](crate::Batch::lock_time).
    #[n(1)]
    pub until: WallTime,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct VersionLock {
    #[n(0)]
    pub retention: Option<Retention>,
    /// `None` if a legal hold was never set.
    #[n(1)]
    pub legal_hold: Option<bool>,
}

impl VersionLock {
    /// The lock of a version whose date counts as `corrected`. A default retention, which ends whole days after that date, grows
    /// as much as the date did. No retention shrinks.
    #[must_use]
    pub fn corrected(mut self, modified: StoredDate, corrected: WallTime) -> Self {
        if let Some(Retention { until, .. }) = &mut self.retention
            && let Some(length) = until.0.checked_sub(modified.displayed().0)
            && length.is_multiple_of(DAY_MILLIS)
        {
            until.0 = until.0.max(corrected.0.saturating_add(length));
        }
        self
    }

    pub fn prevents_delete(&self, now: WallTime, bypass: Option<Bypass>) -> bool {
        let retained = self.retention.filter(|retention| retention.until > now);
        let retained = match (retained.map(|retention| retention.mode), bypass) {
            (None, _) | (Some(RetentionMode::Governance), Some(Bypass::Governance)) => false,
            (Some(RetentionMode::Governance), None) | (Some(RetentionMode::Compliance), _) => true,
        };
        retained || self.legal_hold == Some(true)
    }

    /// Whether it adds a legal hold, or more than doubles the remaining retention and adds a day. Few such changes can follow
    /// each other, so they are accepted even when there is no room for history.
    pub fn is_much_stronger_than(&self, old: Option<Self>, now: WallTime) -> bool {
        let remaining = |lock: &Self| lock.retention.map_or(0, |retention| retention.until.0.saturating_sub(now.0));
        (self.legal_hold == Some(true) && old.is_none_or(|old| old.legal_hold != Some(true)))
            || remaining(self).saturating_sub(DAY_MILLIS) / 2 > old.as_ref().map_or(0, remaining)
    }

    /// Whether the retention may be replaced with `next`. Extending it in the same mode is always allowed.
    pub fn allows_change(&self, next: Option<Retention>, now: WallTime, bypass: Option<Bypass>) -> bool {
        let Some(held) = self.retention.filter(|retention| retention.until > now) else { return true };
        let extends = next.is_some_and(|next| next.mode == held.mode && next.until >= held.until);
        extends || (held.mode == RetentionMode::Governance && bypass == Some(Bypass::Governance))
    }
}

/// A protection that the request overrides. The gateway checks the permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Bypass {
    #[n(0)]
    Governance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Period {
    #[n(0)]
    Days(#[n(0)] u32),
    /// Years of 365 days.
    #[n(1)]
    Years(#[n(0)] u32),
}

/// The retention of versions that are written without one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DefaultRetention {
    #[n(0)]
    pub mode: RetentionMode,
    #[n(1)]
    pub period: Period,
}

impl DefaultRetention {
    /// The length in days, or `None` if it is outside 1 to [`RETENTION_DAYS_MAX`].
    pub fn days(&self) -> Option<u32> {
        let days = match self.period {
            Period::Days(days) => days,
            Period::Years(years) => years.checked_mul(365)?,
        };
        (1..=RETENTION_DAYS_MAX).contains(&days).then_some(days)
    }

    pub fn starting_at(&self, now: WallTime) -> Retention {
        let days = self.days().expect("the state machine rejects invalid periods");
        Retention { mode: self.mode, until: WallTime(now.0.saturating_add(u64::from(days).saturating_mul(DAY_MILLIS))) }
    }
}

/// A bucket's Object Lock configuration. It cannot be removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BucketLock {
    #[n(0)]
    pub default: Option<DefaultRetention>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime(1_000);
    const BYPASS: Option<Bypass> = Some(Bypass::Governance);

    fn lock(mode: RetentionMode, until: u64, legal_hold: Option<bool>) -> VersionLock {
        VersionLock { retention: Some(Retention { mode, until: WallTime(until) }), legal_hold }
    }

    #[test]
    fn lock_prevents_delete_unless_expired_or_bypassed() {
        use RetentionMode::{Compliance, Governance};
        for (lock, plain, bypassing) in [
            (VersionLock::default(), false, false),
            (lock(Governance, 1_001, None), true, false),
            (lock(Governance, 1_000, None), false, false),
            (lock(Compliance, 1_001, Some(false)), true, true),
            (lock(Compliance, 1_000, Some(false)), false, false),
            (lock(Compliance, 999, Some(true)), true, true),
            (lock(Governance, 1_001, Some(true)), true, true),
            (VersionLock { retention: None, legal_hold: Some(true) }, true, true),
        ] {
            assert_eq!(
                (lock.prevents_delete(NOW, None), lock.prevents_delete(NOW, BYPASS)),
                (plain, bypassing),
                "{lock:?}"
            );
        }
    }

    #[test]
    fn retention_can_only_be_extended_without_bypass() {
        use RetentionMode::{Compliance, Governance};
        let next = |mode, until| Some(Retention { mode, until: WallTime(until) });
        for (held, next, plain, bypassing) in [
            (lock(Governance, 2_000, None), next(Governance, 2_000), true, true),
            (lock(Governance, 2_000, None), next(Governance, 1_999), false, true),
            (lock(Governance, 2_000, None), next(Compliance, 3_000), false, true),
            (lock(Governance, 2_000, None), None, false, true),
            (lock(Compliance, 2_000, None), next(Compliance, 2_001), true, true),
            (lock(Compliance, 2_000, None), next(Compliance, 1_999), false, false),
            (lock(Compliance, 2_000, None), next(Governance, 9_000), false, false),
            (lock(Compliance, 2_000, None), None, false, false),
            (lock(Compliance, 1_000, None), None, true, true),
            (VersionLock::default(), next(Governance, 1), true, true),
        ] {
            let allowed = (held.allows_change(next, NOW, None), held.allows_change(next, NOW, BYPASS));
            assert_eq!(allowed, (plain, bypassing), "{held:?} to {next:?}");
        }
    }

    #[test]
    fn periods_are_bounded() {
        let days = |period| DefaultRetention { mode: RetentionMode::Governance, period }.days();
        assert_eq!((days(Period::Days(0)), days(Period::Years(0))), (None, None));
        assert_eq!((days(Period::Days(36_500)), days(Period::Years(100))), (Some(36_500), Some(36_500)));
        assert_eq!((days(Period::Days(36_501)), days(Period::Years(u32::MAX))), (None, None));
        let year = DefaultRetention { mode: RetentionMode::Compliance, period: Period::Years(1) };
        assert_eq!(year.starting_at(NOW).until, WallTime(1_000 + 365 * DAY_MILLIS));
    }
}
