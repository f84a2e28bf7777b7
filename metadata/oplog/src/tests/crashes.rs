//! Randomized crash tests with power failures and with unavailable, stale and foreign drives. The recovered log must be
//! a prefix of the appended records that includes everything acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::DriveId;
use cairn_test_support::faulty_fs::{FaultPlan, FileOperation};

use super::fixture::Fixture;
use crate::{LogRecord, OpLog, OpLogError, Reconfiguration, Recovered};

/// The logical state after a sequence of records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct LogState {
    entries: BTreeMap<u64, Bytes>,
    next: u64,
    vote: Option<Bytes>,
    checkpoint: Option<Bytes>,
    purged: Option<u64>,
}

impl LogState {
    fn apply(&mut self, record: &LogRecord) {
        match record {
            LogRecord::Append { first_index, entries } => {
                assert_eq!(*first_index, self.next);
                self.entries.extend((*first_index..).zip(entries.iter().cloned()));
                self.next += entries.len() as u64;
            }
            LogRecord::Truncate { from_index } => {
                self.entries.split_off(from_index);
                self.next = self.next.min(*from_index);
            }
            LogRecord::Vote { payload } => self.vote = Some(payload.clone()),
            LogRecord::Checkpoint { payload } => self.checkpoint = Some(payload.clone()),
            LogRecord::Committed { .. } => {}
            LogRecord::Purge { up_to_index, .. } => {
                self.entries = self.entries.split_off(&(up_to_index + 1));
                self.next = self.next.max(up_to_index + 1);
                self.purged = Some(*up_to_index);
            }
        }
    }

    async fn of(log: &OpLog, recovered: &Recovered) -> Result<Self, OpLogError> {
        let mut entries = BTreeMap::new();
        if let (Some(first), Some(last)) = (recovered.first_index, recovered.last_index) {
            let read = log.read(first..last + 1, usize::MAX).await?;
            entries.extend((first..).zip(read));
            // A read ends before an unreadable entry, and reports the error only if that entry is requested first.
            let next = first + entries.len() as u64;
            if next <= last {
                log.read(next..last + 1, usize::MAX).await?;
            }
            assert_eq!(entries.keys().next_back(), Some(&last));
        }
        Ok(Self {
            entries,
            next: recovered.next_index.unwrap_or(0),
            vote: recovered.vote.clone(),
            checkpoint: recovered.checkpoint.clone(),
            purged: recovered.purged.as_ref().map(|(index, _)| *index),
        })
    }
}

/// The appends that may have survived, and how many of them were acknowledged.
#[derive(Clone, Default)]
struct Model {
    appends: Vec<(Vec<LogRecord>, LogState)>,
    acknowledged: usize,
    unique: u64,
    /// No entry before this index is truncated, because a checkpoint may cover it.
    covered_end: u64,
}

