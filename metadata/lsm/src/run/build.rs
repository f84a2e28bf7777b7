//! Writes and verifies runs.
//!
//! ```text
//! create in r directories -> blocks, footer, trailer -> sync each file -> sync each directory
//!    -> read back and verify every copy -> publish to readers -> write a checkpoint
//!    -> the checkpoint is durable -> remove the replaced runs
//! ```
//!
//! This order is required. Until the read-back has succeeded, the device may not have the run, so neither readers nor a
//! checkpoint may depend on it. The replaced runs stay until the checkpoint is durable, because a crash before then would need
//! them. A run that a crash interrupts is in no checkpoint, and its id is never reused.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{File, FileSystem};

use super::block::{BLOCK_BYTES_TARGET, Block, BlockBuilder};
use super::copies::RunCopy;
use super::format::{
    BlockHandle, HEADER_BYTES, Header, INDEX_BLOCK_ENTRIES, IndexBuilder, RunFileError, TRAILER_BYTES, Trailer,
    block_checksum, block_hash, run_hash, separator,
};
use super::reader::{BlockReader, CacheMode, Run, decode_index, read_footer};
use crate::bloom::{FILTER_BLOCK_BYTES, KeyHash, build_filter};
use crate::bounds::assert_row;
use crate::error::{BadCopy, LsmError};
use crate::run_set::RunRef;

/// Blocks are buffered up to this size per write.
const WRITE_BYTES: usize = 1024 * 1024;

/// A run is synced each time this much has been written. A single large sync at the end would delay small syncs, such as those of
/// the log.
const SYNC_BYTES: u64 = cairn_core::bulk::BURST_BYTES;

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
    uses_threads: bool,
    block: BlockBuilder,
    separator: Vec<u8>,
    /// The index blocks, each with the separator key that marks where its first data block begins.
    indexes: Vec<(IndexBuilder, Vec<u8>)>,
    data_blocks: u32,
    /// The filter is built at the end, when its size is known.
    key_hashes: Vec<KeyHash>,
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
    /// Creates the run's files. The directories exist.
    pub fn create(
        files: Arc<dyn FileSystem>,
        directories: &[PathBuf],
        header: Header,
        uses_threads: bool,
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
            uses_threads,
            block: BlockBuilder::default(),
            separator: Vec::new(),
            indexes: Vec::new(),
            data_blocks: 0,
            key_hashes: Vec::new(),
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
        self.key_hashes.push(KeyHash::of(key));
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.entries += 1;
        self.tombstones += u64::from(value.is_none());
        if self.block.block_bytes() >= BLOCK_BYTES_TARGET {
            self.close_block()?;
        }
        Ok(())
    }

    pub fn entries(&self) -> u64 {
        self.entries
    }

    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// The size of the file so far, without its index and filter.
    pub fn data_bytes(&self) -> u64 {
        self.offset() + self.block.block_bytes() as u64
    }

    fn offset(&self) -> u64 {
        self.written_bytes + self.pending_bytes as u64
    }

    fn close_block(&mut self) -> Result<(), LsmError> {
        let block = self.block.finish();
        let position = self.data_blocks as usize / INDEX_BLOCK_ENTRIES;
        if position == self.indexes.len() {
            self.indexes.push((IndexBuilder::new(self.offset()), self.separator.clone()));
        }
        self.indexes[position].0.add_block(&block, &self.separator);
        self.data_blocks += 1;
        self.push(block);
        if self.pending_bytes >= WRITE_BYTES {
            self.write()?;
        }
        if self.written_bytes - self.synced_bytes >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), LsmError> {
        self.for_each_output(|Output { copy, .. }| {
            copy.file.sync_data().map_err(|source| LsmError::Write { path: copy.path.clone(), source })
        })?;
        self.synced_bytes = self.written_bytes;
        Ok(())
    }

    /// Runs a step that waits for a device. The copies are on different drives, so they wait concurrently if threads are allowed.
    fn for_each_output(&self, step: impl Fn(&Output) -> Result<(), LsmError> + Sync) -> Result<(), LsmError> {
        if !self.uses_threads || self.outputs.len() == 1 {
            return self.outputs.iter().try_for_each(step);
        }
        let step = &step;
        std::thread::scope(|scope| {
            let spawn = |output| (output, std::thread::Builder::new().spawn_scoped(scope, move || step(output)));
            for (output, thread) in Vec::from_iter(self.outputs.iter().map(spawn)) {
                match thread {
                    Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
                    // The process has reached its limit of threads, which must not stop a flush.
                    Err(_) => step(output)?,
                }
            }
            Ok(())
        })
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

    /// Writes the index, the filter and the footer, and then syncs and verifies all copies.
    pub fn finish(mut self) -> Result<(RunRef, Vec<RunCopy>), LsmError> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        assert!(self.entries > 0, "a run has at least one row");
        let mut footer = IndexBuilder::new(self.offset());
        for (index, separator) in std::mem::take(&mut self.indexes) {
            let block = index.finish();
            footer.add_block(&block, &separator);
            self.push(block);
        }
        let filter = Bytes::from(build_filter(&self.key_hashes));
        filter.chunks(FILTER_BLOCK_BYTES).for_each(|block| footer.add_block(block, &[]));
        self.push(filter);
        let (footer_at, footer) = (self.offset(), footer.finish());
        let hash = run_hash(&self.header.encode(), &footer);
        let trailer = Trailer { footer_at, footer_bytes: footer.len() as u64, hash };
        self.push(footer);
        self.push(Bytes::copy_from_slice(&trailer.encode()));
        self.write()?;
        self.sync()?;
        let name = RunRef {
            id: self.header.id,
            after: self.header.after,
            index: self.header.index,
            file_bytes: self.written_bytes,
            entries: self.entries,
            tombstones: self.tombstones,
            hash,
            data_blocks: self.data_blocks,
        };
        assert_eq!(name.file_bytes, trailer.footer_at + trailer.footer_bytes + TRAILER_BYTES as u64);
        assert_eq!(self.synced_bytes, name.file_bytes, "a run is synced completely before it is read back");
        self.for_each_output(|Output { directory, copy }| {
            self.files.sync_dir(directory).map_err(|source| LsmError::Write { path: directory.clone(), source })?;
            ReadBack::new(name, vec![copy.clone()]).step(u64::MAX).map(drop)
        })?;
        Ok((name, self.outputs.into_iter().map(|output| output.copy).collect()))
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
    /// The copy being verified. `handles` lists its data blocks once they are known, and `block` is the next to verify.
    copy: usize,
    handles: Vec<BlockHandle>,
    block: usize,
}

