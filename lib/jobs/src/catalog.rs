//! The table of all jobs. Names are stored in rows and appear in metrics, so they never change.

#[derive(Debug)]
pub struct JobSpec {
    pub name: &'static str,
    pub description: &'static str,
    pub runs_on: RunsOn,
    /// Why `cairn jobs pause` refuses this job. Required for a job that does not implement [`Job`](crate::Job).
    pub cannot_pause: Option<&'static str>,
    pub repair_pause: RepairPause,
    /// Whether the job waits until a disaster recovery is finished. The operator can then first redo the changes of settings that
    /// were lost, or choose another recovery point.
    pub waits_for_recovery: bool,
    /// Whether data is less safe while the job is not running.
    pub protects_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunsOn {
    RepairLeader,
    /// The node that holds the events lease. While no node holds it, the job runs on every node, and the first to find work takes
    /// the lease.
    EventsLeader,
    EveryNode,
    /// The node that received an administrator's request.
    Request,
}

/// The effect of `cairn repair pause` on a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairPause {
    Ignored,
    Stops,
    /// The job moves no data, but still counts its remaining work.
    MovesNoData,
}

const DEFAULT: JobSpec = JobSpec {
    name: "",
    description: "",
    runs_on: RunsOn::RepairLeader,
    cannot_pause: None,
    repair_pause: RepairPause::Ignored,
    waits_for_recovery: false,
    protects_data: false,
};

const PART_OF_REPAIR: Option<&str> = Some("it is part of repair; use `cairn repair pause`");
const ENDS_BY_ITSELF: Option<&str> = Some("it runs only on request, and ends by itself");

macro_rules! jobs {
    ($($constant:ident: $name:literal, $description:literal { $($field:ident: $value:expr),* })*) => {
        $(pub const $constant: &JobSpec = &JobSpec { name: $name, description: $description, $($field: $value,)* ..DEFAULT };)*

        pub const ALL: &[&JobSpec] = &[$($constant),*];
    };
}

jobs! {
    DRIVE_SUPERVISION: "drive-supervision", "Declares failed drives lost, and reactivates those that return" {
        cannot_pause: Some("failed drives would not be noticed"), protects_data: true
    }
    SCAN: "scan", "Compares the metadata with the drives, and re-encodes stripes to fit them" {
        cannot_pause: PART_OF_REPAIR, repair_pause: RepairPause::MovesNoData, protects_data: true
    }
    REBUILD: "rebuild", "Rebuilds, drains and rebalances chunks" {
        cannot_pause: PART_OF_REPAIR, repair_pause: RepairPause::MovesNoData, protects_data: true
    }
    ADOPTION: "adoption", "After a recovery, finds the data that had been moved" {
        cannot_pause: PART_OF_REPAIR, repair_pause: RepairPause::MovesNoData, protects_data: true
    }
    GARBAGE_COLLECTION: "garbage-collection", "Frees the space of deleted data" {
        runs_on: RunsOn::EveryNode, cannot_pause: Some("the drives would fill up")
    }
    SCRUB: "scrub", "Verifies the checksums of all chunks" {
        runs_on: RunsOn::EveryNode, cannot_pause: Some("each drive schedules its own scrub"), protects_data: true
    }
    DRIVE_BACKUP: "drive-backup", "Backs up the metadata to the cluster's drives" {
        cannot_pause: Some("garbage collection would wait for it"), protects_data: true
    }
    EXTERNAL_BACKUP: "external-backup", "Backs up the metadata to a directory or an S3 server" {
        cannot_pause: Some("garbage collection would wait for it; use `cairn backup disable`"), protects_data: true
    }
    DATA_BACKUP: "data-backup", "Copies object data to the external backup, and makes its restore points" {
        cannot_pause: Some("deleted data would be kept for it; use the option --rate or --no-data of `cairn backup enable`"),
        waits_for_recovery: true, protects_data: true
    }
    BACKUP_MAINTENANCE: "backup-maintenance", "Checks, rewrites and deletes the object data in the external backup" {
        waits_for_recovery: true
    }
    BACKUP_LOCK: "backup-lock", "Renews the Object Lock on the files of the external backup" {
        waits_for_recovery: true, protects_data: true
    }
    BACKUP_HEALING: "backup-healing", "Fetches the data that the drives have lost from the external backup" {
        repair_pause: RepairPause::Stops, protects_data: true
    }
    PACKING: "packing", "Moves small objects from the metadata into stripes" {
        repair_pause: RepairPause::MovesNoData
    }
    COMPACTION: "compaction", "Rewrites mostly dead stripes, and merges small ones" {
        repair_pause: RepairPause::MovesNoData, waits_for_recovery: true
    }
    PROFILE_CHANGE: "profile-change", "Re-encodes buckets whose profile has changed" {
        repair_pause: RepairPause::MovesNoData, protects_data: true
    }
    EXPIRATION: "expiration", "Deletes versions and uploads by lifecycle rules" {
        repair_pause: RepairPause::Stops, waits_for_recovery: true
    }
    TRANSITION: "transition", "Moves versions to other storage classes by lifecycle rules" {
        repair_pause: RepairPause::MovesNoData
    }
    HISTORY: "history", "Takes scheduled snapshots, and expires bucket history" {
        waits_for_recovery: true, protects_data: true
    }
    REWIND_AND_FORK: "rewind-and-fork", "Rewinds and forks buckets" {}
    NOTIFICATION: "notification", "Sends bucket notifications" {
        runs_on: RunsOn::EventsLeader, waits_for_recovery: true
    }
    REPLICATION: "replication", "Replicates buckets to other S3 servers" {
        runs_on: RunsOn::EveryNode, waits_for_recovery: true, protects_data: true
    }
    MIGRATION: "migration", "Copies buckets from other S3 servers or from files" {
        runs_on: RunsOn::EveryNode, waits_for_recovery: true
    }
    PRUNE: "prune", "Deletes the source files of migrated keys, for `cairn migrate prune`" {
        runs_on: RunsOn::EveryNode, waits_for_recovery: true
    }
    STANDBY: "standby", "Keeps contact with the other site of a pair, and at a standby copies its changes" {
        runs_on: RunsOn::EventsLeader, cannot_pause: Some("the sites could not change their roles"), protects_data: true
    }
    AUDIT: "audit", "Recounts the metadata, for `cairn audit`" {
        runs_on: RunsOn::Request, cannot_pause: ENDS_BY_ITSELF
    }
    BACKUP_VERIFICATION: "backup-verification", "Reads a backup back, for `cairn backup verify`" {
        runs_on: RunsOn::Request, cannot_pause: ENDS_BY_ITSELF
    }
    REWRAP: "rewrap", "Moves data keys to another master key, for `cairn kms rewrap`" {
        runs_on: RunsOn::Request, cannot_pause: Some("use `cairn kms stop`; the next rewrap skips what is done")
    }
}

pub fn find(name: &str) -> Option<&'static JobSpec> {
    ALL.iter().copied().find(|spec| spec.name == name)
}
