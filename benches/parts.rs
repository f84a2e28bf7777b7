//! Server CPU time per GiB of large PUTs, compared with the sum of the unavoidable work measured separately: MD5, block
//! checksums, parity, socket reads and file writes.
//!
//! ```text
//! cargo measure -p cairn --bench parts
//! CAIRN_BENCH_DIR=/mnt/tmpfs cargo measure ...
//! ```
//!
//! Runs in `/dev/shm` and needs about 4 GiB of memory. Without `/dev/shm`, the results include disk overhead.

use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use bytes::Bytes;
use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::{ChunkHeader, ChunkName, Geometry, SessionId, StripeId, WallTime, WriteId};
use cairn_erasure::CodingPool;
use cairn_erasure::codec::encode;
use cairn_erasure::testing::seeded_bytes;
use cairn_harness::measure::{cpu_seconds, on_six_drives, spread};
use cairn_journal::FileSystem as _;
use cairn_journal::files::real::RealFs;
use cairn_md5::Md5;
use cairn_objects::checksum::lane_scheduler::LaneScheduler;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

// The server's allocator. The system allocator would unmap large buffers and fault them in again.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const CLIENTS: usize = 8;

/// One GiB in total.
const OBJECTS: usize = 64;
const OBJECT_BYTES: usize = 16 << 20;

/// Four data chunks, as on six drives.
const CHUNK_BYTES: usize = OBJECT_BYTES / 4;

const ROUNDS: usize = 7;

/// The target ratio of server CPU time to the sum of the parts.
const TARGET_RATIO: f64 = 1.3;

/// CPU accounting for the whole process, and for the calling thread.
const PROCESS: &str = "/proc/self/stat";
const THREAD: &str = "/proc/thread-self/stat";

/// An object's chunks, each in one buffer.
type Chunks = Vec<Vec<Bytes>>;

fn main() {
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let geometry = Geometry::new(4, 2).expect("a geometry");
    let objects: Vec<Bytes> = (0..CLIENTS).map(|number| seeded_bytes(number as u64, OBJECT_BYTES)).collect();
    let data: Vec<Chunks> = objects.iter().map(split_into_chunks).collect();
    let coded: Vec<Chunks> =
        data.iter().map(|data| data.iter().cloned().chain(encode(geometry, CHUNK_BYTES, data)).collect()).collect();
    let each = || (0..OBJECTS).map(|number| number % CLIENTS);
    let round = |_| {
        let whole = server_cpu_seconds(&parent);
        let home = tempfile::tempdir_in(&parent).expect("a directory to work in");
        prefault_memory(&parent);
        let parts = [
            ("writing", part(PROCESS, || write(home.path(), &coded))),
            ("MD5, 8 streams at once", part(PROCESS, || md5(&objects))),
            ("checksums of blocks", part(PROCESS, || each().for_each(|at| checksums(geometry, &coded[at])))),
            (
                "parity",
                part(PROCESS, || each().for_each(|at| drop(black_box(encode(geometry, CHUNK_BYTES, &data[at]))))),
            ),
            ("socket reads", part(THREAD, || receive(&objects))),
        ];
        (whole, parts.iter().map(|(_, seconds)| seconds).sum::<f64>(), parts)
    };
    let rounds: [_; ROUNDS] = std::array::from_fn(round);
    for (at, (name, _)) in rounds[0].2.iter().enumerate() {
        println!("{name}: {} s a GiB", spread(rounds.map(|(.., parts)| parts[at].1), 2));
    }
    println!("the parts together: {} s a GiB", spread(rounds.map(|(_, sum, _)| sum), 2));
    println!("PUT of 16 MiB, {CLIENTS} clients: {} s a GiB", spread(rounds.map(|(whole, ..)| whole), 2));
    println!("{} times the parts (target {TARGET_RATIO})", spread(rounds.map(|(whole, sum, _)| whole / sum), 2));
}

