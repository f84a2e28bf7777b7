//! Message authentication after the handshake: keyed BLAKE3 over direction, sequence number and content.
//!
//! Each direction has its own key, which prevents reflection. Both sides count messages and include the count in the
//! MAC, which detects replayed, dropped and reordered messages.

use zeroize::{Zeroize, ZeroizeOnDrop};

pub const TAG_BYTES: usize = 32;

#[derive(Debug)]
pub(crate) struct Keys {
    /// For messages from the side that opened the connection.
    pub initiator: Key,
    /// For messages from the side that accepted it.
    pub responder: Key,
}

/// The key of one direction. Zeroized on drop.
#[derive(Zeroize, ZeroizeOnDrop)]
pub(crate) struct Key([u8; 32]);

cairn_core::opaque_debug!(Key);

impl Keys {
    pub(crate) fn derive(session: &[u8; 32]) -> Self {
        Self {
            initiator: Key(blake3::derive_key("cairn 2026 node connection from the initiator v1", session)),
            responder: Key(blake3::derive_key("cairn 2026 node connection from the responder v1", session)),
        }
    }

    /// The handshake proof, which only the initiator of this connection can compute.
    pub(crate) fn proof(&self) -> [u8; TAG_BYTES] {
        self.initiator.tag(Domain::Proof, 0, 0, &[])
    }
}

/// Domain separation, so that a tag of one kind is never valid as another.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
enum Domain {
    Proof = 1,
    Message = 2,
    Frame = 3,
}

impl Key {
    fn tag(&self, domain: Domain, number: u64, frame: u64, parts: &[&[u8]]) -> [u8; TAG_BYTES] {
        let mut prefix = [0; 17];
        prefix[0] = domain as u8;
        prefix[1..9].copy_from_slice(&number.to_be_bytes());
        prefix[9..].copy_from_slice(&frame.to_be_bytes());
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&prefix);
        for part in parts {
            hasher.update(part);
        }
        *hasher.finalize().as_bytes()
    }
}

/// Computes the tags of one message, identified by its direction and sequence number.
#[derive(Debug, Clone)]
pub(crate) struct MessageMac {
    key: std::sync::Arc<Key>,
    number: u64,
}

/// MAC verification failed. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message authentication failed")]
pub(crate) struct InvalidMac;

impl MessageMac {
    pub(crate) fn first(key: Key) -> Self {
        Self { key: std::sync::Arc::new(key), number: 0 }
    }

    /// Returns the state for the current message and advances to the next.
    pub(crate) fn advance(&mut self) -> Self {
        let this = self.clone();
        // Overflow is unreachable in practice, but a sequence number must never be reused.
        self.number = self.number.checked_add(1).expect("the sequence number does not overflow");
        this
    }

    /// The tag of a message. Parts are hashed without separators, so the first part must contain the lengths of the others.
    pub(crate) fn message(&self, parts: &[&[u8]]) -> [u8; TAG_BYTES] {
        self.key.tag(Domain::Message, self.number, 0, parts)
    }

    /// The tag of one frame of this message's stream.
    pub(crate) fn frame(&self, frame: u64, parts: &[&[u8]]) -> [u8; TAG_BYTES] {
        self.key.tag(Domain::Frame, self.number, frame, parts)
    }

    /// Compares in constant time.
    pub(crate) fn verify(expected: [u8; TAG_BYTES], found: &[u8]) -> Result<(), InvalidMac> {
        let found: [u8; TAG_BYTES] = found.try_into().map_err(|_| InvalidMac)?;
        if blake3::Hash::from_bytes(expected) == blake3::Hash::from_bytes(found) { Ok(()) } else { Err(InvalidMac) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(seed: u8) -> Keys {
        Keys::derive(&[seed; 32])
    }

    #[test]
    fn tag_depends_on_direction_sequence_content_and_connection() {
        let mac = |key| MessageMac::first(key);
        let mut initiator = mac(keys(1).initiator);
        let first = initiator.advance().message(&[b"head", b"body"]);
        assert_eq!(mac(keys(1).initiator).message(&[b"head", b"body"]), first, "the same message again");
        let others = [
            initiator.advance().message(&[b"head", b"body"]),
            mac(keys(1).responder).message(&[b"head", b"body"]),
            mac(keys(2).initiator).message(&[b"head", b"body"]),
            mac(keys(1).initiator).message(&[b"head", b"bodY"]),
            mac(keys(1).initiator).frame(0, &[b"head", b"body"]),
            mac(keys(1).initiator).frame(1, &[b"head", b"body"]),
        ];
        for (at, other) in others.iter().enumerate() {
            assert_ne!(other, &first, "case {at}");
            assert_eq!(MessageMac::verify(first, other), Err(InvalidMac));
        }
        assert_eq!(MessageMac::verify(first, &first), Ok(()));
        assert_eq!(MessageMac::verify(first, &first[..31]), Err(InvalidMac));
    }
}
