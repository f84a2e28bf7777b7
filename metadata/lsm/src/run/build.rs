//! Writes and verifies runs.
//!
//! ```text
//! create in r directories -> blocks -> footer, trailer -> sync each file -> sync each directory
//!    -> read back and verify every copy -> publish to readers -> write a checkpoint
//!    -> the checkpoint is durable -> remove the replaced runs
//! ```
//!
//! This order is required. Before the read-back, the device may not have the run, so neither readers nor a checkpoint
//! may depend on it. Replaced runs are needed again if the checkpoint is lost. An interrupted run is in no checkpoint,
//! and its id is never reused.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{File, FileSystem};

use super::block::{BLOCK_BYTES_TARGET, Block, BlockBuilder};
use super::copies::RunCopy;
use super::format::{
    FOOTER_BYTES_MAX, Footer, FooterBuilder, HEADER_BYTES, Header, RunFileError, TRAILER_BYTES, Trailer,
    block_checksum, block_hash, run_hash, separator,
};
use super::reader::{Run, check_copy};
use crate::bloom::{BloomFilterBuilder, KeyHash};
use crate::bounds::assert_row;
use crate::error::{BadCopy, LsmError};
use crate::run_set::RunRef;

/// Blocks are buffered up to this size per write.
const WRITE_BYTES: usize = 1024 * 1024;

/// Sync periodically. A single sync at the end would occupy the device and delay small syncs, such as those of the log.
const SYNC_BYTES: u64 = 8 * 1024 * 1024;

/// The read size for verification. At least one block is always read.
const READ_BACK_BYTES: u64 = 1024 * 1024;

struct Output {
    directory: PathBuf,
    copy: RunCopy,
}

/// Writes a run into several directories at once.
pub struct RunBuilder {
    files: Arc<dyn FileSystem>,
    header: Header,
    outputs: Vec<Output>,
    block: BlockBuilder,
    separator: Vec<u8>,
    footer: FooterBuilder,
    filter: BloomFilterBuilder,
    /// The footer size limit, minus the Bloom filter.
    index_bytes_max: u64,
    pending: Vec<Bytes>,
    pending_bytes: usize,
    written_bytes: u64,
    synced_bytes: u64,
    last_key: Vec<u8>,
    entries: u64,
    tombstones: u64,
}

cairn_core::opaque_debug!(RunBuilder, header, entries);

impl RunBuilder {
    /// Creates the run's files. The directories exist; `keys_max` is at least the number of rows that will be added.
    pub fn create(
        files: Arc<dyn FileSystem>,
        directories: &[PathBuf],
        header: Header,
        keys_max: u64,
    ) -> Result<Self, LsmError> {
        assert!(!directories.is_empty(), "a run needs at least one directory");
        let mut outputs = Vec::with_capacity(directories.len());
        for directory in directories {
            let path = directory.join(header.id.file_name());
            let file = files.create(&path).map_err(|source| LsmError::Write { path: path.clone(), source })?;
            outputs.push(Output { directory: directory.clone(), copy: RunCopy { path, file } });
        }
        let head = Bytes::copy_from_slice(&header.encode());
        Ok(Self {
            files,
            header,
            outputs,
            block: BlockBuilder::default(),
            separator: Vec::new(),
            footer: FooterBuilder::default(),
            filter: BloomFilterBuilder::for_keys(keys_max),
            index_bytes_max: FOOTER_BYTES_MAX - BloomFilterBuilder::bytes_for(keys_max) as u64,
            pending_bytes: head.len(),
            pending: vec![head],
            written_bytes: 0,
            synced_bytes: 0,
            last_key: Vec::new(),
            entries: 0,
            tombstones: 0,
        })
    }

    /// Adds a row. Keys must be strictly increasing.
    pub fn add(&mut self, key: &[u8], value: Option<&Bytes>) -> Result<(), LsmError> {
        assert_row(key, value.map(AsRef::as_ref));
        assert!(key > self.last_key.as_slice(), "keys are strictly increasing");
        if self.block.is_empty() && self.entries > 0 {
            self.separator.clear();
            self.separator.extend_from_slice(separator(&self.last_key, key));
        }
        self.block.add(key, value.map(AsRef::as_ref));
        self.filter.add(KeyHash::of(key));
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.entries += 1;
        self.tombstones += u64::from(value.is_none());
        if self.block.block_bytes() >= BLOCK_BYTES_TARGET {
            self.close_block()?;
        }
        Ok(())
    }

