//! Listings of buckets, objects and versions.

use std::cmp::Reverse;

use cairn_core::WallTime;
use http::Method;
use percent_encoding::percent_decode_str;

use crate::object::parse_time;
use crate::xml::Element;
use crate::{RemoteBucket, Request, S3Client, S3Error};

#[derive(Debug, Clone, Copy, Default)]
pub struct ListQuery<'a> {
    pub prefix: &'a str,
    pub delimiter: Option<&'a str>,
    pub start_after: Option<&'a str>,
    /// [`ObjectPage::next`] of the previous page.
    pub token: Option<&'a str>,
    pub max_keys: Option<usize>,
}

/// An object, a version or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub key: String,
    /// Only in a listing of versions, where it may be `null`.
    pub version: Option<String>,
    pub is_latest: bool,
    pub is_delete_marker: bool,
    pub size: u64,
    /// Without quotes; empty for a delete marker.
    pub etag: String,
    pub modified: WallTime,
    pub class: Option<String>,
}

/// A page may be empty although more follow.
#[derive(Debug, Clone, Default)]
pub struct ObjectPage {
    pub objects: Vec<Listed>,
    pub prefixes: Vec<String>,
    /// The continuation token; `None` on the last page.
    pub next: Option<String>,
}

/// Where a listing continues: after `version`, or after all versions of `key` if `version` is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionMarker {
    pub key: String,
    pub version: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct VersionPage {
    /// By key, and newest first.
    pub versions: Vec<Listed>,
    pub next: Option<VersionMarker>,
}

impl S3Client {
    pub async fn list_buckets(&self) -> Result<Vec<String>, S3Error> {
        let document = self.document(Request::new(Method::GET, "/"), "ListAllMyBucketsResult").await?;
        let buckets = document.all("Buckets").flat_map(|buckets| buckets.all("Bucket"));
        let names: Option<_> = buckets.map(|bucket| bucket.text("Name").map(str::to_owned)).collect();
        names.ok_or_else(|| S3Error::malformed("bucket name"))
    }
}

impl RemoteBucket {
    /// One page of ListObjectsV2.
    pub async fn list(&self, query: ListQuery<'_>) -> Result<ObjectPage, S3Error> {
        let request = (self.list_request(query.prefix, query.max_keys).query("list-type", 2))
            .query_if("delimiter", query.delimiter)
            .query_if("start-after", query.start_after.map(|key| format!("{}{key}", self.prefix)))
            .query_if("continuation-token", query.token);
        let page = self.client.document(request, "ListBucketResult").await?;
        let parse = || {
            // Skip a folder object that is named like the prefix itself: without the prefix, its key is empty.
            let objects = page.all("Contents").map(|entry| self.entry(&page, entry));
            let objects =
                objects.filter(|it| it.as_ref().is_none_or(|it| !it.key.is_empty())).collect::<Option<_>>()?;
            let prefixes = page.all("CommonPrefixes").map(|entry| self.key(&page, entry.text("Prefix")?));
            let next = match page.text("IsTruncated")? {
                "false" => None,
                _ => Some(page.text("NextContinuationToken").filter(|it| !it.is_empty() && Some(*it) != query.token)?),
            };
            Some(ObjectPage { objects, prefixes: prefixes.collect::<Option<_>>()?, next: next.map(str::to_owned) })
        };
        parse().ok_or_else(|| S3Error::malformed("listing"))
    }

    /// One page of ListObjectVersions. It may be shorter than `max_keys` although more follow.
    pub async fn list_versions(
        &self,
        prefix: &str,
        after: Option<&VersionMarker>,
        max_keys: Option<usize>,
    ) -> Result<VersionPage, S3Error> {
        ordered_page(max_keys, |max_keys| self.versions_as_sent(prefix, after, max_keys)).await
    }

    async fn versions_as_sent(
        &self,
        prefix: &str,
        after: Option<&VersionMarker>,
        max_keys: Option<usize>,
    ) -> Result<VersionPage, S3Error> {
        let request = (self.list_request(prefix, max_keys).query("versions", ""))
            .query_if("key-marker", after.map(|after| format!("{}{}", self.prefix, after.key)))
            .query_if("version-id-marker", after.and_then(|after| after.version.as_ref()));
        let page = self.client.document(request, "ListVersionsResult").await?;
        let parse = || {
            let entries = page.children.iter().filter(|entry| matches!(&*entry.name, "Version" | "DeleteMarker"));
            let mut versions: Vec<_> = entries.map(|entry| self.entry(&page, entry)).collect::<Option<_>>()?;
            versions.retain(|version| !version.key.is_empty());
            let next = match page.text("IsTruncated")? {
                "false" => None,
                _ => {
                    let version = page.text("NextVersionIdMarker").filter(|it| !it.is_empty()).map(str::to_owned);
                    let next = VersionMarker { key: self.key(&page, page.text("NextKeyMarker")?)?, version };
                    Some(Some(next).filter(|next| Some(next) != after)?)
                }
            };
            Some(VersionPage { versions, next })
        };
        parse().ok_or_else(|| S3Error::malformed("listing of versions"))
    }

    /// XML cannot represent every key, so the server is asked to percent-encode them.
    pub(crate) fn list_request(&self, prefix: &str, max_keys: Option<usize>) -> Request {
        let request = self.request(Method::GET).query("encoding-type", "url").query_if("max-keys", max_keys);
        request.query("prefix", format_args!("{}{prefix}", self.prefix))
    }

    fn key(&self, page: &Element, text: &str) -> Option<String> {
        let key = match page.text("EncodingType") {
            Some("url") => percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned(),
            _ => text.to_owned(),
        };
        key.strip_prefix(&*self.prefix).map(str::to_owned)
    }

