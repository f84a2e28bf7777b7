//! The sparse contents of a simulated file.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::ranges::Ranges;

pub(super) const PAGE_BYTES: u64 = 4096;

#[derive(Debug, Clone)]
pub(super) enum Change {
    Write { offset: u64, bytes: Bytes },
    Allocate { length: u64 },
    Truncate { length: u64 },
    Punch { offset: u64, length: u64 },
}

/// Pages are immutable, so cloning is cheap.
#[derive(Debug, Clone, Default)]
pub(super) struct Content {
    pub length: u64,
    pages: BTreeMap<u64, Bytes>,
    /// Pages that use space, whether written or preallocated.
    pub allocated: Ranges,
}

impl Content {
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Write { offset, bytes } => self.write(*offset, bytes),
            Change::Allocate { length } => {
                self.length = self.length.max(*length);
                self.allocated.insert(0..length.div_ceil(PAGE_BYTES));
            }
            Change::Truncate { length } => {
                if *length < self.length {
                    self.clear(*length..self.length.next_multiple_of(PAGE_BYTES));
                }
                self.length = *length;
            }
            Change::Punch { offset, length } => {
                let end = offset.saturating_add(*length).min(self.length.next_multiple_of(PAGE_BYTES));
                if *offset < end {
                    self.clear(*offset..end);
                }
            }
        }
    }

    /// Unwritten ranges read as zeros. The caller checks the length.
    pub fn read(&self, buffer: &mut [u8], offset: u64) {
        buffer.fill(0);
        let end = offset + buffer.len() as u64;
        for (number, page) in self.pages.range(offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)) {
            let page_at = number * PAGE_BYTES;
            let (start, stop) = (page_at.max(offset), (page_at + PAGE_BYTES).min(end));
            let source = &page[(start - page_at) as usize..(stop - page_at) as usize];
            buffer[(start - offset) as usize..(stop - offset) as usize].copy_from_slice(source);
        }
    }

    /// The number of additional pages that a change would allocate.
    pub fn pages_needed(&self, change: &Change) -> u64 {
        match change {
            Change::Write { offset, bytes } => self.allocated.missing(pages(*offset..offset + bytes.len() as u64)),
            Change::Allocate { length } => self.allocated.missing(0..length.div_ceil(PAGE_BYTES)),
            Change::Truncate { .. } | Change::Punch { .. } => 0,
        }
    }

    pub fn next_data(&self, offset: u64) -> Option<u64> {
        let (number, _) = self.pages.range(offset / PAGE_BYTES..).next()?;
        let data = (number * PAGE_BYTES).max(offset);
        (data < self.length).then_some(data)
    }

    /// Replaces a range of pages with those of `other`.
    pub fn copy_pages(&mut self, other: &Self, numbers: Range<u64>) {
        for number in numbers {
            match other.pages.get(&number) {
                Some(page) => self.pages.insert(number, page.clone()),
                None => self.pages.remove(&number),
            };
        }
    }

    /// The offsets of the pages that are not all zeros.
    pub fn written_pages(&self) -> Vec<u64> {
        let written = self.pages.iter().filter(|(_, page)| page.iter().any(|&byte| byte != 0));
        written.map(|(number, _)| number * PAGE_BYTES).collect()
    }

    pub fn flip_bit(&mut self, offset: u64, bit: u8) {
        let mut byte = [0];
        self.read(&mut byte, offset);
        byte[0] ^= 1 << (bit % 8);
        self.write(offset, &Bytes::copy_from_slice(&byte));
    }

    fn write(&mut self, offset: u64, bytes: &Bytes) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len() as u64;
        self.length = self.length.max(end);
        for number in pages(offset..end) {
            let page_at = number * PAGE_BYTES;
            let (start, stop) = (page_at.max(offset), (page_at + PAGE_BYTES).min(end));
            self.write_in_page(start, bytes.slice((start - offset) as usize..(stop - offset) as usize));
        }
        self.allocated.insert(pages(offset..end));
    }

    /// A whole page is not copied, so the visible and the durable contents share it.
    fn write_in_page(&mut self, offset: u64, mut bytes: Bytes) {
        if bytes.len() < PAGE_BYTES as usize {
            let (mut page, start) = (vec![0; PAGE_BYTES as usize], offset % PAGE_BYTES);
            self.read(&mut page, offset - start);
            page[start as usize..][..bytes.len()].copy_from_slice(&bytes);
            bytes = page.into();
        }
        self.pages.insert(offset / PAGE_BYTES, bytes);
    }

    /// Zeroes a range and frees the pages that it covers completely.
    fn clear(&mut self, range: Range<u64>) {
        let whole = range.start.div_ceil(PAGE_BYTES)..range.end / PAGE_BYTES;
        for number in pages(range.clone()).filter(|number| !whole.contains(number)) {
            if self.pages.contains_key(&number) {
                let page_at = number * PAGE_BYTES;
                let (start, stop) = (page_at.max(range.start), (page_at + PAGE_BYTES).min(range.end));
                self.write_in_page(start, vec![0; (stop - start) as usize].into());
            }
        }
        if whole.start < whole.end {
            let gone: Vec<u64> = self.pages.range(whole.clone()).map(|(&number, _)| number).collect();
            for number in gone {
                self.pages.remove(&number);
            }
            self.allocated.remove(whole);
        }
    }
}

pub(super) fn pages(range: Range<u64>) -> Range<u64> {
    if range.is_empty() { 0..0 } else { range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES) }
}
