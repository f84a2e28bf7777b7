//! Keeps backup files below a prefix of an S3 bucket.

mod protection;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::{NodeId, WallTime};
use cairn_http_client::Reach;
use cairn_s3_client::xml::Element;
use cairn_s3_client::{ListQuery, RemoteBucket, Request, S3Access, S3Client};
use futures::future::BoxFuture;
use http::{Method, Response};
use tokio::time::Instant;

use super::{
    BackupStore, ExternalStore, FILE_BYTES_MAX, FILES_MAX, FULL_ADVICE, ListedPack, LocationError, S3Location,
    StoreContext, StoreError,
};
use crate::name::{FileName, LABEL_NAME, PACK_DIRECTORY, parse_pack_name};

/// Shorter than the timeout in `Repository`, so that this one fires first: only its error message names the location.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(55);

/// Bounds the requests of one listing. A page has up to 1,000 keys, so this allows for pages that are mostly other files.
const PAGES_MAX: usize = FILES_MAX / 100;

#[derive(Debug)]
pub struct S3Store {
    location: S3Location,
    bucket: RemoteBucket,
    /// The last reading of the server's clock.
    clock: Mutex<Option<(WallTime, Instant)>>,
    /// Caches the S3 version id with which each file must be read.
    versions: Mutex<BTreeMap<String, String>>,
}

impl S3Store {
    pub fn new(context: &StoreContext, location: &S3Location) -> Result<Self, LocationError> {
        let S3Location { bucket, scheme, host, access, .. } = location.clone();
        let access = S3Access {
            access_key: access.access_key,
            secret_key: access.secret_key.into(),
            session_token: access.session_token.map(Into::into),
            region: Some(access.region),
            ca_pem: access.ca_pem,
        };
        let client = S3Client::new(&format!("{scheme}://{host}"), access, Reach::Any, context.clock.clone());
        let client = client.map_err(|error| LocationError::Authority(error.to_string()))?;
        Ok(Self {
            location: location.clone(),
            bucket: client.bucket(&bucket),
            clock: Mutex::default(),
            versions: Mutex::default(),
        })
    }

    /// If the server is Cairn, the id of the responding node, taken from the start of the extended request id.
    pub async fn responding_node(&self) -> Result<Option<NodeId>, StoreError> {
        let request = self.bucket.request(Method::HEAD).timeout(REQUEST_TIMEOUT);
        let response = self.bucket.client().exchange(request).await.map_err(|error| self.unavailable(error))?;
        let id = response.headers().get("x-amz-id-2").and_then(|id| id.to_str().ok()?.split_once('/'));
        Ok(id.and_then(|(node, _)| u64::from_str_radix(node, 16).ok()).map(NodeId))
    }

    fn file_request(&self, method: Method, name: &str) -> Request {
        self.bucket.object_request(method, &self.key(name))
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.location.prefix)
    }

    async fn read_request(&self, method: Method, name: &str) -> Result<Request, StoreError> {
        Ok(self.file_request(method, name).query_if("versionId", self.version_to_read(name).await?))
    }

    /// Returns the body of a successful response. `file` names the file that the request expects to exist.
    async fn send(&self, request: Request, file: Option<&str>) -> Result<Bytes, StoreError> {
        self.exchange(request.timeout(REQUEST_TIMEOUT), file).await.map(Response::into_body)
    }

    /// Like [`Self::send`], with a timeout that grows with the size.
    async fn exchange(&self, request: Request, file: Option<&str>) -> Result<Response<Bytes>, StoreError> {
        let error = match self.bucket.client().send(request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        Err(match (error.code.as_str(), file) {
            // The status alone does not prove that a file is missing: any web server may respond with 404.
            ("NoSuchKey" | "NoSuchVersion", Some(name)) => StoreError::NotFound(name.to_owned()),
            (code, Some(name)) if error.is_too_large || code == "InvalidRange" => {
                StoreError::Unreadable(format!("backup file {name}: {error}"))
            }
            ("AccessDenied", _) => self.unavailable(format_args!(
                "{error}; the credentials must allow listing, reading, writing and deleting objects"
            )),
            (code, _) if error.status == 507 || code.contains("Quota") => {
                self.unavailable(format_args!("{error}. {FULL_ADVICE}"))
            }
            ("", _) if error.status >= 400 => self.unavailable(format_args!("{error}; check the endpoint")),
            _ => self.unavailable(&error),
        })
    }

    fn unavailable(&self, cause: impl Display) -> StoreError {
        StoreError::Unavailable(format!("{}: {cause}", self.location))
    }

    /// Adds the files of one page, and returns the token of the next.
    async fn list_page(
        &self,
        name_prefix: &str,
        token: Option<&str>,
        files: &mut Vec<(String, u64)>,
    ) -> Result<Option<String>, StoreError> {
        let prefix = &self.location.prefix;
        let request = (self.bucket.request(Method::GET).query_if("continuation-token", token))
            .query("delimiter", "/")
            .query("list-type", 2)
            .query("prefix", format!("{prefix}{name_prefix}"));
        let body = self.send(request, None).await?;
        let invalid = || self.unavailable("the response is not an S3 listing; check the endpoint");
        let page = Element::parse(&body).filter(|page| page.name == "ListBucketResult").ok_or_else(invalid)?;
        for object in page.all("Contents") {
            let name = object.text("Key").and_then(|key| key.strip_prefix(prefix.as_str()));
            let (name, size) = name.zip(object.text("Size").and_then(|size| size.parse().ok())).ok_or_else(invalid)?;
            files.extend(FileName::parse(name).map(|_| (name.to_owned(), size)));
        }
        match (page.text("IsTruncated"), page.text("NextContinuationToken")) {
            (Some("false"), _) => Ok(None),
            (Some("true"), Some(token)) => Ok(Some(token.to_owned())),
            _ => Err(invalid()),
        }
    }
}

