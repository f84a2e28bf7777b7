//! The object version that a request names, its headers, and the folders above it.

use std::borrow::Cow;

use http::{HeaderMap, Method, StatusCode};
use maud::Markup;

use crate::context::{Context, S3Request, alias};
use crate::error::{Error, Result};
use crate::ui::{self, Command};
use crate::url::{Url, url};

/// Limits the breadcrumbs, because a key can have a thousand folders and each link repeats most of the key.
const BREADCRUMB_FOLDERS_MAX: usize = 12;

#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    /// `None` for the current version.
    pub version: Option<&'a str>,
    /// A moment of the bucket's history, or `None` for the present.
    pub at: Option<&'a str>,
}

impl<'a> Target<'a> {
    pub fn new(bucket: &'a str, key: &'a str) -> Self {
        Self { bucket, key, version: None, at: None }
    }

    pub fn of(cx: &'a Context<'_>) -> Result<Self> {
        let (version, at) = (cx.optional("version"), cx.optional("at"));
        Ok(Self { bucket: cx.required("bucket")?, key: cx.required("key")?, version, at })
    }

    pub fn current(self) -> Self {
        Self::new(self.bucket, self.key)
    }

    pub fn folder(self) -> &'a str {
        split_folder(self.key).0
    }

    /// The last segment of the key, or the whole key if it ends with a slash.
    pub fn name(self) -> &'a str {
        Some(split_folder(self.key).1).filter(|name| !name.is_empty()).unwrap_or(self.key)
    }

    pub fn url(self, route: &'static str) -> Url {
        let (version, at) = (self.version.unwrap_or_default(), self.at.unwrap_or_default());
        url!(route, bucket = self.bucket, key = self.key, version = version, at = at)
    }

    pub fn request<'c>(self, cx: &'c Context<'_>, method: Method) -> S3Request<'c> {
        cx.object(method, self.bucket, self.at, self.key).optional_query("versionId", self.version)
    }

    /// Appends the options with which `aws s3api` names this version.
    pub fn options(self, command: Command) -> Command {
        let command = command.option("--bucket", alias(self.bucket, self.at)).option("--key", self.key);
        self.version.into_iter().fold(command, |command, version| command.option("--version-id", version))
    }

    pub async fn head(self, cx: &Context<'_>) -> Result<Head> {
        let response = self.request(cx, Method::HEAD).header("x-amz-checksum-mode", "ENABLED").send().await;
        response.map(|response| Head(response.into_parts().0.headers)).map_err(|error| {
            // The response to a HEAD request has no error message, so derive one from the status.
            let message = match error.status {
                StatusCode::BAD_REQUEST => "the object needs a customer-provided key (SSE-C), or its name is invalid",
                StatusCode::FORBIDDEN => "you do not have permission to read this object",
                StatusCode::NOT_FOUND if self.version.is_some() => "this version does not exist",
                StatusCode::NOT_FOUND if self.at.is_some() => "this object did not exist at that moment",
                StatusCode::GONE => "that moment is no longer in the bucket's history",
                StatusCode::NOT_FOUND => "this object does not exist",
                StatusCode::METHOD_NOT_ALLOWED => "this version is a delete marker, which has no content",
                _ => return error,
            };
            Error::new(error.status, message)
        })
    }
}

/// The response headers of HeadObject.
#[derive(Debug)]
pub struct Head(pub HeaderMap);

impl Head {
    pub fn get(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.0.get(name)?.as_bytes()).ok()
    }

    pub fn size(&self) -> u64 {
        self.get("content-length").and_then(|length| length.parse().ok()).unwrap_or_default()
    }

    pub fn etag(&self) -> &str {
        self.get("etag").unwrap_or_default().trim_matches('"')
    }

    pub fn all(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        self.0.iter().map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())))
    }
}

/// Splits a key after its last slash.
pub fn split_folder(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |slash| slash + 1))
}

/// Links to the top of a bucket and to each folder down to `folder`.
pub fn breadcrumbs(bucket: &str, folder: &str, at: Option<&str>) -> Markup {
    let mut end = 0;
    let links = folder.split_terminator('/').map(|name| {
        end += name.len() + 1;
        let label = if name.trim().is_empty() { "(no name)" } else { name };
        (label, folder.get(..end).unwrap_or(folder))
    });
    let mut links: Vec<_> = links.collect();
    if let Some(omitted) = links.len().checked_sub(BREADCRUMB_FOLDERS_MAX + 1) {
        links.drain(..omitted);
        links[0].0 = "…";
    }
    let link = |prefix| url!("objects", bucket = bucket, prefix = prefix, at = at.unwrap_or_default());
    ui::breadcrumbs([(bucket, "")].into_iter().chain(links).map(|(label, prefix)| (label, link(prefix))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn breadcrumbs_keep_empty_segments_and_are_bounded() {
        let links = breadcrumbs("b", "/../é//", None).0;
        assert_eq!(links.matches("(no name)").count(), 2);
        assert!(links.contains("prefix=%2F..%2F%C3%A9%2F%2F\""), "{links}");
        assert_eq!(breadcrumbs("b", &"/".repeat(1000), None).0.matches("<a ").count(), BREADCRUMB_FOLDERS_MAX + 2);
    }
}
