//! Random fault selection. Each seed chooses a mix of fault kinds and draws its faults from it.

use std::time::Duration;

use cairn_cluster::network::simulated::Faults;
use cairn_journal::files::faulty::FaultPlan;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Delays, broken connections and bit flips.
    Weather,
    /// A two-way or one-way network partition.
    Partition,
    /// One machine loses power, immediately or during a write.
    PowerCut,
    /// All machines lose power.
    Blackout,
    /// A graceful restart.
    Restart,
    /// Reads, writes and syncs fail at random.
    DiskErrors,
    FullDisk,
    /// A step of the wall clock.
    ClockJump,
    /// A machine restarts with an empty disk.
    LostDisk,
    /// An operator drains a drive temporarily.
    Draining,
}

const KINDS: [Kind; 10] = [
    Kind::Weather,
    Kind::Partition,
    Kind::PowerCut,
    Kind::Blackout,
    Kind::Restart,
    Kind::DiskErrors,
    Kind::FullDisk,
    Kind::ClockJump,
    Kind::LostDisk,
    Kind::Draining,
];

#[derive(Debug, Clone)]
pub struct Mix {
    pub kinds: Vec<Kind>,
    /// The number of faults to inject.
    pub faults: usize,
    /// The longest pause between faults.
    pub pause: Duration,
}

impl Mix {
    /// Chooses a subset of the kinds (swarm testing). Enabling all of them in every run would exercise each one only
    /// shallowly.
    pub fn draw(chance: &mut StdRng) -> Self {
        let count = chance.random_range(2..6);
        let kinds: Vec<Kind> = KINDS.sample(chance, count).copied().collect();
        let pause = *[400, 1_500, 4_000].choose(chance).unwrap();
        Self { kinds, faults: chance.random_range(5..14), pause: Duration::from_millis(pause) }
    }

    pub fn next(&self, chance: &mut StdRng) -> (Duration, Kind) {
        let pause = self.pause.mul_f64(chance.random());
        (pause, *self.kinds.choose(chance).unwrap())
    }
}

pub fn weather(chance: &mut StdRng) -> Faults {
    let late = *[0, 2, 30, 150].choose(chance).unwrap();
    Faults {
        delay: Duration::ZERO..=Duration::from_millis(late),
        cut_one_in: *[0, 0, 30, 5].choose(chance).unwrap(),
        cut_bytes_max: *[2_000, 100_000].choose(chance).unwrap(),
        flip_one_in: *[0, 0, 3_000].choose(chance).unwrap(),
    }
}

pub fn disk_errors(chance: &mut StdRng) -> FaultPlan {
    let mut some = |most: f64| if chance.random_ratio(1, 2) { chance.random::<f64>() * most } else { 0.0 };
    FaultPlan { read_error: some(0.05), write_error: some(0.02), sync_error: some(0.02), ..FaultPlan::default() }
}
