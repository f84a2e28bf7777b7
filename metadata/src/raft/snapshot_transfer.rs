//! Snapshot transfer: fetches the runs that a leader offers, and serves pieces of this node's runs.
//!
//! ```text
//! offer -> fetch the manifest -> fetch the missing runs piece by piece into r copies -> sync, verify -> Raft installs
//! ```
//! Transfers are resumable: a failed attempt continues where it stopped, and a completed run is reused by any later
//! snapshot that includes it. The files are protected from deletion from the first piece until the checkpoint is
//! installed. Only a restart discards the progress.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_lsm::{IncomingRun, LsmError, RunId, RunReceiver, RunRef, RunSet};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::node::Inner as Node;
use crate::peers::{PeerCall, PeerError};
use crate::raft::{SnapshotOffer, SnapshotOfferResponse};
use crate::wire::{Message, PAYLOAD_BYTES_MAX};

const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

const PIECE_ATTEMPTS_MAX: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct PieceRequest {
    #[n(0)]
    to: u64,
    #[n(1)]
    run: RunId,
    #[n(2)]
    block: u32,
    #[n(3)]
    bytes: u32,
}

impl Message for PieceRequest {
    const WHAT: &'static str = "run piece request";
}

/// The payload is the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct PieceResponse {
    /// Whether the sender has the run and the block.
    #[n(0)]
    found: bool,
    /// The first block of the next piece, or `None` after the last.
    #[n(1)]
    next: Option<u32>,
    /// BLAKE3 of the piece. The run's own checksums can be verified only once its footer has arrived.
    #[n(2)]
    hash: ByteArray<32>,
}

impl Message for PieceResponse {
    const WHAT: &'static str = "run piece response";
}

impl PieceResponse {
    fn new(piece: &Bytes, next: Option<u32>) -> Self {
        Self { found: true, next, hash: (*blake3::hash(piece).as_bytes()).into() }
    }

    fn not_found() -> Self {
        Self { found: false, next: None, hash: [0; 32].into() }
    }

    /// Decodes and verifies the response to a request for the piece starting at `block`.
    fn decode(body: &Bytes, block: u32) -> Result<(Self, Bytes), PeerError> {
        let (response, piece) = Self::from_body_with(body).map_err(rejected)?;
        if response.found
            && (Self::new(&piece, response.next) != response || response.next.is_some_and(|next| next <= block))
        {
            return Err(PeerError::Rejected("the piece does not match its hash or position".into()));
        }
        Ok((response, piece))
    }
}

/// The state of the current or most recent incoming transfer.
#[derive(Debug, Default)]
pub(crate) struct SnapshotReceiver(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    fetch: Option<Fetch>,
    /// Progress saved between attempts.
    download: Option<Download>,
    /// The directories in order of preference. Empty before the first transfer.
    directories: Vec<PathBuf>,
}

#[derive(Debug)]
struct Fetch {
    set: RunSet,
    bytes: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    InProgress,
    /// All runs have been fetched and verified.
    Complete,
    Failed(String),
}

/// The data fetched so far.
#[derive(Debug)]
struct Download {
    receiving: Arc<RunReceiver>,
    directories: Vec<PathBuf>,
    complete: BTreeSet<RunId>,
    partial: Option<PartialRun>,
}

#[derive(Debug)]
struct PartialRun {
    name: RunRef,
    incoming: IncomingRun,
    /// The first block of the next piece.
    next: u32,
}

impl SnapshotReceiver {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes fetched so far or the reason for a failure, and `None` when the transfer is complete. Starts a
    /// transfer if none is running.
    fn progress(&self, node: &Arc<Node>, offer: &SnapshotOffer, set: &RunSet) -> Option<Result<u64, String>> {
        let mut state = self.state();
        match &state.fetch {
            // Run one transfer at a time: two might write the same files.
            Some(Fetch { bytes, stage: Stage::InProgress, .. }) => return Some(Ok(*bytes)),
            Some(Fetch { set: fetched, stage: Stage::Complete, .. }) if fetched == set => return None,
            Some(Fetch { set: fetched, stage: Stage::Failed(reason), .. }) if fetched == set => {
                let reason = reason.clone();
                state.fetch = None;
                return Some(Err(reason));
            }
            Some(_) | None => {}
        }
        state.fetch = Some(Fetch { set: set.clone(), bytes: 0, stage: Stage::InProgress });
        // Only the node's current drives have a reserve to write through. Those with space come first.
        let locations = node.run_locations.borrow().clone();
        state.directories.retain(|directory| locations.directories.contains(directory));
        let added: Vec<_> =
            locations.directories.into_iter().filter(|location| !state.directories.contains(location)).collect();
        state.directories.extend(added);
        let mut directories = state.directories.clone();
        directories.sort_by_cached_key(|directory| node.applied.space.is_directory_full(directory));
        directories.truncate(locations.copies);
        let before = state.download.take();
        drop(state);
        let download = Download::resume(node, directories, before);
        node.tasks.spawn(fetch_until_done(node.clone(), (offer.from, offer.node), set.clone(), download));
        Some(Ok(0))
    }

