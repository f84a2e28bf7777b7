//! Tracks how many more failures the stripes survive. It runs on every member, and reads only rows, so it needs no repair leader.
//!
//! ```text
//! a walk over the stripe rows -----------------+--> Summary, under the Conditions at the start of the walk
//! every row that is applied since its start ---+       +-- less the failures since then --> Margins
//! ```
//!
//! Every existing stripe is counted with its current drives, either by the walk or when its row is applied, so the reported
//! margins are never too high. After a repair, a deletion or a change of the conditions, they can be too low until the next walk.

#[doc(hidden)]
pub mod conditions;
#[doc(hidden)]
pub mod summary;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_metadata::{Client, StripeObserver};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

pub use self::conditions::{Conditions, Damage};
use self::summary::Summary;
pub use self::summary::{Margin, Margins};
use crate::scan::{PAGE, backup, stripe_page};

/// How long a request waits for a walk over the stripe rows before it settles for a lower bound on the margins.
const WALK_TIMEOUT: Duration = Duration::from_secs(1);

/// A walk over at most this many stripes takes only milliseconds, so it is repeated without a pause whenever the summary is
/// outdated.
const SHORT_WALK_STRIPES: usize = 4 * PAGE;

/// The pause after a long walk, as a multiple of the walk's duration. The first factor applies if the conditions have changed,
/// and the second if only rows have.
const CONDITIONS_BACKOFF_FACTOR: u32 = 2;
const ROWS_BACKOFF_FACTOR: u32 = 100;

type Walk = AbortOnDropHandle<Result<(), RowError>>;

#[derive(Debug)]
pub struct MarginTracker {
    client: Client,
    shared: Arc<Shared>,
    walk: tokio::sync::Mutex<Option<Walk>>,
}

#[derive(Debug, Default)]
pub struct Shared(Mutex<State>);

#[derive(Debug, Default)]
pub struct State {
    pub complete: Option<Summary>,
    /// The summary of the running walk.
    pub partial: Option<Summary>,
    /// Whether no stripe row has changed since the last walk over those rows began.
    pub is_exact: bool,
    /// The end and the duration of the last walk, unless it was short.
    pub long_walk: Option<(Instant, Duration)>,
}

impl MarginTracker {
    /// Starts the first walk over the stripe rows, so that a large cluster has a summary when it is first needed.
    pub fn start(client: Client) -> Self {
        let shared = Arc::new(Shared::default());
        client.observe_stripes(Arc::<Shared>::downgrade(&shared));
        let (walking, reader) = (shared.clone(), client.clone());
        let first = tokio::spawn(async move {
            let conditions = Conditions::read(&reader.read_stale().into_rows_only())?;
            walking.walk(reader, conditions).await
        });
        Self { client, shared, walk: Some(AbortOnDropHandle::new(first)).into() }
    }

    /// The margins of the locally applied stripes under these conditions. `None` until all stripe rows have been read once.
    pub async fn margins(&self, conditions: &Conditions) -> Result<Option<Margins>, RowError> {
        // After the timeout the walk continues in the background, so that a later request can use its result.
        tokio::time::timeout(WALK_TIMEOUT, self.refresh(conditions)).await.unwrap_or(Ok(()))?;
        let summary = self.shared.state().complete.clone();
        Ok(summary.map(|summary| summary.margins(conditions)))
    }

    async fn refresh(&self, conditions: &Conditions) -> Result<(), RowError> {
        let mut walk = self.walk.lock().await;
        if let Err(error) = finish(&mut walk).await {
            tracing::warn!(%error, "an earlier count of the stripes' margins failed; it will be repeated");
        }
        if self.shared.state().is_walk_due(conditions) {
            let task = tokio::spawn(self.shared.clone().walk(self.client.clone(), conditions.clone()));
            *walk = Some(AbortOnDropHandle::new(task));
        }
        finish(&mut walk).await
    }
}

/// Waits for the running walk, if there is one. Cancellation leaves it running.
async fn finish(walk: &mut Option<Walk>) -> Result<(), RowError> {
    let Some(running) = walk else { return Ok(()) };
    let result = running.await;
    *walk = None;
    result.map_err(|error| RowError::Storage(error.into()))?
}

impl State {
    fn is_walk_due(&self, conditions: &Conditions) -> bool {
        // A walk is due if none has completed, or if the last one failed and left a partial summary.
        let (Some(summary), None) = (&self.complete, &self.partial) else { return true };
        let factor = match summary.conditions() == conditions {
            true if self.is_exact => return false,
            true => ROWS_BACKOFF_FACTOR,
            false => CONDITIONS_BACKOFF_FACTOR,
        };
        self.long_walk.is_none_or(|(ended, duration)| ended.elapsed() >= duration * factor)
    }
}

impl Shared {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    async fn walk(self: Arc<Self>, client: Client, conditions: Conditions) -> Result<(), RowError> {
        let open_view = || client.read_stale().into_rows_only();
        let backup = if conditions.is_recovering { backup::stripes(&open_view()).await? } else { BTreeSet::new() };
        {
            // Install the summary before reading the first page, so that no row is missed: the walk reads it, or `changed` adds
            // it.
            let mut state = self.state();
            state.partial = Some(Summary::new(conditions));
            state.is_exact = true;
        }
        let (started, mut after, mut stripes) = (Instant::now(), None, 0);
        loop {
            let page = stripe_page(&open_view(), after)?;
            for (id, row) in &page {
                let mut state = self.state();
                let Some(summary) = &mut state.partial else { return Ok(()) };
                // Like the scan, ignore unreadable stripes that hold the backup from before a recovery.
                if !backup.contains(id) || summary.conditions().is_readable(*id, row) {
                    summary.add(*id, row);
                }
            }
            stripes += page.len();
            if page.len() < PAGE {
                break;
            }
            after = page.last().map(|(id, _)| *id);
            tokio::task::yield_now().await;
        }
        let mut state = self.state();
        state.complete = state.partial.take();
        state.long_walk = (stripes > SHORT_WALK_STRIPES).then(|| (Instant::now(), started.elapsed()));
        Ok(())
    }
}

impl StripeObserver for Shared {
    fn changed(&self, key: &[u8], value: Option<&Bytes>) {
        let state = &mut *self.state();
        state.is_exact = false;
        let Some(value) = value else { return };
        match (StripeRow::parse_key(key), StripeRow::decode(key, value)) {
            (Ok(id), Ok(row)) => state.complete.iter_mut().chain(&mut state.partial).for_each(|it| it.add(id, &row)),
            // The row cannot be decoded. Discard the summaries, so that the next walk reads the row again and reports the error.
            _ => *state = State::default(),
        }
    }

    fn replaced(&self) {
        *self.state() = State::default();
    }
}
