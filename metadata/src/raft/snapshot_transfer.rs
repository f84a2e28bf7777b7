//! The receiving side of a snapshot transfer: one task fetches and installs the checkpoint that the leader offers.
//!
//! ```text
//! offer -> fetch the manifest -> fetch the missing runs, several at once -> sync, verify -> Raft installs
//! ```
//! A verified run is reused by every later offer that includes it, also after a restart, so an interruption loses only
//! the runs in flight. If the leader has purged its log past the checkpoint meanwhile, it offers a newer one, which costs
//! only the runs that have changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_lsm::{LsmError, RunId, RunReceiver, RunRef, RunSet};
use futures::StreamExt as _;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::format::CheckpointRecord;
use super::install::{SnapshotOffer, SnapshotOfferResponse};
use super::pieces::{rejected, request_piece};
use crate::checkpoint::RunStore;
use crate::node::Inner as Node;
use crate::peers::PeerError;
use crate::status::SnapshotProgress;
use crate::wire::Message;

/// A transfer is suspended when the leader has not repeated its offer for this long.
const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The snapshot transfers to and from this node.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// The latest offer to this node.
    incoming: Mutex<Option<Arc<Transfer>>>,
    offered: Notify,
    /// The progress of the members that are fetching this node's runs.
    outgoing: Mutex<BTreeMap<u64, SnapshotProgress>>,
}

#[derive(Debug)]
struct Transfer {
    offer: SnapshotOffer,
    checkpoint: CheckpointRecord,
    set: RunSet,
    cancel: CancellationToken,
    state: Mutex<TransferState>,
}

#[derive(Debug)]
struct TransferState {
    offered_at: Instant,
    progress: SnapshotProgress,
    outcome: Option<SnapshotOfferResponse>,
}

impl Transfers {
    /// The progress of the transfer to this node, if one is running.
    pub(crate) fn incoming(&self) -> Option<SnapshotProgress> {
        self.unfinished().map(|transfer| transfer.state.lock().progress)
    }

    pub(crate) fn outgoing(&self) -> MutexGuard<'_, BTreeMap<u64, SnapshotProgress>> {
        self.outgoing.lock()
    }

    fn unfinished(&self) -> Option<Arc<Transfer>> {
        self.incoming.lock().clone().filter(|transfer| transfer.state.lock().outcome.is_none())
    }

    /// Reports the progress or outcome of a known snapshot offer. A new offer starts a transfer, which replaces the current one.
    fn respond(&self, new: Transfer) -> SnapshotOfferResponse {
        let mut incoming = self.incoming.lock();
        match incoming.clone() {
            Some(current) if current.offer == new.offer => {
                let mut state = current.state.lock();
                state.offered_at = Instant::now();
                let Some(outcome) = state.outcome.clone() else {
                    return SnapshotOfferResponse::Fetching(state.progress);
                };
                *incoming = None;
                return outcome;
            }
            // Refuse an offer from an earlier term: a deposed leader must not interrupt the transfer from the current one.
            Some(current) if current.offer.vote.term > new.offer.vote.term => {
                return SnapshotOfferResponse::Failed("a leader of a later term has offered a snapshot".into());
            }
            Some(current) => current.cancel.cancel(),
            None => {}
        }
        *incoming = Some(Arc::new(new));
        self.offered.notify_one();
        SnapshotOfferResponse::Fetching(SnapshotProgress::default())
    }
}

