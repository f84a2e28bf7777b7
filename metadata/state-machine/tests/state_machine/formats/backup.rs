//! Examples of the rows and operations of backup and recovery.

use cairn_core::{ExtentId, Geometry, LogIndex, NodeId, ObjectKey, StripeId, VersionId, WallTime};
use cairn_state_machine::operation::{
    BackupChange, NewExtent, NewPlace, Operation, PackChange, ProfileChange, RecoveryStart,
};
use cairn_state_machine::rows::backup::{
    BackupDestination, BackupFailure, BackupFileRow, BackupOptions, BackupOwner, BackupProgress, BackupRow,
    BackupTarget, KeptPoints, LogPoint,
};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::pack::{
    CopyLedgerRow, CopyQueueRow, Cut, ExtentCopy, PackFile, PackPosition, PackRow, PackTotals,
};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeLiveRow;

use super::{Examples, extent, write};

const POINT: LogPoint = LogPoint { index: LogIndex(70), time: WallTime(1_700_000_000_000) };
const GENERATION: LogIndex = LogIndex(1 << 36);

fn destination() -> BackupDestination {
    BackupDestination {
        url: "s3://vault/cairn".into(),
        encrypted_secrets: vec![1, 2, 3].into(),
        window_seconds: 86_400,
        options: None,
    }
}

fn progress() -> BackupProgress {
    let failure = Some(BackupFailure { since: POINT.time, reason: "timed out".into(), kind: None });
    BackupProgress {
        last: Some(POINT),
        hold: Some(LogIndex(60)),
        failure,
        upload: Some((1, 2)),
        ..BackupProgress::default()
    }
}

pub(super) fn rows(on: &mut impl Examples) {
    let row = BackupRow {
        configured: LogIndex(9),
        enabled: true,
        destination: Some(destination()),
        progress: progress(),
        owner: None,
    };
    on.row("backup", &BackupTarget::External, row.clone());
    let owner = Some(BackupOwner { timeline: LogIndex(1), tokens: vec![7, 8] });
    let progress = BackupProgress { rival: Some(LogIndex(50)), shortened_to: Some(LogIndex(60)), ..progress() };
    on.row("backup_owned", &BackupTarget::External, BackupRow { owner, progress, ..row });
    let file = BackupFileRow { extent: ExtentId { write: write(3), ordinal: 0 }, length: 100 };
    on.row("backup_file", &"cairn-backup".to_owned(), file);
    let (source, began) = ("the drives".into(), POINT.time);
    on.row(
        "recovery",
        &(),
        RecoveryRow { generation: GENERATION, recovered: POINT, source, began, finished: Some(began), drill: None },
    );
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let place = NewPlace::Stripe { stripe: StripeId(write(3)), offset: 0 };
    let extent = NewExtent { id: ExtentId { write: write(3), ordinal: 0 }, length: 100, place, frames: None };
    let report = BackupChange::Report { target: BackupTarget::External, configured: LogIndex(9), progress: progress() };
    let start = RecoveryStart {
        node: NodeId(4),
        recovered: POINT,
        source: "the drives".into(),
        began: POINT.time,
        drill: None,
    };
    vec![
        ("backup_drives", Operation::Backup(BackupChange::SetDrives(false))),
        ("backup_external", Operation::Backup(BackupChange::SetExternal(Some(destination())))),
        ("backup_report", Operation::Backup(report)),
        ("backup_put_file", Operation::Backup(BackupChange::PutFile("cairn-backup".into(), extent))),
        ("backup_remove_file", Operation::Backup(BackupChange::RemoveFile("cairn-backup".into()))),
        (
            "backup_claim",
            Operation::Backup(BackupChange::Claim { configured: LogIndex(9), token: 8, follows: vec![7] }),
        ),
        (
            "backup_take_over",
            Operation::Backup(BackupChange::TakeOver { configured: LogIndex(9), timeline: LogIndex(1) }),
        ),
        ("begin_recovery", Operation::BeginRecovery(start)),
        ("finish_recovery", Operation::FinishRecovery(GENERATION)),
    ]
}

fn pack_file() -> PackFile {
    PackFile { id: write(4), salt: [0x5A; 16], bytes: 70_000 }
}

fn destination_with_data() -> Option<BackupDestination> {
    let options = BackupOptions {
        copies_data: true,
        bytes_per_second: Some(1 << 20),
        lock_seconds: Some(3600),
        as_of: Some(WallTime(7)),
    };
    Some(BackupDestination { options: Some(options), ..destination() })
}

