//! Deletes one object, a selection, or everything below a prefix.
//!
//! A large deletion is a series of requests, each for one batch. Its position in the listing only advances, so objects that
//! cannot be deleted are counted once and never tried again.

use cairn_admin_api::format::{bytes, counted, duration};
use http::{Method, StatusCode};
use maud::{Markup, html};
use serde_json::json;

use super::listing::{Entry, Position, Query};
use super::selection::{COUNTED_MAX, Selection};
use super::target::{Target, split_folder};
use super::versioning::Versioning;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::history;
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};
use crate::url::{Url, url};
use crate::xml::XmlText;

/// The limit of DeleteObjects.
const BATCH_KEYS_MAX: usize = 1000;

/// The `--query` expressions with which the equivalent AWS CLI command selects the versions or delete markers to delete.
const VERSIONS_QUERY: &str = "{Objects: [Versions, DeleteMarkers][].{Key: Key, VersionId: VersionId}}";
const MARKERS_QUERY: &str = "{Objects: DeleteMarkers[?IsLatest].{Key: Key, VersionId: VersionId}}";

/// Says whether a deletion can be undone.
async fn consequence(cx: &Context<'_>, versioning: Versioning, versions: bool) -> Result<Markup> {
    let history = history::if_visible(cx, cx.required("bucket")?).await?;
    let settings = history.as_ref().and_then(|history| history.settings);
    if let Some(settings) = settings.filter(|settings| settings.window_seconds > 0) {
        let window = duration::exact(settings.window_seconds);
        let text =
            format!("This bucket's history keeps deleted data for up to {window}, and frees its space only then.");
        return Ok(ui::notice(Tone::Info, text));
    }
    let (tone, text) = match (versioning, versions) {
        (Versioning::Off, _) => (Tone::Danger, "This bucket keeps no versions. The deletion cannot be undone."),
        (_, true) => (Tone::Danger, "Deleting a version cannot be undone. Locked versions are not deleted."),
        (Versioning::Enabled, false) => (
            Tone::Info,
            "This bucket keeps versions, so the deletion only adds delete markers and frees no space. \
             To undo it, choose Show versions.",
        ),
        (Versioning::Suspended, false) => (
            Tone::Danger,
            "Versioning is suspended. Data that was written while it was not enabled is deleted permanently. \
             Other versions are kept.",
        ),
        (Versioning::Unknown, false) => {
            (Tone::Danger, "Unless this bucket keeps versions, the deletion cannot be undone.")
        }
    };
    let exception = match history {
        _ if tone != Tone::Danger => "",
        None => " If the bucket has history, an administrator may still be able to restore the data.",
        Some(history) if history.snapshots > 0 => " Only what a snapshot contains can be restored.",
        Some(_) => "",
    };
    Ok(ui::notice(tone, format!("{text}{exception}")))
}

pub async fn object_dialog(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let is_marker = cx.flag("marker");
    let name = ui::text(target.name());
    let command = target.options(Command::new("aws s3api delete-object"));
    // The client supplies `marker`. Confirm with HEAD that this is a delete marker before implying that no data is lost.
    if is_marker && target.head(cx).await.is_err_and(|error| error.status == StatusCode::METHOD_NOT_ALLOWED) {
        let form = Form::new(target.url("object-delete").with("marker", true), "Remove marker", command);
        let plan = html! {
            p { "If this marker is the latest version of " strong { (name) } ", the one before it becomes current." }
        };
        return Ok(Reply::dialog("Remove delete marker", form.fields(plan)));
    }
    let plan = html! {
        p {
            "This deletes " @if let Some(id) = target.version { "version " code { (ui::text(id)) } " of " }
            strong { (name) } "."
        }
        (consequence(cx, Versioning::of(cx, target.bucket).await?, target.version.is_some()).await?)
    };
    let title = if target.version.is_some() { "Delete version" } else { "Delete object" };
    Ok(Reply::dialog(title, Form::new(target.url("object-delete"), title, command).dangerous().fields(plan)))
}

pub async fn delete_object(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    target.request(cx, Method::DELETE).send().await?;
    let folder = url!("objects", bucket = target.bucket, prefix = target.folder());
    if target.version.is_none() {
        return Ok(Reply::done_and_go(format!("Deleted {}.", target.name()), folder));
    }
    let query = Query { bucket: target.bucket, at: None, prefix: target.key, folders: false, versions: true, limit: 1 };
    let rest = query.page(cx, &Position::default()).await;
    let has_versions = rest.is_ok_and(|rest| rest.entries.iter().any(|entry| entry.key == target.key));
    let message = if cx.flag("marker") { "Removed the delete marker." } else { "Deleted the version." };
    Ok(Reply::done_and_go(message, if has_versions { target.current().url("object") } else { folder }))
}

