//! The verdict on the safety of the data. The responding node computes it; the CLI and the console only display it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::status::ClusterStatus;

/// Whether the data is safe, and why not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// The worst level of any finding.
    pub level: SafetyLevel,
    /// Whether any of the `problems` is a `warning` or `critical`. `cairn status` then exits with 3.
    pub needs_attention: bool,
    /// What was found, worst first.
    pub findings: Vec<SafetyFinding>,
    /// How many failures the object data survives. If there is no data yet, `drives` is the number that the STANDARD profile
    /// tolerates.
    pub data: SafetyMargin,
    /// How many failures the metadata and its quorum survive.
    pub metadata: SafetyMargin,
    /// The ids of the drives that count as failed.
    pub failed_drives: Vec<String>,
    /// The protections, such as backups, that are configured but do not work. They do not affect `level`.
    #[serde(default)]
    pub lapses: Vec<Lapse>,
}

/// A protection other than redundancy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// The external backup, and the one on the drives.
    Backup,
    /// The replicas of buckets.
    Replication,
    /// The periodic verification of all chunks.
    Scrub,
    /// The TLS certificates.
    Certificate,
    /// The standby site.
    Standby,
    /// A protection that a later release has added.
    #[serde(other)]
    Other,
}

display_as_json!(Protection);

impl Protection {
    /// The protections that this release knows.
    pub const ALL: [Self; 5] = [Self::Backup, Self::Replication, Self::Scrub, Self::Certificate, Self::Standby];
}

/// A protection that has lapsed: for example, the backup has been behind for longer than its threshold. The texts contain no
/// secret, no object key and no error message from another server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lapse {
    /// What it is about.
    pub protection: Protection,
    /// The backup, target, drive or node.
    pub subject: String,
    /// What was seen.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

/// How safe the data is, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SafetyLevel {
    /// Data and metadata survive the drives, and the node or zone, that the profiles provide for, and the failure of any one disk.
    Safe,
    /// Nothing has failed, but the installation is not set up to survive the failures that `safe` requires.
    Unprotected,
    /// Nothing is known to be wrong, but the check has not finished.
    #[default]
    Unknown,
    /// Something has failed, or some data survives fewer failures than its profile specifies.
    Degraded,
    /// Like `degraded`, and one more drive failure can lose data.
    AtRisk,
    /// There may have been more failures than some data tolerates.
    MayBeUnreadable,
    /// The metadata of a member differs from that of the others.
    Diverged,
    /// A scan has found stripes with too few chunks.
    Lost,
}

display_as_json!(SafetyLevel);

/// How many more failures can be survived in the worst case. A field is null if its number is not known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SafetyMargin {
    /// Drives; negative if too many may have failed already.
    pub drives: Option<i32>,
    /// Nodes.
    pub nodes: Option<u8>,
    /// Zones; also null if there is only one zone.
    pub zones: Option<u8>,
}

/// One reason for a verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SafetyFinding {
    /// What it is about.
    pub kind: FindingKind,
    /// The level that it causes.
    pub level: SafetyLevel,
    /// What was seen.
    pub message: String,
    /// What to do; null if repair resolves it, or if it depends on the state of a drive or a node. `problems` always has it.
    pub remedy: Option<String>,
    /// The id of the failed node or drive that the finding is about, if any.
    pub subject: Option<String>,
    /// Whether the finding is a usual consequence of a node or drive failure, so that a summary which names that failure can omit
    /// it.
    pub is_effect: bool,
}

