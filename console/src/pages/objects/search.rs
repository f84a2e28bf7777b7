//! Finds objects by any part of their name. It is a scan of the listing, as the user, so it needs no index and no permission of its own.
//!
//! The page has no results. `assets/search.js` requests them in steps, each of which scans a bounded part of the listing and returns
//! the URL of the next step. A search therefore ends as soon as the browser stops asking.

use cairn_admin_api::api::history::DeletedObjectsRequest;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use cairn_iam::history::READ_HISTORY;
use maud::{Markup, html};
use serde_json::json;

use super::browse::type_icon;
use super::listing::{Entry, PAGE_KEYS_MAX, Position, Query, encode};
use super::target::{Target, breadcrumbs};
use super::timeline::Past;
use super::versioning::Versioning;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::{self, history};
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Field, Tone, icon};
use crate::url::{Url, url};

/// A step ends after this many pages, or after the first page with a result.
const PAGES_PER_STEP: usize = 50;

const SIZES: [(&str, &str); 6] = [
    ("", "Any"),
    ("10240", "10 KiB"),
    ("1048576", "1 MiB"),
    ("10485760", "10 MiB"),
    ("104857600", "100 MiB"),
    ("1073741824", "1 GiB"),
];

const AGES: [(&str, &str); 6] = [
    ("", "Any"),
    ("3600", "1 hour"),
    ("86400", "1 day"),
    ("604800", "1 week"),
    ("2592000", "30 days"),
    ("31536000", "1 year"),
];

/// The values that a filter offers, each with its label.
type Choices = [(&'static str, &'static str); 6];

/// The parameters of the filters, with their labels and their choices.
const FILTERS: [(&str, &str, Choices); 4] = [
    ("size_min", "At least", SIZES),
    ("size_max", "At most", SIZES),
    ("age_max", "Newer than", AGES),
    ("age_min", "Older than", AGES),
];

/// The listing that a step scans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Current,
    /// The deleted objects that history has.
    History,
    /// The keys whose latest version is a delete marker.
    Markers,
}

impl Phase {
    const ALL: [Self; 3] = [Self::Current, Self::History, Self::Markers];
}

struct Search<'a> {
    bucket: &'a str,
    folder: &'a str,
    at: Option<&'a str>,
    lowercase_text: String,
    bytes: (u64, u64),
    time_ms: (u64, u64),
}

/// An object that matches.
struct Found {
    key: String,
    /// `None` if only its delete marker was listed.
    size: Option<u64>,
    /// When it was written or, if it is deleted, when it was deleted.
    time_ms: Option<u64>,
    state: State,
}

enum State {
    Current,
    /// It last existed at this moment.
    InHistory(String),
    BehindMarker,
}

impl<'a> Search<'a> {
    fn of(cx: &'a Context<'_>) -> Result<Self> {
        let time_of = |age: u64| cx.now_ms().saturating_sub(age.saturating_mul(1000));
        Ok(Self {
            bucket: cx.required("bucket")?,
            folder: cx.optional("prefix").unwrap_or_default(),
            at: cx.optional("at"),
            lowercase_text: cx.optional("text").unwrap_or_default().to_lowercase(),
            bytes: (cx.parse("size_min")?.unwrap_or(0), cx.parse("size_max")?.unwrap_or(u64::MAX)),
            time_ms: (cx.parse("age_max")?.map_or(0, time_of), cx.parse("age_min")?.map_or(u64::MAX, time_of)),
        })
    }

    fn url(&self, route: &'static str) -> Url {
        url!(route, bucket = self.bucket, prefix = self.folder, at = self.at.unwrap_or_default())
    }

    fn step_url(&self, cx: &Context<'_>, phase: Phase, after: &Position) -> Url {
        let names = ["text", "deleted"].into_iter().chain(FILTERS.map(|(name, ..)| name));
        let url = names
            .fold(self.url("object-search-step"), |url, name| url.with(name, cx.optional(name).unwrap_or_default()));
        after.add_to(url.with("phase", phase as usize))
    }

