//! The conformance suite that every [`ChunkStore`] implementation must pass; see [`all`].
//!
//! Each check takes an empty store and panics on a violation. The checks use no randomness and no timers, so they also
//! run in simulation.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::chunk_store::{ChunkStat, RangeDigester};
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkStore, Geometry, SessionId, StripeId, WallTime, WriteId,
};
use futures::FutureExt as _;
use futures::future::join_all;

/// Runs every check on a new store.
pub async fn all<Make, Made>(make: Make)
where
    Make: Fn() -> Made,
    Made: Future<Output = Arc<dyn ChunkStore>>,
{
    get_returns_stored_data(&*make().await).await;
    missing_chunk_is_not_found(&*make().await).await;
    batched_delete_removes_only_candidates(&*make().await).await;
    range_past_end_is_rejected(&*make().await).await;
    put_is_idempotent(&*make().await).await;
    concurrent_identical_puts_store_one_chunk(&*make().await).await;
    writes_of_same_position_coexist(&*make().await).await;
    listing_is_ordered_and_paged(&*make().await).await;
    accounting_matches_listing(&*make().await).await;
    concurrent_operations_succeed(&*make().await).await;
    cancelled_put_can_be_retried(&*make().await).await;
}

/// The name of the first write of chunk `position` in stripe `counter`.
pub fn name(counter: u64, position: u8) -> ChunkName {
    let write = WriteId { session: SessionId(0xC0FFEE), counter };
    ChunkName { stripe: StripeId(write), position, write }
}

/// Pseudorandom content derived from the chunk name.
pub fn bytes(name: &ChunkName, length: usize) -> Bytes {
    let mut content = vec![0; length];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&name.to_bytes());
    hasher.finalize_xof().fill(&mut content);
    Bytes::from(content)
}

/// A chunk of a 4+2 stripe with the content of [`bytes`] and 4 KiB blocks.
pub fn record(name: ChunkName, length: usize) -> ChunkRecord {
    record_with(name, length, 4096)
}

pub fn record_with(name: ChunkName, length: usize, block_bytes: u32) -> ChunkRecord {
    let geometry = Geometry::new(4, 2).expect("4+2 is a geometry");
    let body = bytes(&name, length);
    // Split the body into two buffers in the middle of a block, because the stripe writer may pass such a body.
    let body = vec![body.slice(..length / 3), body.slice(length / 3..)];
    ChunkRecord { header: Arc::new(ChunkHeader::compute(name, geometry, block_bytes, WallTime(77), &body)), body }
}

async fn put(store: &dyn ChunkStore, record: &ChunkRecord) {
    let name = record.header.name();
    store.put(record.clone()).await.unwrap_or_else(|error| panic!("{name} was not stored: {error}"));
}

/// Asserts that a chunk reads back intact, both with `get` and from the device.
pub async fn assert_holds(store: &dyn ChunkStore, record: &ChunkRecord) {
    let (name, length) = (*record.header.name(), record.header.length());
    let slice = store.get(name, 0..length).await.unwrap_or_else(|error| panic!("{name} cannot be read: {error}"));
    assert_eq!(slice.header(), &record.header, "{name}: the header");
    let read = slice.verify(&name).unwrap_or_else(|bad| panic!("{bad}"));
    assert_eq!(read, record.body.concat(), "{name}: the bytes");
    let head = store.read_back(name).await.unwrap_or_else(|error| panic!("{name} cannot be read back: {error}"));
    assert_eq!(head, record.header, "{name}: the header read from the device");
}

/// Covers lengths and ranges around block boundaries, for both block sizes.
pub async fn get_returns_stored_data(store: &dyn ChunkStore) {
    let lengths = [0, 1, 64, 4095, 4096, 4097, 8192, 20_000, 65_536, 1_000_001, 3 << 20];
    for (counter, length) in lengths.into_iter().enumerate() {
        for (position, block) in [(0, 4096), (1, 65_536)] {
            let record = record_with(name(counter as u64, position), length, block);
            put(store, &record).await;
            assert_holds(store, &record).await;
            let name = *record.header.name();
            let head = store.header(name).await.unwrap_or_else(|error| panic!("{name} has no header: {error}"));
            assert_eq!(head, record.header);
            let (whole, end) = (bytes(&name, length), length as u32);
            for start in [0, 1, end / 3, end / 2, end.saturating_sub(1), end] {
                for wanted in [0, 1, 100, 4096, 5000, 70_000] {
                    let start = start.min(end);
                    let range = start..end.min(start + wanted);
                    let slice = store.get(name, range.clone()).await;
                    let slice = slice.unwrap_or_else(|error| panic!("{name} {range:?}: {error}"));
                    let read = slice.verify(&name).unwrap_or_else(|bad| panic!("{range:?}: {bad}"));
                    assert_eq!(read, whole.slice(range.start as usize..range.end as usize), "{name} {range:?}");
                }
            }
        }
    }
}