/// What a finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// A member has diverged.
    Diverged,
    /// A node that votes or holds drives is down.
    NodeDown,
    /// Running nodes cannot reach each other.
    BrokenLink,
    /// A drive has failed, or has not been rebuilt.
    DriveFailed,
    /// Stripes lack chunks.
    ChunksMissing,
    /// Some data is read from the external backup, because the drives have lost it or still lack it after a restore.
    OnlyInBackup,
    /// Data in a remote storage class has its only copy in the external backup.
    RemoteData,
    /// Objects are served from the source files of a migration, and have not been copied yet.
    NotCopied,
    /// Stripes have less parity than their profile.
    BelowProfile,
    /// The metadata lacks copies.
    MetadataDegraded,
    /// Repair cannot proceed.
    RepairBlocked,
    /// The check has not finished.
    Unchecked,
    /// A profile that is in use has no parity.
    NoParity,
    /// Drives share a physical disk.
    SharedDisk,
    /// Drives or keys are in a container's writable layer, and not on a volume.
    NoVolume,
    /// A filesystem cannot support one of Cairn's guarantees.
    WeakFilesystem,
    /// Complete stripes do not survive the loss of a node or a zone, although their profile says so.
    TooFewNodes,
    /// A profile survives only drives, although the cluster could survive a node.
    NoNodeSurvived,
    /// Too few drives remain for a new stripe while one node or zone is down.
    WritesNeedEveryNode,
    /// The metadata survives fewer drive failures than the data, although nothing has failed.
    WeakMetadata,
    /// A node has not reported everything that a verdict needs.
    EarlierRelease,
    /// A standalone server serves only reads, because drives that hold its operation log are missing.
    ReadOnly,
    /// A standalone server has so few drives left that it writes new data with less parity than its profile.
    ReducedWrites,
    /// A standalone server has no usable witness, so it would stop writing if half of its drives failed.
    NoWitness,
    /// A kind that a later release has added.
    #[serde(other)]
    Other,
}

impl SafetyFinding {
    pub fn new(kind: FindingKind, level: SafetyLevel, message: String) -> Self {
        Self { kind, level, message, remedy: None, subject: None, is_effect: false }
    }
}

impl SafetyLevel {
    /// Every level, from best to worst.
    pub const ALL: [Self; 8] = [
        Self::Safe,
        Self::Unprotected,
        Self::Unknown,
        Self::Degraded,
        Self::AtRisk,
        Self::MayBeUnreadable,
        Self::Diverged,
        Self::Lost,
    ];

    /// Whether it is known that nothing has failed or awaits repair.
    pub fn is_healthy(self) -> bool {
        self <= Self::Unprotected
    }
}

impl SafetyMargin {
    /// The drives that can still fail: 0 if too many have already.
    pub fn spare_drives(self) -> Option<u8> {
        self.drives.map(|drives| u8::try_from(drives.max(0)).unwrap_or(u8::MAX))
    }
}

impl Verdict {
    /// The messages of the findings that need attention.
    pub fn problems(&self) -> Vec<String> {
        self.findings.iter().filter(|it| !it.level.is_healthy()).map(|it| it.message.clone()).collect()
    }

    /// Whether the worst finding is that data is read from the external backup.
    pub fn depends_on_backup(&self) -> bool {
        self.findings.first().is_some_and(|finding| finding.kind == FindingKind::OnlyInBackup)
    }

    /// The findings that need no attention, and only describe the installation.
    pub fn caveats(&self) -> impl Iterator<Item = &SafetyFinding> {
        self.findings.iter().filter(|finding| finding.level.is_healthy())
    }
}

impl ClusterStatus {
    /// The verdict, whose level is `unknown` until [`Self::set_verdict`].
    pub fn verdict(&self) -> Verdict {
        self.verdict.clone().unwrap_or_default()
    }

    /// Sets the verdict, and also the fields that repeat parts of it for older clients.
    pub fn set_verdict(&mut self, verdict: Verdict) {
        self.fully_redundant = verdict.level.is_healthy();
        self.reasons = verdict.problems();
        let is_known = verdict.level != SafetyLevel::Unknown && verdict.data.drives >= Some(0);
        let data = if is_known { verdict.data } else { SafetyMargin::default() };
        let is_empty = !self.has_chunks() && self.stored.bytes_in_metadata == 0;
        self.data.survives_drives = data.spare_drives().map(|drives| if is_empty { u8::MAX } else { drives });
        self.data.survives_nodes = data.nodes;
        self.data.survives_zones = data.zones;
        self.metadata.survives_drives = verdict.metadata.spare_drives().unwrap_or(0);
        self.metadata.survives_nodes = verdict.metadata.nodes.unwrap_or(0);
        self.metadata.survives_zones = verdict.metadata.zones;
        self.verdict = Some(verdict);
    }

    /// Whether any stripe exists.
    pub fn has_chunks(&self) -> bool {
        self.drives.iter().any(|drive| drive.chunks > 0)
    }
}
