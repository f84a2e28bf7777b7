//! The capacity part of the status: which drives are full or nearly full, and which jobs that blocks.

mod holders;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::status::{Capacity, ClusterStatus, DriveCapacity, Fullness};
use cairn_admin_api::format::safety::standard_tolerance;
use cairn_core::DriveId;
use cairn_core::capacity;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Row, RowError, RowSource};

use super::report::Sources;

/// Why a job does not progress.
const NO_SPACE: &str = "too few drives have free space";
const NO_DRIVE: &str = "there is no drive to rebuild on";

/// Fills in the capacity, and marks the repair jobs that cannot progress for lack of space or drives.
pub(super) fn add(status: &mut ClusterStatus, rows: &impl RowSource, sources: &Sources<'_>) -> Result<(), RowError> {
    let measure = |drive: &Drive| {
        let health = sources.drives.get(drive.id.parse::<DriveId>().ok()?).ok()?.health();
        let state = match health.fullness() {
            capacity::Fullness::Normal => Fullness::Normal,
            capacity::Fullness::NearlyFull => Fullness::NearlyFull,
            capacity::Fullness::Full => Fullness::Full,
        };
        let (id, name, free_bytes) = (drive.id.clone(), drive.label.clone(), health.available_bytes);
        Some(DriveCapacity { id, name, state, used_percent: health.used_percent()?, free_bytes })
    };
    let active = status.drives.iter().filter(|drive| drive.state == DriveState::Active && drive.problem.is_none());
    let mut drives: Vec<DriveCapacity> = active.filter_map(measure).collect();
    drives.sort_by_key(|drive| std::cmp::Reverse((drive.state, drive.used_percent)));

    let name = |id: String| {
        let node = status.nodes.iter().find(|node| node.id == id);
        node.map_or(id, |node| node.name().to_owned())
    };
    let cluster = ClusterRow::get(rows, &())?;
    let full_nodes: Vec<String> =
        cluster.iter().flat_map(ClusterRow::full_nodes).map(|node| name(node.to_string())).collect();
    let fullest = drives.first().map_or(Fullness::Normal, |drive| drive.state);
    let with_space = drives.iter().filter(|drive| drive.state != Fullness::Full).count();
    let data_refused = status.classes.get("STANDARD").is_some_and(|standard| standard.full);

    let has_failed = status.repair.last_failure.is_some();
    let is_blocked = |kind: RepairJobKind| match kind {
        RepairJobKind::Collect | RepairJobKind::Transition => false,
        RepairJobKind::Rebuild | RepairJobKind::Drain | RepairJobKind::Rebalance => data_refused && with_space == 0,
        // Re-encoding needs less free space than client writes do, so it counts as blocked only if a repair step has also failed.
        RepairJobKind::Recode => data_refused && has_failed,
        RepairJobKind::Profile | RepairJobKind::Compact | RepairJobKind::Pack => data_refused,
    };
    for job in status.repair.jobs.iter_mut().filter(|job| job.chunks_left > 0 && is_blocked(job.kind)) {
        (job.bytes_per_second, job.seconds_left) = (None, None);
        job.blocked_by.get_or_insert_with(|| NO_SPACE.to_owned());
    }
    let is_too_few = standard_tolerance(status).is_some_and(|tolerance| drives.len() <= usize::from(tolerance));
    for job in status.repair.jobs.iter_mut().filter(|job| job.kind == RepairJobKind::Rebuild && job.chunks_left > 0) {
        if is_too_few || (status.data.stripes_needing_a_drive > 0 && status.repair.chunks_planned == 0) {
            job.blocked_by.get_or_insert_with(|| NO_DRIVE.to_owned());
        }
    }
    let state = if full_nodes.is_empty() { fullest } else { Fullness::Full };
    let (largest, freeing_bytes) = if state == Fullness::Normal {
        (None, 0)
    } else {
        holders::largest(rows, status, drives.first().and_then(|drive| filesystem_of(status, sources, &drive.id)))?
    };
    status.capacity = Capacity { state, data_refused, full_nodes, drives, largest, freeing_bytes };
    Ok(())
}

fn filesystem_of(status: &ClusterStatus, sources: &Sources<'_>, id: &str) -> Option<holders::Filesystem> {
    let health = |drive: &Drive| Some(sources.drives.get(drive.id.parse::<DriveId>().ok()?).ok()?.health());
    let drive = status.drives.iter().find(|drive| drive.id == id)?;
    let own = health(drive)?;
    // The devices of other nodes are unknown, so their drives count as one filesystem if they have the same size.
    let neighbors = status.drives.iter().filter(|other| other.node == drive.node && other.device == drive.device);
    let neighbors = neighbors.filter_map(health).filter(|other| other.total_bytes == own.total_bytes);
    Some(holders::Filesystem {
        used_bytes: own.total_bytes.saturating_sub(own.available_bytes),
        chunk_bytes: neighbors.map(|other| other.allocated_bytes).sum(),
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::capacity::Fullness;
    use cairn_core::chunk_store::DriveHealth;
    use cairn_core::units::{GIB, MIB};

    #[test]
    fn laptop_with_a_few_gib_free_is_not_nearly_full() {
        let fullness = |total_bytes, available_bytes, allocated_bytes| {
            let (writable, chunks, live_bytes, errors) = (Ok(()), 0, 0, 0);
            DriveHealth { writable, chunks, live_bytes, allocated_bytes, available_bytes, total_bytes, errors }
                .fullness()
        };
        assert_eq!(fullness(500 * GIB, 3 * GIB, 100 * MIB), Fullness::Normal);
        assert_eq!(fullness(500 * GIB, 40 * GIB, 450 * GIB), Fullness::NearlyFull);
        assert_eq!(fullness(500 * GIB, 60 * GIB, 430 * GIB), Fullness::Normal);
        assert_eq!(fullness(500 * GIB, MIB, 0), Fullness::Full);
        assert_eq!(fullness(0, 0, 0), Fullness::Normal, "a drive that does not respond is not full");
    }
}
