//! The state of a site that is paired with another one (docs/design/standby.md).

use std::time::Duration;

use cairn_core::{BucketId, LogIndex, VersionId, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Table, cbor_row};
use crate::rows::bucket::Usage;
use crate::rows::change::ChangeRow;
use crate::rows::clock::ClockRow;
use crate::rows::cluster::ClusterRow;
use crate::rows::history::{HistoryRow, is_older};
use crate::rows::limit::{HistoryPayers, HistoryUsageRow, LimitRow};
use crate::rows::role::{RoleState, SiteRole};
use crate::{Rejection, Row, RowError, RowSource};

/// The snapshots of writes that the other site never received have this prefix.
pub const UNSENT_PREFIX: &str = "unsent-";

/// The snapshot of a round that a forced promotion has interrupted has this prefix.
pub const ARRIVED_PREFIX: &str = "unsent-arrived-";

/// The snapshots of versions that the primary has removed long before the end of their compliance locks have this prefix.
pub const LOCKED_PREFIX: &str = "unsent-locked-";

/// If the primary removes a version at most this long before the end of its compliance lock, a difference between the clocks is
/// the likely cause. History then keeps the version until the lock has ended, and no snapshot is needed.
pub(crate) const EARLY_REMOVAL_SECONDS: u64 = 86_400;

/// How long after a planned switch the former primary asks writers to retry, while load balancers notice the switch.
const HANDOVER_MS: u64 = 60_000;

/// How long a write waits for its error during a planned switch. With this, three attempts outlast the health checks of a load
/// balancer, however short the client's own pauses are.
pub const SWITCH_DELAY: Duration = Duration::from_secs(3);

/// How long history waits for a standby: seven days.
const HOLD_SECONDS: u64 = 7 * 86_400;

/// Replaces `HOLD_SECONDS` while the drives are low on space. It is long enough for short rounds to finish.
const SHORT_HOLD_SECONDS: u64 = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Pairing {
    /// No site has accepted the pairing invitation yet.
    #[n(0)]
    Invited,
    #[n(1)]
    Paired,
    /// The pairing was removed. This site now sends the former peer nothing but its own term.
    #[n(2)]
    Removed,
}

/// Tokens that both sites store to detect divergence. After a site is rolled back or cloned, its tokens no longer match.
#[derive(Debug, Clone, Copy, Hash, PartialEq, Eq, Encode, Decode)]
pub struct Tokens {
    /// Changes when the sites are found to have diverged, which invalidates every bucket's [`Base`].
    #[n(0)]
    pub epoch: u64,
    #[n(1)]
    pub current: u64,
    /// The token before `current`. Only the site that created `current` keeps it, because the other site may not have received
    /// `current`.
    #[n(2)]
    pub previous: Option<u64>,
    /// Whether the epoch has ever changed. The sites may then have used the same id for different data.
    #[n(3)]
    pub has_diverged: bool,
}

impl Tokens {
    /// The token that follows `current`. Its upper half counts the tokens, and its lower half is random.
    pub fn next(&self, random: u32) -> u64 {
        u64::from(count(self.current).wrapping_add(1)) << 32 | u64::from(random)
    }

    /// Which site has gone back to an earlier state, given that the tokens disagree. `None` if they do not tell.
    pub fn rolled_back(&self, other: &Self) -> Option<RolledBack> {
        /// The tokens of release 0.3.0 are random throughout, so their counts usually differ by more than this.
        const DISTANCE_MAX: u32 = 1 << 24;
        let is_ahead =
            |a: &Self, b: &Self| (1..DISTANCE_MAX).contains(&count(a.current).wrapping_sub(count(b.current)));
        if self.epoch != other.epoch {
            None
        } else if is_ahead(self, other) {
            Some(RolledBack::Other)
        } else if is_ahead(other, self) {
            Some(RolledBack::This)
        } else {
            None
        }
    }

    /// Whether the sites' tokens match, which shows that neither site has lost log entries that the other has seen.
    pub fn agree_with(&self, other: &Self) -> bool {
        self.epoch == other.epoch
            && (self.current == other.current
                || self.previous == Some(other.current)
                || other.previous == Some(self.current))
    }
}

fn count(token: u64) -> u32 {
    u32::try_from(token >> 32).expect("shifted to 32 bits")
}

/// The site that has gone back to an earlier state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum RolledBack {
    #[n(0)]
    This,
    #[n(1)]
    Other,
}

impl RolledBack {
    /// The same site, as the other site calls it.
    pub fn reversed(self) -> Self {
        match self {
            Self::This => Self::Other,
            Self::Other => Self::This,
        }
    }
}

