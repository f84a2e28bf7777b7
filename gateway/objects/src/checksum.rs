//! Digests of object data: the MD5 that becomes the ETag, the additional checksums, and their verification.

pub mod combine;
pub mod lane_scheduler;
pub(crate) mod stream_hasher;

use std::hash::Hasher as _;

use cairn_md5::Md5;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind};
use sha1::Sha1;
use sha2::{Digest as _, Sha256, Sha512};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};

/// The supported algorithms, with their header names and digest lengths.
const KINDS: [(ChecksumKind, &str, usize); 10] = [
    (ChecksumKind::Crc32, "crc32", 4),
    (ChecksumKind::Crc32c, "crc32c", 4),
    (ChecksumKind::Crc64Nvme, "crc64nvme", 8),
    (ChecksumKind::Sha1, "sha1", 20),
    (ChecksumKind::Sha256, "sha256", 32),
    (ChecksumKind::Md5, "md5", 16),
    (ChecksumKind::Sha512, "sha512", 64),
    (ChecksumKind::XxHash64, "xxhash64", 8),
    (ChecksumKind::XxHash3, "xxhash3", 8),
    (ChecksumKind::XxHash128, "xxhash128", 16),
];

/// Returns the `<name>` in `x-amz-checksum-<name>` and the digest length in bytes.
pub fn name_and_length(kind: ChecksumKind) -> (&'static str, usize) {
    let found = KINDS.iter().find(|(other, ..)| *other == kind);
    found.map(|(_, name, length)| (*name, *length)).expect("KINDS lists every algorithm")
}

/// Parses an algorithm name, ignoring case. Also returns the digest length.
pub fn parse_kind(name: &str) -> Option<(ChecksumKind, usize)> {
    KINDS.iter().find(|(_, other, _)| other.eq_ignore_ascii_case(name)).map(|(kind, _, length)| (*kind, *length))
}

pub(crate) enum ChecksumHasher {
    Crc(crc_fast::Digest, usize),
    Md5(Md5),
    Sha1(Sha1),
    Sha256(Sha256),
    Sha512(Sha512),
    XxHash64(XxHash64),
    XxHash3(Box<XxHash3_64>),
    XxHash128(Box<XxHash3_128>),
}

impl ChecksumHasher {
    pub(crate) fn new(kind: ChecksumKind) -> Self {
        match (kind, combine::crc(kind)) {
            (_, Some(algorithm)) => Self::Crc(crc_fast::Digest::new(algorithm), name_and_length(kind).1),
            (ChecksumKind::Md5, None) => Self::Md5(Md5::default()),
            (ChecksumKind::Sha1, None) => Self::Sha1(Sha1::new()),
            (ChecksumKind::Sha512, None) => Self::Sha512(Sha512::new()),
            (ChecksumKind::XxHash64, None) => Self::XxHash64(XxHash64::with_seed(0)),
            (ChecksumKind::XxHash3, None) => Self::XxHash3(Box::default()),
            (ChecksumKind::XxHash128, None) => Self::XxHash128(Box::default()),
            (_, None) => Self::Sha256(Sha256::new()),
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(crc, _) => crc.update(bytes),
            Self::Md5(md5) => md5.update(bytes),
            Self::Sha1(sha1) => sha1.update(bytes),
            Self::Sha256(sha256) => sha256.update(bytes),
            Self::Sha512(sha512) => sha512.update(bytes),
            Self::XxHash64(xxhash) => xxhash.write(bytes),
            Self::XxHash3(xxhash) => xxhash.write(bytes),
            Self::XxHash128(xxhash) => xxhash.write(bytes),
        }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        match self {
            Self::Crc(crc, length) => crc.finalize().to_be_bytes()[8 - length..].to_vec(),
            Self::Md5(md5) => md5.finish().to_vec(),
            Self::Sha1(sha1) => sha1.finalize().to_vec(),
            Self::Sha256(sha256) => sha256.finalize().to_vec(),
            Self::Sha512(sha512) => sha512.finalize().to_vec(),
            Self::XxHash64(xxhash) => xxhash.finish().to_be_bytes().to_vec(),
            Self::XxHash3(xxhash) => xxhash.finish().to_be_bytes().to_vec(),
            Self::XxHash128(xxhash) => xxhash.finish_128().to_be_bytes().to_vec(),
        }
    }
}

