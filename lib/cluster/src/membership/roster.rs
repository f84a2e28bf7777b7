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

use cairn_core::{Elapsed, NodeId};

use super::{Member, Members, Profile, Standing};

/// The number of heartbeat intervals retained per node.
const SAMPLES_MAX: usize = 100;

/// The weight of the configured interval in the mean, in samples.
const PRIOR_WEIGHT: u32 = 5;

/// The mean is capped at this multiple of the configured interval.
const MEAN_FACTOR_MAX: u32 = 2;

/// Bounds memory use. Further nodes are ignored with a warning.
const NODES_MAX: usize = 4096;

/// The parameters of the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Detection {
    /// The expected time between heartbeats.
    pub interval: Duration,
    /// A node becomes suspect after this many mean intervals without a heartbeat.
    pub phi: u32,
    /// A suspect node is declared dead after this long.
    pub grace: Duration,
    /// A dead node is removed from the list after this long.
    pub forget: Duration,
}

impl Detection {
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
    fn own_silence_max(&self) -> Duration {
        self.interval * 2
    }
}

#[derive(Debug)]
struct Peer {
    generation: u64,
    heartbeat: u64,
    heard: Elapsed,
    /// Recent intervals between heartbeats.
    samples: VecDeque<Duration>,
    standing: Standing,
    since: Elapsed,
    profile: Option<Profile>,
}

/// Tracks the liveness of all other nodes.
#[derive(Debug)]
pub struct Roster {
    me: NodeId,
    detection: Detection,
    peers: BTreeMap<NodeId, Peer>,
    ticked: Option<Elapsed>,
    changed: bool,
}

impl Roster {
    pub fn new(me: NodeId, detection: Detection) -> Self {
        Self { me, detection, peers: BTreeMap::new(), ticked: None, changed: false }
    }

    /// Records a heartbeat, received directly or relayed. It is evidence of liveness only if its generation and number
    /// are higher than any seen before; otherwise it may be an old message.
    pub fn heard(&mut self, node: NodeId, generation: u64, heartbeat: u64, profile: Option<Profile>, now: Elapsed) {
        if node == self.me {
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
                heard: now,
                samples: VecDeque::new(),
                standing: Standing::Suspect,
                since: now,
                profile,
            };
            self.peers.insert(node, peer);
            self.changed = true;
            return;
        };
        if (generation, heartbeat) <= (peer.generation, peer.heartbeat) {
            return;
        }
        let silence = now.since(peer.heard);
        if generation > peer.generation {
            // The node restarted, so the old intervals no longer apply.
            peer.samples.clear();
            self.changed = true;
        } else if silence <= self.detection.silence_max() {
            peer.samples.push_back(silence);
            if peer.samples.len() > SAMPLES_MAX {
                peer.samples.pop_front();
            }
        }
        (peer.generation, peer.heartbeat, peer.heard) = (generation, heartbeat, now);
        if profile.is_some() && peer.profile != profile {
            peer.profile = profile;
            self.changed = true;
        }
        if peer.standing != Standing::Alive {
            (peer.standing, peer.since) = (Standing::Alive, now);
            self.changed = true;
        }
    }

    /// Advances time. Returns the member list if it has changed.
    pub fn tick(&mut self, now: Elapsed) -> Option<Members> {
        let away = self.ticked.replace(now).map_or(Duration::ZERO, |ticked| now.since(ticked));
        if away > self.detection.own_silence_max() {
            tracing::debug!(?away, "this node was paused; extending the heartbeat deadlines of other nodes");
            for peer in self.peers.values_mut() {
                peer.heard = Elapsed(peer.heard.0 + away).min(now);
                if peer.standing == Standing::Suspect {
                    peer.since = Elapsed(peer.since.0 + away).min(now);
                }
            }
        }
        let before = self.peers.len();
        let detection = self.detection;
        self.peers.retain(|_, peer| peer.standing != Standing::Dead || now.since(peer.since) <= detection.forget);
        self.changed |= self.peers.len() != before;
        for peer in self.peers.values_mut() {
            let next = match peer.standing {
                Standing::Alive if now.since(peer.heard) > peer.silence_allowed(&detection) => Standing::Suspect,
                Standing::Suspect if now.since(peer.since) > detection.grace => Standing::Dead,
                _ => continue,
            };
            (peer.standing, peer.since) = (next, now);
            self.changed = true;
        }
        std::mem::take(&mut self.changed).then(|| self.members())
    }

    pub fn members(&self) -> Members {
        let member = |(&node, peer): (&NodeId, &Peer)| {
            let Peer { generation, standing, since, .. } = *peer;
            (node, Member { node, generation, standing, since, profile: peer.profile.clone() })
        };
        Members(self.peers.iter().map(member).collect())
    }
}

