//! Tests of the scan against drives whose contents differ from the rows in known ways.

mod damage;
mod drive_timers;
mod faults;
mod garbage;
mod quarantine;
mod sender;

use std::collections::BTreeSet;
use std::ops::Range as Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_core::chunk_store::{ChunkStat, DriveHealth, RangeDigest, RangeDigester};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, Drives, Entropy as _, Geometry,
    LogIndex, NodeId, SessionId, StripeId, StripeShape, WallTime, WriteId,
};
use cairn_repair::RepairConfig;
use cairn_repair::plan::Plan;
use cairn_repair::scan::drive_timers::DriveStateTimers;
use cairn_repair::scan::{DRIVES_PER_PAGE, PAGE, ScanInput, ScanResult, run};
use cairn_state_machine::MapRows;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::quarantine::EndedSessionRow;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::FutureExt as _;
use futures::future::BoxFuture;

const DRIVES: u64 = 5;

/// Two full pages and a partial one.
const STRIPES: u64 = 2 * PAGE as u64 + 300;

/// A drive that holds only chunk names, and counts list requests.
#[derive(Debug)]
struct NamesOnlyDrive {
    drive: DriveId,
    names: BTreeSet<ChunkName>,
    pages: AtomicUsize,
    unresponsive: bool,
}

impl NamesOnlyDrive {
    fn unsupported<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T, ChunkError>> {
        async { Err(ChunkError::Unavailable(self.drive, Arc::from("names only"))) }.boxed()
    }

    fn page(&self, after: Option<ChunkName>, limit: usize) -> Vec<ChunkStat> {
        let following = self.names.iter().filter(|name| after.is_none_or(|after| **name > after));
        following.take(limit).map(|&name| ChunkStat { name, stored_bytes: 4096 }).collect()
    }
}

impl ChunkStore for NamesOnlyDrive {
    fn drive(&self) -> DriveId {
        self.drive
    }
    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        self.unsupported()
    }
    fn get(&self, _: ChunkName, _: Bytes<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.unsupported()
    }
    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.unsupported()
    }
    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.unsupported()
    }
    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.unsupported()
    }
    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        if self.unresponsive {
            return self.unsupported();
        }
        self.pages.fetch_add(1, Ordering::Relaxed);
        let page = self.page(after, limit);
        async { Ok(page) }.boxed()
    }
    fn digest(
        &self,
        after: Option<ChunkName>,
        until: Option<ChunkName>,
    ) -> BoxFuture<'_, Result<RangeDigest, ChunkError>> {
        if self.unresponsive {
            return self.unsupported();
        }
        let mut digester = RangeDigester::default();
        let inside = |name: &&ChunkName| after.is_none_or(|a| **name > a) && until.is_none_or(|u| **name <= u);
        self.names.iter().filter(inside).for_each(|name| digester.add(name));
        async move { Ok(digester.finish()) }.boxed()
    }
    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: Ok(()),
            chunks: self.names.len() as u64,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 0,
        }
    }
}

fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(counter % 3), counter }
}

/// With this many drives, each of the scan's requests to a drive covers three pages of stripes, which is all of them.
const MANY_DRIVES: u64 = 2 * DRIVES_PER_PAGE as u64 + 1;

fn fixture() -> (MapRows, Vec<NamesOnlyDrive>) {
    fixture_with(DRIVES)
}

