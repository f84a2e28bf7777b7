//! All that a server lists and serves, in a form that can be compared between MinIO and Cairn.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_harness::{S3, Server};
use cairn_s3_client::encode_path;
use cairn_s3_client::xml::Element;

use super::content::customer_key;
use crate::migration::{listed_second, send};

/// The beginnings of the names of the headers that are compared.
const HEADERS: &str = "cache-control content- etag expires last-modified x-amz-meta- x-amz-mp-parts-count x-amz-object-lock- \
    x-amz-server-side-encryption x-amz-tagging-count x-amz-version-id";

const VERSIONS: (&str, &str) = ("versions", "");
const OBJECTS: (&str, &str) = ("list-type", "2");

const FULL_PAGE: usize = 1000;

/// Maps the description of a request to one part of its response, such as a header or the hash of the body.
type Facts = BTreeMap<String, String>;

#[derive(PartialEq)]
pub struct Snapshot {
    listings: Facts,
    objects: Facts,
    tags: Facts,
    /// The paths whose reads are not compared, each followed by `?`.
    exempt: BTreeSet<String>,
}

impl Snapshot {
    pub async fn take(s3: &S3) -> Self {
        Self {
            listings: listings(s3, FULL_PAGE, true).await,
            objects: objects(s3).await,
            tags: tags(s3).await,
            exempt: BTreeSet::new(),
        }
    }

    /// If a kill leaves a version on exactly half of the drives, MinIO may list it but not serve it. Cairn lists and serves it,
    /// so reads of such keys are not compared.
    pub fn exempt_unserved_keys(&mut self) {
        for (request, value) in &self.objects {
            if let Some((start, _)) = request.split_once("versionId=").filter(|_| value == "404 Not Found") {
                self.exempt.insert(start.trim_start_matches("GET ").to_owned());
            }
        }
    }

    /// Whether the request for one of the key's listed versions failed.
    pub fn has_unserved_version(&self, bucket: &str, key: &str) -> bool {
        let start = format!("GET /{bucket}/{key}?versionId=");
        let mut statuses =
            self.objects.iter().filter(|(name, _)| name.starts_with(&start) && name.ends_with(" status"));
        statuses.any(|(_, status)| status != "200 OK")
    }

    fn assert_reads(&self, mut expected: Facts, mut found: Facts, when: &str) {
        for facts in [&mut expected, &mut found] {
            facts.retain(|request, _| !self.exempt.iter().any(|path| request.contains(path)));
        }
        assert_same(&expected, &found, when);
    }

    /// Compares the listings and the objects. It sends no request that would make the migration copy a key.
    pub async fn assert_current(&self, server: &Server, when: &str) {
        for page in [FULL_PAGE, 2] {
            assert_same(
                &self.listings,
                &listings(&server.s3(), page, false).await,
                &format!("{when}, pages of {page}"),
            );
        }
        self.assert_reads(self.objects.clone(), objects(&server.s3()).await, when);
    }

    pub async fn assert_all(&self, server: &Server, when: &str) {
        self.assert_current(server, when).await;
        self.assert_reads(self.tags.clone(), tags(&server.s3()).await, when);
    }
}

pub fn assert_same(expected: &Facts, found: &Facts, what: &str) {
    assert!(!expected.is_empty(), "{what}: nothing to compare");
    let names = BTreeSet::from_iter(expected.keys().chain(found.keys()));
    let different = names.into_iter().filter(|name| expected.get(*name) != found.get(*name));
    let lines =
        Vec::from_iter(different.map(|name| format!("{name}: {:?} became {:?}", expected.get(name), found.get(name))));
    assert!(lines.is_empty(), "{what}:\n{}", lines.join("\n"));
}

async fn buckets(s3: &S3) -> Vec<String> {
    let listing = send(s3, "GET", "/", "", "").await;
    listing.get("Buckets").unwrap().all("Bucket").map(|it| format!("/{}", it.text("Name").unwrap())).collect()
}

/// Lists a bucket, and joins all pages into one document.
async fn list(s3: &S3, bucket: &str, parameters: &[(&str, &str)], page_keys: usize) -> Element {
    let mut query = BTreeMap::from_iter(parameters.iter().map(|&(name, value)| (name, value.to_owned())));
    query.insert("max-keys", page_keys.to_string());
    let mut all = Element::default();
    for _ in 0..1000 {
        let pairs = query.iter().map(|(name, value)| format!("{name}={}", encode_path(value).replace('/', "%2F")));
        let page = send(s3, "GET", bucket, &Vec::from_iter(pairs).join("&"), "").await;
        all.children.extend(page.children.clone());
        if page.text("IsTruncated") == Some("false") {
            return all;
        }
        let markers = ["NextContinuationToken", "NextKeyMarker", "NextVersionIdMarker"];
        for (name, marker) in ["continuation-token", "key-marker", "version-id-marker"].into_iter().zip(markers) {
            query.remove(name);
            query.extend(page.text(marker).map(|value| (name, value.to_owned())));
        }
    }
    panic!("the listing of {bucket} does not end: {query:?}")
}

