//! Tests of opening a journal from its index file, also when that file is missing, damaged, stale or unwritable.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::files::real::RealFs;
use crate::files::{DirEntry, Space};
use crate::index_file::FILE_NAME;
use crate::segments::Segments;
use crate::writer::Writer;
use crate::{File, FileSystem, IndexFileOptions};
use cairn_test_support::faulty_fs::FileOperation;

/// Small limits, so that a few operations fill the list of changed segments and cause compactions.
pub(super) const LIMITS: IndexFileOptions = IndexFileOptions { changed_segments_max: 3, compaction_step_bytes: 200 };

pub(super) fn index_path() -> PathBuf {
    dir().join(FILE_NAME)
}

fn indexed(seed: u64) -> Options {
    Options { index_file: Some(LIMITS), ..options(seed, 64 * 1024) }
}

/// Asserts that the durable state of `files` gives the same records with its index file and with a damaged one.
pub(super) fn assert_damage_changes_nothing(files: &FaultyFs, plan: &FaultPlan, salt: u64) {
    let copy = || FaultyFs::from_snapshot(salt, plan.clone(), files.snapshot());
    let (intact, damaged) = (copy(), copy());
    let Some(length) = damaged.open(&index_path()).ok().map(|file| file.len().unwrap()).filter(|&it| it > 0) else {
        return;
    };
    let at = salt.wrapping_mul(0x9E37_79B9_7F4A_7C15) % length;
    match salt % 4 {
        0 => damaged.remove(&index_path()).unwrap(),
        1 => damaged.open(&index_path()).unwrap().truncate(at).unwrap(),
        2 => damaged.set_unreadable(&index_path(), at..at + 1).unwrap(),
        _ => damaged.flip_bit(&index_path(), at, salt as u8).unwrap(),
    }
    let found = |files| try_open(files, indexed(salt)).unwrap().2.found;
    assert_eq!(found(&intact), found(&damaged));
}

/// A journal and the records that it should have.
struct Fixture {
    files: FaultyFs,
    journal: Journal,
    live: BTreeMap<u64, RecordLocation>,
    next: u64,
}

impl Fixture {
    /// Segment n holds records 4n - 4 to 4n - 1, two large and two small ones. The last segment is not sealed.
    fn new(seed: u64, segments: u64) -> Self {
        let files = disk(seed);
        let journal = try_open(&files, indexed(seed)).unwrap().0;
        let mut fixture = Self { files, journal, live: BTreeMap::new(), next: 0 };
        (0..segments).for_each(|_| fixture.fill_segment());
        fixture
    }

    fn fill_segment(&mut self) {
        let appends = (self.next..).zip([40_000, 3000, 100, 100]).map(|(number, length)| append(number, length));
        self.live.extend((self.next..).zip(self.journal.append_group(appends.collect()).unwrap()));
        self.next += 4;
    }

    fn delete(&mut self, number: u64) {
        assert!(self.journal.punch(self.live.remove(&number).unwrap(), &name(number)).unwrap());
    }

    /// Restarts without closing the journal, and checks that exactly the live records are found.
    fn restart(&mut self) -> RecoveryReport {
        let (journal, report, recorder) = try_open(&self.files, indexed(self.files.changes())).unwrap();
        let found: Vec<_> = recorder.found.values().map(|info| (info.name, info.location)).collect();
        assert_eq!(found, self.live.iter().map(|(&number, &at)| (name(number), at)).collect::<Vec<_>>());
        assert_eq!(report.foreign, [""; 0]);
        self.journal = journal;
        report
    }

