//! Benchmarks of encoding, reconstruction, hashing, reading and placement: `cargo measure -p cairn-erasure`.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use cairn_core::{
    BucketId, ChunkHeader, ChunkName, DriveId, ExtentId, Geometry, NodeId, ObjectKey, Ring, RingDrive, SessionId,
    StripeId, WallTime, WriteId,
};
use cairn_dev_deps::criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use cairn_erasure::codec::{Survivor, encode, reconstruct};
use cairn_erasure::{CodingPool, StripeBuilder, StripeExtent, StripePlacement, StripeReader, StripeWriter, Targets};
use cairn_test_support::memory_drives::{DriveFault, FaultLog, MemoryDrives, seeded_bytes};
use futures::executor::block_on;

// Use the server's allocator. The system allocator unmaps large buffers and faults them in again each time.
#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

fn chunks(k: usize, bytes: usize) -> Vec<Vec<Bytes>> {
    (0..k).map(|at| vec![seeded_bytes(at as u64, bytes)]).collect()
}

fn geometry(k: u8, m: u8) -> Geometry {
    Geometry::new(k, m).expect("a geometry")
}

fn coding(c: &mut Criterion) {
    let mut group = c.benchmark_group("codec");
    for (geometry, bytes) in [
        (geometry(4, 2), 4 * KIB),
        (geometry(4, 2), 64 * KIB),
        (geometry(4, 2), MIB),
        (geometry(4, 2), 4 * MIB),
        (geometry(8, 4), MIB),
        (geometry(2, 1), MIB),
    ] {
        let data = chunks(geometry.k(), bytes);
        let name = format!("{geometry}/{} KiB", bytes / KIB);
        group.throughput(Throughput::Bytes((geometry.k() * bytes) as u64));
        group.bench_function(BenchmarkId::new("encode", &name), |b| {
            b.iter(|| black_box(encode(geometry, bytes, &data)));
        });
        let all: Vec<Vec<Bytes>> = data.iter().cloned().chain(encode(geometry, bytes, &data)).collect();
        for lost in BTreeSet::from([1, geometry.tolerance() as u8]) {
            let survivors: Vec<Survivor> = (lost..lost + geometry.k() as u8)
                .map(|position| Survivor { position, body: all[position as usize].clone() })
                .collect();
            let wanted: Vec<u8> = (0..lost).collect();
            group.bench_function(BenchmarkId::new(format!("reconstruct {lost}"), &name), |b| {
                b.iter(|| black_box(reconstruct(geometry, &survivors, &wanted, bytes)));
            });
        }
        // The library's FFT decoder, for comparison with the decode matrix.
        let lost = geometry.tolerance();
        group.bench_function(BenchmarkId::new(format!("transform {lost}"), &name), |b| {
            b.iter(|| {
                let data = (lost..geometry.k()).map(|at| (at, &all[at][0]));
                let parity = (0..lost).map(|at| (at, &all[geometry.k() + at][0]));
                black_box(reed_solomon_simd::decode(geometry.k(), lost, data, parity).expect("k chunks are left"))
            });
        });
    }
    group.finish();
}

fn builder(extents: &[Bytes], block_bytes: u32) -> StripeBuilder {
    let write = WriteId { session: SessionId(1), counter: 1 };
    let mut builder = StripeBuilder::new(StripeId(write), geometry(4, 2), block_bytes, WallTime(0));
    for (ordinal, data) in extents.iter().enumerate() {
        builder.push(StripeExtent {
            id: ExtentId { write, ordinal: ordinal as u16 },
            bucket: BucketId(1),
            key: ObjectKey::new(format!("some/ordinary/key/{ordinal}")).expect("a key"),
            version: None,
            part: None,
            object_offset: 0,
            origin: None,
            data: vec![data.clone()],
        });
    }
    builder
}

fn building(c: &mut Criterion) {
    let mut group = c.benchmark_group("seal 4+2");
    let large = [seeded_bytes(1, 16 * MIB)];
    let small: Vec<Bytes> = (0..64).map(|number| seeded_bytes(number, 4 * KIB)).collect();
    for (name, extents, block_bytes) in
        [("16 MiB", &large[..], LARGE_BLOCK_BYTES), ("64 x 4 KiB", &small[..], SMALL_BLOCK_BYTES)]
    {
        group.throughput(Throughput::Bytes(extents.iter().map(|extent| extent.len() as u64).sum()));
        group.bench_function(name, |b| b.iter(|| black_box(builder(extents, block_bytes).build())));
    }
    group.finish();
}

