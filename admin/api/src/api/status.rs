//! The cluster status: redundancy of data and metadata, capacity and usage. While their redundancy is not known yet, data and
//! metadata are reported as not redundant.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backup::BackupStatus;
use super::clock::ClockStatus;
use super::consumer::Transfers;
use super::durability::Durability;
use super::problem::Problem;
use super::profile::ClassUsage;
use super::upgrade::UpgradeStatus;
use super::verdict::Verdict;
use super::{drive::Drive, node::Node, quarantine::Quarantine, recovery::Recovery, repair::RepairStatus};

/// The state of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The release of the reporting node.
    pub version: String,
    /// The wall clock time of the report, in milliseconds since the Unix epoch.
    pub as_of_ms: u64,
    /// The cluster id.
    pub cluster: String,
    /// Everything that is wrong or worth knowing, worst first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
    /// Whether the data is safe.
    pub verdict: Option<Verdict>,
    /// Whether the verdict's level is `safe` or `unprotected`: nothing has failed or awaits repair.
    pub fully_redundant: bool,
    /// Set if the cluster has been paired with another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<super::standby::StandbyStatus>,
    /// The alerts, as the responding node sees them.
    #[serde(default)]
    pub alerts: Vec<super::alert::Alert>,
    /// Why the cluster is not fully redundant; empty if it is.
    pub reasons: Vec<String>,
    /// The entries of `problems` that `reasons` does not cover, each as one line.
    pub advice: Vec<String>,
    /// The number of access keys that were encrypted with another cluster secret and are rejected.
    pub undecryptable_access_keys: u64,
    /// How full the drives are.
    pub capacity: Capacity,
    /// The geometry of the STANDARD storage class, such as `4+2`.
    pub standard: String,
    /// The drives and the data of each storage class.
    pub classes: BTreeMap<String, ClassUsage>,
    /// The redundancy of the stripes.
    pub data: DataRedundancy,
    /// The objects with reduced redundancy.
    pub degraded: DegradedObjects,
    /// The redundancy of the metadata.
    pub metadata: MetadataRedundancy,
    /// Automatic healing and the durability estimate; null while the redundancy is unknown or data is unreadable.
    pub durability: Option<Durability>,
    /// Totals over all buckets.
    pub stored: Usage,
    /// All registered nodes.
    pub nodes: Vec<Node>,
    /// All drives, except those that were removed, and replaced ones whose chunks have all been rebuilt.
    pub drives: Vec<Drive>,
    /// The progress of the repair daemon.
    pub repair: RepairStatus,
    /// Chunks that are retained because the metadata may have been rolled back.
    pub quarantine: Quarantine,
    /// The backups of the metadata.
    pub backups: Vec<BackupStatus>,
    /// Notifications, replication and migrations.
    pub transfers: Transfers,
    /// The most recent disaster recovery; null if there has been none.
    pub recovery: Option<Recovery>,
    /// The releases of the nodes, and whether an upgrade remains to be finalized.
    pub upgrade: UpgradeStatus,
    /// How the time in the operation log differs from the nodes' clocks.
    pub clock: ClockStatus,
}

/// The redundancy of the stripes. `survives_*` repeat the verdict; the counts are from the last reconciliation scan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataRedundancy {
    /// How many more drives can fail without data loss; 255 without any data. Null if data may be unreadable already, or
    /// the verdict is `unknown`.
    pub survives_drives: Option<u8>,
    /// The same for nodes; null if unknown or if there is no data.
    pub survives_nodes: Option<u8>,
    /// The same for zones; null if there is only one.
    pub survives_zones: Option<u8>,
    /// The number of stripes.
    pub stripes: u64,
    /// The number of stripes, keyed by how many more failures they tolerate.
    pub stripes_by_margin: BTreeMap<u8, u64>,
    /// Stripes that tolerate fewer failures than their geometry provides for.
    pub stripes_degraded: u64,
    /// Stripes that have too few chunks to be read.
    pub stripes_lost: u64,
    /// The stripes that the drives have lost, and whose data is read from the external backup. They are not counted as lost.
    pub stripes_in_backup: u64,
    /// How much data of `stripes_in_backup` has not been fetched from the backup yet.
    pub bytes_in_backup: u64,
    /// Stripes that cannot be read until unreachable drives return.
    pub stripes_unreachable: u64,
    /// Stripes whose number of data chunks differs from their profile's, but that have at least as many parity chunks.
    pub stripes_narrow: u64,
    /// Stripes with a chunk outside the drive class of their profile.
    pub stripes_misplaced: u64,
    /// Complete stripes that do not survive the failure domain of their profile.
    #[serde(default)]
    pub exposed: ExposedData,
    /// Stripes that will be re-encoded, now or once the set of drives is stable.
    pub stripes_to_reencode: u64,
    /// Stripes that cannot be repaired until a drive or free space is added.
    pub stripes_needing_a_drive: u64,
    /// Chunks that are missing.
    pub chunks_missing: u64,
    /// Chunks on unreachable drives.
    pub chunks_unreachable: u64,
    /// The log index of the scan; null until the first scan has finished.
    pub as_of_index: Option<u64>,
}

