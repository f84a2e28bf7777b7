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

mod exchange;
pub mod keyring;

use std::fmt;

use blake3::Hasher;
use cairn_core::{ClusterId, NodeId};
use zeroize::{Zeroize, ZeroizeOnDrop};

pub(crate) use exchange::{greet, respond};
pub use keyring::{GreetingKey, Keyring};

use crate::class::Class;
use crate::seal::Keys as SessionKeys;

/// The version of the inter-node protocol.
pub const WIRE_VERSION: u16 = 1;

/// The length of a handshake message. It is fixed for all versions, so that a node can authenticate a hello of a newer
/// version and reply with the version it supports.
pub const GREETING_BYTES: usize = 96;

pub const PROOF_BYTES: usize = 32;

const MAGIC: [u8; 8] = *b"CairnNet";
const TAG_AT: usize = 64;
const NONCE_BYTES: usize = 32;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSAL: u8 = 3;

/// A random value chosen by one side for one connection.
pub type Nonce = [u8; NONCE_BYTES];

/// The key that authenticates connections, derived from the cluster secret and the cluster id. Zeroized on drop.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct ConnectionKey {
    root: [u8; 32],
    greeting: GreetingKey,
}

impl ConnectionKey {
    /// The cluster id keeps two clusters apart even if they were given the same secret.
    pub fn derive(secret: &[u8; 32], cluster: ClusterId) -> Self {
        let mut material = [0; 48];
        material[..32].copy_from_slice(secret);
        material[32..].copy_from_slice(&cluster.to_bytes());
        let root = blake3::derive_key("cairn 2026 node connections v1", &material);
        material.zeroize();
        let greeting = GreetingKey(blake3::derive_key("cairn 2026 node greeting v1", &root));
        Self { root, greeting }
    }

    /// The part of the key that is retained after rotation, to recognize peers that still use it.
    pub fn greeting(&self) -> &GreetingKey {
        &self.greeting
    }

    /// Derives the keys of one connection from the secret and both handshake messages.
    fn session(&self, hello: &[u8; GREETING_BYTES], welcome: &[u8; GREETING_BYTES]) -> SessionKeys {
        let mut session = Hasher::new_keyed(&self.root);
        session.update(hello).update(welcome);
        SessionKeys::derive(session.finalize().as_bytes())
    }
}

impl fmt::Debug for ConnectionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectionKey(..)")
    }
}

/// Why an authenticated peer rejected a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "it uses inter-node protocol version {responder} and the caller uses version {caller}; upgrade the \
         older node"
    )]
    Version { responder: u16, caller: u16 },
    /// The caller should look up the node's address again.
    #[error("the caller expected a different node at this address, which now belongs to node {0}")]
    WrongNode(NodeId),
    #[error("too many connections from this node")]
    Full,
    #[error(
        "the cluster has changed its secret and this one is no longer valid; get a new token with `cairn \
         node token`"
    )]
    OldSecret,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum GreetError {
    #[error(
        "the peer closed the connection during the handshake: it is not a node of this cluster, has another \
         secret, or requires TLS"
    )]
    Silence,
    /// The message is invalid or fails authentication. No reply was sent.
    #[error("{0}")]
    Stranger(&'static str),
    #[error("node {from} rejected the connection: {refusal}")]
    Refused { from: NodeId, refusal: Refusal },
    /// The address is this node's own, or an attacker reflected this node's hello.
    #[error("this node connected to itself")]
    Myself,
    #[error("the connection timed out")]
    Late,
    #[error("connection failed: {0}")]
    Broken(#[from] std::io::Error),
}

/// The result of a successful handshake.
#[derive(Debug)]
pub(crate) struct Greeted {
    pub peer: NodeId,
    pub class: Class,
    pub keys: SessionKeys,
    pub under: GreetingKey,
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
}

impl Fields {
    /// Encodes the message with a MAC over `before` (the hello being answered, if any) and the fields.
    fn encode(&self, key: &GreetingKey, before: &[u8]) -> [u8; GREETING_BYTES] {
        let mut bytes = [0; GREETING_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&self.version.to_be_bytes());
        bytes[10] = self.kind;
        bytes[11] = self.detail;
        bytes[16..24].copy_from_slice(&self.sender.to_bytes());
        bytes[24..32].copy_from_slice(&self.receiver.to_bytes());
        bytes[32..TAG_AT].copy_from_slice(&self.nonce);
        let tag = tag(key, before, &bytes);
        bytes[TAG_AT..].copy_from_slice(tag.as_bytes());
        bytes
    }

    /// Checks only the magic and the MAC. Later versions keep these fields but may use the reserved bytes.
    fn decode(key: &GreetingKey, before: &[u8], bytes: &[u8; GREETING_BYTES]) -> Result<Self, GreetError> {
        if bytes[..8] != MAGIC {
            return Err(GreetError::Stranger("not a Cairn handshake message"));
        }
        let mut found = [0; 32];
        found.copy_from_slice(&bytes[TAG_AT..]);
        // `blake3::Hash` compares in constant time.
        if tag(key, before, bytes) != blake3::Hash::from_bytes(found) {
            return Err(GreetError::Stranger("the handshake is not authenticated with this cluster's secret"));
        }
        let eight = |at: usize| {
            let mut eight = [0; 8];
            eight.copy_from_slice(&bytes[at..at + 8]);
            NodeId::from_bytes(eight)
        };
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&bytes[32..TAG_AT]);
        Ok(Self {
            version: u16::from_be_bytes([bytes[8], bytes[9]]),
            kind: bytes[10],
            detail: bytes[11],
            sender: eight(16),
            receiver: eight(24),
            nonce,
        })
    }
}