    fn includes_deleted(&self, cx: &Context<'_>) -> bool {
        cx.flag("deleted") && self.at.is_none()
    }

    /// A bucket can have both history and versions, and each can have deleted objects that the other lacks.
    async fn phase_after(&self, cx: &Context<'_>, phase: Phase) -> Result<Option<Phase>> {
        if !self.includes_deleted(cx) || phase == Phase::Markers {
            return Ok(None);
        }
        if phase == Phase::Current && cx.may(READ_HISTORY) {
            let history = history::if_visible(cx, self.bucket).await?;
            if history.is_some_and(|history| history.settings.is_some()) {
                return Ok(Some(Phase::History));
            }
        }
        Ok((Versioning::of(cx, self.bucket).await? != Versioning::Off).then_some(Phase::Markers))
    }

    fn name<'k>(&self, key: &'k str) -> &'k str {
        key.strip_prefix(self.folder).unwrap_or(key)
    }

    /// A size or a time that is not known passes its filter.
    fn matches(&self, found: &Found) -> bool {
        let is_within = |value: Option<u64>, (min, max)| value.is_none_or(|value| (min..=max).contains(&value));
        let name = self.name(&found.key);
        !name.is_empty()
            && is_within(found.size, self.bytes)
            && is_within(found.time_ms, self.time_ms)
            && name.to_lowercase().contains(&self.lowercase_text)
    }

    /// Returns the candidates of one page, and where the next page begins.
    async fn read(&self, cx: &Context<'_>, phase: Phase, after: &Position) -> Result<(Vec<Found>, Option<Position>)> {
        let (bucket, prefix) = (self.bucket, self.folder);
        if phase == Phase::History {
            let request = DeletedObjectsRequest {
                bucket: bucket.to_owned(),
                prefix: Some(prefix.to_owned()),
                after: after.key.clone(),
            };
            let page = cx.admin(endpoints::LIST_DELETED_OBJECTS, &request).await?;
            let found = page.objects.into_iter().map(|it| Found {
                key: it.key,
                size: Some(it.size),
                time_ms: it.deleted_ms,
                state: State::InHistory(it.moment),
            });
            return Ok((found.collect(), page.next.map(|key| Position { key: Some(key), ..Position::default() })));
        }
        let versions = phase == Phase::Markers;
        let listing = Query { bucket, at: self.at, prefix, folders: false, versions, limit: PAGE_KEYS_MAX }
            .page(cx, after)
            .await?;
        let found = match versions {
            true => deleted_keys(&listing.entries),
            false => listing.entries.into_iter().map(current).collect(),
        };
        Ok((found, listing.next))
    }

    fn row(&self, found: &Found) -> Markup {
        let at = if let State::InHistory(moment) = &found.state { Some(moment.as_str()) } else { self.at };
        let target = Target { at, ..Target::new(self.bucket, &found.key) };
        let is_folder = found.key.ends_with('/') && found.size == Some(0) && matches!(found.state, State::Current);
        let link = match is_folder {
            true => url!("objects", bucket = self.bucket, prefix = found.key, at = at.unwrap_or_default()),
            false => target.url("object"),
        };
        html! {
            tr data-name=(encode(&found.key)) data-from-snapshot[found.time_ms.is_none()] {
                td {
                    a href=(link) { (icon(if is_folder { "folder" } else { type_icon(&found.key) })) (ui::text(self.name(&found.key))) }
                    @if !matches!(found.state, State::Current) { (ui::badge(Tone::Warning, "Deleted")) }
                }
                td.number { @if let Some(size) = found.size.filter(|_| !is_folder) { (bytes(size)) } }
                td.wide { @if let Some(time) = found.time_ms { (ui::time(time)) } }
                td.row-actions {
                    @if at.is_some() { (ui::dialog_button(target.url("object-restore"), "small", "Restore")) }
                }
            }
        }
    }
}

fn current(entry: Entry) -> Found {
    Found { key: entry.key, size: Some(entry.size), time_ms: Some(entry.modified_ms), state: State::Current }
}

