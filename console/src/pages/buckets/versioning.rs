//! Enabling and suspending versioning.

use maud::{Markup, html};

use super::history;
use super::setting::{self, State, summary};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{Command, Form, Tone};
use crate::url::url;

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    setting::row("Versioning", "Keeps earlier versions of objects.", state(cx, bucket).await)
}

async fn state(cx: &Context<'_>, bucket: &str) -> Result<State> {
    let configuration = setting::get(cx, bucket, "versioning").await?;
    let status = configuration.text("Status");
    let description = match status {
        Some("Enabled") => summary(Tone::Good, "Enabled", "Overwritten and deleted objects can be restored."),
        Some(_) => summary(Tone::Warning, "Suspended", "Existing versions are kept, but no new ones are added."),
        None => summary(Tone::Neutral, "Off", history::restorability(cx, bucket).await?),
    };
    let (verb, next) = if status == Some("Enabled") { ("Suspend", "Suspended") } else { ("Enable", "Enabled") };
    let url = url!("bucket-versioning", bucket = bucket, status = next);
    Ok(State { description, actions: setting::button(url, verb, "versioning") })
}

fn requested_status(cx: &Context<'_>) -> &'static str {
    if cx.optional("status") == Some("Suspended") { "Suspended" } else { "Enabled" }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let status = requested_status(cx);
    let (label, explanation) = if status == "Enabled" {
        (
            "Enable versioning",
            "Every write adds a version, and a delete only adds a delete marker. Versions use space until you or a \
             lifecycle rule delete them. Versioning can later be suspended, but not turned off.",
        )
    } else {
        (
            "Suspend versioning",
            "Existing versions are kept. An object that is written from now on is lost when it is overwritten or \
             deleted, unless history keeps it. A bucket with Object Lock cannot suspend versioning.",
        )
    };
    let command = Command::new("aws s3api put-bucket-versioning").option("--bucket", bucket);
    let command = command.option("--versioning-configuration", format!("Status={status}"));
    let form = Form::new(url!("bucket-versioning", bucket = bucket, status = status), label, command);
    Ok(Reply::dialog(label, form.fields(html! { p { (explanation) } })))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let status = requested_status(cx);
    put(cx, cx.required("bucket")?, status).await?;
    Ok(Reply::done(format!("Versioning is {}.", status.to_lowercase())))
}

pub async fn put(cx: &Context<'_>, bucket: &str, status: &str) -> Result<()> {
    setting::put(cx, bucket, "versioning", html! { VersioningConfiguration { Status { (status) } } }).await
}
