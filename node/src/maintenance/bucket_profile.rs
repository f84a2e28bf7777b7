//! Plans the move of a bucket to another storage profile: what it costs, and whether it lowers the redundancy or must be refused.

use cairn_admin_api::api::profile::{ProfilePlan, SurvivalChange};
use cairn_core::{BucketId, Drives};
use cairn_metadata::{View, query};
use cairn_placement::Layout;
use cairn_state_machine::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};

use crate::api_error::{Result, invalid, not_found};
use crate::status::{classes, survival};

/// A conservative estimate of the write rate of re-encoding on idle drives, including parity. The job pauses for as long as it
/// works, so a plan doubles the resulting time.
const BYTES_PER_SECOND: u64 = 64 << 20;

pub fn by_class(view: &View, class: &str) -> Result<(ProfileId, ProfileRow)> {
    let found = query::storage_classes(view)?.into_iter().find(|(_, row)| row.class == class);
    if found.as_ref().is_some_and(|(_, row)| row.is_remote()) {
        return Err(invalid(format_args!("{class} is remote, so only a lifecycle transition can move objects to it")));
    }
    found.ok_or_else(|| not_found(format_args!("there is no storage class {class}: see `cairn profile ls`")))
}

pub fn plan(view: &View, drives: &Drives, (id, row): (BucketId, BucketRow), class: &str) -> Result<ProfilePlan> {
    let (target_id, target) = by_class(view, class)?;
    let (_, standard) = by_class(view, "STANDARD")?;
    let assigned = match BucketConfigRow::get(view, &(id, ConfigKind::Profile))?.map(|row| row.config) {
        Some(BucketConfig::Profile(assigned)) => ProfileRow::get(view, &assigned.profile)?,
        _ => None,
    };
    let current = assigned.as_ref().unwrap_or(&standard);
    let bytes = BucketLedgerRow::get(view, &id)?.unwrap_or_default().bytes;
    let geometry = target.geometry;
    let written_bytes = bytes.div_ceil(geometry.k() as u64).saturating_mul(geometry.positions() as u64);
    let free_bytes = classes::usage(view, drives)?.get(class).map_or(0, |usage| usage.free_bytes);
    let is_below_standard = target.is_weaker_than(&standard);
    let lowers_redundancy = is_below_standard || target.is_weaker_than(current);
    let refused = if is_below_standard && row.lock.is_some() {
        Some("its versions can be locked, so they must tolerate as many failures as STANDARD")
    } else {
        (written_bytes > free_bytes).then_some("the drives do not have enough free space")
    };
    let layout = Layout::read(view)?;
    let (current_id, _) = by_class(view, &current.class)?;
    let before = Some(survival::of(&layout, current_id));
    Ok(ProfilePlan {
        survival: Some(SurvivalChange { class: target.class.clone(), before, after: survival::of(&layout, target_id) }),
        bucket: row.name.to_string(),
        class: target.class,
        geometry: geometry.to_string(),
        current: format!("{} ({})", current.class, current.geometry),
        bytes,
        written_bytes,
        free_bytes,
        survives: geometry.tolerance(),
        lowers_redundancy,
        loses_failure_domains: layout.loses_failure_domains(current_id, target_id),
        seconds: (written_bytes.saturating_mul(2) / BYTES_PER_SECOND).max(1),
        refused: refused.map(str::to_owned),
    })
}
