//! Record names, which are opaque to the journal.
//!
//! The name is stored in the group header, envelope and footer. A damaged record can therefore be identified, and reads
//! and punches can verify that a location holds the expected record.

use std::fmt;

/// 1 to 64 bytes chosen by the owner, stored inline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordName {
    /// Padded with zeros and declared first, so that the derived order is that of [`Self::as_bytes`].
    bytes: [u8; RecordName::BYTES_MAX],
    length: u8,
}

impl RecordName {
    pub const BYTES_MAX: usize = 64;

    /// Panics if the name is empty or longer than [`Self::BYTES_MAX`].
    pub fn new(name: &[u8]) -> Self {
        Self::from_slice(name).expect("a record's name has 1 to 64 bytes")
    }

    /// Returns `None` if the length is invalid.
    pub fn from_slice(name: &[u8]) -> Option<Self> {
        if name.is_empty() || name.len() > Self::BYTES_MAX {
            return None;
        }
        let mut bytes = [0; Self::BYTES_MAX];
        bytes[..name.len()].copy_from_slice(name);
        Some(Self { bytes, length: name.len() as u8 })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length as usize]
    }
}

impl fmt::Display for RecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for RecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {self}")
    }
}
