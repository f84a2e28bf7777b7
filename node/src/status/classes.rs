//! The drives, the stored bytes and the usable capacity of each storage class.

use std::collections::BTreeMap;

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::profile::ClassUsage;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::capacity::Fullness;
use cairn_core::{DriveId, Drives};
use cairn_metadata::query;
use cairn_placement::{DriveSpace, Layout, Shortage, UsableDrives};
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row, RowError, RowSource};

use super::StatusService;
use super::probe::Probes;
use crate::api_error::Result;
use crate::drives::report::StorageReport;

impl StatusService {
    /// The free space of the drives that accept writes or are full, as input for [`Layout::capacity`].
    pub async fn drive_space(&self) -> Result<BTreeMap<DriveId, DriveSpace>> {
        let probes = Probes::of_alive(self.cluster_view.as_ref()).await;
        let mut free = Vec::new();
        for drive in self.topology.layout()?.active_drives().iter() {
            let Ok(store) = self.drives.get(drive) else { continue };
            match store.writable() {
                Ok(()) => free.push((drive, store.health().available_bytes)),
                Err(fault) if fault.is_full() => free.push((drive, 0)),
                Err(_) => {}
            }
        }
        let local = self.local_drives.report(None);
        Ok(with_filesystems(free.into_iter(), probes.storage_reports().chain([&local])))
    }

    /// Adds the usable capacity, computed from `space`, to the `classes` that [`usage`] has returned.
    pub fn add_capacity(
        &self,
        classes: &mut BTreeMap<String, ClassUsage>,
        space: &BTreeMap<DriveId, DriveSpace>,
    ) -> Result<()> {
        let layout = self.topology.layout()?;
        let view = self.client.read_stale().into_rows_only();
        let is_metadata_full = ClusterRow::get(&view, &())?.iter().flat_map(ClusterRow::full_nodes).next().is_some();
        for (id, profile) in query::profiles(&view)? {
            let Some(usage) = classes.get_mut(&profile.class) else { continue };
            let capacity = layout.capacity(id, layout.wanted_scheme(&self.client, &self.drives, id), space);
            usage.survival = Some(super::survival::of(&layout, id));
            usage.free_bytes = capacity.free_bytes;
            usage.usable_bytes = Some(if usage.full || is_metadata_full { 0 } else { capacity.usable_bytes });
            usage.stranded_bytes = Some(capacity.stranded_bytes);
        }
        Ok(())
    }
}

/// Like [`StatusService::drive_space`], from what a status has already observed.
pub(super) fn observed_space(
    status: &ClusterStatus,
    reports: &BTreeMap<String, StorageReport>,
) -> BTreeMap<DriveId, DriveSpace> {
    let free = |drive: &Drive| match drive.problem {
        None => Some((drive.id.parse().ok()?, drive.available_bytes?)),
        Some(_) if drive.out_of_space => Some((drive.id.parse().ok()?, 0)),
        Some(_) => None,
    };
    with_filesystems(status.drives.iter().filter_map(free), reports.values())
}

/// Groups the drives by filesystem, according to `reports`. A drive that no report describes counts as a filesystem of its own.
fn with_filesystems<'a>(
    free: impl Iterator<Item = (DriveId, u64)>,
    reports: impl Iterator<Item = &'a StorageReport>,
) -> BTreeMap<DriveId, DriveSpace> {
    let disks: BTreeMap<_, _> = reports.flat_map(|report| &report.disks).collect();
    let mut first_drives = BTreeMap::new();
    let mut space = BTreeMap::new();
    for (drive, free_bytes) in free {
        let name = disks.get(&drive).and_then(|names| names.last());
        let filesystem = name.map_or(drive, |name| *first_drives.entry(name).or_insert(drive));
        space.insert(drive, DriveSpace { filesystem, free_bytes });
    }
    space
}

/// The usage of each storage class, computed without other nodes. It omits the usable capacity, and its free space is the plain
/// sum over the drives.
pub fn usage(rows: &impl RowSource, drives: &Drives) -> Result<BTreeMap<String, ClassUsage>, RowError> {
    let layout = Layout::read(rows)?;
    let states = drive_states(rows)?;
    let profiles = query::profiles(rows)?;
    let mut writable = Vec::new();
    let mut total = 0;
    for &drive in states.keys() {
        total += DriveLedgerRow::get(rows, &drive)?.unwrap_or_default().bytes;
        let health = drives.get(drive).ok().filter(|_| layout.is_active(drive)).map(|store| store.health());
        writable.extend(health.filter(|health| health.writable.is_ok()).map(|health| (drive, health)));
    }
    let mut stored = BTreeMap::new();
    for (id, _) in profiles.iter().filter(|(id, _)| *id != ProfileId::STANDARD) {
        stored.insert(*id, ProfileLedgerRow::get(rows, id)?.map(|ledger| ledger.bytes));
    }
    let others: Option<u64> = stored.values().copied().sum();
    stored.insert(ProfileId::STANDARD, others.and_then(|others| total.checked_sub(others)));
    let fullness = |drive| drives.get(drive).map_or(Fullness::Normal, |store| store.health().fullness());
    let classes = profiles.into_iter().map(|(id, profile)| {
        let lacks_drives = layout.lacks_drives(id);
        let used = writable.iter().filter(|(drive, _)| lacks_drives || layout.belongs(id, *drive));
        let up: UsableDrives = used.clone().map(|(drive, _)| *drive).collect();
        let normal = up.iter().filter(|&drive| fullness(drive) == Fullness::Normal);
        let written = layout.scheme_for_write(id, layout.scheme(id), &up, &|drive| fullness(drive) == Fullness::Full);
        let usage = ClassUsage {
            drive_class: profile.drive_class,
            drives: states.keys().filter(|drive| layout.belongs(id, **drive)).count(),
            lacks_drives,
            usable_bytes: None,
            stranded_bytes: None,
            stored_bytes: stored[&id],
            full: written == Err(Shortage::Space),
            has_room: layout.shape(normal).fit(layout.scheme(id)).is_some(),
            survival: None,
            free_bytes: used.map(|(_, health)| health.available_bytes).fold(0, u64::saturating_add),
        };
        (profile.class, usage)
    });
    Ok(classes.collect())
}
