//! Tests of `s3::object::lock`.

use cairn_core::WallTime;
use cairn_gateway::protocol::names;
use cairn_gateway::s3::object::lock::{from_headers, require_future_date};
use cairn_state_machine::rows::lock::{Retention, RetentionMode, VersionLock};

#[test]
fn retention_headers_must_come_together() {
    let until = || Some(names::timestamp(WallTime(5_000)));
    let retention = Some(Retention { mode: RetentionMode::Compliance, until: WallTime(5_000) });
    let lock = |retention, legal_hold| Some(VersionLock { retention, legal_hold });
    assert_eq!(from_headers(None, None, None).unwrap(), None);
    assert_eq!(from_headers(Some("COMPLIANCE"), until(), None).unwrap(), lock(retention, None));
    assert_eq!(from_headers(Some("COMPLIANCE"), until(), Some("OFF")).unwrap(), lock(retention, Some(false)));
    assert_eq!(from_headers(None, None, Some("ON")).unwrap(), lock(None, Some(true)));
    for (mode, until, hold) in [
        (Some("COMPLIANCE"), None, None),
        (None, until(), None),
        (Some("compliance"), until(), None),
        (None, None, Some("on")),
    ] {
        assert_eq!(from_headers(mode, until, hold).unwrap_err().code().as_str(), "InvalidArgument");
    }
    require_future_date(lock(retention, None).as_ref(), WallTime(4_999)).unwrap();
    assert!(require_future_date(lock(retention, None).as_ref(), WallTime(5_000)).is_err());
}
