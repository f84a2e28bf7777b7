//! Storage profiles: the geometry and drives of each storage class, and the default class of each bucket.

use cairn_core::FailureDomain;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All profiles and the buckets that use them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Profiles {
    /// The profiles.
    pub profiles: Vec<Profile>,
    /// The buckets that have been assigned a default storage class.
    pub buckets: Vec<BucketProfile>,
    /// The recommended STANDARD geometry for the current drives, if it is better than the current profile.
    pub proposed: Option<String>,
    /// The storage classes whose data is only at the location of the external backup.
    pub remote_classes: Vec<String>,
    /// The size of their data.
    pub remote_bytes: u64,
}

/// Adds a remote storage class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoteClassRequest {
    /// Its name.
    pub class: String,
}

/// One profile.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Profile {
    /// The storage class.
    pub class: String,
    /// The numbers of data and parity chunks, such as `4+2`.
    pub geometry: String,
    /// How many drives can fail without data loss.
    pub survives: usize,
    /// The ratio of stored bytes to object bytes.
    pub overhead: f64,
    /// Its drives and its data.
    pub usage: ClassUsage,
}

/// What a new stripe of a profile survives if nothing has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Survival {
    /// The geometry of the stripe. It is narrower than the profile's if the drives, nodes or zones are too few.
    pub geometry: String,
    /// The failure domain of the profile: `drive`, `node` or `zone`.
    #[schemars(with = "String")]
    pub domain: FailureDomain,
    /// How many drives can fail.
    pub drives: usize,
    /// How many nodes can fail; null if there is only one.
    pub nodes: Option<usize>,
    /// How many zones can fail; null if there is only one, or if the profile may survive one without ensuring that.
    pub zones: Option<usize>,
    /// Whether too few drives remain for a new stripe while the largest node, or zone if that is the failure domain, is down.
    pub stops_uploads: bool,
}

/// What a profile survives before and after a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SurvivalChange {
    /// The storage class.
    pub class: String,
    /// Null for a new profile.
    pub before: Option<Survival>,
    /// What it survives once the change is complete.
    pub after: Survival,
}

impl SurvivalChange {
    /// The failure domain that the profile survives only before the change, if any.
    pub fn lost_domain(&self) -> Option<FailureDomain> {
        self.before.as_ref().map(|before| before.domain).filter(|&before| before > self.after.domain)
    }

    pub fn lowers_any(changes: &[Self]) -> bool {
        changes.iter().any(|change| change.lost_domain().is_some())
    }
}

/// The drives and the data of a storage class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClassUsage {
    /// The drive class to which this storage class is confined; null if it uses all drives.
    pub drive_class: Option<String>,
    /// The number of those drives that are active.
    pub drives: usize,
    /// Whether the class's drives are too few, or on too few nodes or zones, so that new data goes to all drives.
    pub lacks_drives: bool,
    /// The size of its chunks, including parity and history. Null if it is unknown, because some profile was created before state
    /// machine version 10.
    pub stored_bytes: Option<u64>,
    /// The free space of the drives that receive its data, with each filesystem counted once. Other storage classes may share them.
    pub free_bytes: u64,
    /// An estimate of how many more bytes of objects fit, if no other class takes the space.
    pub usable_bytes: Option<u64>,
    /// The free space that remains after `usable_bytes` are written, because it is on too few drives, nodes or zones for a stripe.
    pub stranded_bytes: Option<u64>,
    /// Whether too few of those drives have space for a new stripe.
    pub full: bool,
    /// Whether a new stripe fits on those of its drives that are not nearly full.
    #[serde(default)]
    pub has_room: bool,
    /// What its new stripes survive.
    #[serde(default)]
    pub survival: Option<Survival>,
}

/// The default storage class of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketProfile {
    /// The bucket name.
    pub bucket: String,
    /// The storage class.
    pub class: String,
    /// Whether all existing objects have been re-encoded.
    pub reencoded: bool,
}

/// Adds a profile or changes its geometry and drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutProfileRequest {
    /// The storage class.
    pub class: String,
    /// The geometry, such as `4+2`, or `12+2+2` for a local reconstruction code.
    pub geometry: String,
    /// Confines the profile to the drives of this class; empty for all drives. If omitted, the current setting stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drive_class: Option<String>,
    /// The failure domain to survive: `drive`, `node` or `zone`. By default, the largest that the geometry survives at its full
    /// width.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub domain: Option<FailureDomain>,
    /// Confirms a change that tolerates fewer failures.
    #[serde(default)]
    pub allow_lower_redundancy: bool,
}

