//! Every kind of problem, with its name and its page. `cairn explain` prints these pages, and `docs/reference/problems.md` is
//! generated from them.

/// Defines [`ProblemKind`]. The documentation comment of each variant is its page.
macro_rules! problem_kinds {
    ($($(#[doc = $page:literal])+ $kind:ident = $name:literal, $title:literal;)+) => {
        /// A kind of problem. Problems of equal severity are listed in this order.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemKind {
            $($(#[doc = $page])+ $kind,)+
        }

        impl ProblemKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// The name in JSON, metrics and alerts. It never changes.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)+
                }
            }

            /// A clause for a headline.
            pub fn title(self) -> &'static str {
                match self {
                    $(Self::$kind => $title,)+
                }
            }

            /// What the problem means and how it is solved, as lines of text.
            pub fn page(self) -> String {
                let lines: &[&str] = match self {
                    $(Self::$kind => &[$($page,)+],)+
                };
                lines.iter().map(|line| line.trim().to_owned() + "\n").collect()
            }
        }
    };
}

impl ProblemKind {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Whether problems of this kind come from the findings of the verdict on safety.
    pub fn is_about_redundancy(self) -> bool {
        self <= Self::NodeUnchecked
    }
}

problem_kinds! {
    // The kinds up to `NodeUnchecked` are about redundancy.

    /// Fewer than a majority of the voters can reach each other. No request is served meanwhile, and
    /// nothing is lost.
    ///
    /// Start the voters that are down, or restore the network between them. Service then resumes by itself.
    /// If they are permanently lost, erase no drive, and follow docs/how-to/disaster-recovery.md.
    NoQuorum = "no-quorum", "there is no quorum";

    /// Some objects cannot be read: more of their chunks are missing or damaged than their parity can
    /// replace, and the backup does not have them.
    ///
    /// First bring back every disk that can still be read, read-only if necessary. Then list the objects
    /// with `cairn unreadable`, and upload them again or delete them. See docs/how-to/disk-errors.md.
    DataLost = "data-lost", "some data is lost";

    /// The metadata of one node differs from that of the others, usually because some nodes were restored
    /// from disk snapshots. That node serves no requests until you choose which metadata to keep.
    ///
    /// `cairn recover rejoin` keeps the metadata of the cluster, and discards the writes that only this
    /// node has. To keep those instead, see docs/how-to/troubleshooting.md.
    NodeDiverged = "node-diverged", "a node has diverged";

    /// More drives are unavailable, or more blocks are damaged, than some of the data tolerates. The data
    /// is not lost if those drives return.
    ///
    /// Start the nodes that are down, and mount the missing disks. Do not erase or discard a failed disk.
    /// `cairn unreadable` lists the affected objects.
    DataUnreadable = "data-unreadable", "some data may be unreadable";

    /// Too few of the drives that hold the operation log work, so no change can be recorded. A server that
    /// has started in this state still serves reads.
    ///
    /// The next step depends on whether a disk is missing, hangs or is read-only. Follow it before any
    /// other advice, because a server that cannot write refuses most commands.
    WritesStopped = "writes-stopped", "writes have stopped";

    /// Applying a log entry made the node panic, which is a bug in Cairn. The node stays at that entry and
    /// serves no requests.
    ///
    /// Start it with the release that the other nodes run. If that does not help, let it rejoin, and report
    /// the bug. See docs/how-to/troubleshooting.md.
    NodeHalted = "node-halted", "a node has halted";

    /// Two nodes are running, but one cannot connect to the other. Requests to a node that cannot reach the
    /// leader fail, and the cluster tolerates fewer failures.
    ///
    /// Each node must reach the peer port of every other node. Check the network and the firewalls.
    LinkBroken = "link-broken", "some nodes cannot reach each other";

    /// A node does not respond, or is still starting. The other nodes serve the requests. After the grace
    /// period, 15 minutes by default, its data is rebuilt on them if they have enough drives.
    ///
    /// Start the node. If the machine is permanently lost, remove the node with `cairn node rm`, as
    /// described in docs/how-to/cluster-operations.md.
    NodeDown = "node-down", "a node is down";

    /// A drive is missing, does not respond, or returns errors on writes. Reads use the other drives. The
    /// problem lasts until the drive works again, or has been replaced or removed.
    ///
    /// If a cable or a mount was at fault, correct that and restart the server. Otherwise mount a new disk,
    /// and replace the drive. Keep the old disk attached until the status is healthy, because Cairn copies
    /// what it can still read from it. See docs/how-to/disk-errors.md.
    DriveFailed = "drive-failed", "a drive has failed";

    /// The drives lack some data, after a restore or a loss, and reads fetch it from the external backup.
    /// If the backup fails now, that data is lost.
    ///
    /// After a restore, run `cairn recover finish`. The data is then copied to the drives in the
    /// background.
    DataOnlyInBackup = "data-only-in-backup", "some data is only in the backup";

    /// Some stripes lack chunks, although no drive has failed. This follows a restart of a node, or the
    /// discovery of damaged blocks.
    ///
    /// Repair rebuilds the chunks by itself, unless it is paused or has no drive or space for them.
    /// `cairn repair status` shows the progress.
    DataDegraded = "data-degraded", "some data is degraded";

    /// Some data is stored with less parity than its storage class specifies, because the profile was
    /// changed, or too few drives worked when it was written.
    ///
    /// It is re-encoded in the background as soon as there are enough drives and free space.
    DataBelowProfile = "data-below-profile", "some data has less parity than its profile";

    /// A part of the operation log or of the metadata is on fewer drives than it should be, or a node
    /// cannot write its copy.
    ///
    /// Missing copies are restored in the background. If the status quotes an error, check the disks of
    /// that node and their free space.
    MetadataDegraded = "metadata-degraded", "the metadata lacks copies";

    /// Nothing is known to be wrong, but the drives have not been compared with the metadata since the last
    /// start, or the voters are electing a leader.
    ///
    /// This normally ends within seconds, and takes minutes with many millions of objects. An alert is sent
    /// only after 15 minutes.
    RedundancyUnknown = "redundancy-unknown", "the redundancy is being checked";

    /// A drive or the state directory is in the writable layer of a container, and is deleted with that
    /// container.
    ///
    /// Put both on volumes. See docs/how-to/containers.md.
    NotOnAVolume = "not-on-a-volume", "data or keys are not on a volume";

    /// A storage class has no parity, as is usual with one drive. If that drive fails, the data is lost,
    /// unless there is an external backup.
    ///
    /// Add a drive on a second disk, and accept the offer to mirror the data. See docs/how-to/few-disks.md.
    NoRedundancy = "no-redundancy", "the data has no redundancy";

    /// Several drives are on one physical disk, so they fail together. This is normal for `cairn dev`.
    ///
    /// To survive the failure of a disk, give each drive its own: add a drive on a new disk, and drain one
    /// of the old ones.
    SharedDisk = "shared-disk", "drives share a disk";

    /// The metadata survives fewer failures than the profiles provide for the data. Without the
    /// metadata, the objects cannot be read.
    ///
    /// A single server copies its metadata to new drives by itself. In a cluster, add drives to the voters,
    /// or add nodes.
    WeakMetadata = "weak-metadata", "the metadata has less redundancy than the data";

    /// Objects in a remote storage class are stored only at the location of the external backup. They are
    /// as safe as that location, and cannot be read while it fails.
    ///
    /// Keep a copy of the backup key. To give them local redundancy again, copy them to another storage
    /// class. See docs/how-to/storage-tiers.md.
    RemoteData = "remote-data", "remote data has only one copy";

    /// A migration is paused or failing, could not copy some keys, or still serves objects from the files
    /// of its source. Those files are neither repaired nor backed up by Cairn.
    ///
    /// `cairn migrate status` shows the progress and the errors. See docs/how-to/migrate.md.
    MigrationUnfinished = "migration-unfinished", "a migration is unfinished";

    /// Some stripes do not survive the loss of a node or a zone, although their profile says so. They were
    /// written or rebuilt while too few nodes were up, or before the profile was changed.
    ///
    /// Repair spreads them by itself. If it cannot, the next step says why: it is paused, a node lacks
    /// space, or the stripes of an earlier release must be narrowed. See docs/how-to/failure-domains.md.
    DataOnTooFewNodes = "data-on-too-few-nodes", "some data is on too few nodes";

    /// A profile survives the loss of drives, but one node may hold more of a stripe than the stripe can
    /// lose. The profile is too wide for the nodes, or was chosen before they were added.
    ///
    /// The next step names a profile that survives a node. Its command shows a plan first. See
    /// docs/how-to/failure-domains.md.
    ProfileSurvivesNoNode = "profile-survives-no-node", "a profile does not survive the loss of a node";

    /// The data survives the loss of any node, but without one of them too few drives have room for a new
    /// stripe. Objects can then be read, but uploads are refused.
    ///
    /// Add drives to the other nodes. See docs/how-to/failure-domains.md.
    WritesNeedEveryNode = "writes-need-every-node", "uploads would stop after the loss of a node";

    /// A server can keep writing on half of its drives only if a file on another disk, the witness, records
    /// which drives are current. That file is in the state directory, which is on the same disk as a drive
    /// or cannot be written.
    ///
    /// A node of a cluster then loses its vote with the drive, and only a quorum can readmit it. If most
    /// voters lose a drive at once, the cluster stops until a drive returns or you run `cairn recover`.
    ///
    /// Move the state directory to a disk that holds no drive. See docs/how-to/one-machine.md.
    NoWitness = "no-witness", "writes would stop after a drive failure";

    /// The filesystem of a drive lacks something that Cairn relies on. For example, it is in memory, or it
    /// cannot reserve space. The message says what follows from that.
    ///
    /// Use ext4 or XFS on a local disk. See docs/how-to/filesystems.md.
    WeakFilesystem = "weak-filesystem", "a filesystem has limits";

    /// A node has not reported its disks or its keys, because it has just started, is overloaded, or runs
    /// an earlier release. The results of those checks are unknown.
    ///
    /// Ask again in a minute. During an upgrade, the problem ends when the node runs the new release.
    NodeUnchecked = "node-unchecked", "a node has not been checked";

    /// A drive has no room for more data. If too few drives have room, uploads are refused with the status
    /// 507. Reads and deletes still work. While the other drives of a cluster have room, this is only a note.
    ///
    /// The next step names the largest thing whose space you can release. Deleting objects frees nothing
    /// while history, snapshots or old versions keep them. Never delete files in the directory of a drive.
    /// See docs/how-to/capacity.md.
    DriveFull = "drive-full", "a drive is full";

    /// At least 90% of the filesystem of a drive is used or reserved. Uploads will be refused when it is full.
    ///
    /// The next step names the largest thing whose space you can release. You can also enlarge the
    /// filesystem, or add a drive and rebalance. See docs/how-to/capacity.md.
    DriveNearlyFull = "drive-nearly-full", "a drive is nearly full";

    /// The free space of a drive has shrunk on at least three of the last seven days, and at that rate the
    /// drive will be nearly full within two weeks. A burst of uploads on one or two days does not count.
    ///
    /// `cairn du` shows what uses the space. Release some, or add a drive and rebalance. The forecast is
    /// revised once a day.
    DriveFillingUp = "drive-filling-up", "a drive is filling up";

    /// A drive has returned damaged data or errors. Cairn repairs the data from the other drives. A single
    /// bad block is only noted. From five damaged chunks or twenty failed reads on, the disk is probably
    /// deteriorating, and an alert is sent.
    ///
    /// Replace the drive while it still works. If the cause was something else, such as a cable, reset the
    /// counts with `cairn drive clear`. See docs/how-to/disk-errors.md.
    DriveErrors = "drive-errors", "a drive keeps returning errors";

    /// Objects are encrypted with a master key that a node does not have, or has in a different form. They
    /// cannot be read through that node.
    ///
    /// Restore the key to the key file, and run `cairn kms reload`. Each node checks this once a day,
    /// and when its keys change. With more than a million object versions, only `cairn kms status` checks
    /// it. See docs/how-to/keys.md.
    MasterKeyMissing = "master-key-missing", "a master key is missing";

    /// A node cannot read its key file or cannot use Vault, or the nodes have different keys. A node
    /// without its key file keeps the keys in memory, but would not start again.
    ///
    /// Give all nodes the same key file and Vault settings. `cairn kms status` shows what each one has.
    MasterKeysUnavailable = "master-keys-unavailable", "the master keys are not available";

    /// These access keys were encrypted with another cluster secret, so requests that use them are
    /// rejected. This happens if the state directory was lost or replaced.
    ///
    /// Restore the previous cluster.json if it was not stolen. Otherwise remove the keys, and add new ones.
    /// See docs/how-to/keys.md.
    AccessKeysUndecryptable = "access-keys-undecryptable", "some access keys cannot be decrypted";

    /// A file that holds a secret can be read by every user of its machine, or is on the same disk as the
    /// data and would be lost or stolen with it.
    ///
    /// Restrict its permissions, or move the state directory. If someone may have read the file, follow
    /// docs/how-to/after-a-leak.md.
    KeyFileExposed = "key-file-exposed", "a key file is exposed";

    /// A backup is failing, has stopped, or lacks recent changes. A restore from it would lose those
    /// changes. An alert is sent when the delay passes its threshold, an hour by default.
    ///
    /// `cairn backup status` shows the cause. The backup catches up by itself once that is removed. See
    /// docs/how-to/backup.md.
    BackupBehind = "backup-behind", "a backup is behind";

    /// A target does not receive the replicas or the notifications of some buckets, or receives them late.
    /// For a replica, an alert is sent when the delay passes its threshold, an hour by default.
    ///
    /// `cairn target status` shows the cause. The changes are kept and sent once it is removed. See
    /// docs/how-to/targets.md.
    TargetBehind = "target-behind", "a replica is behind";

    /// The standby does not follow the primary, or this site is fenced or has stopped in the middle of a
    /// switch. A failover would lose the changes that the standby lacks.
    ///
    /// `cairn standby status` shows the cause. See docs/how-to/standby.md.
    StandbyBehind = "standby-behind", "the two sites are not in sync";

    /// This site was the primary, and may have accepted writes that the other site never received before it
    /// took over. They are kept in a snapshot.
    ///
    /// Copy what you need to the new primary, and then remove the snapshot. See docs/how-to/standby.md.
    StandbyUnsentWrites = "standby-unsent-writes", "some writes never reached the other site";

    /// A scrub reads all data of a drive to find damaged blocks while they can still be repaired. This one
    /// has not finished within its threshold, two weeks by default.
    ///
    /// `cairn scrub start` reads faster. If that does not finish either, check the disk.
    ScrubOverdue = "scrub-overdue", "a scrub is overdue";

    /// A TLS certificate has expired, or expires within its threshold, two weeks by default. Clients or
    /// other nodes reject an expired certificate.
    ///
    /// Replace its files. The node reloads them within seconds. See docs/how-to/tls.md.
    CertificateExpiring = "certificate-expiring", "a certificate must be renewed";

    /// The metadata was recovered to an earlier point. Until you accept the result, no space is freed, and
    /// nothing is written to the external backup or to targets. A restore drill stays in this state.
    ///
    /// Read the report of `cairn recover status`, and then run `cairn recover finish`. See
    /// docs/how-to/disaster-recovery.md.
    RecoveryUnfinished = "recovery-unfinished", "a recovery is unfinished";

    /// The drives have chunks that the metadata does not know, so the metadata may have been rolled back,
    /// for example by a restored disk snapshot. The chunks are kept, because they may hold acknowledged
    /// writes.
    ///
    /// Inspect them with `cairn repair quarantine ls`. See docs/reference/rare-cases.md.
    ChunksQuarantined = "chunks-quarantined", "some chunks are quarantined";

    /// The clock of a node differs from the others by more than five seconds, or the time in the operation
    /// log differs from the clocks. Object locks, lifecycle rules and history may then end late, and a node
    /// whose clock is 15 minutes off rejects signed requests.
    ///
    /// Synchronize the clocks. If they are right, confirm that with `cairn raft confirm-clock`. See
    /// docs/reference/rare-cases.md.
    ClockWrong = "clock-wrong", "a clock is wrong";

    /// A background job was paused, and stays paused across restarts. This needs attention if the job
    /// protects the data.
    ///
    /// Resume it with the command in the status. See docs/how-to/jobs.md.
    JobPaused = "job-paused", "a background job is paused";

    /// A background job has work, but has made no progress for a long time.
    ///
    /// `cairn jobs show` gives the reason. See docs/how-to/jobs.md.
    JobStuck = "job-stuck", "a background job is stuck";

    /// A background task has hit a bug in Cairn, and was restarted. If that happens again and again, its
    /// work is not being done. The problem ends an hour after the last panic, or with a restart of the
    /// node.
    ///
    /// Send us the archive from `cairn report`, and restart the node.
    TaskRestarted = "task-restarted", "a background task has panicked";

    /// The receiver of an alert could not be reached, so a failure may go unnoticed. The delivery is tried
    /// again every minute.
    ///
    /// Check the receiver, and run `cairn alert test`. See docs/how-to/watching.md.
    AlertFailing = "alert-failing", "an alert cannot be delivered";

    /// A profile is restricted to a drive class that is full or has too few drives, some data is outside
    /// its class, or no profile uses some drives.
    ///
    /// Assign drives to the class, and rebalance. See docs/how-to/storage-tiers.md.
    DriveClassUnusable = "drive-class-unusable", "a drive class cannot be used";

    /// A metadata drive cannot be used, or the metadata is stored so that commits are slower or less
    /// available than they could be.
    ///
    /// See docs/how-to/metadata-drives.md.
    MetadataPlacement = "metadata-placement", "the metadata could be placed better";

    /// What a node stores no longer fits its memory budget, or the budget is larger than its machine
    /// allows. The node may become slow, or be killed.
    ///
    /// Restart it with the budget that the message names. See docs/how-to/sizing.md.
    MemoryExceeded = "memory-exceeded", "a node needs more memory";

    /// The root key in the settings of a node is not in force, because it was revoked or the site is paired
    /// with another one. If you configured it to replace a stolen key, that has not happened.
    ///
    /// Restart the node with a current key, or without one. See docs/how-to/keys.md.
    RootKeyIgnored = "root-key-ignored", "a configured root key was ignored";

    /// The nodes run different releases, or the upgrade has not been finalized. New features stay off until
    /// then, and a rollback is possible.
    ///
    /// Upgrade all nodes, and run `cairn upgrade finalize`. See docs/how-to/upgrade.md.
    UpgradeUnfinished = "upgrade-unfinished", "an upgrade is unfinished";

    /// Some connections between nodes are not encrypted, or plaintext is still accepted, because the change
    /// to TLS is unfinished.
    ///
    /// Complete the steps in docs/how-to/tls.md.
    TlsMixed = "tls-mixed", "only some nodes require TLS";

    /// One node cannot connect to the S3 port of another. Nodes do not need that port, but clients may be
    /// unable to reach it too.
    ///
    /// Check the firewall. If the port is closed between the nodes on purpose, nothing needs to be done.
    S3PortUnreachable = "s3-port-unreachable", "an S3 port cannot be reached";

    /// This server has taken over the drives of a MinIO. Since then MinIO has run on them again, or its
    /// files have copies of objects that Cairn has lost.
    ///
    /// Copy the bucket again under a new name, or remove the target `minio`. See docs/how-to/from-minio.md.
    MinioFiles = "minio-files", "MinIO's files have something that Cairn lacks";
}