/// What a deletion of several objects applies to.
#[derive(Debug)]
struct Deletion<'a> {
    bucket: &'a str,
    /// The prefix of the folder that the page shows.
    prefix: &'a str,
    objects: Vec<Entry>,
    /// Everything below these prefixes is deleted.
    folders: Vec<String>,
    versions: bool,
    /// Deletes only the delete markers that are latest versions, which brings their objects back.
    only_markers: bool,
}

/// How far a deletion has come. It is carried in the URL of the next batch.
#[derive(Debug)]
struct Tally {
    /// An index into the folders.
    folder: usize,
    after: Position,
    deleted: u64,
    failed: u64,
    first_failure: Option<String>,
}

impl Tally {
    fn of(cx: &Context<'_>) -> Result<Self> {
        Ok(Self {
            folder: cx.parse("index")?.unwrap_or_default(),
            after: Position::of(cx),
            deleted: cx.parse("deleted")?.unwrap_or_default(),
            failed: cx.parse("failed")?.unwrap_or_default(),
            first_failure: cx.optional("failure").map(str::to_owned),
        })
    }

    fn add_to(&self, url: Url) -> Url {
        let url = self.after.add_to(url).with("index", self.folder).with("deleted", self.deleted);
        url.with("failed", self.failed).with("failure", self.first_failure.as_deref().unwrap_or_default())
    }
}

impl<'a> Deletion<'a> {
    fn new(cx: &Context<'_>, selection: &Selection<'a>) -> Result<Self> {
        if selection.at.is_some() {
            return Err(Error::invalid("the past is read-only"));
        }
        let versions = cx.flag("versions");
        let objects = selection.items.iter().filter(|item| !item.is_folder).map(|item| Entry {
            key: item.key.clone(),
            version: versions.then(|| item.version.clone()),
            ..Entry::default()
        });
        Ok(Self {
            bucket: selection.bucket,
            prefix: selection.prefix,
            objects: objects.collect(),
            folders: selection.items.iter().filter(|item| item.is_folder).map(|item| item.key.clone()).collect(),
            versions,
            only_markers: false,
        })
    }

    fn of_prefix(cx: &'a Context<'_>) -> Result<Self> {
        Self::new(cx, &Selection::of_folder(cx)?)
    }

    fn of_markers(cx: &'a Context<'_>) -> Result<Self> {
        Ok(Self { versions: true, only_markers: true, ..Self::of_prefix(cx)? })
    }

    fn url(&self, route: &'static str) -> Url {
        url!(route, bucket = self.bucket, prefix = self.prefix, versions = self.versions)
    }

    fn query<'q>(&'q self, prefix: &'q str) -> Query<'q> {
        Query { bucket: self.bucket, at: None, prefix, folders: false, versions: self.versions, limit: BATCH_KEYS_MAX }
    }

    fn counted(&self, count: u64) -> String {
        let noun = match (self.only_markers, self.versions) {
            (true, _) => "delete marker",
            (false, true) => "version",
            (false, false) => "object",
        };
        format!("{} {noun}{}", ui::number(count), if count == 1 { "" } else { "s" })
    }

    /// Counts the entries in `folders`, and returns their number and size as text. Also returns the number itself, unless
    /// counting stopped at `COUNTED_MAX`.
    async fn measure(&self, cx: &Context<'_>) -> Result<(String, Option<u64>)> {
        let mut count = 0;
        let mut size = 0;
        for folder in &self.folders {
            let mut next = Some(Position::default());
            while let Some(after) = next {
                if count >= COUNTED_MAX {
                    return Ok((format!("at least {} ({} or more)", self.counted(count), bytes(size)), None));
                }
                let page = self.query(folder).page(cx, &after).await?;
                count += page.entries.len() as u64;
                size += page.entries.iter().map(|entry| entry.size).sum::<u64>();
                next = page.next;
            }
        }
        Ok((format!("{} ({})", self.counted(count), bytes(size)), Some(count)))
    }

