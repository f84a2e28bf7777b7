//! Gathers the observations for the verdict: from the repair leader, from every node, and from the local rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use cairn_admin_api::Empty;
use cairn_admin_api::api::backup::Backups;
use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::status::{ClusterStatus, DegradedObjects, ObjectCount};
use cairn_admin_api::api::verdict::SafetyLevel;
use cairn_admin_api::format::safety::standard_tolerance;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::{DriveId, Geometry, NodeId, WallTime};
use cairn_metadata::{View, query};
use cairn_placement::{DriveSpace, Layout};
use cairn_repair::execute::profile_change;
use cairn_repair::margins::{Conditions, Damage};
use cairn_repair::scan::damage::fingerprints;
use cairn_repair::status::HealingReport;
use cairn_state_machine::batch::RELEASE_0_5_VERSION;
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::topology::DriveRow;
use cairn_state_machine::{Row, RowError, RowSource};
use serde::{Deserialize, Serialize};

use super::probe::Probes;
use super::report::refusal;
use super::verdict::{self, Observations, ProfileFacts};
use super::{RPC_TIMEOUT, StatusService, backup, classes, durability, standard};
use crate::api_error::Result;
use crate::drives::names::Names;
use crate::drives::report::StorageReport;
use crate::faults::DriveErrors;
use crate::faults::condition::{self, Evidence};
use crate::peers::forward::{self, RpcError};
use crate::peers::links;
use crate::peers::rpc::REPAIR_REPORT;
use crate::peers::view::ClusterView;

/// What a node's repair daemon knows. Only the repair leader's daemon has scanned the drives.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RepairReport {
    /// The status, without a verdict.
    status: ClusterStatus,
    damage: Damage,
    /// The drives that did not respond to the last scan.
    unresponsive: BTreeSet<DriveId>,
    faults_waiting: usize,
    healing: Option<HealingReport>,
    /// Whether the last scan found damaged chunks, and is still up to date: no bad block was reported or found since, and no drive
    /// has changed its state.
    #[serde(default)]
    has_scanned_blocks: bool,
    /// The fingerprints of the damaged chunks that the last scan has examined.
    #[serde(default)]
    scanned_chunks: BTreeSet<u64>,
}

/// The limit on `RepairReport::scanned_chunks`. A node that knows of other damaged chunks counts all as wholly missing.
const SCANNED_CHUNKS_MAX: usize = 4096;

impl StatusService {
    pub async fn local_report(&self) -> Result<RepairReport> {
        // Read these first, so that the status comes from no earlier scan. It has none if this node stops leading meanwhile.
        let as_of_index = self.repair_status.redundancy().as_of_index;
        let scanned = fingerprints(&self.repair_status.unavailable().damaged);
        let status = self.local().await?;
        // Count the reports before reading the damage, so that one that is confirmed in between is not missed by both.
        let faults_waiting = self.faults.waiting();
        let mut damage = Damage::reported(&self.damage, &self.client.read_stale()).await?;
        damage.merge(&self.repair_status.redundancy().damage);
        let has_scanned_blocks = !scanned.is_empty()
            && status.data.as_of_index.is_some()
            && self.knows_only(&scanned)
            && DriveRow::all(&self.client.read_stale())?.iter().all(|(_, row)| Some(row.since) <= as_of_index);
        Ok(RepairReport {
            status,
            damage,
            unresponsive: self.repair_status.unavailable().unresponsive_drives().collect(),
            faults_waiting,
            healing: self.repair_status.progress().healing,
            has_scanned_blocks,
            scanned_chunks: scanned.into_iter().take(SCANNED_CHUNKS_MAX).collect(),
        })
    }

    /// Whether this node has no evidence of bad blocks other than the `scanned` ones.
    fn knows_only(&self, scanned: &BTreeSet<u64>) -> bool {
        // Evidence moves from the reports to the surveys, and from there to the bad blocks, so read them in that order.
        self.faults.waiting() == 0
            && self.damage.is_complete()
            && fingerprints(&self.damage.snapshot()).is_subset(scanned)
    }

