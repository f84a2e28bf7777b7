//! The in-memory chunk index: a B-tree of compressed leaves, which uses under 32 bytes per chunk. It is the default and is
//! also used in simulation.

use std::collections::BTreeMap;
use std::fmt;

use cairn_core::lock::RwLock;
use cairn_core::{ChunkName, SessionId, StripeId, WriteId};
use cairn_journal::RecordLocation;

use super::leaf::{Entry, Leaf};
use super::{ChunkIndex, IndexError};

/// Leaves are kept small, because storing a new chunk usually decodes a whole leaf twice: for the lookup and for the insertion.
const LEAF_ENTRIES_MAX: usize = 24;

/// A leaf with fewer entries is merged with its predecessor, because each leaf has about 120 bytes of overhead.
const LEAF_ENTRIES_MIN: usize = 11;

const LOWEST_WRITE: WriteId = WriteId { session: SessionId(0), counter: 0 };
const LOWEST_NAME: ChunkName = ChunkName { stripe: StripeId(LOWEST_WRITE), position: 0, write: LOWEST_WRITE };

#[derive(Default)]
pub struct MemoryIndex {
    tree: RwLock<Tree>,
}

struct Tree {
    /// A leaf holds the names from its key up to the next key. The first key is always [`LOWEST_NAME`].
    leaves: BTreeMap<ChunkName, Leaf>,
    count: u64,
}

impl Default for Tree {
    fn default() -> Self {
        Self { leaves: [(LOWEST_NAME, Leaf::new(&LOWEST_NAME, &[]))].into(), count: 0 }
    }
}

impl Tree {
    fn leaf_of(&self, name: &ChunkName) -> (&ChunkName, &Leaf) {
        self.leaves.range(..=name).next_back().expect("the first leaf starts at the lowest name")
    }

    fn set(&mut self, name: &ChunkName, location: Option<RecordLocation>) -> Option<RecordLocation> {
        let (&key, leaf) =
            self.leaves.range_mut(..=name).next_back().expect("the first leaf starts at the lowest name");
        let old = leaf.set(&key, name, location);
        self.count = self.count + u64::from(location.is_some()) - u64::from(old.is_some());
        let is_too_small = location.is_none() && leaf.count() < LEAF_ENTRIES_MIN;
        if is_too_small || leaf.count() > LEAF_ENTRIES_MAX {
            let entries: Vec<Entry> = leaf.entries(&key).collect();
            match self.leaves.range(..key).next_back().filter(|_| is_too_small) {
                Some((&previous, leaf)) => {
                    let merged: Vec<Entry> = leaf.entries(&previous).chain(entries).collect();
                    self.leaves.remove(&key);
                    self.store(previous, &merged);
                }
                None => self.store(key, &entries),
            }
        }
        old
    }

    /// Replaces a leaf, and splits it if it is too large.
    fn store(&mut self, key: ChunkName, entries: &[Entry]) {
        if entries.len() <= LEAF_ENTRIES_MAX {
            self.leaves.insert(key, Leaf::new(&key, entries));
        } else {
            let (low, high) = entries.split_at(entries.len() / 2);
            self.store(key, low);
            self.store(high[0].0, high);
        }
    }
}

impl fmt::Debug for MemoryIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryIndex({} chunks)", self.tree.read().count)
    }
}

impl ChunkIndex for MemoryIndex {
    fn get(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        let tree = self.tree.read();
        let (key, leaf) = tree.leaf_of(name);
        Ok(leaf.get(key, name))
    }

    fn insert(&self, name: &ChunkName, at: RecordLocation) -> Result<Option<RecordLocation>, IndexError> {
        Ok(self.tree.write().set(name, Some(at)))
    }

    fn remove(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        Ok(self.tree.write().set(name, None))
    }

