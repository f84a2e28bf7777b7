//! The time slider of a folder, and the notice on every page that shows the past. `assets/browse.js` makes the slider live.

use cairn_admin_api::api::history::{ActivityRequest, BucketActivity, BucketHistory, MomentRequest, moment_at};
use cairn_admin_api::endpoints;
use cairn_core::WallTime;
use maud::{Markup, html};

use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::history;
use crate::ui::{self, Tone};
use crate::url::Url;

/// The number of positions of the slider.
const STEPS: u64 = 500;

/// A moment that is shown in place of the present.
#[derive(Debug)]
pub struct Past {
    pub moment: String,
    time_ms: u64,
    alias: String,
}

impl Past {
    /// Reads the moment from the parameter `at`, or else from the slider's `time`. `None` means the present, which is also the
    /// slider's last position, `end`.
    pub async fn of(cx: &Context<'_>, history: Option<&BucketHistory>) -> Result<Option<Self>> {
        let time = cx.parse::<u64>("time")?;
        let end = cx.parse("end")?.unwrap_or(u64::MAX);
        let time = time.filter(|time| *time < end && history.is_none_or(|it| *time < it.now.time_ms));
        let (at, time) = match (history::moment(cx, "at")?, time, history.and_then(|it| it.oldest)) {
            (Some(at), ..) => (at, None),
            // The chosen time has left the history window since the slider was rendered. Use the oldest moment instead.
            (None, Some(time), Some(oldest)) if time <= oldest.time_ms => (oldest.moment(), Some(oldest.time_ms)),
            (None, Some(time), _) => (moment_at(WallTime(time)), Some(time)),
            (None, None, _) => return Ok(None),
        };
        let request = MomentRequest { bucket: cx.required("bucket")?.to_owned(), at };
        let resolved = cx.admin(endpoints::RESOLVE_MOMENT, &request).await?;
        Ok(Some(Self { moment: request.at, time_ms: time.unwrap_or(resolved.at.time_ms), alias: resolved.alias }))
    }

    pub fn notice(&self, subject: &str, present: Url) -> Markup {
        let content = html! {
            strong { "Read-only. " } "This is the " (subject) " as it was on " (ui::time(self.time_ms)) ". "
            a href=(present) { "Return to the present" }
            br;
            "S3 clients read this moment at " code { "s3://" (self.alias) }
        };
        ui::notice(Tone::Info, content)
    }
}

async fn activity(cx: &Context<'_>, bucket: &str, folder: &str) -> Result<BucketActivity> {
    // A refresh keeps the page's existing slider, so it needs no activity data.
    if cx.is_fetch() {
        return Ok(BucketActivity::default());
    }
    let request = ActivityRequest { bucket: bucket.to_owned(), prefix: Some(folder.to_owned()) };
    match cx.admin(endpoints::GET_BUCKET_ACTIVITY, &request).await {
        // Ignore a denial here, because the object list already reports that the user may not see this folder.
        Err(error) if error.is_denied() => Ok(BucketActivity::default()),
        result => result,
    }
}

/// Renders a mark on the slider for each of `times`. Its first `rect` only widens the clickable area, and the script fills in its
/// `title`.
fn marks(times: &[u64], start: u64, end: u64) -> Markup {
    html! {
        svg.marks aria-hidden="true" {
            @for time in times {
                @let x = format!("{:.2}%", 100.0 * ((*time).clamp(start, end) - start) as f64 / (end - start) as f64);
                svg x=(x) data-change=(time) {
                    title {}
                    rect x="-5" width="10" height="16" {}
                    rect x="-1.5" y="4" width="3" height="12" rx="1.5" {}
                }
            }
        }
    }
}

/// `page` shows the folder in the present.
pub async fn slider(cx: &Context<'_>, history: &BucketHistory, folder: &str, page: Url, past: Option<&Past>) -> Markup {
    let Some(oldest) = history.oldest else { return html! {} };
    let snapshots = match history::list_snapshots(cx, history).await {
        Ok(snapshots) => snapshots,
        Err(error) => return ui::failure(&error),
    };
    let step = history.now.time_ms.saturating_sub(oldest.time_ms).div_ceil(STEPS).max(1);
    let start = oldest.time_ms;
    let end = start + STEPS * step;
    let activity = match activity(cx, &history.bucket, folder).await {
        Ok(activity) => activity,
        Err(error) => return ui::failure(&error),
    };
    let hidden = html! {
        input type="hidden" name="bucket" value=(history.bucket);
        input type="hidden" name="prefix" value=(folder);
    };
    let controls = html! {
        div.timeline {
            form action="objects" data-timeline=(page) data-keep {
                (hidden)
                input type="hidden" name="end" value=(end);
                small {
                    span.wide { "Since " (ui::time(start)) }
                    @if activity.is_partial {
                        span.marks-legend { "Some changes" }
                    } @else if !activity.times_ms.is_empty() {
                        span.marks-legend { "Changes" }
                    }
                }
                output aria-hidden="true" { @if let Some(past) = past { (ui::time(past.time_ms)) } @else { "Now" } }
                (marks(&activity.times_ms, start, end))
                input type="range" name="time" min=(start) max=(end) step=(step) list="snapshot-times" aria-label="Time"
                    value=(past.map_or(end, |past| past.time_ms)) autocomplete="off";
                datalist #snapshot-times {
                    @for time in snapshots.iter().filter_map(|it| it.at.time_ms.checked_sub(start)) {
                        option value=(start + time.next_multiple_of(step)) {}
                    }
                }
                // The script hides this button.
                button.small { "Show this time" }
            }
            // The script handles this form, because only the script knows the browser's time zone.
            form data-time-field data-keep {
                input type="datetime-local" step="1" aria-label="Date and time" required;
                button { "Go" span.visually-hidden { " to this time" } }
            }
            @if !snapshots.is_empty() {
                form action="objects" data-search=(page) {
                    (hidden)
                    select name="at" aria-label="Snapshot" required {
                        option value="" { "Choose a snapshot" }
                        @for it in &snapshots { option selected[past.is_some_and(|past| past.moment == it.name)] { (it.name) } }
                    }
                    button { "Show" span.visually-hidden { " this snapshot" } }
                }
            }
        }
    };
    html! { details.card.time-travel open[past.is_some()] { summary { "Go back in time" } (controls) } }
}