    fn command(&self) -> Command {
        let mut command = Command::new("aws");
        if !self.objects.is_empty() {
            let objects = self.objects.iter().map(|Entry { key, version, .. }| match version {
                Some(version) => json!({ "Key": key, "VersionId": version }),
                None => json!({ "Key": key }),
            });
            let document = json!({ "Objects": objects.collect::<Vec<_>>() });
            command =
                command.words("s3api delete-objects").option("--bucket", self.bucket).option("--delete", document);
        }
        for (index, folder) in self.folders.iter().enumerate() {
            if index > 0 || !self.objects.is_empty() {
                command = command.words("&& aws");
            }
            command = if self.versions {
                command
                    .words("s3api list-object-versions --no-paginate --output json")
                    .option("--bucket", self.bucket)
                    .option("--prefix", folder)
                    .option("--query", if self.only_markers { MARKERS_QUERY } else { VERSIONS_QUERY })
                    .words("| aws s3api delete-objects --delete file:///dev/stdin")
                    .option("--bucket", self.bucket)
            } else {
                command.words("s3 rm --recursive").arg(format!("s3://{}/{folder}", self.bucket))
            };
        }
        command
    }

    async fn notes(&self, cx: &Context<'_>, versioning: Versioning, total: Option<u64>) -> Result<Markup> {
        Ok(html! {
            (consequence(cx, versioning, self.versions).await?)
            @if self.versions && total.is_none_or(|total| total > BATCH_KEYS_MAX as u64) {
                small { "The command deletes 1,000 versions of a folder each time it runs." }
            }
        })
    }

    /// Deletes one batch. The browser requests the next batch from `route`, and goes to `destination` after the last.
    async fn advance(&self, cx: &Context<'_>, route: &'static str, destination: Option<Url>) -> Result<Reply> {
        let mut tally = Tally::of(cx)?;
        let total = cx.parse::<u64>("total")?;
        if !self.objects.is_empty() && cx.optional("index").is_none() {
            delete_batch(cx, self.bucket, &self.objects, &mut tally).await?;
        } else if let Some(folder) = self.folders.get(tally.folder) {
            let mut page = self.query(folder).page(cx, &tally.after).await?;
            // When undoing deletions, skip the last key of the previous batch. Removing its marker may have exposed an older
            // delete marker, which must stay.
            let is_marker =
                |it: &Entry| it.is_delete_marker && it.is_latest && Some(&it.key) != tally.after.key.as_ref();
            page.entries.retain(|entry| !self.only_markers || is_marker(entry));
            delete_batch(cx, self.bucket, &page.entries, &mut tally).await?;
            tally.folder += usize::from(page.next.is_none());
            tally.after = page.next.unwrap_or_default();
        }
        let mut message =
            format!("{} {}.", if self.only_markers { "Removed" } else { "Deleted" }, self.counted(tally.deleted));
        if tally.failed > 0 {
            message += &format!(" {} could not be deleted.", self.counted(tally.failed));
        }
        if tally.folder < self.folders.len() {
            let done = tally.deleted.saturating_add(tally.failed) as f64;
            let fraction = total.map(|total| (done / total.max(1) as f64).min(1.0));
            return Ok(Reply::Progress { message, fraction, next: with_total(tally.add_to(self.url(route)), total) });
        }
        let Some(failure) = &tally.first_failure else { return Ok(Reply::Done { message, next: destination }) };
        let report = html! { (ui::notice(Tone::Warning, message)) p { "The first failure was " (ui::text(failure)) } };
        Ok(Reply::dialog("The deletion is incomplete", report))
    }
}

fn with_total(url: Url, total: Option<u64>) -> Url {
    total.into_iter().fold(url, |url, total| url.with("total", total))
}

async fn delete_batch(cx: &Context<'_>, bucket: &str, entries: &[Entry], tally: &mut Tally) -> Result<()> {
    // XML cannot represent most control characters, so each key that contains one needs its own request.
    let is_special = |character: char| character.is_control() || matches!(character, '\u{FFFE}' | '\u{FFFF}');
    let (single, batched): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| entry.key.contains(is_special));
    let mut failures = Vec::new();
    if !batched.is_empty() {
        let document = html! {
            Delete {
                Quiet { "true" }
                @for Entry { key, version, .. } in batched {
                    Object { Key { (XmlText(key)) } @if let Some(id) = version { VersionId { (XmlText(id)) } } }
                }
            }
        };
        let result = cx.bucket(Method::POST, bucket).query("delete", "").body(document).xml().await?;
        let errors =
            result.all("Error").map(|error| ["Key", "Message"].map(|name| error.text(name).unwrap_or_default()));
        failures.extend(errors.map(|error| error.join(": ")));
    }
    for Entry { key, version, .. } in single {
        let target = Target { version: version.as_deref(), ..Target::new(bucket, key) };
        if let Err(error) = target.request(cx, Method::DELETE).send().await {
            failures.push(format!("{key}: {error}"));
        }
    }
    tally.deleted = tally.deleted.saturating_add(entries.len().saturating_sub(failures.len()) as u64);
    tally.failed = tally.failed.saturating_add(failures.len() as u64);
    tally.first_failure = tally.first_failure.take().or(failures.into_iter().next());
    Ok(())
}