/// Hashing dominates the cost of building a stripe, and its speed depends on the block size.
fn hashing(c: &mut Criterion) {
    let mut group = c.benchmark_group("hash 1 MiB");
    let body = [seeded_bytes(1, MIB)];
    let write = WriteId { session: SessionId(1), counter: 1 };
    let name = ChunkName { stripe: StripeId(write), position: 0, write };
    group.throughput(Throughput::Bytes(MIB as u64));
    group.bench_function("as a whole", |b| b.iter(|| black_box(blake3::hash(&body[0]))));
    for block_bytes in [4 * KIB, 16 * KIB, 64 * KIB] {
        group.bench_function(format!("in blocks of {} KiB", block_bytes / KIB), |b| {
            b.iter(|| black_box(ChunkHeader::compute(name, geometry(4, 2), block_bytes as u32, WallTime(0), &body)));
        });
    }
    group.finish();
}

/// Reads a 16 MiB extent sequentially, like a GET.
fn read_sequentially(reader: &StripeReader, places: &StripePlacement, by_columns: bool) {
    let (end, step) = (16 * MIB as u64, 512 * KIB as u64);
    let steps: Vec<Vec<_>> = match reader.degraded_columns(places, 0..end).filter(|_| by_columns) {
        Some(columns) => columns.collect(),
        None => (0..end / step).map(|number| std::iter::once(number * step..(number + 1) * step).collect()).collect(),
    };
    for ranges in steps {
        let runs = ranges.into_iter().flat_map(|range| places.shape.chunk_ranges(range)).collect();
        block_on(reader.read_queued(places, runs, None)).expect("4+2 tolerates two unavailable drives");
    }
}

/// Measures only verification and decoding: the in-memory drives do not copy.
fn reading(c: &mut Criterion) {
    let mut group = c.benchmark_group("read 16 MiB of 4+2 in order");
    let (memory, pool, faults) = (MemoryDrives::new(6), CodingPool::inline(), Arc::new(FaultLog::default()));
    let stripe = builder(&[seeded_bytes(1, 16 * MIB)], LARGE_BLOCK_BYTES).build();
    let writer = StripeWriter::new(memory.drives.clone(), pool.clone());
    let targets = Targets { ring: &memory.ring, domain: cairn_core::FailureDomain::Drive, usable: &|_| true };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime starts");
    let written = runtime
        .block_on(writer.write(&stripe, targets, &mut || memory.next_write_id()))
        .expect("every drive takes its chunk");
    let (places, reader) = (written.places, StripeReader::new(memory.drives.clone(), pool, faults.clone()));
    group.throughput(Throughput::Bytes(16 * MIB as u64));
    group.bench_function("all drives available", |b| b.iter(|| read_sequentially(&reader, &places, false)));
    for place in &places.positions[1..3] {
        memory.drive(place.drive).set_fault(DriveFault::Unavailable);
    }
    for (name, by_columns) in [("two lost", false), ("two lost, by columns", true)] {
        group.bench_function(name, |b| {
            b.iter(|| {
                read_sequentially(&reader, &places, by_columns);
                faults.take()
            });
        });
    }
    group.finish();
}

fn placing(c: &mut Criterion) {
    let mut group = c.benchmark_group("place 6 positions");
    for drives in [6u64, 24, 100] {
        let ring = Ring::new((0..drives).map(|number| RingDrive {
            drive: DriveId(number + 1),
            node: NodeId(number % 8),
            zone: String::new(),
            weight: 100,
        }));
        let mut counter = 0;
        group.bench_function(format!("{drives} drives"), |b| {
            b.iter(|| {
                counter += 1;
                let stripe = StripeId(WriteId { session: SessionId(1), counter });
                black_box(ring.place(stripe, cairn_core::Geometry::standard_for(6), &|_| true))
            });
        });
    }
    group.finish();
}

criterion_group!(benches, coding, hashing, building, reading, placing);
criterion_main!(benches);