impl ReadBack {
    pub fn new(name: RunRef, copies: Vec<RunCopy>) -> Self {
        assert!(!copies.is_empty(), "a run has a copy");
        Self { name, copies, copy: 0, handles: Vec::new(), block: 0 }
    }

    /// Verifies about `budget_bytes` more. Returns whether all copies are verified.
    pub fn step(&mut self, budget_bytes: u64) -> Result<bool, LsmError> {
        let mut left = budget_bytes;
        while let Some(copy) = self.copies.get(self.copy) {
            let failed = |reason| LsmError::ReadBack(BadCopy { path: copy.path.clone(), reason });
            if self.handles.is_empty() {
                self.handles = read_back_indexes(copy.file.as_ref(), &self.name).map_err(failed)?;
            }
            while self.block < self.handles.len() {
                if left == 0 {
                    return Ok(false);
                }
                for block in read_back_blocks(copy.file.as_ref(), &self.handles[self.block..]).map_err(failed)? {
                    left = left.saturating_sub(block.len() as u64);
                    Block::parse(block).map_err(RunFileError::Damaged).map_err(failed)?;
                    self.block += 1;
                }
            }
            self.handles.clear();
            (self.copy, self.block) = (self.copy + 1, 0);
        }
        Ok(true)
    }
}

/// Verifies everything but the data blocks, and returns their handles.
fn read_back_indexes(file: &dyn File, name: &RunRef) -> Result<Vec<BlockHandle>, RunFileError> {
    let listed: Vec<_> = read_footer(file, name, read_direct)?.handles().collect();
    let (mut handles, mut position) = (Vec::new(), 0);
    while position < listed.len() {
        for block in read_back_blocks(file, &listed[position..])? {
            if position < name.index_blocks() {
                handles.extend(decode_index(name, position, block)?.handles());
            }
            position += 1;
        }
    }
    let mut end = HEADER_BYTES as u64;
    if !handles.iter().chain(&listed).all(|handle| std::mem::replace(&mut end, handle.end()) == handle.offset) {
        return Err(RunFileError::Damaged("the blocks are not contiguous"));
    }
    Ok(handles)
}

/// Verifies and returns as many of these contiguous blocks as fit in one read, and at least one.
fn read_back_blocks(file: &dyn File, handles: &[BlockHandle]) -> Result<Vec<Bytes>, RunFileError> {
    let start = handles[0].offset;
    let handles = &handles[..handles.partition_point(|handle| handle.end() - start <= READ_BACK_BYTES).max(1)];
    let mut bytes = vec![0; handles.iter().map(|handle| handle.bytes as usize).sum()];
    read_direct(file, &mut bytes, start).map_err(RunFileError::Io)?;
    let mut bytes = Bytes::from(bytes);
    let verify = |handle: &BlockHandle| {
        let block = bytes.split_to(handle.bytes as usize);
        let intact = block_hash(&block) == handle.hash && block_checksum(&block) == handle.checksum;
        if intact { Ok(block) } else { Err(RunFileError::Damaged("a block does not match its hash")) }
    };
    handles.iter().map(verify).collect()
}

/// Writes, syncs and verifies an identical copy of an open run.
pub fn copy_run(files: &dyn FileSystem, directory: &Path, path: &Path, run: &Run) -> Result<RunCopy, LsmError> {
    let failed = |source| LsmError::Write { path: path.to_owned(), source };
    let copy = RunCopy { path: path.to_owned(), file: files.create(path).map_err(failed)? };
    let (mut reader, mut at) = (BlockReader::new(CacheMode::Uncached), 0);
    let mut pending = vec![run.header_bytes()];
    let (mut pending_bytes, mut next) = (HEADER_BYTES, 0);
    loop {
        while next < run.name().blocks() && pending_bytes < WRITE_BYTES {
            let block = reader.raw_block(run, next)?;
            pending_bytes += block.len();
            pending.push(block);
            next += 1;
        }
        if next == run.name().blocks() {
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
    pending.extend(run.end_bytes()?);
    copy.file.write_all_vectored_at(&pending, at).map_err(failed)?;
    copy.file.sync_data().map_err(failed)?;
    files.sync_dir(directory).map_err(|source| LsmError::Write { path: directory.to_owned(), source })?;
    ReadBack::new(*run.name(), vec![copy.clone()]).step(u64::MAX)?;
    Ok(copy)
}
