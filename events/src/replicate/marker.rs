//! Checks and renews the replica marker, which reveals a rollback of either site and the writes of a clone (ADR 0102).
//!
//! ```text
//! check    HEAD the marker -> an unexpected token starts a comparison
//! renew    check -> commit a new token -> PUT it with If-Match -> commit that the target has it
//! ```
//! The marker is renewed before a write, so that a copy of this cluster cannot write unnoticed. It is renewed again before the
//! write is reported, so that a replica with the current token has everything that was reported.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_metadata::query;
use cairn_state_machine::Row;
use cairn_state_machine::batch::RELEASE_0_2_VERSION;
use cairn_state_machine::operation::ConsumerChange;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::consumer::ComparisonCause;
use cairn_state_machine::rows::replica_marker::{MARKER_PREFIX, MarkerToken};
use http::Method;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Worker;
use super::error::AttemptError;
use crate::error::WorkerError;
use crate::s3::{ErrorKind, ObjectHead, ObjectRef, RemoteBucket, S3Error};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An idle worker reports an error after this many failed checks in a row, so that a restart of the target raises no warning.
const FAILED_CHECKS_MAX: u32 = 3;

/// How long after a renewal a write may begin.
const WRITE_WINDOW: Duration = Duration::from_secs(2);

/// How long a comparison waits for the writes that a foreign token has announced.
pub(super) const FOREIGN_WRITES_DELAY: Duration = Duration::from_secs(3);

/// The condition of a renewal fails if a response was lost, or another worker was faster.
const RENEWAL_ATTEMPTS_MAX: u32 = 4;

/// The token is in the metadata, which stays readable in an archive class. The body has it too, so that the ETag changes.
const TOKEN_HEADER: &str = "x-amz-meta-cairn-token";

pub(super) struct Marker {
    /// Has no bandwidth limit, so that a renewal does not wait behind uploads.
    remote: RemoteBucket,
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
    /// The target has refused to delete an old version of the marker.
    keeps_versions: bool,
}

impl Marker {
    pub(super) fn new(remote: RemoteBucket) -> Self {
        Self { remote, state: Mutex::default(), mismatches: AtomicU64::new(0) }
    }

    /// How many unexpected tokens this worker has recorded.
    pub(super) fn mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum MarkerError {
    #[error("cannot reach the replica marker: {0}")]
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
        let cluster = ClusterRow::get(&self.deps.client.read_stale(), &()).map_err(WorkerError::from)?;
        if cluster.is_none_or(|cluster| cluster.machine_version < RELEASE_0_2_VERSION) {
            return Ok(());
        }
        let key = format!("{MARKER_PREFIX}{}-{}", self.deps.cluster, self.id.1);
        let mut attempts = 1;
        let refusal = loop {
            match Box::pin(self.try_update_marker(&key, state)).await {
                Ok(()) => break None,
                Err(MarkerError::Target(error)) if is_refusal(&error) => {
                    state.renewed = Some(Instant::now());
                    break Some(format!(
                        "a rollback would go unnoticed until the target accepts the key {key}: {error}"
                    ));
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
        let head = match self.marker.remote.head(ObjectRef::current(key)).await {
            Err(error) if error.kind == ErrorKind::NotFound => None,
            result => Some(result?),
        };
        let found = head.as_ref().and_then(|head| MarkerToken::parse(head.headers.get(TOKEN_HEADER)?.to_str().ok()?));
        let pending = self.record_token(found).await?;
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
        self.put_marker(key, token, head.as_ref()).await?;
        self.propose(ConsumerChange::FoundMarker { token: Some(token), is_explained: false }).await?;
        // The null version has been replaced by the new marker.
        if let Some(version) = head.and_then(|head| head.version).filter(|it| it != "null" && !state.keeps_versions) {
            let request = self.marker.remote.object_request(Method::DELETE, key).query("versionId", version);
            if let Err(error) = self.marker.remote.client().send(request).await {
                tracing::info!(%error, key, "cannot delete an old version of the replica marker");
                state.keeps_versions = error.kind == ErrorKind::Permanent;
            }
        }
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

    async fn put_marker(&self, key: &str, token: MarkerToken, old: Option<&ObjectHead>) -> Result<(), S3Error> {
        let header = (TOKEN_HEADER.to_owned(), token.to_string());
        let condition = match old {
            Some(old) => ("if-match".to_owned(), format!("\"{}\"", old.etag)),
            None => ("if-none-match".to_owned(), "*".to_owned()),
        };
        let put = |headers| self.marker.remote.put(key, headers, token.to_string().into());
        match put(vec![header.clone(), condition]).await {
            Err(error) if error.status == 501 => put(vec![header]).await,
            result => result,
        }
    }
}

/// Replication continues without its marker, because the target may accept other keys, or the deletes that free its space.
fn is_refusal(error: &S3Error) -> bool {
    error.kind == ErrorKind::Permanent || error.status == 507 || error.code.ends_with("QuotaExceeded")
}
