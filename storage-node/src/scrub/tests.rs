//! Tests of the scrubber's damage reports, rate limit and restart behavior.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ChunkStore as _, ClusterId, MonotonicTime, NodeId};
use cairn_jobs::Jobs;
use cairn_journal::WriterMode;
use cairn_journal::files::FileSystem as _;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use proptest::prelude::*;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::*;
use crate::{Drive, DriveClass, DriveDir, DriveIdentity, DriveOptions, Formation};
use cairn_test_support::chunk_conformance::{name, record};

const DRIVE: DriveId = DriveId(0xD);

#[derive(Debug)]
struct Paused(tokio::time::Instant);

impl cairn_core::Clock for Paused {
    fn wall(&self) -> WallTime {
        WallTime(1_000_000 + self.0.elapsed().as_millis() as u64)
    }
    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.0.elapsed())
    }
}

#[derive(Debug)]
struct RecordingSink(UnboundedSender<(ChunkName, String)>, Mutex<Vec<ChunkName>>);

impl RecordingSink {
    fn new() -> (Arc<Self>, UnboundedReceiver<(ChunkName, String)>) {
        let (send, reports) = unbounded_channel();
        (Arc::new(Self(send, Mutex::default())), reports)
    }
}

impl DamageSink for RecordingSink {
    fn damaged(&self, chunk: ChunkName, drive: DriveId, error: &ChunkError) {
        assert_eq!(drive, DRIVE);
        let ChunkError::Damaged { reason, .. } = error else { panic!("{error}") };
        self.1.lock().unwrap().push(chunk);
        self.0.send((chunk, reason.clone())).unwrap();
    }
}

fn disk() -> FaultyFs {
    let files = FaultyFs::new(1, FaultPlan::default());
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: NodeId(2),
        drive: DRIVE,
        state: Formation::Formed,
        created: WallTime(3),
        slot: None,
        class: DriveClass::Data,
    };
    drop(DriveDir::format(files.shared(), &path(), identity).unwrap());
    files
}

fn path() -> PathBuf {
    PathBuf::from("/drive")
}

fn open(files: &FaultyFs, seed: u64) -> Arc<Drive> {
    let options = DriveOptions {
        writer_mode: WriterMode::Task,
        segment_bytes: Some(1 << 20),
        reserve_bytes: Some(0),
        ..DriveOptions::default()
    };
    let dir = Arc::new(DriveDir::open(files.shared(), &path()).unwrap());
    Drive::open(dir, &options, ManualClock::at(WallTime(5)), SeededEntropy::new(seed)).unwrap()
}

fn corrupt_chunk(files: &FaultyFs, chunk: &ChunkName, length: usize) {
    let body = cairn_test_support::chunk_conformance::bytes(chunk, length);
    for entry in files.list(&path().join("chunks")).unwrap() {
        let path = path().join("chunks").join(entry.name);
        let file = files.open(&path).unwrap();
        let mut content = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut content, 0).unwrap();
        if let Some(at) = content.windows(64).position(|window| *window == body[length / 2..length / 2 + 64]) {
            return files.flip_bit(&path, at as u64, 3).unwrap();
        }
    }
    panic!("{chunk} was not found in any segment");
}

fn paused() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

fn config() -> ScrubConfig {
    ScrubConfig {
        period: Duration::from_secs(1000),
        bytes_per_second_min: 12_288,
        bytes_per_second_max: 12_288,
        save_interval: Duration::from_secs(5),
    }
}

