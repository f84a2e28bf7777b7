//! Targets: the external systems that receive notifications and replicas, or from which buckets are migrated (`docs/design/events.md#targets-and-consumers`).

use cairn_core::{BucketName, LogIndex};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::bucket::BucketRow;
use crate::rows::identity::EntityId;

pub const TARGETS_MAX: usize = 256;

/// The most consumers and migrations of one target.
pub const TARGET_USERS_MAX: u32 = 4096;

pub const TARGET_BUCKETS_MAX: usize = 100;
pub const TARGET_ADDRESS_BYTES_MAX: usize = 2048;

/// The encrypted settings may include CA certificates.
pub const TARGET_SETTINGS_BYTES_MAX: usize = 20 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum TargetKind {
    #[n(0)]
    Webhook,
    #[n(1)]
    Nats,
    #[n(2)]
    Kafka,
    #[n(3)]
    S3,
    /// Directories of the servers, from which buckets are migrated.
    #[n(4)]
    Files,
}

impl TargetKind {
    /// The kinds to which a consumer can send.
    pub const fn of_consumer(is_replication: bool) -> &'static [Self] {
        if is_replication { &[Self::S3] } else { &[Self::Webhook, Self::Nats, Self::Kafka] }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Nats => "nats",
            Self::Kafka => "kafka",
            Self::S3 => "s3",
            Self::Files => "files",
        }
    }
}

/// Returns what is wrong with a target's name. A valid name fits in an ARN.
pub fn validate_target_name(name: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.len() <= 63 && name.starts_with(|it: char| it.is_ascii_alphanumeric()) && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(
            "a target name has up to 63 letters, digits, hyphens, underscores and dots, and starts with a letter or digit",
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TargetRow {
    #[n(0)]
    pub kind: TargetKind,
    /// The URL without secrets.
    #[n(1)]
    pub address: String,
    /// The settings and credentials, encrypted with the cluster secret.
    #[n(2)]
    pub encrypted_settings: ByteVec,
    /// The account whose buckets may use the target.
    #[n(3)]
    pub account: EntityId,
    /// If there are any, only these buckets may use the target.
    #[n(4)]
    pub buckets: Vec<BucketName>,
    /// In bytes per second.
    #[n(5)]
    pub bandwidth: Option<u64>,
    /// The index at which the fields above were set. This field and those below are set by the state machine, not the proposer.
    #[n(6)]
    pub changed: LogIndex,
    /// How many consumers and migrations use the target.
    #[n(7)]
    pub users: u32,
    /// The only bucket that may replicate to the target, because a comparison treats all keys at the target as that bucket's. It
    /// stays set after the bucket's rules are removed, because the replica remains too.
    #[n(8)]
    pub replica_of: Option<BucketName>,
}

impl TargetRow {
    /// A target for all buckets of the default account.
    pub fn new(kind: TargetKind, address: String, encrypted_settings: Vec<u8>) -> Self {
        let (encrypted_settings, account) = (encrypted_settings.into(), EntityId::DEFAULT_ACCOUNT);
        let (buckets, bandwidth, changed) = (Vec::new(), None, LogIndex(0));
        Self { kind, address, encrypted_settings, account, buckets, bandwidth, changed, users: 0, replica_of: None }
    }

    /// Whether the address continues after the host, as that of an S3 bucket does.
    pub fn has_path(&self) -> bool {
        self.address.split('/').nth(3).is_some_and(|segment| !segment.is_empty())
    }

    pub fn admits(&self, account: EntityId, bucket: &BucketName) -> bool {
        account == self.account && (self.buckets.is_empty() || self.buckets.contains(bucket))
    }

    pub fn admits_bucket(&self, bucket: &BucketRow) -> bool {
        self.admits(bucket.account(), &bucket.name)
    }
}

impl Row for TargetRow {
    const TABLE: Table = Table::Target;
    type Key = String;

    fn weight(&self) -> usize {
        168 + self.address.len() + self.encrypted_settings.len() + 66 * self.buckets.len()
    }

    cbor_row!();
}
