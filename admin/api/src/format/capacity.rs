//! Describes what is stored and how much more fits, for `cairn status` and the console.

use crate::api::status::{ClusterStatus, Usage};
use crate::format::{bytes, counted};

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
