//! Seeds for randomized tests. Each test prints its seed so that a failure can be replayed.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// The seed of a run: `CAIRN_SEED`, or a fresh one.
#[derive(Debug, Clone, Copy)]
pub struct Seed(pub u64);

impl Seed {
    /// Reads `CAIRN_SEED` or picks a random seed, and prints it.
    pub fn take(test: &str) -> Self {
        let seed = match std::env::var("CAIRN_SEED") {
            Ok(text) => text.parse().expect("CAIRN_SEED is a number"),
            Err(_) => cairn_core::Entropy::next_u64(&cairn_core::entropy::SystemEntropy) >> 16,
        };
        eprintln!("{test}: seed {seed}; replay with CAIRN_SEED={seed}");
        Self(seed)
    }

    pub fn generator(self) -> StdRng {
        StdRng::seed_from_u64(self.0)
    }
}

/// Returns random bytes. This is not generic, so that it is compiled in this optimized crate and not in each test program.
pub fn bytes(generator: &mut StdRng, length: usize) -> bytes::Bytes {
    let mut bytes = vec![0; length];
    generator.fill_bytes(&mut bytes);
    bytes.into()
}
