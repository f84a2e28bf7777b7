//! A filesystem wrapper that turns hung calls into errors, for callers that write to several disks from one thread.
//!
//! ```text
//! call --> own thread --in time--> result
//!                      \--late----> TimedOut; further calls in that directory fail at once until it returns
//! ```
//!
//! A call that timed out may still take effect, but no later call in its directory can overtake it. Threads are reused,
//! and a read that hits the page cache needs none.

use std::collections::BTreeMap;
use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::{Mutex, MutexGuard};

use super::{DirEntry, File, FileSystem, Space};

/// How many threads are kept for reuse: enough for the reads that a busy node has in flight. Further threads exit after their
/// call.
const IDLE_THREADS_MAX: usize = 64;

/// Wraps a filesystem with a timeout for each call.
#[derive(Debug)]
pub struct TimeoutFs {
    files: Arc<dyn FileSystem>,
    calls: Arc<Calls>,
}

#[derive(Debug)]
struct TimeoutFile {
    file: Arc<dyn File>,
    dir: PathBuf,
    calls: Arc<Calls>,
}

#[derive(Debug)]
struct Calls {
    timeout: Duration,
    /// The threads of timed-out calls, by directory.
    timed_out: Mutex<BTreeMap<PathBuf, Vec<JoinHandle<()>>>>,
    idle: Mutex<Vec<Worker>>,
}

/// A thread that runs one call at a time, and exits once `calls` is dropped.
#[derive(Debug)]
struct Worker {
    calls: SyncSender<Box<dyn FnOnce() + Send>>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn spawn() -> io::Result<Self> {
        let (calls, received) = sync_channel::<Box<dyn FnOnce() + Send>>(1);
        let thread = thread::Builder::new().spawn(move || received.into_iter().for_each(|call| call()))?;
        Ok(Self { calls, thread })
    }
}

impl Calls {
    fn run<On, T>(
        &self,
        dir: &Path,
        target: &Arc<On>,
        call: impl FnOnce(&On) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T>
    where
        On: ?Sized + Send + Sync + 'static,
        T: Send + 'static,
    {
        let timeout_error =
            || io::Error::new(io::ErrorKind::TimedOut, format!("disk I/O timed out after {:?}", self.timeout));
        if self.timed_out().contains_key(dir) {
            return Err(timeout_error());
        }
        let ((done, result), target) = (sync_channel(1), Arc::clone(target));
        let idle = self.idle().pop();
        let worker = idle.map_or_else(Worker::spawn, Ok)?;
        let sent = worker.calls.send(Box::new(move || {
            let result = call(&target);
            // Drop this thread's reference to the file before sending the result, so that the file is closed as soon as the
            // caller drops it.
            drop(target);
            // The send fails if the caller has timed out.
            drop(done.send(result));
        }));
        assert!(sent.is_ok(), "an idle thread waits for its next call");
        match result.recv_timeout(self.timeout) {
            Ok(result) => {
                let mut idle = self.idle();
                if idle.len() < IDLE_THREADS_MAX {
                    idle.push(worker);
                }
                result
            }
            Err(RecvTimeoutError::Timeout) => {
                self.timed_out().entry(dir.to_owned()).or_default().push(worker.thread);
                Err(timeout_error())
            }
            Err(RecvTimeoutError::Disconnected) => {
                resume_unwind(worker.thread.join().expect_err("the thread panicked"))
            }
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Worker>> {
        self.idle.lock()
    }

    fn timed_out(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Vec<JoinHandle<()>>>> {
        let mut timed_out = self.timed_out.lock();
        timed_out.retain(|_, threads| !threads.iter().all(JoinHandle::is_finished));
        timed_out
    }
}

impl TimeoutFs {
    pub fn shared(files: Arc<dyn FileSystem>, timeout: Duration) -> Arc<dyn FileSystem> {
        Arc::new(Self {
            files,
            calls: Arc::new(Calls { timeout, timed_out: Mutex::default(), idle: Mutex::default() }),
        })
    }

    fn at<T: Send + 'static>(
        &self,
        dir: &Path,
        path: &Path,
        call: fn(&dyn FileSystem, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let path = path.to_owned();
        self.calls.run(dir, &self.files, move |files| call(files, &path))
    }

    fn file(&self, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(TimeoutFile { file, dir: dir_of(path).to_owned(), calls: Arc::clone(&self.calls) })
    }
}

fn dir_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

impl FileSystem for TimeoutFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(path, self.at(dir_of(path), path, FileSystem::create)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(path, self.at(dir_of(path), path, FileSystem::open)?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.at(path, path, FileSystem::create_dir_all)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.at(path, path, FileSystem::list)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (old, new) = (from.to_owned(), to.to_owned());
        self.calls.run(dir_of(to), &self.files, move |files| files.rename(&old, &new))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(dir_of(path), path, FileSystem::remove)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path, path, FileSystem::sync_dir)
    }

    fn allocation(&self, dir: &Path) -> io::Result<super::Allocation> {
        self.at(dir, dir, FileSystem::allocation)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.at(path, path, FileSystem::space)
    }
}

impl TimeoutFile {
    fn call<T: Send + 'static>(&self, call: impl FnOnce(&dyn File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        self.calls.run(&self.dir, &self.file, call)
    }
}

impl File for TimeoutFile {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        let parts = parts.to_vec();
        self.call(move |file| file.write_all_vectored_at(&parts, offset))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if !self.file.read_exact_at_cached(buffer, offset)? {
            let mut read = vec![0; buffer.len()];
            buffer.copy_from_slice(&self.call(move |file| file.read_exact_at(&mut read, offset).map(|()| read))?);
        }
        Ok(())
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.read_exact_at_cached(buffer, offset)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut read = vec![0; buffer.len()];
        buffer.copy_from_slice(&self.call(move |file| file.read_exact_at_direct(&mut read, offset).map(|()| read))?);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.call(File::sync_data)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| file.allocate(length))
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(move |file| file.punch(offset, length))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.call(move |file| file.next_data(offset))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.call(move |file| file.truncate(length))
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

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};

    #[test]
    fn hung_directory_fails_fast_without_affecting_others() {
        let disk = FaultyFs::new(1, FaultPlan::default());
        let files = TimeoutFs::shared(disk.shared(), Duration::from_secs(2));
        let [hung, healthy] = ["/sick", "/well"].map(|dir| {
            files.create_dir_all(Path::new(dir)).unwrap();
            files.create(&Path::new(dir).join("file")).unwrap()
        });
        let gate = Arc::new(Mutex::new(()));
        let (closed, passing) = (gate.lock(), Arc::clone(&gate));
        disk.before_each(move |operation: FileOperation, path: &Path| {
            if operation == FileOperation::Sync && path.starts_with("/sick") {
                drop(passing.lock());
            }
        });
        assert_eq!(hung.sync_data().unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(files.remove(Path::new("/sick/file")).unwrap_err().kind(), io::ErrorKind::TimedOut);
        healthy.sync_data().unwrap();

        drop(closed);
        let started = Instant::now();
        while hung.sync_data().is_err() {
            assert!(started.elapsed() < Duration::from_secs(60), "calls resume after the hung call returns");
            thread::yield_now();
        }
        assert_eq!(files.list(Path::new("/sick")).unwrap().len(), 1, "the rejected removal had no effect");
    }
}
