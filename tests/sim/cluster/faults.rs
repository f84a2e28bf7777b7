//! Random fault selection. Each seed chooses a mix of fault kinds and draws its faults from it.

use std::time::Duration;

use cairn_cluster::network::simulated::Faults;
use cairn_journal::files::faulty::FaultPlan;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// Delays, broken connections and bit flips.
    Network,
    /// A two-way or one-way network partition.
    Partition,
    /// One machine loses power, immediately or during a write.
    PowerCut,
    /// All machines lose power.
    Blackout,
    Restart,
    /// Reads, writes and syncs fail at random.
    DiskErrors,
    FullDisk,
    ClockJump,
    /// A machine restarts with an empty disk.
    LostDisk,
    /// An operator drains a drive temporarily.
    Draining,
}

const KINDS: [FaultKind; 10] = [
    FaultKind::Network,
    FaultKind::Partition,
    FaultKind::PowerCut,
    FaultKind::Blackout,
    FaultKind::Restart,
    FaultKind::DiskErrors,
    FaultKind::FullDisk,
    FaultKind::ClockJump,
    FaultKind::LostDisk,
    FaultKind::Draining,
];

#[derive(Debug, Clone)]
pub struct FaultMix {
    pub kinds: Vec<FaultKind>,
    pub faults: usize,
    pub pause: Duration,
}

impl FaultMix {
    /// Chooses a subset of the kinds (swarm testing). Enabling all of them in every run would exercise each one only
    /// shallowly.
    pub fn draw(rng: &mut StdRng) -> Self {
        let count = rng.random_range(2..6);
        let kinds: Vec<FaultKind> = KINDS.sample(rng, count).copied().collect();
        let pause = *[400, 1_500, 4_000].choose(rng).unwrap();
        Self { kinds, faults: rng.random_range(5..14), pause: Duration::from_millis(pause) }
    }

    pub fn next(&self, rng: &mut StdRng) -> (Duration, FaultKind) {
        let pause = self.pause.mul_f64(rng.random());
        (pause, *self.kinds.choose(rng).unwrap())
    }
}

pub fn network_faults(rng: &mut StdRng) -> Faults {
    let late = *[0, 2, 30, 150].choose(rng).unwrap();
    Faults {
        delay: Duration::ZERO..=Duration::from_millis(late),
        reset_one_in: *[0, 0, 30, 5].choose(rng).unwrap(),
        reset_bytes_max: *[2_000, 100_000].choose(rng).unwrap(),
        flip_one_in: *[0, 0, 3_000].choose(rng).unwrap(),
    }
}

pub fn disk_errors(rng: &mut StdRng) -> FaultPlan {
    let mut some = |most: f64| if rng.random_ratio(1, 2) { rng.random::<f64>() * most } else { 0.0 };
    FaultPlan { read_error: some(0.05), write_error: some(0.02), sync_error: some(0.02), ..FaultPlan::default() }
}
