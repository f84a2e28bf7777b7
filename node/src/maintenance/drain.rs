//! Drains drives and nodes. `cairn_repair::plan::drain` builds and validates the plan; this module resolves names and changes drive states.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drain::{DrainPlan, DrainRequest};
use cairn_admin_api::api::drive::DriveRequest;
use cairn_admin_api::api::node::Liveness;
use cairn_admin_api::format;
use cairn_core::{ChunkStore as _, ClusterShape, DriveId, LogIndex, NodeId, Scheme};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_metadata::{Client, View};
use cairn_placement::Layout;
use cairn_repair::plan::drain::{self, Devices, DrainPlanError, Reencoding};
use cairn_repair::plan::spread::Spreader;
use cairn_repair::scan::drive_states;
use cairn_repair::{Readable, find_readable};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{Operation, Row as _};

use crate::api_error::{Result, commit, conflict, invalid, not_found, unavailable};
use crate::config::key_files::resolve;
use crate::config::takeover;
use crate::drives::names::Names;
use crate::peers::forward;
use crate::peers::rpc::FIND_UNREAD_DRIVE;
use crate::status::nodes::NodeDirectory;
use crate::status::survival::Departure;
use crate::status::{StatusService, bucket_name, transfers};

/// Longer than a node waits for a disk that hangs.
const FIND_TIMEOUT: Duration = Duration::from_secs(60);

/// Longer than the session of a dead node takes to expire.
const EARLIER_REQUESTS_WAIT_SECONDS: u32 = 90;

pub struct Drainer {
    pub nodes: Arc<NodeDirectory>,
    pub status: Arc<StatusService>,
}

pub async fn plan(drainer: Arc<Drainer>, request: DrainRequest) -> Result<DrainPlan> {
    Ok(drainer.prepare(&request).await?.0)
}

pub async fn apply(drainer: Arc<Drainer>, request: DrainRequest) -> Result<DrainPlan> {
    let (plan, changes, departure) = drainer.prepare(&request).await?;
    let mut operations = departure.confirm(request.allow_lower_redundancy)?;
    operations.extend(changes);
    if !operations.is_empty() {
        commit(&drainer.nodes.client, operations).await?;
    }
    Ok(plan)
}

/// Removes a drive that still has chunks, provided that no readable object needs them.
pub async fn abandon(drainer: Arc<Drainer>, request: DriveRequest) -> Result<DrainPlan> {
    let view = drainer.nodes.client.read().await?;
    // The state machine checks this too, because the sites can switch while the checks below are running.
    if Site::read(&view)?.is_some_and(|site| !site.is_primary()) {
        return Err(conflict(
            "only a primary can abandon a drive. A standby does not fetch lost data again, so build a new standby",
        ));
    }
    let names = Names::read(&view)?;
    let (drive, row) = names.find_drive(&request.drive, None)?;
    let status = drainer.status.cluster().await?;
    if status.unfinished_recovery().is_some() {
        return Err(conflict(
            "a recovery may still find lost data; finish it first, as `cairn recover status` advises",
        ));
    }
    if !status.drives.iter().any(|it| it.id == drive.to_string() && it.stranded) {
        return Err(conflict(format_args!(
            "{} may have data that can still be moved or rebuilt. A drive can be abandoned only once `cairn status` advises that",
            names.drive(drive)
        )));
    }
    let local = &drainer.status.local_drives;
    let is_unread = match drainer.status.cluster_view.as_ref().filter(|cluster| cluster.local.node != row.node) {
        None => local.is_attached_but_unread(drive, Path::new(&row.label)).await,
        // A dead or unknown node cannot confirm that the disk is gone, so its drives may be abandoned without that check.
        Some(_)
            if !status.nodes.iter().any(|node| node.id == row.node.to_string() && node.liveness != Liveness::Dead) =>
        {
            false
        }
        Some(cluster) => forward::call(&cluster.pool, row.node, FIND_UNREAD_DRIVE, &(drive, &row.label), FIND_TIMEOUT)
            .await
            .map_err(|error| {
                unavailable(format_args!(
                    "node {} did not confirm that the disk is gone: {error}",
                    names.node(row.node)
                ))
            })?,
    };
    if is_unread {
        return Err(conflict(format_args!(
            "{} is attached, and may have the lost data: restart its server to read it. Unmount it only if it cannot \
             be read",
            names.drive(drive)
        )));
    }
    let view = wait_for_earlier_requests(&drainer.nodes.client, row.since).await?;
    require_nothing_readable(&drainer.status, &view, drive, &names).await?;
    commit(&drainer.nodes.client, vec![Operation::AbandonDrive(drive, row.since)]).await?;
    Ok(DrainPlan { drives: [(drive.to_string(), names.drive(drive))].into(), ..DrainPlan::default() })
}

