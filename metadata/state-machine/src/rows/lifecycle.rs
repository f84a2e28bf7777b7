//! Lifecycle rules of a bucket: what goes by itself, and when. Pure: the gateway tells clients, the repair daemon does it.
//!
//! ```text
//! what happened (put, replaced, begun) + days -> the next midnight (UTC) behind that: from then on it is due
//! ```

use cairn_core::WallTime;
use minicbor::{Decode, Encode};

use crate::rows::object::Attributes;

/// The most rules of a bucket: what S3 allows.
pub const LIFECYCLE_RULES_MAX: usize = 1000;

/// How long the days of rules are. Anything but a day is for whoever wants to see rules at work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Day {
    millis: u64,
}

impl Default for Day {
    fn default() -> Self {
        Self { millis: 24 * 3600 * 1000 }
    }
}

impl Day {
    /// A day of so many seconds, one at least.
    pub fn of_seconds(seconds: u32) -> Self {
        Self { millis: u64::from(seconds.max(1)) * 1000 }
    }

    /// Which day a moment belongs to. What is due changes only from one to the next.
    pub fn number(self, time: WallTime) -> u64 {
        time.0 / self.millis
    }

    /// The first midnight at which so many days have passed.
    pub fn after(self, time: WallTime, days: u32) -> WallTime {
        let passed = time.0.saturating_add(u64::from(days).saturating_mul(self.millis));
        WallTime(passed.div_ceil(self.millis).saturating_mul(self.millis))
    }
}

/// One rule.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LifecycleRule {
    /// What people call it.
    #[n(0)]
    pub id: String,
    /// Whether it does anything.
    #[n(1)]
    pub enabled: bool,
    /// What it is for.
    #[n(2)]
    pub filter: LifecycleFilter,
    /// When the newest version goes.
    #[n(3)]
    pub expiration: Option<Expiration>,
    /// When older versions go.
    #[n(4)]
    pub noncurrent: Option<NoncurrentExpiration>,
    /// How many days after its beginning an upload is given up that nobody has completed.
    #[n(5)]
    pub abort_uploads_days: Option<u32>,
}

/// When the newest version of a key goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Expiration {
    /// So many days after it was put. A delete marker of that age that nothing else is left of goes, too.
    #[n(0)]
    Days(#[n(0)] u32),
    /// From this moment on, whenever it was put.
    #[n(1)]
    Date(#[n(0)] WallTime),
    /// Delete markers of which nothing else is left, at once.
    #[n(2)]
    LoneMarkers,
    /// Never. Clients say so of delete markers, and expect to read it again.
    #[n(3)]
    Never,
}

/// When older versions of a key go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NoncurrentExpiration {
    /// How many days after a newer one took their place.
    #[n(0)]
    pub days: Option<u32>,
    /// How many of them stay whatever their age, the newest ones.
    #[n(1)]
    pub kept: Option<u32>,
}

/// How a filter was written: it is shown as it was.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum FilterForm {
    /// As a `Filter` with one condition or none.
    #[n(0)]
    #[default]
    One,
    /// As a `Filter` with several, in an `And`.
    #[n(1)]
    And,
    /// As a `Prefix` of the rule, without a `Filter`: the form of old.
    #[n(2)]
    Prefix,
}

/// What filters look at of an object.
#[derive(Debug, Clone, Copy)]
pub struct Looks<'o> {
    bytes: u64,
    tags: &'o [(String, String)],
}

impl<'o> From<&'o Attributes> for Looks<'o> {
    fn from(attributes: &'o Attributes) -> Self {
        Self { bytes: attributes.size, tags: attributes.tags.as_deref().unwrap_or_default() }
    }
}

/// A version of a key; a delete marker where it has no looks.
#[derive(Debug, Clone, Copy)]
pub struct Seen<'o> {
    /// What it looks like.
    pub object: Option<Looks<'o>>,
    /// What its age is counted from: when it was put, or when a newer one took its place.
    pub since: WallTime,
}

