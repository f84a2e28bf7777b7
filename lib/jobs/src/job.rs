//! The [`Job`] trait, and the result and cursor of its steps.

use crate::context::Context;

/// The runner treats all errors alike: it reports them, and repeats the step after a delay.
pub type JobError = Box<dyn std::error::Error + Send + Sync>;

/// Background work in short steps. The value is dropped when the job is paused, loses its lease or panics, and created again
/// later. Only its cursor survives.
pub trait Job: Send + 'static {
    /// Where the next step continues. Use `()` if the rows that the job changes already record its progress.
    type Cursor: Cursor;

    /// Whether a shutdown cancels the current step. If not, the shutdown waits, so that the step leaves no orphan chunks.
    const STOPS_MID_STEP: bool = false;

    /// Does one step. Steps must be idempotent, because a restarted job may resume from an older cursor. A long step checks
    /// [`Context::may_continue`].
    fn step(&mut self, cx: &Context, cursor: &mut Self::Cursor) -> impl Future<Output = Result<Step, JobError>> + Send;

    /// Completes when there may be new work. Called at startup, and after a step that was idle or blocked.
    fn wait(&mut self) -> impl Future<Output = ()> + Send;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The step made progress, and the next step follows at once.
    More,
    Idle,
    /// Other tasks do the work, and the job only starts and stops them.
    Delegated,
    /// Work remains, but cannot be done for this reason.
    Blocked(String),
}

/// Where a job continues. The default is the beginning.
pub trait Cursor: Default + Send + 'static {
    const IS_STORED: bool = true;

    /// Encodes the cursor. The result must be empty while no work is in progress, so that an idle job writes no metadata.
    fn save(&self) -> Vec<u8>;

    fn restore(saved: &[u8]) -> Option<Self>;

    /// Describes the position for an administrator. The text must not reveal object keys.
    fn describe(&self) -> Option<String>;
}

impl Cursor for () {
    const IS_STORED: bool = false;

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(_: &[u8]) -> Option<Self> {
        Some(())
    }

    fn describe(&self) -> Option<String> {
        None
    }
}
