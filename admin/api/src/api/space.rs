//! Space usage by bucket, folder or user. The response is paginated, and the client sums the pages in a [`Ranking`].

use core::cmp::Reverse;
use core::ops::AddAssign;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many of the largest buckets, folders or objects a ranking keeps. Their sizes are exact.
pub const RANKED_MAX: usize = 200;

/// Selects a page of a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpaceRequest {
    /// Count the folders and objects of this bucket. Without it, all buckets that the caller may see are counted.
    pub bucket: Option<String>,
    /// Count only the keys with this prefix. It needs a bucket.
    #[serde(default)]
    pub prefix: String,
    /// Group by the user who wrote the data.
    #[serde(default)]
    pub by_user: bool,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

/// Sizes as clients see them: before compression, without parity, and with shared data counted for each copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpaceUsage {
    /// The number of current objects.
    pub objects: u64,
    /// Their size.
    pub current_bytes: u64,
    /// The size of noncurrent versions.
    pub old_version_bytes: u64,
    /// What history and snapshots keep of deleted and overwritten versions.
    pub history_bytes: u64,
    /// The parts of unfinished multipart uploads.
    pub upload_bytes: u64,
}

impl SpaceUsage {
    /// The four sizes, in the order of the fields.
    pub fn parts(&self) -> [u64; 4] {
        [self.current_bytes, self.old_version_bytes, self.history_bytes, self.upload_bytes]
    }

    pub fn bytes(&self) -> u64 {
        self.parts().into_iter().fold(0, u64::saturating_add)
    }
}

impl AddAssign for SpaceUsage {
    fn add_assign(&mut self, other: Self) {
        self.objects = self.objects.saturating_add(other.objects);
        self.current_bytes = self.current_bytes.saturating_add(other.current_bytes);
        self.old_version_bytes = self.old_version_bytes.saturating_add(other.old_version_bytes);
        self.history_bytes = self.history_bytes.saturating_add(other.history_bytes);
        self.upload_bytes = self.upload_bytes.saturating_add(other.upload_bytes);
    }
}

/// A bucket, a folder, an object or a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpaceEntry {
    /// The name of a folder is its whole prefix, with the final slash.
    pub name: String,
    /// What it uses.
    #[serde(flatten)]
    pub usage: SpaceUsage,
}

/// A part of a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpacePage {
    /// The largest entries of this page, and those to which other pages may add. If the page ends in the middle of an entry, that
    /// entry comes last.
    pub entries: Vec<SpaceEntry>,
    /// The usage of everything that was scanned for this page, including what `entries` leaves out.
    pub total: SpaceUsage,
    /// Where the next page begins; null at the end.
    pub next: Option<String>,
}

/// What the filesystem of a drive holds. The sizes add up to `total_bytes`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveUsage {
    /// Objects after compression, including old versions, history and unfinished uploads, and the backup of the metadata.
    pub data_bytes: u64,
    /// The parity of that data.
    pub parity_bytes: u64,
    /// Deleted chunks that await garbage collection.
    pub garbage_bytes: u64,
    /// Headers, padding, and deleted objects that share a stripe with others until it is compacted.
    pub overhead_bytes: u64,
    /// The operation log.
    pub log_bytes: u64,
    /// The rows, including very small objects, and the index of the chunks.
    pub metadata_bytes: u64,
    /// The space that is set aside so that deletes work when the drive is full.
    pub reserve_bytes: u64,
    /// The files of other programs and of other drives, and the filesystem's own structures.
    pub other_bytes: u64,
    /// The space that is available for data.
    pub free_bytes: u64,
    /// The size of the filesystem.
    pub total_bytes: u64,
}

impl DriveUsage {
    /// The names of [`Self::parts`].
    pub const PART_NAMES: [&str; 9] =
        ["Data", "Parity", "Garbage", "Overhead", "Log", "Metadata", "Reserve", "Other", "Free"];

    pub fn parts(&self) -> [u64; 9] {
        [
            self.data_bytes,
            self.parity_bytes,
            self.garbage_bytes,
            self.overhead_bytes,
            self.log_bytes,
            self.metadata_bytes,
            self.reserve_bytes,
            self.other_bytes,
            self.free_bytes,
        ]
    }
}

/// The sum of the pages so far. Its memory use does not depend on the number of folders or objects.
#[derive(Debug, Default)]
pub struct Ranking {
    entries: BTreeMap<String, SpaceUsage>,
    /// The sum of everything.
    pub total: SpaceUsage,
}

impl Ranking {
    /// Adds `page` to the ranking, and advances `request` to the next page. Returns whether there is one.
    pub fn add(&mut self, request: &mut SpaceRequest, page: SpacePage) -> bool {
        let unfinished = page.entries.last().map(|entry| entry.name.clone());
        self.total += page.total;
        for SpaceEntry { name, usage } in page.entries {
            *self.entries.entry(name).or_default() += usage;
        }
        // Keep only the largest entries, except when grouping by user: any later page can add to a user's total.
        if !request.by_user && unfinished.is_some() {
            for entry in self.largest(usize::MAX).into_iter().skip(RANKED_MAX) {
                if Some(&entry.name) != unfinished.as_ref() {
                    self.entries.remove(&entry.name);
                }
            }
        }
        request.after = page.next;
        request.after.is_some()
    }

    /// The largest entries, in descending order.
    pub fn largest(&self, count: usize) -> Vec<SpaceEntry> {
        let mut entries = Vec::from_iter(self.entries.iter());
        entries.sort_by_key(|(_, usage)| Reverse(usage.bytes()));
        entries.into_iter().take(count).map(|(name, usage)| SpaceEntry { name: name.clone(), usage: *usage }).collect()
    }
}
