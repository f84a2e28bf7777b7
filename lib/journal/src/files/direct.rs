//! Direct I/O, including the alignment that it requires.
//!
//! A large buffered write makes the kernel allocate pages and copy into them, which gains nothing for chunks that are
//! rarely read back. A direct write copies once, into a recently used buffer.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use cairn_core::Buffers;
use rustix::io::Errno;

use super::aligned::{self, ALIGNMENT, HUGE_PAGE_BYTES};
use super::read_buffer::ReadBuffer;

/// A read up to this size uses a temporary buffer instead of a huge page.
const SMALL_READ_BYTES_MAX: usize = 64 * 1024;

/// A read of at least this size returns its huge-page buffer to the caller. A shorter one is copied out, so that the caller does
/// not hold on to a mostly empty huge page.
const UNCOPIED_BYTES_MIN: usize = HUGE_PAGE_BYTES / 2;

/// A long write is split so that its main part, the *bulk*, starts at a file offset that is a multiple of this. Virtual disks
/// take a third longer for a piece of memory that is written at an unaligned offset.
const BULK_ALIGNMENT: u64 = 64 * 1024;

/// Whether a write's offset and length are aligned for direct I/O.
pub fn is_aligned(parts: &[Bytes], offset: u64) -> bool {
    let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
    length.is_multiple_of(ALIGNMENT) && offset.is_multiple_of(ALIGNMENT)
}

/// Reads at any offset and length from a file opened with `O_DIRECT`.
pub fn read(file: &fs::File, offset: u64, length: usize) -> io::Result<Bytes> {
    let skip = (offset % ALIGNMENT) as usize;
    let aligned_bytes = (skip + length).next_multiple_of(ALIGNMENT as usize);
    if aligned_bytes < UNCOPIED_BYTES_MIN {
        let mut buffer = Buffers::shared().take(length);
        read_exact(file, buffer.as_full_slice(), offset)?;
        return Ok(buffer.into_bytes());
    }
    let mut buffer = ReadBuffer::take(aligned_bytes)?;
    read_aligned(file, buffer.as_mut(), offset - skip as u64, skip + length)?;
    Ok(Bytes::from_owner(buffer).slice(skip..skip + length))
}

/// Like [`read`], through a bounce buffer of at most one huge page.
pub fn read_exact(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let skip = (offset % ALIGNMENT) as usize;
    let bounce_bytes = (skip + buffer.len().min(HUGE_PAGE_BYTES)).next_multiple_of(ALIGNMENT as usize);
    let mut copy_through = |bounce: &mut [u8]| {
        let offsets = (offset - skip as u64..).step_by(HUGE_PAGE_BYTES);
        buffer.chunks_mut(HUGE_PAGE_BYTES).zip(offsets).try_for_each(|(part, at)| {
            let end = skip + part.len();
            read_aligned(file, &mut bounce[..end.next_multiple_of(ALIGNMENT as usize)], at, end)?;
            part.copy_from_slice(&bounce[skip..end]);
            Ok(())
        })
    };
    match bounce_bytes {
        ..=SMALL_READ_BYTES_MAX => aligned::with_temporary(bounce_bytes, copy_through),
        _ => copy_through(ReadBuffer::take(bounce_bytes)?.as_mut()),
    }
}

/// Fills at least the first `needed` bytes of an aligned buffer. The file may end within its last block.
fn read_aligned(file: &fs::File, buffer: &mut [u8], offset: u64, needed: usize) -> io::Result<()> {
    let mut filled = 0;
    while filled < needed {
        // A short read can end at any byte, so round down: the next read must start at an aligned offset.
        let from = filled - filled % ALIGNMENT as usize;
        match file.read_at(&mut buffer[from..], offset + from as u64) {
            Ok(read) if from + read <= filled => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled = from + read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(map_unsupported(error)),
        }
    }
    Ok(())
}

/// Writes parts with an aligned total length to a file opened with `O_DIRECT`. After `Unsupported`, part of the data
/// may have been written, and the caller can repeat the write with buffered I/O.
pub fn write_all(file: &fs::File, parts: &[Bytes], offset: u64) -> io::Result<()> {
    let length: usize = parts.iter().map(Bytes::len).sum();
    let step = step_bytes(length);
    aligned::with_pooled(step, |bounce| {
        (0..length).step_by(step.max(1)).try_for_each(|begin| {
            let at = offset + begin as u64;
            let (lead, bulk) = lead_and_bulk(&mut bounce[..step.min(length - begin)], at);
            gather(parts, begin, lead);
            gather(parts, begin + lead.len(), bulk);
            write_step(file, &mut [IoSlice::new(lead), IoSlice::new(bulk)], at)
        })
    })
}

/// Splits the buffer for a write at `at` into the *lead*, which reaches to the next multiple of [`BULK_ALIGNMENT`], and the bulk.
/// Short writes have no lead. In memory the lead follows the bulk, because otherwise the kernel would merge the two again.
fn lead_and_bulk(memory: &mut [u8], at: u64) -> (&mut [u8], &mut [u8]) {
    let lead_bytes = if memory.len() as u64 > BULK_ALIGNMENT { at.next_multiple_of(BULK_ALIGNMENT) - at } else { 0 };
    let (bulk, lead) = memory.split_at_mut(memory.len() - lead_bytes as usize);
    (lead, bulk)
}

/// Copies from the concatenated parts, starting at offset `begin`.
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

/// Divides a write into as few steps as possible, of nearly equal size, to avoid a tiny last step.
fn step_bytes(length: usize) -> usize {
    let steps = length.div_ceil(HUGE_PAGE_BYTES).max(1);
    length.div_ceil(steps).next_multiple_of(ALIGNMENT as usize)
}

fn write_step(file: &fs::File, mut step: &mut [IoSlice<'_>], mut at: u64) -> io::Result<()> {
    // Skips empty slices.
    IoSlice::advance_slices(&mut step, 0);
    while !step.is_empty() {
        let written = match rustix::io::pwritev(file, step, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            // A full disk can end a write at any byte, but the retry must be aligned.
            Ok(written) => written - written % ALIGNMENT as usize,
            Err(Errno::INTR) => continue,
            Err(error) => return Err(map_unsupported(error.into())),
        };
        if written == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        IoSlice::advance_slices(&mut step, written);
        at += written as u64;
    }
    Ok(())
}

/// Maps the errors that mean "no direct I/O" to `Unsupported`.
fn map_unsupported(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::OPNOTSUPP) => io::ErrorKind::Unsupported.into(),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_of_long_write_is_aligned_and_separate() {
        let mut memory = vec![0; (BULK_ALIGNMENT + ALIGNMENT) as usize];
        for at in (0..3 * BULK_ALIGNMENT).step_by(ALIGNMENT as usize) {
            let (lead, bulk) = lead_and_bulk(&mut memory, at);
            assert!((at + lead.len() as u64).is_multiple_of(BULK_ALIGNMENT), "at {at}");
            assert_ne!(lead.as_ptr_range().end, bulk.as_ptr(), "at {at}");
            assert!(
                lead_and_bulk(&mut memory[..BULK_ALIGNMENT as usize], at).0.is_empty(),
                "a short write is not split"
            );
        }
    }

    #[test]
    fn long_write_uses_few_even_steps() {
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
