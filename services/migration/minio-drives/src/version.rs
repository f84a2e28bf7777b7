//! Versions as S3 clients see them, derived from the metadata that MinIO stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use twox_hash::XxHash3_128;

use crate::error::{Result, unreadable};
use crate::file_key::SourceFile;
use crate::secrets::ObjectKey;
use crate::shards::Shards;
use crate::{Encryption, Secrets, dare};

pub(crate) const PARTS_MAX: usize = 10_000;

/// Far above MinIO's 5 TiB, and low enough that no sum or offset overflows.
const PART_BYTES_MAX: u64 = 1 << 48;

/// MinIO limits the headers of a request to 8 KiB.
const METADATA_ENTRIES_MAX: usize = 4096;

const CONTENT_HEADERS: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

#[derive(Debug, Clone, Default)]
pub struct Key {
    /// Newest first.
    pub versions: Vec<Version>,
    /// Whether some drive records a version that MinIO would not serve.
    pub has_leftovers: bool,
    pub fingerprint: Fingerprint,
}

/// A hash of the files that describe a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fingerprint(u128);

#[derive(Debug, Clone, Default)]
pub struct Version {
    /// `None` for the null version.
    pub id: Option<String>,
    pub modified_ms: u64,
    pub is_delete_marker: bool,
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// Whether the ETag is the MD5 of the content, or the multipart ETag over `part_sizes`.
    pub is_etag_md5: bool,
    /// The plaintext size of each part.
    pub part_sizes: Vec<u64>,
    /// Content headers, user metadata and object lock headers, sorted and with names in lower case.
    pub headers: Vec<(String, String)>,
    /// Sorted.
    pub tags: Vec<(String, String)>,
    pub encryption: Option<Encryption>,
    /// Why the content cannot be read, if the metadata already shows that.
    pub unreadable: Option<String>,
    pub(crate) location: Option<Location>,
    pub(crate) parts: Vec<Part>,
    pub(crate) is_compressed: bool,
    pub(crate) object_key: Option<ObjectKey>,
}

