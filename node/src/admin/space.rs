//! `GET usage/space`: scans the metadata in pages, and keeps no state between them.
//!
//! The four tables that account for a bucket's space are merged by object key, so the rows of a folder are consecutive. A folder
//! that begins and ends within one page is thus complete, and the page can leave it out if it is small.

use core::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_admin_api::api::space::{RANKED_MAX, SpaceEntry, SpacePage, SpaceRequest, SpaceUsage};
use cairn_admin_api::endpoints::GET_SPACE;
use cairn_core::share::FairSemaphore;
use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use cairn_core::{BucketId, ObjectKey};
use cairn_iam::history::READ_HISTORY;
use cairn_iam::{PrincipalKind, entity};
use cairn_identity::Caller;
use cairn_metadata::View;
use cairn_state_machine::row::write_terminated;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow, PastRow, bucket_prefix};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::upload::{BucketUploadsRow, UploadLedgerRow, UploadRow};
use cairn_state_machine::{Cursor, Row, RowError, Table};

use super::history::scope::{Deps, Scope};
use super::{bucket, user_names};
use crate::api_error::{Result, invalid};

/// With this many rows, a page takes some tens of milliseconds, and its keys total at most 10 MiB.
const PAGE_ROWS: usize = 10_000;
const PAGE_BUCKETS: usize = 200;

const TABLES: [Table; 4] = [Table::Object, Table::OlderVersion, Table::Past, Table::Upload];

/// Allows one page scan at a time for operators, and one for all other callers together.
pub(super) struct Turns {
    operators: FairSemaphore,
    others: FairSemaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { operators: FairSemaphore::new(1), others: FairSemaphore::new(1) }
    }
}

/// Where a page begins: a bucket, and a row key in it. An empty row key means the start of the bucket.
type Position = (BucketId, Vec<u8>);

struct Scan {
    scope: Scope,
    request: SpaceRequest,
    /// Whether the caller may see the names of other users.
    is_operator: bool,
    page: SpacePage,
    users: BTreeMap<Option<EntityId>, SpaceUsage>,
    rows_left: usize,
}

pub(super) async fn get((deps, turns): (Deps, Arc<Turns>), caller: Caller, request: SpaceRequest) -> Result<SpacePage> {
    if request.prefix.len() > request.bucket.as_ref().map_or(0, |_| OBJECT_KEY_BYTES_MAX) {
        return Err(invalid("a prefix needs a bucket, and cannot be longer than a key"));
    }
    let has_action = |caller: &Caller| caller.authorize_cluster(GET_SPACE.route.action).is_ok();
    let turns = if has_action(&caller) { &turns.operators } else { &turns.others };
    let turn = turns.acquire(caller.principal.share(), 1).await;
    let scope = deps.open(&caller).await?;
    let scope = Scope { view: scope.view.into_rows_only(), ..scope };
    let is_operator = has_action(&scope.caller);
    let scan =
        Scan { scope, request, is_operator, page: SpacePage::default(), users: BTreeMap::new(), rows_left: PAGE_ROWS };
    let page = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        scan.run()
    });
    page.await?
}

impl Scan {
    fn run(mut self) -> Result<SpacePage> {
        let parse = |text: &str| {
            let (bucket, row) = text.split_once('.')?;
            let row = hex::decode(row).ok().filter(|row| row.is_empty() || object_key(row).is_ok())?;
            Some((BucketId(bucket.parse().ok()?), row))
        };
        let from = parse(self.request.after.as_deref().unwrap_or("0.")).ok_or_else(|| invalid("invalid `after`"))?;
        let next = match &self.request.bucket {
            Some(name) if self.scope.caller.principal.is_root() => {
                self.rows(bucket::find(&self.scope.view, name)?.0, None, &from.1)?
            }
            Some(name) => {
                let (id, row) = self.scope.listable_bucket(name, &self.request.prefix)?;
                self.scope.authorize_listing_uploads(&row, &self.request.prefix)?;
                self.rows(id, None, &from.1)?
            }
            None => self.buckets(from)?,
        };
        self.page.next = next.map(|(bucket, row)| format!("{}.{}", bucket.0, hex::encode(row)));

        // Keep only the largest entries, plus the first and the last: those two may continue on an adjacent page and be large.
        let entries = &mut self.page.entries;
        if let Some(last) = entries.pop() {
            entries.get_mut(1..).unwrap_or_default().sort_by_key(|entry| Reverse(entry.usage.bytes()));
            entries.truncate(1 + RANKED_MAX);
            entries.push(last);
        }
        for (user, usage) in &self.users {
            self.page.entries.push(SpaceEntry { name: self.user_name(*user)?, usage: *usage });
        }
        Ok(self.page)
    }

