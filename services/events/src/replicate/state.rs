//! What a replica should look like, and whether it does. Everything here is pure.

use std::fmt;

use cairn_core::{ClusterId, ObjectKey, VersionId, WallTime};
use cairn_metadata::query::Rollback;
use cairn_s3_client::ObjectHead;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::lock::Retention;
use cairn_state_machine::rows::object::{Attributes, ContentHeaders, ObjectRow};
use cairn_state_machine::rows::replication::{ReplicationRule, SOURCE_ENTRY};

use crate::properties::Properties;

/// The S3 limit on user metadata, counting names and values.
const METADATA_BYTES_MAX: usize = 2 * 1024;

/// The value of a replica's [`SOURCE_ENTRY`] metadata, which identifies the version that it was made from. The ETag cannot do
/// that, because it depends on the part size and the encryption. The value has no digest of the bytes, because that would
/// disclose something about encrypted content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Source {
    cluster: String,
    version: VersionId,
    /// The position of the version's last change.
    pub revision: VersionId,
    /// Distinguishes versions to which two copies of a cluster gave the same id. `None` in replicas sent by release 0.1.0.
    modified: Option<WallTime>,
    /// `None` in replicas sent by release 0.2.0.
    key_digest: Option<String>,
}

/// A digest of the key, stored in the replica's metadata. If a client at the target copies the replica to another key along with
/// its metadata, the digest no longer matches, so the copy is not taken for a replica.
fn key_digest(key: &ObjectKey) -> String {
    blake3::hash(key.as_str().as_bytes()).to_hex()[..8].to_owned()
}

impl Source {
    pub(super) fn new(cluster: ClusterId, key: &ObjectKey, row: &ObjectRow) -> Self {
        Self {
            cluster: cluster.to_string(),
            version: row.version,
            revision: row.revision(),
            modified: Some(row.modified.displayed()),
            key_digest: Some(key_digest(key)),
        }
    }

    /// Parses the source from a replica's metadata. `None` unless this cluster has sent the replica, for this key.
    pub(super) fn of(cluster: ClusterId, key: &ObjectKey, replica: &ObjectHead) -> Option<Self> {
        let (_, text) = replica.metadata.iter().find(|(name, _)| name == SOURCE_ENTRY)?;
        let (cluster, mut fields) = (cluster.to_string(), text.split('/'));
        fields.next().filter(|sender| *sender == cluster)?;
        let source = Self {
            cluster,
            version: fields.next()?.parse().ok()?,
            revision: fields.next()?.parse().ok()?,
            modified: fields.next().and_then(|millis| millis.parse().ok()).map(WallTime),
            key_digest: fields.next().map(str::to_owned),
        };
        source.key_digest.as_ref().is_none_or(|digest| *digest == key_digest(key)).then_some(source)
    }

    /// Whether the object could also be a client's copy of the replica of another key.
    pub(super) fn may_be_copy(&self) -> bool {
        self.key_digest.is_none()
    }

    pub(super) fn has_content_of(&self, row: &ObjectRow) -> bool {
        self.version == row.version && self.modified.is_none_or(|modified| modified == row.modified.displayed())
    }

    pub(super) fn has_state_of(&self, row: &ObjectRow) -> bool {
        self.has_content_of(row) && self.revision == row.revision()
    }

    /// Whether the replica is the only copy of a version that a rollback has lost here. That is so unless the key has been
    /// written again since. A delete or a change of attributes does not count as a write, because it was meant for the older
    /// `object` that the rollback restored.
    pub(super) fn is_only_copy(&self, rollback: Rollback, object: Option<&ObjectRow>) -> bool {
        let is_amended_predecessor = |row: &ObjectRow| row.revision() != row.version && row.version < self.version;
        let is_lost = rollback.has_undone(self.version)
            || (rollback.may_have_undone(self.version) && object.is_some_and(is_amended_predecessor));
        is_lost && object.is_none_or(|row| rollback.is_after(row.version))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.cluster, self.version, self.revision)?;
        let rest = self.modified.zip(self.key_digest.as_ref());
        rest.map_or(Ok(()), |(modified, key_digest)| write!(f, "/{}/{key_digest}", modified.0))
    }
}

