//! A filesystem wrapper that turns hung calls into errors, for callers that write to several disks from one thread.
//!
//! ```text
//! call --> new thread --in time--> result
//!                      \--late----> TimedOut; further calls in that directory fail at once until it returns
//! ```
//!
//! A call that timed out may still take effect, but no later call in its directory can overtake it. Each call spawns a
//! thread, which suits few, long operations. Buffered reads are frequent and short, so they have no timeout.

use std::collections::BTreeMap;
use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;

use super::{DirEntry, File, Files, Space};

/// Wraps a filesystem with a timeout for each call.
#[derive(Debug)]
pub struct ImpatientFiles {
    files: Arc<dyn Files>,
    calls: Arc<Calls>,
}

#[derive(Debug)]
struct ImpatientFile {
    file: Arc<dyn File>,
    dir: PathBuf,
    calls: Arc<Calls>,
}

#[derive(Debug)]
struct Calls {
    patience: Duration,
    /// The threads of timed-out calls, by directory.
    late: Mutex<BTreeMap<PathBuf, Vec<JoinHandle<()>>>>,
}

impl Calls {
    fn make<On, T>(
        &self,
        dir: &Path,
        on: &Arc<On>,
        call: impl FnOnce(&On) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T>
    where
        On: ?Sized + Send + Sync + 'static,
        T: Send + 'static,
    {
        let hangs = || io::Error::new(io::ErrorKind::TimedOut, format!("disk I/O timed out after {:?}", self.patience));
        if self.late().contains_key(dir) {
            return Err(hangs());
        }
        let ((done, answer), on) = (sync_channel(1), Arc::clone(on));
        let thread = thread::Builder::new().spawn(move || {
            let answer = call(&on);
            // Drop this reference before sending the result, so that the owner's drop closes the file.
            drop(on);
            // The caller may have timed out.
            drop(done.send(answer));
        })?;
        match answer.recv_timeout(self.patience) {
            Ok(answer) => answer,
            Err(RecvTimeoutError::Timeout) => {
                self.late().entry(dir.to_owned()).or_default().push(thread);
                Err(hangs())
            }
            Err(RecvTimeoutError::Disconnected) => resume_unwind(thread.join().expect_err("the thread panicked")),
        }
    }

    fn late(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Vec<JoinHandle<()>>>> {
        let mut late = self.late.lock().unwrap_or_else(PoisonError::into_inner);
        late.retain(|_, threads| !threads.iter().all(JoinHandle::is_finished));
        late
    }
}

impl ImpatientFiles {
    pub fn shared(files: Arc<dyn Files>, patience: Duration) -> Arc<dyn Files> {
        Arc::new(Self { files, calls: Arc::new(Calls { patience, late: Mutex::default() }) })
    }

    fn at<T: Send + 'static>(
        &self,
        dir: &Path,
        path: &Path,
        call: fn(&dyn Files, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let path = path.to_owned();
        self.calls.make(dir, &self.files, move |files| call(files, &path))
    }

    fn file(&self, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(ImpatientFile { file, dir: dir_of(path).to_owned(), calls: Arc::clone(&self.calls) })
    }
}

fn dir_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

impl Files for ImpatientFiles {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(path, self.at(dir_of(path), path, Files::create)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(path, self.at(dir_of(path), path, Files::open)?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.at(path, path, Files::create_dir_all)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.at(path, path, Files::list)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (old, new) = (from.to_owned(), to.to_owned());
        self.calls.make(dir_of(to), &self.files, move |files| files.rename(&old, &new))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(dir_of(path), path, Files::remove)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path, path, Files::sync_dir)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.at(path, path, Files::space)
    }
}

impl ImpatientFile {
    fn call<T: Send + 'static>(&self, call: impl FnOnce(&dyn File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        self.calls.make(&self.dir, &self.file, call)
    }
}

impl File for ImpatientFile {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        let parts = parts.to_vec();
        self.call(move |file| file.write_all_vectored_at(&parts, offset))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.read_exact_at_cached(buffer, offset)
    }

    fn read_exact_at_device(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut read = vec![0; buffer.len()];
        buffer.copy_from_slice(&self.call(move |file| file.read_exact_at_device(&mut read, offset).map(|()| read))?);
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
    use crate::files::faulty::{FaultPlan, FaultyFiles, Operation};

    #[test]
    fn hung_directory_fails_fast_without_affecting_others() {
        let disk = FaultyFiles::new(1, FaultPlan::default());
        let files = ImpatientFiles::shared(disk.shared(), Duration::from_secs(2));
        let [sick, well] = ["/sick", "/well"].map(|dir| {
            files.create_dir_all(Path::new(dir)).unwrap();
            files.create(&Path::new(dir).join("file")).unwrap()
        });
        let gate = Arc::new(Mutex::new(()));
        let (closed, passing) = (gate.lock().unwrap(), Arc::clone(&gate));
        disk.before_each(move |operation: Operation, path: &Path| {
            if operation == Operation::Sync && path.starts_with("/sick") {
                drop(passing.lock());
            }
        });
        assert_eq!(sick.sync_data().unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(files.remove(Path::new("/sick/file")).unwrap_err().kind(), io::ErrorKind::TimedOut);
        well.sync_data().unwrap();

        drop(closed);
        let began = Instant::now();
        while sick.sync_data().is_err() {
            assert!(began.elapsed() < Duration::from_secs(60), "calls resume after the hung call returns");
            thread::yield_now();
        }
        assert_eq!(files.list(Path::new("/sick")).unwrap().len(), 1, "the rejected removal had no effect");
    }
}
