//! Aligned buffers for direct I/O.
//!
//! Write buffers use huge pages if available. With small pages, a 2 MiB write consists of 512 pieces of memory, each of which the
//! kernel must pin and pass to the device.

use std::io;

use cairn_core::lock::{Mutex, MutexGuard};
use memmap2::MmapMut;

/// Alignment of offsets, lengths and memory: the largest common sector size. The kernel's page size does not matter.
pub const ALIGNMENT: u64 = 4096;

/// The size of a huge page, and of the largest pooled buffer.
pub const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// One pool of quarter-page buffers and one of whole pages. With the former, a nearly idle server needs only one huge page.
static POOLS: [Pool; 2] = [Pool::new(HUGE_PAGE_BYTES / 4), Pool::new(HUGE_PAGE_BYTES)];

/// A pool of equal-sized buffers. They are never freed, but there are few: only as many as were ever in use at once, and each
/// journal has only one writer.
struct Pool {
    buffer_bytes: usize,
    buffers: Mutex<Vec<&'static mut [u8]>>,
}

impl Pool {
    const fn new(buffer_bytes: usize) -> Self {
        Self { buffer_bytes, buffers: Mutex::new(Vec::new()) }
    }

    fn with_pooled<T>(&self, length: usize, use_buffer: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
        let mut buffers = self.buffers();
        if buffers.is_empty() {
            buffers.extend(huge_page()?.chunks_mut(self.buffer_bytes));
        }
        let buffer = buffers.pop().expect("a huge page has at least one piece");
        drop(buffers);
        let done = use_buffer(&mut buffer[..length]);
        self.buffers().push(buffer);
        done
    }

    fn buffers(&self) -> MutexGuard<'_, Vec<&'static mut [u8]>> {
        self.buffers.lock()
    }
}

/// Calls a closure with a pooled buffer whose contents are unspecified.
pub fn with_pooled<T>(length: usize, use_buffer: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    POOLS
        .iter()
        .find(|pool| length <= pool.buffer_bytes)
        .expect("larger writes are split")
        .with_pooled(length, use_buffer)
}

/// Like [`with_pooled`], with a temporary buffer of small pages.
pub fn with_temporary<T>(length: usize, use_buffer: impl FnOnce(&mut [u8]) -> T) -> T {
    let mut memory = vec![0; length + ALIGNMENT as usize];
    let begin = memory.as_ptr().align_offset(ALIGNMENT as usize);
    use_buffer(&mut memory[begin..begin + length])
}

fn huge_page() -> io::Result<&'static mut [u8]> {
    let (memory, begin) = map_huge_pages(1, 0)?;
    Ok(&mut Box::leak(Box::new(memory))[begin..begin + HUGE_PAGE_BYTES])
}

/// Maps huge pages that are followed by `tail_bytes` in small pages. Returns the mapping and the offset of the first page in it.
pub fn map_huge_pages(pages: usize, tail_bytes: usize) -> io::Result<(MmapMut, usize)> {
    // Map one extra huge page, so that the start can be aligned. Untouched memory costs nothing.
    let memory = MmapMut::map_anon((pages + 1) * HUGE_PAGE_BYTES + tail_bytes)?;
    let begin = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    cairn_platform::memory::prefer_huge_pages(&memory, begin, pages * HUGE_PAGE_BYTES);
    Ok((memory, begin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_aligned_and_within_one_huge_page() {
        for length in [0, 4096, HUGE_PAGE_BYTES / 4, HUGE_PAGE_BYTES / 4 + 1, HUGE_PAGE_BYTES] {
            let (begin, lent) = with_pooled(length, |memory| Ok((memory.as_ptr().addr(), memory.len()))).unwrap();
            assert_eq!((begin % ALIGNMENT as usize, lent), (0, length));
            assert!(begin % HUGE_PAGE_BYTES + length <= HUGE_PAGE_BYTES);
        }
    }

    #[test]
    fn buffers_are_exclusive_and_returned_on_error() {
        fn borrow(pool: &Pool, more: u8) -> io::Result<()> {
            pool.with_pooled(4096, |memory| {
                memory.fill(more);
                let done = if more == 0 { Err(io::ErrorKind::StorageFull.into()) } else { borrow(pool, more - 1) };
                assert!(memory.iter().all(|byte| *byte == more));
                done
            })
        }
        let pool = Pool::new(HUGE_PAGE_BYTES / 4);
        for _ in 0..3 {
            borrow(&pool, 5).unwrap_err();
            assert_eq!(pool.buffers().len(), 8, "six buffers need two pages");
        }
    }
}
