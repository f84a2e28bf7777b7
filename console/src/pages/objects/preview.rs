//! Shows the content of an object without letting it run on the console's origin.

use cairn_admin_api::format::bytes;
use http::Method;
use maud::{Markup, html};

use super::download::{find_type, media_type};
use super::target::{Head, Target};
use crate::context::Context;
use crate::error::Result;
use crate::ui;

const TEXT_BYTES_MAX: u64 = 128 << 10;

/// The largest image that is previewed. Audio and video need no limit, because browsers load only the ranges that they play.
const IMAGE_BYTES_MAX: u64 = 32 << 20;

const PDF_LINK_SECONDS: u64 = 300;

fn unavailable(reason: &str) -> Markup {
    ui::empty("file", "No preview", reason)
}

pub async fn render(cx: &Context<'_>, target: Target<'_>, head: &Head) -> Result<Markup> {
    if head.size() == 0 {
        return Ok(unavailable("This object is empty."));
    }
    if head.get("content-encoding").is_some_and(|encoding| !["", "identity"].contains(&encoding)) {
        return Ok(unavailable("This object has a content encoding. Download it to get the bytes as they are stored."));
    }
    let stored_type = head.get("content-type");
    // The ETag is in the URL, so that a refreshed page loads the new content of an overwritten object.
    let source = target.url("download").with("preview", true).with("etag", head.etag());
    let label = format!("Preview of {}", ui::printable(target.name()));
    Ok(match media_type(stored_type, target.key).and_then(|name| name.split('/').next()) {
        Some("image") if head.size() > IMAGE_BYTES_MAX => unavailable("This image is too large. Download it instead."),
        Some("image") => html! { div.preview { img src=(source) alt=(label); } },
        Some("audio") => html! { div.preview { audio src=(source) controls preload="metadata" aria-label=(label) {} } },
        Some(_) => html! { div.preview { video src=(source) controls preload="metadata" aria-label=(label) {} } },
        None if find_type(&[("application/pdf", &["pdf"])], stored_type, target.key).is_some() => {
            pdf(cx, target, &label)?
        }
        None => text(cx, target, head).await?,
    })
}

fn pdf(cx: &Context<'_>, target: Target<'_>, label: &str) -> Result<Markup> {
    let request = target.request(cx, Method::GET).query("response-content-type", "application/pdf");
    let link = request.query("response-content-disposition", "inline").presign(PDF_LINK_SECONDS)?;
    Ok(html! {
        iframe.preview src={ (link) "#navpanes=0" } title=(label) {}
        small { "Your browser loads this preview from the S3 endpoint. If it stays blank, download the file." }
    })
}

async fn text(cx: &Context<'_>, target: Target<'_>, head: &Head) -> Result<Markup> {
    let range = format!("bytes=0-{}", TEXT_BYTES_MAX - 1);
    let content = target.request(cx, Method::GET).header("range", range).bytes().await?;
    let is_declared = head.get("content-type").is_some_and(|name| name.starts_with("text/"));
    if !is_declared && !is_text(&content) {
        return Ok(unavailable("The console shows images, audio, video, PDF and text. Download this object instead."));
    }
    Ok(html! {
        pre.preview tabindex="0" role="group" aria-label="Content" { (source(&String::from_utf8_lossy(&content))) }
        @if head.size() > TEXT_BYTES_MAX {
            small { "These are the first " (bytes(TEXT_BYTES_MAX)) " of " (bytes(head.size())) "." }
        }
    })
}

/// Whether `content` is UTF-8 without NUL. It may end within a character.
fn is_text(content: &[u8]) -> bool {
    !content.contains(&0) && str::from_utf8(content).err().is_none_or(|error| error.error_len().is_none())
}

/// Like [`ui::text`], but keeps line ends and tabs.
fn source(text: &str) -> Markup {
    let text = text.strip_prefix('\u{FEFF}').unwrap_or(text).replace("\r\n", "\n");
    html! {
        // Browsers drop a line end at the start of a `pre` element. Supply one, so that the text's own is kept.
        "\n"
        @for piece in text.split_inclusive(['\n', '\t']) {
            @let content = piece.trim_end_matches(['\n', '\t']);
            @if ui::printable(content) == content { (piece) } @else { (ui::text(content)) (piece[content.len()..]) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_may_end_within_a_character() {
        assert!(is_text(&"aé".as_bytes()[..2]));
        assert!(!is_text(b"a\xffb") && !is_text(b"a\0b"));
    }
}
