//! Measures how long each protection, such as a backup or a replica, has lagged while the node was running (`docs/design/administration.md#the-verdict-and-alerts`). Pure.
//!
//! A **mark** records that the changes up to some position were seen without protection. It ages while the node runs. The delay
//! is the age of the oldest mark whose position is still unprotected. It therefore depends neither on the wall clock nor on what
//! the job reports about itself.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_admin_api::api::verdict::Protection;
use cairn_core::MonotonicTime;
use serde::{Deserialize, Serialize};

/// The threshold is the delay at which a protection counts as lapsed. This many marks are recorded within that time, so a
/// measured delay is accurate to this fraction of the threshold.
const MARKS_PER_THRESHOLD: u32 = 32;
const MARKS_MAX: usize = 2 * MARKS_PER_THRESHOLD as usize;

/// A shorter delay is normal, and is not saved.
const NOTABLE_DELAY: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The position of the newest change.
    pub latest: u64,
    /// The position up to which changes are protected. `None` if the protection is failing, or covers no change.
    pub protected: Option<u64>,
    /// During the first upload, a number that grows as the upload progresses.
    pub first_upload: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Backlog {
    /// Positions with their ages, oldest first.
    marks: VecDeque<(u64, Duration)>,
    first_upload: Option<u64>,
    is_notable: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delays {
    backlogs: BTreeMap<Protection, BTreeMap<String, Backlog>>,
    #[serde(skip)]
    now: Option<MonotonicTime>,
}

impl Delays {
    pub(super) fn advance(&mut self, now: MonotonicTime) {
        let elapsed = self.now.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        for backlog in self.backlogs.values_mut().flat_map(BTreeMap::values_mut) {
            backlog.marks.iter_mut().for_each(|(_, age)| *age = age.saturating_add(elapsed));
        }
    }

    /// Records a sample of one backup, replica or drive, and returns its current delay.
    pub(super) fn observe(
        &mut self,
        protection: Protection,
        name: &str,
        sample: Sample,
        threshold: Duration,
    ) -> Duration {
        let backlog = self.backlogs.entry(protection).or_default().entry(name.to_owned()).or_default();
        let marks = &mut backlog.marks;
        marks.retain(|(position, _)| Some(*position) > sample.protected);
        let has_progressed = backlog.first_upload.is_some() && sample.first_upload > backlog.first_upload;
        backlog.first_upload = sample.first_upload;
        let is_full = marks.len() >= MARKS_MAX;
        match marks.back_mut() {
            _ if has_progressed || sample.protected >= Some(sample.latest) => marks.clear(),
            Some((position, age)) if *position >= sample.latest || *age < threshold / MARKS_PER_THRESHOLD => {
                *position = sample.latest
            }
            _ => {
                // Make room by merging the second mark into the third. Both are far older than the threshold by now.
                if is_full {
                    marks.remove(1);
                }
                marks.push_back((sample.latest, Duration::ZERO));
            }
        }
        let delay = marks.front().map_or(Duration::ZERO, |(_, age)| *age);
        backlog.is_notable = delay >= NOTABLE_DELAY.min(threshold);
        delay
    }

    /// Forgets what is no longer configured.
    pub(super) fn retain(&mut self, protection: Protection, exists: impl Fn(&str) -> bool) {
        self.backlogs.entry(protection).or_default().retain(|name, _| exists(name));
    }

    /// A copy with only the notable delays, which must survive a restart.
    pub fn notable(&self) -> Self {
        let mut backlogs = self.backlogs.clone();
        backlogs.values_mut().for_each(|by_name| by_name.retain(|_, backlog| backlog.is_notable));
        backlogs.retain(|_, by_name| !by_name.is_empty());
        Self { backlogs, now: None }
    }

    pub fn count(&self) -> usize {
        self.backlogs.values().map(BTreeMap::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records one sample for each of `minutes`, and returns the final delay in minutes.
    fn delay(
        delays: &mut Delays,
        minutes: std::ops::Range<u64>,
        sample: impl Fn(u64) -> (u64, Option<u64>, Option<u64>),
    ) -> u64 {
        minutes.fold(0, |_, minute| {
            let (latest, protected, first_upload) = sample(minute);
            delays.advance(MonotonicTime(Duration::from_secs(60 * minute)));
            delays
                .observe(Protection::Backup, "", Sample { latest, protected, first_upload }, Duration::from_secs(3600))
                .as_secs()
                / 60
        })
    }

    #[test]
    fn delay_is_the_age_of_the_oldest_unprotected_change() {
        let after_a_day = |sample: fn(u64) -> _| delay(&mut Delays::default(), 0..1441, sample);
        assert_eq!(after_a_day(|_| (7, Some(7), None)), 0, "idle");
        assert_eq!(after_a_day(|_| (7, None, None)), 1440, "idle and failing");
        assert_eq!(after_a_day(|now| (now / 1430, Some(0), None)), 10, "a change after a long pause");
        assert_eq!(after_a_day(|now| (now + 1, Some(0), None)), 1440, "stalled");
        assert_eq!(after_a_day(|now| (now + 90, Some(now), None)), 90, "steadily behind");
        assert_eq!(after_a_day(|now| (now, None, Some(now / 7))), 4, "a first upload");
        assert_eq!(after_a_day(|now| (now, None, Some(now.min(999)))), 440, "a first upload that stalls");
    }

    #[test]
    fn delay_survives_a_restart_without_the_time_in_between() {
        let mut delays = Delays::default();
        assert_eq!(delay(&mut delays, 0..41, |_| (7, None, None)), 40);
        let mut loaded = serde_json::from_str(&serde_json::to_string(&delays.notable()).unwrap()).unwrap();
        assert_eq!(delay(&mut loaded, 5000..5031, |_| (7, None, None)), 70);
    }
}
