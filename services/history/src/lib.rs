//! The background work of bucket history, done by the holder of the repair lease.
//!
//! ```text
//! an entry was applied -> scan the job rows     -> rewinds and forks              -+-> a step for each account, in turn
//!                      -> scan the history rows -> expiry, schedules, old tokens  -+
//! ```
//! The two rows of the diagram are separate jobs, so that a rewind never waits for the expiry of many buckets. All progress is in
//! the rows and all times are the log's, so nothing becomes due between two entries, and the next leader continues at once.
//! Pausing repair does not stop this work, which moves no data.

mod job;
mod schedule;
mod undo;
mod worker;

use cairn_jobs::{Runner, catalog};
use cairn_repair::RewriteContext;

use crate::worker::{HistoryWorker, Queue};

pub fn start(runner: &Runner, context: &RewriteContext) {
    runner.spawn(catalog::REWIND_AND_FORK, context, |context| HistoryWorker::new(context, Queue::Jobs));
    runner.spawn(catalog::HISTORY, context, |context| HistoryWorker::new(context, Queue::Maintenance));
}
