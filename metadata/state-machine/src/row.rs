//! The tables, and the key and value encoding that all rows share.
//!
//! ```text
//! key    table (1 byte) | key parts, big-endian or terminated, so that byte order equals logical order
//! value  version (1 byte) | CBOR with numbered fields
//! ```
//!
//! A release reads every row version up to its own and reports an error for newer ones. Fields are only ever added.

use core::ops::ControlFlow;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::key::Key;
use crate::source::{RowError, RowSource};

/// The first byte of a key. Values are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    Cluster = 0x01,
    Profile = 0x02,
    Node = 0x03,
    Drive = 0x04,
    Session = 0x05,
    /// The outcomes of each session's latest requests, for deduplication.
    Slot = 0x06,
    Lease = 0x07,
    AccessKey = 0x08,
    /// Raft members and their latest checkpoints.
    Voter = 0x09,
    /// Writes whose chunks became garbage while their session could still commit them.
    SpentWrite = 0x0A,
    RepairSettings = 0x0B,
    /// The corrections of stored dates.
    Clock = 0x0C,
    BucketName = 0x10,
    Bucket = 0x11,
    /// Usage counters.
    BucketLedger = 0x12,
    /// Usage counters.
    DriveLedger = 0x13,
    BucketConfig = 0x14,
    /// Usage counters of a bucket's incomplete multipart uploads.
    BucketUploads = 0x15,
    /// The host names of websites.
    WebsiteHost = 0x16,
    /// The newest version of each key.
    Object = 0x20,
    OlderVersion = 0x21,
    Upload = 0x22,
    Part = 0x23,
    UploadLedger = 0x24,
    /// Headers of manifests, the extent lists of large objects.
    Manifest = 0x30,
    ManifestPage = 0x31,
    ManifestParts = 0x32,
    Extent = 0x38,
    Stripe = 0x39,
    /// The live extents and bytes of each stripe.
    StripeLive = 0x3A,
    /// An index of inline extents.
    InlineExtent = 0x3B,
    /// The total size of inline extents.
    InlineLedger = 0x3C,
    /// The total size of compressed extents.
    CompressionLedger = 0x3D,
    /// Unreferenced chunks that await garbage collection.
    Garbage = 0x40,
    /// Manifests that are being released.
    Retirement = 0x41,
    /// Uploads whose parts are being released.
    UploadRetirement = 0x42,
    /// The drives of each node that are not removed.
    NodeDrive = 0x5A,
    EndedSession = 0x5B,
    /// The order in which ended sessions are forgotten.
    EndedSessionSlot = 0x5C,
    Quarantine = 0x5D,
    /// How many buckets each account owns and may own.
    Owner = 0x5E,
    /// Accounts, users, groups, roles, managed policies and identity providers.
    Entity = 0x60,
    EntityName = 0x61,
    /// What refers to each entity.
    Link = 0x62,
    /// Rate limits and quotas of accounts, users and roles.
    Limit = 0x63,
    /// Usage counters of accounts and users.
    Usage = 0x64,
    /// Console logins that were logged out, and login links that were used.
    RevokedLogin = 0x65,
    /// The bytes of history that are charged to each account and user.
    HistoryUsage = 0x66,
    /// The settings and progress of each metadata backup.
    Backup = 0x70,
    /// The files of the backup on the cluster's own drives.
    BackupFile = 0x71,
    Recovery = 0x72,
    /// The files with object data at the location of the external backup.
    Pack = 0x73,
    /// The extents that await their upload.
    CopyQueue = 0x74,
    CopyLedger = 0x75,
    /// The settings and state of each bucket's history and change feed.
    History = 0x80,
    /// The former rows of `Object` and `OlderVersion`.
    Past = 0x81,
    Change = 0x82,
    Snapshot = 0x83,
    SnapshotName = 0x84,
    DeletedBucket = 0x85,
    /// Rewinds and forks.
    Job = 0x86,
    CommitToken = 0x87,
    Target = 0x88,
    /// The cursor of each bucket for each of its targets.
    Consumer = 0x89,
    /// What consumers could not deliver.
    Failure = 0x8A,
    Migration = 0x90,
    /// The keys that were changed during a migration.
    MigrationKey = 0x91,
    MigrationReport = 0x92,
    /// An index of the version ids that migrations have kept.
    ForeignId = 0x93,
    /// The deletion of a migration's source files.
    Prune = 0x94,
    Takeover = 0x95,
    /// The imported versions that clients have removed during a migration.
    RemovedImport = 0x96,
    /// Usage counters.
    ProfileLedger = 0x98,
    PausedJobs = 0xA0,
    /// Where each background job continues.
    JobCursor = 0xA1,
    AlertSettings = 0xA2,
    /// The other site of a pair.
    Peer = 0xA3,
    /// The records of the audit trail.
    Trail = 0xA8,
    /// The records of each share.
    TrailIndex = 0xA9,
    /// The size of each share.
    TrailLedger = 0xAA,
    TrailStart = 0xAB,
    /// The changes for which an alert is sent.
    SecurityEvents = 0xAC,
}

