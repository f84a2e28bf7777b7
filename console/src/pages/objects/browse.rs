//! The list of a folder. `assets/browse.js` handles its selection, its menu and its time slider.

use cairn_admin_api::api::space::SpaceEntry;
use cairn_admin_api::format::bytes;
use cairn_iam::history::READ_HISTORY;
use futures::future::join3;
use http::{Method, StatusCode};
use maud::{Markup, html};

use super::download::{find_type, media_type};
use super::listing::{Entry, Listing, Position, Query, encode};
use super::order::{Column, Order, SORTED_NAMES_MAX};
use super::target::{Target, breadcrumbs, split_folder};
use super::timeline::{self, Past};
use super::{incomplete, upload};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::{self, history};
use crate::pages::space;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Field, Form, Tone, icon};
use crate::url::{Url, url};

const ROWS_PER_PAGE: usize = 100;

/// The browser downloads a whole image to scale it, so a larger one gets only its icon in the grid.
const THUMBNAIL_BYTES_MAX: u64 = 16 << 20;

/// The icons of the types that a page cannot embed, with their file name extensions.
const TYPE_ICONS: [(&str, &[&str]); 7] = [
    ("file-archive", &["7z", "bz2", "gz", "iso", "rar", "tar", "tgz", "xz", "zip", "zst"]),
    (
        "file-code",
        &["c", "css", "go", "html", "java", "js", "json", "py", "rs", "sh", "sql", "toml", "ts", "xml", "yaml", "yml"],
    ),
    ("file-image", &["cr2", "dng", "heic", "nef", "psd", "tif", "tiff"]),
    ("file-music", &["aiff", "wma"]),
    ("file-play", &["avi", "mkv", "wmv"]),
    ("file-spreadsheet", &["csv", "ods", "parquet", "tsv", "xls", "xlsx"]),
    ("file-text", &["doc", "docx", "log", "md", "odt", "pdf", "rtf", "txt"]),
];

/// A listing has no content types, so the icon follows the key's extension.
pub fn type_icon(key: &str) -> &'static str {
    match media_type(None, key).and_then(|name| name.split('/').next()) {
        Some("image") => "file-image",
        Some("audio") => "file-music",
        Some(_) => "file-play",
        None => find_type(&TYPE_ICONS, None, key).unwrap_or("file"),
    }
}

#[derive(Debug, Clone, Copy)]
struct View<'a> {
    bucket: &'a str,
    /// Empty, or ends with a slash.
    folder: &'a str,
    versions: bool,
    /// A moment of the bucket's history, or `None` for the present.
    at: Option<&'a str>,
    order: Order,
    is_grid: bool,
}

/// One page of a folder, and the links to the others.
struct Rows {
    listing: Listing,
    first: Option<Url>,
    next: Option<Url>,
    /// Whether the folder has more names than can be sorted.
    is_cut_off: bool,
}

