//! The recovery in the status: what adoption has found, and whether the recovery is ready to be finished.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::recovery::{Adoption, AdoptionState, ChunkCount, Recovery, UnknownData};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::shell::quote;
use cairn_admin_api::format::{counted, timestamp};
use cairn_core::{LogIndex, WriteId};
use cairn_repair::recovery::{self, AdoptionReport, drives_in_use};
use cairn_repair::status::{PackCheck, StatusTracker};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Row, RowError, RowSource};

use crate::drives::names::Names;

/// Describes the recovery, if there was one. `status` must be complete except for that. `repair` has findings only on the repair
/// leader.
pub(super) fn build(
    rows: &impl RowSource,
    status: &ClusterStatus,
    repair: &StatusTracker,
    names: &Names,
) -> Result<Option<Recovery>, RowError> {
    let Some(row) = RecoveryRow::get(rows, &())? else { return Ok(None) };
    let mut recovery = Recovery {
        generation: row.generation.0,
        source: row.source,
        drill: RecoveryRow::is_drill(rows)?,
        recovered_index: row.recovered.index.0,
        recovered_at: timestamp(row.recovered.time),
        began: timestamp(row.began),
        finished: row.finished.map(timestamp),
        ..Recovery::default()
    };
    if recovery.finished.is_some() {
        recovery.adoption.state = AdoptionState::Complete;
        return Ok(Some(recovery));
    }
    recovery.garbage_bytes = status.drives.iter().map(|drive| drive.garbage_bytes).sum();
    if let Some(report) = repair.adoption() {
        let unlisted = &drives_in_use(rows)? - &report.listed;
        recovery.unlisted_drives = unlisted.into_iter().map(|drive| names.drive(drive)).collect();
        recovery.unreadable_versions = report.completed_at.and_then(|index| unreadable_versions(status, index));
        recovery.unknown = unknown(&report.unknown);
        recovery.token = token(row.generation, &report);
        recovery.adoption = Adoption {
            state: if report.completed_at.is_some() { AdoptionState::Complete } else { AdoptionState::Running },
            stripes_examined: report.stripes_examined,
            chunks_adopted: report.adopted.chunks,
            extents_adopted: report.adopted.extents,
            bytes_adopted: report.adopted.bytes,
            failures: report.failures,
            last_failure: report.last_failure.map(|failure| names.replace_ids(&failure)),
        };
    }
    let packs = CopyLedgerRow::read(rows)?.totals;
    recovery.blockers = blockers(&recovery, status, packs.lost_bytes > 0);
    if status.transfers.buckets_in_files > 0 {
        recovery.blockers.push(
            "some objects were still only in the source files of a migration at this point. If you have pruned the source since, \
             finishing deletes their only copies: recover to a later point instead"
                .to_owned(),
        );
    }
    let backup = BackupRow::of(rows, BackupTarget::External)?;
    if let Some(failure) =
        backup.progress.failure.filter(|_| status.data.stripes_in_backup > 0 || packs.remote_bytes > 0)
    {
        recovery.blockers.push(format!(
            "some objects are only in the backup, which cannot be read: {}. If it has moved or has other credentials, run `cairn backup \
             enable URL --key-file FILE` (URL is its location, and FILE is your backup key)",
            failure.reason
        ));
    }
    if packs.remote_bytes > 0 && recovery.blockers.is_empty() {
        check_remote_data(&mut recovery, repair.pack_check(backup.configured), packs.lost_remote_bytes);
    }
    Ok(Some(recovery))
}

/// Blocks finishing the recovery until the packs with remote data are checked and intact. The count of unreadable objects is not
/// enough: it includes a missing pack only after that check and another scan.
fn check_remote_data(recovery: &mut Recovery, check: PackCheck, lost_bytes: u64) {
    let blocker = match check {
        PackCheck::Pending => {
            recovery.unreadable_versions = None;
            "the job backup-healing has not checked the data of remote storage classes yet: run `cairn recover status --wait`, or see `cairn jobs`".to_owned()
        }
        PackCheck::Failed(reason) => format!("some objects are only in the backup, which cannot be checked: {reason}"),
        PackCheck::Complete if lost_bytes > 0 => {
            "files of the backup with data of remote storage classes are missing or damaged: put the files back"
                .to_owned()
        }
        PackCheck::Complete => return,
    };
    recovery.blockers.push(blocker);
}

/// `None` unless the stripes and the objects were counted at `index` or later.
fn unreadable_versions(status: &ClusterStatus, index: LogIndex) -> Option<u64> {
    let counted_at = status.data.as_of_index?.min(status.degraded.counted_at_index?);
    let total = &status.degraded.total;
    (counted_at >= index.0).then_some(total.lost.versions + total.unreachable.versions)
}

fn unknown(found: &recovery::UnknownData) -> UnknownData {
    let count = |recovery::ChunkCount { stripes, chunks, bytes }| ChunkCount { stripes, chunks, bytes };
    UnknownData {
        backup: count(found.backup),
        copies: count(found.copies),
        new: count(found.new),
        unreadable: count(found.unreadable),
        complete_objects: found.complete_objects,
        encrypted_objects: found.encrypted_objects,
        incomplete_objects: found.incomplete_objects,
        approximate: found.is_approximate,
    }
}

