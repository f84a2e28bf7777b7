//! The plan of a repair: the objects of the replica that the last verification has found to differ.
//!
//! A repair overwrites or deletes only the planned objects, so it spares whatever was written at the target after the
//! administrator saw the plan. The plan is only in the worker's memory. After a restart, a move of the worker or a rollback, a
//! repair destroys nothing.

use std::collections::BTreeSet;

use cairn_core::ObjectKey;
use cairn_core::lock::Mutex;
use cairn_s3_client::ObjectHead;

/// Bounds the memory to about 3 MB. More objects need several repairs.
const OBJECTS_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Plan(Mutex<BTreeSet<[u8; 16]>>);

impl Plan {
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(super) fn add(&self, key: &ObjectKey, remote: &ObjectHead) {
        let mut objects = self.0.lock();
        if objects.len() < OBJECTS_MAX {
            objects.insert(fingerprint(key, remote));
        }
    }

    pub(super) fn contains(&self, key: &ObjectKey, remote: &ObjectHead) -> bool {
        self.0.lock().contains(&fingerprint(key, remote))
    }
}

fn fingerprint(key: &ObjectKey, remote: &ObjectHead) -> [u8; 16] {
    let ObjectHead { size, etag, modified, version, tag_count, metadata, .. } = remote;
    let encoded = serde_json::to_vec(&(key.as_str(), size, etag, modified.0, version, tag_count, metadata))
        .expect("these are strings and numbers");
    *blake3::hash(&encoded).as_bytes().first_chunk().expect("a hash has 32 bytes")
}
