//! When a transition is interrupted, finds the versions whose data has already moved, so that their class can be updated at once.
//! Waiting until the transition resumes is not enough, because its lifecycle rule may be removed before then.

use cairn_core::BucketId;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_state_machine::operation::{ProfileChange, VersionChoice};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::ManifestRow;
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{Operation, Row, RowError, RowSource};

use super::Versions;

/// Small, because the first extent usually shows that a version has not moved.
const LOCATE_BATCH_MAX: usize = 16;

/// The operations that change the class of each version whose data has all moved to `profile`.
pub(super) async fn completed(
    rows: &(impl RowSource + Sync),
    bucket: BucketId,
    profile: ProfileId,
    versions: Versions,
) -> Result<Vec<Operation>, RowError> {
    let is_remote = ProfileRow::get(rows, &profile)?.is_some_and(|row| row.is_remote());
    let mut operations = Vec::new();
    for (key, version) in versions {
        let Some(row) = query::version(rows, bucket, &key, VersionChoice::Exactly(version))? else { continue };
        let Some((attributes, content)) = row.object() else { continue };
        let mut has_moved = attributes.size > 0;
        let mut at = 0;
        while has_moved && at < attributes.size {
            for range in query::locate(rows, content, at..attributes.size, LOCATE_BATCH_MAX)? {
                at = range.object_offset + u64::from(range.length);
                has_moved &= if range.place == LocatedPlace::Remote { is_remote } else { range.profile == profile };
            }
            tokio::task::consume_budget().await;
        }
        if has_moved {
            operations.push(Operation::Profile(ProfileChange::Transition { bucket, key, version, profile }));
        }
    }
    Ok(operations)
}

pub(super) fn has_remote_data(rows: &impl RowSource, content: &Content) -> Result<bool, RowError> {
    match content {
        Content::Manifest(id) => Ok(ManifestRow::get(rows, id)?.is_some_and(|row| row.has_offloaded.is_some())),
        Content::Ranges(ranges) => {
            for range in ranges {
                if ExtentRow::get(rows, &range.extent)?.is_some_and(|row| row.place == ExtentPlace::Remote) {
                    return Ok(true);
                }
            }
            Ok(false)
        }
    }
}
