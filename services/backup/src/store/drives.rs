//! Keeps backup files in the cluster's own stripes. Each file is one extent of a reserved bucket, and its name is the object key
//! in the stripe's table of contents, where [`super::ScannedDrives`] finds it without any metadata.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::{Geometry, ObjectKey, StripeId};
use cairn_placement::{BlockSize, PendingExtent, StripePlacer, placement_of};
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{BACKUP_BUCKET, BackupFileRow};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, Row, RowSource};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{BackupStore, StoreError};

/// Smaller files get small checksum blocks, which lets stripe compaction merge them.
const LARGE_FILE_BYTES: usize = 1 << 20;

/// The backup store on the cluster's own drives. To write, its placer must use a repair session, because a recovery looks for
/// backup files only in the stripes of such sessions.
#[derive(Debug)]
pub struct DriveStore(pub Arc<StripePlacer>);

/// The findings of the repair leader's last scan. A stripe that is only unreachable is not lost.
pub trait RedundancyScan: Send + Sync {
    fn has_lost_stripes(&self) -> bool;

    fn is_lost(&self, stripe: StripeId, row: &StripeRow) -> bool;

    /// Asks for another scan.
    fn request(&self);
}

fn unavailable(error: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable(error.to_string())
}

fn require_done(outcomes: Vec<Outcome>) -> Result<(), StoreError> {
    outcomes.into_iter().try_for_each(|outcome| match outcome {
        Outcome::Rejected(rejection) => Err(unavailable(rejection)),
        _ => Ok(()),
    })
}

/// The stripe of a file, and the file's range in it.
fn locate(rows: &impl RowSource, name: &str) -> Result<(StripeId, StripeRow, Range<u64>), StoreError> {
    let missing = || StoreError::NotFound(name.to_owned());
    let file = BackupFileRow::get(rows, &name.to_owned()).map_err(unavailable)?.ok_or_else(missing)?;
    let extent = ExtentRow::get(rows, &file.extent).map_err(unavailable)?.ok_or_else(missing)?;
    let ExtentPlace::Stripe { stripe, offset } = extent.place else { return Err(missing()) };
    let row = StripeRow::get(rows, &stripe).map_err(unavailable)?.ok_or_else(missing)?;
    Ok((stripe, row, offset..offset + u64::from(file.length)))
}

impl DriveStore {
    /// The files in lost stripes, including those that happen to be readable from a remaining chunk.
    pub(crate) async fn lost_files(&self, scan: &dyn RedundancyScan) -> Result<Vec<String>, StoreError> {
        let mut lost = Vec::new();
        if !scan.has_lost_stripes() {
            return Ok(lost);
        }
        for (name, _) in self.list().await? {
            let (stripe, row, _) = locate(&self.0.client.read_stale(), &name)?;
            if scan.is_lost(stripe, &row) {
                lost.push(name);
            }
            tokio::task::consume_budget().await;
        }
        Ok(lost)
    }

    /// Rewrites the files whose stripes are wider than `standard`, because such stripes would keep drives from being drained.
    /// Repair does not narrow them itself, because it never lowers a stripe's parity. Returns `false` if the deadline passed
    /// before the end.
    pub(crate) async fn narrow_to(&self, standard: Geometry, deadline: Instant) -> Result<bool, StoreError> {
        for (name, _) in self.list().await? {
            if locate(&self.0.client.read_stale(), &name)?.1.positions.len() > standard.positions() {
                self.put(&name, self.get(&name).await?).await?;
                if Instant::now() >= deadline {
                    return Ok(false);
                }
            }
            tokio::task::consume_budget().await;
        }
        Ok(true)
    }
}

impl BackupStore for DriveStore {
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let block_size = if data.len() < LARGE_FILE_BYTES { BlockSize::Small } else { BlockSize::Large };
            let key = ObjectKey::new(name).map_err(unavailable)?;
            let pending = PendingExtent {
                id: None,
                bucket: BACKUP_BUCKET,
                key,
                part: None,
                offset: 0,
                data,
                cipher: None,
                origin: None,
                frames: None,
            };
            let stripe = self.0.place(ProfileId::STANDARD, block_size, &[pending]).await.map_err(unavailable)?;
            let put = stripe.extents().map(|extent| Operation::Backup(BackupChange::PutFile(name.to_owned(), extent)));
            let put = put.collect();
            require_done(self.0.commit(&mut [stripe], put).await.map_err(unavailable)?)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let view = self.0.client.read().await.map_err(unavailable)?;
            let (id, row, range) = locate(&view, name)?;
            let stripe = placement_of(id, &row);
            match self.0.reader.read(&stripe, range).await {
                Ok(parts) => Ok(parts.concat().into()),
                Err(error) => Err(StoreError::Unreadable(format!("backup file {name}: {error}"))),
            }
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(async move {
            let files = BackupFileRow::all(&self.0.client.read().await.map_err(unavailable)?).map_err(unavailable)?;
            Ok(files.into_iter().map(|(name, file)| (name, u64::from(file.length))).collect())
        })
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let removals = names.iter().map(|name| Operation::Backup(BackupChange::RemoveFile(name.clone())));
            require_done(self.0.client.propose(removals.collect()).await.map_err(unavailable)?)
        })
    }
}
