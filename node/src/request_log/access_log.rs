//! The JSON access log: one line for each request, in a file or on standard output.
//!
//! Requests only append to a bounded queue. One thread formats and writes the lines, so a full disk or a blocked pipe stalls nothing
//! else. Once it can write again, it reports the loss with a line `{"dropped":N}`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, PoisonError};
use std::time::Duration;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::share::FairQueue;
use cairn_core::task::restarting_thread;
use cairn_gateway::{RequestObserver, RequestRecord};

use crate::request_log::to_api;

/// The path that stands for standard output.
pub const STDOUT: &str = "-";

/// The limit on the memory of the queued records: about 10,000 ordinary ones. The thread may hold as much again while it writes.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The pause between writes, so that a busy server does not wake the thread for each request.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// How often the thread wakes without new records, to retry writing a pending `dropped` line.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct State {
    records: FairQueue<Arc<RequestRecord>>,
    dropped: u64,
    closing: bool,
    closed: bool,
}

impl Default for State {
    fn default() -> Self {
        Self { records: FairQueue::new(QUEUE_BYTES_MAX), dropped: 0, closing: false, closed: false }
    }
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    fn wait_while(&self, timeout: Duration, condition: fn(&mut State) -> bool) -> MutexGuard<'_, State> {
        self.changed.wait_timeout_while(self.state.lock(), timeout, condition).unwrap_or_else(PoisonError::into_inner).0
    }
}

impl RequestObserver for Queue {
    fn is_active(&self) -> bool {
        true
    }

    fn observe(&self, record: &Arc<RequestRecord>) {
        let (weight, mut state) = (record.weight(), self.state.lock());
        let was_empty = state.records.is_empty();
        let (_, dropped) = state.records.push(record.share, weight, Arc::clone(record));
        state.dropped += dropped.len() as u64;
        if was_empty {
            self.changed.notify_all();
        }
    }

    fn name(&self) -> &'static str {
        "access_log"
    }

    fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }
}

/// An open access log. Dropping it waits a bounded time for the queued records to be written.
#[derive(Debug)]
pub struct AccessLog(Arc<Queue>);

impl AccessLog {
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut writer = Writer { path: path.to_owned(), file: None, is_torn: false, is_failing: false, reported: 0 };
        // Opening a named pipe waits for its reader, so that is left to the thread.
        if !fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
            writer.reopen()?;
        }
        let queue = Arc::new(Queue::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new()
            .name("access-log".into())
            .spawn(move || restarting_thread("access log", || writer.run(&shared)))?;
        Ok(Self(queue))
    }

    pub fn observer(&self) -> Arc<dyn RequestObserver> {
        self.0.clone()
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.0.state.lock().closing = true;
        self.0.changed.notify_all();
        if !self.0.wait_while(FLUSH_TIMEOUT, |state| !state.closed).closed {
            tracing::warn!("the access log is blocked; its last records are lost");
        }
    }
}

struct Writer {
    path: PathBuf,
    file: Option<File>,
    /// Whether the last write ended within a line.
    is_torn: bool,
    is_failing: bool,
    /// How many of the dropped records the log has reported.
    reported: u64,
}

impl Writer {
    fn run(&mut self, queue: &Queue) {
        loop {
            let mut state = queue.wait_while(RETRY_INTERVAL, |state| state.records.is_empty() && !state.closing);
            let records = std::mem::replace(&mut state.records, FairQueue::new(QUEUE_BYTES_MAX));
            let State { dropped, closing, .. } = *state;
            drop(state);
            let records = records.into_items();
            let lost = self.write(&records, dropped);
            let mut state = queue.state.lock();
            state.dropped += lost;
            if closing {
                state.closed = true;
                queue.changed.notify_all();
                return;
            }
            drop((state, records));
            std::thread::sleep(WRITE_INTERVAL);
        }
    }

    /// Writes the records, followed by a `dropped` line if `dropped` has grown since the last one. Returns the number of records
    /// that could not be written.
    fn write(&mut self, records: &[Arc<RequestRecord>], dropped: u64) -> u64 {
        let mut text = Vec::new();
        for record in records {
            serde_json::to_writer(&mut text, &to_api(record)).expect("a record consists of strings and numbers");
            text.push(b'\n');
        }
        let records_end = text.len();
        if dropped > self.reported {
            text.extend_from_slice(format!("{{\"dropped\":{}}}\n", dropped - self.reported).as_bytes());
        }
        if text.is_empty() {
            return 0;
        }
        let mut written = 0;
        let result = self.append(&text, &mut written);
        match &result {
            Ok(()) => self.reported = dropped,
            Err(_) if self.is_failing => {}
            Err(error) => tracing::warn!(%error, path = %self.path.display(), "cannot write the access log"),
        }
        self.is_failing = result.is_err();
        text[written.min(records_end)..records_end].iter().filter(|byte| **byte == b'\n').count() as u64
    }

    fn append(&mut self, text: &[u8], written: &mut usize) -> io::Result<()> {
        self.reopen()?;
        while *written < text.len() {
            let mut file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
            if *written == 0 && self.is_torn {
                file.write_all(b"\n")?;
                self.is_torn = false;
            }
            match file.write(&text[*written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    *written += count;
                    self.is_torn = text[*written - 1] != b'\n';
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Opens the file, unless the path still names the open one. A rotated log is therefore reopened without a signal.
    fn reopen(&mut self) -> io::Result<()> {
        let is_stdout = self.path == Path::new(STDOUT);
        let identity =
            |metadata: io::Result<fs::Metadata>| metadata.ok().map(|metadata| (metadata.dev(), metadata.ino()));
        if self
            .file
            .as_ref()
            .is_some_and(|file| is_stdout || identity(file.metadata()) == identity(fs::metadata(&self.path)))
        {
            return Ok(());
        }
        self.is_torn = false;
        self.file = Some(if is_stdout {
            // A duplicate, so that a blocked write does not hold the lock of `io::stdout`.
            io::stdout().as_fd().try_clone_to_owned()?.into()
        } else {
            OpenOptions::new().append(true).create(true).mode(0o600).open(&self.path)?
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request_log::trace_buffer::tests::record;

    #[test]
    fn full_queue_drops_and_counts_the_records_of_its_largest_user() {
        let (queue, record) = (Queue::default(), record());
        (0..QUEUE_BYTES_MAX / record.weight() + 3).for_each(|_| queue.observe(&record));
        assert_eq!(queue.dropped(), 3);
        let share = cairn_core::share::Share::of_account(1);
        queue.observe(&Arc::new(RequestRecord { share, ..(*record).clone() }));
        assert_eq!(queue.dropped(), 4);
        assert_eq!(queue.state.into_inner().records.into_items().last().unwrap().share, share);
    }

    #[test]
    fn records_lost_to_a_full_disk_are_reported_later() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let mut writer = Writer { path: path.clone(), file: None, is_torn: false, is_failing: false, reported: 0 };
        assert_eq!(writer.write(&[record(), record()], 0), 2);
        fs::remove_file(&path).unwrap();
        assert_eq!((writer.write(&[], 2), writer.write(&[], 2)), (0, 0));
        assert_eq!(fs::read_to_string(&path).unwrap(), "{\"dropped\":2}\n");
    }
}