fn blockers(recovery: &Recovery, status: &ClusterStatus, has_lost_packs: bool) -> Vec<String> {
    if recovery.adoption.state != AdoptionState::Complete {
        let remedy = if status.repair.paused { "cairn repair resume" } else { "cairn recover status --wait" };
        return vec![format!("the adoption pass is not complete: run `{remedy}`")];
    }
    let mut blockers = Vec::new();
    if let Some(first) = recovery.unlisted_drives.first() {
        let retire = match status.drives.iter().find(|drive| drive.label == *first && drive.state != DriveState::Lost) {
            Some(Drive { id, node, address: Some(_), .. }) => {
                format!("`cairn drive drain {id}`, or its node with `cairn node rm {node} --gone`")
            }
            drive => format!("`cairn drive drain {}`", quote(drive.map_or(first, |drive| &drive.id))),
        };
        blockers.push(format!(
            "{} could not be listed and may hold data that is needed: attach each one or start its node. If {first} is gone \
             for good, retire it with {retire}",
            counted(recovery.unlisted_drives.len(), "drive")
        ));
    }
    if let Some(failure) = &recovery.adoption.last_failure {
        blockers
            .push(format!("{} failed and will be retried: {failure}", counted(recovery.adoption.failures, "adoption")));
    }
    // Until the search is complete, objects that are unreadable now may still be intact.
    let is_search_complete = blockers.is_empty() && status.degraded.total.unreachable.versions == 0;
    blockers.extend(match recovery.unreadable_versions {
        None => Some("the unreadable objects have not been counted yet: run `cairn recover status --wait`".to_owned()),
        // A truncated count of objects is only a lower bound, so report the lost stripes instead.
        Some(0) if status.degraded.truncated && status.data.stripes_lost > 0 => {
            Some(format!("{} cannot be read", counted(status.data.stripes_lost, "stripe")))
        }
        Some(0) => None,
        Some(count) if has_lost_packs => Some(format!(
            "{} may be unreadable, because files of the backup are missing or damaged. Delete nothing: put the files back, or run \
             `cairn recover finish --force`, which fetches whatever is intact",
            counted(count, "object version")
        )),
        Some(count) if !is_search_complete => Some(format!(
            "{} cannot be read yet: start all nodes, attach all drives, and run `cairn recover status --wait` again",
            counted(count, "object version")
        )),
        Some(count) => Some(format!(
            "{} cannot be read: attach any drive that was added after the recovered point, or delete what `cairn unreadable` \
             lists, such as the objects of excluded buckets. For those in history, see `cairn bucket purge-history --help`",
            counted(count, "object version")
        )),
    });
    blockers
}

/// The token that confirms `cairn recover finish`: the generation, the number of quarantined chunks, and the last quarantined
/// write of each session, joined by dots.
fn token(generation: LogIndex, report: &AdoptionReport) -> String {
    let writes = report.quarantine.sessions.iter();
    writes.fold(format!("{generation}.{}", report.quarantine.chunks()), |token, (&session, found)| {
        format!("{token}.{}", WriteId { session, counter: found.last_counter })
    })
}

/// The last write of each session that a token names. Finishing purges the quarantine up to these writes.
pub fn purged_writes(token: &str) -> Option<Vec<WriteId>> {
    token.split('.').skip(2).map(|write| write.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use cairn_core::SessionId;
    use cairn_state_machine::MapRows;

    use super::*;

    #[test]
    fn token_covers_the_writes_seen_and_changes_with_any_new_chunk() {
        let write = |session, counter| WriteId { session: SessionId(session), counter };
        let (mut report, generation) = (AdoptionReport::default(), LogIndex(9));
        assert_eq!(purged_writes(&token(generation, &report)), Some(Vec::new()));
        for write in [write(1, 300), write(2, 5)] {
            report.quarantine.count(&MapRows::default(), write, 10).unwrap();
        }
        let shown = token(generation, &report);
        assert_eq!(purged_writes(&shown), Some(vec![write(1, 300), write(2, 5)]));
        report.quarantine.count(&MapRows::default(), write(1, 7), 10).unwrap();
        assert_ne!(token(generation, &report), shown);
    }

    #[test]
    fn deletion_is_suggested_only_when_all_drives_were_searched() {
        let suggests_deletion =
            |recovery: &Recovery, status: &ClusterStatus| blockers(recovery, status, false).concat().contains("delete");
        let mut recovery = Recovery { unreadable_versions: Some(3), ..Recovery::default() };
        let mut status = ClusterStatus::default();
        recovery.adoption.state = AdoptionState::Complete;
        assert!(suggests_deletion(&recovery, &status));
        assert!(blockers(&recovery, &status, true).concat().contains("Delete nothing"));
        let unlisted = Recovery { unlisted_drives: vec!["/srv/disk-1".to_owned()], ..recovery.clone() };
        assert!(!suggests_deletion(&unlisted, &status));
        status.degraded.total.unreachable.versions = 3;
        assert!(!suggests_deletion(&recovery, &status));
    }

    #[test]
    fn remote_data_blocks_until_it_has_been_found() {
        for (check, lost_bytes, expected) in [
            (PackCheck::Pending, 0, (1, None)),
            (PackCheck::Failed("timeout".to_owned()), 0, (1, Some(0))),
            (PackCheck::Complete, 5, (1, Some(0))),
            (PackCheck::Complete, 0, (0, Some(0))),
        ] {
            let mut recovery = Recovery { unreadable_versions: Some(0), ..Recovery::default() };
            check_remote_data(&mut recovery, check, lost_bytes);
            assert_eq!((recovery.blockers.len(), recovery.unreadable_versions), expected);
        }
    }

    #[test]
    fn count_from_before_the_adoption_is_not_used() {
        let mut status = ClusterStatus::default();
        (status.data.as_of_index, status.degraded.counted_at_index) = (Some(12), Some(9));
        status.degraded.total.lost.versions = 3;
        assert_eq!(unreadable_versions(&status, LogIndex(10)), None);
        assert_eq!(unreadable_versions(&status, LogIndex(9)), Some(3));
    }
}
