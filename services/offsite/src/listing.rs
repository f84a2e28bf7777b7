//! Compares the listing of packs in the external backup with the pack rows, one page at a time.

use cairn_backup::store::StoreError;
use cairn_backup::{BackupError, Repository, pack_name};
use cairn_core::WriteId;
use cairn_state_machine::operation::PackChange;
use cairn_state_machine::rows::pack::{PackFile, PackRow};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Row, RowSource};
use futures::{StreamExt, TryStreamExt, stream};

use crate::copies::{Copies, horizon, is_needed, pack_rows, unless_damaged};

const ROWS_PER_PAGE_MAX: usize = 65_536;

/// The number of concurrent requests that transfer little data, such as reads of a table of contents.
pub(crate) const REQUESTS_IN_FLIGHT: usize = 8;

#[derive(Default)]
pub(crate) struct Page {
    /// The packs that have a row, but are not in the listing or have another size there.
    missing: Vec<PackRow>,
    /// The packs that something other than Cairn has deleted. They stay readable only until their Object Lock expires.
    hidden: Vec<PackRow>,
    /// The packs that are in the listing although their rows mark them as lost.
    returned: Vec<PackRow>,
    /// Listed packs that have no row, and that no session can still commit.
    pub unknown: Vec<PackFile>,
    /// Where the next page begins, if there is one.
    pub next: Option<WriteId>,
}

impl Page {
    /// `rows` must be older than the listing, so that every pack with a row was written before the listing began.
    pub async fn read(
        repository: &Repository,
        rows: &(impl RowSource + Sync),
        after: Option<WriteId>,
    ) -> Result<Self, BackupError> {
        let mut listed = repository.list_packs(after).await?;
        let mut page = Self { next: listed.last().map(|pack| pack.file.id), ..Self::default() };
        let packs = pack_rows(rows, after, page.next, ROWS_PER_PAGE_MAX)?;
        if packs.len() == ROWS_PER_PAGE_MAX {
            page.next = packs.last().map(|pack| pack.file.id);
            listed.retain(|pack| Some(pack.file.id) <= page.next);
        }
        // Ignore the packs that were written with an earlier backup key: they cannot be read.
        let codec = repository.pack_codec()?;
        listed.retain(|pack| codec.has_key_of(&pack.file));
        for pack in &packs {
            match listed.binary_search_by_key(&pack.file, |it| it.file) {
                Ok(position) if listed[position].is_deleted => page.hidden.push(*pack),
                Ok(_) if pack.is_lost => page.returned.push(*pack),
                Ok(_) => {}
                Err(_) => page.missing.push(*pack),
            }
        }
        listed.retain(|it| !it.is_deleted && packs.binary_search_by_key(&it.file.id, |pack| pack.file.id).is_err());
        listed.dedup_by_key(|pack| pack.file.id);
        for file in listed.into_iter().map(|pack| pack.file) {
            if SessionRow::get(rows, &file.id.session)?.is_none_or(|session| file.id.counter < session.write_watermark)
            {
                page.unknown.push(file);
            }
        }
        Ok(page)
    }
}

/// The packs that extents refer to, and that a location does not list.
pub async fn missing_packs(
    repository: &Repository,
    rows: &(impl RowSource + Sync),
) -> Result<Vec<PackRow>, BackupError> {
    let (mut missing, mut after) = (Vec::new(), None);
    loop {
        let page = Page::read(repository, rows, after).await?;
        missing.extend(page.missing.into_iter().filter(|pack| pack.live_bytes > 0));
        after = page.next;
        if after.is_none() {
            return Ok(missing);
        }
    }
}

impl Copies {
    /// Records which packs are lost, and which have returned. With `adds_unknown`, listed packs without a row get one, so that
    /// they are deleted later.
    pub(crate) async fn compare_listing(&self, adds_unknown: bool) -> Result<(), BackupError> {
        self.compare_after(None, adds_unknown).await
    }

    /// Like [`Self::compare_listing`], but only for the packs with ids greater than `after`.
    pub(crate) async fn compare_after(
        &self,
        mut after: Option<WriteId>,
        adds_unknown: bool,
    ) -> Result<(), BackupError> {
        while let Some(next) = self.compare_page(after, adds_unknown).await? {
            after = Some(next);
        }
        Ok(())
    }

    /// Like [`Self::compare_after`], but only for one page. Returns where the next page begins.
    pub(crate) async fn compare_page(
        &self,
        after: Option<WriteId>,
        adds_unknown: bool,
    ) -> Result<Option<WriteId>, BackupError> {
        let view = self.view().await?.into_rows_only();
        let horizon = horizon(&view)?;
        let mut page = Page::read(&self.repository, &view, after).await?;
        drop(view);
        // The listings of some servers lag, so confirm with a read that each pack is missing.
        page.missing.retain(|pack| !pack.is_lost && is_needed(pack, horizon));
        let confirm = |pack: PackRow| async move { self.read_toc(&pack.file).await.map(drop) };
        stream::iter(page.missing).map(confirm).buffered(REQUESTS_IN_FLIGHT).try_collect::<()>().await?;
        for pack in page.hidden {
            let error = StoreError::NotFound(pack_name(&pack.file)).into();
            unless_damaged(self.record_damage::<()>(&pack.file, Err(error)).await)?;
        }
        for pack in page.returned {
            if pack.live_bytes > 0 && unless_damaged(self.repository.verify_pack(&pack.file).await)?.is_some() {
                self.commit(vec![PackChange::SetLost(pack.file.id, false)]).await?;
            }
        }
        if adds_unknown {
            for file in page.unknown {
                self.commit(vec![PackChange::Add { file, timeline: None }]).await?;
            }
        }
        Ok(page.next)
    }
}
