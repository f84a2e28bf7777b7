//! The epoch record. An epoch begins each time the log is opened or reconfigured.
//!
//! Recovery validates everything it finds against this record. It names the log's owner, the earlier epochs and their
//! valid groups, the replication factor and the drive set. It is stored as a version byte and one CBOR array
//! (`docs/formats/oplog.md`).

use core::fmt;

use cairn_core::{ClusterId, DriveId, EpochId, NodeId};
use minicbor::{Decode, Encode};

use crate::group::{GroupName, GroupNumber};
use crate::quorum::Quorum;

/// The format version that this release writes, and the newest that it can read.
pub const EPOCH_VERSION: u8 = 1;

/// The most earlier epochs that a record lists; older ones are dropped. A drive that returns after more epochs than this is
/// reported as unknown rather than stale. The limit allows 45 years of daily restarts, and the list then fills half of a journal
/// record's header.
pub const ANCESTORS_MAX: usize = 16_384;

/// The most drives in a stored drive set. Real sets are smaller: at most twice the number of copies.
pub const DRIVE_SET_MAX: usize = 256;

/// The most entries in [`EpochRecord::prior_quorums`]: one for the epoch that is continued, and one for each failed attempt to
/// start an epoch since.
pub const PRIOR_QUORUMS_MAX: usize = 64;

/// Identifies a voter by the log index at which it joined. A voter that rejoins with a new id starts a new log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct VoterId(#[n(0)] pub u64);

impl fmt::Display for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voter {self}")
    }
}

/// The owner of a log. A node never modifies a log that has a different owner, although it still serves the chunks on that drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LogIdentity {
    #[n(0)]
    pub cluster: ClusterId,
    #[n(1)]
    pub node: NodeId,
    #[n(2)]
    pub voter: VoterId,
}

/// An earlier epoch, and the range of its groups that belong to the log. Recovery ignores its other groups, which are called
/// *void*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Ancestor {
    #[n(0)]
    pub epoch: EpochId,
    /// The first valid group.
    #[n(1)]
    pub first: GroupNumber,
    /// The last valid group, or less than [`Self::first`] if there is none.
    #[n(2)]
    pub last: GroupNumber,
    /// See [`EpochRecord::forced`].
    #[n(3)]
    pub forced: bool,
}

impl Ancestor {
    /// An ancestor without valid groups: an incomplete attempt, or an epoch whose groups were all discarded.
    pub const fn void(epoch: EpochId, forced: bool) -> Self {
        Self { epoch, first: GroupNumber(1), last: GroupNumber(0), forced }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EpochRecord {
    /// Chosen at random.
    #[n(0)]
    pub id: EpochId,
    #[n(1)]
    pub identity: LogIdentity,
    /// The earlier epochs, oldest first. They include the *base*: the epoch that this one continues.
    #[n(2)]
    pub ancestors: Vec<Ancestor>,
    /// The last group inherited from the ancestors. This epoch's groups follow it. All groups from `floor` to here were
    /// on [`Quorum::copies`] drives of the drive set before this record was written to any drive.
    #[n(3)]
    pub kept: GroupNumber,
    /// The first group that has not been purged.
    #[n(4)]
    pub floor: GroupNumber,
    /// The drive set, and how many of its drives must sync each group.
    #[n(5)]
    pub quorum: Quorum,
    /// The quorums of earlier epochs that must also sync this record before any group is written in this epoch.
    #[n(6)]
    pub prior_quorums: Vec<Quorum>,
    /// Whether the epoch was started without a quorum of its predecessor's drives, as allowed by an operator or the witness file.
    /// The missing drives may hold a conflicting epoch.
    #[n(7)]
    pub forced: bool,
}

/// Why an epoch record could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EpochDecodeError {
    /// The record was written by a newer release.
    #[error(
        "the operation log's epoch record has format version {found}, but this release supports up to {EPOCH_VERSION}"
    )]
    Newer { found: u8 },
    /// The record is corrupt. Another drive may have an intact copy.
    #[error("malformed epoch record: {0}")]
    Malformed(String),
}

impl EpochRecord {
    pub fn encode(&self) -> Vec<u8> {
        self.validate().expect("the epoch record is valid");
        let mut bytes = vec![EPOCH_VERSION];
        minicbor::encode(self, &mut bytes).expect("writing to memory cannot fail");
        bytes
    }

    /// Rejects a newer version, truncated input, trailing bytes and inconsistent fields.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        let malformed = |reason: &dyn fmt::Display| EpochDecodeError::Malformed(reason.to_string());
        let (&version, body) = bytes.split_first().ok_or_else(|| malformed(&"empty"))?;
        if version > EPOCH_VERSION {
            return Err(EpochDecodeError::Newer { found: version });
        }
        if version == 0 {
            return Err(malformed(&"version 0"));
        }
        let mut decoder = minicbor::Decoder::new(body);
        let record: Self = decoder.decode().map_err(|e| malformed(&e))?;
        if decoder.position() != body.len() {
            return Err(malformed(&"trailing bytes"));
        }
        record.validate().map_err(|reason| malformed(&reason))?;
        Ok(record)
    }

    fn validate(&self) -> Result<(), &'static str> {
        self.quorum.validate()?;
        if self.ancestors.len() > ANCESTORS_MAX {
            return Err("too many ancestors");
        }
        if self.prior_quorums.len() > PRIOR_QUORUMS_MAX {
            return Err("too many prior quorums");
        }
        for prior_quorum in &self.prior_quorums {
            prior_quorum.validate()?;
        }
        if self.ancestors.iter().any(|ancestor| ancestor.epoch == self.id) {
            return Err("the epoch is its own ancestor");
        }
        if self.ancestors.iter().any(|ancestor| ancestor.last > self.kept) {
            return Err("an ancestor has groups after the last kept group");
        }
        if self.kept.0 == u64::MAX || self.floor.0 == 0 || self.floor > self.kept.next() {
            return Err("the floor is outside the kept groups");
        }
        Ok(())
    }

    pub fn descends_from(&self, epoch: EpochId) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.epoch == epoch)
    }

    /// Whether a group is a valid part of this epoch's history.
    pub fn includes(&self, name: GroupName) -> bool {
        if name.epoch == self.id {
            return name.number > self.kept;
        }
        self.ancestors.iter().any(|a| a.epoch == name.epoch && (a.first..=a.last).contains(&name.number))
    }

    /// How many drives may be missing at startup: one fewer than the number of copies, so that every acknowledged group is still
    /// on a remaining drive.
    pub fn missing_max(&self) -> usize {
        self.quorum.copies_len() - 1
    }

    /// The members of the drive set that are not `present`.
    pub fn missing(&self, present: impl Fn(DriveId) -> bool) -> Vec<DriveId> {
        self.quorum.drive_set.iter().copied().filter(|&drive| !present(drive)).collect()
    }
}

#[cfg(test)]
mod tests;
