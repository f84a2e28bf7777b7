//! A pool of large buffers for reads, request bodies and parity.
//!
//! Allocating a MiB costs as much as reading it from the page cache, because the memory must be zeroed or faulted in.
//! Sizes outside the pooled range come from the allocator and are not zeroed in advance: a request for zeroed memory
//! defeats the allocator's own reuse.

use core::fmt;
use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use crate::lock::{Mutex, MutexGuard};

const LENGTH_MIN: usize = 64 * 1024;

/// Larger buffers are rare and would fill the pool.
const LENGTH_MAX: usize = 16 * 1024 * 1024;

/// Size of the process-wide pool when idle.
const SHARED_BYTES: usize = 32 * 1024 * 1024;

/// Under load, the pool retains more: this multiple of the bytes in use, counting at most the idle size as in use. Uploads that
/// are hashed together return their buffers at once, and their clients' next uploads need them again soon.
const BUSY_FACTOR: usize = 4;

static SHARED: LazyLock<Arc<Buffers>> = LazyLock::new(|| Buffers::with_idle_capacity(SHARED_BYTES));

pub struct Buffers {
    free_list: Mutex<FreeList>,
}

struct FreeList {
    /// Capacities are [`size_class`] values. The most recently returned buffer is last.
    buffers: VecDeque<Vec<u8>>,
    bytes: usize,
    idle_bytes_max: usize,
    bytes_in_use: usize,
}

/// A buffer that returns to its pool when the last reference to its bytes is dropped.
pub struct Buffer {
    /// Initialized up to the largest length that any user has filled.
    memory: Vec<u8>,
    /// Number of bytes filled by the current user.
    length: usize,
    length_max: usize,
    pool: Option<Arc<Buffers>>,
}

/// Rounds a length up by at most a quarter. Buffers then have only a few distinct capacities, and are more often reusable.
fn size_class(length: usize) -> usize {
    length.next_multiple_of((length.next_power_of_two() / 8).max(1))
}

impl Buffers {
    pub fn shared() -> &'static Arc<Self> {
        &SHARED
    }

    /// Creates a pool that retains this many bytes when idle. It evicts the least recently used buffers.
    pub fn with_idle_capacity(idle_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            free_list: Mutex::new(FreeList { buffers: VecDeque::new(), bytes: 0, idle_bytes_max, bytes_in_use: 0 }),
        })
    }

    /// Returns an empty buffer for up to `length_max` bytes.
    pub fn take(self: &Arc<Self>, length_max: usize) -> Buffer {
        if !(LENGTH_MIN..=LENGTH_MAX).contains(&length_max) {
            return Buffer { memory: Vec::with_capacity(length_max), length: 0, length_max, pool: None };
        }
        let capacity = size_class(length_max);
        let pooled = self.free_list().take(capacity);
        let memory = pooled.unwrap_or_else(|| Vec::with_capacity(capacity));
        Buffer { memory, length: 0, length_max, pool: Some(self.clone()) }
    }

    /// Concatenates the parts. A single one is not copied.
    pub fn join(self: &Arc<Self>, mut parts: Vec<Bytes>) -> Bytes {
        if parts.len() <= 1 {
            return parts.pop().unwrap_or_default();
        }
        let mut joined = self.take(parts.iter().map(Bytes::len).sum());
        parts.iter().for_each(|part| joined.push(part));
        joined.into_bytes()
    }

    fn free_list(&self) -> MutexGuard<'_, FreeList> {
        self.free_list.lock()
    }
}

impl FreeList {
    fn take(&mut self, capacity: usize) -> Option<Vec<u8>> {
        self.bytes_in_use += capacity;
        let at = self.buffers.iter().rposition(|buffer| buffer.capacity() == capacity)?;
        self.bytes -= capacity;
        self.buffers.remove(at)
    }

    /// Adds a buffer to the pool and returns the evicted ones.
    fn put(&mut self, buffer: Vec<u8>) -> Vec<Vec<u8>> {
        self.bytes_in_use -= buffer.capacity();
        self.bytes += buffer.capacity();
        self.buffers.push_back(buffer);
        let mut over = Vec::new();
        let bytes_max = self.idle_bytes_max + BUSY_FACTOR * self.bytes_in_use.min(self.idle_bytes_max);
        while self.bytes > bytes_max
            && let Some(oldest) = self.buffers.pop_front()
        {
            self.bytes -= oldest.capacity();
            over.push(oldest);
        }
        over
    }
}

