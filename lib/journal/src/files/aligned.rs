//! Memory that a device reads and writes by itself. It begins where a block does.
//!
//! What writes go through lies in huge pages, where the kernel has them. A device is given a list of the pieces that memory lies in,
//! and 2 MiB in small pages are 512 pieces to be pinned, listed and copied. See `docs/adr/0046-devices-get-memory-in-one-piece.md`.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use memmap2::{Advice, MmapMut};

/// What offsets, lengths and memory are aligned to: what the largest common sector wants.
pub const ALIGNMENT: u64 = 4096;

/// The longest memory that is lent.
pub const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Short writes share a huge page, so that a server at rest has only one.
static SHELVES: [Shelf; 2] = [Shelf::of(HUGE_PAGE_BYTES / 4), Shelf::of(HUGE_PAGE_BYTES)];

/// Pieces of one length. They are kept for ever: there are as many as were in use at once, and a journal has one writer.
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

/// Lends a writer so many bytes, with whatever was in them.
pub fn lend<T>(length: usize, to: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    SHELVES.iter().find(|shelf| length <= shelf.piece_bytes).expect("longer writes go in steps").lend(length, to)
}

/// The same from the allocator, for readers: there may be many of them for a moment.
pub fn lend_once<T>(length: usize, to: impl FnOnce(&mut [u8]) -> T) -> T {
    to(aligned(&mut vec![0; length + ALIGNMENT as usize], ALIGNMENT as usize, length))
}

fn huge_page() -> io::Result<&'static mut [u8]> {
    // Twice as much, so that one lies in it wherever it begins. What is never touched takes no memory.
    let memory = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
    // A kernel without huge pages gives small ones, which are slower and as good.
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
    fn memory_begins_where_a_block_does_and_lies_in_one_huge_page() {
        for length in [0, 4096, HUGE_PAGE_BYTES / 4, HUGE_PAGE_BYTES / 4 + 1, HUGE_PAGE_BYTES] {
            let (begin, lent) = lend(length, |memory| Ok((memory.as_ptr().addr(), memory.len()))).unwrap();
            assert_eq!((begin % ALIGNMENT as usize, lent), (0, length));
            assert!(begin % HUGE_PAGE_BYTES + length <= HUGE_PAGE_BYTES);
        }
    }

    #[test]
    fn no_piece_is_lent_twice_and_a_write_that_fails_loses_none() {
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
            assert_eq!(shelf.pieces().len(), 8, "six at once take two pages");
        }
    }
}
