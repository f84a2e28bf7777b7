//! Copies, moves and renames a selection.
//!
//! The work is split into batches, each of which is one request from the browser. The position in the listing only advances, so
//! an object that fails is not tried again.
//!
//! - `plan`: the dialog, and the destination of each key
//! - `object`: the requests for one object

mod object;
mod plan;

use core::time::Duration;

use cairn_admin_api::format::{bytes, counted};
use futures::future::join_all;
use http::StatusCode;
use maud::html;

use self::object::{Outcome, Unfinished};
use self::plan::Plan;
pub use self::plan::dialog;
use super::listing::Entry;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Tone};
use crate::url::Url;

/// A batch ends after this time or this many objects, so that the browser can show progress and stop.
const BATCH_TIME: Duration = Duration::from_secs(1);
const BATCH_OBJECTS: usize = 100;

/// Up to this many objects, each of at most `GROUPED_BYTES_MAX`, are handled concurrently, so that their writes share a group
/// commit.
const GROUP_OBJECTS_MAX: usize = 10;
const GROUPED_BYTES_MAX: u64 = 64 << 20;

/// The key and the message of a failure are cut to this length, because they go into the URL of the next batch.
const FAILURE_CHARACTERS_MAX: usize = 200;

/// How far the action has come. It is carried in the URL of the next batch.
#[derive(Debug)]
struct Tally {
    /// The last key that was started.
    after: Option<String>,
    /// Set while the key in `after` is being copied in parts.
    unfinished: Option<Unfinished>,
    done: u64,
    existing: u64,
    failed: u64,
    first_failure: Option<String>,
}

impl Tally {
    fn of(cx: &Context<'_>) -> Result<Self> {
        Ok(Self {
            after: cx.optional("after").map(str::to_owned),
            unfinished: Unfinished::of(cx)?,
            done: cx.parse("done")?.unwrap_or_default(),
            existing: cx.parse("existing")?.unwrap_or_default(),
            failed: cx.parse("failed")?.unwrap_or_default(),
            first_failure: cx.optional("failure").map(str::to_owned),
        })
    }

    fn add_to(&self, url: Url) -> Url {
        let url = self.unfinished.iter().fold(url, |url, unfinished| unfinished.add_to(url));
        url.with("after", self.after.as_deref().unwrap_or_default())
            .with("done", self.done)
            .with("existing", self.existing)
            .with("failed", self.failed)
            .with("failure", self.first_failure.as_deref().unwrap_or_default())
    }

    /// Counts the result for one key. Fails only on an error that would also affect the remaining objects.
    fn record(&mut self, key: &str, result: Result<Outcome>) -> Result<()> {
        self.after = Some(key.to_owned());
        match result {
            Ok(Outcome::Done) => self.done = self.done.saturating_add(1),
            Ok(Outcome::Exists) => self.existing = self.existing.saturating_add(1),
            Ok(Outcome::Unfinished(unfinished)) => self.unfinished = Some(unfinished),
            Err(error) if error.status.is_server_error() || error.code == "NoSuchBucket" => return Err(error),
            Err(error) => {
                self.failed = self.failed.saturating_add(1);
                self.first_failure
                    .get_or_insert_with(|| format!("{}: {}", shortened(key), shortened(&error.sentence())));
            }
        }
        Ok(())
    }

    fn message(&self, plan: &Plan<'_>) -> String {
        let objects = |count| counted(ui::number(count), "object");
        let mut message = format!("{} {}.", plan.action.past_tense(), objects(self.done));
        if self.existing > 0 {
            message += &format!(" Skipped {} whose destination exists.", objects(self.existing));
        }
        if self.failed > 0 {
            message += &format!(" {} failed.", objects(self.failed));
        }
        if let Some(Unfinished { parts, .. }) = &self.unfinished {
            message += &format!(" The next one is at {} of {}.", bytes(parts.copied), bytes(parts.size));
        }
        message
    }

    fn fraction(&self, total: u64) -> f64 {
        let finished = self.done.saturating_add(self.existing).saturating_add(self.failed);
        let started = self.unfinished.as_ref().map_or(0.0, |it| it.parts.fraction());
        ((finished as f64 + started) / total.max(1) as f64).min(1.0)
    }
}

fn shortened(text: &str) -> String {
    let end = text.char_indices().nth(FAILURE_CHARACTERS_MAX);
    end.map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

fn is_groupable(first: &Entry, second: &Entry) -> bool {
    first.size.max(second.size) <= GROUPED_BYTES_MAX
}

/// Returns whether this was the last batch.
async fn run_batch(cx: &Context<'_>, plan: &Plan<'_>, tally: &mut Tally) -> Result<bool> {
    if let Some(unfinished) = tally.unfinished.take() {
        let key = cx.required("after")?;
        tally.record(key, Box::pin(object::resume(cx, plan, key, unfinished)).await)?;
        return Ok(false);
    }
    let started = cx.site.clock.elapsed();
    let mut count = 0;
    let mut walk = plan.selection.walk(tally.after.as_deref());
    while let Some(entries) = walk.next_page(cx).await? {
        let groups: Vec<_> = entries.chunk_by(is_groupable).flat_map(|run| run.chunks(GROUP_OBJECTS_MAX)).collect();
        for group in groups {
            if count >= BATCH_OBJECTS || (count > 0 && cx.site.clock.elapsed().since(started) >= BATCH_TIME) {
                return Ok(false);
            }
            count += group.len();
            let requests: Vec<_> = group.iter().map(|it| object::start(cx, plan, &it.key, group.len() == 1)).collect();
            let mut status = Ok(());
            for (entry, result) in group.iter().zip(join_all(requests).await) {
                status = status.and(tally.record(&entry.key, result));
            }
            status?;
            if tally.unfinished.is_some() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

pub async fn advance(cx: &Context<'_>) -> Result<Reply> {
    let plan = Plan::of(cx)?;
    let total = cx.parse::<u64>("total")?;
    let mut tally = Tally::of(cx)?;
    let is_last = run_batch(cx, &plan, &mut tally).await;
    let message = tally.message(&plan);
    if matches!(is_last, Ok(false)) {
        let next = tally.add_to(plan.action.url(&plan.selection, total));
        return Ok(Reply::Progress { message, fraction: total.map(|total| tally.fraction(total)), next });
    }
    if is_last.is_ok() && tally.existing == 0 && tally.failed == 0 {
        return Ok(Reply::done(message));
    }
    // If no object was processed, return an error. That keeps the form open, so that the user can correct the input.
    if tally.done == 0 && tally.failed == 0 {
        let exists = "the destination exists already. Choose another one, or select Replace existing objects";
        return Err(is_last.err().unwrap_or_else(|| Error::new(StatusCode::CONFLICT, exists)));
    }
    let report = html! {
        (ui::notice(Tone::Warning, message))
        @if let Some(failure) = &tally.first_failure { p { "The first failure was " (ui::text(failure)) } }
        @if let Err(error) = &is_last { p { "An error stopped it before the end: " (ui::text(&error.sentence())) } }
        p.muted { "The remaining objects are still in their original place." }
    };
    Ok(Reply::dialog(format!("The {} is incomplete", plan.action.name()), report))
}
