//! Describes the state of the backups.

use cairn_core::WallTime;

use crate::api::backup::{BackupContents, BackupLock, BackupStatus, BackupTarget, Backups, DataBackupStatus};
use crate::api::history::time_of_moment;
use crate::format::shell::quote;
use crate::format::{bytes, counted, duration, timestamp};

/// The name of a backup in a sentence.
pub fn name(target: BackupTarget) -> &'static str {
    match target {
        BackupTarget::Drives => "backup on the drives",
        BackupTarget::External => "external backup",
    }
}

/// Whether it is an external backup that does not receive the object data.
pub fn lacks_objects(backup: &BackupStatus) -> bool {
    backup.location.is_some() && !backup.data.is_some_and(|data| data.enabled)
}

/// What the operator has left out of the external backup.
pub fn omission(backup: &BackupStatus) -> Option<String> {
    if lacks_objects(backup) {
        return Some(
            "the objects are not backed up, so a restore needs the drives; enable it again with --data to copy them"
                .to_owned(),
        );
    }
    (!backup.excluded_buckets.is_empty()).then(|| format!("excluded buckets: {}", backup.excluded_buckets.join(", ")))
}

/// A few words, such as `up to date, last backup 5 min ago`.
pub fn summary(backup: &BackupStatus) -> String {
    let state = match backup {
        BackupStatus { enabled: false, .. } => return "not enabled".to_owned(),
        BackupStatus { as_of_ms: Some(_), .. } => return "only read, since a restore with --as-of".to_owned(),
        BackupStatus { paused: true, .. } => return "paused during the recovery".to_owned(),
        BackupStatus { displaced: true, .. } => "STOPPED by another copy of this cluster".to_owned(),
        BackupStatus { upload: Some(upload), .. } => {
            format!("uploading ({} of {})", bytes(upload.done_bytes), bytes(upload.total_bytes))
        }
        BackupStatus { failure: Some(_), .. } | BackupStatus { upload_error: Some(_), .. } => "failing".to_owned(),
        BackupStatus { lapsed: true, .. } => "behind".to_owned(),
        BackupStatus { pending: true, .. } => "changes are pending".to_owned(),
        _ => "up to date".to_owned(),
    };
    let state = if lacks_objects(backup) { format!("METADATA ONLY, {state}") } else { state };
    match backup.age_seconds {
        Some(age) => format!("{state}, last backup {} ago", duration::elapsed(age)),
        None => format!("{state}, no backup yet"),
    }
}

/// The newest complete restore point, the upload backlog, and the size of the data at the backup location.
pub fn data_summary(data: &DataBackupStatus) -> String {
    let mut parts = vec![match data.age_seconds {
        _ if !data.enabled => "new data is not backed up".to_owned(),
        Some(age) => format!("complete as of {} ago", duration::elapsed(age)),
        None => "no complete restore point is available".to_owned(),
    }];
    if data.backlog_bytes > 0 {
        parts.push(format!("{}{} to upload", if data.sweeping { "about " } else { "" }, bytes(data.backlog_bytes)));
    }
    parts.push(format!("{} at the location", bytes(data.stored_bytes)));
    // Mention deleted data only above 10%: `deleted_bytes` includes the packs' tables of contents and authentication tags, so it
    // is a few percent even if nothing was deleted.
    if data.deleted_bytes > data.stored_bytes / 10 {
        parts.push(format!("{} of that is deleted data, kept for restore points", bytes(data.deleted_bytes)));
    }
    parts.join("; ")
}

pub fn lock_summary(lock: &BackupLock) -> String {
    let state = match lock.until_ms {
        Some(until) => format!("all are locked until {} or later", timestamp(WallTime(until))),
        None => "the existing ones are being locked".to_owned(),
    };
    format!("files outlast their deletion by {}; {state}", duration::elapsed(lock.seconds))
}