impl View<'_> {
    fn url(self, route: &'static str) -> Url {
        let versions = if self.versions { "true" } else { "" };
        url!(route, bucket = self.bucket, prefix = self.folder, versions = versions, at = self.at.unwrap_or_default())
            .with("sort", self.order)
            .with("grid", if self.is_grid { "true" } else { "" })
    }

    async fn rows(self, cx: &Context<'_>) -> Result<Rows> {
        let (Self { bucket, at, folder, versions, .. }, url) = (self, self.url("objects"));
        // Do not sort a list of versions, so that the versions of each key stay together.
        if versions || self.order == Order::default() {
            let (query, after) =
                (Query { bucket, at, prefix: folder, folders: true, versions, limit: ROWS_PER_PAGE }, Position::of(cx));
            let listing = query.page(cx, &after).await?;
            let next = listing.next.as_ref().map(|next| next.add_to(url.clone()));
            return Ok(Rows { listing, first: (!after.is_start()).then_some(url), next, is_cut_off: false });
        }
        let (all, start) =
            (self.order.read_folder(cx, bucket, at, folder).await?, cx.parse::<usize>("start")?.unwrap_or(0));
        let (folder_count, end) = (all.folders.len(), start.saturating_add(ROWS_PER_PAGE));
        let next = (end < folder_count + all.entries.len()).then(|| url.clone().with("start", end));
        let folders = all.folders.into_iter().take(end).skip(start).collect();
        let entries =
            all.entries.into_iter().take(end.saturating_sub(folder_count)).skip(start.saturating_sub(folder_count));
        let listing = Listing { folders, entries: entries.collect(), next: None };
        Ok(Rows { listing, first: (start > 0).then_some(url), next, is_cut_off: all.next.is_some() })
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let (folder, _) = split_folder(cx.optional("prefix").unwrap_or_default());
    let history = history::if_visible(cx, bucket).await;
    let known = history.as_ref().ok().and_then(Option::as_ref);
    if let Some(history) = known.filter(|history| history::is_filling(history)) {
        let body = html! { (buckets::header(cx, bucket, "Objects", html! {}).await) (history::job_card(cx, history)) };
        return Ok(Page::new(Section::Buckets, bucket, body).live(1).into());
    }
    let past = Past::of(cx, known).await?;
    let at = past.as_ref().map(|past| past.moment.as_str());
    let versions = cx.flag("versions") && at.is_none();
    let view = View { bucket, folder, versions, at, order: Order::of(cx)?, is_grid: cx.flag("grid") && !versions };
    let (rows, incomplete, public_warning) =
        join3(view.rows(cx), incomplete::notice(cx, bucket, folder), buckets::folder_warning(cx, bucket, folder)).await;
    let readable = known.filter(|history| history.settings.is_some() && cx.may(READ_HISTORY));
    let has_sizes =
        at.is_none() && space::is_offered(cx) && rows.as_ref().is_ok_and(|it| !it.listing.folders.is_empty());
    let sizes = if has_sizes { space::folder_sizes(cx, bucket, folder).await } else { Ok(Vec::new()) };
    let list = match rows {
        Ok(rows) => list(view, rows, sizes.as_deref().ok().filter(|_| has_sizes), history::may_rewind(cx)),
        Err(error) if error.is_denied() => denied(view.versions),
        Err(error) if error.status == StatusCode::NOT_FOUND || error.status == StatusCode::BAD_REQUEST => {
            return Err(error);
        }
        Err(error) => ui::failure(&error),
    };
    let actions = html! {
        @if at.is_none() {
            (ui::dialog_button(view.url("folder-create"), "", html! { (icon("folder-plus")) "New folder" }))
            (upload::buttons())
        } @else if history::may_rewind(cx) {
            @let label = if folder.is_empty() { "Rewind the bucket" } else { "Rewind this folder" };
            (ui::dialog_button(view.url("bucket-rewind"), "", label))
            (restore_button(view, "primary"))
        }
    };
    let body = html! {
        (buckets::header(cx, bucket, "Objects", actions).await)
        (upload::panel(bucket, folder))
        div.stack {
            (public_warning.unwrap_or_else(|error| ui::failure(&error)))
            @if let Err(error) = &sizes { (ui::failure(error)) }
            @if let Err(error) = &history { (ui::failure(error)) }
        }
        @if let Some(history) = readable { (timeline::slider(cx, history, folder, View { at: None, versions: false, ..view }.url("objects"), past.as_ref()).await) }
        @if let Some(past) = &past { (past.notice("folder", View { at: None, ..view }.url("objects"))) }
        section.card.browser.past[at.is_some()].grid[view.is_grid] aria-label="Objects" {
            (toolbar(view, readable.is_some(), history::may_rewind(cx))) (list)
        }
        div #row-menu popover role="group" aria-label="Actions" { (selection_buttons(view, true)) }
        div.selection-bar role="group" aria-label="Selection" hidden { strong {} (selection_buttons(view, false)) }
        @if at.is_none() { (incomplete) }
    };
    Ok(Page::new(Section::Buckets, format!("{bucket}/{folder}"), body).script("upload.js").into())
}

fn toolbar(view: View<'_>, has_history: bool, may_restore: bool) -> Markup {
    let (symbol, label) = if view.is_grid { ("list", "Show as a list") } else { ("layout-grid", "Show as a grid") };
    html! {
        div.card-header {
            (breadcrumbs(view.bucket, view.folder, view.at))
            div.actions {
                form role="search" data-search=(view.url("object-search")) {
                    (icon("search"))
                    input type="search" name="text" aria-label="Search this folder" placeholder="Search" data-key="/"
                        aria-keyshortcuts="/" autocapitalize="none" spellcheck="false";
                }
                @if view.at.is_some() {
                    a.button href=(view.url("history-diff")) { "Compare with now" }
                } @else {
                    @if has_history { a.button href=(view.url("deleted-objects")) { "Deleted objects" } }
                    a.button href=(View { versions: !view.versions, ..view }.url("objects")) {
                        (icon("history")) @if view.versions { "Hide versions" } @else { "Show versions" }
                    }
                }
                @if view.versions {
                    (ui::dialog_button(view.url("prefix-undelete"), "", html! { (icon("undo-2")) "Undo deletions" }))
                }
                @if !view.versions {
                    @let other = View { is_grid: !view.is_grid, ..view }.url("objects");
                    a.button.quiet.square href=(other) aria-label=(label) title=(label) { (icon(symbol)) }
                    @if may_restore && view.at.is_none() { (icon_button(view.url("folder-restore"), "undo-2", "Restore deleted objects")) }
                    (icon_button(view.url("archive-plan").with("all", true), "download", "Download this folder"))
                }
                @if !view.folder.is_empty() && view.at.is_none() {
                    (icon_button(view.url("prefix-delete"), "trash-2", "Delete this folder"))
                }
            }
        }
    }
}