    fn close_block(&mut self) -> Result<(), LsmError> {
        let block = self.block.finish();
        self.footer.add_block(&block, &self.separator);
        if self.footer.index_bytes() as u64 > self.index_bytes_max {
            return Err(LsmError::FooterTooLarge { limit: FOOTER_BYTES_MAX });
        }
        self.push(block);
        if self.pending_bytes >= WRITE_BYTES {
            self.write()?;
        }
        if self.written_bytes - self.synced_bytes >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), LsmError> {
        for Output { copy, .. } in &self.outputs {
            copy.file.sync_data().map_err(|source| LsmError::Write { path: copy.path.clone(), source })?;
        }
        self.synced_bytes = self.written_bytes;
        Ok(())
    }

    fn push(&mut self, part: Bytes) {
        self.pending_bytes += part.len();
        self.pending.push(part);
    }

    fn write(&mut self) -> Result<(), LsmError> {
        for Output { copy, .. } in &self.outputs {
            let written = copy.file.write_all_vectored_at(&self.pending, self.written_bytes);
            written.map_err(|source| LsmError::Write { path: copy.path.clone(), source })?;
        }
        self.written_bytes += self.pending_bytes as u64;
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    /// Writes the footer and syncs all copies. The result must still be read back.
    pub fn finish(mut self) -> Result<ReadBack, LsmError> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        let footer_at = self.written_bytes + self.pending_bytes as u64;
        let filter = std::mem::replace(&mut self.filter, BloomFilterBuilder::for_keys(0)).finish();
        let footer = std::mem::take(&mut self.footer).finish(self.entries, self.tombstones, &filter);
        let hash = run_hash(&self.header.encode(), &footer);
        let trailer = Trailer { footer_at, footer_bytes: footer.len() as u64, hash };
        self.push(Bytes::from(footer));
        self.push(Bytes::copy_from_slice(&trailer.encode()));
        self.write()?;
        self.sync()?;
        for Output { directory, .. } in &self.outputs {
            let synced = self.files.sync_dir(directory);
            synced.map_err(|source| LsmError::Write { path: directory.clone(), source })?;
        }
        let name = RunRef {
            id: self.header.id,
            after: self.header.after,
            index: self.header.index,
            file_bytes: self.written_bytes,
            entries: self.entries,
            tombstones: self.tombstones,
            hash,
        };
        assert_eq!(name.file_bytes, trailer.footer_at + trailer.footer_bytes + TRAILER_BYTES as u64);
        Ok(ReadBack::new(name, self.outputs.into_iter().map(|output| output.copy).collect()))
    }
}

/// Reads with direct I/O if the filesystem supports it.
fn read_direct(file: &dyn File, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
    match file.read_exact_at_direct(buffer, offset) {
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => file.read_exact_at(buffer, offset),
        done => done,
    }
}

/// Verifies every copy of a run by reading it from the device.
#[derive(Debug)]
pub struct ReadBack {
    name: RunRef,
    copies: Vec<RunCopy>,
    /// The current copy, its footer once read, and the next block.
    copy: usize,
    footer: Option<Footer>,
    block: usize,
}

impl ReadBack {
    pub fn new(name: RunRef, copies: Vec<RunCopy>) -> Self {
        assert!(!copies.is_empty(), "a run has a copy");
        Self { name, copies, copy: 0, footer: None, block: 0 }
    }

    /// Verifies about `budget_bytes` more. Returns the footer when all copies are verified.
    pub fn step(&mut self, budget_bytes: u64) -> Result<Option<Footer>, LsmError> {
        let failed = |copy: &RunCopy, reason| LsmError::ReadBack(BadCopy { path: copy.path.clone(), reason });
        let mut left = budget_bytes;
        loop {
            let copy = &self.copies[self.copy];
            let footer = match self.footer.take() {
                Some(footer) => footer,
                None => {
                    check_copy(copy.file.as_ref(), &self.name, read_direct).map_err(|reason| failed(copy, reason))?
                }
            };
            while self.block < footer.blocks() {
                if left == 0 {
                    self.footer = Some(footer);
                    return Ok(None);
                }
                let (next, bytes) =
                    read_back_blocks(copy.file.as_ref(), &footer, self.block).map_err(|reason| failed(copy, reason))?;
                self.block = next;
                left = left.saturating_sub(bytes);
            }
            self.copy += 1;
            self.block = 0;
            if self.copy == self.copies.len() {
                return Ok(Some(footer));
            }
        }
    }

