//! Reads runs. The footer is kept in memory, and blocks are read and verified on demand.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::files::{File, FileSystem};

use super::block::Block;
use super::cache::BlockCache;
use super::copies::{DamageReports, RunCopies, RunCopy, RunDamage};
use super::format::{Footer, HEADER_BYTES, Header, RunFileError, TRAILER_BYTES, Trailer, block_checksum, run_hash};
use crate::bloom::KeyHash;
use crate::error::{BadCopy, LsmError};
use crate::run_set::RunRef;

/// An open run. Its files stay readable even after they are unlinked.
#[derive(Debug)]
pub struct Run {
    name: RunRef,
    footer: Footer,
    copies: RunCopies,
    cache: Arc<BlockCache>,
    reports: Arc<DamageReports>,
}

/// Opens a copy and verifies its header, trailer and footer against `name`. Blocks are verified when they are read.
pub fn open_copy(files: &dyn FileSystem, path: &Path, name: &RunRef) -> Result<(Arc<dyn File>, Footer), RunFileError> {
    let file = files.open(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => RunFileError::Missing,
        _ => RunFileError::Io(error),
    })?;
    let footer = check_copy(file.as_ref(), name, |file, buffer, offset| file.read_exact_at(buffer, offset))?;
    Ok((file, footer))
}

/// Like [`open_copy`], for an open file and with a custom read function.
pub fn check_copy(
    file: &dyn File,
    name: &RunRef,
    read: impl Fn(&dyn File, &mut [u8], u64) -> std::io::Result<()>,
) -> Result<Footer, RunFileError> {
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
    let footer = Footer::decode(Bytes::from(footer), trailer.footer_at)?;
    if (footer.entries, footer.tombstones) != (name.entries, name.tombstones) {
        return Err(RunFileError::Damaged("entry counts differ from the recorded ones"));
    }
    Ok(footer)
}

fn read_block(file: &dyn File, footer: &Footer, number: usize) -> Result<Block, RunFileError> {
    let range = footer.block_range(number);
    // `Footer::decode` has bounded this length.
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).map_err(RunFileError::Io)?;
    if block_checksum(&bytes) != footer.checksum(number) {
        return Err(RunFileError::Damaged("a block does not match its checksum"));
    }
    Block::parse(Bytes::from(bytes)).map_err(RunFileError::Damaged)
}

impl Run {
    /// Opens all intact copies of a run; one is sufficient. Damaged copies are reported.
    pub fn open(
        files: &dyn FileSystem,
        name: RunRef,
        directories: &[PathBuf],
        cache: Arc<BlockCache>,
        reports: Arc<DamageReports>,
    ) -> Result<Self, LsmError> {
        let mut copies = Vec::new();
        let mut tried = Vec::new();
        let mut found = None;
        for directory in directories {
            let path = directory.join(name.id.file_name());
            match open_copy(files, &path, &name) {
                Ok((file, footer)) => {
                    copies.push(RunCopy { path, file });
                    found.get_or_insert(footer);
                }
                Err(reason) => tried.push(BadCopy { path, reason }),
            }
        }
        let Some(footer) = found else { return Err(LsmError::RunUnavailable { run: name.id, tried }) };
        for copy in tried.into_iter().filter(|copy| !matches!(copy.reason, RunFileError::Missing)) {
            reports.report(RunDamage { run: name.id, block: None, copy });
        }
        Ok(Self::from_parts(name, footer, copies, cache, reports))
    }

    pub fn from_parts(
        name: RunRef,
        footer: Footer,
        copies: Vec<RunCopy>,
        cache: Arc<BlockCache>,
        reports: Arc<DamageReports>,
    ) -> Self {
        Self { name, footer, copies: RunCopies::new(copies), cache, reports }
    }

    pub fn name(&self) -> &RunRef {
        &self.name
    }

    pub fn footer(&self) -> &Footer {
        &self.footer
    }

    pub fn copies(&self) -> &RunCopies {
        &self.copies
    }

    /// Returns `None` if the key is absent, and `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8], hash: KeyHash) -> Result<Option<Option<Bytes>>, LsmError> {
        if !self.footer.filter.may_contain(hash) {
            return Ok(None);
        }
        let Some(number) = self.footer.block_for(key) else { return Ok(None) };
        Ok(self.block(number)?.get(key))
    }

    /// Returns a block from the cache or from the first intact copy.
    pub fn block(&self, number: usize) -> Result<Block, LsmError> {
        let name = u32::try_from(number).expect("a footer has fewer than 2^32 blocks");
        if let Some(block) = self.cache.get(self.name.id, name) {
            return Ok(block);
        }
        let block = self.block_uncached(number)?;
        self.cache.insert(self.name.id, name, &block);
        Ok(block)
    }

    /// Like [`Self::block`], bypassing the cache.
    pub fn block_uncached(&self, number: usize) -> Result<Block, LsmError> {
        let (block, bad) = self.copies.read(|file| read_block(file, &self.footer, number));
        let Some(block) = block else {
            return Err(LsmError::BlockUnavailable { run: self.name.id, block: number, tried: bad });
        };
        for copy in bad {
            self.reports.report(RunDamage { run: self.name.id, block: Some(number), copy });
        }
        Ok(block)
    }

    pub fn header_bytes(&self) -> Bytes {
        let header = Header { id: self.name.id, after: self.name.after, index: self.name.index };
        Bytes::copy_from_slice(&header.encode())
    }

    pub fn end_bytes(&self) -> [Bytes; 2] {
        let footer = self.footer.bytes();
        let footer_bytes = footer.len() as u64;
        let footer_at = self.name.file_bytes - footer_bytes - TRAILER_BYTES as u64;
        let trailer = Trailer { footer_at, footer_bytes, hash: self.name.hash };
        [footer, Bytes::copy_from_slice(&trailer.encode())]
    }
}
