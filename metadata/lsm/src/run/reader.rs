//! Reads runs. Nothing is read until it is needed: a lookup reads one filter block and, if that matches, the footer, one
//! index block and one data block. Each is verified and cached.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{File, FileSystem};

use super::block::Block;
use super::blocking::{ReadAt, ReadClass, is_transient, read_page_cache, read_waiting};
use super::context::{IndexPart, RunContext};
use super::copies::{RunCopies, RunCopy, RunDamage, open_file};
use super::format::{
    BlockHandle, BlockIndex, HEADER_BYTES, Header, INDEX_BLOCK_ENTRIES, RunFileError, TRAILER_BYTES, Trailer,
    block_checksum, run_hash,
};
use crate::bloom::{FilterProbe, KeyHash};
use crate::error::{BadCopy, LsmError};
use crate::run_set::RunRef;

/// The pseudo block number under which the footer is stored in the index cache.
const FOOTER: usize = u32::MAX as usize;

/// A run that is in use. Its files are not removed while it exists.
pub(crate) struct Run {
    name: RunRef,
    copies: RunCopies,
    context: Arc<RunContext>,
}

cairn_core::opaque_debug!(Run, name);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheMode {
    /// Uses and fills the caches. For the reads of views.
    Cached(ReadClass),
    /// For a single pass over the whole run, on a thread that may block.
    Uncached,
}

/// Opens a copy and verifies its header, trailer and footer against `name`. Blocks are verified when they are read.
pub(crate) fn open_copy(files: &dyn FileSystem, path: &Path, name: &RunRef) -> Result<RunCopy, RunFileError> {
    let file = open_file(files, path)?;
    read_footer(file.as_ref(), name, read_waiting)?;
    Ok(RunCopy { path: path.to_owned(), file })
}

/// Verifies the header, trailer and footer against `name`, and returns the footer.
pub(super) fn read_footer(
    file: &dyn File,
    name: &RunRef,
    read: impl Fn(&dyn File, &mut [u8], u64) -> std::io::Result<()>,
) -> Result<BlockIndex, RunFileError> {
    let file_bytes = file.len().map_err(RunFileError::Io)?;
    if file_bytes < HEADER_BYTES as u64 {
        return Err(RunFileError::Damaged("shorter than a run header"));
    }
    let mut head = [0; HEADER_BYTES];
    read(file, &mut head, 0).map_err(RunFileError::Io)?;
    let header = Header::decode(&head)?;
    if header != (Header { id: name.id, after: name.after, index: name.index }) {
        return Err(RunFileError::WrongRun);
    }
    if file_bytes != name.file_bytes || file_bytes < (HEADER_BYTES + TRAILER_BYTES) as u64 {
        return Err(RunFileError::Damaged("length differs from the recorded size"));
    }
    let mut tail = [0; TRAILER_BYTES];
    read(file, &mut tail, file_bytes - TRAILER_BYTES as u64).map_err(RunFileError::Io)?;
    let trailer = Trailer::decode(&tail, file_bytes)?;
    if trailer.hash != name.hash {
        return Err(RunFileError::Damaged("hash differs from the recorded hash"));
    }
    // `Trailer::decode` has bounded this length.
    let mut footer = vec![0; trailer.footer_bytes as usize];
    read(file, &mut footer, trailer.footer_at).map_err(RunFileError::Io)?;
    if run_hash(&head, &footer) != name.hash {
        return Err(RunFileError::Damaged("footer hash mismatch"));
    }
    let footer = BlockIndex::decode(Bytes::from(footer))?;
    if footer.blocks() != name.blocks() - name.first_index_block() {
        return Err(RunFileError::Damaged("the footer does not match the recorded counts"));
    }
    Ok(footer)
}

/// Decodes the run's index block number `position`, counting from the first index block.
pub(super) fn decode_index(name: &RunRef, position: usize, bytes: Bytes) -> Result<BlockIndex, RunFileError> {
    let index = BlockIndex::decode(bytes)?;
    if index.blocks() != (name.first_index_block() - position * INDEX_BLOCK_ENTRIES).min(INDEX_BLOCK_ENTRIES) {
        return Err(RunFileError::Damaged("an index block does not match the recorded counts"));
    }
    Ok(index)
}

