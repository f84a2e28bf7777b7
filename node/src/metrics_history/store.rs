//! Aggregates samples into the tiers, and keeps them in memory for as long as the database is not available.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::database::{Database, DatabaseError, catch_panic, require_space};
use super::sample::Sample;
use super::tier::{DAY, Range, Tier};

/// How many steps of each tier are kept in memory: two hours, a day, and two months.
const UNSAVED_STEPS_MAX: u64 = 1440;

/// The wait between attempts to open the database doubles up to this many samples, which is an hour.
const RETRY_SAMPLES_MAX: u32 = 720;

/// The period over which the growth of the used space is measured.
const GROWTH_SECONDS: u64 = 7 * DAY;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Series {
    /// One sample for each time step, keyed by the step's start. A step in which nothing was recorded is left out.
    pub points: BTreeMap<u64, Sample>,
    pub latest: Sample,
    /// The age in seconds and the used bytes of the oldest record in the last week.
    pub baseline: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub struct Store {
    directory: Option<PathBuf>,
    database: Option<Database>,
    /// What has yet to be merged into the database.
    unsaved: BTreeMap<(Tier, u64), Sample>,
    latest: Sample,
    /// Failures since the last successful write.
    failures: u32,
    samples_until_retry: u32,
    has_warned: bool,
}

impl Store {
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, ..Self::default() }
    }

    /// Adds a sample without touching the disk. The next [`Self::record`] writes it to the database.
    pub fn record_in_memory(&mut self, now: u64, sample: Sample) {
        for tier in Tier::ALL {
            self.unsaved.entry((tier, now - now % tier.step())).or_default().append(&sample);
        }
        self.latest = sample;
        self.unsaved.retain(|(tier, time), _| time.abs_diff(now) < UNSAVED_STEPS_MAX * tier.step());
    }

    pub fn record(&mut self, now: u64, sample: Sample) {
        self.record_in_memory(now, sample);
        self.samples_until_retry = self.samples_until_retry.saturating_sub(1);
        if let Err(error) = catch_panic(|| self.save(now)) {
            self.close(&error);
        }
    }

    fn open(&mut self) -> Result<(), DatabaseError> {
        if let (Some(directory), None, 0) = (&self.directory, &self.database, self.samples_until_retry) {
            self.database = Some(Database::open(directory)?);
        }
        Ok(())
    }

    fn save(&mut self, now: u64) -> Result<(), DatabaseError> {
        self.open()?;
        let (Some(database), Some(directory)) = (&self.database, &self.directory) else { return Ok(()) };
        require_space(directory)?;
        while let Some(entry) = self.unsaved.first_entry() {
            let (tier, time) = *entry.key();
            database.append(tier, time, entry.get(), now)?;
            entry.remove();
        }
        database.flush()?;
        let is_oversized = database.is_oversized()?;
        if let Some(database) = self.database.take_if(|_| is_oversized) {
            database.compact(directory)?;
        }
        self.failures = 0;
        Ok(())
    }

    /// Closes the database after an error, and deletes it if it is damaged. Samples stay in memory until it is opened again.
    fn close(&mut self, error: &DatabaseError) {
        let database = self.database.take();
        let closed = catch_panic(move || {
            drop(database);
            Ok(())
        });
        self.samples_until_retry = 2_u32.saturating_pow(self.failures).min(RETRY_SAMPLES_MAX);
        self.failures = self.failures.saturating_add(1);
        let Some(directory) = &self.directory else { return };
        let outcome = match error {
            DatabaseError::Damaged(_) if std::fs::remove_dir_all(directory).is_ok() => "starting a new one",
            _ => "keeping new samples in memory",
        };
        tracing::debug!(%error, ?closed, "closed the metrics history");
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(path = %directory.display(), %error, %outcome, "cannot use the metrics history");
        }
    }

    pub fn read(&mut self, range: Range, now: u64) -> Series {
        let mut points = BTreeMap::<u64, Sample>::new();
        self.scan(Tier::for_step(range.step), range.start..range.end(), |time, sample| {
            points.entry(time - time % range.step).or_default().append(sample);
        });
        let mut baseline = None;
        self.scan(Tier::Hour, now.saturating_sub(GROWTH_SECONDS)..now, |time, sample| {
            // A record has the used bytes at the end of its hour, so measure the age from that end.
            baseline.get_or_insert((now.saturating_sub(time + Tier::Hour.step()), sample.used_bytes));
        });
        Series { points, latest: self.latest.clone(), baseline }
    }

    fn scan(&mut self, tier: Tier, times: std::ops::Range<u64>, mut visit: impl FnMut(u64, &Sample)) {
        let scanned = catch_panic(|| {
            self.open()?;
            self.database.as_ref().map_or(Ok(()), |database| database.scan(tier, times.clone(), &mut visit))
        });
        if let Err(error) = scanned {
            self.close(&error);
        }
        self.unsaved.range((tier, times.start)..(tier, times.end)).for_each(|((_, time), sample)| visit(*time, sample));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::metrics_history::sample::COUNTS;

    const START: u64 = 20_000 * DAY;

    fn sample(used_bytes: u64) -> Sample {
        Sample { seconds: 5, counts: [1; COUNTS], latency: (8..20).map(|bucket| (bucket, 1000)).collect(), used_bytes }
    }

    /// The number of samples in each point of a range that begins at [`START`].
    fn counts(store: &mut Store, step: u64) -> Vec<u64> {
        let series = store.read(Range { start: START, step, points: 400 }, START);
        series.points.values().map(|sample| sample.counts[0]).collect()
    }

    /// sled's threads can hold the lock for a moment after the database is dropped.
    fn wait_until_closed(store: Store, directory: &Path) {
        drop(store);
        std::fs::File::open(directory.join("db")).unwrap().lock().unwrap();
    }

    #[test]
    fn samples_are_aggregated_and_survive_a_restart() {
        let home = tempfile::tempdir().unwrap();
        for half in [0..12, 12..25] {
            let mut store = Store::new(Some(home.path().to_owned()));
            half.for_each(|number| store.record(START + 5 * number, sample(number)));
            wait_until_closed(store, home.path());
        }
        let mut store = Store::new(Some(home.path().to_owned()));
        assert_eq!([5, 60, 3600].map(|step| counts(&mut store, step)), [vec![1; 25], vec![12, 12, 1], vec![25]]);
        let range = Range { start: START, step: 5, points: 1 };
        assert_eq!(store.read(range, START + DAY + 3600).baseline, Some((DAY, 24)));
    }

    #[test]
    fn each_tier_expires_gradually_after_its_retention() {
        let home = tempfile::tempdir().unwrap();
        let mut store = Store::new(Some(home.path().to_owned()));
        (0..5).for_each(|number| store.record(START + 5 * number, sample(0)));
        store.record(START + 2 * DAY, sample(0));
        assert_eq!((counts(&mut store, 5), counts(&mut store, 60)), (vec![1; 3], vec![5]));
        store.record(START + 40 * DAY, sample(0));
        assert_eq!((counts(&mut store, 60), counts(&mut store, 3600)), (vec![], vec![5, 1]));
    }

    #[test]
    fn records_of_a_clock_that_was_ahead_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let mut store = Store::new(Some(home.path().to_owned()));
        store.record(START + 10 * DAY, sample(0));
        store.record(START, sample(0));
        assert_eq!(counts(&mut store, DAY), [1]);
    }

    #[test]
    fn damaged_database_is_rebuilt() {
        for file in ["conf", "db"] {
            let home = tempfile::tempdir().unwrap();
            let mut store = Store::new(Some(home.path().to_owned()));
            store.record(START, sample(0));
            wait_until_closed(store, home.path());
            std::fs::write(home.path().join(file), [0x5a; 100_000]).unwrap();
            let mut store = Store::new(Some(home.path().to_owned()));
            (1..4).for_each(|number| store.record(START + 5 * number, sample(0)));
            assert!(store.database.is_some() && store.unsaved.is_empty(), "{file}");
            assert_eq!(counts(&mut store, 60), [3], "{file}");
        }
    }

    #[test]
    fn locked_database_is_kept_and_receives_the_samples_later() {
        let home = tempfile::tempdir().unwrap();
        let [mut first, mut second] = [(); 2].map(|()| Store::new(Some(home.path().to_owned())));
        first.record(START, sample(0));
        second.record(START + 5, sample(0));
        assert_eq!(counts(&mut second, 60), [1]);
        wait_until_closed(first, home.path());
        second.record(START + 10, sample(0));
        assert_eq!(counts(&mut second, 60), [3]);
    }

    #[test]
    fn memory_is_bounded_without_a_database() {
        let mut store = Store::new(None);
        (0..3000).for_each(|number| store.record(START + 3600 * number, sample(0)));
        assert!(store.unsaved.len() < 2 * UNSAVED_STEPS_MAX as usize);
    }

    #[test]
    fn compaction_keeps_the_records() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("node");
        let mut store = Store::new(Some(directory.clone()));
        (0..13).for_each(|number| store.record(START + 5 * number, sample(0)));
        store.database.take().unwrap().compact(&directory).unwrap();
        wait_until_closed(store, &directory);
        assert_eq!(counts(&mut Store::new(Some(directory)), 60), [12, 1]);
    }

    #[test]
    fn full_history_needs_less_than_half_of_the_size_limit() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("node");
        let database = Database::open(&directory).unwrap();
        for tier in Tier::ALL {
            for time in (START - tier.retention()..START).step_by(tier.step() as usize) {
                database.append(tier, time, &Sample { counts: [1 << 20; COUNTS], ..sample(1 << 40) }, START).unwrap();
            }
        }
        database.compact(&directory).unwrap();
        let size = directory.join("db").metadata().unwrap().len();
        assert!(size < 32 << 20, "{size}");
    }
}
