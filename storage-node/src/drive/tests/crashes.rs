//! Model-based tests with power failures at arbitrary points.

use std::collections::BTreeMap;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use cairn_test_support::chunk_conformance::{assert_holds, name, record};

/// What the model knows about a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    /// The put was acknowledged, so the chunk must be intact.
    Stored,
    /// The delete was acknowledged. A power failure may bring the chunk back, intact.
    Deleted,
    /// A put or delete failed or was interrupted. The chunk is either intact or absent.
    Unknown,
}

struct World {
    random: StdRng,
    chunks: BTreeMap<ChunkName, (usize, Expectation)>,
    next: u64,
}

impl World {
    fn some_chunk(&mut self, expected_state: Expectation) -> Option<(ChunkName, usize)> {
        let found: Vec<_> =
            self.chunks.iter().filter(|(_, (_, f))| *f == expected_state).map(|(n, (l, _))| (*n, *l)).collect();
        (!found.is_empty()).then(|| found[self.random.random_range(0..found.len())])
    }

    async fn put_some(&mut self, drive: &Drive) {
        let mut batch = Vec::new();
        for _ in 0..self.random.random_range(1..8) {
            let length = if self.random.random_bool(0.1) { 60_000 } else { 9_000 };
            let length = self.random.random_range(0..length);
            let name = name(self.next, self.random.random_range(0..6));
            self.next += 1;
            self.chunks.insert(name, (length, Expectation::Unknown));
            batch.push((name, length));
        }
        // Occasionally retry an earlier put.
        for expected_state in [Expectation::Stored, Expectation::Unknown] {
            batch.extend(self.some_chunk(expected_state).filter(|_| self.random.random_bool(0.2)));
        }
        let results = join_all(batch.iter().map(|(name, length)| drive.put(record(*name, *length)))).await;
        for ((name, length), result) in batch.into_iter().zip(results) {
            if result.is_ok() {
                self.chunks.insert(name, (length, Expectation::Stored));
            }
        }
    }

    async fn delete_one(&mut self, drive: &Drive) {
        let Some((name, length)) = self.some_chunk(Expectation::Stored) else { return };
        let expected_state = match drive.delete(name).await {
            Ok(was_there) => {
                assert!(was_there, "{name} was acknowledged");
                Expectation::Deleted
            }
            Err(_) => Expectation::Unknown,
        };
        self.chunks.insert(name, (length, expected_state));
    }

    async fn read_one(&mut self, drive: &Drive) {
        if let Some((name, length)) = self.some_chunk(Expectation::Stored)
            && let Ok(slice) = drive.get(name, 0..length as u32).await
        {
            assert_eq!(slice.verify(&name).unwrap(), bytes_of(&name, length));
        }
        if let Some((name, _)) = self.some_chunk(Expectation::Deleted) {
            assert!(matches!(drive.get(name, 0..0).await, Err(ChunkError::NotFound(..))));
        }
    }

    /// Checks after recovery that all acknowledged chunks exist, that no unexpected ones do, and that all are intact.
    async fn check(&mut self, drive: &Drive, after_power_cut: bool) {
        assert_consistent(drive).await;
        let found: Vec<ChunkName> = listed(drive).await.into_iter().map(|stat| stat.name).collect();
        for name in &found {
            let (length, expected_state) =
                self.chunks.get_mut(name).unwrap_or_else(|| panic!("{name} should not exist"));
            if *expected_state == Expectation::Deleted {
                assert!(after_power_cut, "{name} was deleted but reappeared without a power failure");
            }
            *expected_state = Expectation::Stored;
            assert_holds(drive, &record(*name, *length)).await;
        }
        for (name, (_, expected_state)) in &self.chunks {
            assert!(
                *expected_state != Expectation::Stored || found.contains(name),
                "{name} was acknowledged and is lost"
            );
        }
        // Until the next power failure, an unsynced delete may still be undone.
        self.chunks.retain(|name, (_, expected_state)| {
            found.contains(name) || (!after_power_cut && *expected_state == Expectation::Deleted)
        });
    }
}

fn run(seed: u64) -> Vec<(ChunkName, u64)> {
    let disk = Simulated::new(seed, FaultPlan { cache_miss: 0.2, ..FaultPlan::default() });
    let mut world = World { random: StdRng::seed_from_u64(seed), chunks: BTreeMap::new(), next: 0 };
    let mut last = Vec::new();
    let mut power_cut = false;
    for round in 0..8 {
        one_thread().block_on(async {
            disk.assert_index_file_is_disposable(seed * 100 + round).await;
            // Power may also fail during recovery.
            let cut_again = world.random.random_bool(0.2);
            if cut_again {
                disk.files.power_off_after(world.random.random_range(0..6));
            }
            let drive = match disk.try_open(seed * 100 + round) {
                Ok(drive) if !cut_again => drive,
                Ok(_) | Err(_) => {
                    assert!(cut_again, "opening failed without a power failure");
                    disk.files.crash();
                    power_cut = true;
                    disk.try_open(seed * 100 + 50 + round).unwrap()
                }
            };
            world.check(&drive, power_cut).await;
            last = listed(&*drive).await.into_iter().map(|stat| (stat.name, stat.stored_bytes)).collect();
            power_cut = world.random.random_bool(0.8);
            if power_cut {
                disk.files.power_off_after(world.random.random_range(0..80));
            }
            for _ in 0..world.random.random_range(0..25) {
                match world.random.random_range(0..10) {
                    0..5 => world.put_some(&drive).await,
                    5..8 => world.delete_one(&drive).await,
                    8 => world.read_one(&drive).await,
                    // Ignore the result, since power may have failed.
                    _ => drop(drive.sync().await),
                }
            }
            if world.random.random_bool(0.3) {
                drop(drive.close().await);
            }
        });
        if power_cut {
            disk.files.crash();
        }
    }
    last
}

#[test]
fn acknowledged_puts_survive_power_failures() {
    for seed in 0..300 {
        let outcome = std::panic::catch_unwind(|| run(seed));
        assert!(outcome.is_ok(), "seed {seed} fails: run(seed) replays it");
    }
}

#[test]
fn run_is_deterministic_for_seed() {
    assert_eq!(run(7), run(7));
}
