//! Share links, which are presigned URLs.

use http::Method;
use maud::html;

use super::target::Target;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};

/// The limit of SigV4.
const SECONDS_MAX: u64 = 7 * 86_400;

const LIFETIMES: [(u64, &str); 5] =
    [(900, "15 minutes"), (3600, "1 hour"), (12 * 3600, "12 hours"), (86_400, "1 day"), (SECONDS_MAX, "7 days")];

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let command = Command::new("aws s3 presign").arg(format!("s3://{}/{}", target.bucket, target.key));
    let expires_ms = cx.login.key_expires().map(|time| time.as_millis());
    let fields = html! {
        p { "Anyone who has the link can download " strong { (ui::text(target.name())) } " without logging in." }
        (Field::select("seconds", "Valid for", LIFETIMES).value(3600))
        @if let Some(time) = expires_ms.filter(|time| time.saturating_sub(cx.now_ms()) < 1000 * SECONDS_MAX) {
            @let text = html! { "Your credentials expire on " (ui::time(time)) ". No link works after that." };
            (ui::notice(Tone::Info, text))
        }
        @if target.version.is_some() { small { "The link is for this version. The command links to the current one." } }
    };
    let form = Form::new(target.url("object-share"), "Create link", command.field("--expires-in", "seconds"));
    Ok(Reply::dialog("Share", form.fields(fields)))
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let (target, now) = (Target::of(cx)?, cx.now_ms());
    let requested = cx.parse("seconds")?.filter(|seconds| (1..=SECONDS_MAX).contains(seconds));
    let requested = requested.ok_or_else(|| Error::invalid("a link can be valid for 1 second to 7 days"))?;
    // Check that the user can read the object. Signing needs no permission, so it could produce a link that fails.
    target.head(cx).await?;
    let remaining = cx.login.key_expires().map(|time| (time.as_millis().saturating_sub(now) / 1000).max(1));
    let seconds = remaining.map_or(requested, |remaining| remaining.min(requested));
    let link = target.request(cx, Method::GET).presign(seconds)?;
    let body = html! {
        (ui::copyable("Link", link))
        p {
            "The link works until " strong { (ui::time(now + 1000 * seconds)) }
            @if seconds < requested { ", when your credentials expire" } "."
        }
        @if cx.site.config.s3_url.is_none() {
            p.muted { "If S3 is published at another host or port than this link has, start the server with " code { "--s3-url" } "." }
        }
        p.muted {
            "It is signed with the access key " code { (cx.login.key().0) } ". It stops working earlier if that key is "
            "disabled or loses its permission to read the object. Logging out does not end it."
        }
    };
    Ok(Reply::dialog("Share link", body))
}