fn assert_not_found<T: std::fmt::Debug>(result: Result<T, ChunkError>, name: ChunkName, store: &dyn ChunkStore) {
    match result {
        Err(ChunkError::NotFound(chunk, drive)) => {
            assert_eq!(chunk, name);
            assert_eq!(drive, store.drive());
        }
        other => panic!("{name} should not be found: {other:?}"),
    }
}

/// Two callers batch-delete the same chunks from opposite ends. The data spans more than one small segment.
pub async fn batched_delete_removes_only_candidates(store: &dyn ChunkStore) {
    let records: Vec<_> = (0..90).map(|counter| record(name(counter, 0), 100_000)).collect();
    for record in &records {
        put(store, record).await;
    }
    let delete_all = async |mut candidates: Vec<ChunkName>| {
        while let Some(next) = candidates.pop() {
            let others =
                store.delete_with_neighbors(next, candidates.clone()).await.unwrap_or_else(|error| panic!("{error}"));
            assert!(others.iter().all(|other| candidates.contains(other)), "{others:?} were not all candidates");
            candidates.retain(|name| !others.contains(name));
        }
    };
    // Some of these never existed.
    let candidates = (0..95u64).filter(|counter| !counter.is_multiple_of(10)).map(|counter| name(counter, 0));
    join_all([delete_all(candidates.clone().collect()), delete_all(candidates.rev().collect())]).await;
    assert_eq!(listed(store, None, 100).await.len(), 9);
    for spared in records.iter().step_by(10) {
        assert_holds(store, spared).await;
    }
}

/// A chunk is not found before its put or after its delete, and its name can be reused.
pub async fn missing_chunk_is_not_found(store: &dyn ChunkStore) {
    let stored = record(name(1, 0), 10_000);
    for round in 0..2 {
        let chunk = name(1, 0);
        assert_not_found(store.get(chunk, 0..1).await, chunk, store);
        assert_not_found(store.header(chunk).await, chunk, store);
        assert_not_found(store.read_back(chunk).await, chunk, store);
        assert!(!store.delete(chunk).await.unwrap_or_else(|e| panic!("{e}")), "round {round}: nothing to delete");
        put(store, &stored).await;
        assert_not_found(store.get(name(1, 1), 0..1).await, name(1, 1), store);
        assert_holds(store, &stored).await;
        assert!(store.delete(chunk).await.unwrap_or_else(|e| panic!("{e}")), "round {round}: the chunk existed");
    }
    assert_eq!(listed(store, None, 10).await, []);
}

/// The caller knows the chunk's length from the stripe's row, so a range past the end is reported as damage.
pub async fn range_past_end_is_rejected(store: &dyn ChunkStore) {
    let stored = record(name(1, 0), 5000);
    put(store, &stored).await;
    for range in [0..5001, 4999..5001, 5001..5001, 6000..7000, 0..u32::MAX] {
        match store.get(name(1, 0), range.clone()).await {
            Err(ChunkError::Damaged { chunk, drive, .. }) => {
                assert_eq!(chunk, name(1, 0));
                assert_eq!(drive, store.drive());
            }
            other => panic!("{range:?} of a chunk of 5000 bytes: {other:?}"),
        }
    }
    assert_holds(store, &stored).await;
}

/// Repeats a put, as a caller does after a lost response.
pub async fn put_is_idempotent(store: &dyn ChunkStore) {
    let stored = record(name(1, 0), 5000);
    put(store, &stored).await;
    let before = (listed(store, None, 10).await, store.health());
    put(store, &stored).await;
    assert_eq!(listed(store, None, 10).await, before.0);
    let health = store.health();
    assert_eq!((health.chunks, health.live_bytes), (1, before.1.live_bytes));
    assert_holds(store, &stored).await;
}

/// Retries that race with the first attempt.
pub async fn concurrent_identical_puts_store_one_chunk(store: &dyn ChunkStore) {
    let stored = record(name(1, 0), 5000);
    for result in join_all((0..8).map(|_| store.put(stored.clone()))).await {
        result.unwrap_or_else(|error| panic!("one of eight identical puts failed: {error}"));
    }
    assert_eq!(listed(store, None, 10).await.len(), 1);
    assert_eq!(store.health().chunks, 1);
    assert_holds(store, &stored).await;
}

/// Invariant 5: two writes of one stripe position are separate chunks, and a delete affects only one.
pub async fn writes_of_same_position_coexist(store: &dyn ChunkStore) {
    let first = record(name(1, 3), 6000);
    let again = ChunkName { write: WriteId { session: SessionId(9), counter: 5 }, ..name(1, 3) };
    let second = record(again, 7000);
    put(store, &first).await;
    put(store, &second).await;
    assert_holds(store, &first).await;
    assert_holds(store, &second).await;
    assert!(store.delete(name(1, 3)).await.unwrap_or_else(|error| panic!("{error}")));
    assert_not_found(store.get(name(1, 3), 0..1).await, name(1, 3), store);
    assert_holds(store, &second).await;
}

