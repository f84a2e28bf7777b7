//! Randomized tests of the recovery decision against a model of drives and crashes. A failure prints its seed.

mod rules;
mod world;

use world::World;

/// Covers crashes with any subset of writes synced; unavailable, stale, wiped, corrupt and replaced drives; and
/// recoveries interrupted at any step.
#[test]
fn acknowledged_groups_are_never_lost() {
    let (first, count) = match std::env::var("CAIRN_SEED") {
        Ok(seed) => (seed.parse().expect("CAIRN_SEED is a number"), 1),
        Err(_) => {
            (1, std::env::var("CAIRN_SEEDS").map_or(20_000, |seeds| seeds.parse().expect("CAIRN_SEEDS is a number")))
        }
    };
    let mut starts = 0;
    let mut rejections = 0;
    for seed in first..first + count {
        let result = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            for _ in 0..10 + seed % 20 {
                world.step();
            }
            world.must_start_with_every_drive();
            world.counts()
        });
        match result {
            Ok((started, rejected)) => {
                starts += started;
                rejections += rejected;
            }
            Err(panic) => {
                eprintln!("replay with CAIRN_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(
        count < 20_000 || (starts > 20_000 && rejections > 1_000),
        "expected both successful and rejected recoveries: {starts}, {rejections}"
    );
}

#[test]
fn simulation_is_deterministic_for_seed() {
    let run = || {
        let mut world = World::new(42);
        (0..30).for_each(|_| world.step());
        world.fingerprint()
    };
    assert_eq!(run(), run());
}
