//! The list of a folder. `assets/upload.js` handles its selection, its search form and its uploads.

use cairn_admin_api::format::bytes;
use futures::future::join3;
use http::{Method, StatusCode};
use maud::{Markup, html};

use super::listing::{Entry, Listing, Position, Query, encode};
use super::target::{Target, breadcrumbs, split_folder};
use super::{incomplete, upload};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Field, Form, Tone, icon};
use crate::url::{Url, url};

const ROWS_PER_PAGE: usize = 100;

#[derive(Debug, Clone, Copy)]
struct View<'a> {
    bucket: &'a str,
    /// Empty, or ends with a slash.
    folder: &'a str,
    search: &'a str,
    versions: bool,
}

impl View<'_> {
    fn url(self, route: &'static str) -> Url {
        let versions = if self.versions { "true" } else { "" };
        url!(route, bucket = self.bucket, prefix = self.folder, versions = versions)
    }

    fn first_page(self) -> Url {
        self.url("objects").with("search", self.search)
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    // A search with a slash enters a folder. That is the way in for a user who may list only one prefix.
    let prefix = ["prefix", "search"].map(|name| cx.optional(name).unwrap_or_default()).concat();
    let (bucket, (folder, search), versions) = (cx.required("bucket")?, split_folder(&prefix), cx.flag("versions"));
    let (view, after) = (View { bucket, folder, search, versions }, Position::of(cx));
    let query = Query { bucket, prefix: &prefix, folders: true, versions, limit: ROWS_PER_PAGE };
    let (listing, incomplete, is_public) =
        join3(query.page(cx, &after), incomplete::notice(cx, bucket, folder), buckets::is_known_public(cx, bucket))
            .await;
    let list = match listing {
        Ok(listing) => list(view, listing, after.key.is_some()),
        Err(error) if error.is_denied() => denied(versions),
        Err(error) if error.status == StatusCode::NOT_FOUND || error.status == StatusCode::BAD_REQUEST => {
            return Err(error);
        }
        Err(error) => ui::failure(&error),
    };
    let actions = html! {
        (ui::dialog_button(view.url("folder-create"), "", html! { (icon("folder-plus")) "New folder" }))
        (upload::buttons())
    };
    let body = html! {
        (buckets::header(bucket, "Objects", actions))
        (upload::panel(bucket, folder))
        div.stack {
            @match is_public {
                Ok(true) => (buckets::public_warning(bucket)),
                Ok(false) => {}
                Err(error) => (ui::failure(&error)),
            }
        }
        section.card.browser aria-label="Objects" { (toolbar(view)) (list) }
        (incomplete)
    };
    Ok(Page::new(Section::Buckets, format!("{bucket}/{folder}"), body).script("upload.js").into())
}

fn toolbar(view: View<'_>) -> Markup {
    html! {
        div.card-header {
            (breadcrumbs(view.bucket, view.folder))
            div.actions {
                button.danger type="button" data-selection=(view.url("selection-plan")) hidden {
                    (icon("trash-2")) span {}
                }
                form role="search" data-search=(view.url("objects")) {
                    (icon("search"))
                    input type="search" name="search" value=(view.search) aria-label="Search by prefix"
                        placeholder="Search by prefix" autocapitalize="none" spellcheck="false";
                }
                a.button href=(View { versions: !view.versions, ..view }.first_page()) {
                    (icon("history")) @if view.versions { "Hide versions" } @else { "Show versions" }
                }
                @if view.versions {
                    (ui::dialog_button(view.url("prefix-undelete"), "", html! { (icon("undo-2")) "Undo deletions" }))
                }
                @if !view.folder.is_empty() {
                    button.quiet.square type="button" data-dialog=(view.url("prefix-delete"))
                        aria-label="Delete this folder" title="Delete this folder" { (icon("trash-2")) }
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

fn list(view: View<'_>, Listing { folders, mut entries, next }: Listing, is_later_page: bool) -> Markup {
    // The empty object that "New folder" creates is the folder itself.
    entries.retain(|entry| view.versions || entry.key != view.folder || entry.size > 0);
    html! {
        @if folders.is_empty() && entries.is_empty() {
            (empty(view, is_later_page))
        } @else {
            div.table role="group" aria-label="Folders and objects" tabindex="0" {
                table {
                    thead { tr {
                        th { input type="checkbox" data-select-all aria-label="Select all"; }
                        th { "Name" }
                        th.number { "Size" }
                        th.wide { "Modified" }
                        th.row-actions { span { "Actions" } }
                    } }
                    tbody {
                        @for folder in &folders { (folder_row(view, folder)) }
                        @for entry in &entries { (object_row(view, entry)) }
                    }
                }
            }
        }
        (ui::pager(is_later_page.then(|| view.first_page()), next.map(|next| next.add_to(view.first_page()))))
    }
}

fn empty(view: View<'_>, is_later_page: bool) -> Markup {
    if is_later_page {
        ui::empty("folder-open", "No more objects", "The rest of this list has been deleted.")
    } else if view.search.is_empty() {
        let title = if view.folder.is_empty() { "This bucket is empty" } else { "This folder is empty" };
        ui::empty("upload", title, "Drop files or folders on this page, or choose Upload files.")
    } else {
        let help = html! {
            "No name in this folder begins with " code { (ui::text(view.search)) } ". The search is case-sensitive. "
            a href=(view.url("objects")) { "Clear the search" }
        };
        ui::empty("search", "No matches", help)
    }
}

fn checkbox(name: &str, value: &str, label: &str) -> Markup {
    html! { input type="checkbox" name=(name) value=(value) aria-label={ "Select " (ui::printable(label)) }; }
}

fn folder_row(view: View<'_>, folder: &str) -> Markup {
    let name = folder.strip_prefix(view.folder).unwrap_or(folder);
    html! {
        tr {
            td { (checkbox("folder", &encode(name), name)) }
            td { a href=(View { folder, ..view }.url("objects")) { (icon("folder")) (ui::text(name)) } }
            td {} td.wide {} td {}
        }
    }
}

fn object_row(view: View<'_>, entry: &Entry) -> Markup {
    let name = entry.key.strip_prefix(view.folder).unwrap_or(&entry.key);
    let value = format!("{}?{}", encode(name), entry.version.as_deref().unwrap_or_default());
    let label = if name.trim().is_empty() { "(no name)" } else { name };
    let version = entry.version.as_deref().filter(|_| !entry.is_latest);
    let target = Target { bucket: view.bucket, key: &entry.key, version };
    html! {
        tr.noncurrent[!entry.is_latest] {
            td { (checkbox("object", &value, label)) }
            td {
                a href=(target.url("object")) {
                    (icon(if entry.is_latest { "file" } else { "corner-down-right" })) (ui::text(label))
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
                @if !entry.is_delete_marker {
                    a.button.quiet.square href=(target.url("download")) aria-label="Download" { (icon("download")) }
                } @else if entry.is_latest {
                    @let marker = Target { version: entry.version.as_deref(), ..target };
                    (ui::dialog_button(marker.url("object-delete").with("marker", true), "small", "Undo"))
                }
            }
        }
    }
}

pub async fn folder_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.required("bucket")?, cx.optional("prefix").unwrap_or_default());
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
    match cx.object(Method::PUT, cx.required("bucket")?, &key).header("if-none-match", "*").body("").send().await {
        Err(error) if error.status == StatusCode::PRECONDITION_FAILED => {
            Err(Error::new(StatusCode::CONFLICT, "a folder with this name exists already"))
        }
        result => result.map(|_| Reply::done(format!("Created the folder {name}."))),
    }
}
