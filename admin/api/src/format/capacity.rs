//! Describes full and nearly full drives, for `cairn status`, `cairn doctor` and the console.

use crate::api::status::{Capacity, ClusterStatus, DriveCapacity, Fullness, HolderKind, SpaceHolder, Usage};
use crate::format::advice::ADD_DRIVE;
use crate::format::{bytes, counted};

/// The first line of `cairn status`, given its statement about redundancy.
pub fn headline(capacity: &Capacity, redundancy: &str) -> String {
    let fullest = capacity.drives.first().filter(|drive| drive.state == capacity.state);
    let fullest = fullest.map_or_else(|| "the metadata drives of a node are full".to_owned(), describe);
    match capacity.state {
        Fullness::Normal => redundancy.to_owned(),
        Fullness::NearlyFull => format!("{redundancy}; WARNING: {fullest}"),
        Fullness::Full => format!("FULL: {fullest}; {redundancy}"),
    }
}

/// Which writes are rejected, and every drive that is full or nearly full.
pub fn findings(capacity: &Capacity) -> Vec<String> {
    let rejected = match (capacity.full_nodes.as_slice(), capacity.data_refused) {
        ([], false) => None,
        ([], true) => Some(
            "new data is refused with 507 because too few drives have free space; reads and deletes work".to_owned(),
        ),
        (nodes, _) => Some(format!(
            "all writes are refused with 507 because the metadata drives of node {} are full; reads and deletes work",
            nodes.join(", ")
        )),
    };
    let drives = capacity.drives.iter().filter(|drive| drive.state != Fullness::Normal);
    rejected.into_iter().chain(drives.map(describe)).collect()
}

/// How many more bytes of objects fit in STANDARD.
pub fn usable_bytes(status: &ClusterStatus) -> Option<u64> {
    status.classes.get("STANDARD")?.usable_bytes
}

/// The free space that STANDARD cannot use, because it is on too few drives for a stripe. `None` if it is at most 5% of all free
/// space: even drives of equal size leave a little.
pub fn stranded_bytes(status: &ClusterStatus) -> Option<u64> {
    let standard = status.classes.get("STANDARD")?;
    // A failed drive can strand space on the others. Do not report that, because the remedy is to restore the drive.
    let is_complete = status.drives.iter().all(|drive| !drive.has_failed());
    standard.stranded_bytes.filter(|stranded| is_complete && *stranded > standard.free_bytes / 20)
}

pub fn remedy(capacity: &Capacity) -> Option<String> {
    if capacity.state == Fullness::Normal {
        return None;
    }
    let others = format!(
        "remove other programs' files, enlarge the filesystem, or run {ADD_DRIVE} and `cairn rebalance apply`. Never delete files in a \
         drive's directory."
    );
    Some(match &capacity.largest {
        Some(holder) => format!("{} You can also {others}", release(holder)),
        None => format!("To free space, {others}"),
    })
}

/// Says what holds the space, how to release it, and what is lost by that.
fn release(SpaceHolder { kind, bucket, bytes: size }: &SpaceHolder) -> String {
    let size = bytes(*size);
    match kind {
        HolderKind::Objects => {
            format!(
                "Bucket {bucket} holds {size}: delete objects that you no longer need. `cairn du {bucket}` lists the largest."
            )
        }
        HolderKind::ObjectsWithHistory => format!(
            "Bucket {bucket} holds {size}, but deleting objects frees nothing while its history keeps them. First run `cairn bucket \
             history {bucket} --guaranteed 0s`, and delete the snapshots that `cairn snapshot ls {bucket}` lists. Full drives then \
             discard the oldest history."
        ),
        HolderKind::Versions => format!(
            "Bucket {bucket} holds {size} in current and old versions, which `cairn du {bucket}` shows. To free space, delete objects \
             by version id, which cannot be undone. A delete marker frees nothing."
        ),
        HolderKind::Uploads => format!(
            "Unfinished uploads to bucket {bucket} hold {size}. List them with `aws s3api list-multipart-uploads --bucket {bucket}`, and \
             abort those that will not be completed."
        ),
        HolderKind::GuaranteedHistory => format!(
            "The history of bucket {bucket} holds {size}, and deleting objects only adds to it. Run `cairn bucket history {bucket} \
             --guaranteed 0s`. Full drives then discard the oldest history, after which those moments cannot be read or restored."
        ),
        HolderKind::Snapshots => format!(
            "The snapshots and the history of bucket {bucket} hold {size}. List the snapshots with `cairn snapshot ls {bucket}`, and \
             delete the oldest with `cairn snapshot rm {bucket} NAME`. Those moments can then no longer be restored."
        ),
        HolderKind::History => format!(
            "The history of bucket {bucket} holds {size}, and is discarded when writes need the space. To discard all of it now, run \
             `cairn bucket history {bucket} --window 0s`."
        ),
        HolderKind::DeletedBucket => format!(
            "The deleted bucket {bucket} holds {size}. Run `cairn bucket purge-history {bucket} --deleted`, after which it cannot be \
             brought back."
        ),
        HolderKind::PairedHistory => format!(
            "Bucket {bucket} keeps {size} of deleted and overwritten data for the pairing with another site. If `cairn standby status` \
             shows no delay, shorten that time with `cairn standby set --keep DURATION`."
        ),
        HolderKind::BackupWindow => format!(
            "{size} of deleted data is kept so that the external backup can be restored to earlier times. If it stays, repeat `cairn \
             backup enable` with a shorter --window. Older times can then no longer be restored."
        ),
        HolderKind::Recovery => format!(
            "{size} of deleted data is kept until the recovery is finished. Follow the advice of `cairn recover status`."
        ),
        HolderKind::Other => format!("`cairn du` shows what holds {size}."),
    }
}

/// The size of everything that is stored, and the number of objects and buckets.
pub fn stored(stored: &Usage) -> String {
    let (objects, buckets) = (counted(stored.objects, "object"), counted(stored.buckets, "bucket"));
    let mut text = format!("{} in {objects}, {buckets}", bytes(stored.total_bytes()));
    for (size, what) in [(stored.past_bytes, "history"), (stored.upload_bytes, "unfinished uploads")] {
        if size > 0 {
            text += &format!("; {} of that is {what}", bytes(size));
        }
    }
    text
}

fn describe(drive: &DriveCapacity) -> String {
    let state = if drive.state == Fullness::Full { "full" } else { "nearly full" };
    format!("{} is {state} ({}% used, {} free)", drive.name, drive.used_percent, bytes(drive.free_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_full_is_only_a_warning() {
        let state = Fullness::NearlyFull;
        let drive = DriveCapacity { id: String::new(), name: "/srv/a".into(), state, used_percent: 92, free_bytes: 0 };
        let capacity = Capacity { state, drives: vec![drive], ..Capacity::default() };
        assert!(headline(&capacity, "SAFE").starts_with("SAFE; WARNING: /srv/a is nearly full (92% used"));
        assert!(!capacity.is_full() && remedy(&capacity).is_some());
    }
}