fn read_block(file: &dyn File, handle: &BlockHandle, read_at: ReadAt) -> Result<Bytes, RunFileError> {
    // `BlockIndex::decode` has bounded this length.
    let mut bytes = vec![0; handle.bytes as usize];
    read_at(file, &mut bytes, handle.offset).map_err(RunFileError::Io)?;
    if block_checksum(&bytes) != handle.checksum {
        return Err(RunFileError::Damaged("a block does not match its checksum"));
    }
    Ok(Bytes::from(bytes))
}

impl Run {
    /// A run with copies at these paths, which are not read yet.
    pub fn at(context: &Arc<RunContext>, name: RunRef, paths: Vec<PathBuf>) -> Arc<Self> {
        let run = Arc::new(Self { name, copies: RunCopies::new(&name, paths), context: context.clone() });
        context.in_use.lock().insert(name.id, Arc::downgrade(&run));
        run
    }

    /// A run whose copies are open and verified.
    pub fn verified(context: &Arc<RunContext>, name: RunRef, copies: Vec<RunCopy>) -> Arc<Self> {
        let run = Self::at(context, name, copies.iter().map(|copy| copy.path.clone()).collect());
        run.replace_copies(copies);
        run
    }

    /// Opens all intact copies of a run; one is sufficient. Damaged copies are reported.
    pub fn open(context: &Arc<RunContext>, name: RunRef, directories: &[PathBuf]) -> Result<Arc<Self>, LsmError> {
        let mut copies = Vec::new();
        let mut tried = Vec::new();
        for directory in directories {
            let path = directory.join(name.id.file_name());
            match open_copy(context.files.as_ref(), &path, &name) {
                Ok(copy) => copies.push(copy),
                Err(reason) => tried.push(BadCopy { path, reason }),
            }
        }
        if copies.is_empty() {
            return Err(LsmError::RunUnavailable { run: name.id, tried });
        }
        for copy in tried.into_iter().filter(|copy| !matches!(copy.reason, RunFileError::Missing)) {
            context.reports.report(RunDamage { run: name.id, block: None, copy });
        }
        Ok(Self::verified(context, name, copies))
    }

    pub fn name(&self) -> &RunRef {
        &self.name
    }

    pub fn copies_in(&self, directories: &[PathBuf]) -> usize {
        self.copies.count_in(directories)
    }

    /// Opens every copy. Reads use these files for as long as the result is held, even after their paths are removed.
    fn open_copies(&self) -> Vec<Result<RunCopy, BadCopy>> {
        self.copies.open_all(&self.context, self.name.id)
    }

    /// Opens each copy again by its path. This detects a deleted file, which stays readable through an open handle.
    pub fn reopen_copies(&self) -> Result<Vec<RunCopy>, BadCopy> {
        let reopen = |RunCopy { path, .. }| match open_file(self.context.files.as_ref(), &path) {
            Ok(file) => Ok(RunCopy { path, file }),
            Err(reason) => Err(BadCopy { path, reason }),
        };
        self.open_copies().into_iter().map(|copy| copy.and_then(reopen)).collect()
    }

    pub fn disposable_copy(&self) -> Option<PathBuf> {
        self.copies.disposable_path()
    }

    pub fn set_disposable_copy(&self, path: Option<PathBuf>) {
        self.copies.set_disposable(&self.context, self.name.id, path);
    }

    pub fn replace_copies(&self, copies: Vec<RunCopy>) {
        self.copies.replace(&self.context, self.name.id, copies);
    }

