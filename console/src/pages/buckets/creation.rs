//! Creating a bucket.

use cairn_admin_api::api::history::{SetHistoryRequest, SettingsChange};
use cairn_admin_api::format::duration;
use cairn_admin_api::{Empty, endpoints};
use cairn_iam::history::PUT_HISTORY;
use http::{Method, StatusCode};
use maud::{Markup, html};

use super::{history, versioning};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let command = Command::new("aws s3api create-bucket")
        .field("--bucket", "bucket")
        .when("lock", "true", |it| it.words("--object-lock-enabled-for-bucket"))
        .when("versioning", "true", |it| {
            let it = it.words("&& aws s3api put-bucket-versioning").field("--bucket", "bucket");
            it.words("--versioning-configuration Status=Enabled")
        })
        .when("history", "true", |it| {
            it.words("&& cairn bucket history").field("", "bucket").field("--window", "window")
        });
    let history = history_fields(cx).await?;
    let fields = html! {
        (Field::text("bucket", "Bucket name").required()
            .help("3 to 63 lower-case letters, digits, periods and hyphens. It cannot be changed later."))
        (history)
        (Field::checkbox("versioning", "Versioning", false)
            .help("Keeps overwritten and deleted objects as versions that can be restored."))
        (Field::checkbox("lock", "Object Lock", false)
            .help("Allows versions to be protected from deletion. It enables versioning, and cannot be disabled."))
    };
    Ok(Reply::dialog("Create a bucket", Form::new(url!("bucket-create"), "Create bucket", command).fields(fields)))
}

async fn history_fields(cx: &Context<'_>) -> Result<Markup> {
    let mut help = "Lets you browse the past, restore deleted objects and rewind the bucket.".to_owned();
    match cx.admin(endpoints::GET_DEFAULT_HISTORY, &Empty {}).await.map(|default| default.settings) {
        Ok(Some(settings)) => {
            let window = duration::exact(settings.window_seconds);
            return Ok(ui::notice(Tone::Info, format!("Every new bucket has history, with a window of {window}.")));
        }
        Ok(None) => {}
        Err(error) if error.is_denied() => help.push_str(" An administrator may have enabled it for all new buckets."),
        Err(error) => return Err(error),
    }
    Ok(html! {
        @if cx.may(PUT_HISTORY) {
            (Field::checkbox("history", "History", false).help(help))
            (ui::fields_when("history", "true", history::settings::window_field(None)))
        }
    })
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?.trim();
    let window = if cx.flag("history") { Some(cx.required("window")?.trim()) } else { None };
    let window_seconds = window.map(duration::parse).transpose().map_err(Error::invalid)?;
    // Check first that the bucket does not exist. CreateBucket succeeds for an existing bucket of the same account, and the steps
    // below would then change its versioning.
    match cx.bucket(Method::HEAD, bucket).send().await {
        Err(error) if error.status == StatusCode::NOT_FOUND => {}
        Err(error) if !error.is_denied() => return Err(error),
        _ => return Err(Error::new(StatusCode::CONFLICT, format!("a bucket named {bucket} already exists"))),
    }
    let request = cx.bucket(Method::PUT, bucket).header("x-amz-bucket-object-lock-enabled", cx.flag("lock"));
    request.body("").send().await?;

    let mut failures = Vec::new();
    if cx.flag("versioning")
        && !cx.flag("lock")
        && let Err(error) = versioning::put(cx, bucket, "Enabled").await
    {
        failures.push(("enabling versioning", error));
    }
    if window_seconds.is_some() {
        let settings = SettingsChange { window_seconds, ..SettingsChange::default() };
        let request = SetHistoryRequest { bucket: bucket.to_owned(), settings, feed_seconds: None };
        if let Err(error) = cx.admin(endpoints::SET_HISTORY, &request).await {
            failures.push(("setting its history", error));
        }
    }
    let objects = url!("objects", bucket = bucket);
    if failures.is_empty() {
        return Ok(Reply::done_and_go(format!("Created the bucket {bucket}."), objects));
    }
    let body = html! {
        @for (step, error) in failures {
            (ui::notice(Tone::Warning, html! {
                p { strong { "The bucket " (bucket) " was created, but " (step) " failed." } }
                p { (ui::text(&error.sentence())) }
            }))
        }
        div.actions {
            a.button.primary href=(url!("bucket-settings", bucket = bucket)) { "Open its settings" }
            a.button href=(objects) { "Open the bucket" }
        }
    };
    Ok(Reply::dialog("Bucket created", body))
}
