//! Adds the keys that are still at the source of a migration to a page of the local listing.

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::View;
use cairn_metadata::query::{ListEntry, ListPage, ListRequest, ListStart};
use cairn_objects::remote::{MigrationSource, RemoteEntry, RemoteError, RemoteListing, RemoteObject};
use cairn_state_machine::Cursor;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::migration::{MigrationKeyRow, MigrationRow, MigrationState, Settled};
use cairn_state_machine::rows::object::{Content, ObjectRow, VersionKind};
use cairn_state_machine::rows::takeover::PruneRow;
use futures::TryStreamExt as _;

use crate::protocol::error::GatewayError;

/// Bounds the entries read from the migration source for one page. The page size does not bound them, because entries that were
/// deleted locally are skipped.
const SCANNED_MAX: usize = 16 * 1024;

/// Listing one common prefix at the migration source counts as this many entries towards [`SCANNED_MAX`].
const PROBE_COST: usize = 256;

/// Whether every key with this prefix, up to `end`, has been copied.
pub fn is_settled(migration: &MigrationRow, prefix: &str, end: Option<&str>) -> bool {
    let settled = &migration.progress.settled;
    let is_inside = matches!(settled, Settled::Through(last) if last.as_str().starts_with(prefix));
    (settled.covers(prefix) && !is_inside) || end.is_some_and(|end| settled.covers(end))
}

pub struct Merge<'a> {
    pub source: &'a dyn MigrationSource,
    pub view: &'a View,
    pub migration: &'a MigrationRow,
    pub request: &'a ListRequest<'a>,
    pub scanned: usize,
}

impl Merge<'_> {
    pub async fn extend(mut self, ListPage { mut entries, mut next }: ListPage) -> Result<ListPage, GatewayError> {
        let &ListRequest { bucket, prefix, delimiter, limit, ref start_after } = self.request;
        let (start, local) = (start_after.as_ref().map(ListStart::text), entries.len());
        let (delimiter, start_after) = (delimiter.map(str::to_owned), start.map(str::to_owned));
        let listing = RemoteListing { prefix: prefix.to_owned(), delimiter, start_after, first_page: limit + 1 };
        let (mut remote, mut previous) = (self.source.list(bucket, listing), String::new());
        while let Some(entry) = remote.try_next().await? {
            self.scanned += 1;
            let is_new = entry.name > previous && start.is_none_or(|start| entry.name.as_str() > start);
            if entry.name < previous || !entry.name.starts_with(prefix) || (!is_new && self.scanned > SCANNED_MAX) {
                return Err(RemoteError("its listing is out of order".to_owned()).into());
            }
            previous.clone_from(&entry.name);
            // Stop where the local page ends. Local keys after that point were not read, so nothing can be merged with them.
            if next.as_ref().is_some_and(|end| entry.name.as_str() > end.text()) {
                break;
            }
            let found = entries[..local].binary_search_by(|local| local.name().cmp(&entry.name));
            let (true, Err(preceding)) = (is_new, found) else { continue };
            let end = if entry.object.is_some() { ListStart::Key } else { ListStart::CommonPrefix };
            entries.extend(self.visible(entry).await?);
            if preceding + (entries.len() - local) > limit || self.scanned >= SCANNED_MAX {
                next = Some(end(previous));
                break;
            }
        }
        entries.retain(|entry| next.as_ref().is_none_or(|end| entry.name() <= end.text()));
        entries.sort_by(|left, right| left.name().cmp(right.name()));
        let is_full = entries.drain(limit.min(entries.len())..).count() > 0;
        // If `next` is inside the page's last common prefix, move it past that prefix, or the next page would repeat it.
        let is_inside = |last: &str| next.as_ref().is_some_and(|end| end.text().starts_with(last));
        if is_full || matches!(entries.last(), Some(ListEntry::CommonPrefix(last)) if is_inside(last)) {
            next = entries.last().map(ListEntry::start_after);
        }
        Ok(ListPage { entries, next })
    }

    /// Returns `name` as a key if it is valid in Cairn, and its current object is still only at the migration source.
    fn pending(&self, name: String) -> Result<Option<ObjectKey>, GatewayError> {
        let Ok(key) = ObjectKey::new(name) else { return Ok(None) };
        Ok(self.migration.is_pending(self.view, self.request.bucket, &key)?.then_some(key))
    }

    /// Converts a source entry that the local listing lacks. Returns `None` if it has been deleted locally.
    async fn visible(&mut self, RemoteEntry { name, object }: RemoteEntry) -> Result<Option<ListEntry>, GatewayError> {
        let Some(RemoteObject { attributes, modified, .. }) = object else {
            return Ok(self.has_pending_keys(&name).await?.then_some(ListEntry::CommonPrefix(name)));
        };
        let kind = VersionKind::Object { attributes, content: Content::Ranges(Vec::new()) };
        let (version, older_null, writer, since, origin) = (self.migration.id, None, None, None, None);
        let row = ObjectRow {
            version,
            null: false,
            modified: modified.into(),
            kind,
            older_null,
            writer,
            since,
            origin,
            foreign_id: None,
        };
        Ok(self.pending(name)?.map(|key| ListEntry::Object { key, row }))
    }

    /// Whether the source has a key under this common prefix that is neither copied nor deleted locally. If there are too many
    /// deleted keys to check, the result is `true`.
    async fn has_pending_keys(&mut self, prefix: &str) -> Result<bool, GatewayError> {
        let bucket = self.request.bucket;
        let (Ok(first), false) = (ObjectKey::new(prefix), is_settled(self.migration, prefix, None)) else {
            return Ok(false);
        };
        let changed = MigrationKeyRow::key(&(bucket, first));
        if Cursor::new(self.view, Table::MigrationKey, &changed).advance()?.is_none() {
            return Ok(true);
        }
        self.scanned += PROBE_COST;
        let listing = RemoteListing { prefix: prefix.to_owned(), delimiter: None, start_after: None, first_page: 100 };
        let mut keys = self.source.list(bucket, listing);
        for _ in 0..SCANNED_MAX {
            let Some(entry) = keys.try_next().await? else { return Ok(false) };
            self.scanned += 1;
            if self.pending(entry.name)?.is_some() {
                break;
            }
        }
        Ok(true)
    }
}

/// Fails if pruning has deleted source files beyond the copy progress in `seen`, the migration's row in the listing's view. Those
/// keys were copied after that view was opened, so the listing could miss them both locally and at the source.
pub fn require_unpruned(current: &View, bucket: BucketId, seen: &MigrationRow) -> Result<(), GatewayError> {
    let pruned = PruneRow::get(current, &bucket)?.and_then(|row| row.progress.cursor);
    if seen.state == MigrationState::Copying && seen.pass == 1 && pruned > seen.progress.cursor {
        return Err(RemoteError("it was pruned during a listing".to_owned()).into());
    }
    Ok(())
}