    /// The repair leader's report. If the leader does not respond, the local report and an error message.
    async fn report_from(&self, leader: Option<(&ClusterView, NodeId)>) -> Result<(RepairReport, Option<String>)> {
        let Some((cluster, leader)) = leader else { return Ok((self.local_report().await?, None)) };
        match request_report(cluster, leader).await {
            Ok(mut report) => {
                report.faults_waiting += self.faults.waiting();
                // Use a linearizable read, so that the margins computed afterwards cover every acknowledged stripe.
                report.damage.merge(&Damage::reported(&self.damage, &self.client.read().await?).await?);
                report.has_scanned_blocks &= self.knows_only(&report.scanned_chunks);
                Ok((report, None))
            }
            Err(error) => {
                let reason = format!("the repair leader {leader} does not respond: {error}");
                Ok((self.local_report().await?, Some(reason)))
            }
        }
    }

    /// The state of the backups, as the repair leader sees it.
    pub async fn backups(&self) -> Result<Backups> {
        let view = self.client.read().await?.into_rows_only();
        let mut backups = backup::read(&view, &self.node, self.clock.wall())?;
        match forward::remote_repair_leader(&self.repair_status, self.cluster_view.as_ref()) {
            None => backup::add_details(&mut backups.backups, &view, &self.jobs)?,
            leader => backups.backups = Box::pin(self.report_from(leader)).await?.0.status.backups,
        }
        self.check_copies(&view, &mut backups.backups)?;
        Ok(backups)
    }

    /// The status with its verdict and its problems. `leader` is the repair leader, if it is another node.
    pub async fn assessed(&self, leader: Option<(&ClusterView, NodeId)>) -> Result<ClusterStatus> {
        self.local_drives.check_if_delayed().await;
        let (report, (probes, probed), broken_links) =
            futures::join!(Box::pin(self.report_from(leader)), self.timed_probes(), self.broken_links());
        let (report, leader_problem) = report?;
        let RepairReport { mut status, damage, mut unresponsive, faults_waiting, healing, .. } = report;
        unresponsive.extend(self.earlier.unreadable.lock().iter().copied());
        let (view, metadata) = (self.client.read_stale().into_rows_only(), self.node.status());
        let is_log_stalled = *self.earlier.stalled_at.lock() == Some(metadata.applied_index);
        let names = Names::read(&view)?;
        probes.apply(&mut status);
        probes.record_divergence(&metadata, &mut status.nodes);
        let reports = self.storage_reports(&mut status.nodes, &probes);
        self.record_failures(&mut status, &reports, &unresponsive, &names);
        self.record_failure_times(&mut status, &reports);
        self.record_conditions(&mut status, &reports);
        let space = classes::observed_space(&status, &reports);
        self.add_capacity(&mut status.classes, &space)?;

        let mut conditions = Conditions::read(&view)?;
        let failed = status.drives.iter().filter(|drive| drive.has_failed());
        conditions.failed.extend(failed.filter_map(|drive| drive.id.parse::<DriveId>().ok()));
        conditions.damage = self.remember(damage, status.data.as_of_index.is_some());
        conditions.disks = verdict::shared_disks(&reports);
        let mut margins = self.margins.margins(&conditions).await?;
        // The margins count a damaged chunk as wholly missing, so they can be negative although the other blocks still suffice.
        // If the scan has examined the bad blocks, it decides what is unreadable, so clamp the margins at zero.
        if report.has_scanned_blocks && !status.drives.iter().any(|drive| drive.has_failed()) {
            margins.iter_mut().flatten().for_each(|(_, margin)| margin.drives = margin.drives.max(0));
        }
        let shared_disks = durability::drives_per_shared_disk(&status, &conditions.disks);
        let parity_obstacle = self.parity_obstacle(&status, &view, &space)?;
        let returning_drives = self.returning_drives(&view, &status)?;
        if !returning_drives.is_empty() {
            count_lost_as_unreachable(&mut status.degraded);
        }
        status.standby = super::standby::read(&view, self.clock.wall())?;
        status.alerts.clone_from(&self.alerts.lock());
        let mut lapses = self.check_copies(&view, &mut status.backups)?;
        lapses.extend(self.check_upkeep(&AlertSettingsRow::read(&view)?, &status, &reports, &probes));
        let verdict = verdict::assess(&Observations {
            lapses,
            status: &status,
            margins,
            profiles: profile_facts(&Layout::read(&view)?),
            stores_domains: ClusterRow::version(&view)? >= RELEASE_0_5_VERSION,
            profile_changes: profile_changes(&view)?,
            reports,
            disks: conditions.disks,
            faults_waiting,
            leader_problem,
            read_only: self.client.read_only().cloned(),
            read_only_remedy: self.local_drives.read_only_remedy(),
            plain_copies: self.plain_copies(&view)?,
            parity_obstacle,
            witness_problem: self.local_drives.witness_problem(),
            hung_drives: self.local_drives.hung(&self.node),
            returning_drives,
            is_log_stalled,
            has_lost_rows: self.node.unrepairable_run().is_some() && status.metadata.voters <= 1,
            broken_links,
            names,
        });
        self.remember_level(verdict.level);
        status.set_verdict(verdict);
        self.add_durability(&mut status, &view, &shared_disks, healing)?;
        self.describe(&mut status, &probes, &probed)?;
        super::upgrade::warn_of_refused_writes(&mut status.upgrade, &*self.topology.layout()?, &space);
        Ok(status)
    }

