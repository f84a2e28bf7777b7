//! Reading and writing past the page cache: what the kernel wants aligned, aligned here.
//!
//! A long write through the page cache is copied into memory that the kernel first has to find, and from there to the
//! device; of chunks that are read again seldom, nothing is gained by that. Past the cache it is copied once, into memory
//! that was used a moment ago. See `docs/adr/0022-long-writes-go-past-the-page-cache.md`.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::io::Errno;

use super::aligned::{self, ALIGNMENT, HUGE_PAGE_BYTES};

/// How much one read takes at most: bounds the memory that it is copied through.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// The bulk of a write begins at a multiple of this in its file. A virtual disk is served piece of memory by piece of memory, and takes a
/// third longer over one that begins anywhere. See `docs/adr/0051-the-bulk-of-a-write-begins-at-a-round-offset.md`.
const ROUND_BYTES: u64 = 64 * 1024;

/// Whether a write is whole blocks.
pub fn is_fit(parts: &[Bytes], offset: u64) -> bool {
    let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
    length.is_multiple_of(ALIGNMENT) && offset.is_multiple_of(ALIGNMENT)
}

/// Fills a buffer from any offset of a file that was opened past the page cache.
pub fn read_exact(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let end = (offset + buffer.len() as u64).next_multiple_of(ALIGNMENT);
    let block_of = |at: u64| at - at % ALIGNMENT;
    aligned::lend_once(READ_BYTES_MAX.min((end - block_of(offset)) as usize), |through| {
        let mut filled = 0;
        while filled < buffer.len() {
            let next = offset + filled as u64;
            let wanted = through.len().min((end - block_of(next)) as usize);
            let read = match file.read_at(&mut through[..wanted], block_of(next)) {
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(told(error)),
            };
            let skip = (next % ALIGNMENT) as usize;
            let useful = read.saturating_sub(skip).min(buffer.len() - filled);
            if useful == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            buffer[filled..filled + useful].copy_from_slice(&through[skip..skip + useful]);
            filled += useful;
        }
        Ok(())
    })
}

/// Writes parts, whole blocks together, one after the other through a file that was opened past the page cache.
/// `Unsupported` where the filesystem refuses: then some of it may have been written, and all of it may be written another
/// way.
pub fn write_all(file: &fs::File, parts: &[Bytes], offset: u64) -> io::Result<()> {
    let length: usize = parts.iter().map(Bytes::len).sum();
    let step = step_bytes(length);
    aligned::lend(step, |through| {
        (0..length).step_by(step.max(1)).try_for_each(|begin| {
            let at = offset + begin as u64;
            let (lead, bulk) = lead_and_bulk(&mut through[..step.min(length - begin)], at);
            gather(parts, begin, lead);
            gather(parts, begin + lead.len(), bulk);
            write_step(file, &mut [IoSlice::new(lead), IoSlice::new(bulk)], at)
        })
    })
}

/// Divides the memory of a write at `at` into what leads up to a round offset, if it is worth it, and the rest. The lead lies behind the
/// rest, or the kernel would make one piece of the two.
fn lead_and_bulk(memory: &mut [u8], at: u64) -> (&mut [u8], &mut [u8]) {
    let lead_bytes = if memory.len() as u64 > ROUND_BYTES { at.next_multiple_of(ROUND_BYTES) - at } else { 0 };
    let (bulk, lead) = memory.split_at_mut(memory.len() - lead_bytes as usize);
    (lead, bulk)
}

/// Fills memory with what parts hold, from the byte at `begin` on.
fn gather(parts: &[Bytes], mut begin: usize, mut into: &mut [u8]) {
    for part in parts {
        let wanted = part.get(begin..).unwrap_or_default();
        begin = begin.saturating_sub(part.len());
        let (now, later) = into.split_at_mut(wanted.len().min(into.len()));
        now.copy_from_slice(&wanted[..now.len()]);
        into = later;
    }
    assert!(into.is_empty(), "the last step ends where the last part does");
}

/// How long the steps of a write are: as few of them as it takes, and all of about one length, so that none is made for a few
/// blocks at the end.
fn step_bytes(length: usize) -> usize {
    let steps = length.div_ceil(HUGE_PAGE_BYTES).max(1);
    length.div_ceil(steps).next_multiple_of(ALIGNMENT as usize)
}

fn write_step(file: &fs::File, mut step: &mut [IoSlice<'_>], mut at: u64) -> io::Result<()> {
    // Leaves out what is empty.
    IoSlice::advance_slices(&mut step, 0);
    while !step.is_empty() {
        let written = match rustix::io::pwritev(file, step, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            // A full disk may end a write anywhere; whatever follows must begin at a block again.
            Ok(written) => written - written % ALIGNMENT as usize,
            Err(Errno::INTR) => continue,
            Err(error) => return Err(told(error.into())),
        };
        if written == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        IoSlice::advance_slices(&mut step, written);
        at += written as u64;
    }
    Ok(())
}

/// What a filesystem says that cannot do this.
fn told(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::OPNOTSUPP) => io::ErrorKind::Unsupported.into(),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bulk_of_a_long_write_begins_at_a_round_offset_and_in_a_piece_of_its_own() {
        let mut memory = vec![0; (ROUND_BYTES + ALIGNMENT) as usize];
        for at in (0..3 * ROUND_BYTES).step_by(ALIGNMENT as usize) {
            let (lead, bulk) = lead_and_bulk(&mut memory, at);
            assert!((at + lead.len() as u64).is_multiple_of(ROUND_BYTES), "at {at}");
            assert_ne!(lead.as_ptr_range().end, bulk.as_ptr(), "at {at}");
            assert!(lead_and_bulk(&mut memory[..ROUND_BYTES as usize], at).0.is_empty(), "a short one is one piece");
        }
    }

    #[test]
    fn a_long_write_takes_few_steps_and_none_of_them_is_short() {
        const BLOCK: usize = ALIGNMENT as usize;
        for blocks in (1..2000).chain([4096, 4097, 16_391]) {
            let (mut left, mut steps) = (blocks * BLOCK, Vec::new());
            while left > 0 {
                let step = step_bytes(blocks * BLOCK).min(left);
                assert!(step > 0 && step <= left.min(HUGE_PAGE_BYTES), "{step} of {left}");
                assert!(step.is_multiple_of(BLOCK), "{step} of {left}");
                left -= step;
                steps.push(step);
            }
            assert_eq!(steps.len(), (blocks * BLOCK).div_ceil(HUGE_PAGE_BYTES), "{blocks} blocks");
            assert!(steps.len() == 1 || steps.iter().all(|&step| step >= HUGE_PAGE_BYTES / 2), "{steps:?}");
        }
        assert_eq!(step_bytes(0), 0);
    }
}