fn data_advice(backup: &BackupStatus) -> Option<String> {
    let data = backup.data.filter(|_| !backup.paused)?;
    if data.lost_bytes > 0 {
        let outlook = if data.enabled {
            "What the drives still have is uploaded again, and"
        } else {
            "If the drives lack it too,"
        };
        let lost = bytes(data.lost_bytes);
        return Some(format!(
            "Files of the external backup with {lost} of object data are missing or damaged. {outlook} `cairn unreadable` lists the objects that may be lost"
        ));
    }
    let error = backup.upload_error.as_ref().filter(|_| backup.failure.is_none())?;
    Some(format!(
        "The upload of object data is failing: {error}. If the location is full, deleting objects frees nothing, because the last \
         complete restore point keeps its data until a newer one exists. Give the location more space, or enable the backup at a \
         larger one. To give up all restore points instead, enable it with --no-data --window 0, and again with --data and your \
         window once its size has fallen"
    ))
}

fn migration_advice(backup: &BackupStatus) -> Option<String> {
    let data = backup.data.filter(|data| data.enabled && data.uncopied_buckets > 0)?;
    Some(format!(
        "The external backup lacks the objects of {} that a migration has not copied yet: see `cairn migrate status`",
        counted(data.uncopied_buckets, "bucket")
    ))
}

fn lock_advice(backup: &BackupStatus) -> Option<String> {
    let until = backup.lock.filter(|lock| lock.overdue)?.until_ms?;
    if backup.paused {
        return Some(format!(
            "This cluster does not renew its Object Lock meanwhile, which may end at {}",
            timestamp(WallTime(until))
        ));
    }
    Some(format!(
        "The Object Lock on the external backup was not renewed in time, and ends at {}: see backup-lock in `cairn jobs`",
        timestamp(WallTime(until))
    ))
}

/// What is wrong with a backup, and what follows from it.
pub fn advice(backup: &BackupStatus) -> Option<String> {
    let (name, failure) = (name(backup.target), backup.failure.as_ref());
    let state = failure.map(|failure| {
        format!("the {name} has been failing since {}: {}", timestamp(WallTime(failure.since_ms)), failure.reason)
    });
    // The restore points of a backup that has the objects do not depend on the deleted data that the drives keep.
    let has_objects = backup.data.is_some_and(|data| data.enabled);
    let consequence = match failure.and_then(|failure| failure.hold_until_ms) {
        Some(until) => Some(format!("Deleted data is kept for it until {}", timestamp(WallTime(until)))),
        None if has_objects => backup.hold_released.then(|| {
            format!("Deleted data is no longer kept for the {name}, so it can be restored only to the times that `cairn backup ls` lists")
        }),
        None => backup.hold_released.then(|| {
            format!("Deleted data is no longer kept for the {name}, so a restore from it may have unreadable objects")
        }),
    };
    let paused =
        backup.paused.then(|| match backup.as_of_ms {
        Some(_) => format!(
            "Nothing is written to the {name} after a restore with --as-of. Once the drives are filled, run `cairn backup enable URL \
             --key-file FILE` (URL is a new location, and FILE is a new backup key)"
        ),
        None => format!("Nothing is written to the {name} in a drill, or before `cairn recover finish`"),
    });
    let rival = backup.rival_index.filter(|_| !backup.displaced).map(|index| {
        format!(
            "Another copy of this cluster was refused at the location of the {name}, and has no backup after index {index}. No \
             file is deleted there meanwhile. Stop the copy that is not production, and run `cairn backup take-over` on production"
        )
    });
    let shortened = backup.shortened_to_index.filter(|_| !has_objects).map(|index| {
        format!(
            "The restore window of the {name} is shortened: deleted data was freed early, because space was low, \
             so a restore to before index {index} is refused. If space is low, add drives or choose a shorter --window"
        )
    });
    let nested = backup.nested_backups.first().map(|bucket| {
        format!(
            "Bucket {bucket} holds the backup of another Cairn. If the two sites back each other up, both fill up: run \
             `cairn backup exclude {bucket}`, or on paired sites move the backup to a third. To keep copying it, run `cairn backup include {bucket}`"
        )
    });
    [
        state,
        consequence,
        paused,
        rival,
        shortened,
        nested,
        data_advice(backup),
        migration_advice(backup),
        lock_advice(backup),
    ]
    .into_iter()
    .flatten()
    .reduce(|text, more| format!("{text}. {more}"))
}