impl Model {
    fn last(&self) -> LogState {
        self.appends.last().map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// Asserts that `found` is the state after the last acknowledged append or a later one, and discards the rest.
    fn check_recovered(&mut self, found: &LogState) {
        let candidates = self.acknowledged..=self.appends.len();
        let state = |count: usize| if count == 0 { LogState::default() } else { self.appends[count - 1].1.clone() };
        let matching = candidates.clone().find(|&count| state(count) == *found);
        let Some(count) = matching else {
            panic!(
                "found {found:#?}\nacknowledged ({}) {:#?}\nlast {:#?}",
                self.acknowledged,
                state(self.acknowledged),
                self.last()
            );
        };
        self.appends.truncate(count);
        self.acknowledged = count;
    }

    /// Returns the records, and the last entry that they declare as covered.
    fn next_append(&mut self, fixture: &Fixture) -> (Vec<LogRecord>, Option<u64>) {
        let mut state = self.last();
        let mut records = Vec::new();
        for _ in 0..=fixture.below(3) {
            self.unique += 1;
            let unique = Bytes::from(format!("{}", self.unique));
            let record = match fixture.below(12) {
                0 | 1 => LogRecord::Vote { payload: unique },
                2 => LogRecord::Checkpoint { payload: unique },
                3 => {
                    let first = state.purged.map_or(0, |purged| purged + 1).max(self.covered_end).min(state.next);
                    let from_index = first + fixture.below(state.next - first + 1);
                    LogRecord::Truncate { from_index }
                }
                4 if !state.entries.is_empty() && fixture.below(2) == 0 => {
                    let first = *state.entries.keys().next().unwrap();
                    let up_to_index = first + fixture.below(state.next - first);
                    LogRecord::Purge { up_to_index, payload: unique }
                }
                _ => {
                    let long = [0, 10, 10, 2800][fixture.below(4) as usize];
                    let entry = |n: u64| Bytes::from(format!("{}-{n}{}", self.unique, "e".repeat(long)));
                    LogRecord::Append { first_index: state.next, entries: (0..=fixture.below(3)).map(entry).collect() }
                }
            };
            state.apply(&record);
            records.push(record);
        }
        // End with a unique vote, so that each append produces a distinct state.
        self.unique += 1;
        let marker = LogRecord::Vote { payload: Bytes::from(format!("{}", self.unique)) };
        state.apply(&marker);
        records.push(marker);
        let covers = if fixture.below(5) == 0 { state.next.checked_sub(1 + fixture.below(6)) } else { None };
        self.covered_end = self.covered_end.max(covers.map_or(0, |index| index + 1));
        self.appends.push((records.clone(), state));
        (records, covers)
    }
}

/// Injects a fault into a drive of the running log.
fn inject_fault(fixture: &Fixture) {
    let disk = &fixture.disks[fixture.below(fixture.disks.len() as u64) as usize].1;
    match fixture.below(4) {
        // Another drive takes over, and re-replication runs concurrently with later appends.
        0 => disk.fail_next(FileOperation::Sync, ""),
        1 => disk.fail_next(FileOperation::Write, ""),
        2 => disk.set_plan(FaultPlan { capacity_bytes: 1, ..FaultPlan::default() }),
        // Make every sync slower than the hedge delay.
        _ => {
            let clock = fixture.clock.clone();
            disk.before_each(move |operation, _| {
                if operation == FileOperation::Sync {
                    clock.advance(Duration::from_millis(600));
                }
            });
        }
    }
}

/// Removes or adds a drive, concurrently with appends.
fn change(fixture: &mut Fixture, log: &OpLog, changed: &Arc<Mutex<u64>>) {
    let lost = &fixture.options.directives.replaced;
    let left = fixture.disks.iter().filter(|(id, _)| !lost.contains(id)).count();
    // Declare no more drives lost than recovery tolerates. A lost drive stops counting once it has left the drive set.
    let may_go = lost.len() + 1 < usize::from(fixture.options.copies_wanted)
        && left > 2 * usize::from(fixture.options.copies_wanted) - 2;
    if may_go && fixture.below(2) == 0 {
        let position = fixture.below(fixture.disks.len() as u64) as usize;
        let drive = fixture.disks[position].0;
        fixture.options.directives.replaced.insert(drive);
    }
    if fixture.disks.len() < 12 {
        fixture.add();
    }
    let leaving = fixture.options.directives.replaced.clone();
    let mut present = fixture.log_drives();
    present.retain(|drive| !leaving.contains(&drive.id));
    let wanted = Reconfiguration { available: present, leaving, copies_wanted: fixture.options.copies_wanted };
    let (log, changed) = (log.clone(), changed.clone());
    tokio::spawn(async move {
        // Injected faults may make this fail. The next recovery checks that nothing was lost.
        if let Ok(Some(_)) = log.reconfigure(wanted).await {
            *changed.lock().unwrap() += 1;
        }
    });
}

async fn run_workload(fixture: &mut Fixture, model: &mut Model, log: &OpLog) -> u64 {
    let acknowledged = Arc::new(Mutex::new(model.acknowledged));
    let changed = Arc::new(Mutex::new(0));
    let mut failing = fixture.below(5);
    for _ in 0..fixture.below(25) {
        if fixture.below(10) == 0 {
            change(fixture, log, &changed);
        }
        let (append, covers) = model.next_append(fixture);
        let count = model.appends.len();
        let reached = acknowledged.clone();
        let done = move |result: Result<(), OpLogError>| {
            if result.is_ok() {
                let mut reached = reached.lock().unwrap();
                assert_eq!(*reached + 1, count, "appends complete in order");
                *reached = count;
            }
        };
        match log.append_covering(append, covers, done) {
            Ok(()) => {}
            Err(OpLogError::Stopped { .. }) => {
                model.appends.pop();
                break;
            }
            Err(error) => panic!("{error}"),
        }
        for _ in 0..fixture.below(4) {
            tokio::task::yield_now().await;
        }
        if fixture.below(8) == 0 {
            log.reclaim().await;
        }
        if failing > 0 && fixture.below(8) == 0 {
            failing -= 1;
            inject_fault(fixture);
        }
    }
    if fixture.below(3) == 0 {
        // Closing fails if the drives have lost power.
        let _ = log.close().await;
    }
    model.acknowledged = *acknowledged.lock().unwrap();
    *changed.lock().unwrap()
}

/// Removes the replaced drives that have left the drive set.
fn remove_retired_drives(fixture: &mut Fixture, log: &OpLog) {
    let drive_set = log.stats().epoch.quorum.clone();
    let lost = std::mem::take(&mut fixture.options.directives.replaced);
    let (out, still): (BTreeSet<DriveId>, BTreeSet<DriveId>) =
        lost.into_iter().partition(|&id| !drive_set.contains(id));
    fixture.disks.retain(|(id, _)| !out.contains(id));
    fixture.options.directives.replaced = still;
}

async fn round(seed: u64) -> (u64, u64, u64) {
    let mut fixture = Fixture::new(seed, 6);
    fixture.options.segment_bytes = 64 << 10;
    fixture.options.groups_in_flight = 1 + fixture.below(3) as usize;
    fixture.options.cache_bytes = fixture.below(2) as usize * 20_000;
    if fixture.below(4) == 0 {
        fixture.disks.truncate(2);
        fixture.options.copies_wanted = 2;
    }
    if fixture.below(3) == 0 {
        fixture.add_foreign_drive().await;
    }
    let mut model = Model::default();
    let (mut opened, mut failed, mut changed) = (0, 0, 0);
    for _ in 0..6 {
        let mut unavailable: Vec<DriveId> = Vec::new();
        if fixture.options.initialized {
            // Drives that were declared lost may still be members. They are unavailable half of the time.
            let lost = &fixture.options.directives.replaced;
            if fixture.below(2) == 0 {
                unavailable.extend(lost);
            }
            let most = u64::from(fixture.options.copies_wanted) - 1 - lost.len() as u64;
            for _ in 0..fixture.below(most + 1) {
                unavailable.push(fixture.disks[fixture.below(fixture.disks.len() as u64) as usize].0);
            }
        }
        // Power may fail during or after recovery, at a different time on each drive.
        let power_fails = fixture.below(3) > 0;
        if power_fails {
            for (_, disk) in &fixture.disks {
                disk.power_off_after(fixture.below(if fixture.below(3) == 0 { 30 } else { 150 }));
            }
        }
        match fixture.open_with(|drive| !unavailable.contains(&drive)).await {
            Ok((_, recovered)) if recovered.report.read_only => opened += 1,
            Ok((log, recovered)) => {
                opened += 1;
                match LogState::of(&log, &recovered).await {
                    Ok(found) => {
                        model.check_recovered(&found);
                        fixture.options.initialized = true;
                        drop(recovered);
                        remove_retired_drives(&mut fixture, &log);
                        changed += run_workload(&mut fixture, &mut model, &log).await;
                    }
                    // The log writes in the background, so the power can fail before the entries have been read.
                    Err(error) => assert!(error.to_string().contains("the power is off"), "{error}"),
                }
            }
            Err(error) => {
                failed += 1;
                assert!(power_fails, "failed without an injected fault: {error}");
            }
        }
        // Let the remaining tasks finish.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        fixture.crash();
    }
    // Without faults, recovery from all drives succeeds.
    let (log, mut recovered) = fixture.open().await.unwrap();
    let found = LogState::of(&log, &recovered).await.unwrap();
    model.check_recovered(&found);
    super::fixture::read_all(&mut recovered).await;
    log.close().await.unwrap();
    if let Some(moved) = &fixture.foreign {
        assert_eq!(recovered.report.foreign, [moved.id]);
        assert!(moved.is_untouched(), "the foreign log is not modified");
    }
    (opened, failed, changed)
}

/// Returns the first seed and the number of seeds.
pub(super) fn seeds() -> (u64, u64) {
    match std::env::var("CAIRN_SEED") {
        Ok(seed) => (seed.parse().expect("CAIRN_SEED is a number"), 1),
        Err(_) => {
            (1, std::env::var("CAIRN_SEEDS").map_or(300, |seeds| seeds.parse().expect("CAIRN_SEEDS is a number")))
        }
    }
}

#[test]
fn acknowledged_appends_survive_crashes() {
    let (first, count) = seeds();
    let (mut opened, mut failed, mut changed) = (0, 0, 0);
    for seed in first..first + count {
        let run = std::panic::catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(round(seed))
        });
        match run {
            Ok((starts, failures, changes)) => {
                opened += starts;
                failed += failures;
                changed += changes;
            }
            Err(panic) => {
                eprintln!("replay with CAIRN_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    eprintln!("{opened} recoveries, {failed} interrupted, {changed} reconfigurations");
    assert!(count < 300 || (opened > 300 && failed > 30 && changed > 100), "too few of the scenarios occurred");
}

/// Splits the drives in two and opens the log on both halves at once. At most one may acknowledge an append, and that
/// append must survive when the drives are reunited.
async fn split_drives(seed: u64) -> Option<u64> {
    let mut fixture = Fixture::new(seed, 1 + seed % 7);
    fixture.options.copies_wanted = 1 + (seed / 7 % 3) as u8;
    fixture.options.segment_bytes = 64 << 10;
    let mut model = Model::default();
    let (log, _) = fixture.open().await.unwrap();
    fixture.options.initialized = true;
    run_workload(&mut fixture, &mut model, &log).await;
    drop(log);
    for _ in 0..3 {
        tokio::task::yield_now().await;
    }
    fixture.crash();
    let halves: BTreeSet<DriveId> = fixture.disks.iter().map(|(id, _)| *id).filter(|_| fixture.below(2) == 0).collect();
    let mut logs = Vec::new();
    for half in [true, false] {
        if let Ok((log, recovered)) = fixture.open_with(|drive| halves.contains(&drive) == half).await {
            let found = LogState::of(&log, &recovered).await.unwrap();
            logs.push((log, found, recovered.report.read_only));
        }
    }
    let mut writing = None;
    for (log, found, read_only) in &logs {
        let next = found.next;
        let result = match log.append(vec![super::fixture::entries(next, &["of one half"])]) {
            Ok(result) => result.await,
            Err(error) => Err(error),
        };
        if result.is_ok() {
            assert!(!read_only);
            assert_eq!(writing.replace(found.clone()), None, "both halves acknowledged: {halves:?}");
        }
        // A log that opens, even read-only, contains everything that was acknowledged.
        model.clone().check_recovered(found);
    }
    let wrote = writing.as_ref().map(|found| found.next);
    if let Some(found) = writing {
        model.check_recovered(&found);
    }
    drop(logs);
    for _ in 0..3 {
        tokio::task::yield_now().await;
    }
    fixture.crash();
    let (log, recovered) = fixture.open().await.unwrap();
    match wrote {
        Some(next) => {
            assert_eq!(recovered.next_index, Some(next + 1));
            assert_eq!(log.read(next..next + 1, 100).await.unwrap(), ["of one half"]);
        }
        None => model.check_recovered(&LogState::of(&log, &recovered).await.unwrap()),
    }
    wrote
}

#[test]
fn split_drive_set_has_at_most_one_writer() {
    let (first, count) = seeds();
    let mut wrote = 0;
    for seed in first..first + count {
        let run = std::panic::catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(split_drives(seed))
        });
        match run {
            Ok(next) => wrote += u64::from(next.is_some()),
            Err(panic) => {
                eprintln!("replay with CAIRN_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(
        count < 300 || (wrote > 50 && wrote < count - 20),
        "expected both outcomes: {wrote} of {count} splits had a writer"
    );
}