    fn index_bytes(&self) -> Vec<u8> {
        let file = self.files.open(&index_path()).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    fn replace_index(&self, bytes: &[u8]) {
        self.files.open(&index_path()).unwrap().truncate(0).unwrap();
        overwrite(&self.files, &index_path(), 0, bytes);
    }
}

#[test]
fn index_file_preserves_deletes_and_space_accounting() {
    let mut fixture = Fixture::new(1, 10);
    fixture.restart();
    fixture.restart();
    [0, 2, 5, 10, 11, 12, 13, 14, 15, 17, 22, 24].into_iter().for_each(|number| fixture.delete(number));
    fixture.journal.sync().unwrap();
    let usage = fixture.journal.usage();
    let fast = fixture.restart();
    assert_eq!((fast.segments, fast.segments_indexed, fixture.journal.usage()), (9, 9, usage));
    fixture.files.remove(&index_path()).unwrap();
    assert_eq!(fixture.restart(), RecoveryReport { segments_indexed: 0, ..fast.clone() });
    assert_eq!(fixture.journal.usage(), usage);
    assert_eq!(fixture.restart(), fast, "the file was rebuilt");
}

#[test]
fn start_after_kill_opens_only_recently_changed_segments() {
    let mut fixture = Fixture::new(2, 21);
    (0..20).for_each(|segment| fixture.delete(4 * segment + segment % 4));
    let report = fixture.restart();
    assert!((17..20).contains(&report.segments_indexed), "{report:?}");
    assert_eq!(fixture.restart().segments_indexed, 20, "all but the one that the last start sealed");
}

#[test]
fn any_bit_flip_or_truncation_discards_index_file() {
    let mut fixture = Fixture::new(3, 3);
    fixture.restart();
    fixture.restart();
    fixture.delete(0);
    fixture.journal.sync().unwrap();
    fixture.delete(4);
    let intact = fixture.index_bytes();
    for at in (0..60).chain(4070..intact.len()) {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        for damaged in [&flipped[..], &intact[..at]] {
            fixture.replace_index(damaged);
            assert_eq!(fixture.restart().segments_indexed, 0, "at {at}");
        }
    }
}

#[test]
fn index_file_of_another_journal_is_discarded() {
    let mut fixture = Fixture::new(4, 5);
    fixture.replace_index(&Fixture::new(5, 4).index_bytes());
    assert_eq!(fixture.restart().segments_indexed, 0);
}

#[test]
fn restored_index_file_hides_no_record_and_is_corrected_by_deletes() {
    let mut fixture = Fixture::new(6, 4);
    let (old, location) = (fixture.index_bytes(), fixture.live[&0]);
    fixture.delete(0);
    (0..3).for_each(|_| fixture.fill_segment());
    fixture.replace_index(&old);
    let (mut journal, _, recorder) = try_open(&fixture.files, indexed(60)).unwrap();
    assert_eq!(recorder.found.len(), fixture.live.len() + 1);
    assert!(matches!(journal.reader().read_header(location, &name(0)), Err(JournalError::Gone(_))));
    assert!(!journal.punch(location, &name(0)).unwrap());
    journal.close().unwrap();
    fixture.restart();
}

#[test]
fn vanished_segments_are_dropped_and_their_ordinals_are_not_reused() {
    let mut fixture = Fixture::new(7, 6);
    for ordinal in [2, 5, 6] {
        fixture.files.remove(&segment_path(ordinal)).unwrap();
        fixture.live.retain(|_, location| location.segment != ordinal);
    }
    assert_eq!(fixture.restart().segments_indexed, 3);
    fixture.fill_segment();
    assert_eq!(fixture.journal.reader().segments(), [1, 3, 4, 6]);
    assert_eq!(fixture.restart().segments_indexed, 3);
}

#[test]
fn index_file_stays_bounded_under_churn() {
    let mut fixture = Fixture::new(8, 10);
    let initial = fixture.index_bytes().len() - 4096;
    for oldest in 0..300 {
        fixture.fill_segment();
        (4 * oldest..4 * oldest + 4).for_each(|number| fixture.delete(number));
        assert!(fixture.index_bytes().len() - 4096 < 4 * initial, "after {oldest} segments");
    }
    assert_eq!(fixture.restart().segments_indexed, 9);
}

#[test]
fn full_disk_allows_deletes_and_a_fast_start() {
    let mut fixture = Fixture::new(9, 10);
    fixture.files.set_plan(FaultPlan { filled: true, ..FaultPlan::default() });
    assert_eq!(fixture.restart().segments_indexed, 9);
    (0..10).for_each(|segment| fixture.delete(4 * segment));
    assert!(fixture.restart().segments_indexed >= 6);
    fixture.files.remove(&index_path()).unwrap();
    fixture.restart();
    fixture.delete(1);
    fixture.restart();
}

#[test]
fn delete_fails_while_index_file_can_be_neither_updated_nor_removed() {
    let mut fixture = Fixture::new(10, 3);
    fixture.files.fail_next(FileOperation::Write, FILE_NAME);
    (0..3).for_each(|_| fixture.files.fail_next(FileOperation::SyncDir, "journal"));
    assert!(fixture.journal.punch(fixture.live[&0], &name(0)).is_err());
    check_record(&fixture.journal, fixture.live[&0], 0, 40_000);
    fixture.delete(0);
    assert_eq!(fixture.restart().segments_indexed, 0);
}

#[test]
fn delete_that_exists_only_in_page_cache_is_not_summarized() {
    for seed in 0..20 {
        let mut fixture = Fixture::new(seed, 3);
        fixture.delete(2);
        fixture.files.fail_next(FileOperation::Sync, ".segment");
        assert!(fixture.journal.sync().is_err());
        fixture.restart();
        assert_damage_changes_nothing(&fixture.files, &FaultPlan::default(), 0);
    }
}

#[test]
fn damage_is_reported_at_every_start_after_a_failed_read() {
    let mut fixture = Fixture::new(11, 4);
    let location = fixture.live.remove(&2).unwrap();
    fixture.files.flip_bit(&segment_path(1), location.offset + 45, 0).unwrap();
    fixture.journal.inspect_at_next_start(1);
    for _ in 0..3 {
        assert_eq!(fixture.restart().damaged, 1);
    }
}

/// Counts the calls that may have to read from the device.
#[derive(Debug)]
struct Counting<T: ?Sized>(Arc<Counts>, Arc<T>);

#[derive(Debug, Default)]
struct Counts {
    opens: AtomicU64,
    reads: AtomicU64,
    hole_queries: AtomicU64,
}

impl FileSystem for Counting<dyn FileSystem> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Counting(self.0.clone(), self.1.create(path)?)))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.opens.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(Counting(self.0.clone(), self.1.open(path)?)))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.1.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.1.list(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.1.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.1.remove(path)
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.1.space(path)
    }
}

