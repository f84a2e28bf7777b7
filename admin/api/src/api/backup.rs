//! The backups of the metadata and of object data. The key and the credentials of a backup can be set, but never read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How to reach an S3 bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Access {
    /// `https://HOST[:PORT]` or `http://HOST[:PORT]`. The default is the region's endpoint at AWS.
    pub endpoint: Option<String>,
    /// The region in the signatures.
    pub region: String,
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The token of temporary credentials. They can read a backup, but are refused for writing one.
    pub session_token: Option<String>,
    /// The certificate authorities to trust instead of the system's, in PEM format.
    pub ca_pem: Option<String>,
}

cairn_core::opaque_debug!(S3Access, endpoint);

/// One of the two backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupTarget {
    /// The backup in the cluster's own stripes.
    #[default]
    Drives,
    /// The encrypted backup in a directory or an S3 bucket.
    External,
}

display_as_json!(BackupTarget);

/// Names a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// The backup.
    pub target: BackupTarget,
}

/// Enables the external backup, or replaces its settings.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnableExternalRequest {
    /// An absolute path on the nodes, `file:///PATH` or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The key that encrypts the backup, as 64 hexadecimal digits.
    pub key: String,
    /// How far back a restore can go; at most a year. Deleted data is kept for this long.
    pub window_seconds: u64,
    /// Required for an `s3://` location.
    pub s3: Option<S3Access>,
    /// Whether object data is backed up too. The default is true for a new backup; an existing one keeps its setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<bool>,
    /// The upload limit for object data, or 0 for no limit. If omitted, the current limit stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// How long each file stays under Object Lock after it was last needed, or 0 for no lock. If omitted, the current setting
    /// stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_seconds: Option<u64>,
    /// Whether to begin a new backup if the current backup location has lost all its files.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub start_over: bool,
}

cairn_core::opaque_debug!(EnableExternalRequest, window_seconds);

/// Decides whether the external backup copies the object data of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BucketBackupRequest {
    /// The bucket's name.
    pub bucket: String,
    /// Whether its data is left out.
    pub excluded: bool,
}

/// The external backup is enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnabledExternal {
    /// The directory, or the bucket and its endpoint.
    pub location: String,
    /// How far back a restore can go.
    pub window_seconds: u64,
    /// The nodes that are down, and whose access to the directory could therefore not be checked.
    pub unchecked_nodes: Vec<String>,
    /// Whether the cluster only reads the backup location, because of a restore.
    pub read_only: bool,
    /// Whether the backup is suspended until this cluster takes over the location, which is an outdated copy or has another
    /// writer.
    pub needs_takeover: bool,
    /// Whether object data is backed up too.
    pub data: bool,
    /// The limit on the upload of object data.
    pub bytes_per_second: Option<u64>,
    /// How long each file stays under Object Lock after it was last needed.
    pub lock_seconds: Option<u64>,
}

/// The state of both backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backups {
    /// A backup that contains this log index has every change that was committed before the request.
    pub last_change_index: u64,
    /// The backup on the drives, and the external one.
    pub backups: Vec<BackupStatus>,
}

/// The state of one backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// Which backup this is.
    pub target: BackupTarget,
    /// Whether it is being written.
    pub enabled: bool,
    /// The directory, or the bucket and its endpoint, of the external backup.
    pub location: Option<String>,
    /// How far back a restore from the external backup can go.
    pub window_seconds: Option<u64>,
    /// The newest point that can be restored; null until the first backup is complete.
    pub last: Option<BackupPoint>,
    /// The age of `last`. It grows while the cluster is idle, because nothing needs a backup then.
    pub age_seconds: Option<u64>,
    /// Whether the backup is enabled, and some committed change is not in it yet.
    pub pending: bool,
    /// Garbage collection keeps all data that a restore to this or a later log index needs.
    pub hold_index: Option<u64>,
    /// Whether garbage collection has stopped waiting for this backup, so that a restore may lack deleted data.
    pub hold_released: bool,
    /// Null unless the latest attempt failed.
    pub failure: Option<BackupFailure>,
    /// The progress of a long upload.
    pub upload: Option<BackupProgress>,
    /// Whether writes to the backup are paused, because a recovery is unfinished or `as_of_ms` is set.
    pub paused: bool,
    /// After `cairn restore --as-of`: the backup is read as it was at this time, in milliseconds since the Unix epoch.
    pub as_of_ms: Option<u64>,
    /// Whether the backup has stopped because another copy of the cluster has written to the backup location.
    pub displaced: bool,
    /// If another copy of the cluster was refused at the backup location, the log index where that copy's backup ends.
    pub rival_index: Option<u64>,
    /// If data was freed before it left the restore window, the oldest log index that still has all its data.
    pub shortened_to_index: Option<u64>,
    /// Null unless the backup has or receives object data.
    pub data: Option<DataBackupStatus>,
    /// The state of Object Lock; null unless the backup's files are locked.
    pub lock: Option<BackupLock>,
    /// Whether the backup has been behind or failing for longer than its threshold.
    #[serde(default)]
    pub lapsed: bool,
    /// Why the latest upload of object data failed.
    pub upload_error: Option<String>,
    /// The buckets whose object data is left out.
    #[serde(default)]
    pub excluded_buckets: Vec<String>,
    /// The buckets that hold the backup of another cluster, and that no operator has excluded or included.
    #[serde(default)]
    pub nested_backups: Vec<String>,
}

