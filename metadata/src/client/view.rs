//! A consistent view of the rows at one log index. A view holds back its session's read watermark, so no chunk that it
//! references is deleted while it exists (invariant 7).

use core::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::lock::ShardId;
use cairn_core::{BucketId, LogIndex};
use cairn_lsm::{LsmError, ReadClass};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{RowCursor, RowError, RowSource};

use crate::apply::row_cache::RowCache;
use crate::client::session::Session;
use crate::node::Inner as Node;

/// The rows at one log index. Clones are cheap and share the index.
///
/// A read may wait for a drive, so do not hold a lock during one. In a gateway's session it fails with [`RowError::Busy`] if
/// too many reads are waiting already.
#[derive(Debug, Clone)]
pub struct View {
    inner: Arc<Inner>,
    as_of: Option<AsOf>,
}

#[derive(Debug)]
struct Inner {
    rows: RowsAt,
    row_cache: Arc<RowCache>,
    /// `None` if the view does not hold back the garbage collection of chunks.
    registration: Option<Registration>,
    rows_read: Option<Arc<AtomicU64>>,
}

impl View {
    /// Opens a view at the applied index and registers it with a session. Both happen under the lock of the session's view
    /// tracker, so the session cannot publish a read watermark above a view that is being opened.
    pub(crate) fn open(node: &Node, session: &Arc<Session>) -> Self {
        let class = match session.kind() {
            SessionKind::Gateway => ReadClass::Client,
            // Repair bounds its own concurrency, and client load must not abort its scans.
            SessionKind::Repair => ReadClass::Essential,
        };
        let shard = ShardId::of_this_thread();
        let mut views = session.views(shard);
        let rows = RowsAt(node.rows.view().with_class(class));
        let index = rows.0.index();
        views.open_view(index);
        drop(views);
        let registration = Some(Registration { session: session.clone(), shard, index });
        let row_cache = node.applied.row_cache().clone();
        let rows_read = session.rows_read.clone();
        Self { inner: Arc::new(Inner { rows, row_cache, registration, rows_read }), as_of: None }
    }

    /// The same rows, except that the versions of `bucket` are as they were at `index`. That index [must be
    /// readable](crate::query::resolve_moment) in this view. See [`AsOf`].
    #[must_use]
    pub fn at(&self, bucket: BucketId, index: LogIndex, administrator: bool) -> Self {
        Self { inner: self.inner.clone(), as_of: Some(AsOf { bucket, index, administrator }) }
    }

    /// The past state that [`Self::at`] has selected, or `None` if the view shows the present.
    pub fn as_of(&self) -> Option<AsOf> {
        self.as_of
    }

    /// The same rows, for a long job that client load must not abort. Its reads are not limited, so the caller must bound the
    /// number of such jobs.
    pub fn for_background_job(&self) -> Self {
        self.background_view(self.inner.registration.as_ref().map(|Registration { session, shard, index }| {
            session.views(*shard).open_view(*index);
            Registration { session: session.clone(), shard: *shard, index: *index }
        }))
    }

    /// Like [`Self::for_background_job`], for a job that reads no chunks. The result does not hold back garbage collection.
    pub fn into_rows_only(self) -> Self {
        self.background_view(None)
    }

    fn background_view(&self, registration: Option<Registration>) -> Self {
        let rows = RowsAt(self.inner.rows.0.clone().with_class(ReadClass::Essential));
        let rows_read = self.inner.rows_read.clone();
        Self {
            inner: Arc::new(Inner { rows, row_cache: self.inner.row_cache.clone(), registration, rows_read }),
            as_of: self.as_of,
        }
    }

    pub(crate) fn rows_read(&self) -> u64 {
        self.inner.rows_read.as_ref().map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// The last log index that the view includes.
    pub fn index(&self) -> LogIndex {
        self.inner.rows.0.index()
    }

    /// The index at which drives, nodes or profiles last changed, which callers use as a cache key for what they derive from
    /// those rows. `None` if the rows have changed since this view was opened.
    pub fn layout_since(&self) -> Option<LogIndex> {
        self.inner.row_cache.layout_since(self.index())
    }
}

impl RowSource for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.as_of.map_or_else(|| self.inner.get(key), |as_of| PastRows(&*self.inner, as_of).get(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        match self.as_of {
            None => self.inner.scan(from, to, visit),
            Some(as_of) => PastRows(&*self.inner, as_of).scan(from, to, visit),
        }
    }

    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + '_>, RowError> {
        match self.as_of {
            None => self.inner.cursor(from, to),
            Some(as_of) => PastRows(&*self.inner, as_of).into_cursor(from, to),
        }
    }
}

impl RowSource for Inner {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        count_row(self.rows_read.as_deref());
        self.row_cache.get(self.rows.0.index(), key, || self.rows.get(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        self.rows.scan(from, to, &mut |key, value| {
            count_row(self.rows_read.as_deref());
            visit(key, value)
        })
    }

    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + '_>, RowError> {
        Ok(Box::new(RowsWalk(self.rows.0.cursor(from, to).map_err(unreadable)?, self.rows_read.as_deref())))
    }
}

fn count_row(rows_read: Option<&AtomicU64>) {
    if let Some(count) = rows_read {
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Holds back a session's read watermark until dropped.
#[derive(Debug)]
struct Registration {
    session: Arc<Session>,
    shard: ShardId,
    index: LogIndex,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.session.views(self.shard).close_view(self.index);
    }
}

/// Adapts an LSM view to the state machine's [`RowSource`].
#[derive(Debug)]
pub struct RowsAt(pub cairn_lsm::View);

impl RowSource for RowsAt {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.0.get(key).map_err(unreadable)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        self.0.scan(from, to, visit).map_err(unreadable)
    }

    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + '_>, RowError> {
        Ok(Box::new(RowsWalk(self.0.cursor(from, to).map_err(unreadable)?, None)))
    }
}

/// A cursor that keeps its position in each run and in the memtable, so that a short seek needs no new lookup.
struct RowsWalk<'a>(cairn_lsm::Cursor, Option<&'a AtomicU64>);

impl RowCursor for RowsWalk<'_> {
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        count_row(self.1);
        self.0.next_row().map_err(unreadable)
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowError> {
        self.0.seek(key).map_err(unreadable)
    }
}

fn unreadable(error: LsmError) -> RowError {
    match error {
        LsmError::WouldBlock | LsmError::Stalled { .. } => RowError::Busy(error.into()),
        _ => RowError::Storage(error.into()),
    }
}