impl Buffer {
    pub fn push(&mut self, bytes: &[u8]) {
        assert!(bytes.len() <= self.length_max - self.length, "the buffer is large enough");
        let (over, behind) = bytes.split_at(bytes.len().min(self.memory.len() - self.length));
        self.memory[self.length..self.length + over.len()].copy_from_slice(over);
        self.memory.extend_from_slice(behind);
        self.length += bytes.len();
    }

    /// Returns the whole buffer, with unspecified contents. The caller must overwrite all of it.
    pub fn as_full_slice(&mut self) -> &mut [u8] {
        self.length = self.length_max;
        if self.memory.len() < self.length {
            self.memory.resize(self.length, 0);
        }
        &mut self.memory[..self.length]
    }

    pub fn into_bytes(mut self) -> Bytes {
        match self.pool {
            Some(_) => Bytes::from_owner(self),
            None => Bytes::from(std::mem::take(&mut self.memory)),
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.length]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            // Free evicted buffers after the lock is released.
            let _freed = pool.free_list().put(std::mem::take(&mut self.memory));
        }
    }
}

impl fmt::Debug for Buffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffers({} bytes pooled)", self.free_list().bytes)
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} bytes)", self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_BYTES: usize = 4 * 1024 * 1024;

    #[test]
    fn large_buffers_are_reused_and_pool_is_bounded() {
        let buffers = Buffers::with_idle_capacity(IDLE_BYTES);
        for length in [0, 1, LENGTH_MIN - 1, LENGTH_MAX + 1] {
            let mut buffer = buffers.take(length);
            buffer.as_full_slice().fill(7);
            assert_eq!(buffer.into_bytes(), vec![7; length]);
            assert_eq!(buffers.free_list().bytes, 0);
        }
        let mut first = buffers.take(100_000);
        first.as_full_slice().fill(1);
        let (memory, first) = (first.as_ref().as_ptr(), first.into_bytes());
        let part = first.slice(5..10);
        drop(first);
        assert_ne!(buffers.take(100_000).as_ref().as_ptr(), memory, "the buffer is still referenced");
        assert_eq!(part, [1; 5][..]);
        drop(part);
        assert_eq!(buffers.take(110_000).as_ref().as_ptr(), memory, "the same memory serves another length");
        let many: Vec<Buffer> = (0..10).map(|_| buffers.take(IDLE_BYTES / 4 + 1)).collect();
        drop(many);
        let free_list = buffers.free_list();
        assert!(free_list.bytes <= IDLE_BYTES && free_list.bytes > IDLE_BYTES / 2);
        assert_eq!(free_list.bytes, free_list.buffers.iter().map(Vec::capacity).sum::<usize>());
        assert!(
            free_list.buffers.iter().all(|buffer| buffer.capacity() > IDLE_BYTES / 4),
            "the most recently used buffers are retained"
        );
    }

    #[test]
    fn pool_grows_while_buffers_are_in_use() {
        let buffers = Buffers::with_idle_capacity(IDLE_BYTES);
        let mut out: Vec<Buffer> = (0..20).map(|_| buffers.take(IDLE_BYTES)).collect();
        out.truncate(2);
        assert_eq!(buffers.free_list().bytes, (1 + BUSY_FACTOR) * IDLE_BYTES);
        drop(out);
        assert_eq!(buffers.free_list().bytes, IDLE_BYTES);
    }

    #[test]
    fn reused_buffer_exposes_only_pushed_bytes() {
        let buffers = Buffers::with_idle_capacity(IDLE_BYTES);
        let bytes: Vec<u8> = (0..200_000u32).map(|at| (at / 7) as u8).collect();
        for (length, piece) in [(100_000, 30_000), (110_000, 777), (1000, 999), (105_000, 105_000), (200_000, 64_000)] {
            let mut buffer = buffers.take(length);
            let (now, later) = bytes[..length].split_at(length / 2);
            now.chunks(piece).for_each(|piece| buffer.push(piece));
            assert_eq!(buffer.as_ref(), now, "stale bytes are not exposed");
            later.chunks(piece).for_each(|piece| buffer.push(piece));
            assert_eq!(buffer.into_bytes(), bytes[..length]);
        }
    }

    #[test]
    fn size_class_wastes_at_most_a_quarter() {
        for length in (LENGTH_MIN..4 * 1024 * 1024).step_by(977).chain([LENGTH_MIN, 1 << 20, LENGTH_MAX]) {
            let class_bytes = size_class(length);
            assert!(class_bytes >= length && class_bytes <= length + length / 4, "{length} in {class_bytes}");
        }
        assert_eq!((size_class(1 << 20), size_class(LENGTH_MAX)), (1 << 20, LENGTH_MAX));
    }
}