/// The object data in the external backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataBackupStatus {
    /// Whether all object data is backed up. If not, the backup has only the data of remote storage classes, and what was
    /// uploaded while this was still enabled.
    pub enabled: bool,
    /// The newest point that can be restored onto new drives with all its data. Null until there is such a point, and after a
    /// backup file is lost.
    pub complete_point: Option<BackupPoint>,
    /// The age of `complete_point`. It grows while the cluster is idle.
    pub age_seconds: Option<u64>,
    /// How long the cluster has run since the oldest change that is in no complete point, or since the backup began to fail.
    pub behind_seconds: u64,
    /// The data that awaits its upload. An estimate while `sweeping`.
    pub backlog_bytes: u64,
    /// Whether the backup is uploading data that was written before it began, or whose backup copy was lost.
    pub sweeping: bool,
    /// Whether the backup location has never had a complete restore point.
    #[serde(default)]
    pub first_upload: bool,
    /// Deleted data that the drives keep until it is uploaded.
    pub kept_bytes: u64,
    /// The number of files with object data.
    pub packs: u64,
    /// Their size, including deleted data.
    pub stored_bytes: u64,
    /// The part of `stored_bytes` that no object needs. It is kept for restore points, or because it shares a file with live
    /// data.
    #[serde(default)]
    pub deleted_bytes: u64,
    /// The data in remote storage classes, which has no other copy.
    pub remote_bytes: u64,
    /// The size of the data whose backup file is missing or damaged.
    pub lost_bytes: u64,
    /// The part of `lost_bytes` that is in remote storage classes.
    pub lost_remote_bytes: u64,
    /// The buckets with objects that are still only at the source of a migration, and thus in no restore point.
    pub uncopied_buckets: u64,
    /// The limit on the upload.
    pub bytes_per_second: Option<u64>,
}

/// The Object Lock on the files of the external backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupLock {
    /// How long each file stays locked after it was last needed.
    pub seconds: u64,
    /// Until when all files are locked, in milliseconds since the Unix epoch; null while they are being locked.
    pub until_ms: Option<u64>,
    /// Whether the locks expire sooner than they should, because their renewal is late.
    pub overdue: bool,
}

/// This cluster owns the location of its external backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakenOver {
    /// The number of the timeline (one history of the log in the backup) that this cluster begins; null if it already owned the
    /// location.
    pub timeline: Option<u64>,
}

/// A position in the operation log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPoint {
    /// The log index.
    pub index: u64,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Why a backup is not being updated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupFailure {
    /// The time of the first of the consecutive failures, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The latest error.
    pub reason: String,
    /// When garbage collection will stop waiting for the backup; earlier if drives run low on space. Null if it does not wait, or has no time limit.
    pub hold_until_ms: Option<u64>,
}

/// How much of an upload or a verification is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupProgress {
    /// The bytes so far.
    pub done_bytes: u64,
    /// The bytes in all; 0 until that is known.
    pub total_bytes: u64,
}

/// What the files of a backup can restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupContents {
    /// Which backup this is.
    pub target: BackupTarget,
    /// The number of files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Oldest first.
    pub ranges: Vec<BackupRange>,
    /// For each timeline, the oldest and the newest point that can be restored onto new drives with all object data.
    pub data_ranges: Vec<BackupRange>,
    /// Files that were found to be damaged or missing. Only a verification reads all files.
    pub problems: Vec<String>,
}

/// Consecutive log indexes, to any of which the metadata can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRange {
    /// The timeline of these indexes. Each recovery, rollback or change of owner begins a timeline with a higher number.
    pub timeline: u64,
    /// The oldest point.
    pub first: BackupPoint,
    /// The newest point.
    pub last: BackupPoint,
}

/// Starts a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartVerificationRequest {
    /// The backup.
    pub target: BackupTarget,
    /// The fraction of the object data files to read, in parts per million. By default they are only listed, not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample_ppm: Option<u64>,
}

/// Polls a verification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerificationRequest {
    /// The verification's id.
    pub id: u64,
    /// How many seconds to wait for it to finish; at most 20.
    #[serde(default)]
    pub wait: u64,
}

/// A running or finished verification, which reads and authenticates every metadata file and a sample of the data files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupVerification {
    /// The verification's id, which is valid only on the node that started it.
    pub id: u64,
    /// Which backup is verified.
    pub target: BackupTarget,
    /// Whether it has finished or failed.
    pub finished: bool,
    /// The number of files read so far.
    pub files: u64,
    /// How many of the files read so far hold object data; null if the backup has no object data.
    pub packs: Option<u64>,
    /// The bytes read so far.
    pub progress: BackupProgress,
    /// The problems found. If the verification has finished without problems and without a `failure`, every file is intact and
    /// the newest point can be restored.
    pub problems: Vec<String>,
    /// Why it could not be completed.
    pub failure: Option<String>,
}

impl cairn_jobs::Report for BackupVerification {
    fn is_finished(&self) -> bool {
        self.finished
    }

    fn fail(&mut self, reason: String) {
        self.finished = true;
        self.failure = Some(reason);
    }
}