    /// Why STANDARD should not get parity yet, if it has none.
    fn parity_obstacle(
        &self,
        status: &ClusterStatus,
        view: &View,
        space: &BTreeMap<DriveId, DriveSpace>,
    ) -> Result<Option<String>> {
        match verdict::first_parity(status) {
            Some(scheme) if standard_tolerance(status) == Some(0) => {
                standard::obstacle(self, view, space.clone(), scheme)
            }
            _ => Ok(None),
        }
    }

    /// Probes the nodes. Also returns the period, on this node's wall clock, within which they have answered.
    async fn timed_probes(&self) -> (Probes, RangeInclusive<WallTime>) {
        let started = self.clock.wall();
        let probes = Probes::of_alive(self.cluster_view.as_ref()).await;
        (probes, started..=self.clock.wall())
    }

    fn remember_level(&self, level: SafetyLevel) {
        if level != SafetyLevel::Unknown {
            self.earlier.has_unreadable_data.store(level >= SafetyLevel::MayBeUnreadable, Ordering::Relaxed);
        }
    }

    fn add_durability(
        &self,
        status: &mut ClusterStatus,
        rows: &impl RowSource,
        shared_disks: &[usize],
        healing: Option<HealingReport>,
    ) -> Result<()> {
        let assigned = durability::assigned_geometries(rows)?;
        let healing = healing.or(self.repair_status.progress().healing);
        status.durability = healing.and_then(|healing| durability::estimate(status, &assigned, shared_disks, healing));
        if let Some(durability) = &mut status.durability {
            durability.plain_copies = self.client.allows_plain_copies();
        }
        Ok(())
    }

    /// The storage report of each node that responds, by node id. A node that the repair leader calls alive, but that this node's
    /// gossip does not, is marked as suspect.
    fn storage_reports(&self, nodes: &mut [Node], probes: &Probes) -> BTreeMap<String, StorageReport> {
        let cluster = self.cluster_view.as_ref();
        let mut reports = BTreeMap::new();
        for node in nodes {
            let report = match probes.get(node) {
                _ if cluster.is_none_or(|cluster| cluster.local.node.to_string() == node.id) => {
                    Some(self.local_drives.report(Some(&self.node)))
                }
                Some(Ok(response)) => response.storage.clone(),
                // The repair leader receives that node's heartbeats, but the local node does not.
                None if node.is_alive() => {
                    node.liveness = Liveness::Suspect;
                    None
                }
                _ => None,
            };
            reports.extend(report.map(|report| (node.id.clone(), report)));
        }
        reports
    }

