//! Memory for long reads and bodies, used again and again.
//!
//! A fresh MiB costs as much as reading it from the page cache: it has to be cleared, or its pages have to be found. Short
//! ones take what the allocator gives them. So do long ones where nothing is kept, and nobody clears them: cleared memory is
//! fresh memory to an allocator, whatever it has at hand.

use core::fmt;
use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// Shorter buffers are not worth the trouble.
const LENGTH_MIN: usize = 64 * 1024;

/// Longer ones are seldom, and would fill the memory that is kept.
const LENGTH_MAX: usize = 16 * 1024 * 1024;

/// How much one process keeps at rest: what some long requests take at once.
const SHARED_BYTES: usize = 32 * 1024 * 1024;

/// While buffers are out, so many times as much is kept besides, up to so many times what is kept at rest. Uploads that are hashed in
/// step end together, and their clients are back a moment later.
const BUSY_TIMES: usize = 4;

static SHARED: LazyLock<Arc<Buffers>> = LazyLock::new(|| Buffers::keeping(SHARED_BYTES));

/// Buffers that are kept for whoever needs one next.
pub struct Buffers {
    kept: Mutex<Kept>,
}

struct Kept {
    /// Whose capacities are those that [`whole`] makes. The last to come back is at the end.
    buffers: VecDeque<Vec<u8>>,
    bytes: usize,
    bytes_at_rest: usize,
    /// Of the buffers that are to come back.
    bytes_out: usize,
}

/// Memory for one read or one body. Goes back when the last reference to its bytes is gone.
pub struct Buffer {
    /// With something in it as far as it was ever filled, by whomever.
    memory: Vec<u8>,
    /// How much of it is filled.
    length: usize,
    length_max: usize,
    home: Option<Arc<Buffers>>,
}

/// The capacity of the buffer that serves a length: with a quarter more at most, so that few lengths serve all.
fn whole(length: usize) -> usize {
    length.next_multiple_of((length.next_power_of_two() / 8).max(1))
}

