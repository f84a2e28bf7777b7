//! A phi accrual failure detector. It does no I/O: the caller supplies heartbeats and the monotonic time.
//!
//! ```text
//! discovered --> Suspect --new heartbeat--> Alive --none for phi mean intervals--> Suspect --grace--> Dead
//!                                             ^---------------new heartbeat-----------+----------------+
//! ```
//!
//! Phi is the time since the last heartbeat divided by the mean heartbeat interval. The mean is clamped, so that one
//! late message does not make a node suspect and detection never takes arbitrarily long.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_core::{MonotonicTime, NodeId};

use super::{Liveness, Member, Members, NodeInfo};

/// The number of heartbeat intervals retained per node.
const SAMPLES_MAX: usize = 100;

/// The mean heartbeat interval includes the configured interval as if it had been observed this many times.
const PRIOR_WEIGHT: u32 = 5;

/// The mean is capped at this multiple of the configured interval.
const MEAN_FACTOR_MAX: u32 = 2;

/// Bounds memory use. Further nodes are ignored with a warning.
const NODES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DetectorConfig {
    /// The expected time between heartbeats.
    pub interval: Duration,
    /// A node becomes suspect after this many mean intervals without a heartbeat.
    pub phi: u32,
    /// A suspect node is declared dead after this long.
    pub grace: Duration,
    /// A dead node is removed from the list after this long.
    pub forget: Duration,
}

impl DetectorConfig {
    /// Uses the customary phi threshold of 8.
    pub const fn new(interval: Duration, grace: Duration) -> Self {
        Self { interval, phi: 8, grace, forget: Duration::from_secs(24 * 60 * 60) }
    }

    /// The longest time without a heartbeat before a node becomes suspect, regardless of its history.
    pub fn silence_max(&self) -> Duration {
        self.interval * MEAN_FACTOR_MAX * self.phi
    }

    /// A longer gap between ticks means that this process was paused. Heartbeats missed during a pause are not held
    /// against other nodes.
    fn local_pause_max(&self) -> Duration {
        self.interval * 2
    }
}

#[derive(Debug)]
struct Peer {
    generation: u64,
    heartbeat: u64,
    last_heartbeat: MonotonicTime,
    /// Recent intervals between heartbeats.
    samples: VecDeque<Duration>,
    liveness: Liveness,
    since: MonotonicTime,
    info: Option<NodeInfo>,
}

#[derive(Debug)]
pub struct FailureDetector {
    local_node: NodeId,
    detector_config: DetectorConfig,
    peers: BTreeMap<NodeId, Peer>,
    last_tick: Option<MonotonicTime>,
    changed: bool,
}

impl FailureDetector {
    pub fn new(local_node: NodeId, detector_config: DetectorConfig) -> Self {
        Self { local_node, detector_config, peers: BTreeMap::new(), last_tick: None, changed: false }
    }

    /// Records a heartbeat, received directly or relayed. It is evidence of liveness only if its generation and number
    /// are higher than any seen before; otherwise it may be an old message.
    pub fn record_heartbeat(
        &mut self,
        node: NodeId,
        generation: u64,
        heartbeat: u64,
        info: Option<NodeInfo>,
        now: MonotonicTime,
    ) {
        if node == self.local_node {
            return;
        }
        let known = self.peers.len();
        let Some(peer) = self.peers.get_mut(&node) else {
            if known >= NODES_MAX {
                tracing::warn!(%node, "ignoring node: the membership list is full");
                return;
            }
            // The first heartbeat may be old, so the node is suspect until a newer one arrives.
            let peer = Peer {
                generation,
                heartbeat,
                last_heartbeat: now,
                samples: VecDeque::new(),
                liveness: Liveness::Suspect,
                since: now,
                info,
            };
            self.peers.insert(node, peer);
            self.changed = true;
            return;
        };
        if (generation, heartbeat) <= (peer.generation, peer.heartbeat) {
            return;
        }
        let silence = now.since(peer.last_heartbeat);
        if generation > peer.generation {
            // The node restarted, so the old intervals no longer apply.
            peer.samples.clear();
            self.changed = true;
        } else if silence <= self.detector_config.silence_max() {
            peer.samples.push_back(silence);
            if peer.samples.len() > SAMPLES_MAX {
                peer.samples.pop_front();
            }
        }
        (peer.generation, peer.heartbeat, peer.last_heartbeat) = (generation, heartbeat, now);
        if info.is_some() && peer.info != info {
            peer.info = info;
            self.changed = true;
        }
        if peer.liveness != Liveness::Alive {
            (peer.liveness, peer.since) = (Liveness::Alive, now);
            self.changed = true;
        }
    }