/// Refuses if anything that needs the drive can still be read.
async fn require_nothing_readable(status: &StatusService, view: &View, drive: DriveId, names: &Names) -> Result<()> {
    let reader = StripeReader::new(status.drives.clone(), CodingPool::inline(), status.faults.clone());
    match find_readable(view, &reader.uncached(), drive).await? {
        None => {}
        Some(Readable::Extent) => {
            let damage = &status.local_drives.faults().damage;
            damage.snapshot().keys().for_each(|chunk| damage.request_survey(*chunk));
            return Err(conflict(format_args!(
                "{} has data that can be read again, or that needs a drive which does not respond. Keep the drives attached; \
                 repair will move it. See `cairn status` in a few minutes",
                names.drive(drive)
            )));
        }
        Some(Readable::Copy(bucket, key)) => {
            let bucket = bucket_name(view, bucket)?;
            return Err(conflict(format_args!(
                "{:?} in bucket {bucket} is listed as unreadable, but can still be downloaded while {} remains: it was copied from \
                 the intact part of a damaged object. Download it, upload it again, and delete the listed version. If the \
                 bucket has history, see also `cairn bucket purge-history --help`",
                key.as_str(),
                names.drive(drive)
            )));
        }
        Some(Readable::Part) => {
            return Err(conflict(format_args!(
                "an unfinished upload that is listed as unreadable has an intact part on {}. Complete or abort that upload first",
                names.drive(drive)
            )));
        }
    }
    Ok(())
}

