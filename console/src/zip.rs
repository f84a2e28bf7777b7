//! Writes a ZIP archive as a stream, with little memory for its central directory. No I/O.
//!
//! ```text
//! Writer:    header, data, descriptor | header, data, descriptor | ... | report
//! Directory: one record for each entry, with its path again | end record
//! ```
//! The writer keeps about 14 bytes for each entry, and no path. The directory derives the paths again from the same sequence of
//! keys, which comes from a [`KeyLog`] or from a second listing. It writes no end record unless it got exactly those keys.
//!
//! General ZIP crates, such as `async_zip`, keep the path and the header of every entry until the end. For a folder of a million objects,
//! that would exceed the memory that a request may reserve.

mod format;
mod log;
mod names;
mod report;
#[cfg(test)]
mod tests;

use flate2::Crc;

use self::format::Entry;
pub use self::log::KeyLog;
use self::log::{Record, RecordLog};
use self::names::Names;
pub use self::report::REPORT_NAME;
use self::report::Report;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ZipError {
    #[error("an object did not have its declared size")]
    WrongSize,
    #[error("objects were deleted while the archive was written")]
    KeysChanged,
}

/// The state that `Writer` and `Directory` each derive from the same sequence of object keys.
#[derive(Debug)]
struct Layout {
    names: Names,
    /// Where the next entry begins.
    offset: u64,
    digest: Box<blake3::Hasher>,
}

impl Layout {
    fn new() -> Self {
        Self { names: Names::reserving(REPORT_NAME), offset: 0, digest: Box::default() }
    }

    fn add(&mut self, key: &str, size: u64, modified: u32) -> Entry {
        self.digest.update(&key.len().to_le_bytes()).update(key.as_bytes());
        let entry = Entry { path: self.names.assign(key, size == 0), size, modified, crc: 0, offset: self.offset };
        self.offset = entry.end();
        entry
    }
}

fn crc_of(text: &str) -> u32 {
    let mut crc = Crc::new();
    crc.update(text.as_bytes());
    crc.sum()
}

/// Writes the entries, which precede the central directory. Keys must ascend, and be relative to the archive's folder.
#[derive(Debug)]
pub struct Writer {
    layout: Layout,
    records: RecordLog,
    report: Report,
}

/// An entry whose data is being written.
#[derive(Debug)]
pub struct OpenEntry {
    entry: Entry,
    key_crc: u32,
    crc: Crc,
    written: u64,
}

impl OpenEntry {
    pub fn write(&mut self, data: &[u8], out: &mut Vec<u8>) {
        self.crc.update(data);
        self.written += data.len() as u64;
        out.extend_from_slice(data);
    }
}

impl Writer {
    pub fn new() -> Self {
        Self { layout: Layout::new(), records: RecordLog::default(), report: Report::default() }
    }

    pub fn begin(&mut self, key: &str, size: u64, modified_ms: u64, out: &mut Vec<u8>) -> OpenEntry {
        let entry = self.layout.add(key, size, format::seconds(modified_ms));
        if entry.path != key {
            self.report.renamed(key, &entry.path);
        }
        entry.write_header(out);
        OpenEntry { entry, key_crc: crc_of(key), crc: Crc::new(), written: 0 }
    }

    pub fn end(&mut self, open: OpenEntry, out: &mut Vec<u8>) -> Result<(), ZipError> {
        let entry = Entry { crc: open.crc.sum(), ..open.entry };
        if open.written != entry.size {
            return Err(ZipError::WrongSize);
        }
        entry.write_descriptor(out);
        self.records.push(Record { key_crc: open.key_crc, crc: entry.crc, modified: entry.modified, size: entry.size });
        Ok(())
    }

    pub fn leave_out(&mut self, key: &str, reason: &str) {
        self.report.left_out(key, reason);
    }

    /// The part of the writer's memory that grows with the number of entries. The central directory needs no more.
    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes() + self.layout.names.peak_bytes()
    }

    /// Ends the entries. If objects were left out or renamed, it adds the report file that lists them.
    pub fn finish(mut self, now_ms: u64, out: &mut Vec<u8>) -> Directory {
        let report = self.report.text().map(|text| {
            let entry = Entry {
                path: REPORT_NAME.to_owned(),
                size: text.len() as u64,
                modified: format::seconds(now_ms),
                crc: crc_of(&text),
                offset: self.layout.offset,
            };
            entry.write_header(out);
            out.extend_from_slice(text.as_bytes());
            entry.write_descriptor(out);
            entry
        });
        Directory {
            layout: Layout::new(),
            expected_digest: self.layout.digest.finalize(),
            next: self.records.pop(),
            records: self.records,
            report,
            entries: 0,
            bytes: 0,
        }
    }
}

/// Writes the central directory, in a second pass over the same keys.
#[derive(Debug)]
pub struct Directory {
    layout: Layout,
    expected_digest: blake3::Hash,
    next: Option<Record>,
    records: RecordLog,
    report: Option<Entry>,
    entries: u64,
    bytes: u64,
}

impl Directory {
    /// Adds the directory entry for `key`. Ignores a key that the first pass left out, or that has been created since.
    pub fn add(&mut self, key: &str, out: &mut Vec<u8>) {
        let Some(record) = self.next.take_if(|record| record.key_crc == crc_of(key)) else { return };
        let entry = Entry { crc: record.crc, ..self.layout.add(key, record.size, record.modified) };
        self.write(&entry, out);
        self.next = self.records.pop();
    }

    fn write(&mut self, entry: &Entry, out: &mut Vec<u8>) {
        let before = out.len();
        entry.write_directory_record(out);
        self.bytes += (out.len() - before) as u64;
        self.entries += 1;
    }

    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), ZipError> {
        if self.layout.digest.finalize() != self.expected_digest {
            return Err(ZipError::KeysChanged);
        }
        let mut offset = self.layout.offset;
        if let Some(report) = self.report.take() {
            self.write(&report, out);
            offset = report.end();
        }
        format::write_end(self.entries, offset, self.bytes, out);
        Ok(())
    }
}