async fn listings(s3: &S3, page_keys: usize, is_minio: bool) -> Facts {
    let mut facts = Facts::new();
    for bucket in buckets(s3).await {
        for kind in [OBJECTS, VERSIONS] {
            let all = list(s3, &bucket, &[kind], FULL_PAGE).await;
            let has_keys =
                |prefix: &str| all.children.iter().filter_map(|it| it.text("Key")).any(|key| key.starts_with(prefix));
            for filter in
                [&[][..], &[("delimiter", "/")], &[("delimiter", "/"), ("prefix", "dir/")], &[("prefix", "di")]]
            {
                let parameters = [filter, &[kind]].concat();
                let mut listing = list(s3, &bucket, &parameters, page_keys).await;
                // Unlike AWS and Cairn, MinIO lists a prefix that has only deleted keys or the remains of a write.
                if is_minio {
                    listing.children.retain(|entry| entry.text("Prefix").is_none_or(has_keys));
                }
                for (name, fields) in [
                    ("Contents", "Key LastModified ETag Size"),
                    ("Version", "Key VersionId IsLatest LastModified ETag Size"),
                    ("DeleteMarker", "Key VersionId IsLatest LastModified"),
                    ("CommonPrefixes", "Prefix"),
                ] {
                    for (position, entry) in listing.all(name).enumerate() {
                        let value = |field| match field {
                            "LastModified" => listed_second(entry),
                            _ => entry.text(field).unwrap(),
                        };
                        let values = Vec::from_iter(fields.split(' ').map(value));
                        facts.insert(format!("{bucket} {parameters:?} {name} {position}"), values.join(" "));
                    }
                }
            }
        }
    }
    facts
}

/// The path and the query of a listed version.
fn address(bucket: &str, entry: &Element) -> (String, String) {
    (format!("{bucket}/{}", entry.text("Key").unwrap()), format!("versionId={}", entry.text("VersionId").unwrap()))
}

async fn read(s3: &S3, method: &str, path: &str, query: &str, range: Option<&str>) -> Facts {
    let headers = [customer_key(path), range.map(|range| ("range", range)).as_slice()].concat();
    let response = s3.exchange(method, path, query, &headers, Bytes::new()).await.unwrap();
    let request = format!("{method} {path}?{query} {}", range.unwrap_or_default());
    let mut facts = Facts::from([(format!("{request} status"), response.status().to_string())]);
    if response.status().is_success() {
        facts.insert(format!("{request} body"), blake3::hash(response.body()).to_string());
        for (name, value) in response.headers() {
            // Ignore two differences: MinIO omits the version id `null`, and puts `arn:aws:kms:` before a KMS key's name.
            if value != "null" && HEADERS.split(' ').any(|start| name.as_str().starts_with(start)) {
                facts.insert(format!("{request} {name}"), value.to_str().unwrap().replace("arn:aws:kms:", ""));
            }
        }
    }
    facts
}

/// Reads each version by its id, and each key without a version id, including deleted keys.
async fn objects(s3: &S3) -> Facts {
    let mut facts = Facts::new();
    for bucket in buckets(s3).await {
        let listing = list(s3, &bucket, &[VERSIONS], FULL_PAGE).await;
        for entry in listing.all("Version") {
            let (path, query) = address(&bucket, entry);
            facts.extend(read(s3, "GET", &path, &query, None).await);
        }
        for entry in listing.children.iter().filter(|entry| entry.text("IsLatest") == Some("true")) {
            let (path, _) = address(&bucket, entry);
            facts.extend(read(s3, "HEAD", &path, "", None).await);
            facts.extend(read(s3, "GET", &path, "", None).await);
            if let size @ 3.. = entry.text("Size").map_or(0, |size| size.parse::<u64>().unwrap()) {
                facts.extend(
                    read(s3, "GET", &path, "", Some(&format!("bytes={}-{}", size / 3 * 2 - 1, size - 2))).await,
                );
            }
            if entry.text("ETag").is_some_and(|etag| etag.contains("-2")) {
                facts.extend(read(s3, "GET", &path, "partNumber=2", None).await);
            }
        }
    }
    facts
}

/// Reads the tags of every version. During a migration, each such request also copies the key from the source.
async fn tags(s3: &S3) -> Facts {
    let mut facts = Facts::new();
    for bucket in buckets(s3).await {
        for entry in list(s3, &bucket, &[VERSIONS], FULL_PAGE).await.all("Version") {
            let (path, query) = address(&bucket, entry);
            let response = s3.exchange("GET", &path, &format!("tagging=&{query}"), &[], Bytes::new()).await.unwrap();
            facts.insert(format!("{path}?{query} tagging"), response.status().to_string());
            for tag in Element::parse(response.body()).unwrap().all("TagSet").flat_map(|set| set.all("Tag")) {
                facts.insert(format!("{path}?{query} tag {:?}", tag.text("Key")), format!("{:?}", tag.text("Value")));
            }
        }
    }
    facts
}