pub async fn prefix_dialog(cx: &Context<'_>) -> Result<Reply> {
    let deletion = Deletion::of_prefix(cx)?;
    let Deletion { bucket, prefix, versions, .. } = deletion;
    let versioning = Versioning::of(cx, bucket).await?;
    // Without versioning, delete objects instead of versions. The effect is the same, and it needs fewer permissions.
    let deletion = Deletion { versions: versions && versioning != Versioning::Off, ..deletion };
    let (content, total) = deletion.measure(cx).await?;
    let plan = html! {
        p { "This deletes " strong { (content) } " in " code { (ui::text(&format!("{bucket}/{prefix}"))) } "." }
        (deletion.notes(cx, versioning, total).await?)
        @if versioning != Versioning::Off {
            @let other = url!("prefix-delete", bucket = bucket, prefix = prefix, versions = !versions);
            @let label = if versions { "Keep the versions instead" } else { "Delete all versions instead" };
            div { (ui::dialog_button(other, "small", label)) }
        }
    };
    let title = if prefix.is_empty() { "Empty bucket" } else { "Delete folder" };
    let form = Form::new(with_total(deletion.url("prefix-delete"), total), title, deletion.command());
    Ok(Reply::dialog(title, form.confirm(if prefix.is_empty() { bucket } else { "delete" }).fields(plan)))
}

pub async fn delete_prefix(cx: &Context<'_>) -> Result<Reply> {
    let deletion = Deletion::of_prefix(cx)?;
    let parent = deletion.prefix.strip_suffix('/').map(|path| split_folder(path).0);
    let destination = parent.map(|parent| url!("objects", bucket = deletion.bucket, prefix = parent));
    deletion.advance(cx, "prefix-delete", destination).await
}

pub async fn undelete_dialog(cx: &Context<'_>) -> Result<Reply> {
    let deletion = Deletion::of_markers(cx)?;
    let Deletion { bucket, prefix, .. } = deletion;
    let plan = html! {
        p { "This brings back all deleted objects in " code { (ui::text(&format!("{bucket}/{prefix}"))) } " and its folders." }
        p { "It removes each delete marker that is a latest version, however old it is. No data is deleted." }
    };
    let form = Form::new(deletion.url("prefix-undelete"), "Undo deletions", deletion.command());
    Ok(Reply::dialog("Undo deletions", form.fields(plan)))
}

pub async fn undelete(cx: &Context<'_>) -> Result<Reply> {
    Deletion::of_markers(cx)?.advance(cx, "prefix-undelete", None).await
}

/// The dialog that confirms deleting a selection. The route is a POST, because a selection does not fit into a URL.
pub async fn selection_dialog(cx: &Context<'_>) -> Result<Reply> {
    let selection = Selection::of(cx)?;
    let deletion = Deletion::new(cx, &selection)?;
    let Deletion { objects, folders, .. } = &deletion;
    let (content, in_folders) = deletion.measure(cx).await?;
    let plan = html! {
        (Selection::hidden_fields(cx))
        p {
            "This deletes "
            @if !objects.is_empty() { strong { (deletion.counted(objects.len() as u64)) } }
            @if !objects.is_empty() && !folders.is_empty() { ", and " }
            @if !folders.is_empty() {
                strong { (counted(folders.len(), "folder")) } " with " strong { (content) }
            }
            ":"
        }
        (selection.names())
        (deletion.notes(cx, Versioning::of(cx, deletion.bucket).await?, in_folders).await?)
    };
    let total = in_folders.map(|count| count + objects.len() as u64);
    let form = Form::new(with_total(deletion.url("selection-delete"), total), "Delete", deletion.command()).dangerous();
    let form = if folders.is_empty() { form } else { form.confirm("delete") };
    Ok(Reply::dialog("Delete the selection", form.fields(plan)))
}

pub async fn delete_selection(cx: &Context<'_>) -> Result<Reply> {
    Deletion::new(cx, &Selection::of(cx)?)?.advance(cx, "selection-delete", None).await
}
