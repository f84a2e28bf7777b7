//! Writes one new run for a flush, a compaction or a manifest. No file is created until there is a row.

use std::path::PathBuf;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::disposable;
use crate::error::LsmError;
use crate::level::LevelRun;
use crate::run::build::RunBuilder;
use crate::run::format::Header;
use crate::run::reader::Run;
use crate::run_set::{RunId, malformed};
use crate::store::Shared;

/// Protects a run's files from removal while it is written.
struct PendingRun<'a> {
    shared: &'a Shared,
    id: RunId,
}

impl<'a> PendingRun<'a> {
    fn begin(shared: &'a Shared) -> Self {
        let id = RunId(shared.options.entropy.next_u64());
        assert!(shared.pending_runs.lock().insert(id), "random run ids are unique");
        Self { shared, id }
    }
}

impl Drop for PendingRun<'_> {
    fn drop(&mut self) {
        self.shared.pending_runs.lock().remove(&self.id);
    }
}

struct Started<'a> {
    builder: RunBuilder,
    first: Bytes,
    pending: PendingRun<'a>,
}

pub(crate) struct RunWriter<'a> {
    shared: &'a Shared,
    directories: &'a [PathBuf],
    after: LogIndex,
    index: LogIndex,
    started: Option<Started<'a>>,
}

impl<'a> RunWriter<'a> {
    /// A writer for rows from the log indexes in `(after, index]`.
    pub fn new(shared: &'a Shared, directories: &'a [PathBuf], after: LogIndex, index: LogIndex) -> Self {
        Self { shared, directories, after, index, started: None }
    }

    pub fn is_empty(&self) -> bool {
        self.started.is_none()
    }

    pub fn is_full(&self) -> bool {
        let sizes = &self.shared.options.sizes;
        self.started.as_ref().is_some_and(|Started { builder, .. }| {
            builder.data_bytes() >= sizes.run_bytes || builder.entries() >= sizes.run_entries()
        })
    }

    /// Adds a row. Keys must be strictly increasing.
    pub fn add(&mut self, key: &[u8], value: Option<&Bytes>) -> Result<(), LsmError> {
        let started = match &mut self.started {
            Some(started) => started,
            None => {
                let pending = PendingRun::begin(self.shared);
                let header = Header { id: pending.id, after: self.after, index: self.index };
                let context = &self.shared.context;
                let uses_threads = context.hooks.get().is_some_and(|hooks| hooks.may_use_threads());
                let builder = RunBuilder::create(context.files.clone(), self.directories, header, uses_threads)?;
                self.started.insert(Started { builder, first: Bytes::copy_from_slice(key), pending })
            }
        };
        // Return an error instead of failing the builder's assertion: a merge yields rows out of order if an input run's index or
        // recorded first key is corrupt.
        if !key.is_empty() && key <= started.builder.last_key() {
            return Err(malformed("the rows of a run contradict its index or its key range").into());
        }
        started.builder.add(key, value)
    }

    /// Syncs and verifies every copy. Returns `None` if no row was added. Later rows begin another run.
    pub fn finish(&mut self) -> Result<Option<LevelRun>, LsmError> {
        let Some(Started { builder, first, pending }) = self.started.take() else { return Ok(None) };
        let last = Bytes::copy_from_slice(builder.last_key());
        let (name, copies) = builder.finish()?;
        let is_pending = self.shared.pending_runs.lock().contains(&name.id);
        assert!(is_pending, "a new run is protected from removal until it is in use");
        let run = Run::verified(&self.shared.context, name, copies);
        // The run is now registered as in use, which keeps its files from being removed, so it need not stay pending.
        drop(pending);
        disposable::write_through(self.shared, &run);
        Ok(Some(LevelRun { run, first, last, trimmed: false }))
    }
}
