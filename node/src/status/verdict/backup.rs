//! The part of the verdict about data whose only copy is in the external backup.

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::FindingKind::{OnlyInBackup, RemoteData};
use cairn_admin_api::api::verdict::SafetyLevel::{AtRisk, Degraded, Lost, Unprotected};
use cairn_admin_api::format::bytes;

use super::Findings;

/// Whether the backup has every stripe that the drives cannot decode. False while any drive has failed, because the failure may
/// be newer than the scan.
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
        let state = if backup.failure.is_some() { ", which is failing, so that reads may fail" } else { "" };
        let message =
            format!("{} of object data is only in the backup at {location}{state}", bytes(status.data.bytes_in_backup));
        let remedy = match status.unfinished_recovery() {
            Some(recovery) if recovery.drill => {
                "A drill does not fill its drives. Read your objects, or run `cairn backup verify --all`."
            }
            Some(_) => {
                "Run `cairn recover finish`, which begins to fill the drives. In a cluster, let all nodes join first."
            }
            None => {
                "Wait for the data to be fetched. If this amount does not fall, see backup-healing in `cairn jobs`."
            }
        };
        findings.add_with_remedy(OnlyInBackup, AtRisk, message, remedy);
    }
    let message = format!("{} in remote storage classes has its only copy at {location}", bytes(data.remote_bytes));
    if data.lost_remote_bytes > 0 {
        let message =
            format!("files with {} of remote data are missing or damaged at {location}", bytes(data.lost_remote_bytes));
        let remedy = "`cairn unreadable` lists the objects in these files, and `cairn backup verify` the files. Put the files back if you can. Their intact data is saved automatically, so delete no object that can still be read.";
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