    fn page(&self, after: Option<&ChunkName>, limit: usize) -> Result<Vec<Entry>, IndexError> {
        let tree = self.tree.read();
        let (first, _) = tree.leaf_of(after.unwrap_or(&LOWEST_NAME));
        let entries = tree.leaves.range(first..).flat_map(|(key, leaf)| leaf.entries(key));
        Ok(entries.skip_while(|(name, _)| Some(name) <= after).take(limit).collect())
    }

    fn count(&self) -> Result<u64, IndexError> {
        Ok(self.tree.read().count)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// A leaf's share of a half-full B-tree node, plus the allocator's header and rounding.
    const LEAF_OVERHEAD_BYTES: usize = 140;

    #[test]
    fn extreme_values_survive_splits_and_merges() {
        let mut random = StdRng::seed_from_u64(1);
        let mut value = || [0, 1, 127, 128, 1 << 63, u64::MAX, random.random()][random.random_range(0..7)];
        let mut entries: Vec<Entry> = Vec::new();
        for _ in 0..3000 {
            let [stripe, other] = [(); 2].map(|()| WriteId { session: SessionId(value()), counter: value() });
            let write = if value() < 128 { stripe } else { other };
            let location = RecordLocation { segment: value() as u32, offset: value(), length: value() };
            entries.push((ChunkName { stripe: StripeId(stripe), position: value() as u8, write }, location));
        }
        let (index, mut model) = (MemoryIndex::default(), BTreeMap::new());
        for insert_chance in [0.9, 0.1, 0.6, 0.0] {
            entries.shuffle(&mut random);
            for (name, location) in &entries {
                assert_eq!(index.get(name).unwrap(), model.get(name).copied());
                if random.random_bool(insert_chance) {
                    assert_eq!(index.insert(name, *location).unwrap(), model.insert(*name, *location));
                } else {
                    assert_eq!(index.remove(name).unwrap(), model.remove(name));
                }
                let following = model.iter().map(|(name, at)| (*name, *at));
                if random.random_bool(0.05) {
                    let expected: Vec<Entry> = following.filter(|(other, _)| other > name).take(40).collect();
                    assert_eq!(index.page(Some(name), 40).unwrap(), expected);
                }
            }
            assert_eq!(index.page(None, usize::MAX).unwrap(), model.clone().into_iter().collect::<Vec<_>>());
            assert_eq!(index.count().unwrap(), model.len() as u64);
        }
        assert_eq!(index.tree.read().leaves.len(), 1);
    }

    /// Measures a realistic worst case: a full drive, half of whose chunks were rebuilt in random order, as most are deleted.
    #[test]
    fn chunk_takes_at_most_32_bytes() {
        let mut random = StdRng::seed_from_u64(2);
        let (index, mut names) = (MemoryIndex::default(), Vec::new());
        let sessions: [u64; 8] = random.random();
        for counter in 0..40_000 {
            let mut write = |counter| WriteId { session: SessionId(sessions[random.random_range(0..8)]), counter };
            let (stripe, rebuilt) = (write(counter * 10), write(counter * 7919 % 10_000_000));
            let write = if random.random() { stripe } else { rebuilt };
            let name = ChunkName { stripe: StripeId(stripe), position: random.random_range(0..12), write };
            let (segment, block) = (random.random_range(0..75_000), random.random_range(0..65_536));
            let location = RecordLocation { segment, offset: block * 4096, length: random.random_range(0..2 << 20) };
            index.insert(&name, location).unwrap();
            names.push(name);
        }
        names.shuffle(&mut random);
        for remaining in [40_000, 20_000, 4000] {
            names.drain(remaining..).for_each(|name| assert!(index.remove(&name).unwrap().is_some()));
            let bytes: usize = index.tree.read().leaves.values().map(|leaf| leaf.bytes() + LEAF_OVERHEAD_BYTES).sum();
            println!("{remaining} chunks: {:.1} bytes each", bytes as f64 / remaining as f64);
            assert!(bytes <= 32 * remaining);
        }
    }
}
