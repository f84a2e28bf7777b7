//! Compact queues that keep the data for the central directory until it is written. They grow by fixed blocks, so their memory
//! use is known and, unlike that of a `Vec`, never doubles at once.

use std::collections::VecDeque;

use bytes::{Buf as _, BufMut as _, BytesMut};

const BLOCK_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
struct Blocks(VecDeque<BytesMut>);

impl Blocks {
    /// The last block, with space for `bytes`.
    fn back(&mut self, bytes: usize) -> &mut BytesMut {
        if self.0.back().is_none_or(|block| block.len() + bytes > BLOCK_BYTES) {
            self.0.push_back(BytesMut::with_capacity(BLOCK_BYTES));
        }
        self.0.back_mut().expect("there is a block")
    }

    /// The first block that has unread bytes.
    fn front(&mut self) -> Option<&mut BytesMut> {
        if self.0.front()?.is_empty() {
            self.0.pop_front();
        }
        self.0.front_mut()
    }

    fn memory_bytes(&self) -> usize {
        self.0.len() * BLOCK_BYTES
    }
}

/// What the central directory needs for an entry and cannot derive from the object key.
#[derive(Debug, Clone, Copy)]
pub struct Record {
    pub key_crc: u32,
    pub crc: u32,
    pub modified: u32,
    pub size: u64,
}

#[derive(Debug, Default)]
pub struct RecordLog(Blocks);

impl RecordLog {
    pub fn push(&mut self, record: Record) {
        let block = self.0.back(size_of::<Record>());
        block.put_u32(record.key_crc);
        block.put_u32(record.crc);
        block.put_u32(record.modified);
        // LEB128
        let mut rest = record.size;
        while rest >= 0x80 {
            block.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        block.put_u8(rest as u8);
    }

    pub fn pop(&mut self) -> Option<Record> {
        let block = self.0.front()?;
        let mut record = Record { key_crc: block.get_u32(), crc: block.get_u32(), modified: block.get_u32(), size: 0 };
        for shift in (0..u64::BITS).step_by(7) {
            let byte = block.get_u8();
            record.size |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Some(record)
    }

    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

/// A queue of keys. Each is stored without the prefix that it shares with the previous key.
#[derive(Debug, Default)]
pub struct KeyLog {
    blocks: Blocks,
    last_pushed: String,
    last_popped: Vec<u8>,
}

impl KeyLog {
    pub fn push(&mut self, key: &str) {
        let shared = key.bytes().zip(self.last_pushed.bytes()).take_while(|(new, old)| new == old).count();
        let suffix = &key.as_bytes()[shared..];
        let block = self.blocks.back(4 + suffix.len());
        block.put_u16(shared as u16);
        block.put_u16(suffix.len() as u16);
        block.put_slice(suffix);
        key.clone_into(&mut self.last_pushed);
    }

    pub fn pop(&mut self) -> Option<&str> {
        let block = self.blocks.front()?;
        self.last_popped.truncate(block.get_u16().into());
        let length = block.get_u16();
        self.last_popped.extend_from_slice(&block.split_to(length.into()));
        Some(str::from_utf8(&self.last_popped).expect("these are the bytes of a string"))
    }

    pub fn memory_bytes(&self) -> usize {
        self.blocks.memory_bytes()
    }
}
