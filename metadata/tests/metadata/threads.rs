//! Stress test of the watermarks: many threads open views and begin writes, while the sessions renew as fast as they can.
//!
//! Unlike the other tests, it runs on real threads and in real time.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_dev_deps::stress::{self, Thread, wait};
use cairn_metadata::client::view::RowsAt;
use cairn_metadata::{BlockingMode, Client, FlushPolicy, SessionPolicy, View, WriteTicket};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Outcome, Row};

use super::world::{World, gateway, value_of, write};

/// With one session, some older view would almost always hold back the watermark, and hide a view that fails to.
const SESSIONS: u64 = 16;

/// The views or tickets that a thread takes in a row. Without a pause between them, the thread is sometimes preempted in the middle
/// of taking one.
const BURST: u64 = 200;

struct Session {
    client: Client,
    /// Passes a view to another thread, which uses another shard of the session's view tracker.
    handed_over: Mutex<Option<View>>,
}

impl Session {
    /// The row from which garbage collection learns the watermarks.
    fn published(&self) -> SessionRow {
        SessionRow::get(&RowsAt(self.client.node().rows.view()), &self.client.session()).unwrap().unwrap()
    }

    fn check_view(&self, view: &View) {
        let watermark = self.published().read_watermark;
        assert!(watermark <= view.index(), "read watermark {watermark} has passed the open view at {}", view.index());
    }

    fn check_ticket(&self, ticket: &WriteTicket) {
        let watermark = self.published().write_watermark;
        let counter = ticket.id().counter;
        assert!(watermark <= counter, "write watermark {watermark} has passed the open ticket {counter}");
    }

    /// Holds a view and a ticket across a write, which gives the session time to publish its watermarks.
    fn write_and_read(&self, thread: &mut Thread) {
        let register = format!("thread{}", thread.number);
        let ticket = self.client.begin_write();
        let before = wait(self.client.read()).unwrap();
        let old = value_of(&before, &register);
        let new = ticket.id().counter ^ self.client.session().0;
        assert_eq!(wait(self.client.propose(vec![write(&register, new)])).unwrap(), [Outcome::Done]);
        let after = wait(self.client.read()).unwrap();
        assert_eq!(value_of(&after, &register), Some(new), "a view has every acknowledged write");
        assert_eq!(value_of(&before, &register), old, "a view never changes");
        self.check_view(&before);
        self.check_ticket(&ticket);
    }

    /// The view of a background job must hold back the watermark after the view that it was derived from is closed.
    fn hand_over(&self, thread: &mut Thread) {
        let view = self.client.read_stale().for_background_job();
        let Some(view) = self.handed_over.lock().replace(view) else { return };
        let derived = view.for_background_job();
        drop(view);
        if let Some(outcomes) = thread.wait_or_cancel(self.client.propose(vec![write("shared", 1)])) {
            assert_eq!(outcomes.unwrap(), [Outcome::Done]);
        }
        self.check_view(&derived);
        let last = self.handed_over.lock().take();
        last.iter().for_each(|view| self.check_view(view));
    }

    fn step(&self, thread: &mut Thread) {
        match thread.below(8) {
            0 => self.write_and_read(thread),
            1 => self.hand_over(thread),
            2..=4 => (0..BURST).for_each(|_| self.check_view(&self.client.read_stale())),
            _ => (0..BURST).for_each(|_| self.check_ticket(&self.client.begin_write())),
        }
    }

    /// Waits until the watermarks have passed all earlier views and tickets. That never happens if one of them has leaked.
    async fn wait_for_watermarks(&self) {
        *self.handed_over.lock() = None;
        let counter = self.client.begin_write().id().counter;
        let index = self.client.applied_index();
        let has_passed = |row: SessionRow| row.read_watermark > index && row.write_watermark > counter;
        let mut applied = self.client.watch_applied();
        while !has_passed(self.published()) {
            applied.changed().await.unwrap();
        }
    }
}

#[test]
fn watermarks_never_pass_the_views_and_tickets_of_many_threads() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_time().build().unwrap();
    let mut world = World::new(27);
    let never = Duration::from_secs(3600);
    let always = Duration::from_millis(1);
    world.config.sessions = SessionPolicy { timeout: never, renew_interval_max: always, renew_interval_min: always };
    world.config.request_timeout = never;
    world.config.blocking = BlockingMode::Threads;
    world.config.flush = FlushPolicy::default();
    let node = runtime.block_on(world.start()).unwrap();
    let open = |_| Session { client: runtime.block_on(gateway(&node)), handed_over: Mutex::default() };
    let sessions: Arc<[Session]> = (0..SESSIONS).map(open).collect();
    for round in stress::rounds(10) {
        let (shared, handle) = (sessions.clone(), runtime.handle().clone());
        round.run(move |thread| {
            let _runtime = handle.enter();
            for _ in 0..20 {
                shared[thread.below(SESSIONS) as usize].step(thread);
                thread.pause();
            }
        });
        for session in &*sessions {
            let passed =
                runtime.block_on(async { tokio::time::timeout(stress::TIMEOUT, session.wait_for_watermarks()).await });
            passed.expect("the watermarks advance when no view or ticket is open");
        }
    }
    runtime.block_on(node.close()).unwrap();
}