async fn listed(store: &dyn ChunkStore, after: Option<ChunkName>, limit: usize) -> Vec<ChunkStat> {
    let page = store.list(after, limit).await.unwrap_or_else(|error| panic!("listing failed: {error}"));
    assert!(page.len() <= limit, "the page exceeds the limit");
    page
}

async fn listed_in_pages(store: &dyn ChunkStore, limit: usize) -> Vec<ChunkStat> {
    let mut chunks: Vec<ChunkStat> = Vec::new();
    loop {
        let page = listed(store, chunks.last().map(|last| last.name), limit).await;
        chunks.extend(&page);
        if page.len() < limit {
            return chunks;
        }
    }
}

/// Chunks are listed in name order, without gaps or duplicates between pages.
pub async fn listing_is_ordered_and_paged(store: &dyn ChunkStore) {
    let mut names: Vec<ChunkName> = (0..40).map(|i| name((i * 17) % 40, (i % 6) as u8)).collect();
    for name in &names {
        put(store, &record(*name, 100)).await;
    }
    names.sort();
    for limit in [1, 7, 40, 41] {
        let found: Vec<ChunkName> = listed_in_pages(store, limit).await.into_iter().map(|stat| stat.name).collect();
        assert_eq!(found, names, "in pages of {limit}");
    }
    for (from, to) in [(0, 40), (0, 7), (7, 8), (7, 7), (12, 40)] {
        let mut expected = RangeDigester::default();
        names[from..to].iter().for_each(|name| expected.add(name));
        let after = from.checked_sub(1).map(|before| names[before]);
        let until = if to == 40 { None } else { Some(names[to - 1]) };
        let found = store.digest(after, until).await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(found, expected.finish(), "digest of {from}..{to}");
    }
    // The cursor may be a chunk that no longer exists.
    assert!(store.delete(names[5]).await.unwrap_or_else(|error| panic!("{error}")));
    assert_eq!(listed(store, Some(names[5]), 1).await[0].name, names[6]);
    assert_eq!(listed(store, Some(names[39]), 10).await, []);
}

/// The health report and the listing agree after puts and deletes.
pub async fn accounting_matches_listing(store: &dyn ChunkStore) {
    let check = async |chunks: u64, bytes_min: u64| {
        let (health, stats) = (store.health(), listed_in_pages(store, 100).await);
        assert_eq!(health.writable, Ok(()));
        assert_eq!(health.errors, 0);
        assert_eq!((health.chunks, stats.len() as u64), (chunks, chunks));
        assert_eq!(health.live_bytes, stats.iter().map(|stat| stat.stored_bytes).sum::<u64>());
        assert!(health.live_bytes >= bytes_min, "{} bytes hold {bytes_min}", health.live_bytes);
        assert!(health.allocated_bytes >= health.live_bytes);
        assert!(health.available_bytes <= health.total_bytes);
    };
    check(0, 0).await;
    let lengths = |i: u64| (i * 997) as usize;
    for i in 0..30 {
        put(store, &record(name(i, 0), lengths(i))).await;
    }
    check(30, (0..30).map(|i| lengths(i) as u64).sum()).await;
    for i in (0..30).step_by(2) {
        assert!(store.delete(name(i, 0)).await.unwrap_or_else(|error| panic!("{error}")));
    }
    check(15, (1..30).step_by(2).map(|i| lengths(i) as u64).sum()).await;
    for i in 0..30 {
        store.delete(name(i, 0)).await.unwrap_or_else(|error| panic!("{error}"));
    }
    check(0, 0).await;
    assert_eq!(store.health().live_bytes, 0);
}

pub async fn concurrent_operations_succeed(store: &dyn ChunkStore) {
    let records: Vec<ChunkRecord> = (0..200).map(|i| record(name(i, (i % 6) as u8), (i * i) as usize)).collect();
    join_all(records.iter().map(|record| put(store, record))).await;
    join_all(records.iter().map(|record| assert_holds(store, record))).await;
    let (gone, kept) = records.split_at(100);
    let deletes = join_all(gone.iter().map(|record| store.delete(*record.header.name()))).await;
    assert!(deletes.iter().all(|result| matches!(result, Ok(true))), "{deletes:?}");
    join_all(kept.iter().map(|record| assert_holds(store, record))).await;
    assert_eq!(listed_in_pages(store, 30).await.len(), 100);
}

/// A cancelled put may or may not take effect. In both cases a retry stores the chunk exactly once.
pub async fn cancelled_put_can_be_retried(store: &dyn ChunkStore) {
    let records: Vec<ChunkRecord> = (0..20).map(|i| record(name(i, 0), 3000)).collect();
    for record in &records {
        let mut cancelled = store.put(record.clone());
        // Poll once to start the put, then drop it.
        drop((&mut cancelled).now_or_never());
        drop(cancelled);
        put(store, record).await;
    }
    for record in &records {
        assert_holds(store, record).await;
    }
    assert_eq!(listed_in_pages(store, 7).await.len(), records.len());
    assert_eq!(store.health().chunks, records.len() as u64);
}