    fn buckets(&mut self, (first, mut from): Position) -> Result<Option<Position>> {
        let (view, after) = (&self.scope.view.clone(), first.0.checked_sub(1).map(BucketId));
        let live = BucketRow::page(view, after.as_ref(), PAGE_BUCKETS + 1)?.into_iter();
        let mut buckets = BTreeMap::from_iter(live.map(|(id, row)| (id, (row, false))));
        let deleted = DeletedBucketRow::page(view, after.as_ref(), PAGE_BUCKETS + 1)?;
        buckets.extend(deleted.into_iter().map(|(id, deleted)| (id, (deleted.row, true))));
        for (number, (id, (row, is_deleted))) in buckets.into_iter().enumerate() {
            if number == PAGE_BUCKETS {
                return Ok(Some((id, Vec::new())));
            }
            if id != first {
                from.clear();
            }
            // Even a scan for totals discloses keys, through its cursor, so it needs the permission to list them.
            if !self.scope.caller.principal.is_root() && !self.may_list(&row, is_deleted) {
                continue;
            }
            let name = format!("{}{}", row.name, if is_deleted { " (deleted)" } else { "" });
            let ledger = BucketLedgerRow::get(view, &id)?.unwrap_or_default();
            // Scan the rows if the bucket has old versions, because the ledger does not separate their bytes from current ones.
            if self.request.by_user || !from.is_empty() || ledger.versions != ledger.objects {
                match self.rows(id, Some(&name), &from)? {
                    None => continue,
                    next => return Ok(next),
                }
            }
            let usage = SpaceUsage {
                objects: ledger.objects,
                current_bytes: ledger.bytes,
                old_version_bytes: 0,
                history_bytes: HistoryRow::get(view, &id)?.map_or(0, |history| history.past_bytes),
                upload_bytes: BucketUploadsRow::get(view, &id)?.unwrap_or_default().bytes,
            };
            self.add(&name, None, usage);
        }
        Ok(None)
    }

    fn may_list(&self, row: &BucketRow, is_deleted: bool) -> bool {
        let listing = || self.scope.authorize_listing(row, "").and(self.scope.authorize_listing_uploads(row, ""));
        self.scope.caller.authorize_bucket(READ_HISTORY, row).is_ok()
            && if is_deleted { self.is_account_root() } else { listing().is_ok() }
    }

    fn is_account_root(&self) -> bool {
        let principal = &self.scope.caller.principal;
        principal.kind() == PrincipalKind::Account && principal.is_unrestricted()
    }

    /// Adds the rows of a bucket to the total for `name` or, without a name, to the totals for their folders.
    fn rows(&mut self, bucket: BucketId, name: Option<&str>, from: &[u8]) -> Result<Option<Position>> {
        let (view, prefix) = (&self.scope.view.clone(), self.request.prefix.clone());
        let mut cursors = TABLES.map(|table| Cursor::new(view, table, &row_prefix(table, bucket, &prefix)));
        if let Some(at) = TABLES.iter().position(|table| from.starts_with(&bucket_prefix(*table, bucket))) {
            let key = object_key(from)?;
            for (number, cursor) in cursors.iter_mut().enumerate() {
                // The tables before `at` have already been read for this key, so they resume after it.
                let start = format!("{}{}", key.as_str(), if number < at { "\0" } else { "" });
                cursor.seek(Some(&row_prefix(TABLES[number], bucket, &start)));
            }
            cursors[at].seek(Some(from));
        }
        let mut heads = BTreeMap::new();
        let mut consumed = 0..TABLES.len();
        loop {
            for number in consumed {
                if let Some((row_key, value)) = cursors[number].advance()? {
                    heads.insert((object_key(&row_key)?, number), (row_key, value));
                }
            }
            let Some(((key, number), (row_key, value))) = heads.pop_first() else { return Ok(None) };
            if self.rows_left == 0 {
                return Ok(Some((bucket, row_key.to_vec())));
            }
            self.rows_left -= 1;
            let (writer, usage) = measure(view, TABLES[number], &key, &row_key, &value)?;
            let key = key.as_str();
            let folder = key[prefix.len()..].find('/').map(|slash| &key[..=prefix.len() + slash]);
            self.add(name.or(folder).unwrap_or(key), writer, usage);
            consumed = number..number + 1;
        }
    }