impl Peer {
    /// Phi times the mean interval, with the mean clamped to between one and two configured intervals.
    fn silence_allowed(&self, detection: &Detection) -> Duration {
        let count = self.samples.len() as u32 + PRIOR_WEIGHT;
        let sum: Duration = self.samples.iter().sum::<Duration>() + detection.interval * PRIOR_WEIGHT;
        let mean = (sum / count).clamp(detection.interval, detection.interval * MEAN_FACTOR_MAX);
        mean * detection.phi
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const GRACE: Duration = Duration::from_secs(60);
    const NODE: NodeId = NodeId(7);

    fn at(ms: u64) -> Elapsed {
        Elapsed(Duration::from_millis(ms))
    }

    struct World {
        roster: Roster,
        now_ms: u64,
        beat: u64,
    }

    impl World {
        fn new() -> Self {
            Self { roster: Roster::new(NodeId(1), Detection::new(INTERVAL, GRACE)), now_ms: 0, beat: 0 }
        }

        fn beat(&mut self) {
            self.beat += 1;
            self.roster.heard(NODE, 1, self.beat, None, at(self.now_ms));
        }

        /// Advances time, ticking every half interval.
        fn pass(&mut self, ms: u64) -> Standing {
            let until = self.now_ms + ms;
            while self.now_ms < until {
                self.now_ms = (self.now_ms + 500).min(until);
                self.roster.tick(at(self.now_ms));
            }
            self.standing()
        }

        fn standing(&self) -> Standing {
            self.roster.members().standing(NODE)
        }
    }

    #[test]
    fn silent_node_becomes_suspect_then_dead() {
        let mut world = World::new();
        (0..50).for_each(|_| {
            world.beat();
            world.pass(1000);
        });
        assert_eq!(world.standing(), Standing::Alive);
        assert_eq!(world.pass(6500), Standing::Alive, "less than eight intervals of silence");
        assert_eq!(world.pass(1500), Standing::Suspect, "more than eight intervals of silence");
        let since = world.roster.members().0[&NODE].since;
        assert_eq!(world.pass(59_000), Standing::Suspect);
        assert_eq!(world.roster.members().0[&NODE].since, since);
        assert_eq!(world.pass(2000), Standing::Dead);
        world.beat();
        assert_eq!(world.standing(), Standing::Alive, "one heartbeat revives a dead node");
        assert_eq!(world.roster.members().0[&NODE].since, at(world.now_ms));
    }

    proptest! {
        #[test]
        fn detection_time_is_bounded_for_any_history(beats in proptest::collection::vec(0u64..30_000, 0..60)) {
            let mut world = World::new();
            world.beat();
            for gap in beats {
                world.pass(gap);
                world.beat();
            }
            world.beat();
            prop_assert_eq!(world.pass(7500), Standing::Alive);
            prop_assert_eq!(world.pass(9500), Standing::Suspect);
        }
    }

    #[test]
    fn repeated_heartbeat_does_not_mark_node_alive() {
        let mut world = World::new();
        world.beat();
        for _ in 0..200 {
            world.roster.heard(NODE, 1, 1, None, at(world.now_ms));
            assert_ne!(world.pass(500), Standing::Alive, "the heartbeat is a duplicate");
        }
        assert_eq!(world.standing(), Standing::Dead);
    }

    #[test]
    fn older_generation_is_ignored() {
        let mut world = World::new();
        world.roster.heard(NODE, 5, 10, None, at(0));
        world.roster.heard(NODE, 6, 1, None, at(10));
        assert_eq!(world.standing(), Standing::Alive, "a new generation counts as a heartbeat");
        world.now_ms = 10;
        world.pass(20_000);
        assert_eq!(world.standing(), Standing::Suspect);
        world.roster.heard(NODE, 5, 1_000_000, None, at(world.now_ms));
        assert_eq!(world.standing(), Standing::Suspect);
        assert_eq!(world.roster.members().0[&NODE].generation, 6);
    }

    #[test]
    fn local_pause_does_not_make_peers_suspect() {
        let mut world = World::new();
        (0..20).for_each(|_| {
            world.beat();
            world.pass(1000);
        });
        // Pause for an hour, then tick before any heartbeat arrives.
        world.now_ms += 3_600_000;
        assert_eq!(world.roster.tick(at(world.now_ms)), None);
        assert_eq!(world.standing(), Standing::Alive);
        assert_eq!(world.pass(20_000), Standing::Suspect, "silence after the pause counts");
        world.now_ms += 3_600_000;
        world.roster.tick(at(world.now_ms));
        assert_eq!(world.standing(), Standing::Suspect, "the pause does not count toward the grace period");
    }

    #[test]
    fn changes_are_reported_once_and_dead_node_is_removed() {
        let mut world = World::new();
        world.beat();
        assert!(world.roster.tick(at(1)).is_some());
        assert!(world.roster.tick(at(2)).is_none());
        world.now_ms = 2;
        world.pass(100_000);
        assert_eq!(world.standing(), Standing::Dead);
        world.pass(24 * 3_600_000 + 1000);
        assert!(world.roster.members().0.is_empty());
    }

    #[test]
    fn node_info_is_retained_until_replaced() {
        let mut world = World::new();
        let profile = |port| Some(Profile::at(std::net::SocketAddr::from(([10, 0, 0, 1], port))));
        world.roster.heard(NODE, 1, 1, profile(1), at(0));
        world.roster.heard(NODE, 1, 2, None, at(1));
        assert_eq!(world.roster.members().0[&NODE].profile, profile(1));
        assert!(world.roster.tick(at(1)).is_some());
        world.roster.heard(NODE, 1, 3, profile(2), at(2));
        assert_eq!(world.roster.tick(at(2)).unwrap().0[&NODE].profile, profile(2));
        world.roster.heard(NodeId(1), 9, 9, None, at(2));
        assert_eq!(world.roster.members().0.len(), 1, "the local node is not listed");
    }
}
