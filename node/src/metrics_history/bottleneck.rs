//! Names the resource that has limited this node during the latest sample.

use std::time::Duration;

use cairn_admin_api::api::metrics::Bottleneck;
use cairn_core::waits::{self, Queue};
use cairn_platform::process;

/// The CPU limits a process that uses this share of all its cores.
const CPU_SHARE_MIN: f64 = 0.85;

/// A resource limits the node only if this much work waits for it on average.
const WAITING_MIN: f64 = 1.0;

/// The totals of the process at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    cpu_seconds: Option<f64>,
    without_core: Duration,
    waited: [Duration; Queue::ALL.len()],
}

impl Reading {
    pub(super) fn take() -> Self {
        let waited = Queue::ALL.map(|queue| waits::read(queue).total);
        let without_core = process::time_without_core().unwrap_or_default();
        Self { cpu_seconds: process::cpu_seconds(), without_core, waited }
    }

    pub(super) fn bottleneck_since(&self, earlier: &Self, interval: Duration) -> Option<Bottleneck> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let cpu_seconds = self.cpu_seconds.zip(earlier.cpu_seconds).map_or(0.0, |(now, before)| now - before);
        // By Little's law, the time waited per second is the average length of the queue.
        let waiting =
            |queue: Queue| (self.waited[queue as usize] - earlier.waited[queue as usize]).div_duration_f64(interval);
        let waiting_threads = self.without_core.saturating_sub(earlier.without_core).div_duration_f64(interval);
        decide(cpu_seconds / interval.as_secs_f64() / cores as f64, waiting_threads, waiting)
    }
}

/// `waiting_threads` is the average number of threads that wait for a core, which other programs may be using. `waiting` gives the
/// average length of a queue.
fn decide(cpu_share: f64, waiting_threads: f64, waiting: impl Fn(Queue) -> f64) -> Option<Bottleneck> {
    // Without a free core, every queue grows.
    if cpu_share >= CPU_SHARE_MIN {
        return Some(Bottleneck::Cpu);
    }
    let drive_queues = [Queue::DriveWrite, Queue::Journal, Queue::DriveRead, Queue::MetadataRead];
    let resources = [
        (Bottleneck::Cpu, waiting(Queue::Coding) + waiting_threads),
        (Bottleneck::Drive, drive_queues.into_iter().map(&waiting).sum()),
        (Bottleneck::Link, waiting(Queue::Link)),
        (Bottleneck::Log, waiting(Queue::Log)),
    ];
    let (resource, longest) = resources.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    if longest >= WAITING_MIN {
        return Some(resource);
    }
    // Work keeps its memory while it waits for the resources above, so more memory helps only if none of them has a queue.
    if waiting(Queue::Memory) + waiting(Queue::PeerMemory) >= WAITING_MIN {
        return Some(Bottleneck::Memory);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_queue_is_named_unless_it_only_follows_from_another_limit() {
        for (cpu_share, queues, expected) in [
            (0.3, &[(Queue::Log, 0.4)][..], None),
            (0.9, &[(Queue::Log, 50.0)], Some(Bottleneck::Cpu)),
            (0.5, &[(Queue::Coding, 3.0)], Some(Bottleneck::Cpu)),
            (0.1, &[(Queue::Log, 30.0), (Queue::Journal, 2.0)], Some(Bottleneck::Log)),
            (0.1, &[(Queue::Journal, 0.6), (Queue::DriveRead, 0.6)], Some(Bottleneck::Drive)),
            (0.1, &[(Queue::Memory, 200.0), (Queue::Link, 40.0)], Some(Bottleneck::Link)),
            (0.1, &[(Queue::Memory, 200.0), (Queue::Link, 0.2)], Some(Bottleneck::Memory)),
        ] {
            let waiting = |queue| queues.iter().find(|it| it.0 == queue).map_or(0.0, |it| it.1);
            assert_eq!(decide(cpu_share, 0.0, waiting), expected, "{cpu_share}, {queues:?}");
        }
    }

    #[test]
    fn cpu_is_named_if_other_programs_take_the_cores() {
        assert_eq!(decide(0.3, 1.5, |_| 0.1), Some(Bottleneck::Cpu));
    }
}
