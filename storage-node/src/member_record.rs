//! The member record (`member.json`): the generation of this drive's node, and the id under which it takes part in Raft.
//!
//! An id is assigned only once, and the votes cast under it are stored in the operation log. A node that has this file
//! but has lost the log must never vote under that id again. See `docs/formats/drive.md`.

use serde::{Deserialize, Serialize};

use crate::identity::Versioned;

/// The format version that this release writes, and the newest that it can read.
pub const MEMBER_FORMAT_VERSION: u32 = 1;

/// The stage of a node's membership, which determines whether an empty log means data loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberStage {
    /// The node is bootstrapping the cluster. Its log may be empty.
    Founding,
    /// The node has an id but may not have written anything yet. Its log may be empty.
    Joining,
    /// The node has written its log, so an empty log has been lost.
    Member,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftMember {
    pub member: u64,
    pub stage: MemberStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberRecord {
    /// Incremented each time a cluster node starts, so that peers can tell its newest start from earlier ones.
    pub starts: u64,
    /// The generation of the cluster to which the node belongs; 0 before the first recovery.
    pub generation: u64,
    /// A newer generation that the node has seen. If set, the node must no longer serve in its own generation.
    pub superseded_by: Option<u64>,
    /// The newer generation that an operator has allowed the node to adopt.
    pub consent: Option<u64>,
    /// `None` if the node has no member id.
    pub membership: Option<RaftMember>,
}

/// Why `member.json` could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMemberRecord {
    /// The node's other drives have copies. If there is none, the node must join again.
    #[error("{0}")]
    Corrupt(String),
    /// Written by a newer release.
    #[error("format version {found}, but this release supports up to {MEMBER_FORMAT_VERSION}")]
    Newer { found: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Version1 {
    format: u32,
    starts: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    superseded_by: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consent: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stage: Option<MemberStage>,
    checksum: String,
}

impl MemberRecord {
    /// Whether this is the record of a cluster node. Only `starts` shows that: a standalone server has a record too, for its
    /// generation, and a storage-only cluster node has no membership.
    pub fn is_cluster_node(&self) -> bool {
        self.starts > 0
    }

    pub fn encode(&self) -> Vec<u8> {
        let file = Version1 {
            format: MEMBER_FORMAT_VERSION,
            starts: self.starts,
            generation: Some(self.generation).filter(|generation| *generation > 0),
            superseded_by: self.superseded_by,
            consent: self.consent,
            member: self.membership.map(|membership| membership.member),
            stage: self.membership.map(|membership| membership.stage),
            checksum: self.checksum(),
        };
        let mut text = serde_json::to_vec_pretty(&file).expect("the struct is serializable");
        text.push(b'\n');
        text
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidMemberRecord> {
        let corrupt = |reason: &dyn std::fmt::Display| InvalidMemberRecord::Corrupt(reason.to_string());
        let Versioned { format } = serde_json::from_slice(bytes).map_err(|error| corrupt(&error))?;
        let current = Self::decode_current(bytes);
        match format {
            0 => Err(corrupt(&"invalid format version 0")),
            MEMBER_FORMAT_VERSION => current,
            // The checksum covers the version. If it is right for the current version, only the `format` field was damaged.
            _ if current.is_ok() => Err(corrupt(&"the format version is damaged")),
            found => Err(InvalidMemberRecord::Newer { found }),
        }
    }

    fn decode_current(bytes: &[u8]) -> Result<Self, InvalidMemberRecord> {
        let corrupt = |reason: &dyn std::fmt::Display| InvalidMemberRecord::Corrupt(reason.to_string());
        let file: Version1 = serde_json::from_slice(bytes).map_err(|error| corrupt(&error))?;
        let membership = match (file.member, file.stage) {
            (Some(member), Some(stage)) => Some(RaftMember { member, stage }),
            (None, None) => None,
            _ => return Err(corrupt(&"the member and stage fields must both be present or both be absent")),
        };
        let Version1 { starts, superseded_by, consent, .. } = file;
        let generation = file.generation.unwrap_or(0);
        let found = Self { starts, generation, superseded_by, consent, membership };
        if file.checksum != found.checksum() {
            return Err(corrupt(&"checksum mismatch"));
        }
        Ok(found)
    }

    /// Without a checksum, a bit flip could make the node vote under another member's id.
    fn checksum(&self) -> String {
        let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 member record checksum v1");
        hasher.update(&MEMBER_FORMAT_VERSION.to_be_bytes());
        hasher.update(&self.starts.to_be_bytes());
        if let Some(membership) = self.membership {
            hasher.update(&membership.member.to_be_bytes());
            hasher.update(&[match membership.stage {
                MemberStage::Founding => 1,
                MemberStage::Joining => 2,
                MemberStage::Member => 3,
            }]);
        }
        let generations = [self.generation, self.superseded_by.unwrap_or(0), self.consent.unwrap_or(0)];
        if generations != [0; 3] {
            hasher.update(generations.map(u64::to_be_bytes).as_flattened());
        }
        hex::encode(&hasher.finalize().as_bytes()[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> [MemberRecord; 6] {
        let of = |starts, stage| MemberRecord {
            starts,
            membership: Some(RaftMember { member: 17, stage }),
            ..MemberRecord::default()
        };
        [
            MemberRecord::default(),
            of(1, MemberStage::Founding),
            of(u64::MAX, MemberStage::Joining),
            of(7, MemberStage::Member),
            MemberRecord { generation: 1 << 36, ..MemberRecord::default() },
            MemberRecord { superseded_by: Some(90), consent: Some(80), ..of(7, MemberStage::Member) },
        ]
    }

    #[test]
    fn member_record_round_trips() {
        for sample in samples() {
            assert_eq!(MemberRecord::decode(&sample.encode()), Ok(sample));
        }
    }

    #[test]
    fn bit_flip_never_yields_different_record() {
        for sample in samples() {
            let bytes = sample.encode();
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                // A flip may turn whitespace into other whitespace. Any other change is detected.
                assert!(
                    MemberRecord::decode(&flipped).is_ok_and(|found| found == sample)
                        || matches!(MemberRecord::decode(&flipped), Err(InvalidMemberRecord::Corrupt(_)))
                );
            }
        }
    }

    #[test]
    fn newer_and_incomplete_files_are_rejected() {
        assert_eq!(MemberRecord::decode(br#"{"format": 9, "new": 1}"#), Err(InvalidMemberRecord::Newer { found: 9 }));
        for bytes in [&b""[..], b"{}", br#"{"format": 1, "starts": 3, "member": 4, "checksum": ""}"#] {
            assert!(matches!(MemberRecord::decode(bytes), Err(InvalidMemberRecord::Corrupt(_))));
        }
    }
}