/// The complete stripes that do not survive the loss of a node or a zone although their profile should, and what keeps repair
/// from spreading them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExposedData {
    /// Their number.
    pub stripes: u64,
    /// The size of the chunks for which no other node or zone has room.
    pub bytes_without_room: u64,
    /// The storage classes whose stripes must be narrowed, which waits for a command after an upgrade.
    pub classes_needing_consent: Vec<String>,
    /// The storage classes with stripes for whose parity the nodes or zones are too few.
    pub classes_lacking_domains: Vec<String>,
}

/// The redundancy of the metadata. The fields about log drives describe the reporting node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetadataRedundancy {
    /// How many more drives can fail without loss of metadata.
    pub survives_drives: u8,
    /// How many more nodes can fail before the quorum is lost.
    pub survives_nodes: u8,
    /// The same for zones; null if there is only one.
    pub survives_zones: Option<u8>,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that the cluster should have.
    pub voters_target: usize,
    /// The node id of the Raft leader, if known.
    pub leader: Option<String>,
    /// The zone in which the leader should be, if one is set.
    pub leader_zone: Option<String>,
    /// On how many drives a log entry is synced before it is acknowledged.
    pub copies: u8,
    /// The ids of the drives that the operation log may use.
    pub log_drives: Vec<String>,
    /// The drives that the operation log has stopped using since the node started, by id.
    pub excluded_drives: BTreeMap<String, ExcludedDrive>,
    /// Parts of the operation log that have too few copies and are being re-replicated.
    pub under_replicated_parts: u64,
    /// The last applied log index.
    pub applied_index: u64,
    /// The log index of the last checkpoint.
    pub checkpoint_index: u64,
}

/// Why the operation log stopped using a drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExcludedDrive {
    /// The error.
    pub reason: String,
    /// Whether the cause was a lack of space.
    pub out_of_space: bool,
}

/// Totals over all buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The number of buckets.
    pub buckets: u64,
    /// The number of objects, excluding delete markers.
    pub objects: u64,
    /// The number of versions, including delete markers.
    pub versions: u64,
    /// The total size of all versions.
    pub bytes: u64,
    /// The size of small objects that are stored inline until they are moved into a stripe.
    pub bytes_in_metadata: u64,
    /// The number of buckets with versioning or history.
    #[serde(default)]
    pub buckets_with_undo: u64,
    /// The number of buckets with a quota.
    pub quotas: u64,
    /// The number of buckets that have used at least 90% of their quota.
    pub quotas_nearly_full: u64,
    /// The space that the history of all buckets holds, including deleted ones.
    pub history_bytes: u64,
    /// The part of `history_bytes` that removed and overwritten versions take.
    #[serde(default)]
    pub past_bytes: u64,
    /// The size of the parts of unfinished multipart uploads.
    #[serde(default)]
    pub upload_bytes: u64,
    /// The number of buckets whose history has reached its limit, so that writes are refused.
    pub history_limits_reached: u64,
    /// The number of running rewinds and forks.
    pub history_jobs: u64,
    /// The size of all compressed data before compression. Data that objects share counts once.
    pub compressed_bytes: u64,
    /// The part of `compressed_bytes` that compression saves, not counting parity.
    pub compression_saved_bytes: u64,
}

/// How full the cluster is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The state of the fullest drive, or `full` if `full_nodes` is not empty.
    pub state: Fullness,
    /// Whether too few drives have space for a new stripe of STANDARD.
    pub data_refused: bool,
    /// The nodes whose metadata drives are full. While there is one, all writes except deletes are refused.
    pub full_nodes: Vec<String>,
    /// The active, reachable drives, fullest first.
    pub drives: Vec<DriveCapacity>,
    /// The largest thing whose space an operator can release. Null unless a drive is full or nearly full.
    #[serde(default)]
    pub largest: Option<SpaceHolder>,
    /// An estimate of the deleted data that has not been freed yet, without parity. It is 0 if `largest` is null, or if the amount is small.
    #[serde(default)]
    pub freeing_bytes: u64,
}

/// Something that holds space on the drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpaceHolder {
    /// What it is, which decides how it is released.
    pub kind: HolderKind,
    /// Its bucket, or an empty string if it belongs to none.
    pub bucket: String,
    /// Its size, without parity.
    pub bytes: u64,
    /// The id of that bucket, which tells deleted buckets of the same name apart.
    #[serde(default)]
    pub bucket_id: String,
    /// For a bucket's history, its window.
    #[serde(default)]
    pub window_seconds: u64,
    /// For a bucket's history, the period that is guaranteed.
    #[serde(default)]
    pub guaranteed_seconds: u64,
    /// For how long the external backup keeps data on the drives after it has been released.
    #[serde(default)]
    pub backup_window_seconds: u64,
}

