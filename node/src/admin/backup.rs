//! Handlers that configure, list and verify the backups of the metadata. `cairn_backup::BackupDaemon` writes them.

pub(super) mod external;
pub(super) mod verify;

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::backup::{self as api, BackupContents, BackupRange, BackupRequest, Backups};
use cairn_admin_api::format::backup::name;
use cairn_backup::{BackupError, DataPoint, Repository};
use cairn_core::{Clock, Entropy};
use cairn_jobs::Jobs;
use cairn_offsite::RelocationCheck;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, LogPoint};
use cairn_state_machine::rows::pack::CopyLedgerRow;

use super::AdminDeps;
use super::node::NodeDirectory;
use crate::api_error::{Result, commit, conflict, unavailable};
use crate::backup::BackupAccess;
use crate::status::StatusService;
use crate::status::backup::{self as status, point};

pub(super) struct BackupService {
    jobs: Jobs,
    status: Arc<StatusService>,
    access: Arc<BackupAccess>,
    nodes: NodeDirectory,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    verifications: verify::Verifications,
    relocation: tokio::sync::Mutex<RelocationCheck>,
}

impl BackupService {
    pub(super) fn new(deps: &AdminDeps, status: Arc<StatusService>) -> Self {
        Self {
            status,
            jobs: deps.jobs.clone(),
            access: deps.backups.clone(),
            nodes: NodeDirectory::new(deps),
            clock: deps.clock.clone(),
            entropy: deps.entropy.clone(),
            verifications: verify::Verifications::default(),
            relocation: tokio::sync::Mutex::default(),
        }
    }

    /// An enabled backup, and its row.
    async fn open(&self, target: api::BackupTarget) -> Result<(Repository, BackupRow)> {
        let key = match target {
            api::BackupTarget::Drives => BackupTarget::Drives,
            api::BackupTarget::External => BackupTarget::External,
        };
        let row = BackupRow::of(&self.nodes.client.read().await?, key)?;
        let repository = match &row.destination {
            _ if !row.enabled => return Err(conflict(format_args!("the {} is not enabled", name(target)))),
            Some(destination) => self.access.external(destination).map_err(conflict)?,
            None => self.access.on_drives.clone(),
        };
        Ok((repository, row))
    }

    /// Why data depends on the external backup, and how to end that.
    async fn sole_copy(&self) -> Result<Option<&'static str>> {
        let totals = CopyLedgerRow::read(&self.nodes.client.read().await?)?.totals;
        if totals.remote_bytes > 0 {
            return Ok(Some(
                "it has the only copy of the data in remote storage classes: delete those objects, or move them back with a lifecycle transition to STANDARD. Noncurrent versions and forks need their own rules, and data that only history or a snapshot keeps must expire first",
            ));
        }
        if totals.live_bytes == 0 {
            return Ok(None);
        }
        Ok(self.drives_may_lack_data().await?.then_some("it may have the only copy of some data: wait until `cairn status` shows that the drives have it all, and see `cairn unreadable`"))
    }

    async fn drives_may_lack_data(&self) -> Result<bool> {
        Ok(self.status.cluster().await?.verdict().data.drives < Some(0))
    }

    async fn change(&self, change: BackupChange) -> Result<Empty> {
        commit(&self.nodes.client, vec![Operation::Backup(change)]).await.map(|()| Empty {})
    }
}

pub(super) async fn get(service: Arc<BackupService>, _: Empty) -> Result<Backups> {
    let view = service.nodes.client.read().await?;
    Ok(status::read(&view, &service.nodes.raft, service.clock.wall())?)
}

pub(super) async fn enable_drives(service: Arc<BackupService>, _: Empty) -> Result<Empty> {
    service.change(BackupChange::SetDrives(true)).await
}

pub(super) async fn disable(service: Arc<BackupService>, BackupRequest { target }: BackupRequest) -> Result<Empty> {
    let change = match target {
        api::BackupTarget::Drives => BackupChange::SetDrives(false),
        api::BackupTarget::External => {
            if let Some(reason) = service.sole_copy().await? {
                return Err(conflict(format_args!("the external backup cannot be disabled, because {reason}")));
            }
            BackupChange::SetExternal(None)
        }
    };
    service.change(change).await
}

pub(super) async fn list(
    service: Arc<BackupService>,
    BackupRequest { target }: BackupRequest,
) -> Result<BackupContents> {
    let catalog = service.open(target).await?.0.catalog().await.map_err(unavailable)?;
    if target == api::BackupTarget::External && catalog.file_count() == 0 {
        return Err(unavailable(BackupError::NoLabel));
    }
    let ranges = catalog.ranges().into_iter();
    let ranges = ranges.map(|it| BackupRange { timeline: it.timeline.0, first: point(it.first), last: point(it.last) });
    let ledger = match target {
        api::BackupTarget::External => CopyLedgerRow::read(&service.nodes.client.read().await?)?,
        api::BackupTarget::Drives => CopyLedgerRow::default(),
    };
    let mut points = catalog.points();
    points.retain(|point| point.is_complete && Some(point.index) > ledger.last_loss);
    let position = |it: &DataPoint| point(LogPoint { index: it.index, time: it.time });
    let range = |points: &[DataPoint]| BackupRange {
        timeline: points[0].timeline.0,
        first: position(&points[0]),
        last: position(&points[points.len() - 1]),
    };
    let data_ranges = points.chunk_by(|one, next| one.timeline == next.timeline).map(range).collect();
    let files = catalog.file_count() as u64 + ledger.totals.packs;
    let bytes = catalog.bytes() + ledger.totals.file_bytes;
    Ok(BackupContents { target, files, bytes, ranges: ranges.collect(), data_ranges, problems: catalog.problems })
}
