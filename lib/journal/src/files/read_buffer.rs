//! A pool of buffers in huge pages, into which the device reads.
//!
//! The kernel passes each page of a buffer to the device separately, so a virtual disk reads five times as fast into huge pages
//! as into small ones. Unlike write buffers, these are handed to readers, and the pool shrinks after the readers drop them.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use cairn_core::lock::Mutex;
use memmap2::MmapMut;

use super::aligned::{HUGE_PAGE_BYTES, map_huge_pages};

/// Each buffer has this many bytes of small pages after its huge pages, so that a record's header and alignment padding do not
/// need another huge page.
const TAIL_BYTES: usize = 64 * 1024;

/// The pool keeps this many free huge pages, plus one for each page that is in use.
const IDLE_PAGES_MAX: usize = 12;

/// Excess pages are kept for up to this long, in case they are needed again: faulting in a new page costs more than verifying and
/// sending the data in it.
const SHRINK_DELAY: Duration = Duration::from_secs(2);

static POOL: Mutex<Pool> =
    Mutex::new(Pool { free: VecDeque::new(), free_pages: 0, pages_in_use: 0, is_shrinking: false });

struct Pool {
    /// The most recently returned mapping is last.
    free: VecDeque<Mapping>,
    free_pages: usize,
    pages_in_use: usize,
    /// Whether a thread waits to shrink the pool.
    is_shrinking: bool,
}

struct Mapping {
    memory: MmapMut,
    begin: usize,
    pages: usize,
}

impl Pool {
    fn take(&mut self, pages: usize) -> Option<Mapping> {
        let at = self.free.iter().rposition(|mapping| mapping.pages == pages)?;
        self.free_pages -= pages;
        self.free.remove(at)
    }

    /// Returns a mapping to the pool. The result is true if the caller must start the thread that shrinks the pool.
    fn put(&mut self, mapping: Mapping) -> bool {
        self.pages_in_use -= mapping.pages;
        self.free_pages += mapping.pages;
        self.free.push_back(mapping);
        self.has_excess() && !std::mem::replace(&mut self.is_shrinking, true)
    }

    fn has_excess(&self) -> bool {
        self.free_pages > IDLE_PAGES_MAX + self.pages_in_use
    }

    /// Returns the evicted mappings, so that they are unmapped after the lock is released.
    fn evict_excess(&mut self) -> Vec<Mapping> {
        let mut evicted = Vec::new();
        while self.has_excess()
            && let Some(oldest) = self.free.pop_front()
        {
            self.free_pages -= oldest.pages;
            evicted.push(oldest);
        }
        evicted
    }
}

/// Aligned memory with unspecified contents, which returns to the pool when it is dropped.
pub struct ReadBuffer {
    mapping: Option<Mapping>,
    length: usize,
}

impl ReadBuffer {
    pub fn take(length: usize) -> io::Result<Self> {
        let pages = length.saturating_sub(TAIL_BYTES).div_ceil(HUGE_PAGE_BYTES).max(1);
        let pooled = POOL.lock().take(pages);
        let mapping = match pooled {
            Some(mapping) => mapping,
            None => {
                let _of_other_sizes = POOL.lock().evict_excess();
                map_huge_pages(pages, TAIL_BYTES).map(|(memory, begin)| Mapping { memory, begin, pages })?
            }
        };
        POOL.lock().pages_in_use += pages;
        Ok(Self { mapping: Some(mapping), length })
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        let Mapping { memory, begin, .. } = self.mapping.as_ref().expect("only `drop` takes the mapping");
        &memory[*begin..][..self.length]
    }
}

impl AsMut<[u8]> for ReadBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let Mapping { memory, begin, .. } = self.mapping.as_mut().expect("only `drop` takes the mapping");
        &mut memory[*begin..][..self.length]
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        let shrink_after = |delay| {
            std::thread::sleep(delay);
            POOL.lock().is_shrinking = false;
            let _evicted = POOL.lock().evict_excess();
        };
        if self.mapping.take().is_some_and(|mapping| POOL.lock().put(mapping))
            && std::thread::Builder::new().spawn(move || shrink_after(SHRINK_DELAY)).is_err()
        {
            shrink_after(Duration::ZERO);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_begins_at_a_huge_page_and_wastes_less_than_one() {
        for (length, pages) in [(1, 1), (HUGE_PAGE_BYTES + TAIL_BYTES, 1), (HUGE_PAGE_BYTES + TAIL_BYTES + 1, 2)] {
            let mut buffer = ReadBuffer::take(length).unwrap();
            buffer.as_mut().fill(1);
            assert_eq!((buffer.as_ref().as_ptr().addr() % HUGE_PAGE_BYTES, buffer.as_ref().len()), (0, length));
            assert_eq!(buffer.mapping.as_ref().unwrap().pages, pages);
        }
    }

    #[test]
    fn pool_shrinks_after_its_buffers_return() {
        let mut pool = Pool { free: VecDeque::new(), free_pages: 0, pages_in_use: 100, is_shrinking: false };
        let mut requests = 0;
        for _ in 0..50 {
            let (memory, begin) = map_huge_pages(2, 0).unwrap();
            requests += usize::from(pool.put(Mapping { memory, begin, pages: 2 }));
        }
        assert_eq!((requests, pool.evict_excess().len()), (1, 44));
        assert_eq!(pool.free_pages, IDLE_PAGES_MAX);
        assert!(pool.take(1).is_none() && pool.take(2).is_some());
    }
}
