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
    /// Whether the sites' tokens match, which shows that neither site has lost log entries that the other has seen.
    pub fn agree_with(&self, other: &Self) -> bool {
        self.epoch == other.epoch
            && (self.current == other.current
                || self.previous == Some(other.current)
                || other.previous == Some(self.current))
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
}

impl SyncReport {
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