/// Returns 2+1 stripes on `count` drives, and drives that hold the expected chunks.
fn fixture_with(count: u64) -> (MapRows, Vec<NamesOnlyDrive>) {
    let mut rows = MapRows::default();
    let mut drives: Vec<NamesOnlyDrive> = (0..count)
        .map(|drive| NamesOnlyDrive {
            drive: DriveId(drive),
            names: BTreeSet::new(),
            pages: AtomicUsize::new(0),
            unresponsive: false,
        })
        .collect();
    let profile = ProfileRow::new("STANDARD", Geometry::new(2, 1).unwrap());
    rows.0.insert(ProfileRow::key(&ProfileId::STANDARD), profile.encode());
    for session in (0..3).map(SessionId) {
        let ended = EndedSessionRow { settled_below: u64::MAX, ..EndedSessionRow::default() };
        rows.0.insert(EndedSessionRow::key(&session), ended.encode());
    }
    for drive in 0..count {
        let row = DriveRow {
            node: NodeId(1),
            weight: 1,
            state: DriveState::Active,
            since: LogIndex(1),
            changed: WallTime(1),
            label: format!("drive-{drive}"),
            class: None,
        };
        rows.0.insert(DriveRow::key(&DriveId(drive)), row.encode());
    }
    for counter in 0..STRIPES {
        let stripe = StripeId(write(counter));
        let shape = StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 64, block_bytes: 4096 };
        let positions: Vec<PlacedChunk> = (0..3)
            .map(|position| PlacedChunk { drive: DriveId((counter + position) % count), write: write(counter) })
            .collect();
        for (position, placed) in (0u8..).zip(&positions) {
            drives[placed.drive.0 as usize].names.insert(ChunkName { stripe, position, write: placed.write });
        }
        rows.0.insert(StripeRow::key(&stripe), StripeRow { shape, positions, profile: None }.encode());
    }
    (rows, drives)
}

fn run_scan(rows: &MapRows, drives: &Drives) -> ScanResult {
    scan_views(vec![rows.clone(); 3], drives)
}

/// Runs a scan in which each read of the metadata gets the next of `views`, starting with the last.
fn scan_views(mut views: Vec<MapRows>, drives: &Drives) -> ScanResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (damaged, timers, config) = (Default::default(), DriveStateTimers::default(), RepairConfig::default());
    let input =
        ScanInput { drives, damaged: &damaged, now: WallTime(1), timers: &timers, rebalances: false, config: &config };
    runtime.block_on(run(|| std::future::ready(Ok(views.pop().unwrap())), input)).unwrap()
}

fn count(rows: &MapRows, drives: Vec<NamesOnlyDrive>) -> ScanResult {
    let stores = drives.into_iter().map(|drive| Arc::new(drive) as Arc<dyn ChunkStore>);
    let drives = Drives::new(stores);
    run_scan(rows, &drives)
}

#[test]
fn matching_drives_are_not_listed() {
    let (rows, drives) = fixture();
    let stores: Vec<Arc<NamesOnlyDrive>> = drives.into_iter().map(Arc::new).collect();
    let set = Drives::new(stores.iter().map(|store| store.clone() as Arc<dyn ChunkStore>));
    let result = run_scan(&rows, &set);
    assert_eq!(result.plan, Plan::default());
    let found = result.redundancy;
    assert_eq!((found.stripes, found.stripes_degraded, found.positions_missing), (STRIPES, 0, 0));
    assert_eq!((found.ranges_compared, found.ranges_listed), (3 * DRIVES, 0));
    assert!(stores.iter().all(|store| store.pages.load(Ordering::Relaxed) == 0), "digests were sufficient");
}

#[test]
fn requests_cover_more_stripes_with_many_drives() {
    let (rows, drives) = fixture_with(MANY_DRIVES);
    let found = count(&rows, drives).redundancy;
    assert_eq!((found.stripes, found.stripes_degraded), (STRIPES, 0));
    assert_eq!((found.ranges_compared, found.ranges_listed), (MANY_DRIVES, 0));
}

