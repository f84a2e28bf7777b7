//! Which version a request means, in one view of the rows.

use cairn_core::{BucketId, DataKey, ObjectKey, VersionId, WallTime};
use cairn_metadata::{View, query};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::object::{Attributes, Content, ObjectRow, VersionKind};

use super::read::Readable;
use crate::authority::decision::Target;
use crate::encryption::DataKeys;
use crate::encryption::asked::CustomerKey;
use crate::encryption::digests::DigestView;
use crate::fault::Fault;
use crate::names;

/// A version with bytes. The view is part of it: what its rows name is kept for as long as the view is held.
#[derive(Debug)]
pub struct Found {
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

impl Found {
    /// Replaces the stored ETag and checksum with those that a client sees. Returns the view for the checksums of the parts.
    pub fn reveal_digests(&mut self, keys: &DataKeys, customer: Option<&CustomerKey>) -> DigestView {
        let digests = keys.digest_view(self.attributes.encryption.as_ref(), customer);
        digests.reveal(&mut self.attributes);
        digests
    }

    /// Its bytes, which are encrypted with this.
    pub fn readable(self, cipher: Option<DataKey>) -> Readable {
        Readable { view: self.view, content: self.content, cipher }
    }
}

/// Finds the version that an authorized target names.
pub(crate) fn find(view: &View, target: &Target) -> Result<Found, Fault> {
    let (bucket, key, named) = (target.bucket, target.key()?, target.version_id().is_some());
    let keeps_versions = target.row.versioning != Versioning::Off;
    let row = query::version(view, bucket, &key, target.version()?)?;
    let row = row.ok_or(if named { Fault::NoSuchVersion } else { Fault::NoSuchKey })?;
    let ObjectRow { version, null, modified, kind, .. } = row;
    let version_id = || names::version_id(version, null);
    let VersionKind::Object { attributes, content } = kind else {
        return Err(Fault::DeleteMarker { version_id: version_id(), named: named.then_some(modified) });
    };
    // A bucket that never kept versions does not speak of them.
    let version_id = (keeps_versions || named).then(version_id);
    Ok(Found { view: view.clone(), bucket, key, version, version_id, modified, attributes, content })
}