    async fn broken_links(&self) -> Vec<[String; 2]> {
        let Some(cluster) = &self.cluster_view else { return Vec::new() };
        let members = cluster.members.borrow().clone();
        // Include suspect nodes, because a running node may be suspect if its heartbeats are only relayed.
        let states = [cairn_cluster::Liveness::Alive, cairn_cluster::Liveness::Suspect];
        let others = states.into_iter().flat_map(|state| members.with_liveness(state)).map(|member| member.node);
        let nodes = others.chain([cluster.local.node]).collect();
        let voters = self.node.status().members.iter().filter(|it| it.is_voter).map(|it| it.node).collect();
        let broken = links::broken(&cluster.pool, &nodes, &voters).await;
        broken.into_iter().map(|(one, other)| [one.to_string(), other.to_string()]).collect()
    }

    /// The drives that work again, but whose chunks the last scan counted as missing only because the drives were declared lost.
    fn returning_drives(&self, rows: &impl RowSource, status: &ClusterStatus) -> Result<Vec<DriveId>> {
        let mut returning = Vec::new();
        for drive in status.drives.iter().filter(|drive| drive.chunks > 0 && drive.available_bytes.is_some()) {
            let Ok(id) = drive.id.parse::<DriveId>() else { continue };
            let has_returned = |row: DriveRow| Some(row.since.0) > status.data.as_of_index;
            let was_lost = drive.state == DriveState::Lost || DriveRow::get(rows, &id)?.is_some_and(has_returned);
            let works = self.drives.get(id).is_ok_and(|store| !store.has_failed());
            returning.extend((was_lost && works).then_some(id));
        }
        Ok(returning)
    }

    fn plain_copies(&self, rows: &impl RowSource) -> Result<Option<(String, Geometry)>> {
        let layout = Layout::read(rows)?;
        for (_, profile) in query::profiles(rows)? {
            if let Some(copies) = layout.plain_copies(&self.client, &self.drives, profile.geometry) {
                return Ok(Some((profile.class, copies)));
            }
        }
        Ok(None)
    }

    /// Returns all known damage. The result of a reconciliation scan replaces what was known; any other report only adds to it,
    /// so that damage is not forgotten while a new repair leader has not scanned yet.
    fn remember(&self, damage: Damage, is_from_scan: bool) -> Damage {
        let mut known = self.earlier.known_damage.lock();
        if is_from_scan {
            *known = damage;
        } else {
            known.merge(&damage);
        }
        known.clone()
    }

    /// Adds the error counts that each drive's node has stored, and the condition that follows from all that is known.
    fn record_conditions(&self, status: &mut ClusterStatus, reports: &BTreeMap<String, StorageReport>) {
        for drive in &mut status.drives {
            let Ok(id) = drive.id.parse::<DriveId>() else { continue };
            let report = reports.get(&drive.node);
            // Without a storage report for the drive, only its damaged chunks and the sum of its errors are known.
            let reported = DriveErrors { checksum: drive.damaged_chunks, ..DriveErrors::default() };
            let errors = report.and_then(|report| report.errors.get(&id)).copied();
            drive.errors = errors.map_or(drive.errors, |errors| errors.read + errors.write);
            let errors = errors.unwrap_or(reported);
            let has_fault = drive.has_failed()
                || !self.drives.get(id).is_ok_and(|store| !store.has_failed())
                || report.and_then(|report| report.log.as_ref()).is_some_and(|log| log.failed.contains(&id));
            let is_lost = drive.state == DriveState::Lost;
            drive.condition = Some(condition::decide(Evidence { errors, has_fault, can_be_dropped: false, is_lost }));
            drive.read_errors = errors.read;
            drive.write_errors = errors.write;
            drive.damaged_chunks = errors.checksum;
            drive.damaged_metadata = errors.metadata_checksum;
        }
    }

