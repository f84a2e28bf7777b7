//! Reads the members' wall clocks, and finds the lower and upper bounds on the current time that a majority supports.

use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Clock, WallTime};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{CLOCK_TOLERANCE_MS, SLACK_MS};
use crate::leader::probe;
use crate::node::Inner as Node;
use crate::raft::{Leadership, MemberStatus};

const INTERVAL: Duration = Duration::from_secs(10);

/// The shorter interval between clock readings while a sole voter has not reached its learners, or while some clocks differ,
/// because the other clocks may be about to step too.
const UNSETTLED_INTERVAL: Duration = Duration::from_secs(1);

/// If a majority has responded but its clocks disagree, how long to wait for each further member. Proposals may wait meanwhile.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);

/// This machine's wall clock and monotonic clock at one instant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    pub(crate) wall: WallTime,
    elapsed_ms: i128,
}

impl Now {
    pub(crate) fn read(clock: &dyn Clock) -> Self {
        Self { wall: clock.wall(), elapsed_ms: clock.elapsed().0.as_millis().cast_signed() }
    }
}

/// A time that advances with the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningTime(i128);

impl RunningTime {
    pub(super) fn new(time: WallTime, now: Now) -> Self {
        Self(i128::from(time.0) - now.elapsed_ms)
    }

    pub(super) fn at(self, now: Now) -> WallTime {
        wall_time(self.0 + now.elapsed_ms)
    }
}