/// The retention of a version, if a correction of the time has extended it and it has not ended.
pub(super) fn corrected_retention(row: &ObjectRow, clock: &ClockRow, now: WallTime) -> Option<Retention> {
    let stored = row.object()?.0.lock?;
    let corrected = stored.corrected(row.modified, clock.corrected(row.modified, row.version.index));
    corrected.retention.filter(|retention| corrected != stored && retention.until > now)
}

/// The properties of an object's replica. `SOURCE_ENTRY` is omitted if the object's own metadata leaves no room for it.
pub(super) fn properties(
    attributes: &Attributes,
    rule: &ReplicationRule,
    source: &Source,
    corrected: Option<Retention>,
    now: WallTime,
) -> Properties {
    let mut metadata: Vec<_> = attributes.metadata.iter().filter(|(name, _)| name != SOURCE_ENTRY).cloned().collect();
    metadata.push((SOURCE_ENTRY.to_owned(), source.to_string()));
    if metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > METADATA_BYTES_MAX {
        metadata.pop();
    }
    let mut lock = attributes.lock.unwrap_or_default();
    // Omit an expired retention, because servers refuse a date in the past.
    lock.retention = corrected.or(lock.retention).filter(|retention| retention.until > now);
    Properties {
        headers: ContentHeaders { class: rule.storage_class.clone(), ..attributes.headers.clone() },
        metadata,
        lock,
    }
}

/// Compares only the properties that every server returns unchanged. A lock counts only if both sides report one, because the
/// replica's bucket may have no Object Lock, or a default retention.
pub(super) fn has_properties(replica: &Properties, wanted: &Properties) -> bool {
    fn metadata(properties: &Properties) -> Vec<(&str, &str)> {
        let pairs = properties.metadata.iter().map(|(name, value)| (name.as_str(), value.trim()));
        pairs.filter(|(name, value)| *name != SOURCE_ENTRY && !value.is_empty()).collect()
    }
    fn headers(Properties { headers, .. }: &Properties) -> [Option<&str>; 4] {
        let ContentHeaders { content_encoding, content_disposition, content_language, cache_control, .. } = headers;
        [content_encoding, content_disposition, content_language, cache_control]
            .map(|it| it.as_deref().filter(|it| !it.is_empty()))
    }
    fn agree<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
        one.zip(other).is_none_or(|(one, other)| one == other)
    }
    let retention = |it: &Properties| it.lock.retention.map(|retention| (retention.mode, retention.until.0 / 1000));
    metadata(replica) == metadata(wanted)
        && headers(replica) == headers(wanted)
        && agree(replica.headers.content_type.as_ref(), wanted.headers.content_type.as_ref())
        && agree(retention(replica), retention(wanted))
        && agree(replica.lock.legal_hold, wanted.lock.legal_hold)
}

/// Whether the ETag is the MD5 of the content. For multipart and encrypted objects it is not.
pub(super) fn has_md5_etag(remote: &ObjectHead) -> bool {
    remote.etag.len() == 32
        && remote.etag.bytes().all(|byte| byte.is_ascii_hexdigit())
        && !remote.headers.contains_key("x-amz-server-side-encryption")
}

/// Whether the target is a Cairn whose own replication rules select this object, which could create a loop. Other servers cannot
/// replicate back to a Cairn, so their rules do not matter. A Cairn is recognized by a header of its own, because a proxy can
/// replace the `Server` header.
pub(super) fn is_replicated_by_target(remote: &ObjectHead) -> bool {
    remote.headers.contains_key("x-cairn-revision")
        && remote.headers.get("x-amz-replication-status").is_some_and(|status| status != "REPLICA")
}