/// Waits until no node has a view from before `index`, and returns a later view. With such a view, UploadPartCopy could still
/// share data on a drive that ceased to be active at `index`.
async fn wait_for_earlier_requests(client: &Client, index: LogIndex) -> Result<View> {
    for _ in 0..EARLIER_REQUESTS_WAIT_SECONDS {
        // An idle server does not publish its read watermark.
        client.idle().record_activity();
        let view = client.read().await?;
        if SessionRow::all(&view)?.iter().all(|(_, session)| session.read_watermark >= index) {
            return Ok(view);
        }
        drop(view);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(unavailable("work that began before the drive was drained or lost is still running: try again later"))
}

impl Drainer {
    async fn prepare(&self, request: &DrainRequest) -> Result<(DrainPlan, Vec<Operation>, Departure)> {
        if request.name.is_empty() {
            return Err(invalid("name must not be empty"));
        }
        let node = if request.node { Some(self.nodes.find(&request.name).await?.0) } else { None };
        if let Some(read_only) = self.nodes.client.read_only() {
            return Err(conflict(read_only));
        }
        let view = self.nodes.client.read().await?.into_rows_only();
        let (states, names) = (drive_states(&view)?, Names::read(&view)?);
        let mut selected = match node {
            Some(node) => drives_in_use(node, &states, &names)?,
            None => [names.find_drive(&request.name, None)?.0].into(),
        };
        // A lost drive has nothing left to move once it is rebuilt, so draining it removes it at once.
        let is_rebuilt = match selected.first().filter(|drive| states[drive].state == DriveState::Lost) {
            Some(drive) => DriveLedgerRow::get(&view, drive)?.is_none_or(|ledger| ledger.chunks == 0),
            None => false,
        };
        let layout = Layout::read(&view)?;
        let plan = if request.undo {
            selected.retain(|drive| states[drive].state == DriveState::Draining);
            if selected.is_empty() {
                let name = node.map_or_else(|| names.replace_ids(&request.name), |node| names.node(node));
                return Err(conflict(format_args!("{name} is not being drained")));
            }
            drain::describe(&view, &selected)?
        } else if is_rebuilt {
            drain::describe(&view, &selected)?
        } else {
            for dir in selected.iter().filter_map(|drive| takeover::outer(Path::new(&states[drive].label))) {
                self.require_complete_takeover(&view, dir)?;
            }
            let remaining = layout.shape(layout.active_drives().without(&selected).iter());
            let plan = drain::plan(&view, &self.status.drives, &self.devices(), &selected).await?;
            plan.map_err(|error| conflict(refusal(&error, layout.scheme(ProfileId::STANDARD), &remaining)))?
        };
        let departure = if request.undo { Departure::default() } else { Departure::of(&layout, &selected) };
        let mut reencoding = Reencoding::default();
        if !request.undo && plan.chunks > 0 {
            let draining = Arc::new(departure.apply_to(layout.with_draining(&selected)));
            reencoding = drain::reencoding(&view, &Spreader::measure(draining, &self.status.drives)).await?;
        }
        drop(view);
        let written_bytes = plan.bytes.saturating_sub(reencoding.draining_bytes) + reencoding.written_bytes;
        let to = match (request.undo, is_rebuilt) {
            (true, _) => DriveState::Active,
            (false, true) => DriveState::Removed,
            (false, false) => DriveState::Draining,
        };
        let changing = selected.iter().filter(|drive| states[drive].state != to);
        let operations =
            changing.map(|&drive| Operation::SetDriveState { drive, from: states[&drive].state, to }).collect();
        let standard = departure.changes.first();
        let plan = DrainPlan {
            drives: selected.iter().map(|drive| (drive.to_string(), names.drive(*drive))).collect(),
            undo: request.undo,
            chunks: plan.chunks,
            bytes: plan.bytes,
            drives_remaining: plan.drives_left,
            headroom_bytes: plan.free_bytes,
            reencoded_stripes: reencoding.stripes,
            reencoded_bytes: reencoding.written_bytes,
            seconds: self.bytes_per_second(&selected).await.map(|rate| written_bytes.div_ceil(rate)),
            survives_drives: plan.survives_drives,
            survives_nodes_now: standard.and_then(|it| it.before.as_ref()?.nodes).unwrap_or(0),
            survives_nodes_after: standard.and_then(|it| it.after.nodes).unwrap_or(0),
            profiles: departure.changes.clone(),
        };
        Ok((plan, operations, departure))
    }

    /// The recent rate of repair, or else an estimate from the read rate of the drives.
    async fn bytes_per_second(&self, drives: &BTreeSet<DriveId>) -> Option<u64> {
        let measured = self.status.repair_status.jobs().bytes_per_second(self.status.clock.elapsed());
        match measured {
            Some(rate) => Some(rate),
            None => drain::estimate_rate(&self.status.drives, drives, &*self.status.clock).await,
        }
    }

    /// Fails if `dir` may hold MinIO files that are not yet copied, or the server's keys. A drain moves neither, so they would be
    /// lost when the operator unplugs the drained disk.
    fn require_complete_takeover(&self, view: &View, dir: &Path) -> Result<()> {
        if transfers::summarize(view, self.status.clock.wall())?.buckets_in_files > 0 {
            return Err(conflict(format_args!(
                "{} may have objects that are not copied yet; see `cairn migrate status`",
                dir.display()
            )));
        }
        let imports = &self.status.imports;
        let advice = imports.keys_problem().filter(|_| resolve(imports.state_dir()).starts_with(resolve(dir)));
        advice.map_or(Ok(()), |advice| Err(conflict(advice)))
    }

    /// The device numbers of the local drives. Drives on one device share their free space.
    fn devices(&self) -> Devices {
        let drives = self.status.local_drives.opened();
        drives
            .iter()
            .filter_map(|drive| Some((drive.drive(), std::fs::metadata(drive.dir().path()).ok()?.dev())))
            .collect()
    }
}

/// The message for a refused drain, with a remedy. If STANDARD fits on the remaining drives, only existing stripes are too wide,
/// so it suggests re-encoding them. Otherwise it suggests a narrower STANDARD.
fn refusal(error: &DrainPlanError, standard: Scheme, remaining: &ClusterShape) -> String {
    match error {
        DrainPlanError::TooFewDrives { geometry, left } if standard.geometry.positions() <= *left => format!(
            "{error}, or re-encode the existing {geometry} data as {} with `cairn profile apply BUCKET STANDARD` \
             (BUCKET is each one in `cairn bucket ls`)",
            standard.geometry
        ),
        DrainPlanError::TooFewDrives { left: 2.., .. } => {
            let narrower = remaining.fit(standard).unwrap_or_else(|| remaining.default_scheme()).geometry;
            format!("{error}, or narrow the profile with `cairn profile set-default {narrower}`")
        }
        DrainPlanError::InsufficientSpace { bytes, free_bytes } => format!(
            "{} must move, but the other drives have only {} free; delete objects or add drives",
            format::bytes(*bytes),
            format::bytes(*free_bytes)
        ),
        _ => error.to_string(),
    }
}

fn drives_in_use(node: NodeId, states: &BTreeMap<DriveId, DriveRow>, names: &Names) -> Result<BTreeSet<DriveId>> {
    let is_in_use = |row: &DriveRow| row.node == node && matches!(row.state, DriveState::Active | DriveState::Draining);
    let drives: BTreeSet<_> = states.iter().filter(|(_, row)| is_in_use(row)).map(|(drive, _)| *drive).collect();
    if drives.is_empty() {
        return Err(not_found(format_args!("node {} has no drive in use: see `cairn drive ls`", names.node(node))));
    }
    Ok(drives)
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::ErrorCode;
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    #[test]
    fn refusal_suggests_re_encoding_only_if_standard_fits() {
        let error = DrainPlanError::TooFewDrives { geometry: "6+3".parse().unwrap(), left: 8 };
        let scheme =
            |geometry: &str| Scheme { geometry: geometry.parse().unwrap(), domain: cairn_core::FailureDomain::Drive };
        let remaining = ClusterShape::new([("", 8)]);
        assert!(refusal(&error, scheme("4+2"), &remaining).contains("cairn profile apply BUCKET STANDARD"));
        assert_eq!(
            refusal(&error, scheme("6+3"), &remaining),
            format!("{error}, or narrow the profile with `cairn profile set-default 5+3`")
        );
    }

    #[test]
    fn draining_a_node_selects_its_drives_in_use() {
        let row = |node, label: &str, state| DriveRow {
            node: NodeId(node),
            weight: 1,
            state,
            since: LogIndex(1),
            changed: WallTime(0),
            label: label.to_owned(),
            class: None,
        };
        let states = BTreeMap::from([
            (DriveId(1), row(1, "disk-1", DriveState::Active)),
            (DriveId(2), row(1, "disk-2", DriveState::Draining)),
            (DriveId(3), row(2, "disk-1", DriveState::Active)),
            (DriveId(4), row(2, "disk-9", DriveState::Removed)),
        ]);
        let select = |node| drives_in_use(NodeId(node), &states, &Names::default());
        assert_eq!(select(1).unwrap(), BTreeSet::from([DriveId(1), DriveId(2)]));
        assert_eq!(select(2).unwrap(), BTreeSet::from([DriveId(3)]));
        assert_eq!(select(3).unwrap_err().0.code, ErrorCode::NotFound);
    }
}
