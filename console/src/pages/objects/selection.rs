//! The objects and folders that a user has selected in the list of a folder, and a walk over all keys in them.

use cairn_admin_api::format::{bytes, counted};
use maud::{Markup, html};

use super::listing::{Entry, Position, Query, decode};
use super::target::{Target, split_folder};
use crate::context::{Context, alias, with_retries};
use crate::error::{Error, Result};
use crate::ui;
use crate::url::{Url, url};
use crate::visit::KEY_BYTES_MAX;

/// The most items in a selection: as many as one DeleteObjects request takes.
const ITEMS_MAX: usize = 1000;

/// When a dialog measures a selection, it stops counting after this many entries.
pub const COUNTED_MAX: u64 = 5000;

/// The most names of selected items that a dialog shows.
const NAMES_MAX: usize = 5;

/// With the longest keys, a listing page of this size takes 300 KiB.
const KEYS_PER_PAGE: usize = 100;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// The key of an object, or the prefix of a folder.
    pub key: String,
    pub is_folder: bool,
    /// Empty unless the list shows versions.
    pub version: String,
}

#[derive(Debug)]
pub struct Selection<'a> {
    pub bucket: &'a str,
    /// A moment of the bucket's history, or `None` for the present.
    pub at: Option<&'a str>,
    /// The folder that is shown.
    pub prefix: &'a str,
    /// Sorted and not empty. No item contains another.
    pub items: Vec<Item>,
}

impl<'a> Selection<'a> {
    /// Selects the folder that is shown.
    pub fn of_folder(cx: &'a Context<'_>) -> Result<Self> {
        let prefix = cx.optional("prefix").unwrap_or_default();
        if !split_folder(prefix).1.is_empty() {
            return Err(Error::invalid("the prefix must end with a slash"));
        }
        let items = vec![Item { key: prefix.to_owned(), is_folder: true, version: String::new() }];
        Ok(Self { bucket: cx.required("bucket")?, at: cx.optional("at"), prefix, items })
    }

    /// Reads the checkboxes of the list. Their values are `NAME?VERSION` for an object, and `NAME/` for a folder.
    pub fn of(cx: &'a Context<'_>) -> Result<Self> {
        let folder = Self::of_folder(cx)?;
        let item = |name: &str, version: &str, is_folder: bool| {
            let name = decode(name);
            let key = format!("{}{name}{}", folder.prefix, if is_folder { "/" } else { "" });
            let is_valid = !name.contains('/') && key.len() <= KEY_BYTES_MAX;
            is_valid.then(|| Item { key, is_folder, version: version.to_owned() })
        };
        let objects = cx.values("object").map(|it| it.split_once('?').and_then(|(name, id)| item(name, id, false)));
        let folders = cx.values("folder").map(|it| item(it.strip_suffix('/')?, "", true));
        let items: Option<Vec<_>> = objects.chain(folders).collect();
        let mut items = items.ok_or_else(|| Error::invalid("the selection is invalid"))?;
        items.sort();
        items.dedup();
        if !(1..=ITEMS_MAX).contains(&items.len()) {
            return Err(Error::invalid(format!("select 1 to {ITEMS_MAX} objects or folders")));
        }
        Ok(Self { items, ..folder })
    }

    /// Like [`Self::of`], for an action that cannot apply to versions.
    pub fn of_current(cx: &'a Context<'_>) -> Result<Self> {
        let selection = Self::of(cx)?;
        if selection.items.iter().any(|item| !item.version.is_empty()) {
            return Err(Error::invalid("this action does not apply to versions"));
        }
        Ok(selection)
    }

    pub fn url(&self, route: &'static str) -> Url {
        url!(route, bucket = self.bucket, prefix = self.prefix, at = self.at.unwrap_or_default())
    }

