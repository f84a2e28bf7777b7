//! Runs the handshake over a stream. The caller is responsible for the timeout.

use std::io;

use cairn_core::{Entropy, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{
    Authenticated, ConnectionKey, HANDSHAKE_BYTES, HandshakeError, HelloOutcome, Initiator, Local, Nonce, PROOF_BYTES,
    Responder,
};
use crate::class::Class;
use crate::handshake::WIRE_VERSION;
use crate::handshake::keyring::Keys;
use crate::network::BoxStream;

fn random_nonce(entropy: &dyn Entropy) -> Nonce {
    let mut nonce = Nonce::default();
    entropy.fill(&mut nonce);
    nonce
}

/// Reads one handshake message. If the stream ends before or within the message, the error is `HandshakeError::Closed`.
async fn read_message<const N: usize>(stream: &mut BoxStream) -> Result<[u8; N], HandshakeError> {
    let mut bytes = [0; N];
    match stream.read_exact(&mut bytes).await {
        Ok(_) => Ok(bytes),
        Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            Err(HandshakeError::Closed)
        }
        Err(error) => Err(HandshakeError::Io(error)),
    }
}

pub(crate) async fn initiate(
    stream: &mut BoxStream,
    key: &ConnectionKey,
    local: Local,
    expected: Option<NodeId>,
    class: Class,
    entropy: &dyn Entropy,
) -> Result<Authenticated, HandshakeError> {
    let initiator = Initiator::new(key, local, expected, class, WIRE_VERSION, random_nonce(entropy));
    stream.write_all(initiator.hello()).await?;
    stream.flush().await?;
    let response = read_message::<HANDSHAKE_BYTES>(stream).await?;
    let (session, proof) = initiator.on_response(key, &response)?;
    stream.write_all(&proof).await?;
    stream.flush().await?;
    Ok(session)
}

/// Runs the handshake as the responder. Only an authenticated peer receives a reason for a rejection.
pub(crate) async fn respond(
    stream: &mut BoxStream,
    keys: &Keys,
    local: Local,
    entropy: &dyn Entropy,
    full: impl FnOnce(NodeId, Class) -> bool,
) -> Result<Authenticated, HandshakeError> {
    let hello = read_message::<HANDSHAKE_BYTES>(stream).await?;
    let responder = match Responder::on_hello_with_keys(keys, local, random_nonce(entropy), &hello, full)? {
        HelloOutcome::Welcome(responder) => responder,
        HelloOutcome::Reject(bytes, error) => {
            stream.write_all(&bytes).await?;
            stream.shutdown().await?;
            return Err(error);
        }
    };
    stream.write_all(responder.welcome()).await?;
    stream.flush().await?;
    let proof = read_message::<PROOF_BYTES>(stream).await?;
    responder.on_proof(&proof)
}