fn wall_time(ms: i128) -> WallTime {
    WallTime(u64::try_from(ms.max(0)).unwrap_or(u64::MAX))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Agreement {
    /// A sole voter has no other clock to compare with.
    Alone,
    Majority,
    /// A majority has responded, but the bounds on the time that it supports are more than `CLOCK_TOLERANCE_MS` apart.
    Disputed,
    /// No majority has responded.
    Unanswered,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(super) agreement: Agreement,
    /// A majority of the clocks has at least this offset from this machine's wall clock.
    low_ms: i128,
    /// A majority of the clocks has at most this offset.
    high_ms: i128,
    /// The furthest that one of the clocks has stepped forward while its node was running.
    pub(super) stepped_ms: u64,
    /// This machine's wall clock when the offsets were measured.
    own: RunningTime,
    leadership: Leadership,
}

impl Reading {
    pub(super) fn bounds(&self, now: Now) -> (WallTime, WallTime) {
        let wall = i128::from(now.wall.0);
        (wall_time(wall + self.low_ms), wall_time(wall + self.high_ms))
    }

    pub(super) fn is_disputed(&self) -> bool {
        matches!(self.agreement, Agreement::Disputed | Agreement::Unanswered)
    }

    /// Whether this reading can still be used: the term and the number of voters are the same, and this machine's clock has not
    /// stepped.
    fn is_valid(&self, now: Now, leadership: Leadership) -> bool {
        (self.leadership.term, self.leadership.voters) == (leadership.term, leadership.voters)
            && self.own.at(now).0.abs_diff(now.wall.0) <= SLACK_MS
    }
}

/// Returns `(low, high)`, where a majority of all `clocks` has an offset of at least `low`, and a majority has one of at most
/// `high`. `None` if `offsets` has no majority.
pub fn majority_bounds(offsets: &mut [i128], clocks: usize) -> Option<(i128, i128)> {
    offsets.sort_unstable();
    let high = *offsets.get(clocks / 2)?;
    Some((offsets[offsets.len() - 1 - clocks / 2], high))
}

#[derive(Debug)]
pub(crate) struct Readings {
    /// This machine's wall clock when the node started.
    initial: RunningTime,
    latest: Mutex<Option<Reading>>,
}

impl Readings {
    pub(crate) fn new(clock: &dyn Clock) -> Self {
        let now = Now::read(clock);
        Self { initial: RunningTime::new(now.wall, now), latest: Mutex::default() }
    }

    pub(crate) fn stepped_ms(&self, clock: &dyn Clock) -> u64 {
        let now = Now::read(clock);
        now.wall.0.saturating_sub(self.initial.at(now).0)
    }

    fn valid(&self, node: &Node, now: Now) -> Option<Reading> {
        let leadership = *node.raft.leadership().borrow();
        self.latest.lock().filter(|reading| reading.is_valid(now, leadership))
    }
}

/// Returns the current time and a valid clock reading. Probes the members only if no valid reading is cached.
pub(crate) async fn current(node: &Node) -> (Now, Reading) {
    loop {
        let now = Now::read(&*node.clock);
        match node.clock_readings.valid(node, now) {
            Some(reading) => return (now, reading),
            None => _ = Box::pin(refresh(node)).await,
        }
    }
}

/// Reads the members' clocks again, and returns the time until the next reading is due.
pub(crate) async fn refresh(node: &Node) -> Duration {
    let leadership = *node.raft.leadership().borrow();
    let sent = Now::read(&*node.clock);
    let own = RunningTime::new(sent.wall, sent);
    let mut members = node.raft.members();
    // A sole voter also counts its learners' clocks. They serve clients while the cluster forms, so they must be able to outvote
    // the founder's clock.
    let is_sole_voter = members.iter().filter(|member| member.is_voter).count() <= 1;
    members.retain(|member| member.is_voter || is_sole_voter);
    let mut pending: FuturesUnordered<_> = members.iter().map(|member| offset(node, member, sent)).collect();
    let mut offsets = Vec::new();
    let mut stepped_ms = 0;
    let bounds = loop {
        let bounds = majority_bounds(&mut offsets, members.len());
        let next = match bounds {
            Some((low, high)) if low == high => None,
            Some(_) => tokio::time::timeout(STRAGGLER_TIMEOUT, pending.next()).await.unwrap_or_default(),
            None => pending.next().await,
        };
        let Some(response) = next else { break bounds.filter(|_| members.len() > 1) };
        if let Some((offset, stepped)) = response {
            offsets.push(offset);
            stepped_ms = u64::max(stepped_ms, stepped);
        }
    };
    let (agreement, low_ms, high_ms) = match bounds {
        Some((low, high)) if high - low <= CLOCK_TOLERANCE_MS.into() => (Agreement::Majority, low, high),
        Some((low, high)) => (Agreement::Disputed, low, high),
        None if is_sole_voter => (Agreement::Alone, 0, 0),
        None => (Agreement::Unanswered, offsets.first().copied().unwrap_or(0), 0),
    };
    // If too few members responded, keep the previous reading as long as it is valid.
    let known = node.clock_readings.valid(node, Now::read(&*node.clock));
    if bounds.is_some() || members.len() == 1 || known.is_none() {
        let reading = Reading { agreement, low_ms, high_ms, stepped_ms, own, leadership };
        *node.clock_readings.latest.lock() = Some(reading);
    }
    let is_settled = bounds.is_some() && offsets.iter().all(|offset| offset.abs() <= CLOCK_TOLERANCE_MS.into());
    if is_settled || members.len() == 1 { INTERVAL } else { UNSETTLED_INTERVAL }
}

/// How far a member's clock is ahead of this machine's, beyond what the round trip explains, and how far it has stepped.
async fn offset(node: &Node, member: &MemberStatus, sent: Now) -> Option<(i128, u64)> {
    let (wall, stepped_ms) = probe::wall_clock(node, member).await?;
    // Add 1 ms, because both clocks are rounded down to milliseconds.
    let received = RunningTime::new(sent.wall, sent).at(Now::read(&*node.clock)).0.saturating_add(1);
    Some((i128::from(wall.0) - i128::from(wall.0.clamp(sent.wall.0, received)), stepped_ms))
}

/// Keeps the reading of the members' clocks up to date while this member leads.
pub(crate) async fn refresh_while_leader(node: std::sync::Arc<Node>) {
    let mut leadership = node.raft.leadership();
    let refreshing = async {
        while leadership.wait_for(|known| known.leader == Some(node.config.voter)).await.is_ok() {
            if let Ok(Err(_stopped)) = tokio::time::timeout(refresh(&node).await, leadership.changed()).await {
                return;
            }
        }
    };
    node.tasks.stopping().run_until_cancelled(refreshing).await;
}
