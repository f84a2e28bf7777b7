//! A bucket's replication configuration, and the stamps by which two sites of release 0.2.0 agreed on the last writer of a key.
//! This release creates no stamps, but older rows and log entries of release 0.3.0 can contain them.

use cairn_core::{VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::rows::lifecycle::{FilterForm, LifecycleFilter};
use crate::rows::object::Attributes;

/// The metadata entry in which a replica names the cluster and the version that it was made from.
pub const SOURCE_ENTRY: &str = "cairn-source";

/// The header by which a source marks its writes and deletes.
pub const SOURCE_HEADER: &str = "cairn-replication";

/// The S3 limit.
pub const REPLICATION_RULES_MAX: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Replication {
    /// Stored because clients expect to read it back.
    #[n(0)]
    pub role: String,
    #[n(1)]
    pub rules: Vec<ReplicationRule>,
}

/// `None` stands for an element that the client did not send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ReplicationRule {
    #[n(0)]
    pub id: String,
    #[n(1)]
    pub enabled: bool,
    #[n(2)]
    pub priority: Option<i32>,
    #[n(3)]
    pub filter: LifecycleFilter,
    /// `Destination.Bucket`, as the client sent it.
    #[n(4)]
    pub arn: String,
    /// The name of the target in the ARN.
    #[n(5)]
    pub target: String,
    /// `Destination.StorageClass`.
    #[n(6)]
    pub storage_class: Option<String>,
    /// `DeleteMarkerReplication`.
    #[n(7)]
    pub deletes: Option<bool>,
    /// `ExistingObjectReplication`. Unless it is disabled, objects that are older than the consumer are replicated too.
    #[n(8)]
    pub existing: Option<bool>,
    /// `SourceSelectionCriteria.SseKmsEncryptedObjects`. It is only stored.
    #[n(9)]
    pub kms_objects: Option<bool>,
    /// `SourceSelectionCriteria.ReplicaModifications`. It is only stored.
    #[n(10)]
    pub replica_modifications: Option<bool>,
}

impl ReplicationRule {
    /// `object` is `None` for a key that has no current object. A rule with tags never matches such a key.
    pub fn matches(&self, key: &str, object: Option<&Attributes>) -> bool {
        self.enabled && self.filter.matches(key, object.map(Into::into))
    }

    /// As in S3, a rule in the old form, without a `Filter`, replicates deletes by default.
    pub fn replicates_deletes(&self) -> bool {
        self.deletes.unwrap_or(self.filter.form == FilterForm::Prefix)
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let tags = self.filter.tags.iter().map(|(name, value)| name.len() + value.len() + 7).sum::<usize>();
        let texts = [&self.id, &self.arn, &self.target].into_iter().chain(&self.storage_class);
        64 + tags + self.filter.prefix().len() + texts.map(String::len).sum::<usize>()
    }
}

/// Orders the writes of a key across sites: first by when a client wrote the content, then by the last change of its tags or
/// lock. The greater stamp wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Stamp {
    #[n(0)]
    pub time: WallTime,
    /// The position in that site's log. It orders the changes of one millisecond.
    #[n(1)]
    pub position: VersionId,
    /// Stamps compare this field last, so that a change of tags or lock never outranks newer content.
    #[n(2)]
    pub amended: Option<Amendment>,
}

/// The last change of a version's tags or lock, at the site where a client made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Amendment {
    /// A logical clock: the time in milliseconds, raised if necessary to exceed the previous amendment's clock.
    #[n(0)]
    pub clock: u64,
    #[n(1)]
    pub position: VersionId,
}

impl Stamp {
    pub const fn new(time: WallTime, position: VersionId) -> Self {
        Self { time, position, amended: None }
    }
}

/// Where the stamp of a version comes from, if not from its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Origin {
    /// Another site sent the version.
    #[n(0)]
    Replica(#[n(0)] Stamp),
    /// The stamp has this time: when the version was changed or became current again, or a later time if the version replaced one
    /// whose stamp was ahead of the clock.
    #[n(1)]
    Changed(#[n(0)] WallTime),
    /// The row was changed at this site, but has kept the stamp of its content.
    #[n(2)]
    Local(#[n(0)] Stamp),
}