/// What holds space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HolderKind {
    /// The objects of a bucket, whose deletion frees their space.
    #[default]
    Objects,
    /// The objects of a bucket that keeps what is deleted, in its guaranteed history or in snapshots.
    ObjectsWithHistory,
    /// The current and old versions of a bucket.
    Versions,
    /// The versions of a bucket with Object Lock.
    Locked,
    /// The parts of unfinished multipart uploads.
    Uploads,
    /// History that is kept even on full drives.
    GuaranteedHistory,
    /// History in a bucket with snapshots, which keep it regardless of its age.
    Snapshots,
    /// History that is discarded when the drives are full.
    History,
    /// The history of a bucket that was deleted.
    DeletedBucket,
    /// History that a site keeps because it is, or was, paired with another one.
    PairedHistory,
    /// Deleted data that the restore window of the external backup needs.
    BackupWindow,
    /// Deleted data that is kept until a recovery is finished.
    Recovery,
    /// Data that is shared or compressed to such an extent that no size says what a deletion would free.
    Shared,
    /// What the filesystem of the fullest drive holds besides objects, such as the files of other programs.
    OtherFiles,
    /// A kind that a later release has added.
    #[serde(other)]
    Other,
}

/// How full a drive or the cluster is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Fullness {
    /// There is enough free space.
    #[default]
    Normal,
    /// Space is low, but writes are accepted.
    NearlyFull,
    /// New data is refused.
    Full,
}

display_as_json!(Fullness);

/// How full one drive is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveCapacity {
    /// The drive id.
    pub id: String,
    /// The path, prefixed in a cluster with the node's address.
    pub name: String,
    /// How full it is.
    pub state: Fullness,
    /// The share of its filesystem that is not available for data.
    pub used_percent: u8,
    /// The space available for data.
    pub free_bytes: u64,
}

/// Objects by redundancy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DegradedObjects {
    /// When redundancy was first reduced, in milliseconds since the Unix epoch; null while nothing is degraded.
    pub since_ms: Option<u64>,
    /// The log index of the count; null until the first count has finished.
    pub counted_at_index: Option<u64>,
    /// Whether the counts are lower bounds, because too many chunks are unavailable to track individually.
    pub truncated: bool,
    /// The counts over all buckets.
    pub total: RedundancyCounts,
    /// The buckets with degraded objects, worst first.
    pub buckets: Vec<DegradedBucket>,
    /// The number of such buckets that are not listed.
    pub more_buckets: usize,
}

/// A bucket with degraded objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DegradedBucket {
    /// The bucket name.
    pub name: String,
    /// Its objects by redundancy.
    pub counts: RedundancyCounts,
}

/// Object versions by redundancy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RedundancyCounts {
    /// Fully redundant.
    pub healthy: ObjectCount,
    /// Degraded but readable, keyed by how many more failures they tolerate.
    pub by_margin: BTreeMap<u8, ObjectCount>,
    /// Unreadable until unreachable drives return.
    pub unreachable: ObjectCount,
    /// Permanently unreadable.
    pub lost: ObjectCount,
}

/// The size of a set of object versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectCount {
    /// Latest versions that are not delete markers.
    pub objects: u64,
    /// All versions, including delete markers.
    pub versions: u64,
    /// Their total size.
    pub bytes: u64,
}

impl ClusterStatus {
    /// Whether this is a standalone server, and not a node of a cluster.
    pub fn is_standalone(&self) -> bool {
        self.nodes.len() == 1 && self.nodes[0].address.is_none()
    }

    /// The recovery that an operator has yet to finish. No space is freed meanwhile.
    pub fn unfinished_recovery(&self) -> Option<&Recovery> {
        self.recovery.as_ref().filter(|recovery| recovery.finished.is_none())
    }
}

impl Usage {
    /// The total that `cairn du` shows: all versions, history and unfinished uploads.
    pub fn total_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.past_bytes).saturating_add(self.upload_bytes)
    }
}

impl Capacity {
    /// Whether new data is refused.
    pub fn refuses_data(&self) -> bool {
        self.data_refused || !self.full_nodes.is_empty()
    }

    /// Whether an operator must free or add space.
    pub fn is_full(&self) -> bool {
        self.state == Fullness::Full
    }
}

impl RedundancyCounts {
    /// Whether any version is less than fully redundant.
    pub fn is_degraded(&self) -> bool {
        !self.by_margin.is_empty() || self.unreachable.versions + self.lost.versions > 0
    }
}
