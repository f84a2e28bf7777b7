//! Retention limits for the operation log.

use std::time::Duration;

use cairn_core::units::MIB;
use cairn_metadata::{FlushPolicy, RetentionPolicy};
use serde::{Deserialize, Serialize};

/// The retained log uses at most one twentieth of the smallest drive.
const DRIVE_SHARE_DIVISOR: u64 = 20;

/// How much of the log is retained for `cairn log tail`, beyond what recovery needs. The excess is deleted at the next
/// checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogRetention {
    pub days: Option<u32>,
    pub mib: Option<u32>,
    /// How long the audit trail keeps a record. It does not depend on the other two.
    pub audit_days: Option<u32>,
}

impl LogRetention {
    /// The effective policy, given the size of the smallest drive.
    pub fn policy(self, drive_bytes: u64) -> RetentionPolicy {
        let default = RetentionPolicy::default();
        let days = |days: u32| Duration::from_secs(u64::from(days) * 24 * 60 * 60);
        RetentionPolicy {
            age: self.days.map_or(default.age, days),
            bytes: self.mib.map_or(default.bytes, |mib| u64::from(mib) << 20).min(drive_bytes / DRIVE_SHARE_DIVISOR),
        }
    }
}

/// The growth of the log after which a checkpoint is written. The log is purged only then, so on a small drive this is a quarter of
/// the log's share.
pub fn flush_log_bytes(drive_bytes: u64) -> u64 {
    (drive_bytes / DRIVE_SHARE_DIVISOR / 4).clamp(4 * MIB, FlushPolicy::default().log_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_limits_apply_up_to_a_share_of_the_drive() {
        let terabyte = 1 << 40;
        let default = LogRetention::default().policy(terabyte);
        assert_eq!((default.age, default.bytes), (Duration::from_secs(7 * 86_400), 1 << 30));
        let configured = LogRetention { days: Some(30), mib: Some(64), audit_days: None };
        let policy = configured.policy(terabyte);
        assert_eq!((policy.age, policy.bytes), (Duration::from_secs(30 * 86_400), 64 << 20));
        assert_eq!(configured.policy(20 << 20).bytes, 1 << 20);
        let none = LogRetention { days: Some(0), mib: Some(0), audit_days: None }.policy(terabyte);
        assert_eq!((none.age, none.bytes), (Duration::ZERO, 0));
    }
}
