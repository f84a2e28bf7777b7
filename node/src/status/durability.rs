//! Whether the cluster can heal the next drive failure by itself, and the durability estimate (docs/design/durability.md).

mod chain;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::durability::{Durability, Healing, NINES_MAX};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{FindingKind, SafetyLevel};
use cairn_core::{DriveId, Geometry};
use cairn_metadata::query;
use cairn_repair::status::HealingReport;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::{RowError, RowSource};

use self::chain::Chain;

/// Large fleets of hard disks report 1 to 2%.
const ANNUAL_FAILURE_PERCENT: u8 = 2;

/// How long an operator takes to replace a drive: a weekend and a day.
const OPERATOR_SECONDS: u64 = 72 * 3600;

/// Limits of the assumed rebuild rate: about a quarter of what hard disks and 10 GbE allow with 8+4.
const ASSUMED_RATE_PER_DRIVE: u64 = 4 << 20;
const ASSUMED_RATE_PER_NODE: u64 = 40 << 20;
const ASSUMED_RATE_MAX: u64 = 1 << 30;

/// The assumed time to copy the log and the runs of a drive.
const METADATA_COPY_SECONDS: f64 = 3600.0;

/// The geometries of the profiles that are assigned to buckets.
pub(super) fn assigned_geometries(rows: &impl RowSource) -> Result<Vec<Geometry>, RowError> {
    let (profiles, mut assigned) = (query::profiles(rows)?, BTreeSet::new());
    if profiles.len() > 1 {
        BucketConfigRow::scan(rows, &[Table::BucketConfig as u8], |_, row| {
            if let BucketConfig::Profile(config) = row.config {
                assigned.insert(config.profile);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(profiles.into_iter().filter(|(id, _)| assigned.contains(id)).map(|(_, row)| row.geometry).collect())
}

/// Assumes the greatest width and the lowest tolerance among STANDARD and the `assigned` geometries. `None` while the redundancy
/// is unknown, or data is unreadable.
pub(super) fn estimate(
    status: &ClusterStatus,
    assigned: &[Geometry],
    shared_disks: &[usize],
    report: HealingReport,
) -> Option<Durability> {
    let is_healthy = |drive: &&Drive| drive.state == DriveState::Active && drive.problem.is_none();
    let healthy: Vec<&Drive> = status.drives.iter().filter(is_healthy).collect();
    let standard: Geometry = status.standard.parse().ok()?;
    let width = assigned.iter().map(|geometry| geometry.positions()).fold(standard.positions(), usize::max);
    let weakest = assigned.iter().map(|geometry| geometry.tolerance()).fold(standard.tolerance(), usize::min);
    let verdict = Some(status.verdict()).filter(|verdict| verdict.level != SafetyLevel::Unknown)?;
    let margin = usize::try_from(verdict.data.drives?).ok()?.min(weakest);
    let drive_bytes = status.drives.iter().map(|drive| drive.bytes).max()?;
    let total_bytes: u64 = status.drives.iter().map(|drive| drive.bytes).sum();
    let healing = healing(status, report, standard, assigned, &healthy, total_bytes);
    let (delay_seconds, bytes) = match healing {
        Healing::Rebuild => (report.grace.as_secs(), drive_bytes),
        Healing::Reencode => (report.grace.saturating_add(report.reencode_delay).as_secs(), total_bytes),
        _ => (OPERATOR_SECONDS, drive_bytes),
    };
    let nodes = healthy.iter().map(|drive| &drive.node).collect::<BTreeSet<_>>().len().max(1);
    // The number of nodes that can receive rebuilt chunks: the node that lost the chunk, and those without a chunk of the stripe.
    let targets = nodes.saturating_sub(width) as u64 + 1;
    let assumed =
        (ASSUMED_RATE_PER_DRIVE * healthy.len() as u64).min(ASSUMED_RATE_PER_NODE * targets).min(ASSUMED_RATE_MAX);
    let limit = status.repair.throttle.bytes_per_second_max.unwrap_or(u64::MAX);
    let rate = report.rebuild_bytes_per_second.unwrap_or(assumed).min(limit).max(1);
    let rebuild_seconds = bytes.div_ceil(rate);

    // If nothing is degraded, the smallest margin equals the tolerance of the weakest geometry that really holds data, so use
    // that.
    let has_failed = |drive: &Drive| drive.has_failed() && drive.chunks > 0;
    let is_degraded = status.data.stripes_degraded > 0 || status.drives.iter().any(has_failed);
    let tolerance = if is_degraded { weakest } else { margin };
    let data = Chain {
        drives: healthy.len() + tolerance - margin,
        drives_per_domain: if nodes >= width { healthy.len() as f64 / nodes as f64 } else { 1.0 },
        width: width.min(healthy.len() + tolerance - margin),
        tolerance,
        missing: tolerance - margin,
        failure_rate: f64::from(ANNUAL_FAILURE_PERCENT) / 100.0,
        delay_seconds: delay_seconds as f64,
        rebuild_seconds: rebuild_seconds as f64,
    };
    let log = &status.metadata;
    let has_spare = log.log_drives.len() > usize::from(log.copies) || status.nodes.len() > log.voters;
    let log_drives = log.log_drives.len() * log.voters;
    let metadata = Chain {
        drives: log_drives,
        drives_per_domain: 1.0,
        width: log_drives,
        tolerance: usize::try_from(verdict.metadata.drives?).ok()?,
        missing: 0,
        delay_seconds: if report.automatic && has_spare { report.grace.as_secs() } else { OPERATOR_SECONDS } as f64,
        rebuild_seconds: METADATA_COPY_SECONDS,
        ..data
    };
    let depends_on_one_disk =
        verdict.caveats().any(|it| it.kind == FindingKind::SharedDisk && it.level != SafetyLevel::Safe);
    let disks = healthy.len().saturating_sub(shared_disks.iter().sum()) + shared_disks.len();
    let survives_a_disk = !depends_on_one_disk && status.has_chunks();
    let data = on_disks(data, disks, shared_disks, survives_a_disk).annual_loss_probability();
    let metadata = on_disks(metadata, disks, shared_disks, !depends_on_one_disk).annual_loss_probability();
    let data = if depends_on_one_disk { data.max(f64::from(ANNUAL_FAILURE_PERCENT) / 100.0) } else { data };
    Some(Durability {
        nines: nines(data + metadata),
        data_nines: nines(data),
        metadata_nines: nines(metadata),
        annual_failure_percent: ANNUAL_FAILURE_PERCENT,
        healing,
        grace_seconds: report.automatic.then_some(report.grace.as_secs()),
        delay_seconds,
        rebuild_seconds,
        rebuild_bytes_per_second: rate,
        rate_is_measured: report.rebuild_bytes_per_second.is_some(),
        plain_copies: false,
    })
}

/// The number of working drives on each disk that has several, largest first. `disks` maps drives to their shared disk.
pub(super) fn drives_per_shared_disk(status: &ClusterStatus, disks: &BTreeMap<DriveId, DriveId>) -> Vec<usize> {
    let mut counts = BTreeMap::<DriveId, usize>::new();
    let working = status.drives.iter().filter(|drive| drive.state != DriveState::Lost && !drive.has_failed());
    let is_metadata_drive = |id: &&String| status.drives.iter().all(|drive| drive.id != **id);
    let ids = working.map(|drive| &drive.id).chain(status.metadata.log_drives.iter().filter(is_metadata_drive));
    for disk in ids.filter_map(|id| disks.get(&id.parse::<DriveId>().ok()?)) {
        *counts.entry(*disk).or_default() += 1;
    }
    let mut counts: Vec<usize> = counts.into_values().filter(|count| *count > 1).collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    counts
}

/// Converts a model of drive failures into a model of disk failures. Assumes that the disks with the most drives fail first, and
/// that each of their drives holds a chunk of the same stripe. With `survives_a_disk`, the verdict has proven that any one disk
/// can fail.
fn on_disks(chain: Chain, disks: usize, shared_disks: &[usize], survives_a_disk: bool) -> Chain {
    let Some(&largest) = shared_disks.first() else { return chain };
    let margin = chain.tolerance - chain.missing;
    let drives_on = |failed: usize| (0..failed).map(|disk| shared_disks.get(disk).unwrap_or(&1)).sum::<usize>();
    let is_survived = |&failed: &usize| drives_on(failed) <= margin || (failed == 1 && survives_a_disk);
    let tolerance = chain.missing + (1..=margin).take_while(is_survived).count();
    let drives = chain.drives.min(disks + chain.missing).max(tolerance + 1);
    let rebuild_seconds = chain.rebuild_seconds * largest as f64;
    Chain { drives, drives_per_domain: 1.0, width: chain.width.min(drives), tolerance, rebuild_seconds, ..chain }
}

/// How the cluster would heal if the largest of its healthy drives failed.
fn healing(
    status: &ClusterStatus,
    report: HealingReport,
    standard: Geometry,
    assigned: &[Geometry],
    healthy: &[&Drive],
    total_bytes: u64,
) -> Healing {
    if standard.tolerance() == 0 {
        return Healing::NeedsDrive;
    }
    let overhead = |geometry: Geometry| geometry.positions() as f64 / geometry.k() as f64;
    let (mut growth, mut all_fit) = (0.0f64, true);
    for &geometry in assigned.iter().chain([&standard]) {
        let remaining = geometry.narrowed_to(healthy.len().saturating_sub(1));
        let (Some(now), Some(remaining)) = (geometry.narrowed_to(healthy.len()), remaining) else {
            return Healing::NeedsDrive;
        };
        growth = growth.max(overhead(remaining) / overhead(now));
        all_fit &= remaining == geometry;
    }
    let sizes = healthy.iter().map(|drive| drive.bytes + drive.garbage_bytes + drive.available_bytes.unwrap_or(0));
    let capacity = sizes.clone().sum::<u64>() - sizes.max().unwrap_or(0);
    if total_bytes as f64 * growth > capacity as f64 {
        Healing::NeedsSpace
    } else if !report.automatic {
        Healing::Off
    } else if status.repair.paused {
        Healing::Paused
    } else if all_fit {
        Healing::Rebuild
    } else {
        Healing::Reencode
    }
}

/// The number of nines of durability for this probability of loss, rounded down.
fn nines(probability: f64) -> u8 {
    (-probability.log10()).clamp(0.0, f64::from(NINES_MAX)) as u8
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TB: u64 = 1_000_000_000_000;

    /// Estimates for a standalone server with 4+2, whose drives hold 10 TB and have as much free.
    fn server(drives: usize, change: impl FnOnce(&mut ClusterStatus, &mut HealingReport)) -> Durability {
        server_with(drives, &[], change)
    }

    fn server_with(
        drives: usize,
        assigned: &[Geometry],
        change: impl FnOnce(&mut ClusterStatus, &mut HealingReport),
    ) -> Durability {
        let drive =
            Drive { state: DriveState::Active, bytes: 10 * TB, available_bytes: Some(10 * TB), ..Drive::default() };
        let mut status =
            ClusterStatus { standard: "4+2".into(), drives: vec![drive; drives], ..ClusterStatus::default() };
        let log = &mut status.metadata;
        (log.survives_drives, log.copies, log.voters, log.log_drives) = (2, 3, 1, vec![String::new(); drives]);
        status.data.survives_drives = Some(2);
        let verdict = status.verdict.get_or_insert_default();
        (verdict.level, verdict.data.drives, verdict.metadata.drives) = (SafetyLevel::Degraded, Some(2), Some(2));
        let (grace, reencode_delay) = (Duration::from_secs(900), Duration::from_secs(86_400));
        let mut report = HealingReport { automatic: true, grace, reencode_delay, rebuild_bytes_per_second: None };
        change(&mut status, &mut report);
        let verdict = status.verdict.get_or_insert_default();
        verdict.data.drives = status.data.survives_drives.map(i32::from);
        verdict.metadata.drives = Some(status.metadata.survives_drives.into());
        estimate(&status, assigned, &[], report).unwrap()
    }

    #[test]
    fn healing_depends_on_drives_space_and_settings() {
        let fill = |status: &mut ClusterStatus, _: &mut HealingReport| {
            status.drives.iter_mut().for_each(|drive| drive.available_bytes = Some(TB));
        };
        for (found, healing, delay_seconds) in [
            (server(7, |_, _| {}), Healing::Rebuild, 900),
            (server(6, |_, _| {}), Healing::Reencode, 87_300),
            (server(3, |_, _| {}), Healing::NeedsDrive, OPERATOR_SECONDS),
            (server(7, fill), Healing::NeedsSpace, OPERATOR_SECONDS),
            (server(7, |_, report| report.automatic = false), Healing::Off, OPERATOR_SECONDS),
            (server(7, |status, _| status.repair.paused = true), Healing::Paused, OPERATOR_SECONDS),
        ] {
            assert_eq!((found.healing, found.delay_seconds), (healing, delay_seconds));
        }
    }

    #[test]
    fn messages_promise_only_the_repair_that_is_possible() {
        use cairn_admin_api::format::durability::{healing, pending_loss};
        let after = |drives: usize, failures: usize| {
            let mut status = ClusterStatus::default();
            let durability = server(drives, |healthy, _| status = healthy.clone());
            (status.durability, status.nodes) = (Some(durability), vec![Default::default()]);
            for drive in &mut status.drives[..failures] {
                (drive.problem, drive.chunks) = (Some("I/O error".into()), 1);
            }
            let mut verdict = status.verdict();
            verdict.data.drives = Some(2 - failures as i32);
            verdict.level = if failures > 2 { SafetyLevel::MayBeUnreadable } else { SafetyLevel::Degraded };
            status.set_verdict(verdict);
            (healing(&status, &durability), pending_loss(&status))
        };
        assert!(after(7, 1).1.unwrap().ends_with("rebuilt on the other drives"));
        assert!(after(6, 1).1.unwrap().ends_with("re-encoded later"));
        assert!(after(4, 2).1.unwrap().ends_with("too few drives would remain"));
        assert!(after(6, 1).0.starts_with("automatic") && after(6, 2).0.ends_with("no redundancy left"));
        assert_eq!(after(6, 3).1, None);
    }

    #[test]
    fn drives_on_one_disk_count_as_one() {
        let mut seen = None;
        server(8, |status, report| seen = Some((status.clone(), *report)));
        let (status, report) = seen.unwrap();
        let nines = |shared_disks: &[usize]| estimate(&status, &[], shared_disks, report).unwrap().data_nines;
        assert_eq!(nines(&[]), 6);
        assert_eq!(nines(&[2, 2, 2, 2]), 4, "4 * 3 * 0.02^2 * 7 days is 9e-5");
        assert_eq!(nines(&[8]), 1);
    }

    #[test]
    fn widest_and_weakest_assigned_geometries_count() {
        let with = |drives, geometry: &str| server_with(drives, &[geometry.parse().unwrap()], |_, _| {});
        assert_eq!([16, 17].map(|drives| with(drives, "12+2+2").healing), [Healing::Reencode, Healing::Rebuild]);
        assert_eq!(with(8, "4+1").nines, 3);
    }

    #[test]
    fn failure_that_only_the_metadata_has_noticed_counts_once() {
        let found = server(8, |status, report| {
            (status.drives[0].problem, status.drives[0].chunks) = (Some("I/O error".into()), 1);
            (status.data.survives_drives, status.data.stripes_by_margin) = (Some(1), [(2, 1)].into());
            (report.automatic, report.rebuild_bytes_per_second) = (false, Some(1 << 30));
        });
        assert_eq!(found.data_nines, 5);
    }

    #[test]
    fn estimate_follows_rate_geometry_degradation_and_metadata() {
        // 8 * 7 * 6 * 0.02^3 * (3.5 days) * (3.5 days * 5 / 7) is 1.7e-7.
        let assumed = server(8, |_, _| {});
        assert_eq!((assumed.nines, assumed.metadata_nines, assumed.rate_is_measured), (6, 10, false));
        let measured = server(8, |_, report| report.rebuild_bytes_per_second = Some(200 << 20));
        assert_eq!((measured.nines, measured.rate_is_measured), (8, true));
        assert_eq!(server(8, |status, _| status.repair.throttle.bytes_per_second_max = Some(1 << 20)).nines, 3);
        assert_eq!(server(8, |status, _| status.data.survives_drives = Some(1)).nines, 3, "a bucket with 4+1");
        let degraded =
            server(8, |status, _| (status.data.survives_drives, status.data.stripes_degraded) = (Some(0), 1));
        assert_eq!(degraded.nines, 3, "6 * 0.02 * 2.5 days is 8e-4");
        let weak_log = server(8, |status, _| status.metadata.survives_drives = 0);
        assert_eq!((weak_log.nines, weak_log.data_nines), (0, 6));
        assert_eq!([0.0, 1.5].map(nines), [NINES_MAX, 0]);
    }
}
