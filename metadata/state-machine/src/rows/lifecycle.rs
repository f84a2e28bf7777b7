//! Lifecycle rules and the computation of expiration and transition times. The gateway reports expiration times to clients, and
//! the repair daemon deletes or moves what is due.
//!
//! A period of days starts when a version is created or replaced, or an upload is initiated. It is rounded up to the
//! next midnight UTC.

use cairn_core::WallTime;
use minicbor::{Decode, Encode};

use crate::rows::object::Attributes;

/// The S3 limit.
pub const LIFECYCLE_RULES_MAX: usize = 1000;

/// The length of a lifecycle day. Tests and demonstrations shorten it.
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
    /// A day of this many seconds, at least one.
    pub fn from_seconds(seconds: u32) -> Self {
        Self { millis: u64::from(seconds.max(1)).saturating_mul(1000) }
    }

    /// The number of the day that contains `time`. Age-based rules become due only when it changes.
    #[allow(clippy::arithmetic_side_effects, reason = "a day is at least one second long")]
    pub fn number(self, time: WallTime) -> u64 {
        time.0 / self.millis
    }

    /// The first midnight that is at least `days` days after `time`.
    pub fn after(self, time: WallTime, days: u32) -> WallTime {
        let passed = time.0.saturating_add(u64::from(days).saturating_mul(self.millis));
        WallTime(passed.div_ceil(self.millis).saturating_mul(self.millis))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LifecycleRule {
    #[n(0)]
    pub id: String,
    #[n(1)]
    pub enabled: bool,
    #[n(2)]
    pub filter: LifecycleFilter,
    #[n(3)]
    pub expiration: Option<Expiration>,
    #[n(4)]
    pub noncurrent: Option<NoncurrentExpiration>,
    /// Incomplete multipart uploads are aborted this many days after initiation.
    #[n(5)]
    pub abort_uploads_days: Option<u32>,
    /// Not empty.
    #[n(6)]
    pub transitions: Option<Vec<Transition>>,
}

/// Moves a version to another storage class.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Transition {
    #[n(0)]
    pub class: String,
    #[n(1)]
    pub time: TransitionTime,
    /// Smaller objects are not transitioned, unless the rule's filter tests the size.
    #[n(2)]
    pub bytes_min: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum TransitionTime {
    /// A current version, this many days after its creation.
    #[n(0)]
    Days(#[n(0)] u32),
    /// A current version, from this date on.
    #[n(1)]
    Date(#[n(0)] WallTime),
    /// A version that has been noncurrent for `days`, unless it is among the `newer_versions` newest noncurrent versions.
    #[n(2)]
    Noncurrent {
        #[n(0)]
        days: u32,
        #[n(1)]
        newer_versions: Option<u32>,
    },
}

/// When the current version of a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Expiration {
    /// This many days after creation. Also applies to a delete marker that is the key's only version.
    #[n(0)]
    Days(#[n(0)] u32),
    /// From this date on, regardless of age.
    #[n(1)]
    Date(#[n(0)] WallTime),
    /// `ExpiredObjectDeleteMarker`: a delete marker expires as soon as it is the key's only version.
    #[n(2)]
    ExpiredDeleteMarkers,
    /// `ExpiredObjectDeleteMarker` set to false. It is stored because clients expect to read it back.
    #[n(3)]
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NoncurrentExpiration {
    /// Days since the version became noncurrent.
    #[n(0)]
    pub days: Option<u32>,
    /// This many of the newest noncurrent versions are kept regardless of age.
    #[n(1)]
    pub newer_versions: Option<u32>,
}

/// The XML form in which the client sent a filter, so that it can be returned unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum FilterForm {
    /// A `Filter` with at most one condition.
    #[n(0)]
    #[default]
    One,
    #[n(1)]
    And,
    /// The deprecated `Prefix` element without a `Filter`.
    #[n(2)]
    Prefix,
}

/// The object attributes that filters test.
#[derive(Debug, Clone, Copy)]
pub struct FilterInput<'o> {
    pub bytes: u64,
    pub tags: &'o [(String, String)],
}

impl<'o> From<&'o Attributes> for FilterInput<'o> {
    fn from(attributes: &'o Attributes) -> Self {
        Self { bytes: attributes.size, tags: attributes.tags.as_deref().unwrap_or_default() }
    }
}

/// A version to evaluate rules against. `object` is `None` for a delete marker.
#[derive(Debug, Clone, Copy)]
pub struct LifecycleVersion<'o> {
    pub object: Option<FilterInput<'o>>,
    /// The start of its age: when it was created, or when it became noncurrent.
    pub since: WallTime,
}

/// Selects the objects that satisfy all of its conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LifecycleFilter {
    #[n(0)]
    pub form: FilterForm,
    #[n(1)]
    pub prefix: Option<String>,
    #[n(2)]
    pub tags: Vec<(String, String)>,
    /// `ObjectSizeGreaterThan`.
    #[n(3)]
    pub bytes_above: Option<u64>,
    /// `ObjectSizeLessThan`.
    #[n(4)]
    pub bytes_below: Option<u64>,
}