    /// Releases a completed transfer, which is now installed or obsolete.
    fn done(&self) {
        let mut state = self.state();
        if matches!(&state.fetch, Some(Fetch { stage: Stage::Complete, .. })) {
            state.fetch = None;
            state.download = None;
        }
    }

    /// Moves a failed directory to the end of the preference order.
    fn deprioritize(&self, error: &FetchError) {
        let path = match error {
            FetchError::Rows(LsmError::Write { path, .. }) => path,
            FetchError::Rows(LsmError::ReadBack(bad)) => &bad.path,
            _ => return,
        };
        let mut state = self.state();
        let failed = |directory: &PathBuf| path.starts_with(directory);
        let (last, mut first): (Vec<_>, Vec<_>) = state.directories.drain(..).partition(failed);
        first.extend(last);
        state.directories = first;
    }
}

impl Download {
    /// Reuses whatever an earlier attempt fetched into the same directories.
    fn resume(node: &Node, directories: Vec<PathBuf>, before: Option<Self>) -> Self {
        match before {
            Some(before) if before.directories == directories => before,
            before => {
                let receiving = before.map_or_else(|| Arc::new(node.rows.receiver()), |before| before.receiving);
                Self { receiving, directories, complete: BTreeSet::new(), partial: None }
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the leader no longer has run {0}")]
    Gone(RunId),
    #[error(transparent)]
    Rows(#[from] LsmError),
}

/// Handles a snapshot offer: starts the transfer, reports its progress, or installs the snapshot.
pub(crate) async fn handle_offer(node: &Arc<Node>, body: &Bytes) -> Result<Bytes, PeerError> {
    let offer = SnapshotOffer::from_body(body).map_err(rejected)?;
    node.raft.check_target(offer.to)?;
    let (checkpoint, set) = offer.decode().map_err(rejected)?;
    // A snapshot that is not ahead of the local rows needs no transfer. Raft responds to it.
    if set.index() > node.rows.applied() {
        match node.snapshot_receiver.progress(node, &offer, &set) {
            Some(Ok(bytes)) => return Ok(SnapshotOfferResponse::Fetching(bytes).to_body()),
            Some(Err(reason)) => return Ok(SnapshotOfferResponse::Failed(reason).to_body()),
            None => {}
        }
    }
    let reply = node.raft.install(&offer, &checkpoint).await?;
    node.snapshot_receiver.done();
    Ok(reply.to_body())
}

async fn fetch_until_done(node: Arc<Node>, from: (u64, NodeId), set: RunSet, mut download: Download) {
    let stopping = node.tasks.stopping();
    let stage = tokio::select! {
        biased;
        () = stopping.cancelled() => return,
        fetched = fetch(&node, from, &set, &mut download) => match fetched {
            Ok(()) => Stage::Complete,
            Err(error) => {
                tracing::warn!(%error, index = %set.index(), "cannot fetch the metadata snapshot from the leader");
                node.snapshot_receiver.deprioritize(&error);
                Stage::Failed(error.to_string())
            }
        },
    };
    let mut state = node.snapshot_receiver.state();
    state.download = Some(download);
    if let Some(fetch) = &mut state.fetch {
        fetch.stage = stage;
    }
}

async fn fetch(node: &Arc<Node>, from: (u64, NodeId), set: &RunSet, download: &mut Download) -> Result<(), FetchError> {
    if let Some(manifest) = set.manifest() {
        download.receiving.protect(manifest);
        fetch_if_missing(node, from, *manifest, download).await?;
    }
    let (receiving, set, directories) =
        (download.receiving.clone(), set.clone(), node.run_locations.borrow().directories.clone());
    let names = node.config.blocking.run(move || receiving.list(&set, &directories)).await?;
    // The files of other runs are no longer protected.
    download.complete = names.iter().map(|name| name.id).filter(|id| download.complete.contains(id)).collect();
    download.partial.take_if(|partial| !names.contains(&partial.name));
    for name in names {
        fetch_if_missing(node, from, name, download).await?;
    }
    Ok(())
}

async fn fetch_if_missing(
    node: &Arc<Node>,
    from: (u64, NodeId),
    name: RunRef,
    download: &mut Download,
) -> Result<(), FetchError> {
    if download.complete.contains(&name.id) {
        return Ok(());
    }
    if let Some(partial) = download.partial.take_if(|partial| partial.name == name) {
        return fetch_run(node, from, partial, download).await;
    }
    let (receiving, directories) = (download.receiving.clone(), download.directories.clone());
    let begin = move || (!receiving.has_run(&name, &directories)).then(|| receiving.begin(&name, &directories));
    match node.config.blocking.run(begin).await.transpose()? {
        Some(incoming) => fetch_run(node, from, PartialRun { name, incoming, next: 0 }, download).await,
        None => {
            download.complete.insert(name.id);
            Ok(())
        }
    }
}

/// Fetches the rest of a run. If a piece cannot be fetched, the progress is saved.
async fn fetch_run(
    node: &Arc<Node>,
    (member, from): (u64, NodeId),
    partial: PartialRun,
    download: &mut Download,
) -> Result<(), FetchError> {
    let PartialRun { name, mut incoming, next } = partial;
    let mut next = Some(next);
    let bytes = u32::try_from(node.config.piece_bytes).unwrap_or(u32::MAX);
    while let Some(block) = next {
        let request = PieceRequest { to: member, run: name.id, block, bytes };
        let (response, piece) = match request_piece(node, from, request).await {
            Ok(response) => response,
            Err(error) => {
                download.partial = Some(PartialRun { name, incoming, next: block });
                return Err(error.into());
            }
        };
        if !response.found {
            return Err(FetchError::Gone(name.id));
        }
        next = response.next;
        let length = piece.len() as u64;
        let write = move || {
            let written = incoming.write(&piece);
            (incoming, written)
        };
        let written;
        (incoming, written) = node.config.blocking.run(write).await;
        written?;
        if let Some(fetch) = &mut node.snapshot_receiver.state().fetch {
            fetch.bytes += length;
        }
    }
    node.config.blocking.run(move || incoming.finish()).await?;
    download.complete.insert(name.id);
    tracing::debug!(run = %name.id, bytes = name.file_bytes, "fetched a run");
    Ok(())
}

async fn request_piece(
    node: &Arc<Node>,
    from: NodeId,
    request: PieceRequest,
) -> Result<(PieceResponse, Bytes), PeerError> {
    let mut attempt = 1;
    loop {
        let call = node.config.peers.call(from, PeerCall::Run, request.to_body(), PIECE_TIMEOUT);
        let timed_out = || PeerError::Unreachable(format!("timed out after {PIECE_TIMEOUT:?}"));
        let reply = tokio::time::timeout(PIECE_TIMEOUT, call).await.unwrap_or_else(|_| Err(timed_out()));
        match reply.and_then(|body| PieceResponse::decode(&body, request.block)) {
            Ok(response) => return Ok(response),
            Err(PeerError::Unreachable(reason)) if attempt < PIECE_ATTEMPTS_MAX => {
                tracing::debug!(reason, attempt, "cannot fetch a piece of a run; retrying");
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

pub(crate) async fn handle_piece_request(node: &Arc<Node>, body: &Bytes) -> Result<Bytes, PeerError> {
    let request = PieceRequest::from_body(body).map_err(rejected)?;
    node.raft.check_target(request.to)?;
    let rows = node.rows.clone();
    let bytes_max = (request.bytes as usize).min(PAYLOAD_BYTES_MAX);
    let piece = move || rows.read_piece(request.run, request.block, bytes_max);
    match node.config.blocking.run(piece).await {
        Ok(Some(piece)) => Ok(PieceResponse::new(&piece.bytes, piece.next).to_body_with(&[piece.bytes])),
        Ok(None) => Ok(PieceResponse::not_found().to_body()),
        Err(error) => {
            tracing::error!(%error, run = %request.run, "cannot read a run for snapshot transfer");
            Err(rejected(error))
        }
    }
}

fn rejected(error: impl std::fmt::Display) -> PeerError {
    PeerError::Rejected(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piece_messages_round_trip_and_detect_corruption() {
        let request = PieceRequest { to: 7, run: RunId(9), block: 3, bytes: 512 };
        assert_eq!(PieceRequest::from_body(&request.to_body()).unwrap(), request);
        let piece = Bytes::from_static(b"blocks");
        for next in [None, Some(4)] {
            let body = PieceResponse::new(&piece, next).to_body_with(std::slice::from_ref(&piece));
            assert_eq!(PieceResponse::decode(&body, 3).unwrap(), (PieceResponse::new(&piece, next), piece.clone()));
            let mut changed = body.to_vec();
            *changed.last_mut().unwrap() ^= 1;
            assert!(PieceResponse::decode(&changed.into(), 3).is_err());
            assert!(PieceResponse::decode(&body.slice(..body.len() - 1), 3).is_err());
        }
        let looping = PieceResponse::new(&piece, Some(3)).to_body_with(&[piece]);
        assert!(PieceResponse::decode(&looping, 3).is_err(), "the next block must advance");
        assert!(!PieceResponse::decode(&PieceResponse::not_found().to_body(), 3).unwrap().0.found);
    }
}
