//! Which version a request means, in one view of the rows.

use cairn_core::{BucketId, DataKey, ObjectKey, VersionId, WallTime};
use cairn_metadata::{View, query};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::object::{Attributes, Content, ObjectRow, VersionKind};

use crate::encryption::digests::DigestView;
use crate::encryption::{CustomerKey, KeyManager};
use crate::error::ObjectError;
use crate::read::ReadSource;

/// A version with bytes. The view is part of it: what its rows name is kept for as long as the view is held.
#[derive(Debug)]
pub struct ObjectVersion {
    /// The rows in which it was found.
    pub view: View,
    /// Its bucket.
    pub bucket: BucketId,
    /// Its key.
    pub key: ObjectKey,
    /// Which version it is.
    pub version: VersionId,
    /// Its id as this request's answer names it; none where a bucket that never kept versions was asked without one.
    pub version_id: Option<String>,
    /// Since when it is there.
    pub modified: WallTime,
    /// What it is.
    pub attributes: Attributes,
    /// Where its bytes are.
    pub content: Content,
}

impl ObjectVersion {
    /// Replaces the stored ETag and checksum with those that a client sees. Returns the view for the checksums of the parts.
    pub fn reveal_digests(&mut self, keys: &KeyManager, customer: Option<&CustomerKey>) -> DigestView {
        let digests = keys.digest_view(self.attributes.encryption.as_ref(), customer);
        digests.reveal(&mut self.attributes);
        digests
    }

    /// Its bytes, which are encrypted with this.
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
    let keeps_versions = bucket_row.versioning != Versioning::Off;
    let row = query::version(view, bucket, &key, version)?;
    let row = row.ok_or(if named { ObjectError::NoSuchVersion } else { ObjectError::NoSuchKey })?;
    let ObjectRow { version, null, modified, kind, .. } = row;
    let version_id = || format_version_id(version, null);
    let VersionKind::Object { attributes, content } = kind else {
        return Err(ObjectError::DeleteMarker { version_id: version_id(), named: named.then_some(modified) });
    };
    // A bucket that never kept versions does not speak of them.
    let version_id = (keeps_versions || named).then(version_id);
    Ok(ObjectVersion { view: view.clone(), bucket, key, version, version_id, modified, attributes, content })
}

/// A version's id as a client knows it.
pub fn format_version_id(version: VersionId, null: bool) -> String {
    if null { "null".to_owned() } else { version.to_string() }
}