    /// Advances time. Returns the member list if it has changed.
    pub fn tick(&mut self, now: MonotonicTime) -> Option<Members> {
        let pause = self.last_tick.replace(now).map_or(Duration::ZERO, |last_tick| now.since(last_tick));
        if pause > self.detector_config.local_pause_max() {
            tracing::debug!(?pause, "this node was paused; extending the heartbeat deadlines of other nodes");
            for peer in self.peers.values_mut() {
                peer.last_heartbeat = MonotonicTime(peer.last_heartbeat.0 + pause).min(now);
                if peer.liveness == Liveness::Suspect {
                    peer.since = MonotonicTime(peer.since.0 + pause).min(now);
                }
            }
        }
        let before = self.peers.len();
        let detector_config = self.detector_config;
        self.peers.retain(|_, peer| peer.liveness != Liveness::Dead || now.since(peer.since) <= detector_config.forget);
        self.changed |= self.peers.len() != before;
        for peer in self.peers.values_mut() {
            let next = match peer.liveness {
                Liveness::Alive if now.since(peer.last_heartbeat) > peer.silence_allowed(&detector_config) => {
                    Liveness::Suspect
                }
                Liveness::Suspect if now.since(peer.since) > detector_config.grace => Liveness::Dead,
                _ => continue,
            };
            (peer.liveness, peer.since) = (next, now);
            self.changed = true;
        }
        std::mem::take(&mut self.changed).then(|| self.members())
    }

    pub fn members(&self) -> Members {
        let member = |(&node, peer): (&NodeId, &Peer)| {
            let Peer { generation, liveness, since, .. } = *peer;
            let silent_since = (liveness != Liveness::Alive && !peer.samples.is_empty()).then_some(peer.last_heartbeat);
            (node, Member { node, generation, liveness, since, silent_since, info: peer.info.clone() })
        };
        Members(self.peers.iter().map(member).collect())
    }
}

