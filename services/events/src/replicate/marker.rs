//! Checks and renews the replica marker, which reveals a rollback of either site and the writes of a clone (ADR 0102).
//!
//! ```text
//! check    read the marker -> an unexpected token starts a comparison
//! renew    check -> commit a new token -> replace the old one at the target -> commit that the target has it
//! ```
//! The marker is renewed before a write, so that a copy of this cluster cannot write unnoticed. It is renewed again before the
//! write is reported, so that a replica with the current token has everything that was reported.
//!
//! At a target without markers, both steps instead check a **witness**: the object that was delivered last.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::{ObjectKey, VersionId};
use cairn_metadata::query;
use cairn_s3_client::{ErrorKind, ObjectRef, S3Error};
use cairn_state_machine::operation::ConsumerChange;
use cairn_state_machine::rows::consumer::ComparisonCause;
use cairn_state_machine::rows::replica_marker::{MarkerToken, WITNESSES_MAX, Witness};
use http::Method;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Worker;
use super::error::AttemptError;
use super::state::Source;
use crate::error::WorkerError;
use crate::owners::is_upgraded;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An idle worker reports an error after this many failed checks in a row, so that a restart of the target raises no warning.
const FAILED_CHECKS_MAX: u32 = 3;

/// How long after a renewal a write may begin.
const WRITE_WINDOW: Duration = Duration::from_secs(2);

/// How long a comparison waits for the writes that a foreign token has announced.
pub(super) const FOREIGN_WRITES_DELAY: Duration = Duration::from_secs(3);

/// The condition of a renewal fails if a response was lost, or another worker was faster.
const RENEWAL_ATTEMPTS_MAX: u32 = 4;

/// How often a target without markers is asked again. It may have been upgraded.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Marker {
    state: Mutex<State>,
    mismatches: AtomicU64,
}

#[derive(Default)]
struct State {
    /// When the last renewal succeeded or was refused.
    renewed: Option<Instant>,
    /// The last renewal did not succeed, so the next check repeats it.
    is_renewal_due: bool,
    /// Used again while it is pending, so that a target that keeps failing causes no proposals.
    announced: Option<MarkerToken>,
    /// When the target was last found to have no markers.
    probed: Option<Instant>,
    /// As in the consumer's row.
    witnesses: Vec<Witness>,
    /// It is recorded once the present witness has been checked.
    next_witness: Option<Witness>,
}

impl Marker {
    pub(super) fn new(witnesses: Vec<Witness>) -> Self {
        Self { state: Mutex::new(State { witnesses, ..State::default() }), mismatches: AtomicU64::new(0) }
    }