impl LifecycleFilter {
    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Whether it tests tags or size. Such a filter never matches delete markers or uploads.
    pub fn requires_object(&self) -> bool {
        !self.tags.is_empty() || self.bytes_above.is_some() || self.bytes_below.is_some()
    }

    pub fn matches(&self, key: &str, object: Option<FilterInput<'_>>) -> bool {
        if !key.starts_with(self.prefix()) {
            return false;
        }
        let Some(object) = object else { return !self.requires_object() };
        self.tags.iter().all(|tag| object.tags.contains(tag))
            && self.bytes_above.is_none_or(|bytes| object.bytes > bytes)
            && self.bytes_below.is_none_or(|bytes| object.bytes < bytes)
    }
}

impl LifecycleRule {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let tags = self.filter.tags.iter().map(|(name, value)| name.len() + value.len() + 7).sum::<usize>();
        let transitions = self.transitions().iter().map(|transition| 32 + transition.class.len()).sum::<usize>();
        96 + self.id.len() + self.filter.prefix().len() + tags + transitions
    }

    pub fn transitions(&self) -> &[Transition] {
        self.transitions.as_deref().unwrap_or_default()
    }

    fn current_expiration(&self, day: Day, key: &str, newest: LifecycleVersion<'_>) -> Option<WallTime> {
        match self.expiration.filter(|_| self.enabled && self.filter.matches(key, newest.object))? {
            Expiration::Days(days) => Some(day.after(newest.since, days)),
            Expiration::Date(date) => newest.object.map(|_| date),
            Expiration::ExpiredDeleteMarkers if newest.object.is_none() => Some(newest.since),
            Expiration::ExpiredDeleteMarkers | Expiration::Never => None,
        }
    }

    fn noncurrent_expiration(&self, day: Day, key: &str, older: LifecycleVersion<'_>, newer: u32) -> Option<WallTime> {
        let rule = self.noncurrent.filter(|_| self.enabled && self.filter.matches(key, older.object))?;
        let exceeds = rule.newer_versions.is_none_or(|newer_versions| newer >= newer_versions);
        exceeds.then(|| day.after(older.since, rule.days.unwrap_or(0)))
    }
}

/// The key prefix of the Iceberg catalog's objects. In a bucket that has a catalog, lifecycle rules never expire them, because a
/// file's age does not show whether a table still needs it.
pub const TABLES_PREFIX: &str = ".iceberg/";

/// The records of namespaces, tables and views. A bucket has a catalog if it has an object with this prefix.
pub const CATALOG_PREFIX: &str = ".iceberg/catalog/";

/// When a key's current version first expires, and by which rule; on a tie, the first rule wins. For a delete marker, the result
/// applies only if the key has no other version.
pub fn current_expiration<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    key: &str,
    newest: LifecycleVersion<'_>,
) -> Option<(WallTime, &'r LifecycleRule)> {
    let due = rules.iter().filter_map(|rule| Some((rule.current_expiration(day, key, newest)?, rule)));
    due.min_by_key(|(time, _)| *time)
}

/// When a noncurrent version expires. `newer` is the number of newer noncurrent versions of its key.
pub fn noncurrent_expiration(
    rules: &[LifecycleRule],
    day: Day,
    key: &str,
    older: LifecycleVersion<'_>,
    newer: u32,
) -> Option<WallTime> {
    rules.iter().filter_map(|rule| rule.noncurrent_expiration(day, key, older, newer)).min()
}

