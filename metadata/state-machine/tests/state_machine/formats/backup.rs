//! Examples of the rows and operations of backup and recovery.

use cairn_core::{ExtentId, LogIndex, NodeId, StripeId, WallTime};
use cairn_state_machine::operation::{BackupChange, NewExtent, NewPlace, Operation, RecoveryStart};
use cairn_state_machine::rows::backup::{
    BackupDestination, BackupFailure, BackupFileRow, BackupOwner, BackupProgress, BackupRow, BackupTarget, LogPoint,
};
use cairn_state_machine::rows::recovery::RecoveryRow;

use super::{Examples, write};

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
    let failure = Some(BackupFailure { since: POINT.time, reason: "timed out".into() });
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
        RecoveryRow { generation: GENERATION, recovered: POINT, source, began, finished: Some(began) },
    );
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let place = NewPlace::Stripe { stripe: StripeId(write(3)), offset: 0 };
    let extent = NewExtent { id: ExtentId { write: write(3), ordinal: 0 }, length: 100, place, frames: None };
    let report = BackupChange::Report { target: BackupTarget::External, configured: LogIndex(9), progress: progress() };
    let start = RecoveryStart { node: NodeId(4), recovered: POINT, source: "the drives".into(), began: POINT.time };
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
