//! The drive identity (`drive.json`); see `docs/formats/drive.md`.
//!
//! Drives are identified by this file rather than by path, so disks may be mounted in any order, and a drive of another
//! cluster is recognized before anything is written to it.

use cairn_core::{ClusterId, DriveId, NodeId, WallTime};
use serde::{Deserialize, Serialize};

/// The only format version that this release reads and writes. It covers everything on the drive.
pub const DRIVE_FORMAT_VERSION: u32 = 5;

/// A larger file is rejected without being read.
pub const DRIVE_JSON_BYTES_MAX: u64 = 4096;

/// Whether the cluster had been initialized when this file was last written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Formation {
    /// The cluster may not exist yet. If no drive is `Formed`, nothing was ever acknowledged and bootstrap can start
    /// again.
    Forming,
    /// The cluster exists and may have acknowledged writes, so an empty operation log means that data was lost.
    Formed,
}

/// What a drive stores. It is fixed when the drive is formatted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DriveClass {
    /// Chunks, and the operation log and the runs unless metadata drives take them.
    #[default]
    Data,
    /// The operation log and the runs, or disposable copies of the runs. Never chunks.
    Metadata,
}

/// A drive's number among those that were formatted together, used to name a missing drive before any is opened. It is
/// informational; placement uses drive ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Slot {
    /// Starts at 1.
    pub number: u16,
    /// The number of drives that were formatted together.
    pub of: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriveIdentity {
    pub cluster: ClusterId,
    /// The node that owns the drive's operation log. Any node may serve its chunks.
    pub node: NodeId,
    /// Never reused.
    pub drive: DriveId,
    pub state: Formation,
    /// When the drive was formatted. Informational.
    pub created: WallTime,
    /// Set if the drive was formatted together with others.
    pub slot: Option<Slot>,
    pub class: DriveClass,
}

/// Why `drive.json` could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidIdentity {
    /// The drive's chunks may be intact. Restore the file or replace the drive.
    #[error("{0}")]
    Corrupt(String),
    /// Written by a newer release.
    #[error("format version {found}, but this release supports up to {DRIVE_FORMAT_VERSION}")]
    Newer { found: u32 },
    /// Written by a development build before release 0.1.0. There is no migration.
    #[error("format version {found} is no longer supported")]
    Older { found: u32 },
}

/// The only field common to all versions, which is read first.
#[derive(Deserialize)]
pub(crate) struct Versioned {
    pub format: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    format: u32,
    cluster: ClusterId,
    node: NodeId,
    drive: DriveId,
    state: Formation,
    created_ms: WallTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slot: Option<Slot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    class: Option<DriveClass>,
    checksum: String,
}

