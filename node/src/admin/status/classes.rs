//! The drives, the stored bytes and the free space of each storage class.

use std::collections::BTreeMap;

use cairn_admin_api::api::profile::ClassUsage;
use cairn_core::Drives;
use cairn_core::capacity::Fullness;
use cairn_metadata::query;
use cairn_placement::Layout;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row, RowError, RowSource};

pub(in crate::admin) fn usage(
    rows: &impl RowSource,
    drives: &Drives,
) -> Result<BTreeMap<String, ClassUsage>, RowError> {
    let (layout, states, profiles) = (Layout::read(rows)?, drive_states(rows)?, query::profiles(rows)?);
    let (mut writable, mut total) = (Vec::new(), 0);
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
    let classes = profiles.into_iter().map(|(id, profile)| {
        let lacks_drives = layout.lacks_drives(id);
        let used = writable.iter().filter(|(drive, _)| lacks_drives || layout.belongs(id, *drive));
        let with_space = used.clone().filter(|(_, health)| health.fullness() != Fullness::Full).count();
        let usage = ClassUsage {
            drive_class: profile.drive_class,
            drives: states.keys().filter(|drive| layout.belongs(id, **drive)).count(),
            lacks_drives,
            stored_bytes: stored[&id],
            full: with_space < used.clone().count() && profile.geometry.fit(with_space).is_none(),
            free_bytes: used.map(|(_, health)| health.available_bytes).fold(0, u64::saturating_add),
        };
        (profile.class, usage)
    });
    Ok(classes.collect())
}
