//! Reads one page of the objects or the versions of a bucket.

use http::Method;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use crate::context::Context;
use crate::error::Result;
use crate::url::Url;
use crate::xml::Element;

/// The most entries that S3 returns at once.
pub const PAGE_KEYS_MAX: usize = 1000;

/// An object, a version or a delete marker.
#[derive(Debug, Clone, Default)]
pub struct Entry {
    pub key: String,
    /// Set in a listing of versions.
    pub version: Option<String>,
    pub is_latest: bool,
    pub is_delete_marker: bool,
    pub size: u64,
    pub modified_ms: u64,
}

/// The entry after which a page begins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    pub key: Option<String>,
    pub version: Option<String>,
    /// The continuation token. It is used instead of `key` if the previous page was empty and so had no last key, which happens
    /// in a long run of delete markers.
    pub token: Option<String>,
}

impl Position {
    pub fn of(cx: &Context<'_>) -> Self {
        let parameter = |name| cx.optional(name).map(str::to_owned);
        Self { key: parameter("after"), version: parameter("after_version"), token: parameter("token") }
    }

    pub fn add_to(&self, url: Url) -> Url {
        url.with("after", self.key.as_deref().unwrap_or_default())
            .with("after_version", self.version.as_deref().unwrap_or_default())
            .with("token", self.token.as_deref().unwrap_or_default())
    }

    pub fn is_start(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    pub bucket: &'a str,
    /// A moment of the bucket's history, or `None` for the present.
    pub at: Option<&'a str>,
    pub prefix: &'a str,
    /// Whether to return folders in place of the keys below them.
    pub folders: bool,
    pub versions: bool,
    pub limit: usize,
}

#[derive(Debug, Default)]
pub struct Listing {
    pub folders: Vec<String>,
    /// By key, and then newest first.
    pub entries: Vec<Entry>,
    pub next: Option<Position>,
}

impl Query<'_> {
    pub async fn page(self, cx: &Context<'_>, after: &Position) -> Result<Listing> {
        let request = cx
            .bucket_at(Method::GET, self.bucket, self.at)
            .query("encoding-type", "url")
            .query("max-keys", &self.limit.to_string())
            .query("prefix", self.prefix)
            .optional_query("delimiter", self.folders.then_some("/"));
        let request = if self.versions {
            let request = request.query("versions", "").optional_query("key-marker", after.key.as_deref());
            request.optional_query("version-id-marker", after.version.as_deref())
        } else {
            request
                .query("list-type", "2")
                .optional_query("start-after", after.key.as_deref())
                .optional_query("continuation-token", after.token.as_deref())
        };
        Ok(Listing::parse(&request.xml().await?))
    }
}

impl Listing {
    fn parse(root: &Element) -> Self {
        let folders: Vec<_> = root.all("CommonPrefixes").filter_map(|it| it.text("Prefix")).map(decode).collect();
        let elements = root.children.iter().filter(|it| matches!(&*it.name, "Contents" | "Version" | "DeleteMarker"));
        let entries: Vec<_> = elements.map(Entry::parse).collect();
        let last = || folders.last().max(entries.last().map(|entry| &entry.key)).cloned();
        let next = (root.text("IsTruncated") == Some("true")).then(|| Position {
            key: root.text("NextKeyMarker").map(decode).or_else(last),
            version: root.text("NextVersionIdMarker").map(str::to_owned),
            token: root.text("NextContinuationToken").filter(|_| last().is_none()).map(str::to_owned),
        });
        Self { folders, entries, next }
    }
}

impl Entry {
    fn parse(element: &Element) -> Self {
        Self {
            key: decode(element.text("Key").unwrap_or_default()),
            version: element.text("VersionId").map(str::to_owned),
            is_latest: element.text("IsLatest") != Some("false"),
            is_delete_marker: element.name == "DeleteMarker",
            size: element.text("Size").and_then(|size| size.parse().ok()).unwrap_or_default(),
            modified_ms: element.text("LastModified").and_then(milliseconds).unwrap_or_default(),
        }
    }
}

/// Reverses `encoding-type=url` and [`encode`].
pub fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Escapes an object key for a form field, in which browsers would alter control characters. `?` is escaped too, so that callers
/// can use it as a separator.
pub fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?');
    utf8_percent_encode(text, ESCAPED).collect()
}

/// Parses a time in an XML document or a header.
pub fn milliseconds(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(text, &Rfc2822)).ok()?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_page_continues_at_its_token() {
        let page = b"<R><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken></R>";
        assert_eq!(Listing::parse(&Element::parse(page).unwrap()).next.unwrap().token.as_deref(), Some("t"));
    }

    #[test]
    fn versions_and_delete_markers_keep_the_order_of_the_response() {
        let entry = |name, key, second| {
            format!("<{name}><Key>{key}</Key><LastModified>1970-01-01T00:00:0{second}Z</LastModified></{name}>")
        };
        let entries = [entry("Version", "a", 1), entry("DeleteMarker", "b%0A", 2), entry("Version", "b%0A", 3)];
        let listing = Listing::parse(&Element::parse(format!("<R>{}</R>", entries.concat()).as_bytes()).unwrap());
        let order: Vec<_> = listing.entries.iter().map(|entry| (entry.key.as_str(), entry.modified_ms)).collect();
        assert_eq!(order, [("a", 1000), ("b\n", 2000), ("b\n", 3000)]);
    }
}