impl PutProfileRequest {
    /// Changes the geometry of STANDARD, unless that lowers its redundancy.
    pub fn standard(geometry: &str) -> Self {
        Self { class: "STANDARD".to_owned(), geometry: geometry.to_owned(), ..Self::default() }
    }
}

/// Selects a bucket and its new storage class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProfilePlanRequest {
    /// The bucket name.
    pub bucket: String,
    /// The storage class.
    pub class: String,
}

/// Assigns a storage class to a bucket and re-encodes its objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyProfileRequest {
    /// The bucket name.
    pub bucket: String,
    /// The storage class.
    pub class: String,
    /// Confirms a class that tolerates fewer failures than STANDARD or the bucket's current class.
    #[serde(default)]
    pub allow_lower_redundancy: bool,
}

/// The cost of re-encoding a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProfilePlan {
    /// The bucket name.
    pub bucket: String,
    /// The new storage class.
    pub class: String,
    /// Its geometry.
    pub geometry: String,
    /// The current storage class and geometry.
    pub current: String,
    /// The most that will be read: the size of all versions.
    pub bytes: u64,
    /// The space that the re-encoded data needs. The old data is reclaimed about ten minutes later.
    pub written_bytes: u64,
    /// The free space of the new class's drives.
    pub free_bytes: u64,
    /// How many drives can fail once an object has been re-encoded.
    pub survives: usize,
    /// Whether the new class survives fewer drive failures than STANDARD or the current class.
    pub lowers_redundancy: bool,
    /// Whether objects then survive fewer failures of nodes or zones than with the current class.
    pub loses_failure_domains: bool,
    /// What the bucket's objects survive before and after.
    #[serde(default)]
    pub survival: Option<SurvivalChange>,
    /// The estimated duration on an idle cluster.
    pub seconds: u64,
    /// Why the change is not possible.
    pub refused: Option<String>,
}

/// Selects a geometry for STANDARD, or for another profile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandardPlanRequest {
    /// The geometry; by default, a better one that the drives allow.
    pub geometry: Option<String>,
    /// The storage class; by default STANDARD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// A new drive class; empty for all drives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drive_class: Option<String>,
    /// The failure domain to survive: `drive`, `node` or `zone`. By default, the largest that the geometry survives at its full
    /// width.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub domain: Option<FailureDomain>,
}

/// The plan for a new geometry of STANDARD.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandardPlan {
    /// Null if no geometry was requested and the drives allow no better one, or if another class or a drive class was named.
    pub change: Option<GeometryChange>,
    /// What the profile survives before and after; null if no geometry was requested.
    #[serde(default)]
    pub survival: Option<SurvivalChange>,
}

/// The estimated effect and cost of a new geometry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GeometryChange {
    /// The current geometry.
    pub from: GeometryEffect,
    /// The new geometry, once the data has been re-encoded.
    pub to: GeometryEffect,
    /// The size of the data to re-encode, without parity.
    pub data_bytes: u64,
    /// Why re-encoding could not finish, and what to do first.
    pub obstacle: Option<String>,
}

/// What a geometry provides on the current drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GeometryEffect {
    /// The numbers of data and parity chunks, such as `2+1`.
    pub geometry: String,
    /// The number of drives that it needs.
    pub drives: usize,
    /// How many of them can fail without data loss.
    pub survives: usize,
    /// What its stripes survive, including nodes and zones.
    #[serde(default)]
    pub survival: Option<Survival>,
    /// How many more bytes of objects fit, after garbage collection.
    pub usable_bytes: u64,
}

impl GeometryEffect {
    /// The command that gives STANDARD this geometry and, in a cluster, this failure domain.
    pub fn command(&self) -> String {
        match self.survival.as_ref().filter(|survival| survival.nodes.is_some()) {
            Some(survival) => format!("cairn profile set-default {} --survives {}", self.geometry, survival.domain),
            None => format!("cairn profile set-default {}", self.geometry),
        }
    }
}

/// Decides whether a bucket may use remote storage classes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AllowRemoteRequest {
    /// The bucket's name.
    pub bucket: String,
    /// If false, no more data is moved. What is remote already stays so.
    pub allowed: bool,
}
