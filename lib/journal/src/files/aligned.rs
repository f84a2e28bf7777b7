//! Aligned buffers for direct I/O.
//!
//! Write buffers use huge pages if available. With small pages, 2 MiB are 512 segments that the kernel must pin and
//! pass to the device. See ADR 0046.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use memmap2::{Advice, MmapMut};

/// Alignment of offsets, lengths and memory: the largest common sector size.
pub const ALIGNMENT: u64 = 4096;

/// Also the size of the largest buffer.
pub const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Small buffers share one huge page, so an idle server needs only one.
static SHELVES: [Shelf; 2] = [Shelf::of(HUGE_PAGE_BYTES / 4), Shelf::of(HUGE_PAGE_BYTES)];

/// A pool of equal-sized buffers. They are never freed; their number is the peak concurrency, and each journal has one
/// writer.
struct Shelf {
    piece_bytes: usize,
    pieces: Mutex<Vec<&'static mut [u8]>>,
}

impl Shelf {
    const fn of(piece_bytes: usize) -> Self {
        Self { piece_bytes, pieces: Mutex::new(Vec::new()) }
    }

    fn lend<T>(&self, length: usize, to: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
        let mut pieces = self.pieces();
        if pieces.is_empty() {
            pieces.extend(huge_page()?.chunks_mut(self.piece_bytes));
        }
        let piece = pieces.pop().expect("a huge page has at least one piece");
        drop(pieces);
        let done = to(&mut piece[..length]);
        self.pieces().push(piece);
        done
    }

    fn pieces(&self) -> MutexGuard<'_, Vec<&'static mut [u8]>> {
        self.pieces.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls a closure with a pooled buffer whose contents are unspecified.
pub fn lend<T>(length: usize, to: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    SHELVES.iter().find(|shelf| length <= shelf.piece_bytes).expect("larger writes are split").lend(length, to)
}

/// Like [`with_pooled`], with a temporary buffer. Used for reads, whose concurrency is bursty.
pub fn lend_once<T>(length: usize, to: impl FnOnce(&mut [u8]) -> T) -> T {
    to(aligned(&mut vec![0; length + ALIGNMENT as usize], ALIGNMENT as usize, length))
}

fn huge_page() -> io::Result<&'static mut [u8]> {
    // Map twice the size, so that the mapping contains an aligned page. Untouched memory costs nothing.
    let memory = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
    // Small pages are slower but work.
    memory.advise(Advice::HugePage).unwrap_or_default();
    Ok(aligned(&mut Box::leak(Box::new(memory))[..], HUGE_PAGE_BYTES, HUGE_PAGE_BYTES))
}

fn aligned(memory: &mut [u8], alignment: usize, length: usize) -> &mut [u8] {
    let begin = memory.as_ptr().align_offset(alignment);
    &mut memory[begin..begin + length]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_aligned_and_within_one_huge_page() {
        for length in [0, 4096, HUGE_PAGE_BYTES / 4, HUGE_PAGE_BYTES / 4 + 1, HUGE_PAGE_BYTES] {
            let (begin, lent) = lend(length, |memory| Ok((memory.as_ptr().addr(), memory.len()))).unwrap();
            assert_eq!((begin % ALIGNMENT as usize, lent), (0, length));
            assert!(begin % HUGE_PAGE_BYTES + length <= HUGE_PAGE_BYTES);
        }
    }

    #[test]
    fn buffers_are_exclusive_and_returned_on_error() {
        fn borrow(shelf: &Shelf, more: u8) -> io::Result<()> {
            shelf.lend(4096, |memory| {
                memory.fill(more);
                let done = if more == 0 { Err(io::ErrorKind::StorageFull.into()) } else { borrow(shelf, more - 1) };
                assert!(memory.iter().all(|byte| *byte == more));
                done
            })
        }
        let shelf = Shelf::of(HUGE_PAGE_BYTES / 4);
        for _ in 0..3 {
            borrow(&shelf, 5).unwrap_err();
            assert_eq!(shelf.pieces().len(), 8, "six buffers need two pages");
        }
    }
}
