//! Builds the status from one view of the metadata and the state of the repair daemon.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::repair::{RepairJob, RepairJobKind, RepairStatus, StalledJob, ThrottleStatus};
use cairn_admin_api::api::status::{ClusterStatus, DataRedundancy, ExposedData, MetadataRedundancy, Usage};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::{ChunkStore as _, DriveId, Drives, MonotonicTime, WallTime};
use cairn_repair::StatusTracker;
use cairn_repair::status::jobs;
use cairn_repair::status::{Redundancy, RepairProgress};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::background::PausedJobsRow;
use cairn_state_machine::rows::bucket::{self, BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::{BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::extent::CompressionLedgerRow;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::topology::{self, DriveLedgerRow, DriveRow};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::{RowError, RowSource};

use super::{capacity, classes, degraded, engine, quarantine, recovery};
use crate::drives::names::Names;

/// The inputs of the status other than the rows.
pub(super) struct Sources<'a> {
    pub drives: &'a Drives,
    pub open: &'a [Arc<cairn_storage_node::Drive>],
    pub repair_status: &'a StatusTracker,
    pub throttle: ThrottleStatus,
    /// The monotonic clock, by which the jobs measure their rates.
    pub now: MonotonicTime,
    pub metadata: MetadataRedundancy,
    pub nodes: Vec<Node>,
    pub wall: WallTime,
}

pub(super) fn build(rows: &impl RowSource, sources: &Sources<'_>) -> Result<ClusterStatus, RowError> {
    let (redundancy, progress) = (sources.repair_status.redundancy(), sources.repair_status.progress());
    let cluster = ClusterRow::get(rows, &())?;
    let standard = ProfileRow::get(rows, &ProfileId::STANDARD)?;
    let names = Names::read(rows)?;
    let drives = drives(rows, sources, &names)?;
    let stored = usage(rows)?;
    let mut status = ClusterStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        as_of_ms: sources.wall.as_millis(),
        cluster: cluster.map(|row| row.id.to_string()).unwrap_or_default(),
        standard: standard.map(|row| row.geometry.to_string()).unwrap_or_default(),
        classes: classes::usage(rows, sources.drives)?,
        data: data(&redundancy, rows)?,
        degraded: degraded::objects(rows, sources.repair_status, &stored)?,
        metadata: sources.metadata.clone(),
        stored,
        nodes: sources.nodes.clone(),
        drives,
        repair: repair(rows, progress, sources)?,
        quarantine: quarantine::summarize(&redundancy),
        transfers: super::transfers::summarize(rows, sources.wall)?,
        ..ClusterStatus::default()
    };
    status.recovery = recovery::build(rows, &status, sources.repair_status, &names)?;
    for reason in status.repair.jobs.iter_mut().filter_map(|job| job.blocked_by.as_mut()) {
        *reason = names.replace_ids(reason);
    }
    capacity::add(&mut status, rows, sources)?;
    Ok(status)
}

fn data(scan: &Redundancy, rows: &impl RowSource) -> Result<DataRedundancy, RowError> {
    let profiles = ProfileRow::all(rows)?;
    let classes = |ids: &std::collections::BTreeSet<ProfileId>| {
        profiles.iter().filter(|(id, _)| ids.contains(id)).map(|(_, row)| row.class.clone()).collect()
    };
    Ok(DataRedundancy {
        exposed: ExposedData {
            stripes: scan.exposed.total,
            bytes_without_room: scan.exposed.bytes_without_room,
            classes_needing_consent: classes(&scan.exposed.needing_consent),
            classes_lacking_domains: classes(&scan.exposed.lacking_domains),
        },
        stripes: scan.stripes,
        stripes_by_margin: scan.stripes_by_margin.clone(),
        stripes_degraded: scan.stripes_degraded,
        stripes_lost: scan.stripes_lost,
        stripes_in_backup: scan.stripes_in_backup,
        bytes_in_backup: scan.bytes_in_backup,
        stripes_unreachable: scan.stripes_unreachable,
        stripes_narrow: scan.stripes_reshaped,
        stripes_misplaced: scan.stripes_misplaced,
        stripes_to_reencode: scan.stripes_to_reshape,
        stripes_needing_a_drive: scan.stripes_needing_a_drive,
        chunks_missing: scan.positions_missing,
        chunks_unreachable: scan.positions_unreachable,
        as_of_index: scan.as_of_index.map(|index| index.0),
        ..DataRedundancy::default()
    })
}

