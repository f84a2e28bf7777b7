//! Restores a version, or the object of an earlier moment, by copying it over the current one.

use cairn_admin_api::format::bytes;
use maud::html;

use super::copy::{COPY_BYTES_MAX, ObjectCopy, Parts, STORAGE_CLASS, copy_source};
use super::listing::milliseconds;
use super::target::Target;
use super::versioning::Versioning;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};

fn source<'a>(cx: &'a Context<'_>) -> Result<Target<'a>> {
    let source = Target::of(cx)?;
    source.version.or(source.at).map(|_| source).ok_or_else(|| Error::invalid("the version is missing"))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let source = source(cx)?;
    let head = source.head(cx).await?;
    let versioning = Versioning::of(cx, source.bucket).await?;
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
            @let text = "While versioning is suspended, the copy replaces the version with the id null.";
            (ui::notice(Tone::Warning, text))
        }
    };
    let title = if source.at.is_some() { format!("Restore {}", source.name()) } else { "Restore version".to_owned() };
    Ok(Reply::dialog(title, Form::new(source.url("object-restore"), "Restore", command).fields(plan)))
}

pub async fn restore(cx: &Context<'_>) -> Result<Reply> {
    let source = source(cx)?;
    let copy = ObjectCopy { source, destination: source.current(), replaces: true };
    let unfinished = match Parts::of(cx)? {
        Some(parts) => copy.advance(cx, &parts).await?,
        None => copy.start(cx, &source.head(cx).await?).await?,
    };
    let Some(parts) = unfinished else { return Ok(restored(source)) };
    Ok(Reply::Progress {
        message: format!("Copied {} of {}.", bytes(parts.copied), bytes(parts.size)),
        fraction: Some(parts.fraction()),
        next: parts.add_to(source.url("object-restore")),
    })
}

fn restored(source: Target<'_>) -> Reply {
    if source.at.is_some() {
        return Reply::done(format!("Restored {}.", source.name()));
    }
    Reply::done_and_go("Restored the version.", source.current().url("object"))
}