#[derive(Debug, Clone)]
pub(crate) enum Location {
    Shards(Arc<Shards>),
    File(Arc<SourceFile>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredPart {
    pub number: u32,
    /// After compression and encryption.
    pub size: u64,
    pub original_size: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub stored: StoredPart,
    pub decrypted_size: u64,
    pub plaintext_size: u64,
}

/// User and internal metadata, with names in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Metadata(BTreeMap<String, String>);

impl Fingerprint {
    pub(crate) fn add(&mut self, content: &[u8]) {
        self.0 = XxHash3_128::oneshot([self.0, XxHash3_128::oneshot(content)].map(u128::to_le_bytes).as_flattened());
    }
}

impl StoredPart {
    pub fn add_up_to(parts: &[Self], size: u64) -> bool {
        parts.len() <= PARTS_MAX
            && parts.iter().all(|part| part.size <= PART_BYTES_MAX)
            && parts.iter().map(|part| part.size).sum::<u64>() == size
    }
}

impl Metadata {
    /// A value that is not UTF-8 is read as ISO 8859-1, the traditional encoding of HTTP headers.
    pub fn new<'a>(entries: impl Iterator<Item = Option<(&'a str, &'a [u8])>>) -> Option<Self> {
        let mut metadata = BTreeMap::new();
        for entry in entries {
            let (name, value) = entry.filter(|_| metadata.len() < METADATA_ENTRIES_MAX)?;
            let lower = name.to_ascii_lowercase();
            // A name, such as that of a lock header, can be stored both in lower case and capitalized. MinIO enforces the value
            // of the lower-case one, so prefer that.
            if name == lower || !metadata.contains_key(&lower) {
                let latin1 = |_| value.iter().copied().map(char::from).collect();
                metadata.insert(lower, str::from_utf8(value).map_or_else(latin1, str::to_owned));
            }
        }
        Some(Self(metadata))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn internal(&self, name: &str) -> Option<&str> {
        self.get(&["x-minio-internal-", name].concat())
    }

    fn headers(&self) -> Vec<(String, String)> {
        let visible = self.0.iter().filter(|(name, value)| match name.strip_prefix("x-amz-meta-") {
            Some(name) => !matches!(name, "x-amz-unencrypted-content-length" | "x-amz-unencrypted-content-md5"),
            None => {
                !value.is_empty()
                    && (CONTENT_HEADERS.contains(&name.as_str()) || name.starts_with("x-amz-object-lock-"))
            }
        });
        visible.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

impl Version {
    /// Leaves the id, the time and the location to the caller.
    pub(crate) fn describe(
        bucket: &str,
        key: &str,
        metadata: &Metadata,
        parts: &[StoredPart],
        secrets: &Secrets,
    ) -> Self {
        let tags = form_urlencoded::parse(metadata.get("x-amz-tagging").unwrap_or_default().as_bytes());
        let is_encrypted = metadata.0.keys().any(|name| name.starts_with("x-minio-internal-server-side-encryption-"));
        let mut version = Self {
            etag: metadata.get("etag").or(metadata.get("md5sum")).unwrap_or_default().to_owned(),
            headers: metadata.headers(),
            tags: tags.into_owned().take(METADATA_ENTRIES_MAX).collect(),
            encryption: is_encrypted.then(|| Encryption::of(metadata)),
            is_compressed: metadata.internal("compression").is_some(),
            ..Self::default()
        };
        version.tags.sort();
        let sized = version.set_sizes(metadata, parts);
        version.is_etag_md5 = !is_encrypted && version.has_md5_etag(metadata);
        let unsealed = version.unseal(bucket, key, metadata, secrets);
        version.unreadable = check_supported(metadata).and(unsealed).and(sized).err().map(|error| error.to_string());
        version
    }

    fn set_sizes(&mut self, metadata: &Metadata, parts: &[StoredPart]) -> Result<()> {
        let total = metadata.internal("actual-size").and_then(|size| size.parse::<u64>().ok());
        let sized = parts.iter().map(|&stored| {
            let decrypted_size =
                if self.encryption.is_some() { dare::plaintext_size(stored.size)? } else { stored.size };
            let original_size = total.filter(|_| parts.len() == 1).or(stored.original_size);
            let plaintext_size = if self.is_compressed { original_size? } else { decrypted_size };
            (plaintext_size <= PART_BYTES_MAX).then_some(Part { stored, decrypted_size, plaintext_size })
        });
        let invalid = || unreadable("its recorded sizes are inconsistent; copy it from a running MinIO");
        self.parts = sized.collect::<Option<_>>().ok_or_else(invalid)?;
        self.part_sizes = self.parts.iter().map(|part| part.plaintext_size).collect();
        self.size = self.part_sizes.iter().sum();
        if self.is_compressed && total.is_some_and(|total| total != self.size) { Err(invalid()) } else { Ok(()) }
    }

    fn has_md5_etag(&self, metadata: &Metadata) -> bool {
        let Some((digest, suffix)) = self.etag.split_at_checked(32) else { return false };
        // In some releases, a compressed object that is copied onto itself gets an ETag that is not the MD5 of its plaintext.
        !self.is_compressed
            && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
            && match suffix {
                "" => self.parts.len() <= 1,
                // With `--no-compat`, a PUT gets a random ETag that ends in `-1`. Only a real multipart upload records
                // `actual-size`.
                "-1" => self.parts.len() == 1 && metadata.internal("actual-size").is_some(),
                _ => suffix == format!("-{}", self.parts.len()),
            }
    }

    /// Decrypts the object's key, and sets the ETag that clients see. The ETag of a single PUT is stored encrypted. With SSE-S3,
    /// clients see it decrypted; otherwise they see the last 16 bytes of the ciphertext.
    fn unseal(&mut self, bucket: &str, key: &str, metadata: &Metadata, secrets: &Secrets) -> Result<()> {
        let Some(encryption) = &mut self.encryption else { return Ok(()) };
        let sealed_etag = hex::decode(&self.etag).ok().filter(|etag| etag.len() > 16);
        if let Some(sealed) = &sealed_etag {
            self.etag = hex::encode(&sealed[sealed.len() - 16..]);
        }
        let object_key = self.object_key.insert(secrets.object_key(bucket, key, metadata, encryption)?);
        if let Some(sealed) = sealed_etag.filter(|_| *encryption == Encryption::Server)
            && let Some(etag) = object_key.unseal_etag(&sealed)
        {
            self.etag = hex::encode(&*etag);
            self.is_etag_md5 = self.has_md5_etag(metadata);
        }
        Ok(())
    }
}

fn check_supported(metadata: &Metadata) -> Result<()> {
    let reason = match metadata.internal("compression") {
        _ if metadata.internal("transition-status") == Some("complete") => {
            format!("its data is in the remote tier {:?}", metadata.internal("transition-tier").unwrap_or_default())
        }
        None | Some("klauspost/compress/s2" | "golang/snappy/LZ77") => return Ok(()),
        Some(other) => format!("it has the unknown compression {other:?}"),
    };
    Err(unreadable(format_args!("{reason}; copy it from a running MinIO")))
}
