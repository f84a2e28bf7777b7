//! Snapshot transfer: fetches the runs that a leader offers, and serves pieces of this node's runs.
//!
//! ```text
//! offer -> find the missing runs -> fetch piece by piece into r copies -> sync, verify -> Raft installs the checkpoint
//! ```
//! Transfers are resumable: a failed attempt continues where it stopped, and a completed run is reused by any later
//! snapshot that includes it. The files are protected from deletion from the first piece until the checkpoint is
//! installed. Only a restart discards the progress.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_lsm::{Incoming, Receiving, RowsError, RunId, RunRef, RunSet};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::node::Inner as Node;
use crate::peers::{PeerCall, PeerError};
use crate::raft::{Offer, OfferReply};
use crate::wire::{Message, PAYLOAD_BYTES_MAX};

/// Timeout for fetching one piece.
const PIECE_DEADLINE: Duration = Duration::from_secs(10);

/// Maximum number of attempts per piece.
const PIECE_ATTEMPTS: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct PieceQuestion {
    /// The target member.
    #[n(0)]
    to: u64,
    #[n(1)]
    run: RunId,
    /// The first block of the piece.
    #[n(2)]
    block: u32,
    /// The approximate size of the piece.
    #[n(3)]
    bytes: u32,
}

impl Message for PieceQuestion {
    const WHAT: &'static str = "run piece request";
}

/// The payload is the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct PieceAnswer {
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

impl Message for PieceAnswer {
    const WHAT: &'static str = "run piece response";
}

impl PieceAnswer {
    fn of(piece: &Bytes, next: Option<u32>) -> Self {
        Self { found: true, next, hash: (*blake3::hash(piece).as_bytes()).into() }
    }

    fn none() -> Self {
        Self { found: false, next: None, hash: [0; 32].into() }
    }

    /// Decodes and verifies the response to a request for the piece starting at `block`.
    fn read(body: &Bytes, block: u32) -> Result<(Self, Bytes), PeerError> {
        let (answer, piece) = Self::from_body_with(body).map_err(refused)?;
        if answer.found && (Self::of(&piece, answer.next) != answer || answer.next.is_some_and(|next| next <= block)) {
            return Err(PeerError::Refused("the piece does not match its hash or position".into()));
        }
        Ok((answer, piece))
    }
}

/// The state of the current or most recent incoming transfer.
#[derive(Debug, Default)]
pub(crate) struct Receiver(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    fetch: Option<Fetch>,
    /// Progress saved between attempts.
    haul: Option<Haul>,
    /// The directories in order of preference. Empty before the first transfer.
    directories: Vec<PathBuf>,
}

/// The transfer of one snapshot.
#[derive(Debug)]
struct Fetch {
    set: RunSet,
    bytes: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    UnderWay,
    /// All runs have been fetched and verified.
    Here,
    Failed(String),
}

/// The data fetched so far.
#[derive(Debug)]
struct Haul {
    receiving: Arc<Receiving>,
    directories: Vec<PathBuf>,
    /// Runs that are complete.
    whole: Vec<RunId>,
    /// The run whose transfer was interrupted.
    partial: Option<Partial>,
}

/// A partially fetched run.
#[derive(Debug)]
struct Partial {
    name: RunRef,
    incoming: Incoming,
    /// The first block of the next piece.
    next: u32,
}

impl Receiver {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes fetched so far or the reason for a failure, and `None` when the transfer is complete. Starts a
    /// transfer if none is running.
    fn progress(&self, node: &Arc<Node>, offer: &Offer, set: &RunSet) -> Option<Result<u64, String>> {
        let mut state = self.state();
        match &state.fetch {
            // Run one transfer at a time: two might write the same files.
            Some(Fetch { bytes, stage: Stage::UnderWay, .. }) => return Some(Ok(*bytes)),
            Some(Fetch { set: fetched, stage: Stage::Here, .. }) if fetched == set => return None,
            Some(Fetch { set: fetched, stage: Stage::Failed(reason), .. }) if fetched == set => {
                let reason = reason.clone();
                state.fetch = None;
                return Some(Err(reason));
            }
            Some(_) | None => {}
        }
        state.fetch = Some(Fetch { set: set.clone(), bytes: 0, stage: Stage::UnderWay });
        // Only the node's current drives have a reserve to write through. Those with space come first.
        let places = node.run_places.borrow().clone();
        state.directories.retain(|directory| places.directories.contains(directory));
        let added: Vec<_> = places.directories.into_iter().filter(|place| !state.directories.contains(place)).collect();
        state.directories.extend(added);
        let mut directories = state.directories.clone();
        directories.sort_by_cached_key(|directory| node.applied.space.is_crowded(directory));
        directories.truncate(places.copies);
        let before = state.haul.take();
        drop(state);
        let haul = Haul::go_on(node, set, directories, before);
        node.tasks.spawn(fetch_until_done(node.clone(), (offer.from, offer.node), set.clone(), haul));
        Some(Ok(0))
    }

