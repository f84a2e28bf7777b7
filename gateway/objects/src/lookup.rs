//! Resolves a key and an optional version id to an object version.

use cairn_core::{BucketId, DataKey, LogIndex, ObjectKey, VersionId};
use cairn_metadata::{View, query};
use cairn_state_machine::operation::{NewContent, VersionChoice};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::clock::{ClockRow, StoredDate};
use cairn_state_machine::rows::object::{Attributes, Content, ObjectRow, VersionKind};

use crate::encryption::digests::DigestView;
use crate::encryption::{CustomerKey, KeyManager};
use crate::error::ObjectError;
use crate::read::ReadSource;

/// A version that is not a delete marker. Its chunks are not garbage-collected while the view is held.
#[derive(Debug)]
pub struct ObjectVersion {
    pub view: View,
    pub bucket: BucketId,
    pub key: ObjectKey,
    pub version: VersionId,
    /// The log position of the last write to the version's row.
    pub revision: VersionId,
    /// The version id for the response. `None` if the bucket was never versioned and the request named no version.
    pub version_id: Option<String>,
    pub modified: StoredDate,
    pub attributes: Attributes,
    pub content: Content,
}

impl ObjectVersion {
    /// Replaces the stored ETag and checksum with those that a client sees. The result does the same for the checksums of parts.
    pub async fn reveal_digests(
        &mut self,
        keys: &KeyManager,
        customer: Option<&CustomerKey>,
    ) -> Result<DigestView, ObjectError> {
        let digests = keys.digest_view(self.attributes.encryption.as_ref(), customer).await?;
        digests.reveal(&mut self.attributes);
        Ok(digests)
    }

    /// The earlier log index at which this version was looked up, if it comes from the bucket's history.
    pub fn at(&self) -> Option<LogIndex> {
        self.view.as_of().filter(|as_of| as_of.bucket == self.bucket).map(|as_of| as_of.index)
    }

    /// The content for a copy of this version that references all of its data instead of rewriting it.
    pub fn shared(&self) -> NewContent {
        NewContent::Shared {
            bucket: self.bucket,
            key: self.key.clone(),
            version: self.version,
            range: None,
            at: self.at(),
        }
    }

    /// Returns the source for reading the data, given the data key if it is encrypted.
    pub fn into_source(self, cipher: Option<DataKey>) -> ReadSource {
        ReadSource { view: self.view, content: self.content, cipher }
    }
}

/// Looks up a version of an object in `view`.
pub fn find(
    view: &View,
    (bucket, bucket_row): (BucketId, &BucketRow),
    key: ObjectKey,
    version: VersionChoice,
) -> Result<ObjectVersion, ObjectError> {
    let named = version != VersionChoice::Newest;
    let is_versioned = bucket_row.versioning != Versioning::Off;
    let row = query::version(view, bucket, &key, version)?;
    let row = row.ok_or(if named { ObjectError::NoSuchVersion } else { ObjectError::NoSuchKey })?;
    let revision = row.revision();
    // A bucket that was never versioned reports no version ids, and has no delete markers.
    let version_id = (is_versioned || named).then(|| row.id());
    let ObjectRow { version, modified, kind, .. } = row;
    let VersionKind::Object { mut attributes, content } = kind else {
        return Err(ObjectError::DeleteMarker {
            version_id: version_id.unwrap_or_default(),
            named: named.then_some(modified.displayed()),
        });
    };
    if let Some(lock) = &mut attributes.lock {
        *lock = lock.corrected(modified, ClockRow::read(view)?.corrected(modified, version.index));
    }
    let view = view.clone();
    Ok(ObjectVersion { view, bucket, key, version, revision, version_id, modified, attributes, content })
}
