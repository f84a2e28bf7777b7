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

pub const DAY_MILLIS: u64 = 24 * 60 * 60 * 1000;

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
    /// Adjusts the lock after the version's date was corrected from `modified` to `corrected`. If the retention ends a whole
    /// number of days after `modified`, it is assumed to be the bucket's default, and is recomputed from `corrected`. It is never
    /// shortened.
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

    /// Whether this lock adds a legal hold, or its remaining retention exceeds twice that of `old` plus a day. A version can
    /// undergo only a few such changes in a row, so they are accepted even when the bucket's history is full.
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
