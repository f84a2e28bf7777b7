//! Plans a change of STANDARD's geometry: which one the drives allow, what it gains, and whether the data fits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_admin_api::api::profile::{GeometryChange, GeometryEffect};
use cairn_admin_api::format::advice::ADD_DRIVE;
use cairn_admin_api::format::bytes;
use cairn_core::capacity::Fullness;
use cairn_core::chunk_store::DriveHealth;
use cairn_core::{DriveId, FailureDomain, Geometry, Scheme};
use cairn_metadata::View;
use cairn_placement::{DriveSpace, Layout};
use cairn_repair::plan::space::{DriveHeadroom, DriveOutlook, Reencoding, Shortage, forecast};
use cairn_repair::scan::scan_table;
use cairn_state_machine::batch::RELEASE_0_5_VERSION;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row, Table};

use super::{StatusService, survival};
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
    /// `is_too_wide` says whether a geometry exceeds the limit of the new failure domain, however its chunks are placed.
    fn read(view: &View, to: Geometry, is_too_wide: &dyn Fn(Geometry) -> bool) -> Result<Self> {
        let mut sample = Self::default();
        let mut stripes = 0;
        scan_table::<StripeRow>(view, Table::Stripe, &[Table::Stripe as u8], &mut |_, row| {
            let from = row.shape.geometry;
            let stored_bytes = u64::from(row.shape.chunk_bytes) * from.positions() as u64;
            sample.stored_bytes += stored_bytes;
            if row.profile() == ProfileId::STANDARD && (improves(from, to) || is_too_wide(from)) {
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

/// Plans the change to the `requested` scheme. Without one, plans the change to the recommended scheme, if that gains redundancy or
/// capacity and tolerates as many drive failures.
pub async fn plan(service: &StatusService, requested: Option<Scheme>) -> Result<Option<GeometryChange>> {
    // Do the linearizable read before asking for the drives' free space, so that a drive that was just added is included.
    let view = service.client.read().await?;
    let layout = Layout::read(&view)?;
    let space = of_standard(&layout, service.drive_space().await?);
    let Some(scheme) = requested.or_else(|| recommend(&layout, &space)) else { return Ok(None) };
    let mut change = estimate(service, &view, &layout, &space, scheme)?;
    let command = change.to.command();
    change.obstacle = change.obstacle.map(|it| format!("{it}, then run `{command}`."));
    let GeometryChange { from, to, .. } = &change;
    let gains_domain = scheme.domain > layout.scheme(ProfileId::STANDARD).domain;
    let gains = to.survives > from.survives || to.usable_bytes > from.usable_bytes || gains_domain;
    Ok((requested.is_some() || (gains && to.survives >= from.survives)).then_some(change))
}

/// Why STANDARD should not be changed to `scheme`, and the remedy. The text has no full stop at its end.
pub fn obstacle(
    service: &StatusService,
    view: &View,
    mut space: BTreeMap<DriveId, DriveSpace>,
    scheme: Scheme,
) -> Result<Option<String>> {
    let layout = service.topology.layout()?;
    let usable: BTreeSet<DriveId> = service.topology.usable(&layout).iter().collect();
    space.retain(|drive, _| usable.contains(drive));
    Ok(estimate(service, view, &layout, &of_standard(&layout, space), scheme)?.obstacle)
}

pub fn of_standard(layout: &Layout, mut space: BTreeMap<DriveId, DriveSpace>) -> BTreeMap<DriveId, DriveSpace> {
    space.retain(|drive, _| layout.lacks_drives(ProfileId::STANDARD) || layout.belongs(ProfileId::STANDARD, *drive));
    space
}

/// The scheme that a new installation on these drives would get, if it is wider than STANDARD and protects the data no less.
/// Otherwise one that survives a node, if STANDARD should and does not.
pub fn recommend(layout: &Layout, space: &BTreeMap<DriveId, DriveSpace>) -> Option<Scheme> {
    let shape = layout.shape(space.keys().copied());
    let current = layout.scheme(ProfileId::STANDARD);
    let default = shape.default_scheme();
    let from = current.geometry;
    let to = default.geometry;
    // Placement ignores shared disks, so a wider stripe may put more chunks on one disk. Recommend no change if drives share
    // disks, unless all are on one disk or there is no parity to lose.
    let filesystems = space.values().map(|it| it.filesystem).collect::<BTreeSet<_>>().len();
    let may_share = from.tolerance() > 0 && (2..space.len()).contains(&filesystems);
    // Do not recommend replacing a local reconstruction code: it is never a default, so an operator has chosen it.
    let has_outgrown = to.positions() > from.positions() && from.local_groups() == 0;
    let [before, after] = [current, default].map(|it| layout.survived(ProfileId::STANDARD, space.keys().copied(), it));
    let is_safe = !may_share && default.domain >= current.domain && after.is_at_least(before);
    if has_outgrown && improves(from, to) && is_safe {
        return Some(default);
    }
    if current.domain == FailureDomain::Drive && shape.nodes() >= survival::NODES_MIN {
        return shape.surviving_a_node(from);
    }
    None
}

fn estimate(
    service: &StatusService,
    view: &View,
    layout: &Layout,
    space: &BTreeMap<DriveId, DriveSpace>,
    scheme: Scheme,
) -> Result<GeometryChange> {
    let shape = layout.shape(space.keys().copied());
    let written = shape.fit_or_lower(scheme).unwrap_or(scheme);
    // Stripes are narrowed for a failure domain only once it can be stored.
    let narrows = written.domain > FailureDomain::Drive && ClusterRow::version(view)? >= RELEASE_0_5_VERSION;
    let is_too_wide = |geometry| narrows && !shape.holds(Scheme { geometry, ..written });
    let sample = Sample::read(view, written.geometry, &is_too_wide)?;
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
        to: written.geometry,
        data_bytes,
        stripe_bytes_max: sample.stripe_bytes_max,
        has_parity: sample.has_parity,
    };
    let names = Names::read(view)?;
    let obstacle = if !shape.holds(written) {
        Some(format!("Too few drives accept writes for {}. Add one with {ADD_DRIVE}", scheme.geometry))
    } else {
        let can_write = layout.shape(space.keys().copied().filter(|it| !full.contains(it))).fit(written).is_some();
        lack_of_space(layout.standard, &work, &outlooks, full.first().filter(|_| !can_write), &names)
    };
    Ok(GeometryChange {
        from: effect(layout, layout.scheme(ProfileId::STANDARD), &collected, 0),
        to: effect(layout, scheme, &emptied, data_bytes),
        data_bytes,
        obstacle,
    })
}

/// What STANDARD would provide with this scheme, once `used_bytes` of the `space` hold objects.
fn effect(layout: &Layout, scheme: Scheme, space: &BTreeMap<DriveId, DriveSpace>, used_bytes: u64) -> GeometryEffect {
    let Scheme { geometry, domain } = scheme;
    let drive_class = layout.drive_class(ProfileId::STANDARD).map(str::to_owned);
    let row = ProfileRow { drive_class, domain: Some(domain), ..ProfileRow::new("STANDARD", geometry) };
    GeometryEffect {
        geometry: geometry.to_string(),
        drives: geometry.positions(),
        survives: geometry.tolerance(),
        survival: Some(survival::of(&layout.with_profile(ProfileId::STANDARD, row), ProfileId::STANDARD)),
        usable_bytes: layout.capacity(ProfileId::STANDARD, scheme, space).usable_bytes.saturating_sub(used_bytes),
    }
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
