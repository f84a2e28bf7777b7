//! Describes a recovery and the effect of finishing it, for the command line and the console.

use crate::api::recovery::{AdoptionState, ChunkCount, Recovery, UnknownData};
use crate::format::{bytes, counted};

/// The report, as labels and values. An empty label continues the previous one.
pub fn report(recovery: &Recovery) -> Vec<(&'static str, String)> {
    let Recovery { source, recovered_index, recovered_at, began, unknown, .. } = recovery;
    let mut fields = vec![
        ("Source", source.clone()),
        ("Point", format!("{recovered_at}, log index {recovered_index}")),
        ("Began", began.clone()),
    ];
    if let Some(finished) = &recovery.finished {
        fields.push(("Finished", finished.clone()));
        return fields;
    }
    fields.push(("Adoption", adoption(recovery)));
    if !recovery.unlisted_drives.is_empty() {
        fields.push(("Unlisted", recovery.unlisted_drives.join(", ")));
    }
    let objects = match recovery.unreadable_versions {
        None => "not counted yet".to_owned(),
        Some(0) if !recovery.blockers.is_empty() => "none is known to be lost".to_owned(),
        Some(0) => "all are readable (encryption keys are not checked)".to_owned(),
        Some(count) => format!("{} cannot be read; `cairn unreadable` lists them", counted(count, "version")),
    };
    fields.push(("Objects", objects));
    let mut lines = unknown_chunks(unknown).into_iter();
    fields.push(("Unknown", lines.next().unwrap_or_else(|| "no chunks".to_owned())));
    fields.extend(lines.map(|line| ("", line)));
    fields.extend(salvage(unknown).map(|line| ("Salvage", line)));
    fields
}

pub fn adoption(Recovery { adoption, .. }: &Recovery) -> String {
    if adoption.state == AdoptionState::Waiting {
        return "waiting for the repair daemon".to_owned();
    }
    format!(
        "{}: {} examined; {} and {} adopted ({})",
        adoption.state,
        counted(adoption.stripes_examined, "stripe"),
        counted(adoption.chunks_adopted, "chunk"),
        counted(adoption.extents_adopted, "extent"),
        bytes(adoption.bytes_adopted)
    )
}

fn unknown_chunks(unknown: &UnknownData) -> Vec<String> {
    let kinds = [
        (unknown.new, "objects written after the recovered point"),
        (unknown.copies, "copies of earlier data"),
        (unknown.backup, "files of the metadata backup"),
        (unknown.unreadable, "too few chunks to tell their contents"),
    ];
    let line = |(count, contents): (ChunkCount, &str)| {
        let (chunks, stripes) = (counted(count.chunks, "chunk"), counted(count.stripes, "stripe"));
        (count.chunks > 0).then(|| format!("{chunks} ({}) of {stripes} with {contents}", bytes(count.bytes)))
    };
    kinds.into_iter().filter_map(line).collect()
}

/// Formats a count as "objects and parts", because a salvage finds each part of a multipart upload separately.
pub fn objects_and_parts(count: u64) -> String {
    if count == 1 { "1 object or part".to_owned() } else { format!("{count} objects and parts") }
}

fn salvage(unknown: &UnknownData) -> Option<String> {
    let UnknownData { complete_objects, encrypted_objects, incomplete_objects, .. } = *unknown;
    (complete_objects + encrypted_objects + incomplete_objects > 0).then(|| {
        let rest = match encrypted_objects + incomplete_objects {
            0 => String::new(),
            _ => format!("; {encrypted_objects} encrypted and {incomplete_objects} incomplete cannot"),
        };
        format!(
            "{}{} can be salvaged with `cairn recover salvage DIR` (DIR is a new directory for them){rest}",
            if unknown.approximate { "about " } else { "" },
            objects_and_parts(complete_objects)
        )
    })
}

/// What finishing the recovery deletes.
pub fn deletions(recovery: &Recovery) -> Vec<String> {
    let mut deletions = unknown_chunks(&recovery.unknown);
    deletions.push(format!("{} of garbage, as soon as no backup needs it", bytes(recovery.garbage_bytes)));
    deletions.push("the logs and metadata files that the nodes have kept from before the recovery".to_owned());
    deletions.push("the backups from before the recovery, once they leave the restore window (external ones after a week at the earliest)".to_owned());
    deletions
}

/// What to consider before finishing.
pub fn cautions(recovery: &Recovery) -> Vec<String> {
    let undone = format!(
        "Every change after {} is undone: revoked keys and permissions are valid again, later object locks and legal \
         holds are gone, and deleted objects are back. Repeat those changes.",
        recovery.recovered_at
    );
    let last_chance = salvage(&recovery.unknown).filter(|_| recovery.unknown.complete_objects > 0);
    let ownership = "This cluster then writes to the external backup and the targets, if it has any. Do not finish a rehearsal \
                    beside production.";
    [undone, ownership.to_owned()]
        .into_iter()
        .chain(last_chance.map(|line| format!("Before you finish, {line}.")))
        .collect()
}