/// The schema and encoding of one table. No two types may name the same table.
pub trait Row: Sized + 'static {
    const TABLE: Table;
    const VERSION: u8 = 1;
    type Key: Key;

    /// Appends the key, without the table byte.
    fn write_key(key: &Self::Key, out: &mut Vec<u8>) {
        key.write(out);
    }

    /// The inverse of [`Self::write_key`]. Returns `None` for an invalid key.
    fn read_key(bytes: &[u8]) -> Option<Self::Key> {
        Key::read(bytes)
    }

    /// Appends the value, without the version byte.
    fn write_value(&self, out: &mut Vec<u8>);
    /// The inverse of [`Self::write_value`].
    fn read_value(version: u8, bytes: &[u8]) -> Result<Self, String>;

    /// An estimated upper bound of the encoded size, used to enforce operation limits before encoding (invariant 13).
    /// Rows with variable-length fields must override it.
    fn weight(&self) -> usize {
        96
    }

    /// The inverse of [`Self::key`].
    fn parse_key(key: &[u8]) -> Result<Self::Key, RowError> {
        let invalid =
            || RowError::Corrupt { key: hex(key), reason: format!("invalid key for table {:?}", Self::TABLE) };
        let (&table, rest) = key.split_first().ok_or_else(invalid)?;
        if table != Self::TABLE as u8 {
            return Err(invalid());
        }
        Self::read_key(rest).ok_or_else(invalid)
    }

    /// The full key, including the table byte.
    fn key(key: &Self::Key) -> Bytes {
        Bytes::from(Self::lookup_key(key))
    }

    /// Like [`Self::key`], but avoids the allocation that a shareable `Bytes` needs.
    fn lookup_key(key: &Self::Key) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(48);
        bytes.push(Self::TABLE as u8);
        Self::write_key(key, &mut bytes);
        bytes
    }

    fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(128);
        self.encode_into(&mut bytes);
        Bytes::from(bytes)
    }

    /// Appends the version byte and the value.
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(Self::VERSION);
        self.write_value(out);
    }

    /// The inverse of [`Self::encode`]. `key` is used only in the error.
    fn decode(key: &[u8], bytes: &[u8]) -> Result<Self, RowError> {
        let corrupt = |reason: String| RowError::Corrupt { key: hex(key), reason };
        let (&version, rest) = bytes.split_first().ok_or_else(|| corrupt("empty".into()))?;
        if version == 0 || version > Self::VERSION {
            return Err(corrupt(format!(
                "{:?} row has version {version}, but this release supports up to {}",
                Self::TABLE,
                Self::VERSION
            )));
        }
        Self::read_value(version, rest).map_err(corrupt)
    }

    fn get(rows: &(impl RowSource + ?Sized), key: &Self::Key) -> Result<Option<Self>, RowError> {
        let key = Self::lookup_key(key);
        rows.get(&key)?.map(|value| Self::decode(&key, &value)).transpose()
    }

    /// Reads a row that another row references. Its absence is corruption.
    fn require(rows: &(impl RowSource + ?Sized), key: &Self::Key) -> Result<Self, RowError> {
        Self::get(rows, key)?.ok_or_else(|| RowError::missing::<Self>(&Self::lookup_key(key)))
    }

    /// Visits the rows whose keys start with `prefix` (including the table byte) in key order, until the visitor
    /// breaks. A corrupt row ends the scan with an error.
    fn scan<S: RowSource + ?Sized>(
        rows: &S,
        prefix: &[u8],
        visit: impl FnMut(Self::Key, Self) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        Self::scan_between(rows, prefix, prefix_end(prefix).as_deref(), visit)
    }

    /// Like [`Self::scan`], from a key to the end of the table.
    fn scan_from<S: RowSource + ?Sized>(
        rows: &S,
        from: &[u8],
        visit: impl FnMut(Self::Key, Self) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        Self::scan_between(rows, from, Some(&table_end(Self::TABLE)), visit)
    }

    /// The rows whose keys start with `prefix`, in key order. The caller must know that they are few.
    fn with_prefix(rows: &(impl RowSource + ?Sized), prefix: &[u8]) -> Result<Vec<(Self::Key, Self)>, RowError> {
        let mut found = Vec::new();
        Self::scan(rows, prefix, |key, row| {
            found.push((key, row));
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// All rows of a small table, in key order.
    fn all(rows: &(impl RowSource + ?Sized)) -> Result<Vec<(Self::Key, Self)>, RowError> {
        Self::with_prefix(rows, &[Self::TABLE as u8])
    }

    /// Up to `limit` rows whose keys are greater than `after`, in key order.
    fn page(
        rows: &(impl RowSource + ?Sized),
        after: Option<&Self::Key>,
        limit: usize,
    ) -> Result<Vec<(Self::Key, Self)>, RowError> {
        let mut page = Vec::new();
        Self::scan_from(rows, &Self::successor(after), |key, row| {
            page.extend((limit > 0).then_some((key, row)));
            if page.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(page)
    }

    /// The smallest encoded key after `key`, or the start of the table if `key` is `None`.
    fn successor(key: Option<&Self::Key>) -> Vec<u8> {
        key.map_or_else(|| vec![Self::TABLE as u8], |key| [&Self::lookup_key(key)[..], &[0]].concat())
    }

    fn scan_between<S: RowSource + ?Sized>(
        rows: &S,
        from: &[u8],
        to: Option<&[u8]>,
        mut visit: impl FnMut(Self::Key, Self) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        assert_eq!(from.first(), Some(&(Self::TABLE as u8)), "the scan prefix must start with the table byte");
        let mut failure = None;
        rows.scan(from, to, &mut |key, value| match Self::parse_key(key)
            .and_then(|parsed| Ok((parsed, Self::decode(key, value)?)))
        {
            Ok((key, row)) => visit(key, row),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        })?;
        failure.map_or(Ok(()), Err)
    }
}

/// The exclusive upper bound of a table's keys.
pub fn table_end(table: Table) -> [u8; 1] {
    [(table as u8).saturating_add(1)]
}

/// The smallest byte string greater than all strings that start with `prefix`, if there is one.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&b| b != 0xFF)?;
    let mut end = prefix[..=last].to_vec();
    end[last] = end[last].checked_add(1)?;
    Some(end)
}

/// Appends a variable-length key part, preserving byte order. A zero byte is escaped as `00 FF`, and `00 01` terminates
/// the part.
pub fn write_terminated(text: &[u8], out: &mut Vec<u8>) {
    for &byte in text {
        out.push(byte);
        if byte == 0 {
            out.push(0xFF);
        }
    }
    out.extend_from_slice(&[0, 1]);
}

/// The inverse of [`write_terminated`]. Returns the text and the remaining bytes.
pub fn read_terminated(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut text = Vec::with_capacity(bytes.len());
    let mut at = 0;
    loop {
        match (bytes.get(at)?, bytes.get(at + 1)) {
            (0, Some(1)) => return Some((text, &bytes[at + 2..])),
            (0, Some(0xFF)) => {
                text.push(0);
                at += 2;
            }
            (0, _) => return None,
            (&byte, _) => {
                text.push(byte);
                at += 1;
            }
        }
    }
}

pub fn write_cbor<T: Encode<()>>(value: &T, out: &mut Vec<u8>) {
    minicbor::encode(value, out).expect("encoding into a Vec cannot fail");
}

pub fn read_cbor<'b, T: Decode<'b, ()>>(bytes: &'b [u8]) -> Result<T, String> {
    let mut decoder = minicbor::Decoder::new(bytes);
    let value = decoder.decode().map_err(|error| error.to_string())?;
    if decoder.position() != bytes.len() {
        return Err("trailing bytes after the value".into());
    }
    Ok(value)
}

/// Implements the value methods of [`Row`] with CBOR.
macro_rules! cbor_row {
    () => {
        fn write_value(&self, out: &mut Vec<u8>) {
            crate::row::write_cbor(self, out);
        }

        fn read_value(_version: u8, bytes: &[u8]) -> Result<Self, String> {
            crate::row::read_cbor(bytes)
        }
    };
}
pub(crate) use cbor_row;

pub(crate) fn hex(bytes: &[u8]) -> String {
    use core::fmt::Write;
    bytes.iter().take(96).fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}