/// Handles a snapshot offer: starts the transfer, or reports its progress or its outcome.
pub(crate) async fn handle_offer(node: &Arc<Node>, body: &Bytes) -> Result<Bytes, PeerError> {
    let offer = SnapshotOffer::from_body(body).map_err(rejected)?;
    node.raft.check_target(offer.to)?;
    let (checkpoint, set) = offer.decode().map_err(rejected)?;
    let named = checkpoint.applied.term_starts.iter().flatten().copied().chain(checkpoint.applied.last);
    node.raft.guard.check_leader(offer.vote.term, named).map_err(rejected)?;
    // If the local rows are already at the snapshot's index or later, fetch nothing, and let Raft produce the response.
    if set.index() <= node.applied.index() {
        return Ok(node.raft.install(&offer, &checkpoint).await?.to_body());
    }
    let state = TransferState { offered_at: Instant::now(), progress: SnapshotProgress::default(), outcome: None };
    let cancel = node.tasks.stopping().child_token();
    Ok(node.transfers.respond(Transfer { offer, checkpoint, set, cancel, state: Mutex::new(state) }).to_body())
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the leader no longer has run {0}")]
    Gone(RunId),
    #[error(transparent)]
    Rows(#[from] LsmError),
    #[error("the transfer was suspended")]
    Cancelled,
}

/// The task that receives snapshots. It works on one offer at a time, so that no two attempts write the same file, and
/// the files of a snapshot stay protected while Raft installs it.
pub(crate) struct SnapshotReceiver {
    pub(crate) node: Arc<Node>,
    pub(crate) store: Arc<RunStore>,
    pub(crate) runs: Arc<RunReceiver>,
}

impl SnapshotReceiver {
    pub(crate) async fn run(self) {
        let (stopping, mut applied) = (self.node.tasks.stopping(), self.node.applied.watch());
        loop {
            let expected = self.runs.expected_index();
            // Release the fetched runs once the rows reach the snapshot's index, whether through the snapshot or through another
            // leader's log.
            let reached = async { applied.wait_for(|applied| Some(*applied) >= expected).await.is_ok() };
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                true = reached, if expected.is_some() => self.release().await,
                () = self.node.transfers.offered.notified() => {
                    if let Some(transfer) = self.node.transfers.unfinished() {
                        let outcome = self.receive(&transfer).await;
                        transfer.state.lock().outcome = Some(outcome);
                    }
                }
            }
        }
    }

    /// Deletes the runs that the snapshot has replaced or did not need, and wakes the compactor to restore missing copies of the
    /// rest.
    async fn release(&self) {
        let (runs, directories) = (self.runs.clone(), self.node.run_locations.borrow().all());
        self.node.config.blocking.run(move || runs.release(&directories)).await;
        // This fails only if the node has failed. The next start then deletes the unused runs.
        if self.store.remove_unused().await.is_ok() {
            self.store.flushed.notify_one();
        }
    }

    async fn receive(&self, transfer: &Transfer) -> SnapshotOfferResponse {
        let fetched = tokio::select! {
            biased;
            fetched = self.fetch(transfer) => fetched,
            never = supervise(transfer) => match never {},
        };
        let installed = match fetched {
            Ok(()) => {
                let (stopping, install) =
                    (self.node.tasks.stopping(), self.node.raft.install(&transfer.offer, &transfer.checkpoint));
                let installed = stopping.run_until_cancelled(install).await;
                installed.map_or(Err(FetchError::Cancelled), |installed| Ok(installed?))
            }
            Err(error) => Err(error),
        };
        installed.unwrap_or_else(|error| {
            let index = transfer.set.index();
            match &error {
                FetchError::Cancelled => tracing::info!(%index, "suspended the transfer of a metadata snapshot"),
                _ => tracing::warn!(%error, %index, "cannot fetch the metadata snapshot from the leader"),
            }
            if let FetchError::Rows(error) = &error {
                self.store.deprioritize(error);
            }
            SnapshotOfferResponse::Failed(error.to_string())
        })
    }

    async fn fetch(&self, transfer: &Transfer) -> Result<(), FetchError> {
        let missing = self.list_missing(transfer).await?;
        // After an error, cancel the other fetches and wait for them. A dropped fetch's blocking call would continue, and could
        // rename the file of a later attempt.
        let failure = Mutex::new(None);
        let fetch = |name| {
            let failure = &failure;
            async move {
                match self.fetch_run(transfer, name, true).await {
                    Ok(()) => transfer.state.lock().progress.runs_done += 1,
                    Err(error) => {
                        failure.lock().get_or_insert(error);
                        transfer.cancel.cancel();
                    }
                }
            }
        };
        futures::stream::iter(missing).for_each_concurrent(self.node.config.runs_in_flight, fetch).await;
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Protects the runs of this offer, deletes the runs that only earlier offers needed, and returns the runs that are not yet
    /// verified.
    async fn list_missing(&self, transfer: &Transfer) -> Result<Vec<RunRef>, FetchError> {
        let (set, targets) = (transfer.set.clone(), self.store.target_directories());
        let directories = self.node.run_locations.borrow().all();
        let all = directories.clone();
        self.protect(move |runs| runs.expect(&set, &targets, &all)).await?;
        if let Some(manifest) = transfer.set.manifest() {
            self.fetch_run(transfer, *manifest, false).await?;
        }
        let set = transfer.set.clone();
        let list = move |runs: &RunReceiver| {
            Ok(runs.list(&set, &directories)?.into_iter().partition::<Vec<_>, _>(|name| runs.is_verified(name)))
        };
        let (present, missing) = self.protect(list).await?;
        self.store.remove_unused().await.map_err(|_| FetchError::Cancelled)?;
        let bytes = |names: &[RunRef]| names.iter().map(|name| name.file_bytes).sum::<u64>();
        let progress = SnapshotProgress {
            bytes_done: bytes(&present),
            bytes_total: bytes(&present) + bytes(&missing),
            runs_done: present.len() as u64,
            runs_total: (present.len() + missing.len()) as u64,
        };
        transfer.state.lock().progress = progress;
        log_progress(transfer, progress);
        Ok(missing)
    }

    /// Runs a call that protects run files from deletion. It holds the checkpoint lock, so that no cleanup which has already
    /// chosen to delete those files is still running.
    async fn protect<T: Send + 'static>(
        &self,
        call: impl FnOnce(&RunReceiver) -> Result<T, LsmError> + Send + 'static,
    ) -> Result<T, FetchError> {
        let _guard = self.store.lock_checkpoint().await.map_err(|_| FetchError::Cancelled)?;
        let runs = self.runs.clone();
        Ok(self.node.config.blocking.run(move || call(&runs)).await?)
    }

    /// Fetches a run unless it is on the drives already. Holds one piece in memory at a time.
    async fn fetch_run(&self, transfer: &Transfer, name: RunRef, counts: bool) -> Result<(), FetchError> {
        if transfer.cancel.is_cancelled() {
            return Err(FetchError::Cancelled);
        }
        let advance = |bytes: u64| transfer.state.lock().progress.bytes_done += if counts { bytes } else { 0 };
        let (blocking, runs, targets) = (self.node.config.blocking, self.runs.clone(), self.store.target_directories());
        let directories = self.node.run_locations.borrow().all();
        let begin = move || (!runs.has_run(&name, &directories)).then(|| runs.begin(&name, &targets));
        let Some(mut incoming) = blocking.run(begin).await.transpose()? else {
            advance(name.file_bytes);
            return Ok(());
        };
        let mut next = Some(0);
        while let Some(block) = next {
            let request = request_piece(&self.node, (transfer.offer.from, transfer.offer.node), name.id, block);
            let piece = transfer.cancel.run_until_cancelled(request).await.ok_or(FetchError::Cancelled)??;
            let piece = piece.ok_or(FetchError::Gone(name.id))?;
            let length = piece.bytes.len() as u64;
            next = piece.next;
            incoming = blocking.run(move || incoming.write(&piece.bytes).map(|()| incoming)).await?;
            advance(length);
        }
        let runs = self.runs.clone();
        Ok(blocking.run(move || runs.finish(incoming)).await?)
    }
}

/// Logs the progress of a transfer, and cancels it when the leader no longer offers it.
async fn supervise(transfer: &Transfer) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(LOG_INTERVAL).await;
        let state = transfer.state.lock();
        log_progress(transfer, state.progress);
        if state.offered_at.elapsed() >= OFFER_TIMEOUT {
            transfer.cancel.cancel();
        }
    }
}

fn log_progress(transfer: &Transfer, progress: SnapshotProgress) {
    let SnapshotProgress { bytes_done, bytes_total, runs_done, runs_total } = progress;
    let (index, leader) = (transfer.set.index(), transfer.offer.node);
    tracing::info!(%index, %leader, bytes_done, bytes_total, runs_done, runs_total, "receiving a metadata snapshot");
}
