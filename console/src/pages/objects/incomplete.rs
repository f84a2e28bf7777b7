//! Multipart uploads that were neither completed nor aborted.

use cairn_admin_api::format::counted;
use http::Method;
use maud::{Markup, html};

use super::listing::{decode, encode, milliseconds};
use super::target::Target;
use super::upload;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};
use crate::url::url;

const UPLOADS_MAX: usize = 50;

/// A younger upload may still be running, so it is not selected by default.
const ABANDONED_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Debug)]
struct Upload {
    key: String,
    id: String,
    started_ms: u64,
}

/// Returns the first uploads below a prefix, and whether there are more.
async fn list(cx: &Context<'_>, bucket: &str, prefix: &str) -> Result<(Vec<Upload>, bool)> {
    let request = cx.bucket(Method::GET, bucket).query("uploads", "").query("encoding-type", "url");
    let root = request.query("prefix", prefix).query("max-uploads", &UPLOADS_MAX.to_string()).xml().await?;
    let uploads = root.all("Upload").map(|upload| Upload {
        key: decode(upload.text("Key").unwrap_or_default()),
        id: upload.text("UploadId").unwrap_or_default().to_owned(),
        started_ms: upload.text("Initiated").and_then(milliseconds).unwrap_or_default(),
    });
    Ok((uploads.collect(), root.text("IsTruncated") == Some("true")))
}

pub async fn notice(cx: &Context<'_>, bucket: &str, prefix: &str) -> Markup {
    match list(cx, bucket, prefix).await {
        Ok((uploads, _)) if uploads.is_empty() => html! {},
        Ok((uploads, has_more)) => {
            let content = html! {
                div.card-header {
                    span {
                        @if has_more { "More than " } (counted(uploads.len(), "incomplete multipart upload"))
                        ". Parts take up space until their upload is completed or aborted."
                    }
                    (ui::dialog_button(url!("incomplete-uploads", bucket = bucket, prefix = prefix), "small", "Review"))
                }
            };
            ui::notice(Tone::Info, content)
        }
        Err(error) if error.is_denied() => html! {},
        Err(error) => ui::failure(&error),
    }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.required("bucket")?, cx.optional("prefix").unwrap_or_default());
    let (uploads, has_more) = list(cx, bucket, prefix).await?;
    let (mut command, mut rows) = (Command::new(""), Vec::new());
    for (index, Upload { key, id, started_ms }) in uploads.iter().enumerate() {
        let (name, value) = (format!("pending{index}"), format!("{}?{id}", encode(key)));
        command = command.when(&name, &value, |command| {
            let command = Target::new(bucket, key).options(command.words("aws s3api abort-multipart-upload"));
            command.option("--upload-id", id).words("\n")
        });
        rows.push(html! {
            tr {
                td {
                    input type="checkbox" name=(name) value=(value) aria-label={ "Select " (ui::printable(key)) }
                        checked[cx.now_ms().saturating_sub(*started_ms) > ABANDONED_MS];
                }
                td { (ui::text(key)) }
                td { (ui::time(*started_ms)) }
            }
        });
    }
    let fields = html! {
        p { "Aborting an upload deletes its parts. If a client is still sending it, that client fails." }
        (ui::table("Uploads", &["Select|row-actions", "Key", "Started"], html! { @for row in rows { (row) } }))
        @if has_more { small { "These are the first " (UPLOADS_MAX) ". A lifecycle rule can abort all old uploads." } }
    };
    let form = Form::new(url!("incomplete-uploads", bucket = bucket), "Abort selected", command).dangerous();
    Ok(Reply::dialog("Incomplete uploads", form.fields(fields)))
}

pub async fn abort(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let selected: Vec<_> =
        (0..UPLOADS_MAX).filter_map(|index| cx.optional(&format!("pending{index}"))?.split_once('?')).collect();
    if selected.is_empty() {
        return Err(Error::invalid("select at least one upload"));
    }
    for (key, id) in &selected {
        upload::abort_upload(cx, Target::new(bucket, &decode(key)), id).await?;
    }
    Ok(Reply::done(format!("Aborted {}.", counted(selected.len(), "upload"))))
}
