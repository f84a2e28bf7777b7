//! The window and the limit of a bucket's history, its snapshot schedule, and its change feed.

use cairn_admin_api::api::history::{BucketHistory, SetHistoryRequest, SettingsChange, SnapshotSchedule};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, duration};
use cairn_iam::history::{OVERRIDE_HISTORY, PUT_HISTORY};
use maud::{Markup, html};

use super::get;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::quota;
use crate::pages::buckets::setting::{self, State};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

/// The history window that the form proposes: one week.
const DEFAULT_WINDOW_SECONDS: u64 = 7 * 24 * 3600;

fn button(cx: &Context<'_>, history: &BucketHistory, route: &'static str, verb: &str, object: &str) -> Markup {
    html! { @if cx.may(PUT_HISTORY) { (setting::button(url!(route, bucket = history.bucket), verb, object)) } }
}

fn off(consequence: &str) -> Markup {
    setting::summary(Tone::Neutral, "Off", consequence)
}

fn window_state(cx: &Context<'_>, history: &BucketHistory) -> State {
    let Some(settings) = history.settings else {
        return State {
            description: off("Enable it to browse the past, restore deleted objects, take snapshots and rewind."),
            actions: button(cx, history, "history-settings", "Enable", "history"),
        };
    };
    let window = duration::exact(settings.window_seconds);
    let guaranteed = duration::exact(settings.guaranteed_seconds);
    let limit = settings.limit_bytes.map_or_else(|| "no limit".to_owned(), |it| format!("limit {}", bytes(it)));
    State {
        description: setting::summary(Tone::Good, "On", format!("Window {window}, guaranteed {guaranteed}, {limit}.")),
        actions: html! {
            @if cx.may(OVERRIDE_HISTORY) { (button(cx, history, "history-off", "Switch off", "history")) }
            (button(cx, history, "history-settings", "Edit", "history"))
        },
    }
}

fn window_row(state: Result<State>) -> Markup {
    setting::row("History", "Keeps what is overwritten or deleted.", state)
}

/// The row on the Settings page.
pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    window_row(get(cx, bucket).await.map(|history| window_state(cx, &history)))
}

/// The card on the History page.
pub fn card(cx: &Context<'_>, history: &BucketHistory) -> Markup {
    let schedule = match history.settings.and_then(|settings| settings.schedule) {
        Some(SnapshotSchedule { every_seconds, keep, protected }) => {
            let kind = if protected { "A protected" } else { "A" };
            let every = duration::exact(every_seconds);
            setting::summary(Tone::Good, "On", format!("{kind} snapshot every {every}, keeping {keep}."))
        }
        None => off("Snapshots are taken only on request."),
    };
    let window_seconds = history.settings.map(|settings| settings.window_seconds);
    let feed = match history.feed_seconds.max(window_seconds) {
        Some(seconds) => {
            setting::summary(Tone::Good, "On", format!("Changes are kept for {}.", duration::exact(seconds)))
        }
        None => off("Changes are recorded only while notifications, replication or listeners need them."),
    };
    let rows = html! {
        div.settings {
            (window_row(Ok(window_state(cx, history))))
            @if history.settings.is_some() {
                @let state = State { description: schedule, actions: button(cx, history, "history-schedule", "Edit", "schedule") };
                (setting::row("Schedule", "Takes and deletes snapshots automatically.", Ok(state)))
            }
            @let state = State { description: feed, actions: button(cx, history, "history-feed", "Edit", "change feed") };
            (setting::row("Change feed", "Lets programs follow every change.", Ok(state)))
        }
    };
    ui::card("Settings", html! {}, rows)
}

fn duration_field(name: &'static str, label: &str, seconds: Option<u64>) -> Field {
    Field::text(name, label).value(seconds.map(duration::exact).unwrap_or_default())
}

pub fn window_field(current: Option<u64>) -> Field {
    duration_field("window", "Window", current.or(Some(DEFAULT_WINDOW_SECONDS)))
        .required()
        .help("How long every moment stays readable, such as 12h or 7d. With 0, only snapshots are kept.")
}

fn seconds(cx: &Context<'_>, name: &str) -> Result<Option<u64>> {
    cx.optional(name).map(|text| duration::parse(text.trim())).transpose().map_err(Error::invalid)
}