/// Incrementally computes the MD5 and the additional checksum of a body.
pub struct BodyHasher {
    md5: Md5,
    kind: ChecksumKind,
    hasher: ChecksumHasher,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digests {
    pub md5: [u8; 16],
    pub checksum: (ChecksumKind, Vec<u8>),
}

impl BodyHasher {
    /// Uses the algorithm that the client requested, or [`DEFAULT_KIND`].
    pub fn new(expected_digests: &ExpectedDigests) -> Self {
        let kind = expected_digests.kind();
        Self { md5: Md5::default(), kind, hasher: ChecksumHasher::new(kind) }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.hasher.update(bytes);
    }

    pub fn finish(self) -> Digests {
        Digests { md5: self.md5.finish(), checksum: (self.kind, self.hasher.finish()) }
    }
}

cairn_core::opaque_debug!(BodyHasher);

/// The algorithm used if the client requests none. It is AWS's default, so every object has a checksum that recent SDKs
/// verify on download. It costs about a thirtieth of the MD5.
pub const DEFAULT_KIND: ChecksumKind = ChecksumKind::Crc64Nvme;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedChecksum {
    Header(ChecksumKind, Vec<u8>),
    Trailer(ChecksumKind),
    /// The client only chose the algorithm, and the server computes the value.
    Computed(ChecksumKind),
}

impl ExpectedChecksum {
    pub fn kind(&self) -> ChecksumKind {
        match self {
            Self::Header(kind, _) | Self::Trailer(kind) | Self::Computed(kind) => *kind,
        }
    }
}

/// The digests that a client declared before sending a body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpectedDigests {
    pub md5: Option<[u8; 16]>,
    pub checksum: Option<ExpectedChecksum>,
}

impl ExpectedDigests {
    /// Uses `kind` if the client requested no algorithm. Parts inherit the algorithm of their upload this way.
    pub fn with_default_kind(mut self, kind: ChecksumKind) -> Self {
        self.checksum.get_or_insert(ExpectedChecksum::Computed(kind));
        self
    }

    pub fn requested_kind(&self) -> Option<ChecksumKind> {
        self.checksum.as_ref().map(ExpectedChecksum::kind)
    }

    pub fn kind(&self) -> ChecksumKind {
        self.requested_kind().unwrap_or(DEFAULT_KIND)
    }

    pub fn checksum(&self, body: &[u8]) -> (ChecksumKind, Vec<u8>) {
        let kind = self.kind();
        let mut hasher = ChecksumHasher::new(kind);
        hasher.update(body);
        (kind, hasher.finish())
    }

    /// Whether the client declared no digest and no algorithm.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Compares the computed digests with the expected ones, and returns the checksum to store with the object.
    pub fn verify(&self, digests: &Digests, trailer: Option<&TrailingChecksum>) -> Result<Checksum, ChecksumError> {
        if self.md5.is_some_and(|expected| expected != digests.md5) {
            return Err(ChecksumError::Md5Mismatch);
        }
        let (kind, computed) = &digests.checksum;
        assert_eq!(*kind, self.kind(), "the hasher was created for these expected digests");
        let matches = match &self.checksum {
            Some(ExpectedChecksum::Trailer(_)) => {
                trailer.ok_or(ChecksumError::MissingTrailer)?.as_ref().map_err(|error| *error)? == computed
            }
            // Reject an undeclared trailer. If it were ignored, the client would assume that its data had been verified.
            _ if trailer.is_some() => return Err(ChecksumError::UndeclaredTrailer),
            None | Some(ExpectedChecksum::Computed(_)) => true,
            Some(ExpectedChecksum::Header(_, digest)) => digest == computed,
        };
        if !matches {
            return Err(ChecksumError::Mismatch(*kind));
        }
        Ok(Checksum { kind: *kind, digest: computed.clone(), parts: None })
    }
}

/// The checksum that followed a body, or the reason why it is unusable.
pub type TrailingChecksum = Result<Vec<u8>, ChecksumError>;

/// Why a body failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChecksumError {
    #[error("the MD5 does not match")]
    Md5Mismatch,
    #[error("the {0:?} checksum does not match")]
    Mismatch(ChecksumKind),
    #[error("the trailing checksum is missing")]
    MissingTrailer,
    #[error("the trailing checksum was not declared")]
    UndeclaredTrailer,
    #[error("the trailing {0:?} checksum is malformed")]
    MalformedTrailer(ChecksumKind),
}
