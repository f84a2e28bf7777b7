//! Example lifecycle rules.

use cairn_core::WallTime;
use cairn_state_machine::rows::lifecycle::{
    Expiration, FilterForm, LifecycleFilter, LifecycleRule, NoncurrentExpiration,
};

pub(super) fn lifecycle() -> Vec<LifecycleRule> {
    let all = LifecycleRule {
        id: "all".into(),
        enabled: true,
        filter: LifecycleFilter {
            form: FilterForm::And,
            prefix: Some("logs/".into()),
            tags: vec![("k".into(), "v".into())],
            bytes_above: Some(500),
            bytes_below: Some(1 << 40),
        },
        expiration: Some(Expiration::Days(30)),
        noncurrent: Some(NoncurrentExpiration { days: Some(3), newer_versions: Some(100) }),
        abort_uploads_days: Some(7),
        transitions: None,
    };
    let dated = LifecycleRule { expiration: Some(Expiration::Date(WallTime(1_700_000_000_000))), ..all.clone() };
    vec![all, LifecycleRule { expiration: Some(Expiration::ExpiredDeleteMarkers), ..dated.clone() }, dated]
}