    fn entry(&self, page: &Element, entry: &Element) -> Option<Listed> {
        let is_delete_marker = entry.name == "DeleteMarker";
        Some(Listed {
            key: self.key(page, entry.text("Key")?)?,
            version: entry.text("VersionId").map(str::to_owned),
            is_latest: entry.text("IsLatest") != Some("false"),
            is_delete_marker,
            size: if is_delete_marker { 0 } else { entry.text("Size")?.parse().ok()? },
            etag: entry.text("ETag").unwrap_or_default().trim_matches('"').to_owned(),
            modified: parse_time(entry.text("LastModified")?)?,
            class: entry.text("StorageClass").map(str::to_owned),
        })
    }
}

/// Fetches a page of versions in their true order. Some servers send a page's versions and delete markers as two groups, which
/// must be merged by time. Others send the true order, which must be kept, because times may be equal or come from a clock that
/// was set back. A page with all entries of one type before those of the other can come from either kind of server.
///
/// To tell them apart, such a page is requested again, limited to the length of its first group. Every server cuts a page in the
/// true order, so only one that groups still sends both types, and only then are they merged. If a version and a delete marker
/// have the same time, the page is shortened again, to end with the first entry of that time.
async fn ordered_page<F: Future<Output = Result<VersionPage, S3Error>>>(
    mut max_keys: Option<usize>,
    mut request: impl FnMut(Option<usize>) -> F,
) -> Result<VersionPage, S3Error> {
    let mut is_repeated = false;
    loop {
        let mut page = request(max_keys).await?;
        let runs = Vec::from_iter(page.versions.chunk_by(|a, b| a.is_delete_marker == b.is_delete_marker));
        let [first, second] = runs[..] else { return Ok(page) };
        if page.versions.is_sorted_by_key(place) {
            if first.last().map(place) != second.first().map(place) {
                return Ok(page);
            }
            if !is_repeated {
                max_keys = Some(first.len());
                is_repeated = true;
                continue;
            }
        }
        is_repeated = true;
        page.versions = interleave(page.versions);
        match first_tie(&page.versions) {
            // Retry only with a lower limit, so that the loop ends even if the server ignores the limit.
            Some(at) if max_keys.is_none_or(|limit| at + 1 < limit) => max_keys = Some(at + 1),
            _ => return Ok(page),
        }
    }
}

/// The part of an entry's sort key that does not depend on time: by key, with the latest version first.
fn place(entry: &Listed) -> (&str, bool) {
    (entry.key.as_str(), !entry.is_latest)
}

fn order(entry: &Listed) -> ((&str, bool), Reverse<WallTime>) {
    (place(entry), Reverse(entry.modified))
}

/// Finds the first tie in [`order`] between a version and a delete marker. Returns where the tied entries begin.
fn first_tie(merged: &[Listed]) -> Option<usize> {
    let is_tie = |a: &Listed, b: &Listed| a.is_delete_marker != b.is_delete_marker && order(a) == order(b);
    let tie = merged.windows(2).find(|pair| is_tie(&pair[0], &pair[1]))?;
    merged.iter().position(|entry| order(entry) == order(&tie[0]))
}

fn interleave(entries: Vec<Listed>) -> Vec<Listed> {
    let first_kind = entries[0].is_delete_marker;
    let (first, second): (Vec<_>, Vec<_>) = entries.into_iter().partition(|it| it.is_delete_marker == first_kind);
    let (mut merged, mut second) = (Vec::new(), second.into_iter().peekable());
    for entry in first {
        merged.extend(std::iter::from_fn(|| second.next_if(|other| order(other) < order(&entry))));
        merged.push(entry);
    }
    merged.extend(second);
    merged
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// The versions of a key, newest first. Each bit of `markers` makes one of them a delete marker.
    fn history(markers: u32, times: [u64; 5]) -> Vec<Listed> {
        let entry = |(at, time): (u32, u64)| Listed {
            key: "a".into(),
            version: Some(at.to_string()),
            is_latest: at == 0,
            is_delete_marker: (markers >> at) & 1 == 1,
            size: 0,
            etag: String::new(),
            modified: WallTime(time),
            class: None,
        };
        (0..).zip(times).map(entry).collect()
    }

    /// Reads all pages from a server, which may send the delete markers of each page first.
    fn list_all(source: &[Listed], groups: bool) -> Vec<Listed> {
        let mut listed: Vec<Listed> = Vec::new();
        while listed.len() < source.len() {
            let rest = &source[listed.len()..];
            let request = |max_keys: Option<usize>| {
                let mut versions: Vec<Listed> = rest.iter().take(max_keys.unwrap_or(1000)).cloned().collect();
                versions.sort_by_key(|entry| groups && !entry.is_delete_marker);
                std::future::ready(Ok::<_, S3Error>(VersionPage { versions, next: None }))
            };
            listed.extend(ordered_page(None, request).now_or_never().unwrap().unwrap().versions);
        }
        listed
    }

    #[test]
    fn grouped_versions_and_delete_markers_are_merged_in_their_order() {
        for times in [[1, 1, 1, 1, 1], [3, 2, 2, 1, 1], [5, 4, 3, 2, 1]] {
            for source in (0..32).map(|markers| history(markers, times)) {
                assert_eq!(list_all(&source, true), source);
            }
        }
    }

    #[test]
    fn order_of_a_server_that_does_not_group_is_kept_whatever_the_times() {
        for digits in 0..3_u64.pow(5) {
            let times = [1, 3, 9, 27, 81].map(|place| digits / place % 3);
            for source in (0..32).map(|markers| history(markers, times)) {
                assert_eq!(list_all(&source, false), source);
            }
        }
    }
}