/// The part of the pairing state that every operation needs. It is stored in the cluster's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Site {
    #[n(0)]
    pub pairing: Pairing,
    #[n(1)]
    pub state: RoleState,
    #[n(2)]
    pub has_odd_terms: bool,
    #[n(3)]
    pub tokens: Tokens,
    /// The standby has every change up to this index.
    #[n(4)]
    pub hold: LogIndex,
    /// For how many seconds history keeps a state after a change from the other site has replaced it.
    #[n(5)]
    pub keep: u64,
    /// The last change of an identity, a setting or the set of buckets.
    #[n(6)]
    pub settings_changed: LogIndex,
    /// The index of this site's last forced promotion, from version 13.
    #[n(7)]
    pub forced: Option<LogIndex>,
    /// When a planned switch made this site the standby, from version 13. It is removed when the role changes again.
    #[n(8)]
    pub handed_over: Option<WallTime>,
}

/// The site state from which an operation was planned. If it differs from the current state, the operation is outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Fence {
    #[n(0)]
    pub state: RoleState,
    #[n(1)]
    pub token: u64,
}

impl Site {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Option<Self>, RowError> {
        Ok(ClusterRow::get(rows, &())?.and_then(|cluster| cluster.site))
    }

    /// The rejection that a write gets at this site. `None` if the site is the primary or was never paired.
    pub fn write_refusal(rows: &(impl RowSource + ?Sized)) -> Result<Option<Rejection>, RowError> {
        let Some(site) = Self::read(rows)?.filter(|site| !site.is_primary()) else { return Ok(None) };
        Ok(Some(site.refusal(&PeerRow::require(rows, &())?)))
    }

    pub(crate) fn refusal(&self, peer: &PeerRow) -> Rejection {
        match self.state.role {
            SiteRole::Stopped | SiteRole::Candidate => Rejection::SwitchingSites,
            _ => Rejection::NotPrimary(peer.address.url.clone()),
        }
    }

    /// Whether a planned switch is running, or has ended so recently that load balancers may still send writes here.
    pub fn is_switching(&self, now: WallTime) -> bool {
        matches!(self.state.role, SiteRole::Stopped | SiteRole::Candidate)
            || self.handed_over.is_some_and(|time| time.0.abs_diff(now.0) < HANDOVER_MS)
    }

    pub fn is_primary(&self) -> bool {
        self.state.role == SiteRole::Primary
    }

    pub fn fence(&self) -> Fence {
        Fence { state: self.state, token: self.tokens.current }
    }

    /// Whether the pairing requires history to keep a change that the bucket's own settings would let expire.
    pub fn holds(
        &self,
        rows: &(impl RowSource + ?Sized),
        history: &HistoryRow,
        (position, change): (VersionId, &ChangeRow),
        (clock, now): (&ClockRow, WallTime),
        low_on_space: bool,
    ) -> Result<bool, RowError> {
        let Some(tracking) = history.tracking.filter(|_| position.index > history.horizon) else { return Ok(false) };
        let is_younger =
            |seconds| seconds > 0 && !is_older(clock.period_start(change.time, position.index), seconds, now);
        if tracking.round.is_some_and(|round| position.index > round) {
            return Ok(true);
        }
        // Keep the state that a received change replaced, regardless of limits and free space. It may be the only copy, and an
        // attacker at the other site could otherwise destroy it by lowering the limits or filling the drives.
        if change.round.is_some() && is_younger(self.keep) {
            return Ok(true);
        }
        // A lock that the change has cut short ends within a day of the change's date, before any correction of that date.
        if change.round.is_some()
            && tracking.removed_early_until > Some(now)
            && !is_older(change.time.displayed(), EARLY_REMOVAL_SECONDS, now)
        {
            return Ok(true);
        }
        if !self.state.role.sends() {
            let is_unsent = !history.deleted && tracking.base.is_none_or(|base| position.index > base.local);
            return Ok(is_unsent && !low_on_space && is_younger(HOLD_SECONDS));
        }
        // History held for the standby must never cause a write to be refused, so release it near a limit or a quota.
        let is_needed = self.pairing == Pairing::Paired
            && position.index > self.hold
            && is_younger(if low_on_space { SHORT_HOLD_SECONDS } else { HOLD_SECONDS });
        Ok(is_needed && !history.is_near_limit() && !is_near_quota(rows, change)?)
    }
}

