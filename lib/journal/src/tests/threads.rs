//! Stress test of group commit: many threads append, cancel, read and delete, while the writer runs on a thread of its own.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};

use cairn_core::clock::SystemClock;
use cairn_core::lock::Mutex;
use cairn_dev_deps::stress::{self, THREADS, Thread, wait};

use super::{append, body, disk, name, open, options, try_open};
use crate::{
    BLOCK_BYTES, DamageKind, JournalError, JournalHandle, Options, RecordLocation, RecordName, SharedResult, WriterMode,
};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation, Snapshot};

/// The records that each thread appends in one round.
const RECORDS: u64 = 4;

/// Small enough that callers wait for space, and large enough for groups after which the writer lingers.
const QUEUE_BYTES: u64 = 40 * BLOCK_BYTES;

/// Most records share a block, and some need several. The last one needs the whole queue, so it hangs if a cancelled append has kept
/// any of that space.
fn length(number: u64) -> usize {
    match number {
        _ if number == THREADS * RECORDS - 1 => QUEUE_BYTES as usize,
        _ if number % 8 == 3 => 9000,
        _ => (number * 37 % 1500) as usize,
    }
}

struct Fixture {
    files: FaultyFs,
    handle: JournalHandle,
    /// The records that were acknowledged, and that no thread has chosen to delete.
    live: Mutex<Vec<(u64, RecordLocation)>>,
    /// The records that a thread has chosen to delete.
    deleted: Mutex<BTreeSet<RecordName>>,
    /// The record before whose append the journal is closed, if any.
    close_at: Option<u64>,
}

impl Fixture {
    fn start(seed: u64) -> Self {
        let files = disk(seed);
        // The writer lingers only if the clock advances.
        let options = Options { clock: SystemClock::start(), ..options(seed, 192 * 1024) };
        let journal = try_open(&files, options).unwrap().0;
        let mut random = Thread::new(seed, THREADS);
        let close_at = random.one_in(2).then(|| random.below(THREADS * RECORDS));
        let random = Mutex::new(random);
        files.before_each(move |operation, _| {
            // Only the writer pauses here, so that readers do not queue for the lock.
            if operation != FileOperation::Read {
                random.lock().pause();
            }
        });
        let handle = JournalHandle::start(journal, WriterMode::Thread, "stress", QUEUE_BYTES).unwrap();
        Self { files, handle, live: Mutex::default(), deleted: Mutex::default(), close_at }
    }

    /// Allows no error but `Closed`, and that only in a round that closes the journal.
    fn unless_closed<T>(&self, result: SharedResult<T>) -> Option<T> {
        match result {
            Err(error) if matches!(*error, JournalError::Closed) && self.close_at.is_some() => None,
            result => Some(result.unwrap()),
        }
    }

    /// Returns the location, and what a power failure right after the acknowledgement would leave. Returns `None` if the append was
    /// cancelled or refused.
    fn append(&self, thread: &mut Thread, number: u64) -> Option<(RecordLocation, Snapshot)> {
        let record = append(number, length(number));
        if thread.one_in(2) {
            let location = self.unless_closed(thread.wait_or_cancel(self.handle.append(record))?)?;
            return Some((location, self.files.snapshot()));
        }
        let (done, completed) = mpsc::channel();
        let files = self.files.clone();
        let result = match self.handle.submit(record, move |result| done.send((result, files.snapshot())).unwrap()) {
            Ok(()) => {
                let (result, durable) = completed.recv().expect("a submitted record is completed");
                result.map(|location| (location, durable))
            }
            Err(JournalError::Busy) => return None,
            Err(error) => Err(Arc::new(error)),
        };
        self.unless_closed(result)
    }

    /// Reads the record of another thread. Sometimes deletes it too, which must be durable after a sync.
    fn read_and_maybe_delete(&self, thread: &mut Thread) {
        let Some((number, location)) = self.live.lock().pop() else { return };
        let record = self.handle.reader().read_record(location, &name(number)).unwrap();
        assert_eq!(record.body, body(number, length(number)), "record {number}");
        if !thread.one_in(4) {
            return self.live.lock().push((number, location));
        }
        self.deleted.lock().insert(name(number));
        let Some(was_deleted) = self.unless_closed(wait(self.handle.punch(location, name(number)))) else { return };
        assert!(was_deleted, "record {number}");
        if let Some(Some(())) = thread.wait_or_cancel(self.handle.sync()).map(|synced| self.unless_closed(synced)) {
            let (_, _, recorder) = open(&FaultyFs::from_snapshot(1, FaultPlan::default(), self.files.snapshot()));
            assert!(!recorder.found.contains_key(&name(number)), "record {number} is back after a power failure");
        }
    }

    fn work(&self, thread: &mut Thread) {
        let mut acknowledged = Vec::new();
        for number in thread.number * RECORDS..(thread.number + 1) * RECORDS {
            thread.pause();
            if self.close_at == Some(number) {
                wait(self.handle.close()).unwrap();
            }
            if let Some((location, durable)) = self.append(thread, number) {
                acknowledged.push(((number, location), durable));
                self.live.lock().push((number, location));
            }
            if thread.one_in(2) {
                self.read_and_maybe_delete(thread);
            }
        }
        // Recovery is slow. Between the appends, it would keep the groups small.
        for (record, durable) in acknowledged {
            self.check_recovery(durable, &[record]);
        }
    }

    /// Checks that recovery finds no damage, and finds each record at its location and with its own bytes.
    fn check_recovery(&self, durable: Snapshot, records: &[(u64, RecordLocation)]) {
        let (journal, _, recorder) = open(&FaultyFs::from_snapshot(1, FaultPlan::default(), durable));
        for damage in &recorder.damage {
            // In the last group, recovery cannot tell a deleted record from a torn write.
            let is_deleted = damage.name.is_some_and(|name| self.deleted.lock().contains(&name));
            assert!(is_deleted && damage.kind == DamageKind::Torn, "{damage:?}");
        }
        for &(number, location) in records {
            let found = recorder.found.get(&name(number)).map(|record| record.location);
            assert_eq!(found, Some(location), "record {number} was acknowledged, and must survive a power failure");
            let record = journal.reader().read_record(location, &name(number)).unwrap();
            assert_eq!(record.body, body(number, length(number)), "record {number}");
        }
    }
}

#[test]
fn acknowledged_appends_of_many_threads_survive_power_failure() {
    for round in stress::rounds(10) {
        let fixture = Arc::new(Fixture::start(round.seed));
        let shared = fixture.clone();
        round.run(move |thread| shared.work(thread));
        fixture.check_recovery(fixture.files.snapshot(), &fixture.live.lock());
    }
}