fn denied(versions: bool) -> Markup {
    if versions {
        return ui::empty("lock", "You may not list the versions in this folder", "That needs s3:ListBucketVersions.");
    }
    let help = html! { "If you have access to one folder, search for its path, such as " code { "home/alice/" } "." };
    ui::empty("lock", "You may not list this folder", help)
}

/// The buttons that act on a selection. `assets/browse.js` posts the selection to the button's URL.
fn selection_buttons(view: View<'_>, is_one_row: bool) -> Markup {
    let button = |url: Url, symbol: &str, label: &str| {
        html! {
            button.quiet.danger[label == "Delete"] type="button" data-selection=(url) { (icon(symbol)) (label) }
        }
    };
    let relocate = |action: &str| view.url("relocate-plan").with("action", action);
    html! {
        @if !view.versions {
            @if !is_one_row { (button(view.url("archive-plan"), "download", "Download")) }
            @if is_one_row && view.at.is_none() { (button(relocate("rename"), "pencil", "Rename")) }
            (button(relocate("copy"), "copy", "Copy"))
            @if view.at.is_none() { (button(relocate("move"), "move-right", "Move")) }
        }
        @if view.at.is_none() { (button(view.url("selection-plan"), "trash-2", "Delete")) }
    }
}

fn headings(view: View<'_>) -> Markup {
    let page = View { order: Order::default(), ..view }.url("objects");
    let columns =
        [(Column::Name, "Name", ""), (Column::Size, "Size", "number"), (Column::Modified, "Modified", "wide")];
    html! {
        th { input type="checkbox" data-select-all aria-label="Select all"; }
        @for (column, label, class) in columns {
            @if view.versions { th class=(class) { (label) } } @else { (view.order.heading(column, label, class, &page)) }
        }
        th.row-actions { span { "Actions" } }
    }
}

fn list(view: View<'_>, rows: Rows, sizes: Option<&[SpaceEntry]>, may_restore: bool) -> Markup {
    let Rows { listing: Listing { folders, mut entries, .. }, first, next, is_cut_off } = rows;
    // Hide the empty object that "New folder" created to represent this folder.
    entries.retain(|entry| view.versions || entry.key != view.folder || entry.size > 0);
    html! {
        @if folders.is_empty() && entries.is_empty() {
            (empty(view, first.is_some(), may_restore))
        } @else {
            @if is_cut_off {
                (ui::notice(Tone::Warning, format!(
                    "This folder is too large to sort. Only its first {} names are shown. The search can filter all of it by size and age.",
                    ui::number(SORTED_NAMES_MAX as u64)
                )))
            }
            div.table role="group" aria-label="Folders and objects" tabindex="0" {
                table {
                    thead { tr { (headings(view)) } }
                    tbody {
                        @for folder in &folders { (folder_row(view, folder, sizes)) }
                        @for entry in &entries { (object_row(view, entry)) }
                    }
                }
            }
        }
        (ui::pager(first, next))
    }
}

fn restore_button(view: View<'_>, class: &str) -> Markup {
    ui::dialog_button(view.url("folder-restore"), class, html! { (icon("undo-2")) "Restore deleted objects" })
}

fn empty(view: View<'_>, is_later_page: bool, may_restore: bool) -> Markup {
    if is_later_page {
        ui::empty("folder-open", "No more objects", "The rest of this list has been deleted.")
    } else if view.at.is_some() {
        ui::empty("history", "Nothing here at that moment", "Choose another time.")
    } else {
        let title = if view.folder.is_empty() { "This bucket is empty" } else { "This folder is empty" };
        let help = html! {
            "Drop files or folders on this page, or choose Upload files."
            @if may_restore && !view.folder.is_empty() { br; br; (ui::dialog_button(view.url("folder-restore"), "", "Bring back its deleted objects")) }
        };
        ui::empty("upload", title, help)
    }
}

fn checkbox(name: &str, value: &str, label: &str) -> Markup {
    html! { input type="checkbox" name=(name) value=(value) aria-label={ "Select " (ui::printable(label)) }; }
}

fn icon_button(dialog: Url, symbol: &str, label: &str) -> Markup {
    html! { button.quiet.square type="button" data-dialog=(dialog) aria-label=(label) title=(label) { (icon(symbol)) } }
}

/// The button that opens a row's menu. It opens the page's single `#row-menu`, which all rows share.
fn menu_button(view: View<'_>) -> Markup {
    html! {
        @if !view.versions && view.at.is_none() {
            button.quiet.square type="button" popovertarget="row-menu" aria-label="More actions" title="More actions" {
                (icon("ellipsis"))
            }
        }
    }
}

