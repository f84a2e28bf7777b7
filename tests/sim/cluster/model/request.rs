//! The requests and responses of the model's clients, independent of their HTTP encoding.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use md5::{Digest, Md5};
use rand::SeedableRng;
use rand::rngs::StdRng;

pub type Key = &'static str;
pub const KEYS: [Key; 3] = ["a", "b", "c/d"];

/// The tag values that lifecycle rules select. All other tags have smaller values.
pub const EXPIRES_IF_NONCURRENT: u32 = 1_000_000;
pub const EXPIRES_IF_CURRENT: u32 = 2_000_000;

pub const PART_BYTES_MIN: usize = 5 << 20;
pub const POOL_BYTES: usize = 6 << 20;

/// Contents, as offsets and lengths in one pool of random bytes. That makes states cheap to copy and compare.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Data(pub Vec<(usize, usize)>);

impl Data {
    pub fn size(&self) -> usize {
        self.0.iter().map(|(_, length)| length).sum()
    }

    /// The bytes from `first` to `last` inclusive, as far as they exist.
    pub fn slice(&self, (first, last): (usize, usize)) -> Self {
        let (mut pieces, mut at) = (Vec::new(), 0);
        for &(offset, length) in &self.0 {
            let (start, end) = (first.max(at), (last + 1).min(at + length));
            pieces.extend((start < end).then(|| (offset + start - at, end - start)));
            at += length;
        }
        Self(pieces)
    }

    pub fn bytes(&self) -> Bytes {
        static POOL: LazyLock<Bytes> = LazyLock::new(|| {
            let random = cairn_harness::seed::bytes(&mut StdRng::seed_from_u64(0), POOL_BYTES);
            // Use only six bits of each byte, so that compression saves a quarter.
            random.iter().map(|byte| byte % 64).collect()
        });
        self.0.iter().map(|&(offset, length)| &POOL[offset..][..length]).collect::<Vec<_>>().concat().into()
    }

    pub fn md5(&self) -> String {
        thread_local!(static KNOWN: RefCell<BTreeMap<Data, String>> = RefCell::default());
        KNOWN.with_borrow_mut(|known| known.entry(self.clone()).or_insert_with(|| md5(&self.bytes())).clone())
    }
}

pub fn md5(bytes: &[u8]) -> String {
    hex::encode(Md5::digest(bytes))
}

/// A key, and a version id unless the newest version is meant.
pub type Target = (Key, Option<String>);

/// A key and an upload id.
pub type UploadRef = (Key, String);

/// The mode, and the year in which the retention ends. No simulated clock gets that far.
pub type Retention = (&'static str, u32);

/// What a request specifies about a new object.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attributes {
    /// A metadata value that is unique to the request.
    pub label: u32,
    pub tag: Option<u32>,
    pub encryption: Option<String>,
    pub retention: Option<Retention>,
    pub hold: Option<bool>,
}

#[derive(Debug, Clone)]
pub enum Source {
    Body(Data),
    /// The source object, and for UploadPartCopy the first and the last byte to copy.
    Copy(Target, Option<(usize, usize)>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    Always,
    Absent,
    Etag(String),
}

#[derive(Debug, Clone)]
pub enum Amendment {
    Tag(Option<u32>),
    Public(bool),
    Retention { to: Option<Retention>, bypass: bool },
    Hold(bool),
}

#[derive(Debug, Clone)]
pub enum Request {
    CreateBucket {
        lock: bool,
    },
    DeleteBucket,
    /// This request is never sent. It models that DeleteBucket may abort the multipart uploads even if it then fails.
    AbortUploads,
    /// Sets a bucket subresource or the quota, by name, or deletes it with `None`. The string is the value for `$` in the
    /// subresource's document in `wire::CONFIGS`, or the quota in bytes.
    Configure(&'static str, Option<String>),
    /// A copy takes the label and the tag in [`Attributes`] from its source, unless `replaces` is set.
    Write {
        key: Key,
        source: Source,
        attributes: Attributes,
        replaces: bool,
        condition: Condition,
    },
    Rename {
        from: Key,
        to: Key,
        condition: Condition,
        token: u32,
    },
    /// An atomic commit of a write and a delete.
    Commit {
        put: Key,
        data: Data,
        delete: Key,
        condition: Condition,
        token: u32,
    },
    Delete {
        target: Target,
        bypass: bool,
        condition: Condition,
    },
    DeleteMany {
        targets: Vec<Target>,
        bypass: bool,
    },
    Amend(Target, Amendment),
    CreateUpload(Key, Attributes),
    Part(UploadRef, u16, Source),
    Complete(UploadRef, Vec<(u16, String)>, Condition),
    Abort(UploadRef),
    Snapshot(u32),
    DeleteSnapshot(u32),
    /// Reads or copies from the alias of a snapshot.
    At(u32, Box<Request>),
    /// Starts a rewind to a snapshot.
    Rewind(u32),
    /// Polls the rewind. The model treats a response as a reply only if it reports that no rewind is running.
    PollRewind,
    Get(Target, Option<(usize, usize)>),
    GetTag(Target),
    GetAcl(Target),
    GetConfig(&'static str),
    ListObjects,
    ListVersions,
    ListUploads,
    ListParts(UploadRef),
}

impl Request {
    /// The keys of which the request deletes a particular version.
    pub fn keys_deleted_by_id(&self) -> impl Iterator<Item = Key> {
        let targets = match self {
            Self::Delete { target, .. } => std::slice::from_ref(target),
            Self::DeleteMany { targets, .. } => targets,
            _ => &[],
        };
        targets.iter().filter(|(_, version)| version.is_some()).map(|(key, _)| *key)
    }

    pub fn is_read(&self) -> bool {
        use Request::{Get, GetAcl, GetConfig, GetTag, ListObjects, ListParts, ListUploads, ListVersions};
        if let Self::At(_, inner) = self {
            return inner.is_read();
        }
        let is_get = matches!(self, Get(..) | GetTag(_) | GetAcl(_) | GetConfig(_) | Self::PollRewind);
        is_get || matches!(self, ListObjects | ListVersions | ListUploads | ListParts(_))
    }
}

/// Named values of a response. A missing field counts as an empty string.
pub type Fields = BTreeMap<&'static str, String>;

#[derive(Debug, Clone, Default)]
pub struct Reply {
    /// The S3 error code, if any.
    pub error: Option<String>,
    pub fields: Fields,
    pub unchecked_field: Option<&'static str>,
    /// The ids that the server chose: that of a new version or upload, or those in a listing.
    pub ids: Vec<String>,
}

#[derive(Debug, Clone)]
pub enum Outcome {
    Replied(Reply),
    /// The server refused the request for a reason outside the model, such as a full disk. It must have no effect.
    Refused,
    /// The request may already have taken effect, but cannot take effect later.
    Optional,
    /// The request may take effect at any later time.
    Unknown,
}