impl BackupStore for S3Store {
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.require_writable()?;
            let lock = self.lock_headers(name).await?;
            let is_locked = !lock.is_empty();
            if is_locked && name == LABEL_NAME {
                self.require_server_dates().await?;
            }
            let request = self.file_request(Method::PUT, name).headers(lock);
            if name.starts_with(PACK_DIRECTORY) {
                return self.exchange(request.body(contents), None).await.map(drop);
            }
            // Object Lock requires Content-MD5.
            self.send(if is_locked { request.body(contents) } else { request.signed_body(contents) }, None).await?;
            if is_locked && name == LABEL_NAME { self.require_locked(name).await } else { Ok(()) }
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            self.send(self.read_request(Method::GET, name).await?.download(FILE_BYTES_MAX), Some(name)).await
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        self.list_prefix("")
    }

    fn list_prefix(&self, prefix: &'static str) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(async move {
            if self.location.protection.as_of.is_some() {
                return self.list_past(prefix).await;
            }
            let mut files = Vec::new();
            let mut token = None;
            for _ in 0..PAGES_MAX {
                token = self.list_page(prefix, token.as_deref(), &mut files).await?;
                match &token {
                    _ if files.len() > FILES_MAX => break,
                    None => return Ok(files),
                    Some(_) => {}
                }
            }
            Err(self.unavailable(format_args!("the listing has more than {FILES_MAX} files or {PAGES_MAX} pages")))
        })
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            for name in names {
                self.require_writable()?;
                // Unlike AWS, some servers return an error for the deletion of a missing key.
                match self.send(self.file_request(Method::DELETE, name), Some(name)).await {
                    Ok(_) | Err(StoreError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    fn as_external(&self) -> Option<&dyn ExternalStore> {
        Some(self)
    }
}

impl ExternalStore for S3Store {
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let request = self.read_request(Method::GET, name).await?.download(range.end - range.start);
            let request = request.headers([("range", format!("bytes={}-{}", range.start, range.end - 1))]);
            self.exchange(request, Some(name)).await.map(Response::into_body)
        })
    }

    fn list_packs<'a>(&'a self, after: Option<&'a str>) -> BoxFuture<'a, Result<Vec<ListedPack>, StoreError>> {
        Box::pin(async move {
            if self.is_protected() {
                return self.list_original_packs(after).await;
            }
            let prefix = &self.key(&format!("{PACK_DIRECTORY}/"));
            let after = after.map(|name| self.key(name));
            let mut token = None;
            loop {
                let query = ListQuery {
                    prefix,
                    start_after: after.as_deref(),
                    token: token.as_deref(),
                    ..ListQuery::default()
                };
                let page = self.bucket.list(query).await.map_err(|error| self.unavailable(error))?;
                let files = page
                    .objects
                    .iter()
                    .filter_map(|it| parse_pack_name(it.key.strip_prefix(&self.location.prefix)?, it.size));
                let packs: Vec<_> = files.map(|file| ListedPack { file, is_deleted: false }).collect();
                token = page.next;
                if token.is_none() || !packs.is_empty() {
                    return Ok(packs);
                }
            }
        })
    }

    fn age<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        Box::pin(self.file_age(name))
    }

    fn time(&self) -> BoxFuture<'_, Result<WallTime, StoreError>> {
        Box::pin(self.server_time())
    }

    fn renew_lock<'a>(&'a self, name: &'a str, until: WallTime) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(self.extend_retention(name, until))
    }
}
