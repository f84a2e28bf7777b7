//! Tests of reads that race with deletes on real threads. A read must return correct data or `NotFound`.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

use cairn_journal::files::real::RealFs;
use cairn_journal::files::{DirEntry, File, FileIdentity, Space};
use tempfile::TempDir;

use super::*;
use cairn_test_support::chunk_conformance::{name, record};

#[test]
fn concurrent_delete_is_not_reported_as_damage() {
    const WRITERS: u64 = 4;
    const CHUNKS: u64 = 6;
    let base = TempDir::new().unwrap();
    // A tiny header cache makes readers load and insert headers constantly.
    let options = DriveOptions { head_cache_bytes: 40_000, ..options(WriterMode::Thread, IndexKind::Memory) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).build().unwrap();
    runtime.block_on(async {
        let drive = open(format(RealFs::shared(), &base.path().join("drive")), &options, 1).unwrap();
        let writing = Arc::new(AtomicU64::new(WRITERS));
        // Each writer cycles through its own chunks, deleting the oldest and putting it again.
        let writers = (0..WRITERS).map(|writer| {
            let (drive, writing) = (drive.clone(), writing.clone());
            tokio::spawn(async move {
                for round in 0..25 * CHUNKS {
                    let name = name(writer * CHUNKS + round % CHUNKS, 0);
                    assert_eq!(drive.delete(name).await.unwrap(), round >= CHUNKS);
                    drive.put(record(name, 9000)).await.unwrap();
                }
                writing.fetch_sub(1, Ordering::SeqCst);
            })
        });
        let writers: Vec<_> = writers.collect();
        let readers = (0..4u64).map(|reader| {
            let (drive, writing) = (drive.clone(), writing.clone());
            tokio::spawn(async move {
                let (mut found, mut gone) = (0u64, 0u64);
                for round in 0.. {
                    if writing.load(Ordering::SeqCst) == 0 {
                        break;
                    }
                    let chunk = name((reader + round) % (WRITERS * CHUNKS), 0);
                    let result = match round % 50 {
                        0 => drive.read_back(chunk).await.map(drop),
                        _ => drive.get(chunk, 4000..9000).await.map(|slice| {
                            assert_eq!(slice.verify(&chunk).unwrap(), bytes_of(&chunk, 9000).slice(4000..));
                        }),
                    };
                    match result {
                        Ok(()) => found += 1,
                        Err(ChunkError::NotFound(..)) => gone += 1,
                        Err(other) => panic!("{other}"),
                    }
                    tokio::task::yield_now().await;
                }
                (found, gone)
            })
        });
        let readers: Vec<_> = readers.collect();
        for writer in writers {
            writer.await.unwrap();
        }
        let mut seen = (0, 0);
        for reader in readers {
            let (found, gone) = reader.await.unwrap();
            seen = (seen.0 + found, seen.1 + gone);
        }
        assert!(seen.0 > 0 && seen.1 > 0, "expected both found and deleted chunks: {seen:?}");
        assert_eq!(listed(&*drive).await.len() as u64, WRITERS * CHUNKS);
        assert_consistent(&drive).await;
    });
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PausePoint {
    BeforeReading,
    AfterReading,
}

/// Pauses the next device read until it is released.
#[derive(Debug)]
struct Stop {
    point: PausePoint,
    reached: tokio::sync::oneshot::Sender<()>,
    resume: mpsc::Receiver<()>,
}

/// A filesystem without a page cache that can pause one read.
#[derive(Debug, Clone)]
struct Gated {
    files: FaultyFs,
    stop: Arc<Mutex<Option<Stop>>>,
}

impl Gated {
    fn stop_next_read(&self, point: PausePoint) -> (tokio::sync::oneshot::Receiver<()>, mpsc::Sender<()>) {
        let (reached, is_reached) = tokio::sync::oneshot::channel();
        let (release, resume) = mpsc::channel();
        *self.stop.lock() = Some(Stop { point, reached, resume });
        (is_reached, release)
    }

    fn wrap(&self, file: io::Result<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        let stop = self.stop.clone();
        file.map(|file| Arc::new(GatedFile { file, stop }) as Arc<dyn File>)
    }
}

impl FileSystem for Gated {
    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(Self { files: self.files.directory(path)?, stop: self.stop.clone() }))
    }
    fn identity(&self, path: &Path) -> io::Result<FileIdentity> {
        self.files.identity(path)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.wrap(self.files.create(path))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.wrap(self.files.open(path))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.files.list(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.files.sync_dir(path)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.files.space(path)
    }
}