pub fn drive_state(state: topology::DriveState) -> DriveState {
    match state {
        topology::DriveState::Active => DriveState::Active,
        topology::DriveState::Draining => DriveState::Draining,
        topology::DriveState::Lost => DriveState::Lost,
        topology::DriveState::Removed => DriveState::Removed,
    }
}

fn is_replaced(row: &DriveRow, all: &BTreeMap<DriveId, DriveRow>) -> bool {
    // A successor has the lost drive's path, or was added by the log entry that declared that drive lost.
    let is_successor = |other: &DriveRow| {
        let has_same_path = !row.label.is_empty() && other.label == row.label;
        other.state == topology::DriveState::Active
            && other.node == row.node
            && (has_same_path || other.since == row.since)
    };
    row.state == topology::DriveState::Lost && all.values().any(is_successor)
}

/// The drives that the status shows. It omits removed drives, drives from before a restore, and replaced drives whose chunks are
/// rebuilt. Repair marks the last kind as removed only later, and not at all if the successor merely has the same path.
pub(super) fn listed_drives(rows: &impl RowSource) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    let all = cairn_repair::scan::drive_states(rows)?;
    let mut listed = BTreeMap::new();
    for (id, row) in all.iter().filter(|(_, row)| row.state != topology::DriveState::Removed && !row.is_former()) {
        if !is_replaced(row, &all) || DriveLedgerRow::get(rows, id)?.is_some_and(|ledger| ledger.chunks > 0) {
            listed.insert(*id, row.clone());
        }
    }
    Ok(listed)
}

fn drives(rows: &impl RowSource, sources: &Sources<'_>, names: &Names) -> Result<Vec<Drive>, RowError> {
    let mut drives = Vec::new();
    let listed = listed_drives(rows)?;
    let scan = sources.repair_status.redundancy();
    for (id, row) in &listed {
        let ledger = DriveLedgerRow::get(rows, id)?.unwrap_or_default();
        let stranded = Some(row.since) <= scan.as_of_index && ledger.chunks > 0 && scan.stranded_drives.contains(id);
        drives.push(Drive {
            replaced: is_replaced(row, &listed),
            stranded,
            ..drive(*id, row.clone(), ledger, sources, names)
        });
    }
    drives.sort_by(|a, b| (a.label.len(), &a.label, a.state).cmp(&(b.label.len(), &b.label, b.state)));
    Ok(drives)
}

/// Words a fault for a drive's `problem` field in the status.
pub(super) fn refusal(fault: &Fault) -> Fault {
    Fault::new(fault.kind, format!("does not accept writes: {}", fault.message))
}

fn drive(id: DriveId, row: DriveRow, ledger: DriveLedgerRow, sources: &Sources<'_>, names: &Names) -> Drive {
    let (state, health) = (drive_state(row.state), sources.drives.get(id).map(|store| store.health()));
    let open = sources.open.iter().find(|open| open.drive() == id);
    let problem = match &health {
        _ if state == DriveState::Lost => None,
        Err(error) => Some(Fault::new(FaultKind::Unreachable, error.to_string())),
        Ok(health) => health.writable.as_ref().err().map(refusal),
    };
    let health = health.ok();
    // A drive reports a size of zero when its filesystem cannot be queried.
    let mounted = health.as_ref().filter(|health| health.total_bytes > 0);
    Drive {
        id: id.to_string(),
        label: names.drive(id),
        address: names.address(row.node).map(str::to_owned),
        path: row.label,
        class: row.class,
        node: row.node.to_string(),
        state,
        replaced: false,
        stranded: false,
        condition: None,
        damaged_metadata: 0,
        read_errors: 0,
        write_errors: 0,
        failed_since_ms: (state == DriveState::Lost).then_some(row.changed.as_millis()),
        out_of_space: problem.as_ref().is_some_and(Fault::is_full),
        fault: problem.as_ref().map(|problem| problem.kind),
        problem: problem.map(|problem| names.replace_ids(&problem.message)),
        chunks: ledger.chunks,
        bytes: ledger.bytes,
        garbage_bytes: ledger.garbage_bytes,
        allocated_bytes: health.as_ref().map(|health| health.allocated_bytes),
        available_bytes: mounted.map(|health| health.available_bytes),
        device: mounted.and(open).and_then(|open| std::fs::metadata(open.dir().path()).ok()).map(|dir| dir.dev()),
        errors: health.map_or(0, |health| health.errors),
        damaged_chunks: open.map_or(0, |open| open.damaged_chunks()),
        engine: open.map(|open| engine::stats(open)),
    }
}

