//! Plans a change of STANDARD's geometry: which one the drives allow, what it gains, and whether the data fits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_admin_api::api::profile::{GeometryChange, GeometryEffect, StandardPlan};
use cairn_admin_api::format::advice::ADD_DRIVE;
use cairn_admin_api::format::bytes;
use cairn_core::capacity::Fullness;
use cairn_core::chunk_store::DriveHealth;
use cairn_core::{DriveId, Geometry};
use cairn_metadata::View;
use cairn_placement::{DriveSpace, Layout};
use cairn_repair::plan::space::{DriveHeadroom, DriveOutlook, Reencoding, Shortage, forecast};
use cairn_repair::scan::scan_table;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row, Table};

use super::StatusService;
use crate::api_error::Result;
use crate::drives::names::Names;

/// No ledger counts stripes by geometry, so the plan extrapolates from a sample of this many stripes.
const SAMPLE_STRIPES_MAX: usize = 16 * 1024;

/// The sizes of the sampled stripes.
#[derive(Default)]
struct Sample {
    stored_bytes: u64,
    /// The stored size, with parity, of the stripes that would be re-encoded.
    replaced_bytes: u64,
    /// The size of those stripes without parity.
    data_bytes: u64,
    stripe_bytes_max: u64,
    has_parity: bool,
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
                sample.stripe_bytes_max = sample.stripe_bytes_max.max(row.shape.data_bytes());
                sample.has_parity |= from.tolerance() > 0;
            }
            stripes += 1;
            Ok(if stripes < SAMPLE_STRIPES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(sample)
    }

    /// Scales `part` from the size of the sample to a total of `stored_bytes`.
    fn extrapolate(&self, part: u64, stored_bytes: u64) -> u64 {
        (u128::from(part) * u128::from(stored_bytes) / u128::from(self.stored_bytes.max(1))) as u64
    }
}

/// Whether repair would re-encode an intact stripe from the geometry `from` to `to`.
fn improves(from: Geometry, to: Geometry) -> bool {
    to.tolerance() > from.tolerance() || (to.tolerance() == from.tolerance() && to.k() > from.k())
}

#[derive(Default)]
struct Filesystem {
    drives: u64,
    garbage_bytes: u64,
    replaced_bytes: u64,
}

/// Plans the change to the `requested` geometry. Without one, plans the change to the recommended geometry, if that gains
/// redundancy or capacity.
pub async fn plan(service: &StatusService, requested: Option<Geometry>) -> Result<StandardPlan> {
    // Do the linearizable read before asking for the drives' free space, so that a drive that was just added is included.
    let view = service.client.read().await?;
    let layout = Layout::read(&view)?;
    let space = of_standard(&layout, service.drive_space().await?);
    let Some(geometry) = requested.or_else(|| recommend(&layout, &space)) else { return Ok(StandardPlan::default()) };
    let mut change = estimate(service, &view, &layout, &space, geometry)?;
    change.obstacle = change.obstacle.map(|it| format!("{it}, then run `cairn profile set-default {geometry}`."));
    let is_better = change.to.survives > change.from.survives || change.to.usable_bytes > change.from.usable_bytes;
    Ok(StandardPlan { change: (requested.is_some() || is_better).then_some(change) })
}

/// Why STANDARD should not be changed to `geometry`, and the remedy. The text has no full stop at its end.
pub fn obstacle(
    service: &StatusService,
    view: &View,
    mut space: BTreeMap<DriveId, DriveSpace>,
    geometry: Geometry,
) -> Result<Option<String>> {
    let layout = service.topology.layout()?;
    let usable: BTreeSet<DriveId> = service.topology.usable(&layout).iter().collect();
    space.retain(|drive, _| usable.contains(drive));
    Ok(estimate(service, view, &layout, &of_standard(&layout, space), geometry)?.obstacle)
}

fn of_standard(layout: &Layout, mut space: BTreeMap<DriveId, DriveSpace>) -> BTreeMap<DriveId, DriveSpace> {
    space.retain(|drive, _| layout.lacks_drives(ProfileId::STANDARD) || layout.belongs(ProfileId::STANDARD, *drive));
    space
}