/// Waits in simulated time until the scrub progress satisfies the predicate.
async fn wait_until(drive: &Drive, reached: impl Fn(&ScrubProgress) -> bool) -> ScrubProgress {
    for _ in 0..100_000 {
        if let Some(progress) = drive.stats().scrub.filter(&reached) {
            return progress;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("timed out waiting for scrub progress: {:?}", drive.stats().scrub);
}

#[test]
fn each_pass_reports_damage_at_configured_rate() {
    let files = disk();
    paused().block_on(async {
        let drive = open(&files, 1);
        for counter in 0..20 {
            drive.put(record(name(counter, 0), 9000)).await.unwrap();
        }
        corrupt_chunk(&files, &name(7, 0), 9000);
        let (sink, mut reports) = RecordingSink::new();
        let clock = Arc::new(Paused(tokio::time::Instant::now()));
        let scrub = Scrub::start(&Jobs::default(), drive.clone(), config(), sink, clock.clone());
        let (chunk, reason) = reports.recv().await.unwrap();
        assert_eq!((chunk, reason.as_str()), (name(7, 0), "block 1"));
        let first = wait_until(&drive, |progress| progress.finished).await;
        assert_eq!((first.pass, first.chunks, first.damaged), (1, 20, 1));
        let elapsed = cairn_core::Clock::elapsed(&*clock).0;
        assert!(
            elapsed >= Duration::from_secs(19) && elapsed < Duration::from_secs(22),
            "expected one chunk per second: {elapsed:?}"
        );

        // An unreadable sector also counts as damage.
        let segment = path().join("chunks/0000000001.segment");
        files.set_unreadable(&segment, 8192..12288).unwrap();
        let (chunk, reason) = reports.recv().await.unwrap();
        assert!(chunk == name(0, 0) && reason.contains("cannot be read"), "{chunk}: {reason}");
        assert!(cairn_core::Clock::elapsed(&*clock).0 >= Duration::from_secs(1000), "not before the next pass is due");
        assert_eq!(reports.recv().await.unwrap().0, name(7, 0), "damage is reported in every pass");
        assert!(drive.delete(name(7, 0)).await.unwrap());
        files.set_unreadable(&segment, 0..0).unwrap();
        let third = wait_until(&drive, |progress| progress.pass == 3 && progress.finished).await;
        assert_eq!((third.chunks, third.damaged), (19, 0), "a deleted chunk is no longer reported");
        scrub.stop().await;
    });
}

#[test]
fn pass_follows_the_order_on_the_disk_also_without_a_footer() {
    let files = disk();
    paused().block_on(async {
        let drive = open(&files, 1);
        let names: Vec<_> = (0..40).map(|number| name(number * 7 % 40, 0)).collect();
        for name in &names {
            drive.put(record(*name, 90_000)).await.unwrap();
        }
        names.iter().for_each(|name| corrupt_chunk(&files, name, 90_000));
        let segment = path().join("chunks/0000000002.segment");
        let length = files.open(&segment).unwrap().len().unwrap();
        files.set_unreadable(&segment, length - 4096..length).unwrap();
        let (sink, _reports) = RecordingSink::new();
        let clock = Arc::new(Paused(tokio::time::Instant::now()));
        let _scrub = Scrub::start(&Jobs::default(), drive.clone(), config(), sink.clone(), clock);
        wait_until(&drive, |progress| progress.finished).await;
        assert_eq!(*sink.1.lock().unwrap(), names);
    });
}

#[test]
fn pass_resumes_after_restart() {
    let files = disk();
    paused().block_on(async {
        let drive = open(&files, 1);
        for counter in 0..40 {
            drive.put(record(name(counter, 0), 9000)).await.unwrap();
        }
        let (sink, _reports) = RecordingSink::new();
        let clock = Arc::new(Paused(tokio::time::Instant::now()));
        let scrub = Scrub::start(&Jobs::default(), drive.clone(), config(), sink, clock);
        wait_until(&drive, |progress| progress.chunks >= 15).await;
        scrub.stop().await;
        drive.close().await.unwrap();
    });
    // Resume from the last saved position, first after a clean stop and then after a crash.
    for (seed, least) in [(2, 15), (3, 25)] {
        files.crash();
        paused().block_on(async {
            let drive = open(&files, seed);
            let (sink, _reports) = RecordingSink::new();
            let scrub = Scrub::start(
                &Jobs::default(),
                drive.clone(),
                config(),
                sink,
                Arc::new(Paused(tokio::time::Instant::now())),
            );
            let found = wait_until(&drive, |progress| progress.pass > 0).await;
            assert_eq!(found.pass, 1);
            assert!(found.chunks >= least, "{found:?}");
            if seed == 2 {
                wait_until(&drive, |progress| progress.chunks >= 31).await;
            } else {
                assert_eq!(wait_until(&drive, |progress| progress.finished).await.chunks, 40, "each was read once");
            }
            drop(scrub);
        });
    }
    // A corrupt position file only restarts the pass.
    let file = files.open(&path().join("scrub.position")).unwrap();
    file.write_all_vectored_at(&[bytes::Bytes::from_static(b"rubbish")], 3).unwrap();
    paused().block_on(async {
        let drive = open(&files, 4);
        let (sink, _reports) = RecordingSink::new();
        let scrub = Scrub::start(
            &Jobs::default(),
            drive.clone(),
            config(),
            sink,
            Arc::new(Paused(tokio::time::Instant::now())),
        );
        assert_eq!(wait_until(&drive, |progress| progress.finished).await.chunks, 40);
        scrub.stop().await;
    });
}

/// Opens the drive and scrubs until the predicate holds. Returns the progress, the elapsed time and the number of
/// reports.
fn scrub_until(
    files: &FaultyFs,
    seed: u64,
    reached: impl Fn(&ScrubProgress) -> bool,
) -> (ScrubProgress, Duration, usize) {
    paused().block_on(async {
        let (drive, clock) = (open(files, seed), Arc::new(Paused(tokio::time::Instant::now())));
        let (sink, _reports) = RecordingSink::new();
        let scrub = Scrub::start(&Jobs::default(), drive.clone(), config(), sink.clone(), clock.clone());
        let found = wait_until(&drive, reached).await;
        let elapsed = cairn_core::Clock::elapsed(&*clock).0;
        scrub.stop().await;
        drive.close().await.unwrap();
        (found, elapsed, sink.1.lock().unwrap().len())
    })
}

/// The damage must be reported again, because the receiver of the first report may have restarted too and lost it.
#[test]
fn damage_found_before_restart_triggers_another_pass() {
    let files = disk();
    with_drive(&files, 1, async |drive| {
        for counter in 0..20 {
            drive.put(record(name(counter, 0), 9000)).await.unwrap();
        }
    });
    corrupt_chunk(&files, &name(7, 0), 9000);
    let (found, _, reports) = scrub_until(&files, 2, |progress| progress.chunks >= 12);
    assert_eq!((found.pass, found.damaged, reports), (1, 1, 1));
    // The current pass finishes first, so that a drive that restarts often is still read to the end.
    let (found, elapsed, reports) = scrub_until(&files, 3, |progress| progress.pass == 2 && progress.finished);
    assert_eq!((found.chunks, found.damaged, reports), (20, 1, 1));
    assert!(elapsed < Duration::from_secs(40), "the pass starts before it is scheduled: {elapsed:?}");
    with_drive(&files, 4, async |drive| assert!(drive.delete(name(7, 0)).await.unwrap()));
    let (found, elapsed, reports) = scrub_until(&files, 5, |progress| progress.pass == 3 && progress.finished);
    assert_eq!((found.damaged, reports), (0, 0));
    assert!(elapsed < Duration::from_secs(40), "{elapsed:?}");
    let (found, ..) = scrub_until(&files, 6, |progress| progress.pass > 0);
    assert_eq!((found.pass, found.finished), (3, true), "without damage, the next pass follows the schedule");
}

fn with_drive(files: &FaultyFs, seed: u64, body: impl AsyncFnOnce(&Drive)) {
    paused().block_on(async {
        let drive = open(files, seed);
        body(&drive).await;
        drive.close().await.unwrap();
    });
}

#[test]
fn manual_pass_starts_immediately_at_requested_rate() {
    let files = disk();
    paused().block_on(async {
        let drive = open(&files, 1);
        for counter in 0..20 {
            drive.put(record(name(counter, 0), 9000)).await.unwrap();
        }
        let (sink, mut reports) = RecordingSink::new();
        let clock = Arc::new(Paused(tokio::time::Instant::now()));
        let scrub = Scrub::start(&Jobs::default(), drive.clone(), config(), sink, clock.clone());
        let now = || cairn_core::Clock::elapsed(&*clock).0;
        // A request during a pass restarts from the first chunk.
        wait_until(&drive, |progress| progress.chunks == 10).await;
        corrupt_chunk(&files, &name(3, 0), 9000);
        let requested_at = now();
        drive.scrub_now(122_880);
        let second = wait_until(&drive, |progress| progress.pass == 2 && progress.finished).await;
        assert_eq!((second.chunks, second.damaged, reports.recv().await.unwrap().0), (20, 1, name(3, 0)));
        assert!(now() - requested_at < Duration::from_secs(4), "ten times as fast: {:?}", now() - requested_at);
        // A request between passes starts the next pass at once.
        let requested_at = now();
        drive.scrub_now(122_880);
        wait_until(&drive, |progress| progress.pass == 3 && progress.finished).await;
        assert!(now() - requested_at < Duration::from_secs(4), "the pass starts before it is scheduled");
        // The next pass follows the schedule.
        wait_until(&drive, |progress| progress.pass == 4).await;
        let started = now();
        assert!(started - requested_at > Duration::from_secs(900));
        wait_until(&drive, |progress| progress.pass == 4 && progress.finished).await;
        assert!(now() - started > Duration::from_secs(18));
        scrub.stop().await;
    });
}

/// A chunk that could not be read because the drive was busy must not count as intact.
#[test]
fn scrub_retries_while_drive_is_busy() {
    let files = disk();
    paused().block_on(async {
        let options = DriveOptions {
            segment_bytes: Some(1 << 20),
            reserve_bytes: Some(0),
            reads_max: 1,
            waiting_max: 0,
            ..DriveOptions::default()
        };
        let dir = Arc::new(DriveDir::open(files.shared(), &path()).unwrap());
        let drive = Drive::open(dir, &options, ManualClock::at(WallTime(5)), SeededEntropy::new(1)).unwrap();
        for counter in 0..2 {
            drive.put(record(name(counter, 0), 9000)).await.unwrap();
        }
        corrupt_chunk(&files, &name(1, 0), 9000);
        let (sink, _reports) = RecordingSink::new();
        let scrub = Scrub::start(
            &Jobs::default(),
            drive.clone(),
            config(),
            sink,
            Arc::new(Paused(tokio::time::Instant::now())),
        );
        wait_until(&drive, |progress| progress.chunks == 1).await;
        // Block another read, which occupies the only read slot.
        let (release, held) = std::sync::mpsc::channel::<()>();
        let held = Mutex::new(held);
        files.before_each(move |operation, _| {
            if operation == FileOperation::Read {
                held.lock().unwrap().recv().unwrap_err();
            }
        });
        let reader = drive.clone();
        let reading = tokio::spawn(async move { reader.read_back(name(0, 0)).await });
        while drive.stats().load.reads_in_flight == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..50 {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert_eq!(drive.stats().scrub.unwrap().chunks, 1);
        drop(release);
        reading.await.unwrap().unwrap();
        let first = wait_until(&drive, |progress| progress.finished).await;
        assert_eq!((first.pass, first.chunks, first.damaged), (1, 2, 1));
        scrub.stop().await;
    });
}

#[test]
fn rate_targets_half_the_period_within_limits() {
    let config = ScrubConfig::default();
    assert_eq!(config.bytes_per_second(0), config.bytes_per_second_min);
    assert_eq!(config.bytes_per_second(u64::MAX), config.bytes_per_second_max);
    let scrub_until = 4 << 40;
    let through = scrub_until / config.bytes_per_second(scrub_until);
    assert!(through <= config.period.as_secs() / 2 + 1 && through >= config.period.as_secs() / 3, "{through} s");
}

#[test]
fn pass_is_due_after_period_or_immediately_if_unfinished() {
    let config = ScrubConfig { period: Duration::from_secs(100), ..ScrubConfig::default() };
    let delay = |position: Position, now: u64| config.time_until_next_pass(&position, WallTime(now)).as_secs();
    let done = Position { pass: 1, started: Some(WallTime(50_000)), finished: true, ..Position::default() };
    assert_eq!(delay(Position::default(), 0), 0);
    assert_eq!(delay(done, 50_000), 100);
    assert_eq!(delay(done, 149_000), 1);
    assert_eq!(delay(done, 1_000_000), 0);
    assert_eq!(delay(done, 0), 100, "setting the wall clock back delays a pass by at most one period");
    assert_eq!(delay(Position { finished: false, ..done }, 50_000), 0);
}

#[test]
fn rate_limiter_allows_only_a_bounded_burst() {
    let ms = Duration::from_millis;
    let mut limiter = ScrubPacer::new(ms(0));
    assert_eq!(limiter.delay_after(1000, 1000, ms(0)), ms(1000));
    assert_eq!(limiter.delay_after(500, 1000, ms(1200)), ms(300), "read time counts toward the delay");
    assert_eq!(limiter.delay_after(500, 1000, ms(60_000)), ms(0));
    assert_eq!(limiter.delay_after(500, 1000, ms(60_000)), ms(0));
    assert_eq!(limiter.delay_after(500, 1000, ms(60_000)), ms(500), "the burst is limited to one second");
}

proptest! {
    #[test]
    fn position_round_trips_and_rejects_corruption(
        pass: u64, started: Option<u64>, finished: bool, after: Option<u64>, figures: [u64; 3], cut in 0usize..104, bit in 0usize..832,
    ) {
        let [chunks, bytes, damaged] = figures;
        let after = after.map(|offset| cairn_journal::RecordLocation { segment: 3, offset, length: 5 });
        let position = Position { pass, started: started.map(WallTime), finished, after, chunks, bytes, damaged };
        let mut encoded = position.encode();
        prop_assert_eq!(Position::decode(&encoded), Some(position));
        prop_assert_eq!(Position::decode(&encoded[..cut]), None);
        encoded[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(Position::decode(&encoded), None);
    }
}