fn progress_with_points() -> BackupProgress {
    let points = KeptPoints {
        timeline: LogIndex(1),
        oldest: Some(LogIndex(40)),
        newest_complete: Some(POINT),
        published: LogIndex(71),
        has_other_timeline: true,
    };
    BackupProgress { points: Some(points), ..progress() }
}

pub(super) fn pack_rows(on: &mut impl Examples) {
    let backup =
        BackupRow { destination: destination_with_data(), progress: progress_with_points(), ..BackupRow::default() };
    on.row("backup_with_data", &BackupTarget::External, backup);
    let pack = PackRow {
        file: pack_file(),
        created: POINT,
        timeline: Some(LogIndex(1)),
        live_bytes: 200,
        remote_bytes: 100,
        is_lost: true,
        dead_since: Some(LogIndex(80)),
    };
    on.row("pack", &write(4), pack);
    on.row("copy_queue", &(POINT.index, extent()), CopyQueueRow { is_kept: true });
    let packs = Some((write(4), write(5)));
    let ledger = CopyLedgerRow {
        is_enabled: true,
        totals: PackTotals {
            packs: 1,
            dead_packs: 2,
            file_bytes: 3,
            live_bytes: 4,
            remote_bytes: 5,
            lost_bytes: 6,
            lost_remote_bytes: 7,
        },
        queued_bytes: 8,
        kept_bytes: 9,
        cut: Some(Cut { point: POINT, pending_bytes: 10, kept_bytes_max: 11, is_complete: true, packs }),
        sweep: Some(LogIndex(12)),
        last_loss: Some(LogIndex(13)),
        behind_since: Some(POINT.time),
        last_offload: Some(LogIndex(7)),
        intact_since: None,
        locked_until: Some(WallTime(1_800_000_000_000)),
    };
    on.row("copy_ledger", &(), ledger);
    let stripe = StripeId(write(3));
    for (name, place, copy) in [
        ("extent_queued", ExtentPlace::Stripe { stripe, offset: 0 }, ExtentCopy::Queued(POINT.index)),
        ("extent_remote", ExtentPlace::Remote, ExtentCopy::Packed(PackPosition { pack: write(4), offset: 300 })),
    ] {
        let row =
            ExtentRow { place, length: 100, references: 1, profile: ProfileId(0), frames: None, copy: Some(copy) };
        on.row(name, &extent(), row);
    }
    on.row("stripe_live_copied", &stripe, StripeLiveRow { extents: 3, bytes: 300, copied: Some(2) });
    let geometry = Geometry::new(4, 2).unwrap();
    let remote = ProfileRow {
        class: "CLOUD".into(),
        geometry,
        drive_class: None,
        remote: Some(true),
        domain: None,
        is_domain_inferred: None,
    };
    on.row("profile_remote", &ProfileId(2), remote);
}

pub(super) fn pack_operations() -> Vec<(&'static str, Operation)> {
    let configured = LogIndex(9);
    let pack = |change| Operation::Backup(BackupChange::Pack { configured, change });
    let report = BackupChange::Report { target: BackupTarget::External, configured, progress: progress_with_points() };
    let key = ObjectKey::new("a").unwrap();
    let version = VersionId { index: LogIndex(7), ordinal: 1 };
    vec![
        ("backup_external_with_data", Operation::Backup(BackupChange::SetExternal(destination_with_data()))),
        ("backup_report_with_points", Operation::Backup(report)),
        (
            "profile_add_remote",
            Operation::Profile(ProfileChange::AddRemote { id: ProfileId(2), class: "CLOUD".into() }),
        ),
        ("pack_cut", pack(PackChange::Cut { kept_bytes_max: 1 << 30 })),
        ("pack_abandon", pack(PackChange::Abandon)),
        ("pack_defer", pack(PackChange::Defer(vec![extent()]))),
        ("pack_add", pack(PackChange::Add { file: pack_file(), timeline: Some(LogIndex(1)) })),
        ("pack_copy", pack(PackChange::Copy { pack: write(4), extents: vec![(extent(), 300)], was_read_back: true })),
        ("pack_offload", pack(PackChange::Offload(write(4), vec![extent()], cairn_core::BucketId(9), key, version))),
        ("backup_replace", Operation::Backup(BackupChange::ReplaceExternal(destination(), LogIndex(7)))),
        ("pack_set_lost", pack(PackChange::SetLost(write(4), true))),
        ("pack_remove", pack(PackChange::Remove(write(4)))),
        ("pack_end_sweep", pack(PackChange::EndSweep(LogIndex(12)))),
        ("pack_set_locked_until", pack(PackChange::SetLockedUntil(POINT.time))),
        ("pack_metadata_lost", pack(PackChange::MetadataLost)),
    ]
}
