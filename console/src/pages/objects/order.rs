//! The order of the rows of a folder. S3 lists only by key, so any other order needs the whole folder in memory.

use core::fmt;

use maud::{Markup, html};

use super::listing::{Listing, PAGE_KEYS_MAX, Position, Query};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::icon;
use crate::url::Url;

/// The most names of a folder that are sorted.
pub const SORTED_NAMES_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Column {
    #[default]
    Name,
    Size,
    Modified,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Order {
    column: Column,
    is_descending: bool,
}

impl Order {
    /// Reads the parameter `sort`, such as `size` or `-size`.
    pub fn of(cx: &Context<'_>) -> Result<Self> {
        let text = cx.optional("sort").unwrap_or("name");
        let column = match text.strip_prefix('-').unwrap_or(text) {
            "name" => Column::Name,
            "size" => Column::Size,
            "modified" => Column::Modified,
            _ => return Err(Error::invalid("a folder can be sorted by name, size or modified")),
        };
        Ok(Self { column, is_descending: text.starts_with('-') })
    }

    /// Reads the first [`SORTED_NAMES_MAX`] names of a folder, and sorts them. The result has a `next` if there are more.
    pub async fn read_folder(self, cx: &Context<'_>, bucket: &str, at: Option<&str>, folder: &str) -> Result<Listing> {
        let query = Query { bucket, at, prefix: folder, folders: true, versions: false, limit: PAGE_KEYS_MAX };
        let mut all = Listing { next: Some(Position::default()), ..Listing::default() };
        for _ in 0..SORTED_NAMES_MAX / PAGE_KEYS_MAX {
            let Some(after) = &all.next else { break };
            let page = query.page(cx, after).await?;
            all.folders.extend(page.folders);
            // Leave out the empty object that represents the folder itself.
            all.entries.extend(page.entries.into_iter().filter(|entry| entry.key != folder || entry.size > 0));
            all.next = page.next;
        }
        self.sort(&mut all);
        Ok(all)
    }

    fn sort(self, listing: &mut Listing) {
        if self.column == Column::Name && self.is_descending {
            listing.folders.reverse();
        }
        listing.entries.sort_by(|first, second| {
            let ordering = match self.column {
                Column::Name => first.key.cmp(&second.key),
                Column::Size => first.size.cmp(&second.size),
                Column::Modified => first.modified_ms.cmp(&second.modified_ms),
            };
            if self.is_descending { ordering.reverse() } else { ordering }
        });
    }

    /// A heading that sorts `page` by its column. The first click puts the largest or the newest object first.
    pub fn heading(self, column: Column, label: &str, class: &str, page: &Url) -> Markup {
        let is_current = self.column == column;
        let next =
            Self { column, is_descending: if is_current { !self.is_descending } else { column != Column::Name } };
        let direction = is_current.then_some(if self.is_descending { "descending" } else { "ascending" });
        html! {
            th class=(class) aria-sort=[direction] {
                a href=(page.clone().with("sort", next)) { (label) @if is_current { (icon("chevron-right")) } }
            }
        }
    }
}

/// The value of the parameter, which is empty for the default.
impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        write!(f, "{}{}", if self.is_descending { "-" } else { "" }, ["name", "size", "modified"][self.column as usize])
    }
}
