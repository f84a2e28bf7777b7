//! The state of a pair of sites, from this site's rows.

use std::time::Duration;

use cairn_admin_api::api::standby::{StandbyRole, StandbyStatus, UnsentSnapshot};
use cairn_admin_api::api::verdict::{Lapse, Protection};
use cairn_admin_api::format::standby::{remedy, summary};
use cairn_core::WallTime;
use cairn_gateway::{Alias, AliasBucket};
use cairn_metadata::query;
use cairn_metadata::query::Moment;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow};
use cairn_state_machine::rows::role::SiteRole;
use cairn_state_machine::rows::standby::{Pairing, PeerRow, Site, UNSENT_PREFIX};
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
    let mut status = StandbyStatus {
        role,
        term: site.state.term,
        peer: address.url,
        lag_seconds: if is_paired { report.lag(now).as_secs() } else { 0 },
        first_copy: report.is_first_copy,
        problem: report.problem.filter(|_| is_paired && role != StandbyRole::Fenced),
        keep_seconds: site.keep,
        incomplete: Vec::new(),
        read_only: Vec::new(),
        unsent: Vec::new(),
    };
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
    let has_lapsed = status.lag_seconds > threshold.as_secs()
        || !status.read_only.is_empty()
        || status.role == StandbyRole::Fenced
        || (status.role == StandbyRole::Stopped && status.lag_seconds > SWITCH_SECONDS_MAX);
    has_lapsed.then(|| Lapse {
        protection: Protection::Standby,
        subject: status.role.to_string(),
        message: summary(status),
        remedy: remedy(status.role)
            .unwrap_or("Remove the cause that `cairn standby status` shows. If it shows none, the link is too slow.")
            .to_owned(),
    })
}
