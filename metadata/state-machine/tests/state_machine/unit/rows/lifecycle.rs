//! Tests of `rows::lifecycle`.

use cairn_core::WallTime;
use cairn_state_machine::rows::lifecycle::{
    Day, Expiration, FilterForm, FilterInput, LifecycleFilter, LifecycleRule, LifecycleVersion, NoncurrentExpiration,
    Transition, TransitionTime, current_expiration, due_transition, noncurrent_expiration, upload_expiration,
};

const DAY: u64 = 24 * 3600 * 1000;

/// 10:30 UTC.
const PUT: WallTime = WallTime(20_000 * DAY + DAY * 7 / 16);

fn midnight(days: u64) -> WallTime {
    WallTime((20_000 + days) * DAY)
}

fn rule(id: &str) -> LifecycleRule {
    LifecycleRule {
        id: id.into(),
        enabled: true,
        filter: LifecycleFilter::default(),
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions: None,
    }
}

const MARKER: LifecycleVersion<'static> = LifecycleVersion { object: None, since: PUT };

fn object(bytes: u64, tags: &[(String, String)]) -> LifecycleVersion<'_> {
    LifecycleVersion { object: Some(FilterInput { bytes, tags }), since: PUT }
}

fn tags(tags: &[(&str, &str)]) -> Vec<(String, String)> {
    tags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn days_round_up_to_midnight() {
    let day = Day::default();
    assert_eq!(day.after(PUT, 3), midnight(4), "10:30 three days later rounds up");
    assert_eq!(day.after(midnight(0), 3), midnight(3), "midnight is not rounded up");
    assert_eq!(day.after(PUT, 0), midnight(1));
    assert_eq!(day.after(WallTime(u64::MAX), u32::MAX), WallTime(u64::MAX));
    assert_eq!(Day::from_seconds(10).after(WallTime(10_001), 1), WallTime(30_000));
}

#[test]
fn earliest_expiration_wins_then_first_rule() {
    let day = Day::default();
    let with = |id, days| LifecycleRule { expiration: Some(Expiration::Days(days)), ..rule(id) };
    let rules = [with("late", 9), with("one", 3), with("other", 3), LifecycleRule { enabled: false, ..with("off", 1) }];
    let due = current_expiration(&rules, day, "k", object(5, &[])).map(|(time, rule)| (time, rule.id.as_str()));
    assert_eq!(due, Some((midnight(4), "one")));
    assert_eq!(
        current_expiration(&rules, day, "k", MARKER).unwrap().0,
        midnight(4),
        "a delete marker expires by age too"
    );
    let dated = [LifecycleRule { expiration: Some(Expiration::Date(midnight(1))), ..rule("d") }];
    assert_eq!(current_expiration(&dated, day, "k", object(5, &[])).unwrap().0, midnight(1));
    assert_eq!(current_expiration(&dated, day, "k", MARKER), None);
    let markers = [LifecycleRule { expiration: Some(Expiration::ExpiredDeleteMarkers), ..rule("m") }];
    assert_eq!(current_expiration(&markers, day, "k", MARKER).unwrap().0, PUT);
    assert_eq!(current_expiration(&markers, day, "k", object(5, &[])), None);
    let never = [LifecycleRule { expiration: Some(Expiration::Never), ..rule("n") }];
    assert!([MARKER, object(5, &[])].into_iter().all(|newest| current_expiration(&never, day, "k", newest).is_none()));
}

#[test]
fn filter_requires_all_conditions() {
    let filter = LifecycleFilter {
        form: FilterForm::And,
        prefix: Some("logs/".into()),
        tags: vec![("a".into(), "1".into())],
        bytes_above: Some(4),
        bytes_below: Some(6),
    };
    let is_match = |key: &str, bytes, sent: &[(&str, &str)]| filter.matches(key, object(bytes, &tags(sent)).object);
    assert!(is_match("logs/x", 5, &[("a", "1"), ("b", "2")]));
    assert!(!is_match("log", 5, &[("a", "1")]));
    assert!(!is_match("logs/x", 5, &[("a", "2")]));
    assert!(!is_match("logs/x", 4, &[("a", "1")]));
    assert!(!is_match("logs/x", 6, &[("a", "1")]));
    assert!(!filter.matches("logs/x", None));
    assert!(LifecycleFilter::default().matches("logs/x", None));
}

#[test]
fn noncurrent_versions_expire_by_age_and_count() {
    let expires = |days, newer_versions, newer| {
        let rules = [LifecycleRule { noncurrent: Some(NoncurrentExpiration { days, newer_versions }), ..rule("n") }];
        noncurrent_expiration(&rules, Day::default(), "k", object(5, &[]), newer)
    };
    assert_eq!(expires(Some(2), None, 0), Some(midnight(3)));
    assert_eq!(expires(Some(2), Some(1), 0), None);
    assert_eq!(expires(Some(2), Some(1), 1), Some(midnight(3)));
    assert_eq!(expires(None, Some(1), 1), Some(midnight(1)));
}

#[test]
fn latest_due_transition_applies_and_none_leads_back() {
    let to = |class: &str, time| Transition { class: class.into(), time, bytes_min: 5 };
    let transitions = Some(vec![
        to("COLD", TransitionTime::Days(5)),
        to("WARM", TransitionTime::Days(1)),
        to("WARM", TransitionTime::Noncurrent { days: 0, newer_versions: Some(1) }),
    ]);
    let mut rules = [LifecycleRule { transitions, ..rule("t") }];
    for (days, class, bytes, newer, expected) in [
        (1, "STANDARD", 5, None, None),
        (2, "STANDARD", 5, None, Some("WARM")),
        (2, "STANDARD", 4, None, None),
        (2, "WARM", 5, None, None),
        (2, "COLD", 5, None, None),
        (6, "STANDARD", 5, None, Some("COLD")),
        (6, "WARM", 5, None, Some("COLD")),
        (6, "STANDARD", 5, Some(0), None),
        (6, "STANDARD", 5, Some(1), Some("WARM")),
        (6, "COLD", 5, Some(1), None),
    ] {
        let due = due_transition(&rules, (Day::default(), midnight(days)), ("k", class), object(bytes, &[]), newer);
        assert_eq!(due, expected, "day {days}, {class}, {bytes} bytes, {newer:?} newer");
    }
    rules[0].filter.bytes_above = Some(0);
    let due = |version| due_transition(&rules, (Day::default(), midnight(2)), ("k", "STANDARD"), version, None);
    assert_eq!((due(object(4, &[])), due(MARKER)), (Some("WARM"), None));
}

#[test]
fn incomplete_uploads_expire() {
    let rules = [LifecycleRule { abort_uploads_days: Some(7), ..rule("u") }];
    assert_eq!(upload_expiration(&rules, Day::default(), "k", PUT).unwrap().0, midnight(8));
    let tagged = LifecycleFilter { tags: vec![("a".into(), "1".into())], ..LifecycleFilter::default() };
    let rules = [LifecycleRule { filter: tagged, ..rules[0].clone() }];
    assert_eq!(upload_expiration(&rules, Day::default(), "k", PUT), None);
}
