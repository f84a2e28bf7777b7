//! Compares the two chunk indexes at a million chunks: insert and lookup time, startup time, memory and disk usage.
//!
//! This measures a growing structure once, so it does not use criterion. Run one index at a time (`cargo measure --bench
//! index -- memory`, `-- scattered` or `-- sled`), so that memory freed by one does not hide the usage of another.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_core::{ChunkName, SessionId, StripeId, WriteId};
use cairn_journal::RecordLocation;
use cairn_storage_node::index::{ChunkIndex, MemoryIndex, SledIndex};

const CHUNKS: u64 = 1_000_000;
const CACHE_BYTES: u64 = 8 << 20;

fn name(counter: u64) -> ChunkName {
    // A new random session every 100,000 writes. One stripe in three has a chunk on this drive.
    let session = SessionId((counter / 100_000 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let write = WriteId { session, counter: counter * 3 };
    ChunkName { stripe: StripeId(write), position: (counter % 6) as u8, write }
}

fn location(counter: u64) -> RecordLocation {
    RecordLocation { segment: (counter / 1000) as u32, offset: counter % 1000 * 262_144, length: 262_000 }
}

/// The least compressible drive: every second chunk was rebuilt by one of many sessions, at an unrelated location.
fn scattered(counter: u64) -> (ChunkName, RecordLocation) {
    let random = counter.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let session = SessionId((random >> 58).wrapping_mul(0x94D0_49BB_1331_11EB));
    let (name, rebuilt) = (name(counter * 100), WriteId { session, counter: random >> 8 & 0xFF_FFFF });
    let (segment, offset) = ((random >> 20) as u32 % 75_000, (random >> 40) % 65_536 * 4096);
    let write = if random >> 57 & 1 == 1 { rebuilt } else { name.write };
    (ChunkName { write, ..name }, RecordLocation { segment, offset, length: random % (2 << 20) })
}

fn measure_scattered() {
    let (index, before) = (MemoryIndex::default(), resident_bytes());
    timed("insert, in scattered order", || {
        for (name, location) in (0..CHUNKS).map(|i| scattered(i * 618_033 % CHUNKS)) {
            assert_eq!(index.insert(&name, location).expect("inserted"), None);
        }
    });
    println!("  resident: {} bytes per chunk", (resident_bytes() - before) / CHUNKS as i64);
}

fn resident_bytes() -> i64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("/proc/self/statm is readable");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<i64>().ok()).expect("a number of pages") * 4096
}

fn each(total: Duration) -> String {
    format!("{:.2} us each", total.as_secs_f64() * 1e6 / CHUNKS as f64)
}

fn timed(what: &str, run: impl FnOnce()) {
    let start = Instant::now();
    run();
    println!("  {what}: {} ({:.2?} in all)", each(start.elapsed()), start.elapsed());
}

fn fill(index: &dyn ChunkIndex) {
    (0..CHUNKS).for_each(|i| assert_eq!(index.insert(&name(i), location(i)).expect("inserted"), None));
}

fn lookup(index: &dyn ChunkIndex, among: u64) {
    let mut state = 1u64;
    for _ in 0..CHUNKS {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let counter = (state >> 33) % among;
        assert_eq!(index.get(&name(counter)).expect("asked"), Some(location(counter)));
    }
}

fn measure(index: &dyn ChunkIndex, before: i64) {
    timed("insert, in order of writing", || fill(index));
    println!("  resident: {} MiB", (resident_bytes() - before) >> 20);
    timed("look up, any of a million", || lookup(index, CHUNKS));
    timed("look up, any of ten thousand", || lookup(index, 10_000));
    timed("count", || assert_eq!(index.count().expect("counted"), CHUNKS));
    println!("  resident: {} MiB", (resident_bytes() - before) >> 20);
}

fn sled(dir: &Path) {
    let before = resident_bytes();
    let open = || SledIndex::open(dir, CACHE_BYTES).expect("opened");
    {
        let index = open();
        measure(&index, before);
    }
    let disk: u64 =
        std::fs::read_dir(dir).expect("listed").flatten().filter_map(|entry| Some(entry.metadata().ok()?.len())).sum();
    println!("  on disk: {} MiB", disk >> 20);
    timed("open again", || drop(open()));
    let index = open();
    timed("reconcile with the journal", || {
        (0..CHUNKS).for_each(|i| assert_eq!(index.get(&name(i)).expect("asked"), Some(location(i))));
    });
}

fn main() {
    let wanted = |which: &str| {
        !std::env::args().any(|arg| ["memory", "scattered", "sled"].contains(&&*arg))
            || std::env::args().any(|arg| arg == which)
    };
    if wanted("memory") {
        println!("in memory");
        measure(&MemoryIndex::default(), resident_bytes());
    }
    if wanted("scattered") {
        println!("in memory, scattered");
        measure_scattered();
    }
    if wanted("sled") {
        println!("in sled");
        let base = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
        sled(tempfile::tempdir_in(base).expect("a directory for the bench").path());
    }
}