async fn set(cx: &Context<'_>, settings: SettingsChange, feed_seconds: Option<Option<u64>>) -> Result<()> {
    let request = SetHistoryRequest { bucket: cx.required("bucket")?.to_owned(), settings, feed_seconds };
    cx.admin(endpoints::SET_HISTORY, &request).await.map(drop)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let current = get(cx, bucket).await?.settings;
    let command = Command::new("cairn bucket history")
        .arg(bucket)
        .field("--window", "window")
        .field("--guaranteed", "guaranteed")
        .template("--limit", "{size}{unit}")
        .when("size", "", |it| it.words("--limit none"));
    let fields = html! {
        (window_field(current.map(|it| it.window_seconds)))
        (duration_field("guaranteed", "Guaranteed age", current.map(|it| it.guaranteed_seconds))
            .placeholder(if current.is_some() { "Unchanged" } else { "The window" })
            .help("At the limit or on full drives, writes are refused instead of giving up history younger than this."))
        (quota::size_fields("Limit", current.and_then(|it| it.limit_bytes)))
        small { "Only an administrator can lower the guaranteed age, raise the limit or switch history off, and where a quota applies, lengthen it." }
    };
    let title = if current.is_some() { "History" } else { "Enable history" };
    Ok(Reply::dialog(title, Form::new(url!("history-settings", bucket = bucket), "Save", command).fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let change = SettingsChange {
        window_seconds: seconds(cx, "window")?,
        guaranteed_seconds: seconds(cx, "guaranteed")?,
        limit_bytes: Some(quota::size(cx)?),
        ..SettingsChange::default()
    };
    set(cx, change, None).await?;
    Ok(Reply::done("Saved the history settings."))
}

pub async fn off_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn bucket history").arg(bucket).words("--off");
    let text = "The past of this bucket is deleted permanently. Its current objects and versions stay. Delete its snapshots first.";
    let form = Form::new(url!("history-off", bucket = bucket), "Switch off", command).confirm(bucket);
    Ok(Reply::dialog("Switch history off", form.fields(ui::notice(Tone::Danger, text))))
}

pub async fn switch_off(cx: &Context<'_>) -> Result<Reply> {
    set(cx, SettingsChange { off: true, ..SettingsChange::default() }, None).await?;
    Ok(Reply::done("Switched history off."))
}

pub async fn schedule_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let current = get(cx, bucket).await?.settings.and_then(|settings| settings.schedule);
    let command = Command::new("cairn snapshot schedule")
        .arg(bucket)
        .field("--every", "every")
        .field("--keep", "keep")
        .when("protected", "true", |it| it.words("--protected"))
        .when("every", "", |it| it.words("--off"));
    let fields = html! {
        div.fields {
            (duration_field("every", "Interval", current.map(|it| it.every_seconds)).help("Such as 1h or 1d."))
            (Field::number("keep", "Snapshots to keep").value(current.map(|it| it.keep.to_string()).unwrap_or_default()))
        }
        (Field::checkbox("protected", "Protected", current.is_some_and(|it| it.protected))
            .help("Only an administrator can set or change such a schedule, or delete its snapshots."))
        small { "Clear all fields to remove the schedule." }
    };
    let form = Form::new(url!("history-schedule", bucket = bucket), "Save", command);
    Ok(Reply::dialog("Snapshot schedule", form.fields(fields)))
}

pub async fn save_schedule(cx: &Context<'_>) -> Result<Reply> {
    let schedule = match (seconds(cx, "every")?, cx.parse("keep")?, cx.flag("protected")) {
        (Some(every_seconds), Some(keep), protected) => Some(SnapshotSchedule { every_seconds, keep, protected }),
        (None, None, false) => None,
        _ => return Err(Error::invalid("enter an interval and the number of snapshots to keep, or clear all fields")),
    };
    set(cx, SettingsChange { schedule: Some(schedule), ..SettingsChange::default() }, None).await?;
    Ok(Reply::done("Saved the schedule."))
}

pub async fn feed_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn bucket history").arg(bucket).field("--feed", "feed");
    let command = command.when("feed", "", |it| it.words("--feed none"));
    let field = duration_field("feed", "Retention", get(cx, bucket).await?.feed_seconds)
        .placeholder("None")
        .help("Such as 24h. With history, the feed lasts at least as long as the window.");
    let form = Form::new(url!("history-feed", bucket = bucket), "Save", command);
    Ok(Reply::dialog("Change feed", form.fields(html! { (field) })))
}

pub async fn save_feed(cx: &Context<'_>) -> Result<Reply> {
    set(cx, SettingsChange::default(), Some(seconds(cx, "feed")?)).await?;
    Ok(Reply::done("Saved the change feed."))
}