impl Buffers {
    /// Those of this process. Reads, bodies and parity share them, so that what is kept follows what is done.
    pub fn shared() -> &'static Arc<Self> {
        &SHARED
    }

    /// Keeps so many bytes while nobody needs them. Where a buffer that comes back finds no room, those are given up that nobody has
    /// needed for longest.
    pub fn keeping(bytes_at_rest: usize) -> Arc<Self> {
        Arc::new(Self { kept: Mutex::new(Kept { buffers: VecDeque::new(), bytes: 0, bytes_at_rest, bytes_out: 0 }) })
    }

    /// Room for so many bytes.
    pub fn take(self: &Arc<Self>, length_max: usize) -> Buffer {
        if !(LENGTH_MIN..=LENGTH_MAX).contains(&length_max) {
            return Buffer { memory: Vec::with_capacity(length_max), length: 0, length_max, home: None };
        }
        let whole = whole(length_max);
        let kept = self.kept().take(whole);
        let memory = kept.unwrap_or_else(|| Vec::with_capacity(whole));
        Buffer { memory, length: 0, length_max, home: Some(self.clone()) }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    fn take(&mut self, capacity: usize) -> Option<Vec<u8>> {
        self.bytes_out += capacity;
        let at = self.buffers.iter().rposition(|buffer| buffer.capacity() == capacity)?;
        self.bytes -= capacity;
        self.buffers.remove(at)
    }

    /// Gives back what there is no room for any more.
    fn put(&mut self, buffer: Vec<u8>) -> Vec<Vec<u8>> {
        self.bytes_out -= buffer.capacity();
        self.bytes += buffer.capacity();
        self.buffers.push_back(buffer);
        let mut over = Vec::new();
        let bytes_max = self.bytes_at_rest + BUSY_TIMES * self.bytes_out.min(self.bytes_at_rest);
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
    /// The next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        assert!(bytes.len() <= self.length_max - self.length, "there is room for what was said");
        let (over, behind) = bytes.split_at(bytes.len().min(self.memory.len() - self.length));
        self.memory[self.length..self.length + over.len()].copy_from_slice(over);
        self.memory.extend_from_slice(behind);
        self.length += bytes.len();
    }

    /// All of the room, of which nobody knows what is in it: whoever asks for it fills it.
    pub fn room(&mut self) -> &mut [u8] {
        self.length = self.length_max;
        if self.memory.len() < self.length {
            self.memory.resize(self.length, 0);
        }
        &mut self.memory[..self.length]
    }

    /// What was filled.
    pub fn into_bytes(mut self) -> Bytes {
        match self.home {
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
        if let Some(home) = self.home.take() {
            // What finds no room is freed behind the lock.
            let _freed = home.kept().put(std::mem::take(&mut self.memory));
        }
    }
}

impl fmt::Debug for Buffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffers({} bytes kept)", self.kept().bytes)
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

    const KEPT: usize = 4 * 1024 * 1024;

    #[test]
    fn long_buffers_come_back_and_what_is_kept_is_bounded() {
        let buffers = Buffers::keeping(KEPT);
        for length in [0, 1, LENGTH_MIN - 1, LENGTH_MAX + 1] {
            let mut buffer = buffers.take(length);
            buffer.room().fill(7);
            assert_eq!(buffer.into_bytes(), vec![7; length]);
            assert_eq!(buffers.kept().bytes, 0);
        }
        let mut first = buffers.take(100_000);
        first.room().fill(1);
        let (memory, first) = (first.as_ref().as_ptr(), first.into_bytes());
        let part = first.slice(5..10);
        drop(first);
        assert_ne!(buffers.take(100_000).as_ref().as_ptr(), memory, "somebody still reads in it");
        assert_eq!(part, [1; 5][..]);
        drop(part);
        assert_eq!(buffers.take(110_000).as_ref().as_ptr(), memory, "the same memory serves another length");
        let many: Vec<Buffer> = (0..10).map(|_| buffers.take(KEPT / 4 + 1)).collect();
        drop(many);
        let kept = buffers.kept();
        assert!(kept.bytes <= KEPT && kept.bytes > KEPT / 2);
        assert_eq!(kept.bytes, kept.buffers.iter().map(Vec::capacity).sum::<usize>());
        assert!(kept.buffers.iter().all(|buffer| buffer.capacity() > KEPT / 4), "what was used last stays");
    }

    #[test]
    fn more_is_kept_while_some_are_out_and_goes_with_the_last() {
        let buffers = Buffers::keeping(KEPT);
        let mut out: Vec<Buffer> = (0..20).map(|_| buffers.take(KEPT)).collect();
        out.truncate(2);
        assert_eq!(buffers.kept().bytes, (1 + BUSY_TIMES) * KEPT);
        drop(out);
        assert_eq!(buffers.kept().bytes, KEPT);
    }

    #[test]
    fn a_buffer_is_filled_piece_by_piece_whatever_was_in_it() {
        let buffers = Buffers::keeping(KEPT);
        let bytes: Vec<u8> = (0..200_000u32).map(|at| (at / 7) as u8).collect();
        for (length, piece) in [(100_000, 30_000), (110_000, 777), (1000, 999), (105_000, 105_000), (200_000, 64_000)] {
            let mut buffer = buffers.take(length);
            let (now, later) = bytes[..length].split_at(length / 2);
            now.chunks(piece).for_each(|piece| buffer.push(piece));
            assert_eq!(buffer.as_ref(), now, "what is not filled is not shown");
            later.chunks(piece).for_each(|piece| buffer.push(piece));
            assert_eq!(buffer.into_bytes(), bytes[..length]);
        }
    }

    #[test]
    fn a_buffer_is_little_longer_than_what_it_serves() {
        for length in (LENGTH_MIN..4 * 1024 * 1024).step_by(977).chain([LENGTH_MIN, 1 << 20, LENGTH_MAX]) {
            let whole = whole(length);
            assert!(whole >= length && whole <= length + length / 4, "{length} in {whole}");
        }
        assert_eq!((whole(1 << 20), whole(LENGTH_MAX)), (1 << 20, LENGTH_MAX));
    }
}
