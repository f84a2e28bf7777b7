//! Handlers that show and list the backups. `crate::backup` changes and verifies them.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::backup::{self as api, BackupContents, BackupRange, BackupRequest, Backups, TakenOver};
use cairn_backup::{BackupError, DataPoint};
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{BucketBackup, LogPoint};
use cairn_state_machine::rows::pack::CopyLedgerRow;

use super::consumer::verify_all;
use crate::api_error::{Result, unavailable};
use crate::backup::external;
use crate::backup::service::BackupService;
use crate::status::backup::point;

pub(super) async fn get(service: Arc<BackupService>, _: Empty) -> Result<Backups> {
    service.status.backups().await
}

pub(super) async fn set_bucket(service: Arc<BackupService>, request: api::BucketBackupRequest) -> Result<Empty> {
    let view = service.nodes.client.read().await?;
    let state = if request.excluded { BucketBackup::Excluded } else { BucketBackup::Included };
    service.change(BackupChange::SetBucket(super::bucket::find(&view, &request.bucket)?.0, state)).await
}

pub(super) async fn enable_drives(service: Arc<BackupService>, _: Empty) -> Result<Empty> {
    service.change(BackupChange::SetDrives(true)).await
}

pub(super) async fn take_over(service: Arc<BackupService>, _: Empty) -> Result<TakenOver> {
    let timeline = external::take_over(&service).await?;
    verify_all(&service.nodes.client).await?;
    Ok(TakenOver { timeline: timeline.map(|timeline| timeline.0) })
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
