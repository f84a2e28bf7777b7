//! Records to be written ([`Append`]) and records that were read ([`RecordHeader`], [`Record`]).

use bytes::Bytes;
use cairn_core::WallTime;

use crate::format::{ENVELOPE_BYTES, stored_bytes};
use crate::location::RecordLocation;
use crate::name::RecordName;

pub const HEADER_BYTES_MAX: usize = 1024 * 1024;

pub const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A record to be appended. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Append {
    pub(crate) name: RecordName,
    pub(crate) header: Bytes,
    pub(crate) body: Vec<Bytes>,
    pub(crate) body_bytes: usize,
}

impl Append {
    /// The journal checksums the name and header. The owner puts checksums for the body in the header, so that no byte
    /// is hashed twice.
    ///
    /// Panics if the header or body exceeds [`HEADER_BYTES_MAX`] or [`BODY_BYTES_MAX`].
    pub fn new(name: RecordName, header: Bytes, body: Vec<Bytes>) -> Self {
        let body_bytes = body.iter().map(Bytes::len).sum();
        assert!(header.len() <= HEADER_BYTES_MAX, "header of {} bytes exceeds the maximum", header.len());
        assert!(body_bytes <= BODY_BYTES_MAX, "body of {body_bytes} bytes exceeds the maximum");
        Self { name, header, body, body_bytes }
    }

    pub fn name(&self) -> &RecordName {
        &self.name
    }

    /// The record's length without padding, as it will appear in its [`RecordLocation`].
    pub fn length(&self) -> u64 {
        self.body_start() + self.body_bytes as u64
    }

    /// The space that it will occupy; see [`RecordLocation::stored_bytes`].
    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.length())
    }

    pub(crate) fn body_start(&self) -> u64 {
        body_start(&self.name, self.header.len())
    }
}

/// The offset of the body within a record. An owner that knows its header length can read a body without reading the
/// header.
pub fn body_start(name: &RecordName, header_bytes: usize) -> u64 {
    (ENVELOPE_BYTES + name.as_bytes().len() + header_bytes) as u64
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordInfo {
    pub name: RecordName,
    pub location: RecordLocation,
    /// The position in append order, across all segments.
    pub sequence: u64,
    pub body_start: u64,
}

impl RecordInfo {
    pub fn body_bytes(&self) -> u64 {
        self.location.length - self.body_start
    }
}

/// A verified record without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordHeader {
    pub info: RecordInfo,
    /// The wall clock time of the append. Informational only.
    pub written_at: WallTime,
    pub header: Bytes,
}

/// A record with a verified name and header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub header: RecordHeader,
    /// Unverified. The owner must check it against the header.
    pub body: Bytes,
}
