//! Copies or moves one object.
//!
//! A move within a bucket is one atomic RenameObject. A move between buckets reads the source's revision, copies the object, and
//! deletes the source only if it still has that revision. Revisions never repeat, so a change made during the copy is not lost.

use cairn_s3_client::ESCAPED;
use http::{Method, StatusCode};
use percent_encoding::utf8_percent_encode;

use super::plan::{Action, Plan};
use crate::context::{Context, with_retries};
use crate::error::{Error, Result};
use crate::pages::objects::copy::{COPY_BYTES_MAX, ObjectCopy, Parts};
use crate::pages::objects::target::Target;
use crate::url::Url;

#[derive(Debug)]
pub enum Outcome {
    Done,
    /// Nothing was changed, because the destination exists.
    Exists,
    Unfinished(Unfinished),
}

#[derive(Debug)]
pub struct Unfinished {
    pub parts: Parts,
    /// The revision of the source before the first part was copied.
    revision: Option<String>,
}

impl Unfinished {
    pub fn of(cx: &Context<'_>) -> Result<Option<Self>> {
        Ok(Parts::of(cx)?.map(|parts| Self { parts, revision: cx.optional("revision").map(str::to_owned) }))
    }

    pub fn add_to(&self, url: Url) -> Url {
        self.parts.add_to(url).with("revision", self.revision.as_deref().unwrap_or_default())
    }
}

/// Starts copying or moving one key. `is_alone` says that no other key is handled concurrently. Only then may the object be
/// copied in parts, because a batch can carry only one unfinished copy to the next request.
pub async fn start(cx: &Context<'_>, plan: &Plan<'_>, key: &str, is_alone: bool) -> Result<Outcome> {
    let destination = plan.destination(key);
    let copy = plan.copy(key, &destination);
    if plan.action != Action::Copy && copy.source.bucket == copy.destination.bucket {
        return with_retries(|| rename(cx, &copy)).await;
    }
    let head = with_retries(|| copy.source.head(cx)).await?;
    // This early check only avoids copying the parts in vain. Completing the upload checks the destination again.
    if head.size() > COPY_BYTES_MAX && !copy.replaces && copy.destination.head(cx).await.is_ok() {
        return Ok(Outcome::Exists);
    }
    let copied = if is_alone { copy.start(cx, &head).await } else { copy.copy_whole(cx, &head).await.map(|()| None) };
    conclude(cx, plan, &copy, copied, head.get("x-cairn-revision").map(str::to_owned)).await
}

pub async fn resume(cx: &Context<'_>, plan: &Plan<'_>, key: &str, unfinished: Unfinished) -> Result<Outcome> {
    let destination = plan.destination(key);
    let copy = plan.copy(key, &destination);
    let copied = copy.advance(cx, &unfinished.parts).await;
    conclude(cx, plan, &copy, copied, unfinished.revision).await
}

async fn rename(cx: &Context<'_>, copy: &ObjectCopy<'_>) -> Result<Outcome> {
    let Target { bucket, key, .. } = copy.source;
    // The gateway strips a leading `BUCKET/` from the source, so a key that starts that way needs the prefix twice.
    let bucket = format!("{bucket}/");
    let source =
        format!("/{}{}", if key.starts_with(&bucket) { &bucket } else { "" }, utf8_percent_encode(key, ESCAPED));
    let request =
        copy.destination.request(cx, Method::PUT).query("renameObject", "").header("x-amz-rename-source", source);
    let request = if copy.replaces { request } else { request.header("if-none-match", "*") };
    match request.send().await {
        Err(error) if error.status == StatusCode::PRECONDITION_FAILED => Ok(Outcome::Exists),
        result => result.map(|_| Outcome::Done),
    }
}

async fn conclude(
    cx: &Context<'_>,
    plan: &Plan<'_>,
    copy: &ObjectCopy<'_>,
    copied: Result<Option<Parts>>,
    revision: Option<String>,
) -> Result<Outcome> {
    match copied {
        Ok(Some(parts)) => Ok(Outcome::Unfinished(Unfinished { parts, revision })),
        Ok(None) if plan.action == Action::Copy => Ok(Outcome::Done),
        Ok(None) => delete_source(cx, copy.source, revision.as_deref()).await.map(|()| Outcome::Done),
        // The error does not say whether the source changed or the destination exists, so look up the destination. If the user
        // may not read it, assume that it exists.
        Err(error) if error.status == StatusCode::PRECONDITION_FAILED => {
            if copy.replaces || copy.destination.head(cx).await.is_err_and(|it| it.status == StatusCode::NOT_FOUND) {
                return Err(Error::new(error.status, "it changed while it was being copied"));
            }
            Ok(Outcome::Exists)
        }
        Err(error) => Err(error),
    }
}

async fn delete_source(cx: &Context<'_>, source: Target<'_>, revision: Option<&str>) -> Result<()> {
    let kept = |reason: &str| Error::new(StatusCode::CONFLICT, format!("it was copied, but not deleted: {reason}"));
    let revision = revision.ok_or_else(|| kept("it had not been migrated yet"))?;
    match with_retries(|| source.request(cx, Method::DELETE).header("x-cairn-if-revision", revision).send()).await {
        Err(error) if error.status == StatusCode::PRECONDITION_FAILED => Err(kept("it has changed meanwhile")),
        Err(error) if error.status.is_client_error() => Err(kept(&error.message)),
        result => result.map(drop),
    }
}