/// The storage class to which a version of class `class` must move at `now`, if any. `newer` is the number of newer noncurrent
/// versions of its key, or `None` if it is current.
///
/// Of the transitions that are due, the latest applies. It is skipped if the rules, for current or for noncurrent versions,
/// schedule its class earlier than the version's present class, so that a version never moves backward.
pub fn due_transition<'r>(
    rules: &'r [LifecycleRule],
    (day, now): (Day, WallTime),
    (key, class): (&str, &str),
    version: LifecycleVersion<'_>,
    newer: Option<u32>,
) -> Option<&'r str> {
    let schedule = transition_schedule(rules, day, key, version)?;
    let due = schedule.iter().filter(|(time, _, spared)| *time <= now && applies(*spared, newer));
    let (_, to, _) = *due.max_by_key(|(time, ..)| *time)?;
    let reached = |class: &str, noncurrent: bool| {
        let of_class = schedule.iter().filter(|(_, other, spared)| *other == class && spared.is_some() == noncurrent);
        of_class.map(|(time, ..)| *time).max()
    };
    let goes_back = |noncurrent| reached(to, noncurrent).is_some_and(|time| Some(time) < reached(class, noncurrent));
    (to != class && !goes_back(false) && !goes_back(true)).then_some(to)
}

/// The target classes of all transitions that are due by `now`, ignoring exemptions for the newest noncurrent versions.
pub fn due_classes<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    now: WallTime,
    key: &str,
    version: LifecycleVersion<'_>,
    is_current: bool,
) -> Vec<&'r str> {
    let schedule = transition_schedule(rules, day, key, version).into_iter().flatten();
    // Rules for current versions count for a noncurrent version too, so that a transition continues if the version is replaced
    // meanwhile.
    let due = schedule.filter(|(time, _, spared)| *time <= now && (spared.is_none() || !is_current));
    due.map(|(_, class, _)| class).collect()
}

/// The first time after `now` at which the result of [`due_transition`] can change.
pub fn next_transition(
    rules: &[LifecycleRule],
    (day, now): (Day, WallTime),
    key: &str,
    version: LifecycleVersion<'_>,
    newer: Option<u32>,
) -> Option<WallTime> {
    let schedule = transition_schedule(rules, day, key, version)?;
    schedule.iter().filter(|(time, _, spared)| *time > now && applies(*spared, newer)).map(|(time, ..)| *time).min()
}

/// The due time and class of each transition. For a transition of noncurrent versions, also how many of the newest are exempt.
fn transition_schedule<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    key: &str,
    version: LifecycleVersion<'_>,
) -> Option<Vec<(WallTime, &'r str, Option<u32>)>> {
    let bytes = version.object?.bytes;
    let mut schedule = Vec::new();
    for rule in rules.iter().filter(|rule| rule.enabled && rule.filter.matches(key, version.object)) {
        let tests_size = rule.filter.bytes_above.or(rule.filter.bytes_below).is_some();
        for transition in rule.transitions().iter().filter(|transition| tests_size || bytes >= transition.bytes_min) {
            let (time, spared) = match transition.time {
                TransitionTime::Days(days) => (day.after(version.since, days), None),
                TransitionTime::Date(date) => (date, None),
                TransitionTime::Noncurrent { days, newer_versions } => {
                    (day.after(version.since, days), Some(newer_versions.unwrap_or(0)))
                }
            };
            schedule.push((time, transition.class.as_str(), spared));
        }
    }
    Some(schedule)
}

fn applies(spared: Option<u32>, newer: Option<u32>) -> bool {
    spared.is_some() == newer.is_some() && spared <= newer
}

/// When an incomplete upload is aborted, and by which rule.
pub fn upload_expiration<'r>(
    rules: &'r [LifecycleRule],
    day: Day,
    key: &str,
    initiated: WallTime,
) -> Option<(WallTime, &'r LifecycleRule)> {
    let matching = rules.iter().filter(|rule| rule.enabled && rule.filter.matches(key, None));
    let due = matching.filter_map(|rule| Some((day.after(initiated, rule.abort_uploads_days?), rule)));
    due.min_by_key(|(time, _)| *time)
}