/// What a rule is for: whatever fits all that is said here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LifecycleFilter {
    /// How it was written.
    #[n(0)]
    pub form: FilterForm,
    /// What keys begin with.
    #[n(1)]
    pub prefix: Option<String>,
    /// Tags that objects have.
    #[n(2)]
    pub tags: Vec<(String, String)>,
    /// Objects have more bytes.
    #[n(3)]
    pub bytes_above: Option<u64>,
    /// Objects have fewer bytes.
    #[n(4)]
    pub bytes_below: Option<u64>,
}

impl LifecycleFilter {
    /// What fitting keys begin with.
    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Whether it says something that only objects have: delete markers and uploads fit no such filter.
    pub fn is_of_objects(&self) -> bool {
        !self.tags.is_empty() || self.bytes_above.is_some() || self.bytes_below.is_some()
    }

    fn fits(&self, key: &str, object: Option<Looks<'_>>) -> bool {
        if !key.starts_with(self.prefix()) {
            return false;
        }
        let Some(object) = object else { return !self.is_of_objects() };
        self.tags.iter().all(|tag| object.tags.contains(tag))
            && self.bytes_above.is_none_or(|bytes| object.bytes > bytes)
            && self.bytes_below.is_none_or(|bytes| object.bytes < bytes)
    }
}

impl LifecycleRule {
    /// About how many bytes it has when encoded.
    pub fn weight(&self) -> usize {
        let tags: usize = self.filter.tags.iter().map(|(name, value)| name.len() + value.len() + 7).sum();
        96 + self.id.len() + self.filter.prefix().len() + tags
    }

    /// When the newest version of a key goes, if it does.
    fn newest_goes(&self, day: Day, key: &str, newest: Seen<'_>) -> Option<WallTime> {
        match self.expiration.filter(|_| self.enabled && self.filter.fits(key, newest.object))? {
            Expiration::Days(days) => Some(day.after(newest.since, days)),
            Expiration::Date(date) => newest.object.map(|_| date),
            Expiration::LoneMarkers if newest.object.is_none() => Some(newest.since),
            Expiration::LoneMarkers | Expiration::Never => None,
        }
    }

    fn older_goes(&self, day: Day, key: &str, older: Seen<'_>, newer: u32) -> Option<WallTime> {
        let rule = self.noncurrent.filter(|_| self.enabled && self.filter.fits(key, older.object))?;
        let exceeds = rule.kept.is_none_or(|kept| newer >= kept);
        exceeds.then(|| day.after(older.since, rule.days.unwrap_or(0)))
    }
}

/// When the newest version of a key goes, and by which rule: the first of those by which it goes earliest. Of a delete marker
/// this holds only where it is all that is left.
pub fn newest_goes<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    key: &str,
    newest: Seen<'_>,
) -> Option<(WallTime, &'r LifecycleRule)> {
    let due = rules.iter().filter_map(|rule| Some((rule.newest_goes(day, key, newest)?, rule)));
    due.min_by_key(|(time, _)| *time)
}

/// When an older version goes, of which so many of its key are newer that are older versions, too.
pub fn older_goes(rules: &[LifecycleRule], day: Day, key: &str, older: Seen<'_>, newer: u32) -> Option<WallTime> {
    rules.iter().filter_map(|rule| rule.older_goes(day, key, older, newer)).min()
}

