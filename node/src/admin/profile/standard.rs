//! Plans a change of STANDARD's geometry: which one the drives allow, what it gains, and whether the data fits (ADR 0116).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_admin_api::api::profile::{GeometryChange, GeometryEffect, StandardPlan, StandardPlanRequest};
use cairn_admin_api::format::advice::ADD_DRIVE;
use cairn_admin_api::format::bytes;
use cairn_core::capacity::Fullness;
use cairn_core::chunk_store::DriveHealth;
use cairn_core::{DriveId, Geometry};
use cairn_metadata::View;
use cairn_placement::{DriveSpace, Layout};
use cairn_repair::scan::scan_table;
use cairn_repair::throttle::headroom::spare_bytes;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row, Table};

use crate::admin::error::{Result, invalid, unavailable};
use crate::admin::status::StatusService;
use crate::drives::names::Names;

/// No ledger counts stripes by geometry, so the plan extrapolates from this many.
const SAMPLE_STRIPES_MAX: usize = 16 * 1024;

/// The sizes of the sampled stripes.
#[derive(Default)]
struct Sample {
    stored_bytes: u64,
    /// The chunks of the stripes that would be re-encoded.
    replaced_bytes: u64,
    /// Their data, without parity.
    data_bytes: u64,
}

impl Sample {
    fn read(view: &View, to: Geometry) -> Result<Self> {
        let mut sample = Self::default();
        let mut stripes = 0;
        scan_table::<StripeRow>(view, Table::Stripe, &[Table::Stripe as u8], &mut |_, row| {
            let from = row.shape.geometry;
            let stored_bytes = u64::from(row.shape.chunk_bytes) * from.positions() as u64;
            sample.stored_bytes += stored_bytes;
            if row.profile() == ProfileId::STANDARD && improves(from, to) {
                sample.replaced_bytes += stored_bytes;
                sample.data_bytes += row.shape.data_bytes();
            }
            stripes += 1;
            Ok(if stripes < SAMPLE_STRIPES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(sample)
    }

    /// What a `part` of the sample amounts to among chunks of `stored_bytes`.
    fn extrapolate(&self, part: u64, stored_bytes: u64) -> u64 {
        (u128::from(part) * u128::from(stored_bytes) / u128::from(self.stored_bytes.max(1))) as u64
    }
}

/// Whether repair re-encodes an intact stripe.
fn improves(from: Geometry, to: Geometry) -> bool {
    to.tolerance() > from.tolerance() || (to.tolerance() == from.tolerance() && to.k() > from.k())
}

#[derive(Default)]
struct Filesystem {
    drives: u64,
    garbage_bytes: u64,
    replaced_bytes: u64,
}

pub(in crate::admin) async fn plan(service: Arc<StatusService>, request: StandardPlanRequest) -> Result<StandardPlan> {
    let requested = request.geometry.map(|text| text.parse::<Geometry>()).transpose();
    let requested = requested.map_err(|reason| invalid(format_args!("geometry: {reason}")))?;
    // This comes first, so that a drive that was just added is known.
    let view = service.client.read().await?;
    let layout = Layout::read(&view)?;
    let mut space = service.drive_space().await?;
    space.retain(|drive, _| layout.lacks_drives(ProfileId::STANDARD) || layout.belongs(ProfileId::STANDARD, *drive));
    let Some(geometry) = requested.or_else(|| recommend(&layout, &space)) else { return Ok(StandardPlan::default()) };
    let change = estimate(&service, &view, &layout, &space, geometry)?;
    let is_better = change.to.survives > change.from.survives || change.to.usable_bytes > change.from.usable_bytes;
    Ok(StandardPlan { change: (requested.is_some() || is_better).then_some(change) })
}

/// The geometry that a new installation on these drives would get, unless it protects the data less in any way.
fn recommend(layout: &Layout, space: &BTreeMap<DriveId, DriveSpace>) -> Option<Geometry> {
    let from = layout.standard;
    let to = Geometry::standard_for(space.len());
    // Placement ignores shared disks, so a wider stripe may have more chunks on one. On a single disk nothing can get worse.
    let filesystems = space.values().map(|it| it.filesystem).collect::<BTreeSet<_>>().len();
    let may_share = from.tolerance() > 0 && (2..space.len()).contains(&filesystems);
    // A local reconstruction code is never a default, so an operator has chosen it.
    let has_outgrown = to.positions() > from.positions() && from.local_groups() == 0;
    let is_safe = !may_share && layout.keeps_failure_domains(space.keys().copied().collect(), from, to);
    (has_outgrown && improves(from, to) && is_safe).then_some(to)
}

fn estimate(
    service: &StatusService,
    view: &View,
    layout: &Layout,
    space: &BTreeMap<DriveId, DriveSpace>,
    geometry: Geometry,
) -> Result<GeometryChange> {
    let written = geometry.fit(space.len()).unwrap_or(geometry);
    let sample = Sample::read(view, written)?;
    let mut filesystems = BTreeMap::<DriveId, Filesystem>::new();
    let mut data_bytes = 0;
    for (drive, own) in space {
        let ledger = DriveLedgerRow::get(view, drive)?.unwrap_or_default();
        data_bytes += sample.extrapolate(sample.data_bytes, ledger.bytes);
        let filesystem = filesystems.entry(own.filesystem).or_default();
        filesystem.drives += 1;
        filesystem.garbage_bytes += ledger.garbage_bytes;
        filesystem.replaced_bytes += sample.extrapolate(sample.replaced_bytes, ledger.bytes);
    }
    let mut collected = BTreeMap::new();
    let mut emptied = BTreeMap::new();
    let mut headroom = Vec::new();
    let mut full = None;
    for (&drive, own) in space {
        let filesystem = &filesystems[&own.filesystem];
        let free_now = own.free_bytes.saturating_add(filesystem.garbage_bytes);
        let free_without_data = free_now.saturating_add(filesystem.replaced_bytes);
        collected.insert(drive, DriveSpace { free_bytes: free_now, ..*own });
        emptied.insert(drive, DriveSpace { free_bytes: free_without_data, ..*own });
        let health = service.drives.get(drive).map_err(unavailable)?.health();
        let spare = |available_bytes| spare_bytes(&DriveHealth { available_bytes, ..health.clone() });
        headroom.push(spare(free_without_data).max(filesystem.replaced_bytes) / filesystem.drives);
        if (DriveHealth { available_bytes: free_now, ..health.clone() }).fullness() == Fullness::Full && data_bytes > 0
        {
            full = Some(drive);
        }
    }
    let retry = format!("then run `cairn profile set-default {geometry}`");
    let obstacle = match full {
        _ if written.positions() > space.len() => {
            Some(format!("Too few drives accept writes for {geometry}. Add one with {ADD_DRIVE}, {retry}."))
        }
        _ if !fits(written, data_bytes, &headroom) => Some(format!(
            "{} of data does not fit on these drives as {written}. Delete objects or add a drive, {retry}.",
            bytes(data_bytes)
        )),
        Some(drive) if written.k() <= layout.standard.k() => Some(format!(
            "{} is full, and would have to hold as much with {written}. Delete objects or add a drive, {retry}.",
            Names::read(view)?.drive(drive)
        )),
        Some(drive) => Some(format!(
            "{} is too full to re-encode its data. Delete objects or move some with `cairn rebalance apply --wait`, {retry}.",
            Names::read(view)?.drive(drive)
        )),
        None => None,
    };
    let effect = |geometry: Geometry, space: &BTreeMap<DriveId, DriveSpace>, used_bytes: u64| GeometryEffect {
        geometry: geometry.to_string(),
        drives: geometry.positions(),
        survives: geometry.tolerance(),
        usable_bytes: layout.capacity(ProfileId::STANDARD, geometry, space).usable_bytes.saturating_sub(used_bytes),
    };
    Ok(GeometryChange {
        from: effect(layout.standard, &collected, 0),
        to: effect(geometry, &emptied, data_bytes),
        data_bytes,
        obstacle,
    })
}

/// A drive holds at most one chunk of each stripe, so its space counts only up to the size of one position.
pub(in crate::admin) fn fits(geometry: Geometry, data_bytes: u64, headroom: &[u64]) -> bool {
    let position_bytes = data_bytes.div_ceil(geometry.k() as u64);
    headroom.iter().map(|&free| free.min(position_bytes)).sum::<u64>() >= position_bytes * geometry.positions() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_drive_does_not_make_up_for_a_small_one() {
        let mirror = Geometry::standard_for(2);
        assert!(fits(mirror, 100, &[100, 1000]));
        assert!(!fits(mirror, 100, &[99, 1000]));
        assert!(fits(mirror, 100, &[50, 50, 1000]));
    }
}
