//! The handshake, in which two nodes prove to each other that they know the cluster secret. This module does no I/O;
//! `handshake/exchange.rs` drives it over a stream. See `docs/formats/wire.md` for the layout.
//!
//! ```text
//! initiator                                responder
//!   hello: version, class, ids, nonce  ->    invalid MAC: close silently
//!                                      <-  welcome: version, id, nonce; or rejection: reason
//!   proof                              ->    invalid: close
//!   requests                           <->   responses, with keys derived from both nonces and both ids
//! ```
//!
//! The hello is authenticated with the cluster key, so an unauthenticated peer never receives a byte. A replayed hello
//! does receive a welcome, but the attacker cannot produce the proof, whose key depends on the responder's new nonce.
//! Replay protection therefore needs neither a clock nor a nonce cache.
//!
//! Both messages carry the sender's recovery generation, and nodes of different generations refuse each other (`docs/design/backup.md#recovery`). A
//! process that belongs to no generation, such as `cairn secret renew`, can connect to all of them.

mod exchange;
pub mod keyring;

use blake3::Hasher;
use cairn_core::{ClusterId, NodeId};
use zeroize::{Zeroize, ZeroizeOnDrop};

pub(crate) use exchange::{initiate, respond};
pub use keyring::{HandshakeKey, Keyring};

use crate::class::Class;
use crate::mac::Keys as SessionKeys;

pub const WIRE_VERSION: u16 = 2;

/// The length of a handshake message. It is fixed for all versions, so that a node can authenticate a hello of a newer
/// version and reply with the version it supports.
pub const HANDSHAKE_BYTES: usize = 96;

pub const PROOF_BYTES: usize = 32;

const MAGIC: [u8; 8] = *b"CairnNet";
const TAG_OFFSET: usize = 64;
const GENERATION_OFFSET: usize = 56;
const NONCE_BYTES: usize = 24;

const NO_GENERATION: u64 = u64::MAX;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REJECTION: u8 = 3;

/// A random value chosen by one side for one connection.
pub type Nonce = [u8; NONCE_BYTES];

/// The key that authenticates connections, derived from the cluster secret and the cluster id. Zeroized on drop.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct ConnectionKey {
    root: [u8; 32],
    handshake_key: HandshakeKey,
}

impl ConnectionKey {
    /// The cluster id keeps two clusters apart even if they were given the same secret.
    pub fn derive(secret: &[u8; 32], cluster: ClusterId) -> Self {
        let mut material = [0; 48];
        material[..32].copy_from_slice(secret);
        material[32..].copy_from_slice(&cluster.to_bytes());
        let root = blake3::derive_key("cairn 2026 node connections v1", &material);
        material.zeroize();
        let handshake_key = HandshakeKey(blake3::derive_key("cairn 2026 node handshake v1", &root));
        Self { root, handshake_key }
    }

    /// The part of the key that is retained after rotation, to recognize peers that still use it.
    pub fn handshake_key(&self) -> &HandshakeKey {
        &self.handshake_key
    }

    /// Derives the keys of one connection from the secret and both handshake messages.
    fn session_keys(&self, hello: &[u8; HANDSHAKE_BYTES], welcome: &[u8; HANDSHAKE_BYTES]) -> SessionKeys {
        let mut session_keys = Hasher::new_keyed(&self.root);
        session_keys.update(hello).update(welcome);
        SessionKeys::derive(session_keys.finalize().as_bytes())
    }
}

cairn_core::opaque_debug!(ConnectionKey);

/// Why an authenticated peer rejected a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRejection {
    #[error(
        "it uses inter-node protocol version {responder} and the caller uses version {initiator}; upgrade the \
         older node"
    )]
    Version { responder: u16, initiator: u16 },
    /// The caller should look up the node's address again.
    #[error("the caller expected a different node at this address, which now belongs to node {0}")]
    WrongNode(NodeId),
    #[error("too many connections from this node")]
    TooManyConnections,
    #[error(
        "the cluster has changed its secret and this one is no longer valid; get a new token with `cairn \
         node token`"
    )]
    RetiredSecret,
    #[error(
        "the cluster was recovered: the node is in generation {responder}, and the caller in generation {initiator}"
    )]
    Generation { responder: u64, initiator: u64 },
}

