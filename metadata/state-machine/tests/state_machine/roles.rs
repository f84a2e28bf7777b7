//! Explores all states of a primary and its standby. Role changes, tokens and the decision to take a snapshot use the production
//! code.

use std::collections::HashSet;

use cairn_core::{BucketId, LogIndex};
use cairn_state_machine::rows::role::SiteRole::{Candidate, Fenced, Primary, Standby};
use cairn_state_machine::rows::role::{RoleEvent, RoleState};
use cairn_state_machine::rows::standby::{Base, Tokens, Tracking};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Site {
    state: RoleState,
    tokens: Tokens,
    /// Sets of writes, one bit each: `writes` are those in the bucket, and `saved` are those in a snapshot.
    writes: u8,
    saved: u8,
    changed: u64,
    /// The last point at which both sites had the same versions: the epoch, this site's log index and the other site's.
    base: Option<(u64, u64, u64)>,
    /// The state of the other site in the last update that this one has applied.
    equal_to: Option<RoleState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Pair {
    sites: [Site; 2],
    /// The earlier states of each site. A message with any of them can arrive at any time, repeatedly or never.
    sent: [Vec<RoleState>; 2],
    written: u8,
    /// The writes that a rollback has not destroyed.
    alive: u8,
    tokens: u64,
    image: Option<(usize, Site)>,
    is_rolled_back: bool,
}

#[derive(Clone, Copy)]
struct Model {
    terms: u64,
    writes: u8,
    tokens: u64,
    has_force: bool,
    has_old_messages: bool,
    has_rollback: bool,
    after: fn(RoleState, RoleEvent, bool) -> Option<RoleState>,
    agree: fn(&Tokens, &Tokens) -> bool,
}

const PLANNED: Model = Model {
    terms: 6,
    writes: 2,
    tokens: 3,
    has_force: false,
    has_old_messages: true,
    has_rollback: false,
    after: RoleState::after,
    agree: Tokens::agree_with,
};
const FORCED: Model = Model { has_force: true, writes: 0, ..PLANNED };
const ROLLED_BACK: Model = Model { terms: 3, has_force: true, has_old_messages: false, has_rollback: true, ..PLANNED };

impl Model {
    fn event(&self, pair: &mut Pair, at: usize, event: RoleEvent) {
        if let Some(next) = (self.after)(pair.sites[at].state, event, at == 0) {
            pair.sent[at].extend(self.has_old_messages.then_some(pair.sites[at].state));
            pair.sites[at].state = next;
        }
    }

    /// Site `at` polls the other site. Unless the response is lost, it then runs a round, which copies the other site's writes.
    fn poll(&self, pair: &mut Pair, at: usize, is_lost: bool) {
        self.event(pair, 1 - at, RoleEvent::Peer(pair.sites[at].state));
        let (own, peer) = (pair.sites[at], pair.sites[1 - at]);
        if !own.state.role.receives() || !peer.state.role.sends() {
            return;
        }
        if !(self.agree)(&peer.tokens, &own.tokens) {
            return self.event(pair, at, RoleEvent::TokenRefused);
        }
        let (epoch, is_current) = (own.tokens.epoch, peer.tokens.current == own.tokens.current);
        let bases = own.base.into_iter().chain(peer.base.map(|(epoch, peer, local)| (epoch, local, peer)));
        let base = bases.filter(|base| base.0 == epoch).max();
        let differs = base != Some((epoch, own.changed, peer.changed));
        if is_current && differs {
            pair.tokens += 1;
            pair.sites[1 - at].tokens =
                Tokens { current: pair.tokens, previous: Some(peer.tokens.current), ..peer.tokens };
        }
        let (tokens, site) = (pair.sites[1 - at].tokens, &mut pair.sites[at]);
        if !is_lost {
            site.tokens = Tokens { previous: None, ..tokens };
            site.equal_to = (is_current && own.state.role == Candidate).then_some(peer.state);
        }
        if !is_lost && is_current && differs {
            let base = base.map(|(_, local, peer)| Base {
                local: LogIndex(local),
                peer: LogIndex(peer),
                peer_bucket: BucketId(0),
            });
            if (Tracking { changed: LogIndex(own.changed), ..Tracking::default() }).may_have_unsent(epoch, base) {
                site.saved |= own.writes;
            }
            (site.writes, site.changed) = (peer.writes, own.changed + 1);
            site.base = Some((epoch, site.changed, peer.changed));
        }
    }

    fn follow(&self, pair: &mut Pair, at: usize) {
        let (own, peer) = (pair.sites[at], &mut pair.sites[1 - at]);
        if own.state.role == Fenced && peer.state.role.sends() {
            if !(self.agree)(&own.tokens, &peer.tokens) {
                pair.tokens += 1;
                peer.tokens = Tokens { epoch: pair.tokens, current: pair.tokens, previous: None, has_diverged: true };
            }
            pair.sites[at].tokens = Tokens { previous: None, ..pair.sites[1 - at].tokens };
            self.event(pair, at, RoleEvent::Follow);
        }
    }

    fn successors(&self, pair: &Pair, at: usize) -> Vec<Pair> {
        let with = |change: &dyn Fn(&mut Pair)| {
            let mut next = pair.clone();
            change(&mut next);
            next
        };
        let mut events = vec![RoleEvent::Promote, RoleEvent::Timeout, RoleEvent::Peer(pair.sites[1 - at].state)];
        events.extend(self.has_force.then_some(RoleEvent::Force));
        events.extend(pair.sites[at].equal_to.map(RoleEvent::Equal));
        events.extend(pair.sent[1 - at].iter().copied().map(RoleEvent::Peer));
        let mut all = Vec::from_iter(events.into_iter().map(|event| with(&|pair| self.event(pair, at, event))));
        all.extend([false, true].map(|is_lost| with(&|pair| self.poll(pair, at, is_lost))));
        all.push(with(&|pair| self.follow(pair, at)));
        if pair.sites[at].state.role == Primary && pair.written < self.writes {
            all.push(with(&|pair| {
                pair.sites[at].writes |= 1 << pair.written;
                pair.sites[at].changed += 1;
                pair.alive |= 1 << pair.written;
                pair.written += 1;
            }));
        }
        if self.has_rollback && !pair.is_rolled_back {
            all.push(with(&|pair| match pair.image.take() {
                None => pair.image = Some((at, pair.sites[at])),
                Some((at, image)) => {
                    (pair.sites[at], pair.is_rolled_back) = (image, true);
                    pair.alive = kept(pair);
                }
            }));
        }
        all
    }

    fn violation(&self, pair: &Pair) -> Option<&'static str> {
        let primaries = |pair: &Pair| Vec::from_iter((0..2).filter(|at| pair.sites[*at].state.role == Primary));
        let mut settled = pair.clone();
        for at in [0, 1, 0, 1, 0, 1] {
            let message = RoleEvent::Peer(settled.sites[1 - at].state);
            self.event(&mut settled, at, RoleEvent::Timeout);
            self.event(&mut settled, at, message);
        }
        let highest = (0..2).max_by_key(|at| pair.sites[*at].state.term).unwrap();
        let rules = [
            (kept(pair) == pair.alive, "an acknowledged write is in no bucket and no snapshot"),
            (self.has_force || primaries(pair).len() < 2, "two sites accept writes"),
            (
                self.has_force || primaries(pair).iter().all(|at| pair.sites[*at].writes == pair.alive),
                "a switch has lost a write",
            ),
            (
                self.has_force || pair.sites.iter().all(|site| site.saved == 0 && site.state.role != Fenced),
                "a switch needs an operator",
            ),
            (primaries(&settled).len() < 2, "two primaries remain after contact"),
            (pair.is_rolled_back || primaries(&settled).len() == 1, "no primary remains after contact"),
            (
                pair.is_rolled_back || primaries(pair).len() < 2 || primaries(&settled) == [highest],
                "the lower term has won",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }

    /// Returns the number of states.
    fn explore(&self) -> Result<usize, String> {
        let tokens = Tokens { epoch: 0, current: 0, previous: None, has_diverged: false };
        let site = |role| Site {
            state: RoleState { role, term: 1 },
            tokens,
            writes: 0,
            saved: 0,
            changed: 0,
            base: Some((0, 0, 0)),
            equal_to: None,
        };
        let start = Pair {
            sites: [Primary, Standby].map(site),
            sent: Default::default(),
            written: 0,
            alive: 0,
            tokens: 0,
            image: None,
            is_rolled_back: false,
        };
        let (mut seen, mut queue) = (HashSet::new(), std::collections::VecDeque::from([start]));
        while let Some(pair) = queue.pop_front() {
            if let Some(rule) = self.violation(&pair) {
                return Err(format!("{rule}: {pair:?}"));
            }
            for next in (0..2).flat_map(|at| self.successors(&pair, at)) {
                let is_within =
                    next.tokens <= self.tokens && next.sites.iter().all(|site| site.state.term <= self.terms);
                if is_within && next != pair && seen.insert(next.clone()) {
                    queue.push_back(next);
                }
            }
        }
        Ok(seen.len())
    }
}

fn kept(pair: &Pair) -> u8 {
    pair.sites.iter().fold(0, |all, site| all | site.writes | site.saved)
}

#[test]
fn every_state_of_two_sites_keeps_the_invariants() {
    for model in [PLANNED, FORCED, ROLLED_BACK] {
        println!("{} states", model.explore().unwrap());
    }
}

#[test]
fn model_finds_planted_defects() {
    let switches_early = |state: RoleState, event, odd| match event {
        RoleEvent::Peer(peer) => state.after(RoleEvent::Equal(peer), odd).or(state.after(event, odd)),
        _ => state.after(event, odd),
    };
    let keeps_its_term = |state: RoleState, event, odd| {
        state
            .after(event, odd)
            .map(|next| if event == RoleEvent::Force { RoleState { role: Primary, ..state } } else { next })
    };
    for model in [
        Model { after: switches_early, ..PLANNED },
        Model { after: keeps_its_term, ..FORCED },
        Model { agree: |_, _| true, ..ROLLED_BACK },
    ] {
        model.explore().unwrap_err();
    }
}