fn deleted_keys(versions: &[Entry]) -> Vec<Found> {
    let deleted = |versions: &[Entry]| {
        let marker = versions.first().filter(|it| it.is_latest && it.is_delete_marker)?;
        let size = versions.iter().find(|it| !it.is_delete_marker).map(|it| it.size);
        Some(Found { key: marker.key.clone(), size, time_ms: Some(marker.modified_ms), state: State::BehindMarker })
    };
    versions.chunk_by(|first, second| first.key == second.key).filter_map(deleted).collect()
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (search, text) = (Search::of(cx)?, cx.optional("text").unwrap_or_default());
    // This is how a user who may list only one prefix reaches it.
    if text.ends_with('/') {
        let (prefix, at) = (format!("{}{text}", search.folder), search.at.unwrap_or_default());
        return Ok(Reply::Redirect(url!("objects", bucket = search.bucket, prefix = prefix, at = at)));
    }
    let past = Past::of(cx, None).await?;
    let keeps_nothing = search.includes_deleted(cx) && search.phase_after(cx, Phase::Current).await?.is_none();
    let results = html! {
        (breadcrumbs(search.bucket, search.folder, search.at))
        @if let Some(past) = past { (past.notice("folder", Search { at: None, lowercase_text: String::new(), ..search }.url("objects"))) }
        @if keeps_nothing {
            (ui::notice(Tone::Warning, html! {
                "This bucket has no versions, and no history that you may read, so deleted objects cannot be found here. A backup may have them: see "
                code { "cairn extract --help" } "."
            }))
        }
        form.search-filters role="search" data-search=(search.url("object-search")) {
            div.field {
                label for="search-text" { "Name contains" }
                input #search-text type="search" name="text" value=(text) data-key="/" autocapitalize="none" spellcheck="false";
            }
            @for (name, label, choices) in FILTERS {
                (Field::select(name, label, choices).value(cx.optional(name).unwrap_or_default()))
            }
            @if search.at.is_none() { (Field::checkbox("deleted", "Include deleted objects", cx.flag("deleted"))) }
            div { button.primary { "Search" } }
        }
        div.search-status data-keep {
            p role="status" { noscript { "The search needs JavaScript." } }
            button.small type="button" data-search-toggle hidden {}
        }
        div.search-results data-results=(search.step_url(cx, Phase::Current, &Position::default())) data-keep {
            (ui::table("Results", &["Name", "Size|number", "Modified or deleted|wide", "Actions|row-actions"], html! {}))
        }
    };
    let back = html! { a.button href=(search.url("objects")) { "Back to the folder" } };
    let body =
        html! { (buckets::header(cx, search.bucket, "Objects", html! {}).await) (ui::card("Search", back, results)) };
    Ok(Page::new(Section::Buckets, format!("Search in {}/{}", search.bucket, search.folder), body)
        .script("search.js")
        .into())
}

/// Returns the rows that were found, the number of objects that were examined, and the URL of the next step.
pub async fn step(cx: &Context<'_>) -> Result<Reply> {
    let search = Search::of(cx)?;
    let phase = Phase::ALL.get(cx.parse("phase")?.unwrap_or(0)).ok_or_else(|| Error::invalid("invalid phase"))?;
    let (mut next, mut scanned, mut rows) = (Some(Position::of(cx)), 0, Vec::new());
    for _ in 0..PAGES_PER_STEP {
        let Some(after) = next.as_ref().filter(|_| rows.is_empty()) else { break };
        let candidates;
        (candidates, next) = search.read(cx, *phase, after).await?;
        scanned += candidates.len();
        rows.extend(candidates.iter().filter(|found| search.matches(found)).map(|found| search.row(found).0));
    }
    let next = match next {
        Some(after) => Some(search.step_url(cx, *phase, &after)),
        None => search.phase_after(cx, *phase).await?.map(|phase| search.step_url(cx, phase, &Position::default())),
    };
    Ok(Reply::Json(json!({ "rows": rows, "scanned": scanned, "next": next.map(|url| url.to_string()) })))
}
