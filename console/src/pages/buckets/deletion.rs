//! Deleting a bucket.

use cairn_admin_api::format::{bytes, counted};
use http::Method;
use maud::{Markup, html};

use super::setting::{self, State};
use super::{history, quota};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};
use crate::url::url;

pub fn row(bucket: &str) -> Markup {
    let description = html! { "Only an empty bucket can be deleted. Emptying it deletes every object and version." };
    let actions = html! {
        (empty_button(bucket, "small danger"))
        (ui::dialog_button(url!("bucket-delete", bucket = bucket), "small danger", "Delete bucket"))
    };
    setting::row("Empty or delete", "Without history, neither can be undone.", Ok(State { description, actions }))
}

fn empty_button(bucket: &str, classes: &str) -> Markup {
    ui::dialog_button(url!("prefix-delete", bucket = bucket, versions = true), classes, "Empty bucket")
}

/// What the bucket holds, or `None` if it is empty.
async fn contents(cx: &Context<'_>, bucket: &str) -> Result<Option<String>> {
    if cx.may("cairn:ListBuckets") {
        let usage = quota::usage(cx, bucket).await?;
        let (objects, versions) = (counted(ui::number(usage.objects), "object"), ui::number(usage.versions));
        let size = bytes(usage.bytes);
        return Ok((usage.versions > 0).then(|| format!("{objects} ({}, {size})", counted(versions, "version"))));
    }
    let listing = cx.bucket(Method::GET, bucket).query("versions", "").query("max-keys", "1").xml().await?;
    Ok(listing.get("Version").or(listing.get("DeleteMarker")).map(|_| "objects or versions".to_owned()))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let title = format!("Delete {bucket}");
    let state = match contents(cx, bucket).await {
        Ok(None) => "The bucket is empty.",
        Err(error) if error.is_denied() => "You may not list the bucket. It is deleted only if it is empty.",
        Err(error) => return Err(error),
        Ok(Some(contents)) => {
            let body = html! {
                (ui::notice(Tone::Warning, html! { "The bucket still holds " (contents) ". Empty it first." }))
                div.form-buttons { (empty_button(bucket, "danger")) (setting::cancel_button()) }
            };
            return Ok(Reply::dialog(title, body));
        }
    };
    let command = Command::new("aws s3api delete-bucket").option("--bucket", bucket);
    let form = Form::new(url!("bucket-delete", bucket = bucket), "Delete bucket", command).confirm(bucket);
    let has_history = history::if_visible(cx, bucket).await?.is_some_and(|history| history.settings.is_some());
    let body = html! {
        p { (state) " Its settings and incomplete uploads are deleted with it, and any account can then use its name." }
        @if has_history {
            p { "Its history stays. The bucket can be brought back until its window has passed and it has no snapshots." }
        }
    };
    Ok(Reply::dialog(title, form.fields(body)))
}

pub async fn delete(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    cx.bucket(Method::DELETE, bucket).send().await?;
    Ok(Reply::done_and_go(format!("Deleted the bucket {bucket}."), url!("buckets")))
}