    pub fn into_parts(self) -> (RunRef, Vec<RunCopy>) {
        (self.name, self.copies)
    }

    pub fn total_bytes(&self) -> u64 {
        self.name.file_bytes * self.copies.len() as u64
    }
}

/// Verifies as many blocks from `first` as fit in one read. Returns the next block and the number of bytes read.
fn read_back_blocks(file: &dyn File, footer: &Footer, first: usize) -> Result<(usize, u64), RunFileError> {
    let start = footer.block_range(first).start;
    let mut next = first;
    let mut end = start;
    while next < footer.blocks() && (next == first || footer.block_range(next).end - start <= READ_BACK_BYTES) {
        end = footer.block_range(next).end;
        next += 1;
    }
    let mut bytes = vec![0; (end - start) as usize];
    read_direct(file, &mut bytes, start).map_err(RunFileError::Io)?;
    let bytes = Bytes::from(bytes);
    for number in first..next {
        let range = footer.block_range(number);
        let block = bytes.slice((range.start - start) as usize..(range.end - start) as usize);
        if block_hash(&block) != *footer.hash(number) || block_checksum(&block) != footer.checksum(number) {
            return Err(RunFileError::Damaged("a block does not match its hash"));
        }
        Block::parse(block).map_err(RunFileError::Damaged)?;
    }
    assert!(next > first, "each read brings at least one block");
    Ok((next, end - start))
}

/// Writes, syncs and verifies an identical copy of an open run.
pub fn copy_run(files: &dyn FileSystem, directory: &Path, path: &Path, run: &Run) -> Result<RunCopy, LsmError> {
    let failed = |source| LsmError::Write { path: path.to_owned(), source };
    let copy = RunCopy { path: path.to_owned(), file: files.create(path).map_err(failed)? };
    let mut at = 0;
    let mut pending = vec![run.header_bytes()];
    let (mut pending_bytes, mut next) = (HEADER_BYTES, 0);
    loop {
        while next < run.footer().blocks() && pending_bytes < WRITE_BYTES {
            let block = run.block_uncached(next)?.into_bytes();
            pending_bytes += block.len();
            pending.push(block);
            next += 1;
        }
        if next == run.footer().blocks() {
            break;
        }
        copy.file.write_all_vectored_at(&pending, at).map_err(failed)?;
        if at % SYNC_BYTES + pending_bytes as u64 >= SYNC_BYTES {
            copy.file.sync_data().map_err(failed)?;
        }
        at += pending_bytes as u64;
        pending.clear();
        pending_bytes = 0;
    }
    pending.extend(run.end_bytes());
    copy.file.write_all_vectored_at(&pending, at).map_err(failed)?;
    copy.file.sync_data().map_err(failed)?;
    files.sync_dir(directory).map_err(|source| LsmError::Write { path: directory.to_owned(), source })?;
    ReadBack::new(*run.name(), vec![copy.clone()]).step(u64::MAX)?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use cairn_core::LogIndex;
    use cairn_journal::files::faulty::{FaultPlan, FaultyFs};

    use super::*;
    use crate::run_set::RunId;

    #[test]
    fn builder_stops_before_the_footer_exceeds_its_limit() {
        let (files, directory) = (FaultyFs::new(1, FaultPlan::default()).shared(), PathBuf::from("/runs"));
        files.create_dir_all(&directory).unwrap();
        let header = Header { id: RunId(1), after: LogIndex(0), index: LogIndex(1) };
        let mut builder = RunBuilder::create(files, &[directory], header, 1000).unwrap();
        assert_eq!(builder.index_bytes_max + BloomFilterBuilder::bytes_for(1000) as u64, FOOTER_BYTES_MAX);
        // Leave space for two index entries. Each row fills one block.
        builder.index_bytes_max = 100;
        let value = Bytes::from(vec![0; BLOCK_BYTES_TARGET]);
        builder.add(b"a", Some(&value)).unwrap();
        builder.add(b"b", Some(&value)).unwrap();
        assert!(matches!(builder.add(b"c", Some(&value)), Err(LsmError::FooterTooLarge { .. })));
    }
}