    /// Releases a completed transfer, which is now installed or obsolete.
    fn done(&self) {
        let mut state = self.state();
        if matches!(&state.fetch, Some(Fetch { stage: Stage::Here, .. })) {
            state.fetch = None;
            state.haul = None;
        }
    }

    /// Moves a failed directory to the end of the preference order.
    fn pass_over(&self, error: &FetchError) {
        let path = match error {
            FetchError::Rows(RowsError::Write { path, .. }) => path,
            FetchError::Rows(RowsError::ReadBack(bad)) => &bad.path,
            _ => return,
        };
        let mut state = self.state();
        let failed = |directory: &PathBuf| path.starts_with(directory);
        let (last, mut first): (Vec<_>, Vec<_>) = state.directories.drain(..).partition(failed);
        first.extend(last);
        state.directories = first;
    }
}

impl Haul {
    /// Reuses whatever an earlier attempt fetched that this snapshot needs.
    fn go_on(node: &Node, set: &RunSet, directories: Vec<PathBuf>, before: Option<Self>) -> Self {
        let (receiving, mut whole, mut partial) = (None, Vec::new(), None);
        let receiving = match before {
            None => receiving,
            Some(before) => {
                if before.directories == directories {
                    whole = before.whole;
                    partial = before.partial.filter(|partial| set.runs().contains(&partial.name));
                }
                whole.retain(|id| set.names(*id));
                // This is the only reference, because the earlier attempt has ended.
                Arc::into_inner(before.receiving)
            }
        };
        let receiving = Arc::new(node.rows.receive(set.runs(), receiving));
        Self { receiving, directories, whole, partial }
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the leader no longer has run {0}")]
    Gone(RunId),
    #[error(transparent)]
    Rows(#[from] RowsError),
}

/// Handles a snapshot offer: starts the transfer, reports its progress, or installs the snapshot.
pub(crate) async fn answer_offer(node: &Arc<Node>, body: &Bytes) -> Result<Bytes, PeerError> {
    let offer = Offer::from_body(body).map_err(refused)?;
    node.raft.check_meant(offer.to)?;
    let (mark, set) = offer.read().map_err(refused)?;
    // A snapshot that is not ahead of the local rows needs no transfer. Raft responds to it.
    if set.index() > node.rows.applied() {
        match node.receiver.progress(node, &offer, &set) {
            Some(Ok(bytes)) => return Ok(OfferReply::Fetching(bytes).to_body()),
            Some(Err(reason)) => return Ok(OfferReply::Failed(reason).to_body()),
            None => {}
        }
    }
    let reply = node.raft.install(&offer, &mark).await?;
    node.receiver.done();
    Ok(reply.to_body())
}

async fn fetch_until_done(node: Arc<Node>, from: (u64, NodeId), set: RunSet, mut haul: Haul) {
    let stopping = node.tasks.stopping();
    let stage = tokio::select! {
        biased;
        () = stopping.cancelled() => return,
        fetched = fetch(&node, from, &set, &mut haul) => match fetched {
            Ok(()) => Stage::Here,
            Err(error) => {
                tracing::warn!(%error, index = %set.index(), "cannot fetch the metadata snapshot from the leader");
                node.receiver.pass_over(&error);
                Stage::Failed(error.to_string())
            }
        },
    };
    let mut state = node.receiver.state();
    state.haul = Some(haul);
    if let Some(fetch) = &mut state.fetch {
        fetch.stage = stage;
    }
}

async fn fetch(node: &Arc<Node>, from: (u64, NodeId), set: &RunSet, haul: &mut Haul) -> Result<(), FetchError> {
    for name in set.runs() {
        if haul.whole.contains(&name.id) {
            continue;
        }
        let partial = haul.partial.take_if(|partial| partial.name == *name);
        let (receiving, name, directories) = (haul.receiving.clone(), *name, haul.directories.clone());
        let partial = match partial {
            Some(partial) => partial,
            None => {
                let begin = move || {
                    if receiving.is_here(&name, &directories) {
                        Ok(None)
                    } else {
                        receiving.begin(&name, &directories).map(Some)
                    }
                };
                match node.config.work.run(begin).await? {
                    Some(incoming) => Partial { name, incoming, next: 0 },
                    None => {
                        haul.whole.push(name.id);
                        continue;
                    }
                }
            }
        };
        fetch_run(node, from, partial, haul).await?;
    }
    Ok(())
}

/// Fetches the rest of a run. If a piece cannot be fetched, the progress is saved.
async fn fetch_run(
    node: &Arc<Node>,
    (member, from): (u64, NodeId),
    partial: Partial,
    haul: &mut Haul,
) -> Result<(), FetchError> {
    let Partial { name, mut incoming, next } = partial;
    let mut next = Some(next);
    let bytes = u32::try_from(node.config.piece_bytes).unwrap_or(u32::MAX);
    while let Some(block) = next {
        let question = PieceQuestion { to: member, run: name.id, block, bytes };
        let (answer, piece) = match ask(node, from, question).await {
            Ok(answer) => answer,
            Err(error) => {
                haul.partial = Some(Partial { name, incoming, next: block });
                return Err(error.into());
            }
        };
        if !answer.found {
            return Err(FetchError::Gone(name.id));
        }
        next = answer.next;
        let length = piece.len() as u64;
        let write = move || {
            let written = incoming.write(&piece);
            (incoming, written)
        };
        let written;
        (incoming, written) = node.config.work.run(write).await;
        written?;
        if let Some(fetch) = &mut node.receiver.state().fetch {
            fetch.bytes += length;
        }
    }
    node.config.work.run(move || incoming.finish()).await?;
    haul.whole.push(name.id);
    tracing::debug!(run = %name.id, bytes = name.file_bytes, "fetched a run");
    Ok(())
}

async fn ask(node: &Arc<Node>, from: NodeId, question: PieceQuestion) -> Result<(PieceAnswer, Bytes), PeerError> {
    let mut attempt = 1;
    loop {
        let call = node.config.peers.call(from, PeerCall::Run, question.to_body(), PIECE_DEADLINE);
        let late = || PeerError::Unreachable(format!("timed out after {PIECE_DEADLINE:?}"));
        let reply = tokio::time::timeout(PIECE_DEADLINE, call).await.unwrap_or_else(|_| Err(late()));
        match reply.and_then(|body| PieceAnswer::read(&body, question.block)) {
            Ok(answer) => return Ok(answer),
            Err(PeerError::Unreachable(reason)) if attempt < PIECE_ATTEMPTS => {
                tracing::debug!(reason, attempt, "cannot fetch a piece of a run; retrying");
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Serves a piece of a run.
pub(crate) async fn answer_piece(node: &Arc<Node>, body: &Bytes) -> Result<Bytes, PeerError> {
    let question = PieceQuestion::from_body(body).map_err(refused)?;
    node.raft.check_meant(question.to)?;
    let rows = node.rows.clone();
    let bytes_max = (question.bytes as usize).min(PAYLOAD_BYTES_MAX);
    let piece = move || rows.piece(question.run, question.block, bytes_max);
    match node.config.work.run(piece).await {
        Ok(Some(piece)) => Ok(PieceAnswer::of(&piece.bytes, piece.next).to_body_with(&[piece.bytes])),
        Ok(None) => Ok(PieceAnswer::none().to_body()),
        Err(error) => {
            tracing::error!(%error, run = %question.run, "cannot read a run for snapshot transfer");
            Err(refused(error))
        }
    }
}

fn refused(error: impl std::fmt::Display) -> PeerError {
    PeerError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piece_messages_round_trip_and_detect_corruption() {
        let question = PieceQuestion { to: 7, run: RunId(9), block: 3, bytes: 512 };
        assert_eq!(PieceQuestion::from_body(&question.to_body()).unwrap(), question);
        let piece = Bytes::from_static(b"blocks");
        for next in [None, Some(4)] {
            let body = PieceAnswer::of(&piece, next).to_body_with(std::slice::from_ref(&piece));
            assert_eq!(PieceAnswer::read(&body, 3).unwrap(), (PieceAnswer::of(&piece, next), piece.clone()));
            let mut changed = body.to_vec();
            *changed.last_mut().unwrap() ^= 1;
            assert!(PieceAnswer::read(&changed.into(), 3).is_err());
            assert!(PieceAnswer::read(&body.slice(..body.len() - 1), 3).is_err());
        }
        let circle = PieceAnswer::of(&piece, Some(3)).to_body_with(&[piece]);
        assert!(PieceAnswer::read(&circle, 3).is_err(), "the next block must advance");
        assert!(!PieceAnswer::read(&PieceAnswer::none().to_body(), 3).unwrap().0.found);
    }
}
