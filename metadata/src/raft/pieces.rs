//! Requests and serves the pieces in which runs are transferred.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_lsm::{RunId, RunPiece};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::node::Inner as Node;
use crate::peers::{PeerCall, PeerError};
use crate::wire::{Message, PAYLOAD_BYTES_MAX};

/// The timeout doubles with each attempt, so that a transfer also makes progress on a very slow link.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_secs(160);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PieceRequest {
    #[n(0)]
    pub to: u64,
    #[n(1)]
    pub run: RunId,
    #[n(2)]
    pub block: u32,
    #[n(3)]
    pub bytes: u32,
}

impl Message for PieceRequest {
    const WHAT: &'static str = "run piece request";
}

/// The header of a response. The piece itself follows as the message's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PieceResponse {
    /// Whether the sender has the run and the block.
    #[n(0)]
    pub found: bool,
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
    pub fn new(piece: &Bytes, next: Option<u32>) -> Self {
        Self { found: true, next, hash: (*blake3::hash(piece).as_bytes()).into() }
    }

    pub fn not_found() -> Self {
        Self { found: false, next: None, hash: [0; 32].into() }
    }

    /// Decodes and verifies the response to a request for the piece starting at `block`.
    pub fn decode(body: &Bytes, block: u32) -> Result<(Self, Bytes), PeerError> {
        let (response, piece) = Self::from_body_with(body).map_err(rejected)?;
        if response.found
            && (Self::new(&piece, response.next) != response || response.next.is_some_and(|next| next <= block))
        {
            return Err(PeerError::Rejected("the piece does not match its hash or position".into()));
        }
        Ok((response, piece))
    }
}

/// Fetches the piece of a run that starts at `block`. Returns `None` if the sender does not have it. Retries for as long as
/// the sender is unreachable, so the caller must bound the wait.
pub(super) async fn request_piece(
    node: &Node,
    (member, from): (u64, NodeId),
    run: RunId,
    block: u32,
) -> Result<Option<RunPiece>, PeerError> {
    let bytes = u32::try_from(node.config.piece_bytes).unwrap_or(u32::MAX);
    let request = PieceRequest { to: member, run, block, bytes };
    let mut timeout = TIMEOUT_MIN;
    loop {
        let call = node.config.peers.call(from, PeerCall::Run, request.to_body(), timeout);
        let timed_out = |_| Err(PeerError::Unreachable(format!("timed out after {timeout:?}")));
        let reply = tokio::time::timeout(timeout, call).await.unwrap_or_else(timed_out);
        match reply.and_then(|body| PieceResponse::decode(&body, block)) {
            Ok((response, bytes)) => return Ok(response.found.then_some(RunPiece { bytes, next: response.next })),
            Err(PeerError::Unreachable(reason)) => tracing::debug!(reason, %run, "cannot fetch a piece; retrying"),
            Err(error) => return Err(error),
        }
        timeout = (timeout * 2).min(TIMEOUT_MAX);
        tokio::time::sleep(RETRY_INTERVAL).await;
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

pub(super) fn rejected(error: impl std::fmt::Display) -> PeerError {
    PeerError::Rejected(error.to_string())
}