fn tag(key: &GreetingKey, before: &[u8], bytes: &[u8; GREETING_BYTES]) -> blake3::Hash {
    let mut hasher = Hasher::new_keyed(&key.0);
    hasher.update(before).update(&bytes[..TAG_AT]);
    hasher.finalize()
}

const NOBODY: NodeId = NodeId(0);

/// The side that opened the connection.
#[derive(Debug)]
pub(crate) struct Caller {
    me: NodeId,
    expected: Option<NodeId>,
    class: Class,
    version: u16,
    hello: [u8; GREETING_BYTES],
}

impl Caller {
    /// `expected` is the node that must respond. `None` accepts any node, as when joining with only an address.
    pub(crate) fn new(
        key: &ConnectionKey,
        me: NodeId,
        expected: Option<NodeId>,
        class: Class,
        version: u16,
        nonce: Nonce,
    ) -> Self {
        let receiver = expected.unwrap_or(NOBODY);
        let fields = Fields { version, kind: HELLO, detail: class as u8, sender: me, receiver, nonce };
        Self { me, expected, class, version, hello: fields.encode(&key.greeting, &[]) }
    }

    pub(crate) fn hello(&self) -> &[u8; GREETING_BYTES] {
        &self.hello
    }

    /// Validates the responder's message and returns the proof to send. Requests may follow the proof immediately.
    pub(crate) fn on_answer(
        self,
        key: &ConnectionKey,
        bytes: &[u8; GREETING_BYTES],
    ) -> Result<(Greeted, [u8; PROOF_BYTES]), GreetError> {
        let answer = Fields::decode(&key.greeting, &self.hello, bytes)?;
        let refused = |refusal| Err(GreetError::Refused { from: answer.sender, refusal });
        if answer.kind == REFUSAL {
            return match answer.detail {
                1 => refused(Refusal::Version { responder: answer.version, caller: self.version }),
                2 => refused(Refusal::WrongNode(answer.sender)),
                3 => refused(Refusal::Full),
                4 => Err(GreetError::Myself),
                5 => refused(Refusal::OldSecret),
                _ => Err(GreetError::Stranger("the handshake was rejected for a reason unknown to this release")),
            };
        }
        if answer.kind != WELCOME || answer.receiver != self.me {
            return Err(GreetError::Stranger("the handshake response is not a welcome addressed to this node"));
        }
        if answer.version != self.version {
            return refused(Refusal::Version { responder: answer.version, caller: self.version });
        }
        if self.expected.is_some_and(|expected| expected != answer.sender) {
            return refused(Refusal::WrongNode(answer.sender));
        }
        if answer.sender == self.me {
            return Err(GreetError::Myself);
        }
        let keys = key.session(&self.hello, bytes);
        let proof = keys.proof();
        Ok((Greeted { peer: answer.sender, class: self.class, keys, under: key.greeting.clone() }, proof))
    }
}

