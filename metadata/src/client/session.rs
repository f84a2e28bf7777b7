//! The local state of a session: its request numbers, and its outstanding writes and views.

pub mod watermarks;
pub mod window;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cairn_core::lock::{Mutex, MutexGuard, ShardId, Shards};
use cairn_core::{LogIndex, SessionId, WriteId};
use cairn_state_machine::rows::session::SessionKind;

use watermarks::{ViewTracker, Watermarks, WriteTracker};
use window::Window;

/// A session, shared by its requests, tickets and views.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    kind: SessionKind,
    window: Window,
    writes: Mutex<WriteTracker>,
    views: Shards<ViewTracker>,
    /// The number of rows read through this session's views. `None` for a gateway, whose requests would contend for the counter.
    pub(crate) rows_read: Option<Arc<AtomicU64>>,
}

impl Session {
    /// `registered` is the log index of the session's registration.
    pub(crate) fn new(id: SessionId, kind: SessionKind, registered: LogIndex) -> Arc<Self> {
        Arc::new(Self {
            id,
            kind,
            window: Window::default(),
            writes: Mutex::new(WriteTracker::new(registered)),
            views: Shards::new(|| ViewTracker::new(registered)),
            rows_read: (kind == SessionKind::Repair).then(Arc::default),
        })
    }

    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    pub(crate) fn kind(&self) -> SessionKind {
        self.kind
    }

    pub fn window(&self) -> &Window {
        &self.window
    }

    pub(crate) fn writes(&self) -> MutexGuard<'_, WriteTracker> {
        self.writes.lock()
    }

    pub(crate) fn views(&self, shard: ShardId) -> MutexGuard<'_, ViewTracker> {
        self.views.lock(shard)
    }

    /// The watermarks that could be published now. `applied` is called while all views are locked, so any view opened afterwards is
    /// at that index or later.
    pub(crate) fn publishable(&self, applied: impl FnOnce() -> LogIndex) -> Watermarks {
        let views = self.views.lock_all();
        self.watermarks(&views, applied())
    }

    /// Like [`Self::publishable`], but from now on no view may be opened below the returned read watermark.
    pub(crate) fn commit_to_publishable(&self, applied: impl FnOnce() -> LogIndex) -> Watermarks {
        let mut views = self.views.lock_all();
        let published = self.watermarks(&views, applied());
        views.iter_mut().for_each(|shard| shard.commit_to(published.read_watermark));
        published
    }

    fn watermarks(&self, views: &[MutexGuard<'_, ViewTracker>], applied: LogIndex) -> Watermarks {
        let read_watermark = views.iter().map(|shard| shard.watermark(applied)).min().expect("there are shards");
        Watermarks { write_watermark: self.writes().watermark(), read_watermark }
    }

    /// The numbers of outstanding tickets and views.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        let tickets = self.writes().outstanding();
        (tickets, self.views.lock_all().iter().map(|shard| shard.outstanding()).sum())
    }
}

/// Identifies a write attempt and protects its chunks until it is committed.
///
/// While the ticket exists, the session's write watermark cannot pass it, so chunks with its ids are not condemned as
/// orphans. Drop it once the outcome of the commit is known or the attempt is abandoned.
#[derive(Debug)]
pub struct WriteTicket {
    session: Arc<Session>,
    first: u64,
}

impl WriteTicket {
    pub(crate) fn begin(session: Arc<Session>) -> Self {
        let first = session.writes().begin_write();
        Self { session, first }
    }

    pub fn id(&self) -> WriteId {
        WriteId { session: self.session.id, counter: self.first }
    }

    /// Allocates another unique id protected by this ticket: for a chunk placed on another drive, a further extent, or
    /// a manifest.
    pub fn next_id(&self) -> WriteId {
        WriteId { session: self.session.id, counter: self.session.writes().next_counter() }
    }
}

impl Drop for WriteTicket {
    fn drop(&mut self) {
        self.session.writes().end_write(self.first);
    }
}
