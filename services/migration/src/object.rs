//! What a source reports about its keys and objects, and the attributes that result.

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_events::Properties;
use cairn_objects::encryption::EncryptionMode;
use cairn_s3_client::{Listed, ObjectHead, S3Error};
use cairn_state_machine::rows::object::{Attributes, Etag};
use futures::stream::BoxStream;

#[derive(Debug, Default)]
pub struct SourceKey {
    pub name: String,
    /// Newest first.
    pub versions: Vec<Listed>,
    /// Why the key's versions could not be read. If this is set, an empty `versions` does not mean that the key has none.
    pub problem: Option<String>,
    /// See `Finding::Leftover`.
    pub has_leftovers: bool,
}

impl SourceKey {
    /// A key that cannot be read is listed as an empty object. If it were omitted, a client would take it for deleted.
    pub(crate) fn into_listed(self) -> Vec<Listed> {
        if self.problem.is_none() {
            return self.versions;
        }
        vec![Listed {
            key: self.name,
            version: Some("null".to_owned()),
            is_latest: true,
            is_delete_marker: false,
            size: 0,
            etag: String::new(),
            modified: WallTime(0),
            class: None,
        }]
    }

    pub fn bytes(&self) -> u64 {
        self.versions.iter().map(|version| version.size).fold(0, u64::saturating_add)
    }
}

#[derive(Debug)]
pub struct SourceObject {
    pub head: ObjectHead,
    pub encryption: Option<EncryptionMode>,
    /// Whether the content can be verified against the ETag.
    pub is_etag_md5: bool,
}

impl From<ObjectHead> for SourceObject {
    fn from(head: ObjectHead) -> Self {
        let encryption = head.headers.contains_key("x-amz-server-side-encryption").then_some(EncryptionMode::Server);
        Self { head, is_etag_md5: encryption.is_none(), encryption }
    }
}

/// Exactly the requested bytes, or an error.
pub type SourceBody = BoxStream<'static, Result<Bytes, S3Error>>;

/// Parses an ETag of the form `MD5` or `MD5-PARTS`. Returns `None` for any other format.
pub fn parse_etag(text: &str) -> Option<Etag> {
    let (digits, parts) = match text.split_once('-') {
        Some((digits, parts)) => (digits, Some(parts.parse().ok()?)),
        None => (text, None),
    };
    let mut md5 = [0; 16];
    hex::decode_to_slice(digits, &mut md5).ok()?;
    Some(Etag { md5, parts })
}

/// The attributes of a source object, without its tags. The source's storage class has no meaning here.
pub fn attributes(head: &ObjectHead, etag: Etag) -> Attributes {
    let mut attributes = Attributes::new(head.size, etag);
    let properties = Properties::of(head);
    (attributes.headers, attributes.metadata) = (properties.headers, properties.metadata);
    attributes.headers.class = None;
    attributes.lock = Some(properties.lock).filter(|lock| lock.retention.is_some() || lock.legal_hold.is_some());
    attributes
}

/// Like [`parse_etag`], but hashes an ETag of another format. Clients see that hash until the object is imported.
pub fn etag(text: &str) -> Etag {
    parse_etag(text).unwrap_or_else(|| {
        let hash = blake3::hash(text.as_bytes());
        Etag { md5: core::array::from_fn(|at| hash.as_bytes()[at]), parts: None }
    })
}