/// The side that accepted the connection, while it waits for the proof.
#[derive(Debug)]
pub(crate) struct Answerer {
    greeted: Greeted,
    welcome: [u8; GREETING_BYTES],
}

#[derive(Debug)]
pub(crate) enum OnHello {
    /// Send the welcome and wait for the proof.
    Welcome(Answerer),
    /// Send these bytes and close. The initiator is authenticated, so it may learn the reason.
    Refuse([u8; GREETING_BYTES], GreetError),
}

impl Answerer {
    /// Validates a hello. On error, close the connection without replying. `full` reports whether a peer has reached
    /// its connection limit.
    pub(crate) fn on_hello(
        key: &ConnectionKey,
        me: NodeId,
        nonce: Nonce,
        bytes: &[u8; GREETING_BYTES],
        full: impl FnOnce(NodeId, Class) -> bool,
    ) -> Result<OnHello, GreetError> {
        let hello = Fields::decode(&key.greeting, &[], bytes)?;
        if hello.kind != HELLO {
            return Err(GreetError::Stranger("the first handshake message is not a hello"));
        }
        let answer = |kind, detail| {
            let fields = Fields { version: WIRE_VERSION, kind, detail, sender: me, receiver: hello.sender, nonce };
            fields.encode(&key.greeting, bytes)
        };
        let refuse = |reason, refusal| {
            let error = GreetError::Refused { from: me, refusal };
            Ok(OnHello::Refuse(answer(REFUSAL, reason), error))
        };
        if hello.version != WIRE_VERSION {
            return refuse(1, Refusal::Version { responder: WIRE_VERSION, caller: hello.version });
        }
        if hello.sender == me {
            return Ok(OnHello::Refuse(answer(REFUSAL, 4), GreetError::Myself));
        }
        if hello.receiver != NOBODY && hello.receiver != me {
            return refuse(2, Refusal::WrongNode(me));
        }
        let class =
            Class::from_byte(hello.detail).ok_or(GreetError::Stranger("the hello has an unknown traffic class"))?;
        if full(hello.sender, class) {
            return refuse(3, Refusal::Full);
        }
        let welcome = answer(WELCOME, 0);
        let keys = key.session(bytes, &welcome);
        let under = key.greeting.clone();
        Ok(OnHello::Welcome(Self { greeted: Greeted { peer: hello.sender, class, keys, under }, welcome }))
    }

    /// Validates a hello against all known keys. A peer that uses a retired key receives only a rejection that says so.
    pub(crate) fn on_hello_under(
        keys: &keyring::Keys,
        me: NodeId,
        nonce: Nonce,
        bytes: &[u8; GREETING_BYTES],
        full: impl FnOnce(NodeId, Class) -> bool,
    ) -> Result<OnHello, GreetError> {
        let under = |key: &GreetingKey| Fields::decode(key, &[], bytes).is_ok();
        if let Some(key) = keys.accepted.iter().find(|key| under(&key.greeting)) {
            return Self::on_hello(key, me, nonce, bytes, full);
        }
        let Some(old) = keys.retired.iter().find(|key| under(key)) else {
            // No key matches, so any key produces the same error.
            return Self::on_hello(&keys.accepted[0], me, nonce, bytes, full);
        };
        let hello = Fields::decode(old, &[], bytes)?;
        let refusal =
            Fields { version: WIRE_VERSION, kind: REFUSAL, detail: 5, sender: me, receiver: hello.sender, nonce };
        let error = GreetError::Refused { from: me, refusal: Refusal::OldSecret };
        Ok(OnHello::Refuse(refusal.encode(old, bytes), error))
    }

    pub(crate) fn welcome(&self) -> &[u8; GREETING_BYTES] {
        &self.welcome
    }

    /// Verifies the proof, which shows that the initiator knows the secret and is not replaying a recorded handshake.
    pub(crate) fn on_proof(self, proof: &[u8; PROOF_BYTES]) -> Result<Greeted, GreetError> {
        if blake3::Hash::from_bytes(self.greeted.keys.proof()) != blake3::Hash::from_bytes(*proof) {
            return Err(GreetError::Stranger("the handshake proof does not belong to this connection"));
        }
        Ok(self.greeted)
    }
}

#[cfg(test)]
mod tests;
