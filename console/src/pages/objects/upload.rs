//! The markup and the routes for `assets/upload.js`. Request bodies are streamed to the gateway.

use http::{Method, StatusCode, header};
use maud::{Markup, html};
use serde_json::json;

use super::target::Target;
use crate::context::{Context, S3Request};
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, icon};
use crate::url::url;
use crate::xml::XmlText;

/// The limit of S3.
const PARTS_MAX: usize = 10_000;

pub fn buttons() -> Markup {
    html! {
        button type="button" data-choose="folder" { (icon("folder-up")) "Upload folder" }
        button.primary type="button" data-choose="files" { (icon("upload")) "Upload files" }
    }
}

pub fn panel(bucket: &str, folder: &str) -> Markup {
    html! {
        div #uploads data-keep data-destination=(url!("upload", bucket = bucket, prefix = folder)) {
            input type="file" name="files" multiple hidden;
            input type="file" name="folder" webkitdirectory hidden;
            section.card aria-label="Uploads" hidden {
                div.card-header {
                    div { h2 aria-live="polite" {} p.muted {} }
                    div.actions {
                        @for action in ["Replace", "Skip", "Retry", "Cancel"] {
                            button.small type="button" data-all=(action) { (action) " all" }
                        }
                        button.small type="button" data-dismiss { "Close" }
                    }
                }
                progress aria-label="All uploads" {}
                ul tabindex="0" aria-label="Files" {}
                details { summary { "From the command line" } (ui::copyable("Equivalent command", "")) }
            }
            div.drop-target hidden {
                (icon("upload")) span { "Drop to upload to " (ui::text(&format!("{bucket}/{folder}"))) }
            }
        }
    }
}

fn with_body<'a>(cx: &Context<'_>, request: S3Request<'a>) -> Result<S3Request<'a>> {
    let length = cx.header(header::CONTENT_LENGTH).and_then(|length| length.parse().ok());
    let length = length.ok_or_else(|| Error::new(StatusCode::LENGTH_REQUIRED, "an upload needs a Content-Length"))?;
    Ok(request.stream(cx.take_body(), length))
}

fn with_type<'a>(cx: &Context<'_>, request: S3Request<'a>) -> S3Request<'a> {
    request.header("content-type", cx.optional("type").unwrap_or("application/octet-stream"))
}

/// Makes the write fail with status 412 if the key exists, unless the user has chosen to replace it.
fn with_condition<'a>(cx: &Context<'_>, request: S3Request<'a>) -> S3Request<'a> {
    if cx.flag("replace") { request } else { request.header("if-none-match", "*") }
}

pub async fn put_object(cx: &Context<'_>) -> Result<Reply> {
    let request = Target::of(cx)?.request(cx, Method::PUT);
    with_body(cx, with_condition(cx, with_type(cx, request)))?.send().await?;
    Ok(Reply::Json(json!({})))
}

pub async fn start(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    // Check early whether the key exists, only to avoid sending the parts in vain. This misses an object that the user may not
    // read, but completing the upload checks again.
    if !cx.flag("replace") && target.head(cx).await.is_ok() {
        return Err(Error::new(StatusCode::PRECONDITION_FAILED, "an object with this key exists already"));
    }
    let id = create_upload(with_type(cx, target.request(cx, Method::POST))).await?;
    Ok(Reply::Json(json!({ "upload": id })))
}

pub async fn put_part(cx: &Context<'_>) -> Result<Reply> {
    let request = Target::of(cx)?.request(cx, Method::PUT).query("uploadId", cx.required("upload")?);
    let response = with_body(cx, request.query("partNumber", cx.required("part")?))?.send().await?;
    let etag = response.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok());
    Ok(Reply::Json(json!({ "etag": etag.unwrap_or_default().trim_matches('"') })))
}

pub async fn complete(cx: &Context<'_>) -> Result<Reply> {
    let request = with_condition(cx, Target::of(cx)?.request(cx, Method::POST));
    // All ETags are in one field, because a form cannot have 10,000 fields.
    let etags: Vec<&str> = cx.required("etags")?.split(' ').take(PARTS_MAX + 1).collect();
    if etags.len() > PARTS_MAX {
        return Err(Error::invalid(format!("an upload has at most {PARTS_MAX} parts")));
    }
    complete_upload(request, cx.required("upload")?, etags).await?;
    Ok(Reply::Json(json!({})))
}

pub async fn abort(cx: &Context<'_>) -> Result<Reply> {
    abort_upload(cx, Target::of(cx)?, cx.required("upload")?).await?;
    Ok(Reply::Json(json!({})))
}

/// Sends a POST request as CreateMultipartUpload, and returns the upload id.
pub async fn create_upload(request: S3Request<'_>) -> Result<String> {
    let created = request.query("uploads", "").body("").xml().await?;
    created.text("UploadId").map(str::to_owned).ok_or_else(|| Error::internal("the new upload has no id"))
}

/// Sends a POST request as CompleteMultipartUpload. `etags` are those of the parts from 1 on.
pub async fn complete_upload(request: S3Request<'_>, id: &str, etags: Vec<&str>) -> Result<()> {
    let document = html! {
        CompleteMultipartUpload {
            @for (index, etag) in etags.iter().enumerate() {
                Part { PartNumber { (index + 1) } ETag { (XmlText(etag)) } }
            }
        }
    };
    request.query("uploadId", id).body(document).xml().await.map(drop)
}

/// Succeeds if the upload has ended already.
pub async fn abort_upload(cx: &Context<'_>, target: Target<'_>, id: &str) -> Result<()> {
    match target.current().request(cx, Method::DELETE).query("uploadId", id).send().await {
        Err(error) if error.code != "NoSuchUpload" => Err(error),
        _ => Ok(()),
    }
}