    /// Whether the Bloom filter says that the run may contain the key. If the filter block is unreadable in every copy, reports
    /// that and returns true, because the rows can be read without the filter.
    pub fn may_contain(&self, hash: KeyHash, class: ReadClass) -> Result<bool, LsmError> {
        let probe = FilterProbe::new(hash, self.name.entries);
        let number = self.name.first_filter_block() + probe.block();
        let cache = &self.context.index_cache;
        if let Some(IndexPart::Filter(block)) = cache.get(self.name.id, number) {
            return Ok(probe.matches(&block));
        }
        match self.listed_block(number, CacheMode::Cached(class), Ok) {
            Ok(block) => {
                cache.insert(self.name.id, number, IndexPart::Filter(block.clone()), block.len());
                Ok(probe.matches(&block))
            }
            Err(LsmError::BlockUnavailable { tried, .. } | LsmError::RunUnavailable { tried, .. }) => {
                self.report(Some(number), tried);
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns `None` if the key is absent, and `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8], hash: KeyHash, class: ReadClass) -> Result<Option<Option<Bytes>>, LsmError> {
        if !self.may_contain(hash, class)? {
            return Ok(None);
        }
        let mut reader = BlockReader::new(CacheMode::Cached(class));
        let number = reader.find(self, key)?;
        Ok(reader.data_block(self, number)?.get(key))
    }

    /// The footer is cached in every mode, because it is needed to read any index block.
    fn footer(&self, mode: CacheMode) -> Result<Arc<BlockIndex>, LsmError> {
        self.cached_index(FOOTER, true, || {
            self.read(None, mode, |file, read_at| read_footer(file, &self.name, read_at))
        })
    }

    fn cached_index(
        &self,
        number: usize,
        keep: bool,
        read: impl FnOnce() -> Result<BlockIndex, LsmError>,
    ) -> Result<Arc<BlockIndex>, LsmError> {
        let cache = &self.context.index_cache;
        if let Some(IndexPart::Index(index)) = cache.get(self.name.id, number) {
            return Ok(index);
        }
        let index = Arc::new(read()?);
        if keep {
            cache.insert(self.name.id, number, IndexPart::Index(index.clone()), index.memory_bytes());
        }
        Ok(index)
    }

    /// Reads a block that the footer lists: an index block or a filter block.
    fn listed_block<T>(
        &self,
        number: usize,
        mode: CacheMode,
        parse: impl Fn(Bytes) -> Result<T, RunFileError>,
    ) -> Result<T, LsmError> {
        let handle = self.footer(mode)?.handle(number - self.name.first_index_block());
        self.read(Some(number), mode, |file, read_at| parse(read_block(file, &handle, read_at)?))
    }

    /// Reads a block, or the footer. This is the only place where a view accesses files.
    fn read<T>(
        &self,
        block: Option<usize>,
        mode: CacheMode,
        read: impl Fn(&dyn File, ReadAt) -> Result<T, RunFileError>,
    ) -> Result<T, LsmError> {
        let from_device = || self.read_intact_copy(block, |file| read(file, read_waiting));
        let CacheMode::Cached(class) = mode else { return from_device() };
        // Try the page cache first. Ignore any error here: the read from the device below finds the damage again, and reports it.
        if let Some(Ok(found)) = self.copies.first_if_open().map(|file| read(file.as_ref(), read_page_cache)) {
            return Ok(found);
        }
        if class == ReadClass::CachedOnly {
            return Err(LsmError::WouldBlock);
        }
        let Some(hooks) = self.context.hooks.get() else { return from_device() };
        let mut result = Err(LsmError::WouldBlock);
        hooks.wait_for_device(class, &mut || result = from_device());
        result.inspect_err(|error| self.report_if_unreadable(error))
    }

    pub fn report_if_unreadable(&self, error: &LsmError) {
        if let Some(hooks) = self.context.hooks.get().filter(|_| error.lacks_intact_copy()) {
            hooks.found_unreadable(self.name.id);
        }
    }

    /// Tries the copies in turn, opening them if necessary. Blocks.
    fn read_intact_copy<T>(
        &self,
        block: Option<usize>,
        read: impl Fn(&dyn File) -> Result<T, RunFileError>,
    ) -> Result<T, LsmError> {
        let run = self.name.id;
        match (self.copies.read(&self.context, run, read), block) {
            ((Some(found), bad), _) => {
                self.report(block, bad);
                Ok(found)
            }
            ((None, tried), _) if tried.iter().any(|copy| is_transient(&copy.reason)) => {
                Err(LsmError::Stalled { run, tried })
            }
            ((None, tried), Some(block)) => Err(LsmError::BlockUnavailable { run, block, tried }),
            ((None, tried), None) => Err(LsmError::RunUnavailable { run, tried }),
        }
    }

    fn report(&self, block: Option<usize>, bad: Vec<BadCopy>) {
        for copy in bad {
            self.context.reports.report(RunDamage { run: self.name.id, block, copy });
        }
    }

    pub fn header_bytes(&self) -> Bytes {
        let header = Header { id: self.name.id, after: self.name.after, index: self.name.index };
        Bytes::copy_from_slice(&header.encode())
    }

    /// The footer and the trailer.
    pub fn end_bytes(&self) -> Result<[Bytes; 2], LsmError> {
        let footer = self.footer(CacheMode::Uncached)?.bytes();
        let footer_bytes = footer.len() as u64;
        let footer_at = self.name.file_bytes - footer_bytes - TRAILER_BYTES as u64;
        let trailer = Trailer { footer_at, footer_bytes, hash: self.name.hash };
        Ok([footer, Bytes::copy_from_slice(&trailer.encode())])
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let (context, id) = (&self.context, self.name.id);
        context.open_files.close(id);
        for number in (self.name.first_index_block()..self.name.blocks()).chain([FOOTER]) {
            context.index_cache.remove(id, number);
        }
        let mut in_use = context.in_use.lock();
        // Remove the entry only if it still refers to this dropped run. Receiving a snapshot may have opened the same run again
        // meanwhile.
        if in_use.get(&id).is_some_and(|run| run.strong_count() == 0) {
            in_use.remove(&id);
        }
    }
}

/// Reads blocks of one run, and keeps the index block that it used last.
#[derive(Debug)]
pub(crate) struct BlockReader {
    mode: CacheMode,
    index: Option<(usize, Arc<BlockIndex>)>,
}

impl BlockReader {
    pub fn new(mode: CacheMode) -> Self {
        Self { mode, index: None }
    }

    fn index(&mut self, run: &Run, position: usize) -> Result<&BlockIndex, LsmError> {
        let index = match self.index.take() {
            Some((held, index)) if held == position => index,
            _ => {
                let number = run.name.first_index_block() + position;
                let read = || run.listed_block(number, self.mode, |bytes| decode_index(&run.name, position, bytes));
                run.cached_index(number, self.mode != CacheMode::Uncached, read)?
            }
        };
        Ok(&self.index.insert((position, index)).1)
    }

    /// The only data block that can contain `key`.
    pub fn find(&mut self, run: &Run, key: &[u8]) -> Result<usize, LsmError> {
        let position = run.footer(self.mode)?.find(key, run.name.index_blocks());
        let index = self.index(run, position)?;
        Ok(position * INDEX_BLOCK_ENTRIES + index.find(key, index.blocks()))
    }

    pub fn data_block(&mut self, run: &Run, number: usize) -> Result<Block, LsmError> {
        let cache = (self.mode != CacheMode::Uncached).then_some(&run.context.block_cache);
        if let Some(block) = cache.and_then(|cache| cache.get(run.name.id, number)) {
            return Ok(block);
        }
        let handle = self.index(run, number / INDEX_BLOCK_ENTRIES)?.handle(number % INDEX_BLOCK_ENTRIES);
        let block = run.read(Some(number), self.mode, |file, read_at| {
            Block::parse(read_block(file, &handle, read_at)?).map_err(RunFileError::Damaged)
        })?;
        if let Some(cache) = cache {
            cache.insert(run.name.id, number, block.clone(), block.block_bytes());
        }
        Ok(block)
    }

    /// The bytes of a block of any kind.
    pub fn raw_block(&mut self, run: &Run, number: usize) -> Result<Bytes, LsmError> {
        match number < run.name.first_index_block() {
            true => self.data_block(run, number).map(Block::into_bytes),
            false => run.listed_block(number, self.mode, Ok),
        }
    }
}