/// The default geometry for this many drives, unless STANDARD already has it or an operator has chosen otherwise.
pub fn propose(standard: Option<&ProfileRow>, drives: usize) -> Option<Geometry> {
    let default = Geometry::standard_for(drives);
    // Keep a local reconstruction code that fits the drives: it is never a default, so an operator has chosen it.
    let is_fitting_lrc = |geometry: Geometry| geometry.local_groups() > 0 && geometry.positions() <= drives;
    let is_current = standard
        .is_some_and(|row| row.drive_class.is_some() || row.geometry == default || is_fitting_lrc(row.geometry));
    (!is_current).then_some(default)
}

/// The geometry that a new installation on these drives would get, unless it protects the data less in any way.
fn recommend(layout: &Layout, space: &BTreeMap<DriveId, DriveSpace>) -> Option<Geometry> {
    let from = layout.standard;
    let to = Geometry::standard_for(space.len());
    // Placement ignores shared disks, so a wider stripe may put more chunks on one disk. Recommend no change if drives share
    // disks, unless all are on one disk or there is no parity to lose.
    let filesystems = space.values().map(|it| it.filesystem).collect::<BTreeSet<_>>().len();
    let may_share = from.tolerance() > 0 && (2..space.len()).contains(&filesystems);
    // Do not recommend replacing a local reconstruction code: it is never a default, so an operator has chosen it.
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
    let mut outlooks = Vec::new();
    let mut full = Vec::new();
    for (&drive, own) in space {
        let filesystem = &filesystems[&own.filesystem];
        let free_now = own.free_bytes.saturating_add(filesystem.garbage_bytes);
        let free_without_data = free_now.saturating_add(filesystem.replaced_bytes);
        collected.insert(drive, DriveSpace { free_bytes: free_now, ..*own });
        emptied.insert(drive, DriveSpace { free_bytes: free_without_data, ..*own });
        // A drive that has just been closed offers no space.
        let Ok(store) = service.drives.get(drive) else { continue };
        let health = DriveHealth { available_bytes: free_now, ..store.health() };
        outlooks.push(DriveOutlook {
            headroom: DriveHeadroom::new(drive, &health, 0),
            replaced_bytes: filesystem.replaced_bytes,
            drives: filesystem.drives,
        });
        full.extend((health.fullness() == Fullness::Full).then_some(drive));
    }
    let work = Reencoding {
        to: written,
        data_bytes,
        stripe_bytes_max: sample.stripe_bytes_max,
        has_parity: sample.has_parity,
    };
    let names = Names::read(view)?;
    let obstacle = if written.positions() > space.len() {
        Some(format!("Too few drives accept writes for {geometry}. Add one with {ADD_DRIVE}"))
    } else {
        let can_write = written.fit(space.len() - full.len()).is_some();
        lack_of_space(layout.standard, &work, &outlooks, full.first().filter(|_| !can_write), &names)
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

/// Why the drives have no room for `work`. `blocking` is a full drive without which too few would accept the new stripes.
fn lack_of_space(
    from: Geometry,
    work: &Reencoding,
    outlooks: &[DriveOutlook],
    blocking: Option<&DriveId>,
    names: &Names,
) -> Option<String> {
    let Reencoding { to, data_bytes, .. } = *work;
    // Re-encoding frees space on a full drive only if the new stripes are wider, so that each chunk is smaller.
    let is_wider = to.k() > from.k();
    let make_space = format!("Delete objects or add a drive with {ADD_DRIVE}");
    match forecast(work, outlooks) {
        Err(Shortage::Capacity) => {
            Some(format!("{} of data does not fit on these drives as {to}. {make_space}", bytes(data_bytes)))
        }
        Err(Shortage::FullDrive(drive)) => {
            let remedy =
                if is_wider { "Delete objects or move some with `cairn rebalance apply --wait`" } else { &make_space };
            Some(format!("{} is too full to re-encode its data. {remedy}", names.drive(drive)))
        }
        Ok(()) => blocking.filter(|_| !is_wider).map(|drive| {
            format!("{} is too full for new data, which {to} would have to refuse. {make_space}", names.drive(*drive))
        }),
    }
}