fn is_near_quota(rows: &(impl RowSource + ?Sized), change: &ChangeRow) -> Result<bool, RowError> {
    for payer in HistoryPayers::ids(change.payers) {
        if let Some(quota) = LimitRow::get(rows, &payer)?.and_then(|limits| limits.quota.bytes) {
            let room = quota.saturating_sub(Usage::get(rows, &payer)?.unwrap_or_default().bytes);
            if HistoryUsageRow::get(rows, &payer)?.unwrap_or_default().bytes > room / 2 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PeerAddress {
    #[n(0)]
    pub url: String,
    /// Certificates in PEM that replace the system's roots.
    #[n(1)]
    pub ca_pem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SyncReport {
    /// The standby has everything that the primary had at this time, by this site's clock. At first it is the time of the pairing.
    #[n(0)]
    pub synced: WallTime,
    #[n(1)]
    pub is_first_copy: bool,
    #[n(2)]
    pub problem: Option<String>,
    /// Like `synced`, but only for the identities and the access settings of buckets. Only a standby sets it, from version 13.
    #[n(3)]
    pub permissions_synced: Option<WallTime>,
    /// Why the standby cannot follow, if a rollback is the reason, from version 13. It is removed when this site's role changes.
    #[n(4)]
    pub rolled_back: Option<RolledBack>,
    /// Set while both sites accept writes, according to the other site's last response. From version 13.
    #[n(5)]
    pub has_two_primaries: Option<bool>,
}

impl SyncReport {
    pub fn new(synced: WallTime, is_first_copy: bool, problem: Option<String>) -> Self {
        Self { synced, is_first_copy, problem, permissions_synced: None, rolled_back: None, has_two_primaries: None }
    }

    /// The age of the permissions that this site enforces, unless it is the primary.
    pub fn permissions_age(&self, now: WallTime) -> Duration {
        Duration::from_millis(now.0.abs_diff(self.permissions_synced.unwrap_or(self.synced).0))
    }

    /// The time since `synced`. If the clock was set back before `synced`, returns the distance to it rather than zero.
    pub fn lag(&self, now: WallTime) -> Duration {
        Duration::from_millis(now.0.abs_diff(self.synced.0))
    }
}

/// The other site. This row exists exactly if the cluster's row has a [`Site`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PeerRow {
    #[n(0)]
    pub address: PeerAddress,
    /// The key of all messages between the sites, encrypted with the cluster secret.
    #[n(1)]
    pub encrypted_key: ByteVec,
    #[n(2)]
    pub report: SyncReport,
}

impl Row for PeerRow {
    const TABLE: Table = Table::Peer;
    type Key = ();

    fn weight(&self) -> usize {
        let texts = [&self.address.ca_pem, &self.report.problem].into_iter().flatten().map(String::len).sum::<usize>();
        64 + self.address.url.len() + self.encrypted_key.len() + texts
    }

    cbor_row!();
}

/// A pair of indexes, one at each site, at which a bucket had the same versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Base {
    #[n(0)]
    pub local: LogIndex,
    #[n(1)]
    pub peer: LogIndex,
    #[n(2)]
    pub peer_bucket: BucketId,
}

/// What a paired site records for each bucket. It is part of the bucket's history row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Tracking {
    /// Whether the bucket has history only because the site is paired. Such history counts against no quota.
    #[n(0)]
    pub is_implicit: bool,
    /// The last change of any version.
    #[n(1)]
    pub changed: LogIndex,
    /// The last rewrap of a data key, which changes a version without writing a change row.
    #[n(2)]
    pub rewrapped: LogIndex,
    /// The value of `changed` at the last purge from history. At earlier indexes, the bucket may lack versions that it once had.
    #[n(3)]
    pub purged: LogIndex,
    /// The index of the last change that was received from the other site.
    #[n(4)]
    pub received: LogIndex,
    /// The value of [`Tokens::epoch`] when the bucket's last round began.
    #[n(5)]
    pub epoch: Option<u64>,
    #[n(6)]
    pub base: Option<Base>,
    /// A copy of [`BucketRow::round`](crate::rows::bucket::BucketRow::round).
    #[n(7)]
    pub round: Option<LogIndex>,
    /// Counts the attempts at rounds, so that a late operation of an earlier one is rejected.
    #[n(8)]
    pub attempt: u64,
    /// The index of the newest snapshot of unsent writes.
    #[n(9)]
    pub unsent: Option<LogIndex>,
    /// When the last compliance lock ends among the versions that only snapshots of unsent writes still hold.
    #[n(10)]
    pub locked_until: Option<WallTime>,
    /// When the last compliance lock ends among the versions that the primary has removed up to a day early, from version 13.
    #[n(11)]
    pub removed_early_until: Option<WallTime>,
    /// The last planned switch before which the other site had not delivered all events of the bucket, from version 13.
    #[n(12)]
    pub missed_events: Option<LogIndex>,
}

impl Tracking {
    /// Whether the bucket may have writes that the other site lacks, and that no snapshot keeps yet.
    pub fn may_have_unsent(&self, epoch: u64, base: Option<Base>) -> bool {
        let is_resumed = self.round.is_some() && self.epoch == Some(epoch);
        !is_resumed && base.is_none_or(|base| self.changed > base.local)
    }

    /// The index of the snapshot of unsent writes that was taken for the current round, if any.
    pub(crate) fn unsent_of_round(&self) -> Option<LogIndex> {
        self.unsent.filter(|unsent| self.round.is_some_and(|round| round <= *unsent))
    }
}