/// When an upload is given up, and by which rule.
pub fn upload_goes<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    key: &str,
    initiated: WallTime,
) -> Option<(WallTime, &'r LifecycleRule)> {
    let fitting = rules.iter().filter(|rule| rule.enabled && rule.filter.fits(key, None));
    let due = fitting.filter_map(|rule| Some((day.after(initiated, rule.abort_uploads_days?), rule)));
    due.min_by_key(|(time, _)| *time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;

    /// 10:30 on some day.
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
        }
    }

    const MARKER: Seen<'static> = Seen { object: None, since: PUT };

    fn object(bytes: u64, tags: &[(String, String)]) -> Seen<'_> {
        Seen { object: Some(Looks { bytes, tags }), since: PUT }
    }

    fn tags(tags: &[(&str, &str)]) -> Vec<(String, String)> {
        tags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn days_end_at_the_next_midnight() {
        let day = Day::default();
        assert_eq!(day.after(PUT, 3), midnight(4), "put at 10:30, three days later it is 10:30, too");
        assert_eq!(day.after(midnight(0), 3), midnight(3), "a midnight is its own");
        assert_eq!(day.after(PUT, 0), midnight(1));
        assert_eq!(day.after(WallTime(u64::MAX), u32::MAX), WallTime(u64::MAX));
        assert_eq!(Day::of_seconds(10).after(WallTime(10_001), 1), WallTime(30_000));
    }

    #[test]
    fn the_earliest_rule_counts_and_of_equals_the_first() {
        let day = Day::default();
        let with = |id, days| LifecycleRule { expiration: Some(Expiration::Days(days)), ..rule(id) };
        let rules =
            [with("late", 9), with("one", 3), with("other", 3), LifecycleRule { enabled: false, ..with("off", 1) }];
        let due = newest_goes(&rules, day, "k", object(5, &[])).map(|(time, rule)| (time, rule.id.as_str()));
        assert_eq!(due, Some((midnight(4), "one")));
        assert_eq!(newest_goes(&rules, day, "k", MARKER).unwrap().0, midnight(4), "a lone marker of that age");
        let dated = [LifecycleRule { expiration: Some(Expiration::Date(midnight(1))), ..rule("d") }];
        assert_eq!(newest_goes(&dated, day, "k", object(5, &[])).unwrap().0, midnight(1));
        assert_eq!(newest_goes(&dated, day, "k", MARKER), None);
        let markers = [LifecycleRule { expiration: Some(Expiration::LoneMarkers), ..rule("m") }];
        assert_eq!(newest_goes(&markers, day, "k", MARKER).unwrap().0, PUT);
        assert_eq!(newest_goes(&markers, day, "k", object(5, &[])), None);
        let never = [LifecycleRule { expiration: Some(Expiration::Never), ..rule("n") }];
        assert!([MARKER, object(5, &[])].into_iter().all(|newest| newest_goes(&never, day, "k", newest).is_none()));
    }

    #[test]
    fn a_filter_fits_what_has_all_that_it_says() {
        let filter = LifecycleFilter {
            form: FilterForm::And,
            prefix: Some("logs/".into()),
            tags: vec![("a".into(), "1".into())],
            bytes_above: Some(4),
            bytes_below: Some(6),
        };
        let fits = |key: &str, bytes, sent: &[(&str, &str)]| filter.fits(key, object(bytes, &tags(sent)).object);
        assert!(fits("logs/x", 5, &[("a", "1"), ("b", "2")]));
        assert!(!fits("log", 5, &[("a", "1")]));
        assert!(!fits("logs/x", 5, &[("a", "2")]));
        assert!(!fits("logs/x", 4, &[("a", "1")]));
        assert!(!fits("logs/x", 6, &[("a", "1")]));
        assert!(!filter.fits("logs/x", None));
        assert!(LifecycleFilter::default().fits("logs/x", None));
    }

    #[test]
    fn older_versions_go_by_age_and_number() {
        let goes = |days, kept, newer| {
            let rules = [LifecycleRule { noncurrent: Some(NoncurrentExpiration { days, kept }), ..rule("n") }];
            older_goes(&rules, Day::default(), "k", object(5, &[]), newer)
        };
        assert_eq!(goes(Some(2), None, 0), Some(midnight(3)));
        assert_eq!(goes(Some(2), Some(1), 0), None);
        assert_eq!(goes(Some(2), Some(1), 1), Some(midnight(3)));
        assert_eq!(goes(None, Some(1), 1), Some(midnight(1)));
    }

    #[test]
    fn uploads_are_given_up() {
        let rules = [LifecycleRule { abort_uploads_days: Some(7), ..rule("u") }];
        assert_eq!(upload_goes(&rules, Day::default(), "k", PUT).unwrap().0, midnight(8));
        let tagged = LifecycleFilter { tags: vec![("a".into(), "1".into())], ..LifecycleFilter::default() };
        let rules = [LifecycleRule { filter: tagged, ..rules[0].clone() }];
        assert_eq!(upload_goes(&rules, Day::default(), "k", PUT), None);
    }
}