/// Whether any bucket has Object Lock, lifecycle rules or history, all of which measure periods with the log's clock.
pub(super) fn has_periods(rows: &impl RowSource) -> Result<bool, RowError> {
    for (id, bucket) in BucketRow::all(rows)? {
        if bucket.lock.is_some() || BucketConfigRow::get(rows, &(id, ConfigKind::Lifecycle))?.is_some() {
            return Ok(true);
        }
    }
    Ok(HistoryRow::all(rows)?.iter().any(|(_, history)| history.settings.is_some()))
}

fn usage(rows: &impl RowSource) -> Result<Usage, RowError> {
    let ledgers = BucketLedgerRow::all(rows)?;
    let bytes_in_metadata = InlineLedgerRow::get(rows, &())?.map_or(0, |ledger| ledger.bytes);
    let compressed = CompressionLedgerRow::get(rows, &())?.unwrap_or_default();
    let mut total = Usage {
        bytes_in_metadata,
        compressed_bytes: compressed.logical_bytes,
        compression_saved_bytes: compressed.logical_bytes.saturating_sub(compressed.stored_bytes),
        ..Usage::default()
    };
    for (id, ledger) in ledgers {
        total.buckets += 1;
        total.objects += ledger.objects;
        total.versions += ledger.versions;
        total.bytes = total.bytes.saturating_add(ledger.bytes);
        let uploads = BucketUploadsRow::get(rows, &id)?.unwrap_or_default();
        total.upload_bytes = total.upload_bytes.saturating_add(uploads.bytes);
        let Some(row) = BucketRow::get(rows, &id)? else { continue };
        let settings = HistoryRow::get(rows, &id)?.and_then(|history| history.configured());
        let has_history = settings.is_some_and(|it| it.window > 0 || it.schedule.is_some());
        total.buckets_with_undo += u64::from(has_history || row.versioning == bucket::Versioning::Enabled);
        let Some(quota) = row.quota else { continue };
        let usage = bucket::Usage::of(&ledger, &uploads);
        let is_near = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used >= limit - limit / 10);
        total.quotas += 1;
        total.quotas_nearly_full +=
            u64::from(is_near(usage.bytes, quota.bytes) || is_near(usage.objects, quota.object_limit()));
    }
    HistoryRow::scan(rows, &[Table::History as u8], |_, history| {
        total.history_bytes = total.history_bytes.saturating_add(history.bytes());
        total.past_bytes = total.past_bytes.saturating_add(history.past_bytes);
        total.history_limits_reached += u64::from(history.is_at_limit() && !history.deleted);
        ControlFlow::Continue(())
    })?;
    JobRow::scan(rows, &[Table::Job as u8], |_, job| {
        total.history_jobs += u64::from(job.state == JobState::Running);
        ControlFlow::Continue(())
    })?;
    Ok(total)
}

/// Marks a job as blocked if it is paused. The pause is read from the metadata, so it shows before the daemon has noticed it.
fn job(job: RepairJob, paused: bool, paused_jobs: &PausedJobsRow) -> RepairJob {
    let name = job.kind.job().name;
    let moves_data = job.kind != RepairJobKind::Collect && job.chunks_left > 0;
    let blocked_by = if paused && moves_data {
        Some(jobs::PAUSED.to_owned())
    } else if paused_jobs.contains(name) && moves_data {
        Some(StalledJob::paused(name).message)
    } else {
        job.blocked_by
    };
    RepairJob { blocked_by, ..job }
}