#[derive(Debug)]
struct GatedFile {
    file: Arc<dyn File>,
    stop: Arc<Mutex<Option<Stop>>>,
}

impl GatedFile {
    fn read_with_pause(&self, mut read: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        let Some(Stop { point, reached, resume }) = self.stop.lock().take() else { return read() };
        let early = (point == PausePoint::AfterReading).then(&mut read);
        reached.send(()).unwrap();
        resume.recv().unwrap();
        early.unwrap_or_else(read)
    }
}

impl File for GatedFile {
    fn identity(&self) -> io::Result<FileIdentity> {
        self.file.identity()
    }
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.file.write_all_vectored_at(parts, offset)
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_with_pause(|| self.file.read_exact_at(buffer, offset))
    }
    fn read_exact_at_cached(&self, _: &mut [u8], _: u64) -> io::Result<bool> {
        Ok(false)
    }
    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_with_pause(|| self.file.read_exact_at_direct(buffer, offset))
    }
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }
    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.file.punch(offset, length)
    }
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.file.next_data(offset)
    }
    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }
}

#[derive(Debug, Clone, Copy)]
enum Call {
    Get,
    Head,
    ReadBack,
}

/// Deletes the chunk while a read is paused, with and without a cached header.
#[test]
fn delete_during_read_returns_not_found() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    for point in [PausePoint::BeforeReading, PausePoint::AfterReading] {
        for (call, head_cache_bytes) in [(Call::Get, 64 << 10), (Call::Get, 0), (Call::Head, 0), (Call::ReadBack, 0)] {
            let files = Gated { files: FaultyFs::new(1, FaultPlan::default()), stop: Arc::default() };
            let options = DriveOptions { head_cache_bytes, ..options(WriterMode::Thread, IndexKind::Memory) };
            runtime.block_on(async {
                let drive = open(format(Arc::new(files.clone()), Path::new("/drive")), &options, 1).unwrap();
                let chunk = name(1, 0);
                drive.put(record(chunk, 9000)).await.unwrap();
                let (reached, release) = files.stop_next_read(point);
                let reader = drive.clone();
                let read = tokio::spawn(async move {
                    match call {
                        Call::Get => reader.get(chunk, 0..9000).await.map(|slice| drop(slice.verify(&chunk).unwrap())),
                        Call::Head => reader.header(chunk).await.map(drop),
                        Call::ReadBack => reader.read_back(chunk).await.map(drop),
                    }
                });
                reached.await.unwrap();
                assert!(drive.delete(chunk).await.unwrap());
                release.send(()).unwrap();
                match read.await.unwrap() {
                    Err(ChunkError::NotFound(..)) => {}
                    // The whole record was read before the delete, so success is also correct.
                    Ok(()) if matches!((call, point), (Call::ReadBack, PausePoint::AfterReading)) => {}
                    other => panic!("{call:?} stopped {point:?} with a cache of {head_cache_bytes}: {other:?}"),
                }
                assert!(drive.inner.heads.get(&chunk).is_none(), "the header of a deleted chunk is not cached");
                assert!(matches!(drive.get(chunk, 0..1).await, Err(ChunkError::NotFound(..))));
            });
        }
    }
}

#[test]
fn head_read_during_delete_is_not_cached() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let files = Gated { files: FaultyFs::new(1, FaultPlan::default()), stop: Arc::default() };
    let chunk = name(1, 0);
    runtime.block_on(async {
        let options = options(WriterMode::Thread, IndexKind::Memory);
        let drive = open(format(Arc::new(files.clone()), Path::new("/drive")), &options, 1).unwrap();
        drive.put(record(chunk, 9000)).await.unwrap();
        drive.inner.heads.remove(&chunk);
        let (reached, release) = files.stop_next_read(PausePoint::AfterReading);
        let reader = drive.clone();
        let read = tokio::spawn(async move { reader.header(chunk).await });
        reached.await.unwrap();
        assert!(drive.delete(chunk).await.unwrap());
        release.send(()).unwrap();
        assert!(matches!(read.await.unwrap(), Err(ChunkError::NotFound(..))));
        assert!(drive.inner.heads.get(&chunk).is_none());
    });
}
