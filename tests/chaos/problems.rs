//! The table of all problems. Each row provokes its problem in real processes, checks that the exit code, the metrics, the alert and
//! the console agree, takes the next step as it is printed, and sees the problem end without a loss of data.

mod nodes;
mod redundancy;
mod services;
pub(crate) mod site;
mod space;

use std::path::Path;

use cairn_admin_api::api::problem::ProblemKind;
use cairn_harness::disks::in_mount_namespace;
use cairn_harness::long_or_selected;

use self::site::Site;

/// Defines one test for each row. The match makes a kind without a row fail to compile.
macro_rules! table {
    (followed { $($kind:ident: $suite:ident $module:ident::$row:ident,)+ } not_followed { $($other:ident,)+ }) => {
        $(
            #[test]
            fn $row() {
                run(ProblemKind::$kind, Suite::$suite, concat!("problems::", stringify!($row)), $module::$row);
            }
        )+

        const _: fn(ProblemKind) = |kind| match kind {
            $(ProblemKind::$kind)|+ $(| ProblemKind::$other)+ => {}
        };
    };
}

table! {
    followed {
        NoQuorum: Long nodes::no_quorum,
        NodeDown: Full nodes::node_down,
        NodeDiverged: Long nodes::node_diverged,
        NodeHalted: Long nodes::node_halted,
        NodeUnchecked: Long nodes::node_unchecked,
        ClockWrong: Long nodes::clock_wrong,
        MemoryExceeded: Long nodes::memory_exceeded,
        RootKeyIgnored: Long nodes::root_key_ignored,
        UpgradeUnfinished: Long nodes::upgrade_unfinished,
        TlsMixed: Long nodes::tls_mixed,
        CertificateExpiring: Long nodes::certificate_expiring,
        MasterKeyMissing: Long nodes::master_key_missing,
        MasterKeysUnavailable: Long nodes::master_keys_unavailable,
        AccessKeysUndecryptable: Long nodes::access_keys_undecryptable,
        KeyFileExposed: Long nodes::key_file_exposed,

        DataLost: Long redundancy::data_lost,
        DataUnreadable: Long redundancy::data_unreadable,
        WritesStopped: Long redundancy::writes_stopped,
        DriveFailed: Full redundancy::drive_failed,
        DriveErrors: Full redundancy::drive_errors,
        DataOnlyInBackup: Long redundancy::data_only_in_backup,
        DataDegraded: Long redundancy::data_degraded,
        DataBelowProfile: Long redundancy::data_below_profile,
        DataOnTooFewNodes: Long redundancy::data_on_too_few_nodes,
        ProfileSurvivesNoNode: Long redundancy::profile_survives_no_node,
        WritesNeedEveryNode: Long redundancy::writes_need_every_node,
        NotOnAVolume: Long redundancy::not_on_a_volume,
        NoRedundancy: Long redundancy::no_redundancy,
        SharedDisk: Long redundancy::shared_disk,
        WeakMetadata: Long redundancy::weak_metadata,
        NoWitness: Long redundancy::no_witness,
        WeakFilesystem: Long redundancy::weak_filesystem,
        MetadataPlacement: Long redundancy::metadata_placement,

        DriveFull: Long space::drive_full,
        DriveNearlyFull: Full space::drive_nearly_full,
        DriveFillingUp: Long space::drive_filling_up,
        DriveClassUnusable: Long space::drive_class_unusable,

        BackupBehind: Long services::backup_behind,
        TargetBehind: Long services::target_behind,
        StandbyBehind: Long services::standby_behind,
        StandbyUnsentWrites: Long services::standby_unsent_writes,
        MigrationUnfinished: Long services::migration_unfinished,
        ScrubOverdue: Long services::scrub_overdue,
        RecoveryUnfinished: Long services::recovery_unfinished,
        ChunksQuarantined: Long services::chunks_quarantined,
        JobPaused: Long services::job_paused,
        AlertFailing: Long services::alert_failing,
    }
    not_followed {
        // These two end by themselves within seconds, sooner than an alert is sent.
        RedundancyUnknown,
        MetadataDegraded,
        // These two need a firewall. The simulator breaks links, in `broken_link_is_reported_until_it_is_repaired`.
        LinkBroken,
        S3PortUnreachable,
        // This lasts as long as a remote storage class is in use. Its step, keeping a copy of the key, is not meant to end it.
        RemoteData,
        // This takes at least 15 minutes of real time.
        JobStuck,
        // This needs a bug. Only `cairn dev` can inject one, which `repair_crashes.rs` does.
        TaskRestarted,
        // This needs MinIO. `takeover::writes_of_a_minio_that_runs_again_are_reported_before_its_files_are_deleted` takes its step.
        MinioFiles,
    }
}

/// The smallest suite that includes a row.
#[derive(PartialEq)]
enum Suite {
    Full,
    Long,
}

fn run(kind: ProblemKind, suite: Suite, name: &str, row: fn(&mut Site)) {
    if suite == Suite::Long && !long_or_selected() {
        return;
    }
    in_mount_namespace(name, |home: &Path| {
        let mut site = Site::new(home, kind);
        row(&mut site);
        site.see_it_end();
    });
}
