//! Reads the footer of a sealed segment and checks which of its records still exist.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::files::File;
use crate::format::{
    BLOCK_BYTES, Decoded, ENVELOPE_BYTES, Entry, EntryKind, Envelope, Footer, SegmentKey, block_start, is_small,
};
use crate::options::Options;
use crate::reader::decode_header;

/// Returns `Decoded::Invalid` if the file has no footer. After an I/O error a footer may exist, so the caller must not
/// overwrite its position.
pub(crate) fn read_footer(file: &dyn File, ordinal: u32, length: u64) -> io::Result<Decoded<Footer>> {
    // Reject lengths that no sealed segment has. The upper limit is generous, because a footer can extend a segment beyond its
    // allocation.
    if length < 2 * BLOCK_BYTES || !length.is_multiple_of(BLOCK_BYTES) || length > 2 * Options::SEGMENT_BYTES_MAX {
        return Ok(Decoded::Invalid);
    }
    let mut last = [0; BLOCK_BYTES as usize];
    file.read_exact_at(&mut last, length - BLOCK_BYTES)?;
    let Some(start) = Footer::peek(&last, length) else { return Ok(Decoded::Invalid) };
    let mut bytes = vec![0; usize::try_from(length - start).expect("a footer is shorter than a segment")];
    file.read_exact_at(&mut bytes, start)?;
    Ok(Footer::decode(&bytes, ordinal, start))
}

/// Whether holes can be used to detect deleted records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoleSupport {
    /// Deletes leave holes, so a large record that is not in a hole is known to be live without reading it.
    Supported,
    /// Deleted records were overwritten with zeros, which are not holes.
    Unsupported,
}

impl HoleSupport {
    /// Probes by punching past the end of the file, which has no effect.
    pub fn probe(file: &dyn File, length: u64) -> io::Result<Self> {
        match file.punch(length.next_multiple_of(BLOCK_BYTES), BLOCK_BYTES) {
            Ok(()) => Ok(Self::Supported),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Self::Unsupported),
            Err(error) if crate::files::is_full(&error) => Ok(Self::Supported),
            Err(error) => Err(error),
        }
    }
}

/// The current state of a record listed in a footer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Live,
    Deleted,
    /// The envelope or header is corrupt, for example because a crash tore the write that zeroed it.
    Damaged,
}

/// Checks the records of a footer, in order.
pub(crate) struct PresenceChecker<'a> {
    file: &'a dyn File,
    /// The offset and data of the last block that was read, kept because small records share blocks. The data is `None` if the
    /// read failed.
    block: Option<(u64, Option<Bytes>)>,
}

impl<'a> PresenceChecker<'a> {
    pub fn new(file: &'a dyn File) -> Self {
        Self { file, block: None }
    }

    /// Checks whether a record was deleted. A large record that is not in a hole is live. Otherwise the record's header is read
    /// and verified, even in a hole, because filesystems have reported false holes.
    pub fn presence(&mut self, key: &SegmentKey, entry: &Entry, holes: HoleSupport) -> io::Result<Presence> {
        let (Some(info), EntryKind::Record) = (entry.info(key.ordinal), entry.kind) else {
            return Ok(Presence::Deleted);
        };
        if holes == HoleSupport::Supported && !is_small(entry.length) {
            match self.file.next_data(entry.offset) {
                Ok(data) if data.is_some_and(|data| data < entry.offset + BLOCK_BYTES) => return Ok(Presence::Live),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => return Err(error),
            }
        }
        // The allocation is bounded: the length comes from the checksummed footer, and a header is at most 1 MiB.
        let front_bytes = usize::try_from(info.body_start).expect("the header length fits in usize");
        Ok(match decode_header(key, entry.offset, &self.front(entry, front_bytes)?) {
            Decoded::Valid(header) if header.info == info => Presence::Live,
            Decoded::Zero => Presence::Deleted,
            // A record in a newer format counts as live. Reading it reports the error.
            Decoded::Newer(_) => Presence::Live,
            Decoded::Valid(_) | Decoded::Invalid => Presence::Damaged,
        })
    }

    /// Reads the first bytes of a record. Shared blocks are read only once.
    fn front(&mut self, entry: &Entry, bytes: usize) -> io::Result<Bytes> {
        if !is_small(entry.length) {
            let mut front = vec![0; bytes];
            self.file.read_exact_at(&mut front, entry.offset)?;
            return Ok(Bytes::from(front));
        }
        let begin = block_start(entry.offset);
        let block = match &self.block {
            Some((at, block)) if *at == begin => block.clone(),
            _ => {
                let mut block = vec![0; BLOCK_BYTES as usize];
                let read = self.file.read_exact_at(&mut block, begin);
                let block = read.is_ok().then(|| Bytes::from(block));
                self.block = Some((begin, block.clone()));
                read?;
                block
            }
        };
        let Some(block) = block else { return Err(io::Error::other("the record's block could not be read")) };
        let at = (entry.offset - begin) as usize;
        Ok(block.slice(at..at + bytes))
    }
}

/// Syncs a sealed segment, and checks that the device really has its footer, and zeros in place of the `deleted` records. After a
/// failed sync in an earlier process, those writes may exist only in the page cache.
pub(crate) fn is_durable(file: &dyn File, footer: &Footer, length: u64, deleted: &[u64]) -> io::Result<bool> {
    file.sync_data()?;
    let read = |offset: u64, length: u64| {
        let mut bytes = vec![0; length as usize];
        match file.read_exact_at_direct(&mut bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => file.read_exact_at(&mut bytes, offset),
            read => read,
        }
        .map(|()| bytes)
    };
    for sharing in deleted.chunk_by(|a, b| block_start(*a) == block_start(*b)) {
        let begin = block_start(sharing[0]);
        // A hole needs no check: it is filesystem metadata, which a failed sync delays but does not lose.
        if file.next_data(begin).is_ok_and(|data| data.is_none_or(|data| data >= begin + BLOCK_BYTES)) {
            continue;
        }
        let block = read(begin, BLOCK_BYTES)?;
        if sharing.iter().any(|offset| Envelope::peek(&block[(offset - begin) as usize..]) != Decoded::Zero) {
            return Ok(false);
        }
    }
    let start = footer.trailer.offset;
    Ok(matches!(Footer::decode(&read(start, length - start)?, footer.trailer.key.ordinal, start), Decoded::Valid(_)))
}

/// Verifies on disk that all records of a sealed segment are deleted. The in-memory counts alone are not trusted to
/// remove a segment.
pub(crate) fn is_empty(file: &Arc<dyn File>, ordinal: u32) -> io::Result<bool> {
    let Decoded::Valid(footer) = read_footer(&**file, ordinal, file.len()?)? else { return Ok(false) };
    let mut checker = PresenceChecker::new(&**file);
    for entry in footer.entries.iter().filter(|entry| entry.kind == EntryKind::Record) {
        // Read the envelope, because a record that was deleted by overwriting leaves no hole.
        if Envelope::peek(&checker.front(entry, ENVELOPE_BYTES)?) != Decoded::Zero {
            return Ok(false);
        }
    }
    Ok(true)
}