    fn add(&mut self, name: &str, writer: Option<EntityId>, usage: SpaceUsage) {
        self.page.total += usage;
        match self.page.entries.last_mut() {
            _ if self.request.by_user => *self.users.entry(writer).or_default() += usage,
            Some(last) if last.name == name => last.usage += usage,
            _ => self.page.entries.push(SpaceEntry { name: name.to_owned(), usage }),
        }
    }

    fn user_name(&self, id: Option<EntityId>) -> Result<String> {
        let Some(id) = id else { return Ok("(root, roles and sign-on)".to_owned()) };
        let Some(user) = entity::get(&self.scope.view, id)? else { return Ok("(deleted users)".to_owned()) };
        let is_own = self.scope.user() == Some(id)
            || (self.is_account_root() && self.scope.caller.principal.account() == Some(user.account));
        Ok(if self.is_operator || is_own { user_names::of_entity(&user) } else { "(other users)".to_owned() })
    }
}

/// The common prefix of the rows whose object key begins with `prefix`.
fn row_prefix(table: Table, bucket: BucketId, prefix: &str) -> Vec<u8> {
    let mut row = bucket_prefix(table, bucket);
    if table == Table::Object {
        row.extend_from_slice(prefix.as_bytes());
    } else {
        write_terminated(prefix.as_bytes(), &mut row);
        // Remove the terminator, so that the prefix matches longer keys too.
        row.truncate(row.len() - 2);
    }
    row
}

fn object_key(row_key: &[u8]) -> Result<ObjectKey, RowError> {
    Ok(match TABLES.iter().find(|table| row_key.first() == Some(&(**table as u8))) {
        Some(Table::OlderVersion) => OlderVersionRow::parse_key(row_key)?.1,
        Some(Table::Past) => PastRow::parse_key(row_key)?.1,
        Some(Table::Upload) => UploadRow::parse_key(row_key)?.1,
        _ => ObjectRow::parse_key(row_key)?.1,
    })
}

/// The user who wrote a row, and the space usage that the row accounts for.
fn measure(
    view: &View,
    table: Table,
    key: &ObjectKey,
    row_key: &[u8],
    value: &[u8],
) -> Result<(Option<EntityId>, SpaceUsage), RowError> {
    let none = SpaceUsage::default();
    Ok(match table {
        Table::OlderVersion => {
            let OlderVersionRow(row) = OlderVersionRow::decode(row_key, value)?;
            (row.writer, SpaceUsage { old_version_bytes: row.usage().bytes, ..none })
        }
        Table::Past => {
            let past = PastRow::decode(row_key, value)?;
            (past.row.writer, SpaceUsage { history_bytes: past.bytes(key), ..none })
        }
        Table::Upload => {
            let ledger = UploadLedgerRow::get(view, &UploadRow::parse_key(row_key)?.2)?.unwrap_or_default();
            (UploadRow::decode(row_key, value)?.writer, SpaceUsage { upload_bytes: ledger.bytes, ..none })
        }
        _ => {
            let row = ObjectRow::decode(row_key, value)?;
            (
                row.writer,
                SpaceUsage { objects: row.object().map_or(0, |_| 1), current_bytes: row.usage().bytes, ..none },
            )
        }
    })
}
