//! Tests of `rows::lock`.

use cairn_core::WallTime;
use cairn_state_machine::rows::lock::{
    Bypass, DAY_MILLIS, DefaultRetention, Period, Retention, RetentionMode, VersionLock,
};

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