/// Touches and frees more memory than the measurement needs. In a virtual machine, the first touch of a page costs more
/// than the work being measured.
fn prefault_memory(dir: &Path) {
    let (mut file, piece) = (tempfile::tempfile_in(dir).expect("a file"), vec![1; OBJECT_BYTES]);
    (0..3 * OBJECTS).for_each(|_| file.write_all(&piece).expect("enough free space"));
}

fn server_cpu_seconds(parent: &Path) -> f64 {
    let (_home, launch) = on_six_drives(CAIRN, parent);
    let server = launch.start();
    let put = |objects| {
        server.bench(&format!("put --size 16MiB --concurrency {CLIENTS} --objects {objects} --duration 1h --keep"));
    };
    // Warm up caches and pools.
    put(CLIENTS);
    prefault_memory(parent);
    let before = server.cpu_seconds();
    put(OBJECTS);
    server.cpu_seconds() - before
}

/// CPU seconds per GiB for one part.
fn part(stat: &str, work: impl FnOnce()) -> f64 {
    let before = cpu_seconds(stat);
    work();
    cpu_seconds(stat) - before
}

fn split_into_chunks(object: &Bytes) -> Chunks {
    (0..OBJECT_BYTES).step_by(CHUNK_BYTES).map(|at| vec![object.slice(at..at + CHUNK_BYTES)]).collect()
}

/// Multi-buffer MD5 of concurrent streams, as in the gateway.
fn md5(objects: &[Bytes]) {
    let runtime = tokio::runtime::Builder::new_multi_thread().build().expect("threads");
    let scheduler = LaneScheduler::new(CodingPool::per_core());
    let needed = CancellationToken::new();
    needed.cancel();
    let streams = objects.iter().map(|object| {
        let (member, object, needed) = (scheduler.register(), object.clone(), needed.clone());
        runtime.spawn(async move {
            for _ in 0..OBJECTS / CLIENTS {
                black_box(member.update(Md5::default(), object.clone(), needed.clone()).await.finish());
            }
        })
    });
    let streams: Vec<_> = streams.collect();
    runtime.block_on(join_all(streams)).into_iter().for_each(|ended| ended.expect("hashing succeeds"));
}

fn checksums(geometry: Geometry, chunks: &[Vec<Bytes>]) {
    let write = WriteId { session: SessionId(1), counter: 1 };
    for (position, body) in (0u8..).zip(chunks) {
        let name = ChunkName { stripe: StripeId(write), position, write };
        black_box(ChunkHeader::compute(name, geometry, LARGE_BLOCK_BYTES, WallTime(0), body));
    }
}

/// Reads everything from a connection. The sending thread is not counted.
fn receive(objects: &[Bytes]) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut stream = TcpStream::connect(address).expect("connect succeeds");
            for number in 0..OBJECTS {
                stream.write_all(&objects[number % CLIENTS]).expect("write succeeds");
            }
        });
        let (mut stream, _) = listener.accept().expect("accept succeeds");
        let (mut buffer, mut received) = (vec![0; 256 << 10], 0);
        loop {
            match stream.read(&mut buffer).expect("read succeeds") {
                0 => break,
                read => received += read,
            }
        }
        assert_eq!(received, OBJECTS * OBJECT_BYTES);
    });
}

/// Appends chunks to one file per drive and syncs each, as the journals do.
fn write(dir: &Path, coded: &[Chunks]) {
    for (drive, _) in coded[0].iter().enumerate() {
        let file = RealFs.create(&dir.join(drive.to_string())).expect("a file");
        file.allocate((OBJECTS * CHUNK_BYTES) as u64).expect("enough free space");
        for number in 0..OBJECTS {
            let chunk = &coded[number % CLIENTS][drive];
            file.write_all_vectored_at_direct(chunk, (number * CHUNK_BYTES) as u64).expect("write succeeds");
            file.sync_data().expect("sync succeeds");
        }
    }
}
