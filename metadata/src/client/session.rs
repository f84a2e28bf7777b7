//! The local state of a session: its request numbers, and its outstanding writes and views.

pub mod watermarks;
pub mod window;

use std::sync::Arc;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::{LogIndex, SessionId, WriteId};
use cairn_state_machine::rows::session::SessionKind;

use watermarks::{WatermarkTracker, Watermarks};
use window::Window;

/// A session, shared by its requests, tickets and views.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    kind: SessionKind,
    window: Window,
    watermarks: Mutex<WatermarkTracker>,
}

impl Session {
    /// `registered` is the log index of the session's registration.
    pub(crate) fn new(id: SessionId, kind: SessionKind, registered: LogIndex) -> Arc<Self> {
        Arc::new(Self {
            id,
            kind,
            window: Window::default(),
            watermarks: Mutex::new(WatermarkTracker::new(registered)),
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

    /// Locks the watermarks. Hold the guard only briefly.
    pub(crate) fn watermarks(&self) -> MutexGuard<'_, WatermarkTracker> {
        self.watermarks.lock()
    }

    /// The watermarks that could be published now. `applied` is called under the lock, so any view opened afterwards is
    /// at that index or later.
    pub(crate) fn publishable(&self, applied: impl FnOnce() -> LogIndex) -> Watermarks {
        let watermarks = self.watermarks();
        watermarks.publishable(applied())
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
        let first = session.watermarks().begin_write();
        Self { session, first }
    }

    pub fn id(&self) -> WriteId {
        WriteId { session: self.session.id, counter: self.first }
    }

    /// Allocates another unique id protected by this ticket: for a chunk placed on another drive, a further extent, or
    /// a manifest.
    pub fn next_id(&self) -> WriteId {
        WriteId { session: self.session.id, counter: self.session.watermarks().next_counter() }
    }
}

impl Drop for WriteTicket {
    fn drop(&mut self) {
        self.session.watermarks().end_write(self.first);
    }
}
