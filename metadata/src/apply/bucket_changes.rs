//! Remembers when each bucket last changed, so that a background job can skip one that it has already walked.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::{BucketId, LogIndex};
use cairn_state_machine::Table;

/// Bounds the memory to about 2 MiB. If more buckets change, all count as changed, and tracking starts again.
pub const BUCKETS_MAX: usize = 65_536;

/// The tables whose row keys begin with a bucket id.
const BUCKET_TABLES: [Table; 5] =
    [Table::Object, Table::OlderVersion, Table::Upload, Table::Bucket, Table::BucketConfig];

/// A change in these tables affects all buckets, because they determine the age and storage class of versions.
const SHARED_TABLES: [Table; 2] = [Table::Clock, Table::Profile];

#[derive(Debug)]
pub struct BucketChanges {
    /// Changes up to this index are not tracked, so any bucket may have had one.
    floor: LogIndex,
    later: BTreeMap<BucketId, LogIndex>,
}

impl BucketChanges {
    pub fn starting_after(floor: LogIndex) -> Self {
        Self { floor, later: BTreeMap::new() }
    }

    pub fn record(&mut self, index: LogIndex, effects: &[(Bytes, Option<Bytes>)]) {
        for (table, rest) in effects.iter().filter_map(|(key, _)| key.split_first()) {
            let is_in = |tables: &[Table]| tables.iter().any(|it| *it as u8 == *table);
            if is_in(&SHARED_TABLES) || self.later.len() == BUCKETS_MAX {
                *self = Self::starting_after(index);
            } else if is_in(&BUCKET_TABLES)
                && let Some(bucket) = rest.first_chunk()
            {
                self.later.insert(BucketId::from_bytes(*bucket), index);
            }
        }
    }

    /// An upper bound on the index of the bucket's last change.
    pub fn last(&self, bucket: BucketId) -> LogIndex {
        self.later.get(&bucket).copied().unwrap_or(self.floor)
    }
}