fn repair(rows: &impl RowSource, progress: RepairProgress, sources: &Sources<'_>) -> Result<RepairStatus, RowError> {
    let settings = RepairSettingsRow::get(rows, &())?.unwrap_or_default();
    let paused_jobs = PausedJobsRow::read(rows)?;
    Ok(RepairStatus {
        chunks_planned: progress.planned,
        stripes_planned: progress.reshapes_planned,
        stripes_reencoded: progress.stripes_reshaped,
        hold_reason: progress.hold_reason,
        waiting_for_a_drive: progress.waiting_for_a_drive,
        chunks_rebuilt: progress.positions_moved,
        bytes_rebuilt: progress.bytes_moved,
        objects_packed: progress.inline_extents_moved,
        stripes_compacted: progress.stripes_compacted,
        bytes_compacted: progress.bytes_compacted,
        chunks_collected: progress.chunks_collected,
        orphans_marked: progress.orphans_condemned,
        failures: progress.failures,
        last_failure: progress.last_failure,
        restarted_tasks: Vec::new(),
        stalled_jobs: paused_jobs.names.iter().map(|job| StalledJob::paused(job)).collect(),
        jobs: sources
            .repair_status
            .jobs()
            .describe(sources.now, settings.paused)
            .into_iter()
            .map(|each| job(each, settings.paused, &paused_jobs))
            .collect(),
        node: cairn_repair::lease::leader(rows)?.map(|leader| leader.node.to_string()),
        paused: settings.paused,
        rebalancing: settings.rebalance.is_some(),
        throttle: ThrottleStatus {
            bytes_per_second_max: settings.bytes_per_second,
            automatic: !settings.ignore_client_load,
            ..sources.throttle
        },
    })
}

#[cfg(test)]
mod tests {
    use cairn_core::{BucketId, LogIndex, NodeId};
    use cairn_state_machine::MapRows;

    use super::*;

    #[test]
    fn work_of_a_paused_job_is_blocked() {
        let paused_jobs = PausedJobsRow { names: vec!["profile-change".to_owned()] };
        let reason =
            |kind| job(RepairJob { kind, chunks_left: 1, ..RepairJob::default() }, false, &paused_jobs).blocked_by;
        assert!(reason(RepairJobKind::Profile).unwrap().contains("cairn jobs resume profile-change"));
        assert_eq!(reason(RepairJobKind::Rebuild), None);
    }

    #[test]
    fn replaced_drive_is_listed_until_it_is_rebuilt() {
        let is_listed = |node, label: &str, since, chunks| {
            let new = DriveRow {
                node: NodeId(1),
                weight: 1,
                state: topology::DriveState::Active,
                since: LogIndex(9),
                changed: WallTime(0),
                label: "/a".to_owned(),
                class: None,
            };
            let state = topology::DriveState::Lost;
            let old =
                DriveRow { node: NodeId(node), state, since: LogIndex(since), label: label.to_owned(), ..new.clone() };
            let mut rows = MapRows::default();
            rows.0.insert(DriveRow::key(&DriveId(1)), old.encode());
            rows.0.insert(DriveRow::key(&DriveId(2)), new.encode());
            rows.0.insert(DriveLedgerRow::key(&DriveId(1)), DriveLedgerRow { chunks, ..Default::default() }.encode());
            listed_drives(&rows).unwrap().contains_key(&DriveId(1))
        };
        assert!(!is_listed(1, "/a", 5, 0) && !is_listed(1, "/b", 9, 0));
        assert!(is_listed(1, "/a", 9, 1) && is_listed(1, "/b", 5, 0) && is_listed(2, "/a", 9, 0));
    }

    #[test]
    fn total_of_many_full_buckets_saturates() {
        let full = BucketLedgerRow { objects: 1, versions: 1, bytes: bucket::USAGE_BYTES_MAX };
        let rows = MapRows((0..2000).map(|id| (BucketLedgerRow::key(&BucketId(id)), full.encode())).collect());
        assert_eq!(usage(&rows).unwrap().bytes, u64::MAX);
    }
}
