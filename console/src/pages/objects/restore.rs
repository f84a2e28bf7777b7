//! Restores a version, or the object of an earlier moment, by copying it over the current one.
//!
//! Above the limit of CopyObject, each request copies one part of a multipart upload, and the last one completes it.

use cairn_admin_api::format::bytes;
use cairn_s3_client::ESCAPED;
use http::Method;
use maud::html;
use percent_encoding::utf8_percent_encode;

use super::listing::milliseconds;
use super::target::{Head, Target};
use super::versioning::Versioning;
use super::{tags, upload};
use crate::context::{Context, S3Request, alias};
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};

/// The limits of S3.
const COPY_BYTES_MAX: u64 = 5 << 30;
const PARTS_MAX: u64 = 10_000;

/// The gateway reads each part to compute its ETag, which must fit into one request of the browser.
const PART_BYTES_MIN: u64 = 256 << 20;

/// What CopyObject takes from its source, besides the user metadata and the tags.
const COPIED_HEADERS: [&str; 8] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
];

const STORAGE_CLASS: &str = "x-amz-storage-class";

fn source<'a>(cx: &'a Context<'_>) -> Result<Target<'a>> {
    let source = Target::of(cx)?;
    source.version.or(source.at).map(|_| source).ok_or_else(|| Error::invalid("the version is missing"))
}

/// The value of `x-amz-copy-source`, with the key as given.
fn copy_source(source: Target<'_>, key: impl core::fmt::Display) -> String {
    let version = source.version.map(|version| format!("?versionId={}", utf8_percent_encode(version, ESCAPED)));
    format!("{}/{key}{}", alias(source.bucket, source.at), version.unwrap_or_default())
}

fn copy<'a>(cx: &'a Context<'_>, source: Target<'_>) -> S3Request<'a> {
    let name = copy_source(source, utf8_percent_encode(source.key, ESCAPED));
    source.current().request(cx, Method::PUT).header("x-amz-copy-source", name)
}

/// Without this header, a copy has the default class of its bucket.
fn with_class<'a>(request: S3Request<'a>, head: &Head) -> S3Request<'a> {
    head.get(STORAGE_CLASS).into_iter().fold(request, |request, class| request.header(STORAGE_CLASS, class))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let source = source(cx)?;
    let (head, versioning) = (source.head(cx).await?, Versioning::of(cx, source.bucket).await?);
    let command = if head.size() <= COPY_BYTES_MAX {
        let command = source.current().options(Command::new("aws s3api copy-object"));
        command.option("--copy-source", copy_source(source, source.key))
    } else {
        let command = source.options(Command::new("aws s3api get-object")).words("restored && aws s3 cp restored");
        command.arg(format!("s3://{}/{}", source.bucket, source.key))
    };
    let command = head.get(STORAGE_CLASS).into_iter().fold(command, |it, class| it.option("--storage-class", class));
    let plan = html! {
        p {
            "The version of " (ui::time(head.get("last-modified").and_then(milliseconds).unwrap_or_default()))
            " (" (bytes(head.size())) ") is copied with its metadata and tags. The copy becomes the current version."
            @if versioning == Versioning::Enabled { " All existing versions are kept." }
        }
        @if source.at.is_some() {
            p.muted { "If an object with this key exists now, it is replaced, and history keeps it like any other." }
        } @else if versioning != Versioning::Enabled {
            @let text = "While versioning is suspended, the copy permanently replaces the version with the id null.";
            (ui::notice(Tone::Warning, text))
        }
    };
    let title = if source.at.is_some() { format!("Restore {}", source.name()) } else { "Restore version".to_owned() };
    Ok(Reply::dialog(title, Form::new(source.url("object-restore"), "Restore", command).fields(plan)))
}

pub async fn restore(cx: &Context<'_>) -> Result<Reply> {
    let source = source(cx)?;
    let head = source.head(cx).await?;
    if head.size() <= COPY_BYTES_MAX {
        with_class(copy(cx, source), &head).xml().await?;
        return Ok(restored(source));
    }
    let Some(id) = cx.optional("upload") else {
        let id = start(cx, source, &head).await?;
        return Ok(progress(source, &head, &id, 0));
    };
    let reply = advance(cx, source, &head, id).await;
    if reply.is_err()
        && let Err(error) = upload::abort_upload(cx, source, id).await
    {
        tracing::warn!(%error, "cannot abort the upload of a failed restore");
    }
    reply
}

fn restored(source: Target<'_>) -> Reply {
    if source.at.is_some() {
        return Reply::done(format!("Restored {}.", source.name()));
    }
    Reply::done_and_go("Restored the version.", source.current().url("object"))
}

fn progress(source: Target<'_>, head: &Head, id: &str, copied: u64) -> Reply {
    Reply::Progress {
        message: format!("Copied {} of {}.", bytes(copied), bytes(head.size())),
        fraction: Some(copied as f64 / head.size() as f64),
        next: source.url("object-restore").with("upload", id).with("etag", head.etag()).with("copied", copied),
    }
}

async fn start(cx: &Context<'_>, source: Target<'_>, head: &Head) -> Result<String> {
    let mut request = with_class(source.current().request(cx, Method::POST), head);
    for (name, value) in head.all() {
        if COPIED_HEADERS.contains(&name) || name.starts_with("x-amz-meta-") {
            request = request.header(name, value);
        }
    }
    if head.get("x-amz-tagging-count").is_some() {
        let tags = tags::read(cx, source).await?;
        let encoded = form_urlencoded::Serializer::new(String::new()).extend_pairs(tags).finish();
        request = request.header("x-amz-tagging", encoded.replace('+', "%20"));
    }
    upload::create_upload(request).await
}

async fn advance(cx: &Context<'_>, source: Target<'_>, head: &Head, id: &str) -> Result<Reply> {
    let (size, copied) = (head.size(), cx.parse::<u64>("copied")?.unwrap_or_default());
    let part_bytes = size.div_ceil(PARTS_MAX).max(PART_BYTES_MIN);
    if copied < size {
        let end = size.min(copied + part_bytes);
        copy(cx, source)
            .query("uploadId", id)
            .query("partNumber", &(copied / part_bytes + 1).to_string())
            .header("x-amz-copy-source-range", format!("bytes={copied}-{}", end - 1))
            // The null version can be replaced between two parts.
            .header("x-amz-copy-source-if-match", format!("\"{}\"", cx.required("etag")?))
            .xml()
            .await?;
        return Ok(progress(source, head, id, end));
    }
    let mut etags = Vec::new();
    while (etags.len() as u64) < size.div_ceil(part_bytes) {
        let request = source.current().request(cx, Method::GET).query("uploadId", id);
        let page = request.query("part-number-marker", &etags.len().to_string()).xml().await?;
        if page.get("Part/ETag").is_none() {
            return Err(Error::invalid("a part of the copy is missing"));
        }
        etags.extend(page.all("Part").filter_map(|part| part.text("ETag")).map(str::to_owned));
    }
    let etags = etags.iter().map(String::as_str).collect();
    upload::complete_upload(source.current().request(cx, Method::POST), id, etags).await?;
    Ok(restored(source))
}