    /// Records since when each drive has failed and each node is down. The times are derived from ages on monotonic clocks, so
    /// they are right even if the wall clocks of the nodes differ.
    fn record_failure_times(&self, status: &mut ClusterStatus, reports: &BTreeMap<String, StorageReport>) {
        let now_ms = status.as_of_ms;
        for drive in status.drives.iter_mut().filter(|drive| drive.has_failed()) {
            let age_ms =
                drive.id.parse::<DriveId>().ok().and_then(|id| reports.get(&drive.node)?.failed_for_ms.get(&id));
            drive.failed_since_ms = age_ms.map(|age_ms| now_ms.saturating_sub(*age_ms));
        }
        let Some(cluster) = &self.cluster_view else { return };
        let members = cluster.members.borrow().clone();
        for node in status.nodes.iter_mut().filter(|node| !node.responds()) {
            let since = node.id.parse::<NodeId>().ok().and_then(|id| members.0.get(&id)?.silent_since);
            let age = since.map(|since| self.clock.elapsed().since(since));
            node.down_since_ms = age.map(|age| now_ms.saturating_sub(age.as_millis() as u64));
        }
    }

    /// Marks drives as failed that look healthy to the repair leader, but whose own node, this node or the last scan has seen
    /// them fail.
    fn record_failures(
        &self,
        status: &mut ClusterStatus,
        reports: &BTreeMap<String, StorageReport>,
        unresponsive: &BTreeSet<DriveId>,
        names: &Names,
    ) {
        for drive in status.drives.iter_mut().filter(|drive| drive.state != DriveState::Lost && !drive.has_failed()) {
            let Ok(id) = drive.id.parse::<DriveId>() else { continue };
            let owner = status.nodes.iter().find(|node| node.id == drive.node);
            let unreachable = |message: String| Fault::new(FaultKind::Unreachable, message);
            let refusals = [
                reports.get(&drive.node).and_then(|report| report.faults.get(&id).cloned()),
                self.drives.get(id).ok().and_then(|store| store.writable().err()),
                owner
                    .filter(|node| !node.responds())
                    .map(|node| unreachable(format!("node {} is unreachable", node.name()))),
            ];
            let refused = refusals.iter().flatten().find(|fault| !fault.is_full()).map(refusal);
            let silence =
                || unresponsive.contains(&id).then(|| unreachable("did not respond to the last scan".to_owned()));
            if let Some(problem) = refused.or_else(silence) {
                drive.problem = Some(names.replace_ids(&problem.message));
                drive.fault = Some(problem.kind);
                drive.out_of_space = false;
            }
        }
    }
}

async fn request_report(cluster: &ClusterView, leader: NodeId) -> Result<RepairReport, RpcError> {
    if cluster.members.borrow().liveness(leader) != cairn_cluster::Liveness::Alive {
        return Err(RpcError::Unreachable);
    }
    forward::call(&cluster.pool, leader, REPAIR_REPORT, &Empty {}, RPC_TIMEOUT).await
}

fn profile_facts(layout: &Layout) -> BTreeMap<ProfileId, ProfileFacts> {
    let mut facts = BTreeMap::new();
    for (id, row) in layout.profiles() {
        let shape = layout.shape(layout.expected_drives_of(id));
        facts.insert(id, ProfileFacts { class: row.class.clone(), scheme: layout.scheme(id), shape });
    }
    facts
}

/// The buckets whose data is being moved to another profile.
fn profile_changes(rows: &impl RowSource) -> Result<Vec<(String, ProfileId)>, RowError> {
    let mut changes = Vec::new();
    for (bucket, profile) in profile_change::unfinished(rows)? {
        if BucketLedgerRow::get(rows, &bucket)?.is_some_and(|ledger| ledger.bytes > 0) {
            changes.extend(BucketRow::get(rows, &bucket)?.map(|row| (row.name.to_string(), profile)));
        }
    }
    Ok(changes)
}

fn count_lost_as_unreachable(DegradedObjects { total, buckets, .. }: &mut DegradedObjects) {
    for counts in buckets.iter_mut().map(|bucket| &mut bucket.counts).chain([total]) {
        let ObjectCount { objects, versions, bytes } = std::mem::take(&mut counts.lost);
        counts.unreachable.objects = counts.unreachable.objects.saturating_add(objects);
        counts.unreachable.versions = counts.unreachable.versions.saturating_add(versions);
        counts.unreachable.bytes = counts.unreachable.bytes.saturating_add(bytes);
    }
}
