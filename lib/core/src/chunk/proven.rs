//! Blocks that were proven before, recognised at a glance.
//!
//! What is read often would be hashed often, and a checksum that proves costs more than all else of a long read. So a block
//! that is proven a second time leaves a fingerprint of its bytes, which is computed several times as fast. From then on
//! the bytes that were read are compared with that: each read is still checked, and a block that does not match is
//! judged by its checksum as ever. A block that is read once costs nothing more.
//!
//! The table is small and forgets by overwriting. Its entries are two words that may come from two writers; such a pair
//! recognises nothing, because a print is mixed with the name that it belongs to. See
//! `docs/adr/0049-bytes-are-hashed-where-they-are.md`.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use twox_hash::XxHash3_64;

use crate::Entropy;
use crate::entropy::SystemEntropy;

/// How many blocks are remembered: 2 GiB of large objects, for 2 MiB.
const ENTRIES: usize = 1 << 17;

/// In how many places a block may stand. With one, a quarter of the blocks of 640 MiB kept pushing each other out.
const PLACES: usize = 8;

/// No print yet: the block was proven once.
const ONCE: u64 = 0;

static ENTRIES_OF_ALL: [Entry; ENTRIES] =
    [const { Entry { block: AtomicU64::new(0), print: AtomicU64::new(ONCE) } }; ENTRIES];

/// What this process makes fingerprints with. Clients choose what is stored, and whoever knows this finds other bytes with the same one.
/// Nothing but speed depends on it, so a simulation need not draw it from its seed. As long as the one that xxh3 has by itself.
static SECRET: LazyLock<[u8; 192]> = LazyLock::new(|| {
    let mut secret = [0; 192];
    SystemEntropy.fill(&mut secret);
    secret
});

fn fingerprint(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_secret(SECRET.as_slice(), bytes).expect("the secret is long enough")
}

#[derive(Debug)]
struct Entry {
    block: AtomicU64,
    print: AtomicU64,
}

/// One block: everything that its checksum binds it to, and the checksum.
#[derive(Debug, Clone, Copy)]
pub struct Proven(u64);

impl Proven {
    /// `bound` stands for what all blocks of the chunk are bound to.
    pub fn new(bound: u64, number: u32, checksum: &[u8]) -> Self {
        let mut bytes = [0; 8 + 4 + super::BLOCK_HASH_BYTES];
        bytes[..8].copy_from_slice(&bound.to_le_bytes());
        bytes[8..12].copy_from_slice(&number.to_le_bytes());
        bytes[12..].copy_from_slice(checksum);
        Self(fingerprint(&bytes))
    }

    /// The one of its places that it has, or one that nobody has, or one that somebody loses.
    fn entry(self) -> &'static Entry {
        let places = &ENTRIES_OF_ALL.as_chunks::<PLACES>().0[self.0 as usize % (ENTRIES / PLACES)];
        let of = |block: u64| places.iter().find(|entry| entry.block.load(Relaxed) == block);
        // By who is there, so that two who come by turns do not take the same place from each other for ever.
        let lot = || places.iter().fold(self.0, |lot, entry| lot.rotate_left(7) ^ entry.block.load(Relaxed));
        of(self.0).or_else(|| of(0)).unwrap_or_else(|| &places[(lot() >> 60) as usize % PLACES])
    }

    fn print(self, bytes: &[u8]) -> u64 {
        (fingerprint(bytes) ^ self.0).max(ONCE + 1)
    }

    /// Whether these bytes are this block. `prove` is asked only where they are not recognised.
    pub fn holds(self, bytes: &[u8], prove: impl FnOnce() -> bool) -> bool {
        if self.recognises(bytes) {
            return true;
        }
        let sound = prove();
        if sound {
            self.remember(bytes);
        }
        sound
    }

    /// Whether these are the bytes that were proven to be this block.
    fn recognises(self, bytes: &[u8]) -> bool {
        let entry = self.entry();
        let print = entry.print.load(Relaxed);
        entry.block.load(Relaxed) == self.0 && print != ONCE && print == self.print(bytes)
    }

    /// Notes that these bytes were proven to be this block just now.
    fn remember(self, bytes: &[u8]) {
        let entry = self.entry();
        if entry.block.swap(self.0, Relaxed) == self.0 {
            entry.print.store(self.print(bytes), Relaxed);
        } else {
            entry.print.store(ONCE, Relaxed);
        }
    }
}

/// Whether bytes that are in no chunk have this blake3, for those who read them again and again.
pub fn has_hash(bytes: &[u8], hash: &[u8; 32]) -> bool {
    let alone = Proven::new(0, 0, &hash[..super::BLOCK_HASH_BYTES]);
    alone.holds(bytes, || blake3::hash(bytes).as_bytes() == hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_have_their_hash_and_no_other_however_often_they_are_read() {
        let hash = *blake3::hash(b"alone").as_bytes();
        for _ in 0..4 {
            assert!(has_hash(b"alone", &hash));
            assert!(!has_hash(b"along", &hash));
        }
    }

    #[test]
    fn bytes_that_were_made_to_look_alike_are_told_apart() {
        // Whoever knows the secret makes one factor of a product zero, and may choose the other.
        let made = |other: u8| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&0xbe4b_a423_396c_feb8_u64.to_le_bytes());
            bytes[8..16].fill(other);
            bytes
        };
        assert_eq!(
            XxHash3_64::oneshot(&made(1)),
            XxHash3_64::oneshot(&made(2)),
            "with the secret that everybody knows"
        );
        let hash = *blake3::hash(&made(1)).as_bytes();
        for reading in 0..4 {
            assert!(has_hash(&made(1), &hash));
            assert!(!has_hash(&made(2), &hash), "reading {reading}");
        }
    }

    #[test]
    fn blocks_that_fill_a_quarter_of_the_table_leave_each_other_alone() {
        let blocks = || (0..ENTRIES as u32 / 4).map(|number| Proven::new(9, number, &[9; 16]));
        blocks().chain(blocks()).for_each(|block| block.remember(b"bytes"));
        let forgotten = blocks().filter(|block| !block.recognises(b"bytes")).count();
        assert!(forgotten < blocks().count() / 100, "{forgotten}");
    }

    #[test]
    fn a_block_is_recognised_from_its_third_reading_on_and_never_by_other_bytes() {
        let block = Proven::new(1, 2, &[3; 16]);
        for reading in 1..5 {
            assert_eq!(block.recognises(b"bytes"), reading > 2, "reading {reading}");
            assert!(!block.recognises(b"bytez"));
            block.remember(b"bytes");
        }
        for other in [Proven::new(2, 2, &[3; 16]), Proven::new(1, 3, &[3; 16]), Proven::new(1, 2, &[4; 16])] {
            assert!(!other.recognises(b"bytes"), "the same bytes at another place");
        }
    }
}
