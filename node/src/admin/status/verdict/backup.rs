//! The part of the verdict about data whose only copy is in the external backup.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::FindingKind::{OnlyInBackup, RemoteData};
use cairn_admin_api::api::verdict::SafetyLevel::{AtRisk, Degraded, Lost, Unprotected};
use cairn_admin_api::format::{bytes, counted_phrase};
use cairn_state_machine::rows::topology::FORMER_DRIVE_PREFIX;

use super::Findings;

/// Whether a restore has replaced the drive. One finding covers all of those.
pub(super) fn is_former(drive: &Drive) -> bool {
    drive.state == DriveState::Lost && drive.path.starts_with(FORMER_DRIVE_PREFIX)
}

/// Whether the backup has every stripe that the drives cannot decode. A drive may have failed since the scan.
pub(super) fn covers_all_losses(status: &ClusterStatus) -> bool {
    let scan = &status.data;
    scan.stripes_in_backup > 0
        && scan.stripes_lost + scan.stripes_unreachable == 0
        && !status.drives.iter().any(Drive::has_failed)
}

pub(super) fn check(status: &ClusterStatus, findings: &mut Findings) {
    let Some((backup, data)) = status.backups.iter().find_map(|backup| Some((backup, backup.data?))) else { return };
    let location = backup.location.as_deref().unwrap_or_default();
    if status.data.stripes_in_backup > 0 {
        let amount = match status.drives.iter().filter(|drive| is_former(drive)).map(|drive| drive.bytes).sum() {
            0 => counted_phrase(status.data.stripes_in_backup, "stripe is", "stripes are"),
            left => format!("data that took {} on the former drives is", bytes(left)),
        };
        let remedy = match status.unfinished_recovery() {
            Some(recovery) if recovery.drill => {
                "A drill does not fill its drives. Read your objects, or run `cairn backup verify --all`."
            }
            Some(_) => "When all nodes have joined, run `cairn recover finish`, which begins to fill the drives.",
            None => {
                "Wait for the data to be fetched. If this amount does not fall, see backup-healing in `cairn jobs`."
            }
        };
        findings.add_with_remedy(OnlyInBackup, AtRisk, format!("{amount} only in the backup at {location}"), remedy);
    }
    let message = format!("{} in remote storage classes has its only copy at {location}", bytes(data.remote_bytes));
    if data.lost_remote_bytes > 0 {
        let message =
            format!("files with {} of remote data are missing or damaged at {location}", bytes(data.lost_remote_bytes));
        let remedy = "`cairn unreadable` lists the objects, and `cairn backup verify` the files. Put the files back, or delete or replace the objects.";
        findings.add_with_remedy(RemoteData, Lost, message, remedy);
    } else if data.remote_bytes > 0 && backup.failure.is_some() {
        findings.add_with_remedy(
            RemoteData,
            Degraded,
            format!("{message}, where the backup is failing"),
            "See `cairn backup status`.",
        );
    } else if data.remote_bytes > 0 {
        findings.add_with_remedy(
            RemoteData,
            Unprotected,
            message,
            "Keep a copy of the backup key, which it is encrypted with.",
        );
    }
}