    /// How many mismatches this worker has recorded.
    pub(super) fn mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum MarkerError {
    #[error("cannot check the replica: {0}")]
    Target(#[from] S3Error),
    #[error(transparent)]
    Worker(#[from] WorkerError),
}

impl From<MarkerError> for AttemptError {
    fn from(error: MarkerError) -> Self {
        match error {
            MarkerError::Target(_) => Self::Unavailable(error.to_string()),
            MarkerError::Worker(error) => Self::Worker(error),
        }
    }
}

impl Worker<'_> {
    pub(super) async fn watch_marker(&self) -> Result<(), WorkerError> {
        let mut failed_checks = 0;
        loop {
            match self.check_marker().await {
                Ok(()) => failed_checks = 0,
                Err(MarkerError::Worker(error)) => return Err(error),
                Err(_) if failed_checks + 1 < FAILED_CHECKS_MAX => failed_checks += 1,
                Err(error) => self.reporter.set_marker_error(Some(error.to_string())),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// It leaves a foreign token in place. Two idle copies of a cluster would otherwise make each other compare forever.
    pub(super) async fn check_marker(&self) -> Result<(), MarkerError> {
        self.update_marker(&mut *self.marker.state.lock().await).await
    }

    pub(super) async fn renew_marker(&self) -> Result<(), MarkerError> {
        let mut state = self.marker.state.lock().await;
        state.is_renewal_due = true;
        self.update_marker(&mut state).await
    }

    /// Must precede each request that changes an object of the replica.
    pub(super) async fn announce_write(&self) -> Result<(), MarkerError> {
        let mut state = self.marker.state.lock().await;
        if state.renewed.is_some_and(|renewed| renewed.elapsed() < WRITE_WINDOW) {
            return Ok(());
        }
        state.is_renewal_due = true;
        self.update_marker(&mut state).await
    }

    async fn update_marker(&self, state: &mut State) -> Result<(), MarkerError> {
        if !is_upgraded(&self.deps.client.read_stale()).map_err(WorkerError::from)? {
            return Ok(());
        }
        let key = format!("cairn-replica-{}-{}", self.deps.cluster, self.id.1);
        let mut attempts = 1;
        let refusal = loop {
            match Box::pin(self.try_update_marker(&key, state)).await {
                Ok(()) => break None,
                Err(MarkerError::Target(error)) if is_refusal(&error) => {
                    state.renewed = Some(Instant::now());
                    break Some(format!("a rollback would go unnoticed while the target refuses the check: {error}"));
                }
                Err(MarkerError::Target(error))
                    if error.kind == ErrorKind::Changed && attempts < RENEWAL_ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                Err(error) => {
                    tracing::debug!(%error, key, "cannot update the replica marker");
                    self.reporter.target_was_interrupted();
                    return Err(error);
                }
            }
        };
        self.reporter.set_marker_error(refusal);
        Ok(())
    }

    async fn try_update_marker(&self, key: &str, state: &mut State) -> Result<(), MarkerError> {
        let response = self.get_marker(key, state).await?;
        let found = response.as_deref().and_then(MarkerToken::parse);
        let pending = self.record_token(found).await?;
        if found.is_none() {
            self.check_witness(state).await?;
        }
        if response.is_none() {
            self.record_witness(state).await?;
            state.renewed = Some(Instant::now());
            return Ok(());
        }
        if found.is_some() && !state.is_renewal_due {
            return Ok(());
        }
        let token = match state.announced.filter(|token| pending.contains(token)) {
            Some(token) => token,
            None => {
                let sequence = found.map_or(0, |token| token.sequence.saturating_add(1));
                let token = MarkerToken { sequence, random: self.deps.entropy.next_u64() };
                self.propose(ConsumerChange::AnnounceMarker(token)).await?;
                *state.announced.insert(token)
            }
        };
        let request = self.remote.object_request(Method::POST, key).query(MarkerToken::PARAMETER, token);
        self.remote.client().send(request.query_if("expected", found)).await?;
        self.propose(ConsumerChange::FoundMarker { token: Some(token), is_explained: false }).await?;
        state.renewed = Some(Instant::now());
        state.is_renewal_due = false;
        Ok(())
    }

    /// Returns the tokens that remain pending.
    async fn record_token(&self, token: Option<MarkerToken>) -> Result<Vec<MarkerToken>, WorkerError> {
        let view = self.deps.client.read().await?;
        let row = self.row(&view)?;
        // Earlier rules for the same target may have left a marker.
        let is_new = row.marker.is_none()
            && row.delivered == 0
            && row.comparison.as_ref().is_some_and(|pass| pass.cause == ComparisonCause::Configured);
        let is_explained = is_new || query::predates_rollback(&view, &row)?;
        drop(view);
        let marker = row.marker.unwrap_or_default();
        if token == marker.current {
            return Ok(marker.pending);
        }
        self.propose(ConsumerChange::FoundMarker { token, is_explained }).await?;
        if !is_explained && !marker.expects(token) {
            tracing::warn!(bucket = %row.bucket_name, target = self.id.1, "the replica has an unexpected marker; comparing it");
            self.marker.mismatches.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Vec::new())
    }

    /// The header with the token, or `None` if the target has no markers.
    async fn get_marker(&self, key: &str, state: &mut State) -> Result<Option<String>, MarkerError> {
        if state.probed.is_some_and(|probed| probed.elapsed() < PROBE_INTERVAL) {
            return Ok(None);
        }
        let had_token = self.row(&self.deps.client.read_stale())?.marker.is_some_and(|it| it.current.is_some());
        let request = self.remote.object_request(Method::GET, key).query(MarkerToken::PARAMETER, "");
        let header = match self.remote.client().send(request).await {
            Ok(response) => {
                response.headers().get(MarkerToken::HEADER).and_then(|it| it.to_str().ok()).map(str::to_owned)
            }
            Err(error) if error.kind == ErrorKind::NotFound || error.status == 501 => None,
            Err(error) if error.kind == ErrorKind::Permanent && !had_token => None,
            Err(error) => return Err(error.into()),
        };
        state.probed = header.is_none().then(Instant::now);
        Ok(header)
    }

    async fn check_witness(&self, state: &mut State) -> Result<(), MarkerError> {
        let Some(witness) = state.witnesses.first() else { return Ok(()) };
        let is_lost = match self.remote.head(ObjectRef::current(witness.key.as_str())).await {
            // A delete marker is a later change, as a second active site makes.
            Err(error) if error.kind == ErrorKind::NotFound => !error.is_delete_marker,
            head => Source::of(self.deps.cluster, &head?).is_some_and(|sent| sent.revision < witness.revision),
        };
        if is_lost {
            tracing::warn!(
                target = self.id.1,
                key = witness.key.as_str(),
                "the replica has lost an object; comparing it"
            );
            self.propose(ConsumerChange::LostWitness).await?;
            self.marker.mismatches.fetch_add(1, Ordering::Relaxed);
            state.witnesses.clear();
            state.next_witness = None;
        }
        Ok(())
    }

    async fn record_witness(&self, state: &mut State) -> Result<(), WorkerError> {
        let Some(next) = state.next_witness.take() else { return Ok(()) };
        state.witnesses.retain(|witness| witness.key != next.key);
        state.witnesses.insert(0, next);
        state.witnesses.truncate(WITNESSES_MAX);
        self.propose(ConsumerChange::SetWitnesses(state.witnesses.clone())).await
    }

    /// Notes an object that the replica has. Unless it `is_new` there, it is used only for lack of another.
    pub(super) async fn offer_witness(&self, key: &ObjectKey, revision: VersionId, is_new: bool) {
        let mut state = self.marker.state.lock().await;
        if is_new || (state.witnesses.is_empty() && state.next_witness.is_none()) {
            state.next_witness = Some(Witness { key: key.clone(), revision });
        }
    }

    /// Must precede the deletion of a replica.
    pub(super) async fn retire_witness(&self, key: &ObjectKey) -> Result<(), WorkerError> {
        let mut state = self.marker.state.lock().await;
        state.next_witness.take_if(|witness| witness.key == *key);
        let Some(position) = state.witnesses.iter().position(|witness| witness.key == *key) else { return Ok(()) };
        state.witnesses.remove(position);
        self.propose(ConsumerChange::SetWitnesses(state.witnesses.clone())).await
    }
}

/// Replication continues without its marker, because the target may accept other keys, or the deletes that free its space.
fn is_refusal(error: &S3Error) -> bool {
    error.kind == ErrorKind::Permanent || error.status == 507
}