    pub fn target(&self, key: &'a str) -> Target<'a> {
        Target { at: self.at, ..Target::new(self.bucket, key) }
    }

    pub fn s3_uri(&self, key: &str) -> String {
        format!("s3://{}/{key}", alias(self.bucket, self.at))
    }

    /// The key relative to the folder that is shown.
    pub fn relative<'k>(&self, key: &'k str) -> &'k str {
        key.strip_prefix(self.prefix).unwrap_or(key)
    }

    pub fn single(&self) -> Option<&Item> {
        self.items.first().filter(|_| self.items.len() == 1)
    }

    /// Passes the checkboxes on to the form of a dialog.
    pub fn hidden_fields(cx: &Context<'_>) -> Markup {
        html! {
            @for name in ["object", "folder"] {
                @for value in cx.values(name) { input type="hidden" name=(name) value=(value); }
            }
        }
    }

    pub fn names(&self) -> Markup {
        html! {
            ul.selected-names {
                @for item in self.items.iter().take(NAMES_MAX) {
                    @let name = if item.key.is_empty() { self.bucket } else { item.key.as_str() };
                    li { (ui::icon(if item.is_folder { "folder" } else { "file" })) (ui::text(name)) }
                }
                @if self.items.len() > NAMES_MAX { li.muted { "and " (self.items.len() - NAMES_MAX) " more" } }
            }
        }
    }

    /// Counts the selected objects, and returns that as text for a dialog. Also returns the number, unless counting stopped at
    /// [`COUNTED_MAX`].
    pub async fn measure(&self, cx: &Context<'_>) -> Result<(String, Option<u64>)> {
        let mut walk = self.walk(None);
        let mut count = 0;
        let mut size = 0_u64;
        while let Some(entries) = walk.next_page(cx).await? {
            count += entries.len() as u64;
            size = entries.iter().fold(size, |sum, entry| sum.saturating_add(entry.size));
            if count >= COUNTED_MAX {
                return Ok((format!("at least {} objects", ui::number(count)), None));
            }
        }
        let objects = counted(ui::number(count), "object");
        let knows_sizes = self.items.iter().all(|item| item.is_folder);
        Ok((if knows_sizes { format!("{objects} ({})", bytes(size)) } else { objects }, Some(count)))
    }

    /// Visits the keys that follow `after`, in ascending order.
    pub fn walk(&self, after: Option<&str>) -> Walk<'_> {
        let inside = |item: &Item| after.filter(|after| item.is_folder && after.starts_with(&item.key));
        let done = self.items.partition_point(|item| Some(item.key.as_str()) <= after && inside(item).is_none());
        let rest = &self.items[done..];
        let after = Position { key: rest.first().and_then(inside).map(str::to_owned), ..Position::default() };
        Walk { selection: self, rest, after }
    }
}

#[derive(Debug)]
pub struct Walk<'a> {
    selection: &'a Selection<'a>,
    rest: &'a [Item],
    /// The position within the first remaining item.
    after: Position,
}

impl<'a> Walk<'a> {
    /// Returns the next page of a selected folder's listing, or the next selected object. Such an object is not looked up, so
    /// only its key is set.
    pub async fn next_page(&mut self, cx: &Context<'_>) -> Result<Option<Vec<Entry>>> {
        let Some((item, later)) = self.rest.split_first() else { return Ok(None) };
        if !item.is_folder {
            self.rest = later;
            return Ok(Some(vec![Entry { key: item.key.clone(), ..Entry::default() }]));
        }
        let Selection { bucket, at, .. } = *self.selection;
        let query = Query { bucket, at, prefix: &item.key, folders: false, versions: false, limit: KEYS_PER_PAGE };
        let page = with_retries(|| query.page(cx, &self.after)).await?;
        if page.next.is_none() {
            self.rest = later;
        }
        self.after = page.next.unwrap_or_default();
        Ok(Some(page.entries))
    }

    /// Skips the next selected item and returns its key. Returns `None` if the walk has already entered that item.
    pub fn skip_item(&mut self) -> Option<&'a str> {
        let (item, later) = self.rest.split_first().filter(|_| self.after.is_start())?;
        self.rest = later;
        Some(&item.key)
    }
}