/// Skips syncs and direct I/O, which would only make the test slow.
impl File for Counting<dyn File> {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.1.write_all_vectored_at(parts, offset)
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.reads.fetch_add(1, Ordering::Relaxed);
        self.1.read_exact_at(buffer, offset)
    }
    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buffer, offset).map(|()| true)
    }
    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.1.truncate(length)
    }
    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.1.punch(offset, length)
    }
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.0.hole_queries.fetch_add(1, Ordering::Relaxed);
        self.1.next_data(offset)
    }
    fn truncate(&self, length: u64) -> io::Result<()> {
        self.1.truncate(length)
    }
    fn len(&self) -> io::Result<u64> {
        self.1.len()
    }
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.1.allocated_bytes()
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.1.try_lock()
    }
}

/// With `CAIRN_LONG=1`, the journal has 75,000 segments, as on a full drive of 20 TB. The test then needs 1.5 GB.
#[test]
fn start_makes_under_one_percent_of_the_reads_without_index_file() {
    let (segments, limits) = match std::env::var_os("CAIRN_LONG") {
        Some(_) => (75_000, IndexFileOptions::default()),
        None => (1000, LIMITS),
    };
    let (dir, counts) = (tempfile::tempdir().unwrap(), Arc::new(Counts::default()));
    let files: Arc<dyn FileSystem> = Arc::new(Counting::<dyn FileSystem>(counts.clone(), RealFs::shared()));
    let plain = options(1, 64 * 1024);
    for ordinal in 1..=segments {
        let table = Arc::new(Segments::new(files.clone(), dir.path().to_owned(), 1));
        let first = 2 * u64::from(ordinal);
        let mut writer = Writer::new(table, plain.clone(), None, ordinal, first, None);
        writer.append_some(&mut [append(first, 2100), append(first + 1, 2100)].into()).unwrap();
        writer.seal_active().unwrap();
    }
    let start = |case: &str, index_file| {
        let take = || [&counts.opens, &counts.reads, &counts.hole_queries].map(|it| it.swap(0, Ordering::Relaxed));
        let (mut recorder, options) = (Recorder::default(), Options { index_file, ..plain.clone() });
        take();
        let (journal, _) = Journal::open(files.clone(), dir.path(), options, &mut recorder).unwrap();
        let [opens, reads, hole_queries] = take();
        println!("{segments} segments, {case}: {opens} opens, {reads} reads, {hole_queries} hole queries");
        (journal, recorder.found, reads)
    };
    let (_, mut expected, slow) = start("without an index file", None);
    start("building the index file", Some(limits));
    let (mut journal, found, fast) = start("from the index file", Some(limits));
    assert!(found == expected && fast * 100 < slow);
    // The worst case: the process is killed while the list of changed segments is full.
    let scattered: Vec<_> = expected.values().step_by(14).take(4 * limits.changed_segments_max).copied().collect();
    for info in scattered {
        assert!(journal.punch(info.location, &info.name).unwrap());
        expected.remove(&info.name);
    }
    drop(journal);
    for case in ["after a kill during deletes", "once more"] {
        let (_, found, fast) = start(case, Some(limits));
        assert!(found == expected && fast * 100 < slow, "{case}");
    }
}
