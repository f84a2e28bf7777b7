//! Streams the bytes of an object. A browser must never treat them as a document or a script of the console's origin, where they
//! could act as the user.

use http::{HeaderValue, Response, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::target::Target;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui;

/// The content security policy of every download.
pub const SANDBOX: &str = "sandbox; default-src 'none'";

const REQUEST_HEADERS: [&str; 6] =
    ["range", "if-range", "if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];

/// The headers of the S3 response that are passed on. `Content-Encoding` is not among them, so that the browser saves the stored
/// bytes without decoding them, as `aws s3 cp` does.
const RESPONSE_HEADERS: [&str; 5] = ["accept-ranges", "content-length", "content-range", "etag", "last-modified"];

/// The types that a page may embed, and their file name extensions.
const MEDIA_TYPES: [(&str, &[&str]); 18] = [
    ("image/avif", &["avif"]),
    ("image/bmp", &["bmp"]),
    ("image/gif", &["gif"]),
    ("image/jpeg", &["jpg", "jpeg"]),
    ("image/png", &["png"]),
    ("image/svg+xml", &["svg"]),
    ("image/webp", &["webp"]),
    ("image/x-icon", &["ico"]),
    ("audio/aac", &["aac"]),
    ("audio/flac", &["flac"]),
    ("audio/mp4", &["m4a"]),
    ("audio/mpeg", &["mp3"]),
    ("audio/ogg", &["oga", "ogg", "opus"]),
    ("audio/wav", &["wav"]),
    ("video/mp4", &["mp4", "m4v"]),
    ("video/ogg", &["ogv"]),
    ("video/quicktime", &["mov"]),
    ("video/webm", &["webm"]),
];

/// Finds an object's type in `table` by its stored content type, or else by the extension of its key, because many clients set no
/// type.
pub fn find_type(table: &[(&'static str, &[&str])], stored: Option<&str>, key: &str) -> Option<&'static str> {
    let stored = stored.and_then(|stored| stored.split(';').next()).unwrap_or_default().trim();
    let extension = key.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).unwrap_or_default();
    let by_type = table.iter().find(|(name, _)| name.eq_ignore_ascii_case(stored));
    let found = by_type.or_else(|| table.iter().find(|(_, extensions)| extensions.contains(&extension.as_str())));
    found.map(|(name, _)| *name)
}

pub fn media_type(stored: Option<&str>, key: &str) -> Option<&'static str> {
    find_type(&MEDIA_TYPES, stored, key)
}

/// The value of `Content-Disposition` (RFC 6266).
pub fn attachment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
    // Make the name printable, because a character that reverses the text direction could disguise the extension.
    let name = ui::printable(name).replace(['/', '\\'], "_");
    format!("attachment; filename*=UTF-8''{}", utf8_percent_encode(&name, ESCAPED))
}

pub async fn download(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let mut request = target.request(cx, cx.head.method.clone());
    for name in REQUEST_HEADERS {
        if let Some(value) = cx.header(name) {
            request = request.header(name, value);
        }
    }
    let (stored, body) = request.forward().await?.into_parts();
    // Send a media type only if the browser embeds the object as an image, audio or video. Browsers send `Sec-Fetch-Dest` only to
    // HTTPS and loopback addresses, so accept its absence.
    let is_embedded = cx.flag("preview")
        && cx.header("sec-fetch-dest").is_none_or(|destination| ["image", "audio", "video"].contains(&destination));
    let stored_type = stored.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = media_type(stored_type, target.key).filter(|_| is_embedded);
    let mut response = Response::builder()
        .status(stored.status)
        .header(header::CONTENT_TYPE, HeaderValue::from_static(content_type.unwrap_or("application/octet-stream")))
        .header(header::CONTENT_DISPOSITION, attachment(target.name()))
        .header(header::CONTENT_SECURITY_POLICY, SANDBOX);
    for name in RESPONSE_HEADERS {
        if let Some(value) = stored.headers.get(name) {
            response = response.header(name, value);
        }
    }
    Ok(Reply::Raw(Box::new(response.body(body).map_err(Error::internal)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_cannot_leave_their_parameter() {
        assert_eq!(
            attachment("../é\";\r\u{202e}.txt"),
            "attachment; filename*=UTF-8''.._%C3%A9%22%3B_r_u%7B202e%7D.txt"
        );
    }

    #[test]
    fn media_types_come_only_from_the_table() {
        assert_eq!(media_type(Some("Image/PNG; a=b, text/html"), "a.html"), Some("image/png"));
        assert_eq!(media_type(Some("text/html"), "a.JPG"), Some("image/jpeg"));
        assert_eq!(media_type(Some("image/x+xml"), "png"), None);
    }
}
