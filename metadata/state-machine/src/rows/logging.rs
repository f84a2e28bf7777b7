//! The stored form of a bucket's server access logging configuration. The gateway delivers the logs.

use cairn_core::{BucketId, BucketName};
use minicbor::{Decode, Encode};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BucketLogging {
    /// The bucket that receives the logs. It may have been deleted; a later bucket of the same name receives nothing.
    #[n(0)]
    pub target: BucketId,
    #[n(1)]
    pub target_name: BucketName,
    /// The prefix of the keys of log objects.
    #[n(2)]
    pub prefix: String,
    #[n(3)]
    pub key_format: LogKeyFormat,
}

/// The form of a log object's key after the prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum LogKeyFormat {
    #[n(0)]
    Simple,
    /// Partitioned by account, region, source bucket and the date of the requests.
    #[n(1)]
    EventTime,
    /// Partitioned by account, region, source bucket and the date of delivery.
    #[n(2)]
    DeliveryTime,
    /// Like [`Self::Simple`], but the client named no format and expects none when it reads the configuration. Requires version 12.
    #[n(3)]
    Unspecified,
}

impl BucketLogging {
    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        24 + self.target_name.as_str().len() + self.prefix.len()
    }
}
