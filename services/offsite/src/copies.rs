//! The external backup, opened with one version of its settings. Changes to the pack rows are rejected once the settings have
//! changed, so what was learned about one location is never recorded for another.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use cairn_backup::{BackupError, OpenExternal, Ownership, PackToc, Repository, current_timeline};
use cairn_core::{LogIndex, WriteId};
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::{BackupChange, PACK_CHANGE_EXTENTS_MAX, PackChange};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::pack::{CopyLedgerRow, PackFile, PackRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

const PACK_ROWS_PER_PAGE: usize = 1024;

#[derive(Debug, Clone)]
pub struct Copies {
    pub client: Client,
    pub repository: Repository,
    pub backup: BackupRow,
}

impl Copies {
    /// `None` if there is no external backup. Does not access the location.
    pub fn open(client: &Client, open_external: &OpenExternal) -> Result<Option<Self>, BackupError> {
        let backup = BackupRow::of(&client.read_stale(), BackupTarget::External)?;
        let repository = backup.destination.as_ref().map(&**open_external).transpose()?;
        Ok(repository.map(|repository| Self { client: client.clone(), repository, backup }))
    }

    pub(crate) fn owner_timeline(&self) -> LogIndex {
        self.backup.owner.as_ref().map_or(LogIndex(0), |owner| owner.timeline)
    }

    /// Whether the log up to `index` has been written to the backup location. Upload an extent only after its log entry: a clone
    /// of a running machine gives the same extent ids to other bytes, and the location accepts the log of only one of the two.
    pub(crate) fn has_shipped(&self, index: LogIndex) -> bool {
        let progress = &self.backup.progress;
        progress.failure.is_none() && progress.last.is_some_and(|last| last.index >= index.max(self.backup.configured))
    }

    /// Whether this cluster is still the writer of `timeline` at the location, and the location has refused no clone of it. Packs
    /// may be deleted only then, because such a clone may need any of them.
    pub(crate) async fn is_sole_owner(&self, timeline: LogIndex) -> Result<bool, BackupError> {
        let ownership = self.repository.ownership().await?;
        Ok(ownership.rival(timeline).is_none() && self.is_owner(&ownership, timeline).await?)
    }

    pub(crate) async fn is_owner(&self, ownership: &Ownership, timeline: LogIndex) -> Result<bool, BackupError> {
        let view = self.view().await?;
        let backup = BackupRow::of(&view, BackupTarget::External)?;
        let generation = RecoveryRow::get(&view, &())?.map_or(LogIndex(0), |recovery| recovery.generation);
        Ok(backup.configured == self.backup.configured
            && current_timeline(&view, &backup)? == timeline
            && !backup.progress.is_displaced()
            && ownership.admits(&backup, generation))
    }

    /// Whether the metadata backup is writing to this location, so that a wait for [`Self::has_shipped`] can end.
    pub(crate) fn is_being_written(&self) -> bool {
        self.backup.progress.failure.is_none() && self.backup.options().as_of.is_none()
    }

    pub(crate) async fn view(&self) -> Result<View, BackupError> {
        self.client.read().await.map_err(BackupError::metadata)
    }

    pub(crate) async fn commit(&self, changes: Vec<PackChange>) -> Result<(), BackupError> {
        commit(&self.client, &self.backup, changes).await
    }

    /// Reads a range of a pack, and marks the pack as lost if it is missing or damaged.
    pub async fn read(&self, file: &PackFile, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.record_damage(file, self.repository.read_pack(file, range).await).await
    }

    /// `None` if the pack is missing or damaged, which is recorded.
    pub(crate) async fn read_toc(&self, file: &PackFile) -> Result<Option<PackToc>, BackupError> {
        unless_damaged(self.record_damage(file, self.repository.read_toc(file).await).await)
    }

    pub(crate) async fn record_damage<T>(
        &self,
        file: &PackFile,
        result: Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let Some(error) = result.as_ref().err().filter(|error| error.is_damage()) else { return result };
        let view = self.client.read_stale();
        let horizon = horizon(&view)?;
        let is_news = PackRow::get(&view, &file.id)?.is_some_and(|pack| !pack.is_lost && is_needed(&pack, horizon));
        drop(view);
        if is_news {
            tracing::error!(%error, "the external backup has lost object data; what the drives still have is uploaded again");
            self.commit(vec![PackChange::SetLost(file.id, true)]).await?;
        }
        result
    }

    /// The page of pack rows that follows the page `previous`. It is empty at the end of the table.
    pub(crate) async fn next_packs(&self, previous: &[PackRow]) -> Result<Vec<PackRow>, RowError> {
        tokio::task::yield_now().await;
        pack_rows(&self.client.read_stale(), previous.last().map(|pack| pack.file.id), None, PACK_ROWS_PER_PAGE)
    }
}

/// Up to `limit` pack rows with ids greater than `after` and at most `last`.
pub(crate) fn pack_rows(
    rows: &impl RowSource,
    after: Option<WriteId>,
    last: Option<WriteId>,
    limit: usize,
) -> Result<Vec<PackRow>, RowError> {
    let mut packs = Vec::new();
    PackRow::scan_from(rows, &PackRow::successor(after.as_ref()), |id, pack| {
        if packs.len() == limit || last.is_some_and(|last| id > last) {
            return ControlFlow::Break(());
        }
        packs.push(pack);
        ControlFlow::Continue(())
    })?;
    Ok(packs)
}

/// A lower bound on the log index of every present and future restore point of the current timeline. `None` until the metadata
/// backup has listed the restore points at the location.
pub(crate) fn horizon(view: &View) -> Result<Option<LogIndex>, RowError> {
    let backup = BackupRow::of(view, BackupTarget::External)?;
    let timeline = current_timeline(view, &backup)?;
    let cut = CopyLedgerRow::read(view)?.unpublished_cut(&backup).map(|cut| cut.point.index);
    let points = backup.progress.points.filter(|points| points.timeline == timeline);
    Ok(points.map(|points| points.oldest.into_iter().chain(cut).fold(view.index(), LogIndex::min)))
}

/// Whether the rows or a known restore point may refer to the pack. If not, its deletion may already have begun.
pub(crate) fn is_needed(pack: &PackRow, horizon: Option<LogIndex>) -> bool {
    let was_never_used = pack.timeline.is_none() && pack.dead_since == Some(pack.created.index);
    !was_never_used && pack.dead_since.is_none_or(|dead| horizon.is_some_and(|horizon| dead > horizon))
}

pub(crate) fn unless_damaged<T>(result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}

/// The metadata changes that record a new pack and the extent copies in it.
pub(crate) fn addition(
    file: PackFile,
    toc: &PackToc,
    timeline: Option<LogIndex>,
    was_read_back: bool,
) -> Vec<PackChange> {
    let copies = toc.entries.chunks(PACK_CHANGE_EXTENTS_MAX).map(|entries| {
        let extents = entries.iter().map(|entry| (entry.extent, entry.offset as u32)).collect();
        PackChange::Copy { pack: file.id, extents, was_read_back }
    });
    std::iter::once(PackChange::Add { file, timeline }).chain(copies).collect()
}

pub(crate) fn operations(backup: &BackupRow, changes: Vec<PackChange>) -> Vec<Operation> {
    changes
        .into_iter()
        .map(|change| Operation::Backup(BackupChange::Pack { configured: backup.configured, change }))
        .collect()
}

/// Commits `changes`, and waits until this node has applied them.
pub(crate) async fn commit(client: &Client, backup: &BackupRow, changes: Vec<PackChange>) -> Result<(), BackupError> {
    if changes.is_empty() {
        return Ok(());
    }
    for outcome in client.propose(operations(backup, changes)).await.map_err(BackupError::metadata)? {
        if let Outcome::Rejected(rejection) = outcome {
            return Err(BackupError::metadata(rejection));
        }
    }
    client.read().await.map(drop).map_err(BackupError::metadata)
}