/// Whether an operator must act. A shortened restore window needs no action, because it grows again by itself.
pub fn needs_action(backup: &BackupStatus) -> bool {
    backup.failure.is_some()
        || backup.hold_released
        || backup.paused
        || backup.lapsed
        || !backup.nested_backups.is_empty()
        || backup.rival_index.is_some()
        || data_advice(backup).or(migration_advice(backup)).or(lock_advice(backup)).is_some()
}

/// Says whether the external backup has the objects of a moment that the bucket itself lacks, and how to get them. `contents` is
/// `None` if the backup could not be listed.
pub fn extraction_advice(
    backups: &Backups,
    contents: Option<&BackupContents>,
    bucket: &str,
    prefix: &str,
    moment: Option<&str>,
) -> String {
    let external = backups.backups.iter().find(|backup| backup.target == BackupTarget::External);
    let Some((backup, location)) = external.and_then(|backup| Some((backup, backup.location.as_ref()?))) else {
        return "There is no external backup either; docs/how-to/get-a-file-back.md says what else to try".to_owned();
    };
    if backup.excluded_buckets.iter().any(|name| name == bucket) {
        return "The bucket is excluded from the backup".to_owned();
    }
    let source = match location.rsplit_once(" at ").filter(|_| location.starts_with("s3://")) {
        Some((url, endpoint)) => format!(
            "{} --s3-endpoint {} --s3-access-key-file ACCESS --s3-secret-key-file SECRET",
            quote(url),
            quote(endpoint)
        ),
        None => quote(location),
    };
    let time = moment.and_then(time_of_moment);
    let to = time.map_or_else(|| "TIME".to_owned(), timestamp);
    let path = format!("{bucket}/{prefix}");
    let mut meanings = String::new();
    if location.starts_with("s3://") {
        meanings += "; ACCESS and SECRET are files with the key for that bucket";
    }
    if time.is_none() {
        meanings += "; TIME is shortly before the deletion";
    }
    let command = format!(
        "`cairn extract {} --from {source} --key-file FILE --to {to} --output restored` (FILE is your backup key{meanings})",
        quote(&path)
    );
    let Some(contents) = contents else { return format!("The backup could not be listed. To try it, run {command}") };
    let Some(range) = contents.data_ranges.last() else {
        return "The backup has no restore point with the data of objects".to_owned();
    };
    let [first, last] = [&range.first, &range.last].map(|point| WallTime(point.time_ms));
    let period = if first == last {
        format!("only {}", timestamp(first))
    } else {
        format!("{} to {}", timestamp(first), timestamp(last))
    };
    match time {
        Some(time) if time < first => format!("The backup does not have that moment either; it covers {period}"),
        Some(time) if time <= last => format!("The backup has that moment. To get its files, run {command}"),
        _ => format!("The backup covers {period}. To get its files, run {command}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::backup::BackupFailure;

    #[test]
    fn backup_of_data_is_not_complete_during_a_migration() {
        let data = Some(DataBackupStatus { enabled: true, uncopied_buckets: 1, ..DataBackupStatus::default() });
        let backup = BackupStatus { enabled: true, data, ..BackupStatus::default() };
        assert!(needs_action(&backup) && advice(&backup).unwrap().contains("lacks the objects of 1 bucket"));
    }

    #[test]
    fn failure_and_released_hold_give_advice_but_age_does_not() {
        let idle = BackupStatus { enabled: true, age_seconds: Some(864_000), ..BackupStatus::default() };
        assert_eq!((summary(&idle).as_str(), advice(&idle)), ("up to date, last backup 10 days ago", None));
        let failing = |hold_until_ms: Option<u64>| {
            let failure = Some(BackupFailure { since_ms: 0, reason: "no space".to_owned(), hold_until_ms });
            advice(&BackupStatus { failure, hold_released: hold_until_ms.is_none(), ..idle.clone() }).unwrap()
        };
        assert!(failing(Some(1000)).ends_with("no space. Deleted data is kept for it until 1970-01-01T00:00:01.000Z"));
        assert!(failing(None).contains("no space. Deleted data is no longer kept"));
    }
}
