//! A proposal's operations in their log encoding. The caller encodes them, so the single batching task only copies
//! bytes and an oversized proposal is rejected before it is queued.

use bytes::Bytes;
use cairn_state_machine::Operation;
use cairn_state_machine::batch::{PROPOSAL_OPERATIONS_MAX, RELEASE_0_4_VERSION};
use cairn_state_machine::{Author, RequestId};
use minicbor::encode::Write as _;
use minicbor::{Encode, Encoder};

use crate::error::ProposeError;
use crate::leader::clock::Timestamps;
use crate::raft::begin_entry;

/// Maximum size of one proposal, and of all proposals in one entry.
pub const PROPOSAL_BYTES_MAX: usize = 1024 * 1024;

/// Upper bound on the per-proposal overhead in an entry.
const PROPOSAL_FRAME_BYTES: usize = 40;

/// A proposal's CBOR-encoded operations and their authors.
#[derive(Debug)]
pub struct EncodedOperations {
    pub bytes: Bytes,
    pub count: usize,
    pub authors: Option<Vec<Author>>,
    /// The minimum state machine version that these operations require.
    pub required_version: u8,
    pub is_upgrade: bool,
    pub is_session_upkeep: bool,
}

impl EncodedOperations {
    /// Fails if the proposal is too large.
    pub fn encode(operations: &[Operation]) -> Result<Self, ProposeError> {
        let mut bytes = Vec::with_capacity(256);
        minicbor::encode(operations, &mut bytes).expect("writing to a Vec cannot fail");
        let (count, length) = (operations.len(), bytes.len());
        if count > PROPOSAL_OPERATIONS_MAX || length > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge { operations: count, bytes: length });
        }
        let authors = crate::principal::authors_of(operations);
        let (required_version, is_upgrade) = version_requirement(operations);
        let is_session_upkeep = is_session_upkeep(operations);
        Ok(Self { bytes: bytes.into(), count, authors, required_version, is_upgrade, is_session_upkeep })
    }

    /// Validates operations encoded by another node, so that the log never contains an entry that cannot be applied.
    pub fn from_peer(bytes: Bytes, authors: Option<Vec<Author>>) -> Result<Self, String> {
        if bytes.len() > PROPOSAL_BYTES_MAX {
            return Err(format!("operations are too large: {} bytes", bytes.len()));
        }
        let mut decoder = minicbor::Decoder::new(&bytes);
        let operations: Vec<Operation> = decoder.decode().map_err(|error| error.to_string())?;
        if decoder.position() != bytes.len() {
            return Err("trailing bytes after the operations".into());
        }
        match operations.len() {
            count if authors.as_ref().is_some_and(|authors| !Author::is_valid_list(authors, count)) => {
                Err("invalid authors".into())
            }
            count @ 1..=PROPOSAL_OPERATIONS_MAX => {
                let (required_version, is_upgrade) = version_requirement(&operations);
                let is_session_upkeep = is_session_upkeep(&operations);
                Ok(Self { bytes, count, authors, required_version, is_upgrade, is_session_upkeep })
            }
            count => Err(format!("invalid number of operations: {count}")),
        }
    }

    /// Upper bound on the bytes that this proposal adds to an entry.
    pub(super) fn bytes(&self) -> usize {
        let authors: usize = self.authors.iter().flatten().map(Author::weight).sum();
        self.bytes.len() + authors + PROPOSAL_FRAME_BYTES
    }
}

/// Returns the required state machine version, and whether the operations are the upgrade to it.
fn version_requirement(operations: &[Operation]) -> (u8, bool) {
    let required_version = operations.iter().map(Operation::min_version).max().unwrap_or(1);
    (required_version, matches!(operations, [Operation::UpgradeStateMachine { .. }]))
}

fn is_session_upkeep(operations: &[Operation]) -> bool {
    matches!(operations, [Operation::RenewSession { .. } | Operation::EndSession { .. }])
}

/// Builds an entry from encoded proposals without decoding them. The result is identical to an encoded
/// [`cairn_state_machine::Batch`].
pub fn batch_entry<'a>(
    version: u8,
    times: Timestamps,
    proposals: impl ExactSizeIterator<Item = (Option<RequestId>, &'a EncodedOperations)>,
    bytes: usize,
) -> Bytes {
    let mut encoder = Encoder::new(begin_entry(bytes + 32));
    let done: Result<(), minicbor::encode::Error<core::convert::Infallible>> = (|| {
        let confirmed = (times.confirmed != times.date).then_some(times.confirmed);
        encoder.array(if confirmed.is_some() { 4 } else { 3 })?.u8(version)?;
        times.date.encode(&mut encoder, &mut ())?;
        encoder.array(proposals.len() as u64)?;
        for (request, operations) in proposals {
            encoder.array(if operations.authors.is_some() { 3 } else { 2 })?;
            request.encode(&mut encoder, &mut ())?;
            encoder.writer_mut().write_all(&operations.bytes).map_err(minicbor::encode::Error::write)?;
            if let Some(authors) = &operations.authors {
                if version >= RELEASE_0_4_VERSION {
                    authors.encode(&mut encoder, &mut ())?;
                } else {
                    // Only the leader knows the version of the entry, so it is the one that leaves the newer fields out.
                    let authors = authors.iter().map(|author| Author::new(author.first, author.key.clone()));
                    Vec::from_iter(authors).encode(&mut encoder, &mut ())?;
                }
            }
        }
        if let Some(confirmed) = confirmed {
            confirmed.encode(&mut encoder, &mut ())?;
        }
        Ok(())
    })();
    done.expect("writing to a Vec cannot fail");
    encoder.into_writer().into()
}
