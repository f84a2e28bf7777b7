//! Verified-block cache: makes repeated verification of hot blocks cheap.
//!
//! BLAKE3 dominates the cost of a large read. The second time a block is verified, the cache stores a fingerprint that
//! is several times faster to compute, and later reads are compared with it. Every read is still checked, and a
//! mismatch falls back to the checksum. A block that is read once incurs no extra hashing.
//!
//! The table has a fixed size and evicts by overwriting. An entry's two words may come from different writers; such a
//! torn entry matches nothing, because the fingerprint is mixed with the block's identity.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use twox_hash::XxHash3_64;

use crate::Entropy;
use crate::entropy::SystemEntropy;

/// The number of blocks in the cache. That covers 2 GiB of large objects, and takes 2 MiB of memory.
const ENTRIES: usize = 1 << 17;

/// Set associativity. With a direct-mapped table, a quarter of the blocks of a 640 MiB working set evicted each other.
const WAYS: usize = 8;

/// Marks a block that was verified only once and has no fingerprint yet.
const NO_FINGERPRINT: u64 = 0;

static TABLE: [Entry; ENTRIES] =
    [const { Entry { block: AtomicU64::new(0), tag: AtomicU64::new(NO_FINGERPRINT) } }; ENTRIES];

/// The key of the fingerprints, which is random in each process and as long as xxh3's default secret. It must be secret, because
/// clients choose the data and could otherwise construct collisions. Its value affects only speed, so simulations need not seed
/// it.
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
    tag: AtomicU64,
}

/// Identifies a block by its checksum and everything that the checksum is bound to.
#[derive(Debug, Clone, Copy)]
pub struct CachedBlock(u64);

impl CachedBlock {
    /// `binding` is a hash of the values shared by all blocks of the chunk.
    pub fn new(binding: u64, number: u32, checksum: &[u8]) -> Self {
        let mut bytes = [0; 8 + 4 + super::BLOCK_HASH_BYTES];
        bytes[..8].copy_from_slice(&binding.to_le_bytes());
        bytes[8..12].copy_from_slice(&number.to_le_bytes());
        bytes[12..].copy_from_slice(checksum);
        Self(fingerprint(&bytes))
    }

    /// Returns the block's entry, else a free entry of its set, else a victim.
    fn entry(self) -> &'static Entry {
        let set = &TABLE.as_chunks::<WAYS>().0[self.0 as usize % (ENTRIES / WAYS)];
        let of = |block: u64| set.iter().find(|entry| entry.block.load(Relaxed) == block);
        // The victim depends on the set's contents, so that two alternating blocks do not evict each other forever.
        let victim_hash =
            || set.iter().fold(self.0, |victim_hash, entry| victim_hash.rotate_left(7) ^ entry.block.load(Relaxed));
        of(self.0).or_else(|| of(0)).unwrap_or_else(|| &set[(victim_hash() >> 60) as usize % WAYS])
    }

    fn tag(self, bytes: &[u8]) -> u64 {
        (fingerprint(bytes) ^ self.0).max(NO_FINGERPRINT + 1)
    }

    /// Checks `bytes` against the cache, and calls `verify` only on a miss.
    pub fn check(self, bytes: &[u8], verify: impl FnOnce() -> bool) -> bool {
        if self.is_cached(bytes) {
            return true;
        }
        let intact = verify();
        if intact {
            self.record(bytes);
        }
        intact
    }

    fn is_cached(self, bytes: &[u8]) -> bool {
        let entry = self.entry();
        let tag = entry.tag.load(Relaxed);
        entry.block.load(Relaxed) == self.0 && tag != NO_FINGERPRINT && tag == self.tag(bytes)
    }

    fn record(self, bytes: &[u8]) {
        let entry = self.entry();
        if entry.block.swap(self.0, Relaxed) == self.0 {
            entry.tag.store(self.tag(bytes), Relaxed);
        } else {
            entry.tag.store(NO_FINGERPRINT, Relaxed);
        }
    }
}

/// Checks the BLAKE3 hash of data that is not stored in a chunk, using the cache.
pub fn has_hash(bytes: &[u8], hash: &[u8; 32]) -> bool {
    let block = CachedBlock::new(0, 0, &hash[..super::BLOCK_HASH_BYTES]);
    block.check(bytes, || blake3::hash(bytes).as_bytes() == hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_check_accepts_only_matching_bytes() {
        let hash = *blake3::hash(b"alone").as_bytes();
        for _ in 0..4 {
            assert!(has_hash(b"alone", &hash));
            assert!(!has_hash(b"along", &hash));
        }
    }

    #[test]
    fn default_secret_collisions_are_rejected() {
        // With a known secret, an attacker can zero one factor of a product and choose the other freely.
        let build = |other: u8| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&0xbe4b_a423_396c_feb8_u64.to_le_bytes());
            bytes[8..16].fill(other);
            bytes
        };
        assert_eq!(
            XxHash3_64::oneshot(&build(1)),
            XxHash3_64::oneshot(&build(2)),
            "the inputs collide under the default secret"
        );
        let hash = *blake3::hash(&build(1)).as_bytes();
        for reading in 0..4 {
            assert!(has_hash(&build(1), &hash));
            assert!(!has_hash(&build(2), &hash), "reading {reading}");
        }
    }

    #[test]
    fn evictions_are_rare_at_quarter_load() {
        let blocks = || (0..ENTRIES as u32 / 4).map(|number| CachedBlock::new(9, number, &[9; 16]));
        blocks().chain(blocks()).for_each(|block| block.record(b"bytes"));
        let forgotten = blocks().filter(|block| !block.is_cached(b"bytes")).count();
        assert!(forgotten < blocks().count() / 100, "{forgotten}");
    }

    #[test]
    fn block_is_cached_from_third_read() {
        let block = CachedBlock::new(1, 2, &[3; 16]);
        for reading in 1..5 {
            assert_eq!(block.is_cached(b"bytes"), reading > 2, "reading {reading}");
            assert!(!block.is_cached(b"bytez"));
            block.record(b"bytes");
        }
        for other in
            [CachedBlock::new(2, 2, &[3; 16]), CachedBlock::new(1, 3, &[3; 16]), CachedBlock::new(1, 2, &[4; 16])]
        {
            assert!(!other.is_cached(b"bytes"), "the same bytes in a different block");
        }
    }
}
