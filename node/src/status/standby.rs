//! The state of a pair of sites, from this site's rows.

use std::time::Duration;

use cairn_admin_api::api::standby::{RolledBackSite, StandbyRole, StandbyStatus, UnsentSnapshot};
use cairn_admin_api::api::verdict::{Lapse, Protection};
use cairn_admin_api::format::standby::{old_permissions, remedy, summary};
use cairn_core::WallTime;
use cairn_gateway::{Alias, AliasBucket};
use cairn_metadata::query;
use cairn_metadata::query::Moment;
use cairn_standby::INVITATION_LIFETIME;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow};
use cairn_state_machine::rows::role::SiteRole;
use cairn_state_machine::rows::standby::{Pairing, PeerRow, RolledBack, Site, UNSENT_PREFIX};
use cairn_state_machine::{Row, RowError, RowSource};

/// A planned switch finishes or is given up within this time. A primary that stays stopped for longer is reported.
const SWITCH_SECONDS_MAX: u64 = 45;

pub fn read(rows: &impl RowSource, now: WallTime) -> Result<Option<StandbyStatus>, RowError> {
    let Some(site) = Site::read(rows)? else { return Ok(None) };
    let PeerRow { address, report, .. } = PeerRow::require(rows, &())?;
    let role = match (site.pairing, site.state.role) {
        (Pairing::Invited, _) => StandbyRole::Inviting,
        (Pairing::Removed, _) => StandbyRole::Unpaired,
        (_, SiteRole::Primary) => StandbyRole::Primary,
        (_, SiteRole::Stopped) => StandbyRole::Stopped,
        (_, SiteRole::Standby) => StandbyRole::Standby,
        (_, SiteRole::Candidate) => StandbyRole::Candidate,
        (_, SiteRole::Fenced) => StandbyRole::Fenced,
    };
    let is_paired = site.pairing == Pairing::Paired;
    let problem = match role {
        StandbyRole::Inviting if report.lag(now) > INVITATION_LIFETIME => {
            Some("the pairing token has expired; get a new one (see `cairn standby allow --help`), or run `cairn standby rm`".to_owned())
        }
        StandbyRole::Inviting | StandbyRole::Unpaired | StandbyRole::Fenced => None,
        _ => report.problem.clone(),
    };
    let mut status = StandbyStatus {
        role,
        term: site.state.term,
        peer: address.url,
        lag_seconds: if is_paired { report.lag(now).as_secs() } else { 0 },
        first_copy: report.is_first_copy,
        problem,
        keep_seconds: site.keep,
        incomplete: Vec::new(),
        read_only: Vec::new(),
        unsent: Vec::new(),
        permissions_age_seconds: if site.state.role.sends() { 0 } else { report.permissions_age(now).as_secs() },
        rolled_back: match report.rolled_back.filter(|_| is_paired) {
            Some(RolledBack::This) => Some(RolledBackSite::This),
            Some(RolledBack::Other) => Some(RolledBackSite::Other),
            None => None,
        },
        owner_only: Vec::new(),
        two_primaries: is_paired && report.has_two_primaries.is_some(),
    };
    for (_, row) in BucketRow::all(rows)? {
        if row.is_owner_only.is_some() {
            status.owner_only.push(row.name.to_string());
        }
    }
    for (id, history) in HistoryRow::all(rows)? {
        let Some(tracking) = history.tracking.filter(|it| it.round.is_some() || it.unsent.is_some()) else { continue };
        let row =
            if history.deleted { DeletedBucketRow::require(rows, &id)?.row } else { BucketRow::require(rows, &id)? };
        let bucket = row.name.to_string();
        status.incomplete.extend(row.is_incomplete(id).then(|| bucket.clone()));
        status.read_only.extend((row.round.is_some() && site.is_primary()).then(|| bucket.clone()));
        for (index, snapshot, _) in query::snapshots(rows, id)? {
            if snapshot.starts_with(UNSENT_PREFIX) && Some(index) <= tracking.unsent {
                let alias = Alias { bucket: AliasBucket::Id(id), moment: Moment::Index(index) }.to_string();
                status.unsent.push(UnsentSnapshot {
                    bucket: bucket.clone(),
                    bucket_id: id.to_string(),
                    deleted: history.deleted,
                    snapshot,
                    alias,
                });
            }
        }
    }
    Ok(Some(status))
}

pub fn lapse(status: &StandbyStatus, threshold: Duration) -> Option<Lapse> {
    let remedy = remedy(status);
    let is_switching = status.role == StandbyRole::Stopped && status.lag_seconds <= SWITCH_SECONDS_MAX;
    let needs_decision = remedy.is_some() && !is_switching;
    if status.lag_seconds <= threshold.as_secs() && status.read_only.is_empty() && !needs_decision {
        return None;
    }
    let mut message = summary(status);
    if status.permissions_age_seconds > threshold.as_secs() {
        message = format!("{message}; {}", old_permissions(status));
    }
    let cause = "Remove the cause that `cairn standby status` shows. If it shows none, the link is too slow.";
    Some(Lapse {
        protection: Protection::Standby,
        subject: status.role.to_string(),
        message,
        remedy: remedy.unwrap_or_else(|| cause.to_owned()),
    })
}
