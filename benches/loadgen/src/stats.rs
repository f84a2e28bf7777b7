//! Counters and latency histograms for a run.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::Failure;
use crate::histogram::Histogram;

/// Errors beyond this many distinct labels are counted as "others".
const LABELS_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Put,
    Get,
    Stat,
    Delete,
    List,
    Multipart,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Stat => "stat",
            Self::Delete => "delete",
            Self::List => "list",
            Self::Multipart => "multipart",
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// Time until the response headers arrived.
    pub first_byte: Option<Duration>,
    pub bytes: u64,
    pub objects: u64,
    pub verified: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Counts {
    /// Successful operations only.
    pub latency: Histogram,
    pub first_byte: Histogram,
    pub bytes: u64,
    pub objects: u64,
    pub verified: u64,
}

#[derive(Debug, Default)]
pub struct Stats {
    pub kinds: BTreeMap<Kind, Counts>,
    pub errors: u64,
    pub errors_by_code: BTreeMap<String, u64>,
    pub first_error: Option<String>,
}

impl Counts {
    fn add(&mut self, other: &Self) {
        self.latency.merge(&other.latency);
        self.first_byte.merge(&other.first_byte);
        self.bytes += other.bytes;
        self.objects += other.objects;
        self.verified += other.verified;
    }
}

impl Stats {
    pub fn succeeded(&mut self, kind: Kind, elapsed: Duration, done: Sample) {
        let counts = self.kinds.entry(kind).or_default();
        counts.latency.record(elapsed);
        if let Some(first_byte) = done.first_byte {
            counts.first_byte.record(first_byte);
        }
        counts.bytes += done.bytes;
        counts.objects += done.objects;
        counts.verified += u64::from(done.verified);
    }

    pub fn failed(&mut self, kind: Kind, failure: &Failure) {
        self.errors += 1;
        let mut label = failure.label();
        if self.errors_by_code.len() >= LABELS_MAX && !self.errors_by_code.contains_key(&label) {
            label = "others".to_owned();
        }
        *self.errors_by_code.entry(label).or_default() += 1;
        self.first_error.get_or_insert_with(|| format!("{}: {failure}", kind.name()));
    }

    pub fn total(&self) -> Counts {
        self.kinds.values().fold(Counts::default(), |mut total, counts| {
            total.add(counts);
            total
        })
    }

    /// Operations, objects and bytes. Unlike [`Self::total`], this does not merge histograms.
    pub fn running_totals(&self) -> (u64, u64, u64) {
        self.kinds.values().fold((0, 0, 0), |(operations, objects, bytes), counts| {
            (operations + counts.latency.count(), objects + counts.objects, bytes + counts.bytes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_counted_by_kind_and_in_total() {
        let mut stats = Stats::default();
        let done = Sample { first_byte: Some(Duration::from_millis(1)), bytes: 10, objects: 1, verified: true };
        stats.succeeded(Kind::Get, Duration::from_millis(2), done);
        stats.succeeded(Kind::Put, Duration::from_millis(4), Sample { first_byte: None, verified: false, ..done });
        let total = stats.total();
        assert_eq!((total.bytes, total.objects, total.verified), (20, 2, 1));
        assert_eq!((total.latency.count(), total.first_byte.count()), (2, 1));
        assert_eq!(stats.running_totals(), (2, 2, 20));
        assert_eq!(stats.kinds[&Kind::Get].latency.max_ms(), 2.0);
    }

    #[test]
    fn error_labels_are_bounded() {
        let mut stats = Stats::default();
        for status in 0..100 {
            let failure = Failure::Rejected { status, code: String::new(), message: String::new() };
            stats.failed(Kind::Put, &failure);
        }
        assert_eq!(stats.errors, 100);
        assert_eq!(stats.errors_by_code.len(), LABELS_MAX + 1);
        assert_eq!(stats.errors_by_code["others"], 100 - LABELS_MAX as u64);
        assert_eq!(stats.first_error.as_deref(), Some("put: 0 "));
    }
}