impl Peer {
    /// Phi times the mean interval, with the mean clamped to between one and two configured intervals.
    fn silence_allowed(&self, detector_config: &DetectorConfig) -> Duration {
        let count = self.samples.len() as u32 + PRIOR_WEIGHT;
        let sum: Duration = self.samples.iter().sum::<Duration>() + detector_config.interval * PRIOR_WEIGHT;
        let mean = (sum / count).clamp(detector_config.interval, detector_config.interval * MEAN_FACTOR_MAX);
        mean * detector_config.phi
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const GRACE: Duration = Duration::from_secs(60);
    const NODE: NodeId = NodeId(7);

    fn at(ms: u64) -> MonotonicTime {
        MonotonicTime(Duration::from_millis(ms))
    }

    struct Fixture {
        detector: FailureDetector,
        now_ms: u64,
        beat: u64,
    }

    impl Fixture {
        fn new() -> Self {
            Self { detector: FailureDetector::new(NodeId(1), DetectorConfig::new(INTERVAL, GRACE)), now_ms: 0, beat: 0 }
        }

        fn beat(&mut self) {
            self.beat += 1;
            self.detector.record_heartbeat(NODE, 1, self.beat, None, at(self.now_ms));
        }

        /// Advances time, ticking every half interval.
        fn advance(&mut self, ms: u64) -> Liveness {
            let until = self.now_ms + ms;
            while self.now_ms < until {
                self.now_ms = (self.now_ms + 500).min(until);
                self.detector.tick(at(self.now_ms));
            }
            self.liveness()
        }

        fn liveness(&self) -> Liveness {
            self.detector.members().liveness(NODE)
        }
    }

    #[test]
    fn silent_node_becomes_suspect_then_dead() {
        let mut fixture = Fixture::new();
        (0..50).for_each(|_| {
            fixture.beat();
            fixture.advance(1000);
        });
        assert_eq!(fixture.liveness(), Liveness::Alive);
        assert_eq!(fixture.advance(6500), Liveness::Alive, "less than eight intervals of silence");
        assert_eq!(fixture.advance(1500), Liveness::Suspect, "more than eight intervals of silence");
        let since = fixture.detector.members().0[&NODE].since;
        assert_eq!(fixture.advance(59_000), Liveness::Suspect);
        assert_eq!(fixture.detector.members().0[&NODE].since, since);
        assert_eq!(fixture.advance(2000), Liveness::Dead);
        fixture.beat();
        assert_eq!(fixture.liveness(), Liveness::Alive, "one heartbeat revives a dead node");
        assert_eq!(fixture.detector.members().0[&NODE].since, at(fixture.now_ms));
    }

    proptest! {
        #[test]
        fn detection_time_is_bounded_for_any_history(beats in proptest::collection::vec(0u64..30_000, 0..60)) {
            let mut fixture = Fixture::new();
            fixture.beat();
            for gap in beats {
                fixture.advance(gap);
                fixture.beat();
            }
            fixture.beat();
            prop_assert_eq!(fixture.advance(7500), Liveness::Alive);
            prop_assert_eq!(fixture.advance(9500), Liveness::Suspect);
        }
    }

    #[test]
    fn repeated_heartbeat_does_not_mark_node_alive() {
        let mut fixture = Fixture::new();
        fixture.beat();
        for _ in 0..200 {
            fixture.detector.record_heartbeat(NODE, 1, 1, None, at(fixture.now_ms));
            assert_ne!(fixture.advance(500), Liveness::Alive, "the heartbeat is a duplicate");
        }
        assert_eq!(fixture.liveness(), Liveness::Dead);
    }

    #[test]
    fn older_generation_is_ignored() {
        let mut fixture = Fixture::new();
        fixture.detector.record_heartbeat(NODE, 5, 10, None, at(0));
        fixture.detector.record_heartbeat(NODE, 6, 1, None, at(10));
        assert_eq!(fixture.liveness(), Liveness::Alive, "a new generation counts as a heartbeat");
        fixture.now_ms = 10;
        fixture.advance(20_000);
        assert_eq!(fixture.liveness(), Liveness::Suspect);
        fixture.detector.record_heartbeat(NODE, 5, 1_000_000, None, at(fixture.now_ms));
        assert_eq!(fixture.liveness(), Liveness::Suspect);
        assert_eq!(fixture.detector.members().0[&NODE].generation, 6);
    }

    #[test]
    fn local_pause_does_not_make_peers_suspect() {
        let mut fixture = Fixture::new();
        (0..20).for_each(|_| {
            fixture.beat();
            fixture.advance(1000);
        });
        // Pause for an hour, then tick before any heartbeat arrives.
        fixture.now_ms += 3_600_000;
        assert_eq!(fixture.detector.tick(at(fixture.now_ms)), None);
        assert_eq!(fixture.liveness(), Liveness::Alive);
        assert_eq!(fixture.advance(20_000), Liveness::Suspect, "silence after the pause counts");
        fixture.now_ms += 3_600_000;
        fixture.detector.tick(at(fixture.now_ms));
        assert_eq!(fixture.liveness(), Liveness::Suspect, "the pause does not count toward the grace period");
    }

    #[test]
    fn changes_are_reported_once_and_dead_node_is_removed() {
        let mut fixture = Fixture::new();
        fixture.beat();
        assert!(fixture.detector.tick(at(1)).is_some());
        assert!(fixture.detector.tick(at(2)).is_none());
        fixture.now_ms = 2;
        fixture.advance(100_000);
        assert_eq!(fixture.liveness(), Liveness::Dead);
        fixture.advance(24 * 3_600_000 + 1000);
        assert!(fixture.detector.members().0.is_empty());
    }

    #[test]
    fn node_info_is_retained_until_replaced() {
        let mut fixture = Fixture::new();
        let info = |port| Some(NodeInfo::at(std::net::SocketAddr::from(([10, 0, 0, 1], port))));
        fixture.detector.record_heartbeat(NODE, 1, 1, info(1), at(0));
        fixture.detector.record_heartbeat(NODE, 1, 2, None, at(1));
        assert_eq!(fixture.detector.members().0[&NODE].info, info(1));
        assert!(fixture.detector.tick(at(1)).is_some());
        fixture.detector.record_heartbeat(NODE, 1, 3, info(2), at(2));
        assert_eq!(fixture.detector.tick(at(2)).unwrap().0[&NODE].info, info(2));
        fixture.detector.record_heartbeat(NodeId(1), 9, 9, None, at(2));
        assert_eq!(fixture.detector.members().0.len(), 1, "the local node is not listed");
    }
}