#[test]
fn missing_and_orphaned_chunks_are_found_at_any_position() {
    let seed = std::env::var("CAIRN_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(7);
    println!("CAIRN_SEED={seed} replays this");
    let random = SeededEntropy::new(seed);
    for round in 0..20 {
        let (rows, mut drives) = fixture_with(if round % 2 == 0 { DRIVES } else { MANY_DRIVES });
        let (mut missing, mut orphans) = (BTreeSet::new(), BTreeSet::new());
        // Remove a few chunks from each drive. Prefer its first and last, where an off-by-one error would show.
        for drive in &mut drives {
            for _ in 0..random.next_u64() % 4 {
                let at = match random.next_u64() % 4 {
                    0 => 0,
                    1 => drive.names.len() - 1,
                    _ => (random.next_u64() % drive.names.len() as u64) as usize,
                };
                let name = *drive.names.iter().nth(at).unwrap();
                drive.names.remove(&name);
                missing.insert((name.stripe, name.position));
            }
            for _ in 0..random.next_u64() % 4 {
                let stray = write(random.next_u64() % (STRIPES + 500));
                let name = ChunkName { stripe: StripeId(stray), position: 0, write: write(STRIPES + 1000) };
                drive.names.insert(name);
                orphans.insert((drive.drive, name));
            }
        }
        let result = count(&rows, drives);
        let found = result.unavailable.missing_chunks().map(|chunk| (chunk.stripe, chunk.position));
        assert_eq!(found.collect::<BTreeSet<_>>(), missing, "seed {seed}");
        // Unrecoverable stripes are counted but not planned.
        let lost = |stripe: &StripeId| missing.iter().filter(|(other, _)| other == stripe).count() > 1;
        let repairable = missing.iter().filter(|(stripe, _)| !lost(stripe)).count();
        assert_eq!(result.rebuildable, repairable as u64, "seed {seed}");
        assert_eq!(result.redundancy.positions_missing, missing.len() as u64, "seed {seed}");
        let condemned: BTreeSet<(DriveId, ChunkName)> =
            result.plan.orphans.iter().map(|orphan| (orphan.drive, orphan.chunk)).collect();
        assert_eq!(condemned, orphans, "seed {seed}");
    }
}

#[test]
fn chunk_that_moves_to_a_new_drive_during_the_scan_is_neither_missing_nor_an_orphan() {
    let (before, mut drives) = fixture();
    let (mut later, stripe) = (before.clone(), (0..STRIPES).map(write).map(StripeId).max().unwrap());
    let mut row = StripeRow::get(&later, &stripe).unwrap().unwrap();
    let (old, chunk) = (row.positions[0].drive, row.chunk(stripe, 0).unwrap());
    row.positions[0] = PlacedChunk { drive: DriveId(DRIVES), write: write(STRIPES) };
    later.0.insert(StripeRow::key(&stripe), row.encode());
    later.0.insert(DriveRow::key(&DriveId(DRIVES)), DriveRow::get(&before, &old).unwrap().unwrap().encode());
    let key = GarbageKey { index: LogIndex(2), chunk };
    later.0.insert(GarbageRow::key(&key), GarbageRow { drive: old, bytes: 64 }.encode());
    let names = BTreeSet::from([row.chunk(stripe, 0).unwrap()]);
    drives.push(NamesOnlyDrive { drive: DriveId(DRIVES), names, pages: AtomicUsize::new(0), unresponsive: false });
    let drives = Drives::new(drives.into_iter().map(|drive| Arc::new(drive) as Arc<dyn ChunkStore>));
    let result = scan_views(vec![later.clone(), later, before], &drives);
    assert_eq!((result.redundancy.stripes, result.redundancy.stripes_degraded), (STRIPES, 0));
    assert_eq!((result.redundancy.ranges_listed, result.plan), (1, Plan::default()));
}

#[test]
fn chunks_of_an_unknown_session_are_reported_and_not_planned() {
    let (rows, mut drives) = fixture();
    let write = WriteId { session: SessionId(9), counter: 4 };
    for (position, drive) in (0u8..).zip(&mut drives) {
        drive.names.insert(ChunkName { stripe: StripeId(write), position, write });
    }
    let result = count(&rows, drives);
    assert_eq!(result.plan, Plan::default());
    let session = result.redundancy.quarantine.sessions[&write.session];
    assert_eq!((session.chunks, session.last_counter), (DRIVES, 4));
}

#[test]
fn chunks_on_unresponsive_drive_are_not_missing() {
    let (rows, mut drives) = fixture();
    drives[2].unresponsive = true;
    let result = count(&rows, drives);
    assert_eq!((result.rebuildable, result.plan), (0, Plan::default()));
    assert_eq!(result.redundancy.drives_unlisted, 1);
    assert_eq!(result.redundancy.ranges_compared, 3 * (DRIVES - 1));
    assert_eq!(result.redundancy.positions_missing, 0, "unknown is not missing");
}