impl DriveIdentity {
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.slot.is_none_or(|slot| (1..=slot.of).contains(&slot.number)), "slots are counted from 1");
        let file = IdentityFile {
            format: DRIVE_FORMAT_VERSION,
            cluster: self.cluster,
            node: self.node,
            drive: self.drive,
            state: self.state,
            created_ms: self.created,
            slot: self.slot,
            class: Some(self.class).filter(|class| *class != DriveClass::Data),
            checksum: self.checksum(),
        };
        let mut text = serde_json::to_vec_pretty(&file).expect("the struct is serializable");
        text.push(b'\n');
        assert!(text.len() as u64 <= DRIVE_JSON_BYTES_MAX);
        text
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidIdentity> {
        let corrupt = |error: serde_json::Error| InvalidIdentity::Corrupt(error.to_string());
        if bytes.len() as u64 > DRIVE_JSON_BYTES_MAX {
            return Err(InvalidIdentity::Corrupt(format!("longer than {DRIVE_JSON_BYTES_MAX} bytes")));
        }
        let Versioned { format } = serde_json::from_slice(bytes).map_err(corrupt)?;
        let current = Self::decode_current(bytes);
        match format {
            0 => Err(InvalidIdentity::Corrupt("invalid format version 0".to_owned())),
            DRIVE_FORMAT_VERSION => current,
            // The checksum covers the version. If it is right for the current version, only the `format` field was damaged.
            _ if current.is_ok() => Err(InvalidIdentity::Corrupt("the format version is damaged".to_owned())),
            found if found < DRIVE_FORMAT_VERSION => Err(InvalidIdentity::Older { found }),
            found => Err(InvalidIdentity::Newer { found }),
        }
    }

    fn decode_current(bytes: &[u8]) -> Result<Self, InvalidIdentity> {
        let corrupt = |error: serde_json::Error| InvalidIdentity::Corrupt(error.to_string());
        let file: IdentityFile = serde_json::from_slice(bytes).map_err(corrupt)?;
        let identity = Self {
            cluster: file.cluster,
            node: file.node,
            drive: file.drive,
            state: file.state,
            created: file.created_ms,
            slot: file.slot,
            class: file.class.unwrap_or_default(),
        };
        if file.checksum != identity.checksum() {
            return Err(InvalidIdentity::Corrupt("checksum mismatch".to_owned()));
        }
        Ok(identity)
    }

    /// The checksum of all fields. Without it, a bit flip could change the cluster or drive id and still leave valid JSON.
    fn checksum(&self) -> String {
        let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 drive identity checksum v1");
        hasher.update(&DRIVE_FORMAT_VERSION.to_be_bytes());
        hasher.update(&self.cluster.to_bytes());
        hasher.update(&self.node.to_bytes());
        hasher.update(&self.drive.to_bytes());
        hasher.update(&[match self.state {
            Formation::Forming => 1,
            Formation::Formed => 2,
        }]);
        hasher.update(&self.created.as_millis().to_be_bytes());
        if let Some(slot) = self.slot {
            hasher.update(&slot.number.to_be_bytes());
            hasher.update(&slot.of.to_be_bytes());
        }
        if self.class == DriveClass::Metadata {
            hasher.update(&[1]);
        }
        hex::encode(&hasher.finalize().as_bytes()[..16])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn identity(cluster: u128, ids: (u64, u64), formed: bool, created: u64) -> DriveIdentity {
        let state = if formed { Formation::Formed } else { Formation::Forming };
        DriveIdentity {
            cluster: ClusterId(cluster),
            node: NodeId(ids.0),
            drive: DriveId(ids.1),
            state,
            created: WallTime(created),
            slot: formed.then_some(Slot { number: 2, of: 6 }),
            class: if created.is_multiple_of(2) { DriveClass::Metadata } else { DriveClass::Data },
        }
    }

    proptest! {
        #[test]
        fn identity_round_trips(cluster: u128, ids: (u64, u64), formed: bool, created: u64) {
            let identity = identity(cluster, ids, formed, created);
            prop_assert_eq!(DriveIdentity::decode(&identity.encode()).unwrap(), identity);
        }

        #[test]
        fn truncated_file_is_rejected(keep in 0usize..250) {
            let bytes = identity(1, (2, 3), true, 4).encode();
            let keep = keep.min(bytes.len() - 2);
            prop_assert!(matches!(DriveIdentity::decode(&bytes[..keep]), Err(InvalidIdentity::Corrupt(_))));
        }
    }

    #[test]
    fn every_bit_flip_is_harmless_or_reported_as_corruption() {
        let right = identity(1, (2, 3), true, 4);
        for bit in 0..right.encode().len() * 8 {
            let mut bytes = right.encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let found = DriveIdentity::decode(&bytes);
            assert!(found == Ok(right) || matches!(found, Err(InvalidIdentity::Corrupt(_))), "{found:?}");
        }
    }

    #[test]
    fn newer_version_is_rejected() {
        let text = br#"{"format": 7, "things": "that this release has never heard of"}"#;
        assert_eq!(DriveIdentity::decode(text), Err(InvalidIdentity::Newer { found: 7 }));
    }

    #[test]
    fn invalid_and_oversized_files_are_rejected() {
        let long = vec![b' '; DRIVE_JSON_BYTES_MAX as usize + 1];
        for bytes in [&b"not json"[..], b"{}", b"{\"format\": 0}", b"{\"format\": 5}", b"[]", &long] {
            assert!(matches!(DriveIdentity::decode(bytes), Err(InvalidIdentity::Corrupt(_))));
        }
    }
}
