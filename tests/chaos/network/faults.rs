//! The kinds of fault, and how each is injected and healed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::disks::Filler;
use cairn_harness::seed;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::fs::{SeekFrom, seek};
use rustix::process::Signal;

use super::nodes::Nodes;
use super::router::{Effect, Router, Rule};

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Partition,
    OneWay,
    Bridge,
    Loss,
    Delay,
    Kill,
    Pause,
    Clock,
    FullDisk,
    Corruption,
}

const FAULTS: [(&str, Fault); 10] = [
    ("partition", Fault::Partition),
    ("partition, one-way", Fault::OneWay),
    ("partition, bridge", Fault::Bridge),
    ("packet loss", Fault::Loss),
    ("packet delay", Fault::Delay),
    ("kill -9", Fault::Kill),
    ("SIGSTOP", Fault::Pause),
    ("clock jump", Fault::Clock),
    ("disk full", Fault::FullDisk),
    ("disk corrupted", Fault::Corruption),
];

/// Clock offsets in seconds. They are on both sides of the session timeout, of the skew that SigV4 allows, and of a day. The last
/// is ten years.
const CLOCK_JUMPS: [i64; 5] = [5, 120, 3600, 100_000, 315_000_000];

/// All faults, or those whose names contain one of the comma-separated words in `CAIRN_FAULTS`.
pub fn selected() -> Vec<(&'static str, Fault)> {
    let words = std::env::var("CAIRN_FAULTS").unwrap_or_default();
    let selected =
        Vec::from_iter(FAULTS.into_iter().filter(|(name, _)| words.split(',').any(|word| name.contains(word))));
    assert!(!selected.is_empty(), "CAIRN_FAULTS matches none of {:?}", FAULTS.map(|(name, _)| name));
    selected
}

/// What healing a fault has to undo.
pub enum Injected {
    Rules(&'static str),
    Killed(Vec<usize>),
    Paused(Vec<usize>),
    Clock(usize),
    Filled(Filler),
    /// There is nothing to undo, because the cluster itself must repair corruption.
    Corrupted,
}

pub struct Injector<'a> {
    pub router: &'a Router,
    pub nodes: &'a mut Nodes,
    /// The only drive that is ever corrupted, so that every stripe and every log keeps enough intact copies.
    pub bad_drive: &'a Path,
}

fn both_ways(one: &[usize], other: &[usize], effect: Effect) -> Vec<Rule> {
    vec![Rule { from: one.into(), to: other.into(), effect }, Rule { from: other.into(), to: one.into(), effect }]
}

impl Injector<'_> {
    /// Injects a fault into the first nodes of `order`, and describes it.
    pub fn inject(
        &mut self,
        (name, fault): (&'static str, Fault),
        order: &[usize],
        generator: &mut StdRng,
    ) -> (Injected, String) {
        let (few, rest) = order.split_at(generator.random_range(1..=order.len() / 2));
        let some = if generator.random_ratio(1, 5) { order } else { few };
        let network = |rules: Vec<Rule>, text: String| {
            self.router.rules.write().unwrap().insert(name, rules);
            (Injected::Rules(name), text)
        };
        match fault {
            Fault::Partition => network(both_ways(few, rest, Effect::Loss(100)), format!("{few:?} from {rest:?}")),
            Fault::OneWay => {
                let (from, to) = if generator.random() { (few, rest) } else { (rest, few) };
                let (effect, verb) =
                    *[(Effect::Loss(100), "send"), (Effect::Firewall, "connect")].choose(generator).unwrap();
                network(
                    vec![Rule { from: from.into(), to: to.into(), effect }],
                    format!("{from:?} cannot {verb} to {to:?}"),
                )
            }
            Fault::Bridge => {
                let (bridge, far) = rest.split_first().unwrap();
                network(both_ways(few, far, Effect::Loss(100)), format!("only {bridge} reaches {few:?} and {far:?}"))
            }
            Fault::Loss => {
                let percent = generator.random_range(1..=20);
                network(both_ways(some, order, Effect::Loss(percent)), format!("{percent}% at each of {some:?}"))
            }
            Fault::Delay => {
                let delay = Duration::from_millis(generator.random_range(10..=400));
                network(both_ways(some, order, Effect::Delay(delay)), format!("{delay:?} at each of {some:?}"))
            }
            Fault::Kill => {
                some.iter().for_each(|&node| self.nodes.kill(node));
                (Injected::Killed(some.into()), format!("{some:?}"))
            }
            Fault::Pause => {
                some.iter().for_each(|&node| self.nodes.signal(node, Signal::STOP));
                (Injected::Paused(some.into()), format!("{some:?}"))
            }
            // Change the clock of only one node, because the cluster trusts a time on which a majority of its voters agree.
            Fault::Clock => {
                let seconds = CLOCK_JUMPS.choose(generator).unwrap() * if generator.random() { 1 } else { -1 };
                self.nodes.set_clock(order[0], seconds);
                (Injected::Clock(order[0]), format!("{seconds:+} s on {}", order[0]))
            }
            Fault::FullDisk => {
                let disks = self.nodes.disks(order[0]);
                let count = generator.random_range(1..=disks.len());
                (Injected::Filled(Filler::start(&disks[..count])), format!("{count} of the disks of {}", order[0]))
            }
            Fault::Corruption => {
                let (files, mut places) = (crate::scrubbing::files(self.bad_drive), Vec::new());
                for _ in 0..8 {
                    // Rarely choose a top-level file, because a damaged identity file disables the drive for the rest of the run.
                    let weight = |path: &PathBuf| if path.parent() == Some(self.bad_drive) { 1 } else { 100 };
                    let path = files.choose_weighted(generator, weight).unwrap();
                    match corrupt(path, generator) {
                        Ok(place) => {
                            places.push(format!("{} {place}", path.strip_prefix(self.bad_drive).unwrap().display()))
                        }
                        // The file was deleted or emptied meanwhile, or the range has become a hole and the disk is too full to
                        // write it.
                        Err(error) => assert!(matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StorageFull)),
                    }
                }
                (Injected::Corrupted, format!("{}: {}", self.bad_drive.display(), places.join(", ")))
            }
        }
    }

    pub fn heal(&mut self, injected: Injected) {
        match injected {
            Injected::Rules(name) => drop(self.router.rules.write().unwrap().remove(name)),
            Injected::Killed(nodes) => nodes.into_iter().for_each(|node| self.nodes.launch(node)),
            Injected::Paused(nodes) => nodes.into_iter().for_each(|node| self.nodes.signal(node, Signal::CONT)),
            Injected::Clock(node) => self.nodes.set_clock(node, 0),
            Injected::Filled(filler) => drop(filler),
            Injected::Corrupted => {}
        }
    }
}

/// Overwrites a byte or a page of a file's data with random bytes.
fn corrupt(path: &Path, generator: &mut StdRng) -> io::Result<String> {
    let file = File::options().write(true).open(path)?;
    // Find the ranges that hold data, because most of a preallocated file is a hole.
    let (mut data, mut end) = (Vec::new(), 0);
    while let Ok(start) = seek(&file, SeekFrom::Data(end)) {
        end = seek(&file, SeekFrom::Hole(start)).unwrap_or(start + 1).max(start + 1);
        data.push(start..end);
    }
    let range = data.choose(generator).ok_or(ErrorKind::NotFound)?;
    let offset = generator.random_range(range.clone());
    let length = (range.end - offset).min(*[1, 4096].choose(generator).unwrap());
    file.write_all_at(&seed::bytes(generator, length as usize), offset)?;
    Ok(format!("{offset}+{length}"))
}
