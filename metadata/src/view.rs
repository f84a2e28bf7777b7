//! Rows at one index, for whoever reads. A view of a client holds its session's `reads_from` back: as long as it lives,
//! no chunk is deleted that it may still name (invariant 7).

use core::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_state_machine::{RowError, RowSource, Walk};

use crate::familiar::Familiar;
use crate::node::Inner as Node;
use crate::session::Session;

/// The rows at one index. Cloning it is cheap, and keeps the same index.
#[derive(Debug, Clone)]
pub struct View {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    rows: RowsAt,
    familiar: Arc<Familiar>,
    registration: Registration,
}

impl View {
    /// Opens a view at the applied index, and registers it with a session in the same moment: under the lock under which
    /// the session decides what to publish, so that nothing is published above a view that is about to be opened.
    pub(crate) fn open(node: &Node, session: &Arc<Session>) -> Self {
        let mut marks = session.marks();
        let rows = RowsAt(node.rows.view());
        let index = rows.0.index();
        marks.open_view(index);
        drop(marks);
        let registration = Registration { session: session.clone(), index };
        let familiar = node.applied.familiar().clone();
        Self { inner: Arc::new(Inner { rows, familiar, registration }) }
    }

    /// The last entry of the log that it contains.
    pub fn index(&self) -> LogIndex {
        self.inner.registration.index
    }

    /// Since which index drives, nodes and profiles are as they are here: what was made of them by a view that said the same is
    /// still true. None where they have changed since this one was opened.
    pub fn layout_since(&self) -> Option<LogIndex> {
        self.inner.familiar.layout_since(self.index())
    }
}

impl RowSource for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.inner.familiar.get(self.index(), key, || self.inner.rows.get(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        self.inner.rows.scan(from, to, visit)
    }

    fn walk(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Walk + '_>, RowError> {
        self.inner.rows.walk(from, to)
    }
}

/// That a session reads at an index.
#[derive(Debug)]
struct Registration {
    session: Arc<Session>,
    index: LogIndex,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.session.marks().close_view(self.index);
    }
}

/// The rows at one index, as the state machine reads them.
#[derive(Debug)]
pub(crate) struct RowsAt(pub(crate) cairn_lsm::View);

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

    fn walk(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Walk + '_>, RowError> {
        Ok(Box::new(RowsWalk(self.0.cursor(from, to).map_err(unreadable)?)))
    }
}

/// Keeps its place in each run and in the overlay, so that a short leap looks nothing up anew.
struct RowsWalk(cairn_lsm::Cursor);

impl Walk for RowsWalk {
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        self.0.next_row().map_err(unreadable)
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowError> {
        self.0.seek(key).map_err(unreadable)
    }
}

fn unreadable(error: cairn_lsm::RowsError) -> RowError {
    RowError::Storage(error.into())
}
