//! Profiles: named erasure-coding geometries on a class of drives, which clients select by storage class.

use std::collections::BTreeMap;

use cairn_core::{ClusterShape, FailureDomain, Geometry, NodeId, StripeShape};
use minicbor::{Decode, Encode};

use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::key::struct_key;
use crate::row::{Row, Table, cbor_row};
use crate::rows::backup::{BackupRow, BackupTarget};
use crate::rows::topology::{DriveRow, DriveState};
use crate::source::{RowError, RowSource};

/// AWS classes with immediate access, which clients often use by default. They guarantee nothing beyond STANDARD, so unless a profile
/// has such a name, the name is only stored with the version and returned. Archive classes are not among them, because their clients
/// expect RestoreObject.
pub const INSTANT_ACCESS_CLASSES: [&str; 5] =
    ["REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct ProfileId(#[n(0)] pub u16);

struct_key!(ProfileId: 0);

impl ProfileId {
    pub const STANDARD: Self = Self(0);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ProfileRow {
    #[n(0)]
    pub class: String,
    #[n(1)]
    pub geometry: Geometry,
    /// The class of the drives for its stripes. `None` means all drives.
    #[n(2)]
    pub drive_class: Option<String>,
    /// Set for a class whose data is only in packs. It has no stripes, so its geometry is not used.
    #[n(3)]
    pub remote: Option<bool>,
    /// The failure domain that its stripes survive, from version 14. While it is `None`, [`Self::inferred_domain`] applies.
    #[n(4)]
    pub domain: Option<FailureDomain>,
    /// Set if an upgrade has stored `domain`, and no operator has changed the profile since. Repair then re-encodes no stripe for
    /// the sake of that domain.
    #[n(5)]
    pub is_domain_inferred: Option<bool>,
}

/// Counts the `drives` on each node. `zones` has the zone of every node, also of those without drives.
pub fn shape_of<'a>(zones: &BTreeMap<NodeId, String>, drives: impl IntoIterator<Item = &'a DriveRow>) -> ClusterShape {
    let mut counts: BTreeMap<NodeId, usize> = zones.keys().map(|&node| (node, 0)).collect();
    for drive in drives {
        *counts.entry(drive.node).or_default() += 1;
    }
    ClusterShape::new(counts.into_iter().map(|(node, count)| (zones.get(&node).map_or("", String::as_str), count)))
}

impl ProfileRow {
    /// A profile on all drives, without a stored failure domain.
    pub fn new(class: &str, geometry: Geometry) -> Self {
        Self {
            class: class.to_owned(),
            geometry,
            drive_class: None,
            remote: None,
            domain: None,
            is_domain_inferred: None,
        }
    }

    /// The largest failure domain that the geometry survives on the drives of its class. Lost drives count, so that the result
    /// does not depend on which nodes are up.
    pub fn inferred_domain<'a>(
        &self,
        zones: &BTreeMap<NodeId, String>,
        drives: impl IntoIterator<Item = &'a DriveRow>,
    ) -> FailureDomain {
        let counts = |drive: &&DriveRow| {
            let is_in_class = self.drive_class.is_none() || drive.class == self.drive_class;
            is_in_class && matches!(drive.state, DriveState::Active | DriveState::Lost)
        };
        shape_of(zones, drives.into_iter().filter(counts)).largest_domain(self.geometry)
    }

    pub fn is_remote(&self) -> bool {
        self.remote == Some(true)
    }

    /// Whether this profile tolerates fewer drive failures than `other`, or has a smaller failure domain.
    pub fn is_weaker_than(&self, other: &Self) -> bool {
        self.geometry.tolerance() < other.geometry.tolerance() || self.has_smaller_domain_than(other)
    }

    /// Always false before state machine version 14, which introduced failure domains.
    pub fn has_smaller_domain_than(&self, other: &Self) -> bool {
        self.domain.zip(other.domain).is_some_and(|(own, other)| own < other)
    }

    /// Whether a bucket with Object Lock may use this profile: it must be no weaker than STANDARD or, if it is remote,
    /// the external backup must be locked.
    pub fn suits_object_lock(&self, rows: &(impl RowSource + ?Sized)) -> Result<bool, RowError> {
        if self.is_remote() {
            return Ok(BackupRow::of(rows, BackupTarget::External)?.is_locked());
        }
        let standard = Self::get(rows, &ProfileId::STANDARD)?;
        Ok(standard.is_none_or(|standard| !self.is_weaker_than(&standard)))
    }
}

impl Row for ProfileRow {
    const TABLE: Table = Table::Profile;
    type Key = ProfileId;

    fn weight(&self) -> usize {
        32 + self.class.len() + self.drive_class.as_ref().map_or(0, String::len)
    }

    cbor_row!();
}

/// The stripes of a profile, and the size of their chunks (invariant 11).
///
/// The row is created with its profile, so a profile from before state machine version 10 has none. STANDARD has none either: its
/// totals are those of the drives' ledgers minus those of the other profiles.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct ProfileLedgerRow {
    #[n(0)]
    pub stripes: u64,
    #[n(1)]
    pub bytes: u64,
}

impl ProfileLedgerRow {
    /// Counts one more stripe.
    pub(crate) fn add(&mut self, shape: StripeShape) -> Result<(), OutOfRange> {
        self.stripes.increase(1)?;
        self.bytes.increase(Self::bytes_of(shape))
    }

    pub(crate) fn remove(&mut self, shape: StripeShape) -> Result<(), OutOfRange> {
        self.stripes.decrease(1)?;
        self.bytes.decrease(Self::bytes_of(shape))
    }

    pub(crate) fn bytes_of(shape: StripeShape) -> u64 {
        u64::from(shape.chunk_bytes).saturating_mul(shape.geometry.positions() as u64)
    }
}

impl Row for ProfileLedgerRow {
    const TABLE: Table = Table::ProfileLedger;
    type Key = ProfileId;

    cbor_row!();
}
