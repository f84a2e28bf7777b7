//! Checks the listing of the packs, reads a sample of them in full, and compares those with the rows. Damage is recorded, so that the
//! data is uploaded again.

use cairn_backup::{BackupError, PackToc, Verification, pack_name};
use cairn_core::Entropy;
use cairn_metadata::View;
use cairn_state_machine::Row;
use cairn_state_machine::operation::PackChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::pack::{CopyLedgerRow, PackFile, PackPosition, PackRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use futures::{StreamExt, TryStreamExt, stream};

use crate::copies::{Copies, horizon, is_needed, unless_damaged};

/// The sample size, in parts per million, that includes every pack.
pub const PARTS_PER_MILLION_ALL: u64 = 1_000_000;

pub(crate) const PACKS_IN_FLIGHT: usize = 4;
const PROBLEMS_MAX: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackVerification {
    pub packs: u64,
    pub bytes: u64,
    /// An estimate of what `bytes` will be when the whole sample has been read.
    pub total_bytes: u64,
    pub problems: Vec<String>,
}

impl Copies {
    /// Deletes the damaged files of the metadata backup, and requests that they and the missing ones be written again. Returns
    /// false if there is nothing to replace, or if this cluster may not write to the location.
    pub async fn replace_metadata(&self, found: &Verification, entropy: &dyn Entropy) -> Result<bool, BackupError> {
        if !found.has_files_to_replace() {
            return Ok(false);
        }
        // `points` is `None` after a recovery, until the metadata backup has listed the location again.
        let Some(points) = self.backup.progress.points else { return Ok(false) };
        if !self.is_owner(&self.repository.ownership().await?, points.timeline).await? {
            return Ok(false);
        }
        self.repository.delete_damaged(found, entropy).await?;
        self.commit(vec![PackChange::MetadataLost]).await?;
        Ok(true)
    }

    /// `sample` is in parts per million. Unless it is zero, at least one pack is read. `seed` chooses which.
    pub async fn verify(
        &self,
        sample: u64,
        seed: u64,
        progress: &(dyn Fn(&PackVerification) + Sync),
    ) -> Result<PackVerification, BackupError> {
        // A lost pack may be replaced before the verification ends. Keep the rows from the start, so that the loss is still
        // reported.
        let before = self.view().await?.into_rows_only();
        self.compare_listing(false).await?;
        let mut result = self.read_sample(sample, seed, progress).await?;
        let mut packs = self.next_packs(&[]).await?;
        while !packs.is_empty() {
            for pack in packs.iter().filter(|pack| pack.is_lost) {
                let was_replaced =
                    PackRow::get(&before, &pack.file.id)?.is_some_and(|it| it.is_lost && it.live_bytes == 0);
                if !was_replaced && result.problems.len() < PROBLEMS_MAX {
                    result.problems.push(format!("the backup file {} is missing or damaged", pack_name(&pack.file)));
                }
            }
            packs = self.next_packs(&packs).await?;
        }
        let ledger = CopyLedgerRow::read(&before)?;
        let has_new_loss = CopyLedgerRow::read(&self.view().await?)?.last_loss != ledger.last_loss;
        if has_new_loss || !result.problems.is_empty() {
            result.problems.push("object data was lost at the location. What the drives still have is uploaded again, and `cairn unreadable` lists the rest".to_owned());
        } else if ledger.is_enabled && !has_complete_point(&before, &ledger)? {
            result.problems.push("no restore point has all object data yet: see `cairn backup status`".to_owned());
        }
        Ok(result)
    }

    pub(crate) async fn read_sample(
        &self,
        sample: u64,
        seed: u64,
        progress: &(dyn Fn(&PackVerification) + Sync),
    ) -> Result<PackVerification, BackupError> {
        let totals = CopyLedgerRow::read(&self.client.read_stale())?.totals;
        let least =
            if sample > 0 { PARTS_PER_MILLION_ALL.div_ceil((totals.packs - totals.dead_packs).max(1)) } else { 0 };
        let sample = sample.clamp(least, PARTS_PER_MILLION_ALL);
        let total_bytes =
            (u128::from(totals.file_bytes) * u128::from(sample) / u128::from(PARTS_PER_MILLION_ALL)) as u64;
        let mut result = PackVerification { total_bytes, ..PackVerification::default() };
        let mut credit = seed % PARTS_PER_MILLION_ALL;
        let mut packs = self.next_packs(&[]).await?;
        while !packs.is_empty() {
            let horizon = horizon(&self.client.read_stale())?;
            let mut chosen = Vec::new();
            for pack in packs.iter().filter(|pack| !pack.is_lost && is_needed(pack, horizon)) {
                credit += sample;
                chosen.extend((credit >= PARTS_PER_MILLION_ALL).then_some(pack.file));
                credit %= PARTS_PER_MILLION_ALL;
            }
            let mut reads = stream::iter(chosen).map(|file| self.verify_one(file)).buffered(PACKS_IN_FLIGHT);
            while let Some(bytes) = reads.try_next().await? {
                result.packs += 1;
                result.bytes += bytes;
                progress(&result);
            }
            packs = self.next_packs(&packs).await?;
        }
        Ok(result)
    }

    /// Verifies one pack, and marks it as lost if it is damaged. Returns the size of its file in either case.
    async fn verify_one(&self, file: PackFile) -> Result<u64, BackupError> {
        let checked = self.repository.verify_pack(&file).await.and_then(|toc| self.compare_with_rows(&file, &toc));
        unless_damaged(self.record_damage(&file, checked).await).map(|_| file.bytes.into())
    }

    fn compare_with_rows(&self, file: &PackFile, toc: &PackToc) -> Result<(), BackupError> {
        let view = self.client.read_stale();
        let mut live_bytes = 0;
        for entry in &toc.entries {
            let position = Some(PackPosition { pack: file.id, offset: entry.offset as u32 });
            let row = ExtentRow::get(&view, &entry.extent)?;
            if row.is_some_and(|row| row.packed() == position && u64::from(row.length) == entry.length) {
                live_bytes += entry.length;
            }
        }
        match PackRow::get(&view, &file.id)? {
            Some(pack) if pack.live_bytes != live_bytes => {
                Err(BackupError::damaged(pack_name(file), "it lacks extents that the metadata expects in it"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a restore point has all object data. Rows that were restored from a backup list no restore points: they are themselves
/// the point to verify, so their last cut must be complete.
fn has_complete_point(rows: &View, ledger: &CopyLedgerRow) -> Result<bool, BackupError> {
    let backup = BackupRow::of(rows, BackupTarget::External)?;
    if RecoveryRow::unfinished(rows)?.is_some() || backup.options().as_of.is_some() {
        return Ok(ledger.cut.is_some_and(|cut| cut.is_complete && cut.pending_bytes == 0));
    }
    Ok(ledger.complete_point(&backup).is_some())
}