impl HandshakeRejection {
    fn of_generations(responder: Option<u64>, initiator: Option<u64>) -> Option<Self> {
        let (responder, initiator) = responder.zip(initiator)?;
        (responder != initiator).then_some(Self::Generation { responder, initiator })
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Local {
    pub node: NodeId,
    pub generation: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error(
        "the peer closed the connection during the handshake: it is not a node of this cluster, has another \
         secret, or requires TLS"
    )]
    Closed,
    /// The message is invalid or fails authentication. No reply was sent.
    #[error("{0}")]
    Unauthenticated(&'static str),
    #[error("node {from} rejected the connection: {rejection}")]
    Rejected { from: NodeId, rejection: HandshakeRejection },
    /// The address is this node's own, or an attacker reflected this node's hello.
    #[error("this node connected to itself")]
    SelfConnection,
    #[error("the connection timed out")]
    TimedOut,
    #[error("connection failed: {0}")]
    Io(#[from] std::io::Error),
}

#[derive(Debug)]
pub(crate) struct Authenticated {
    pub peer: NodeId,
    pub class: Class,
    pub keys: SessionKeys,
    pub handshake_key: HandshakeKey,
}

/// The fields of a handshake message, not yet validated.
#[derive(Debug, Clone, Copy)]
struct Fields {
    version: u16,
    kind: u8,
    detail: u8,
    sender: NodeId,
    /// `ANY_NODE` if the initiator accepts any node of the cluster.
    receiver: NodeId,
    nonce: Nonce,
    generation: Option<u64>,
}

impl Fields {
    /// Encodes the message, with a MAC over `before` and the fields. `before` is empty for a hello, and is the hello for its
    /// response.
    fn encode(&self, key: &HandshakeKey, before: &[u8]) -> [u8; HANDSHAKE_BYTES] {
        let mut bytes = [0; HANDSHAKE_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&self.version.to_be_bytes());
        bytes[10] = self.kind;
        bytes[11] = self.detail;
        bytes[16..24].copy_from_slice(&self.sender.to_bytes());
        bytes[24..32].copy_from_slice(&self.receiver.to_bytes());
        bytes[32..GENERATION_OFFSET].copy_from_slice(&self.nonce);
        bytes[GENERATION_OFFSET..TAG_OFFSET].copy_from_slice(&self.generation.unwrap_or(NO_GENERATION).to_be_bytes());
        let tag = tag(key, before, &bytes);
        bytes[TAG_OFFSET..].copy_from_slice(tag.as_bytes());
        bytes
    }

    /// Decodes a message, checking only its magic number and MAC. The reserved bytes are not checked, because later versions may
    /// use them.
    fn decode(key: &HandshakeKey, before: &[u8], bytes: &[u8; HANDSHAKE_BYTES]) -> Result<Self, HandshakeError> {
        if bytes[..8] != MAGIC {
            return Err(HandshakeError::Unauthenticated("not a Cairn handshake message"));
        }
        let mut found = [0; 32];
        found.copy_from_slice(&bytes[TAG_OFFSET..]);
        // `blake3::Hash` compares in constant time.
        if tag(key, before, bytes) != blake3::Hash::from_bytes(found) {
            return Err(HandshakeError::Unauthenticated(
                "the handshake is not authenticated with this cluster's secret",
            ));
        }
        let word_at = |at: usize| *bytes[at..].first_chunk::<8>().expect("the field is inside the message");
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&bytes[32..GENERATION_OFFSET]);
        Ok(Self {
            version: u16::from_be_bytes([bytes[8], bytes[9]]),
            kind: bytes[10],
            detail: bytes[11],
            sender: NodeId::from_bytes(word_at(16)),
            receiver: NodeId::from_bytes(word_at(24)),
            nonce,
            generation: Some(u64::from_be_bytes(word_at(GENERATION_OFFSET))).filter(|it| *it != NO_GENERATION),
        })
    }
}

fn tag(key: &HandshakeKey, before: &[u8], bytes: &[u8; HANDSHAKE_BYTES]) -> blake3::Hash {
    let mut hasher = Hasher::new_keyed(&key.0);
    hasher.update(before).update(&bytes[..TAG_OFFSET]);
    hasher.finalize()
}

const ANY_NODE: NodeId = NodeId(0);

/// The side that opened the connection.
#[derive(Debug)]
pub(crate) struct Initiator {
    local_node: NodeId,
    generation: Option<u64>,
    expected: Option<NodeId>,
    class: Class,
    version: u16,
    hello: [u8; HANDSHAKE_BYTES],
}

impl Initiator {
    /// `expected` is the node that must respond. `None` accepts any node, as when joining with only an address.
    pub(crate) fn new(
        key: &ConnectionKey,
        Local { node: local_node, generation }: Local,
        expected: Option<NodeId>,
        class: Class,
        version: u16,
        nonce: Nonce,
    ) -> Self {
        let receiver = expected.unwrap_or(ANY_NODE);
        let fields =
            Fields { version, kind: HELLO, detail: class as u8, sender: local_node, receiver, nonce, generation };
        Self { local_node, generation, expected, class, version, hello: fields.encode(&key.handshake_key, &[]) }
    }

    pub(crate) fn hello(&self) -> &[u8; HANDSHAKE_BYTES] {
        &self.hello
    }

    /// Validates the responder's message and returns the proof to send. Requests may follow the proof immediately.
    pub(crate) fn on_response(
        self,
        key: &ConnectionKey,
        bytes: &[u8; HANDSHAKE_BYTES],
    ) -> Result<(Authenticated, [u8; PROOF_BYTES]), HandshakeError> {
        let answer = Fields::decode(&key.handshake_key, &self.hello, bytes)?;
        let refused = |refusal| Err(HandshakeError::Rejected { from: answer.sender, rejection: refusal });
        if answer.version == self.version
            && let Some(rejection) = HandshakeRejection::of_generations(answer.generation, self.generation)
        {
            return refused(rejection);
        }
        if answer.kind == REJECTION {
            return match answer.detail {
                1 => refused(HandshakeRejection::Version { responder: answer.version, initiator: self.version }),
                2 => refused(HandshakeRejection::WrongNode(answer.sender)),
                3 => refused(HandshakeRejection::TooManyConnections),
                4 => Err(HandshakeError::SelfConnection),
                5 => refused(HandshakeRejection::RetiredSecret),
                _ => Err(HandshakeError::Unauthenticated(
                    "the handshake was rejected for a reason unknown to this release",
                )),
            };
        }
        if answer.kind != WELCOME || answer.receiver != self.local_node {
            return Err(HandshakeError::Unauthenticated(
                "the handshake response is not a welcome addressed to this node",
            ));
        }
        if answer.version != self.version {
            return refused(HandshakeRejection::Version { responder: answer.version, initiator: self.version });
        }
        if self.expected.is_some_and(|expected| expected != answer.sender) {
            return refused(HandshakeRejection::WrongNode(answer.sender));
        }
        if answer.sender == self.local_node {
            return Err(HandshakeError::SelfConnection);
        }
        let keys = key.session_keys(&self.hello, bytes);
        let proof = keys.proof();
        Ok((
            Authenticated { peer: answer.sender, class: self.class, keys, handshake_key: key.handshake_key.clone() },
            proof,
        ))
    }
}

/// The side that accepted the connection, while it waits for the proof.
#[derive(Debug)]
pub(crate) struct Responder {
    session: Authenticated,
    welcome: [u8; HANDSHAKE_BYTES],
}

#[derive(Debug)]
pub(crate) enum HelloOutcome {
    /// Send the welcome and wait for the proof.
    Welcome(Responder),
    /// Send these bytes and close. The initiator is authenticated, so it may learn the reason.
    Reject([u8; HANDSHAKE_BYTES], HandshakeError),
}

impl Responder {
    /// Validates a hello. On error, close the connection without replying. `full` reports whether a peer has reached
    /// its connection limit.
    pub(crate) fn on_hello(
        key: &ConnectionKey,
        Local { node: local_node, generation }: Local,
        nonce: Nonce,
        bytes: &[u8; HANDSHAKE_BYTES],
        full: impl FnOnce(NodeId, Class) -> bool,
    ) -> Result<HelloOutcome, HandshakeError> {
        let hello = Fields::decode(&key.handshake_key, &[], bytes)?;
        if hello.kind != HELLO {
            return Err(HandshakeError::Unauthenticated("the first handshake message is not a hello"));
        }
        let encode_response = |kind, detail| {
            let fields = Fields {
                version: WIRE_VERSION,
                kind,
                detail,
                sender: local_node,
                receiver: hello.sender,
                nonce,
                generation,
            };
            fields.encode(&key.handshake_key, bytes)
        };
        let reject = |reason, rejection| {
            let error = HandshakeError::Rejected { from: local_node, rejection };
            Ok(HelloOutcome::Reject(encode_response(REJECTION, reason), error))
        };
        if hello.version != WIRE_VERSION {
            return reject(1, HandshakeRejection::Version { responder: WIRE_VERSION, initiator: hello.version });
        }
        if let Some(rejection) = HandshakeRejection::of_generations(generation, hello.generation) {
            return reject(6, rejection);
        }
        if hello.sender == local_node {
            return Ok(HelloOutcome::Reject(encode_response(REJECTION, 4), HandshakeError::SelfConnection));
        }
        if hello.receiver != ANY_NODE && hello.receiver != local_node {
            return reject(2, HandshakeRejection::WrongNode(local_node));
        }
        let class = Class::from_byte(hello.detail)
            .ok_or(HandshakeError::Unauthenticated("the hello has an unknown traffic class"))?;
        if full(hello.sender, class) {
            return reject(3, HandshakeRejection::TooManyConnections);
        }
        let welcome = encode_response(WELCOME, 0);
        let keys = key.session_keys(bytes, &welcome);
        let handshake_key = key.handshake_key.clone();
        Ok(HelloOutcome::Welcome(Self {
            session: Authenticated { peer: hello.sender, class, keys, handshake_key },
            welcome,
        }))
    }

    /// Validates a hello against all known keys. A peer that uses a retired key receives only a rejection that says so.
    pub(crate) fn on_hello_with_keys(
        keys: &keyring::Keys,
        local: Local,
        nonce: Nonce,
        bytes: &[u8; HANDSHAKE_BYTES],
        full: impl FnOnce(NodeId, Class) -> bool,
    ) -> Result<HelloOutcome, HandshakeError> {
        let matches_key = |key: &HandshakeKey| Fields::decode(key, &[], bytes).is_ok();
        if let Some(key) = keys.incoming().find(|key| matches_key(&key.handshake_key)) {
            return Self::on_hello(key, local, nonce, bytes, full);
        }
        let Some(old) = keys.retired.iter().find(|key| matches_key(key)) else {
            // No key matches. Validate against an arbitrary key, only to produce the usual authentication error.
            return Self::on_hello(&keys.accepted[0], local, nonce, bytes, full);
        };
        let hello = Fields::decode(old, &[], bytes)?;
        let rejection = Fields {
            version: WIRE_VERSION,
            kind: REJECTION,
            detail: 5,
            sender: local.node,
            receiver: hello.sender,
            nonce,
            // Send no generation. A retired key may have leaked, so a message under it must not tell a node that it has been
            // superseded.
            generation: None,
        };
        let error = HandshakeError::Rejected { from: local.node, rejection: HandshakeRejection::RetiredSecret };
        Ok(HelloOutcome::Reject(rejection.encode(old, bytes), error))
    }

    pub(crate) fn welcome(&self) -> &[u8; HANDSHAKE_BYTES] {
        &self.welcome
    }

    /// Verifies the proof, which shows that the initiator knows the secret and is not replaying a recorded handshake.
    pub(crate) fn on_proof(self, proof: &[u8; PROOF_BYTES]) -> Result<Authenticated, HandshakeError> {
        if blake3::Hash::from_bytes(self.session.keys.proof()) != blake3::Hash::from_bytes(*proof) {
            return Err(HandshakeError::Unauthenticated("the handshake proof does not belong to this connection"));
        }
        Ok(self.session)
    }
}

#[cfg(test)]
mod tests;
