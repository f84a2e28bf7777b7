//! The records of the ZIP format (PKWARE's APPNOTE 6.3, section 4). Data is stored without compression. ZIP64 fields appear only
//! where a value needs them, so that old programs can read small archives.

use bytes::BufMut as _;
use time::{Duration, OffsetDateTime};

const VERSION_BASIC: u16 = 20;
const VERSION_ZIP64: u16 = 45;
const MADE_BY_UNIX: u16 = 3 << 8;

/// The checksum follows the data (bit 3), and the path is UTF-8 (bit 11).
const FLAGS: u16 = (1 << 3) | (1 << 11);
const METHOD_STORED: u16 = 0;

const EXTRA_ZIP64: u16 = 0x0001;
const EXTRA_TIMESTAMP: u16 = 0x5455;

/// The Unix mode, and the directory bit of DOS.
const FILE_ATTRIBUTES: u32 = 0o100_644 << 16;
const FOLDER_ATTRIBUTES: u32 = (0o040_755 << 16) | 0x10;

/// 1980-01-01, the earliest date of DOS.
const SECONDS_MIN: u32 = 315_532_800;

/// Converts a time to seconds since the Unix epoch, clamped to the range that a ZIP entry can store.
pub fn seconds(milliseconds: u64) -> u32 {
    saturated(milliseconds / 1000).max(SECONDS_MIN)
}

/// Clamps to `u32::MAX`. In a size or an offset, that value means that the real one is in the ZIP64 field.
fn saturated(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

fn needs_zip64(value: u64) -> bool {
    saturated(value) == u32::MAX
}

#[derive(Debug)]
pub struct Entry {
    /// The path of a folder ends with a slash.
    pub path: String,
    pub size: u64,
    /// The modification time, as [`seconds`] returns it.
    pub modified: u32,
    pub crc: u32,
    pub offset: u64,
}

impl Entry {
    /// The offset in the archive at which the next entry begins.
    pub fn end(&self) -> u64 {
        let mut framing = Vec::with_capacity(self.path.len() + 128);
        self.write_header(&mut framing);
        self.write_descriptor(&mut framing);
        self.offset + framing.len() as u64 + self.size
    }

    pub fn write_header(&self, out: &mut Vec<u8>) {
        // Write the size here too: a streaming reader needs it to find the end of uncompressed data.
        let sizes = [self.size; 2];
        let extra = self.extra_fields(if needs_zip64(self.size) { &sizes } else { &[] });
        out.put_slice(b"PK\x03\x04");
        self.write_shared_fields(0, saturated(self.size), &extra, out);
        out.put_slice(self.path.as_bytes());
        out.put_slice(&extra);
    }

    pub fn write_descriptor(&self, out: &mut Vec<u8>) {
        let width = if needs_zip64(self.size) { 8 } else { 4 };
        out.put_slice(b"PK\x07\x08");
        out.put_u32_le(self.crc);
        out.put_uint_le(self.size, width);
        out.put_uint_le(self.size, width);
    }

    pub fn write_directory_record(&self, out: &mut Vec<u8>) {
        let values = [self.size, self.size, self.offset];
        let extra = self.extra_fields(if self.is_zip64() { &values } else { &[] });
        let short = |value| if self.is_zip64() { u32::MAX } else { saturated(value) };
        out.put_slice(b"PK\x01\x02");
        out.put_u16_le(MADE_BY_UNIX | VERSION_ZIP64);
        self.write_shared_fields(self.crc, short(self.size), &extra, out);
        // The length of the comment, the disk number and the internal attributes.
        out.put_bytes(0, 6);
        out.put_u32_le(if self.path.ends_with('/') { FOLDER_ATTRIBUTES } else { FILE_ATTRIBUTES });
        out.put_u32_le(short(self.offset));
        out.put_slice(self.path.as_bytes());
        out.put_slice(&extra);
    }

    fn is_zip64(&self) -> bool {
        needs_zip64(self.size) || needs_zip64(self.offset)
    }

    fn write_shared_fields(&self, crc: u32, size: u32, extra: &[u8], out: &mut Vec<u8>) {
        let time = OffsetDateTime::UNIX_EPOCH + Duration::seconds(self.modified.into());
        out.put_u16_le(if self.is_zip64() { VERSION_ZIP64 } else { VERSION_BASIC });
        out.put_u16_le(FLAGS);
        out.put_u16_le(METHOD_STORED);
        out.put_u16_le((u16::from(time.hour()) << 11) | (u16::from(time.minute()) << 5) | u16::from(time.second() / 2));
        out.put_u16_le((((time.year() - 1980) as u16) << 9) | ((time.month() as u16) << 5) | u16::from(time.day()));
        out.put_u32_le(crc);
        out.put_u32_le(size);
        out.put_u32_le(size);
        out.put_u16_le(self.path.len().try_into().expect("each of at most 1,025 segments grows by at most 24 bytes"));
        out.put_u16_le(extra.len() as u16);
    }

    fn extra_fields(&self, zip64: &[u64]) -> Vec<u8> {
        let mut extra = Vec::with_capacity(40);
        if !zip64.is_empty() {
            extra.put_u16_le(EXTRA_ZIP64);
            extra.put_u16_le(size_of_val(zip64) as u16);
            zip64.iter().for_each(|value| extra.put_u64_le(*value));
        }
        // A DOS timestamp has no time zone, so add a five-byte field: a flag for the modification time, and that time in UTC.
        extra.put_u16_le(EXTRA_TIMESTAMP);
        extra.put_u16_le(5);
        extra.put_u8(1);
        extra.put_u32_le(self.modified);
        extra
    }
}

/// Ends a central directory that begins at `offset` and has this many entries and bytes.
pub fn write_end(entries: u64, offset: u64, bytes: u64, out: &mut Vec<u8>) {
    let short_entries = u16::try_from(entries).unwrap_or(u16::MAX);
    if short_entries == u16::MAX || needs_zip64(offset + bytes) {
        out.put_slice(b"PK\x06\x06");
        // The length of the rest of this record.
        out.put_u64_le(44);
        out.put_u16_le(MADE_BY_UNIX | VERSION_ZIP64);
        out.put_u16_le(VERSION_ZIP64);
        // Two disk numbers.
        out.put_bytes(0, 8);
        for value in [entries, entries, bytes, offset] {
            out.put_u64_le(value);
        }
        // The locator of that record: its disk, its offset, and the number of disks.
        out.put_slice(b"PK\x06\x07");
        out.put_u32_le(0);
        out.put_u64_le(offset + bytes);
        out.put_u32_le(1);
    }
    out.put_slice(b"PK\x05\x06");
    // Two disk numbers.
    out.put_bytes(0, 4);
    out.put_u16_le(short_entries);
    out.put_u16_le(short_entries);
    out.put_u32_le(saturated(bytes));
    out.put_u32_le(saturated(offset));
    // The length of the comment.
    out.put_u16_le(0);
}