fn folder_row(view: View<'_>, folder: &str, sizes: Option<&[SpaceEntry]>) -> Markup {
    let name = folder.strip_prefix(view.folder).unwrap_or(folder);
    html! {
        tr.folder {
            td { (checkbox("folder", &encode(name), name)) }
            td { a href=(View { folder, ..view }.url("objects")) { (icon("folder")) (ui::text(name)) } }
            td.number {
                @if let Some(sizes) = sizes {
                    @let size = sizes.iter().find(|entry| entry.name == folder).map(|entry| bytes(entry.usage.current_bytes));
                    a href=(url!("space", bucket = view.bucket, prefix = folder)) { (size.as_deref().unwrap_or("Count")) }
                }
            }
            td.wide {}
            td.row-actions {
                @if !view.versions {
                    (icon_button(view.url("archive-plan").with("folder", encode(name)), "download", "Download as ZIP"))
                }
                (menu_button(view))
            }
        }
    }
}

fn object_row(view: View<'_>, entry: &Entry) -> Markup {
    let name = entry.key.strip_prefix(view.folder).unwrap_or(&entry.key);
    let value = format!("{}?{}", encode(name), entry.version.as_deref().unwrap_or_default());
    let label = if name.trim().is_empty() { "(no name)" } else { name };
    let version = entry.version.as_deref().filter(|_| !entry.is_latest);
    let target = Target { bucket: view.bucket, key: &entry.key, version, at: view.at };
    let is_image = media_type(None, &entry.key).is_some_and(|name| name.starts_with("image/"));
    let has_thumbnail = view.is_grid && is_image && (1..=THUMBNAIL_BYTES_MAX).contains(&entry.size);
    html! {
        tr.noncurrent[!entry.is_latest] {
            td { (checkbox("object", &value, label)) }
            td {
                a href=(target.url("object").with("sort", view.order)) {
                    @if has_thumbnail {
                        // The time is in the URL, so that the browser loads an overwritten image again.
                        img src=(target.url("download").with("preview", true).with("time", entry.modified_ms)) alt="" loading="lazy" decoding="async";
                    } @else {
                        (icon(if entry.is_latest { type_icon(&entry.key) } else { "corner-down-right" }))
                    }
                    (ui::text(label))
                }
                @if entry.is_delete_marker {
                    (ui::badge(Tone::Warning, if entry.is_latest { "Deleted" } else { "Delete marker" }))
                } @else if !entry.is_latest {
                    (ui::badge(Tone::Neutral, "Older version"))
                }
            }
            td.number { @if !entry.is_delete_marker { (bytes(entry.size)) } }
            td.wide { (ui::time(entry.modified_ms)) }
            td.row-actions {
                @if view.at.is_some() { (ui::dialog_button(target.url("object-restore"), "small", "Restore")) }
                @if !entry.is_delete_marker {
                    @if view.at.is_none() { (icon_button(target.url("object-share"), "link", "Share")) }
                    a.button.quiet.square href=(target.url("download")) aria-label="Download" title="Download" { (icon("download")) }
                } @else if entry.is_latest {
                    @let marker = Target { version: entry.version.as_deref(), ..target };
                    (ui::dialog_button(marker.url("object-delete").with("marker", true), "small", "Undo"))
                }
                (menu_button(view))
            }
        }
    }
}

pub async fn folder_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let prefix = cx.optional("prefix").unwrap_or_default();
    let command = Command::new("aws s3api put-object").option("--bucket", bucket);
    let command = command.prefixed_template("--key", prefix, "{name}/");
    let help = "S3 stores a folder as an empty object whose key ends with a slash.";
    let form = Form::new(url!("folder-create", bucket = bucket, prefix = prefix), "Create folder", command);
    Ok(Reply::dialog("New folder", form.fields(html! { (Field::text("name", "Name").required().help(help)) })))
}

pub async fn create_folder(cx: &Context<'_>) -> Result<Reply> {
    let name = cx.required("name")?;
    if name.starts_with('/') || name.ends_with('/') {
        return Err(Error::invalid("the name must not begin or end with a slash"));
    }
    let key = format!("{}{name}/", cx.optional("prefix").unwrap_or_default());
    match cx.object(Method::PUT, cx.required("bucket")?, None, &key).header("if-none-match", "*").body("").send().await
    {
        Err(error) if error.status == StatusCode::PRECONDITION_FAILED => {
            Err(Error::new(StatusCode::CONFLICT, "a folder with this name exists already"))
        }
        result => result.map(|_| Reply::done(format!("Created the folder {name}."))),
    }
}
