//! Keeps backup files below a prefix of an S3 bucket, with path-style requests. The server is not trusted: every response is
//! bounded, and only the code and message of an error document are quoted.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::client::{ESCAPED, signature};
use cairn_admin_api::xml::Element;
use cairn_core::{Clock, NodeId};
use cairn_http_client::{HttpClient, HttpError, Reach, Trust};
use futures::future::BoxFuture;
use http::{Method, Response};
use percent_encoding::{AsciiSet, utf8_percent_encode};

use super::{BackupStore, FILE_BYTES_MAX, FILES_MAX, LocationError, S3Location, StoreContext, StoreError};
use crate::name::FileName;

/// Shorter than the repository's timeout, whose message does not name the location.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(55);

/// S3 expects its clients to retry a lost connection or a server error. All requests are idempotent.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// A page of a listing has up to 1,000 keys.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;
const PAGES_MAX: usize = FILES_MAX / 100;

const QUOTED_CHARS_MAX: usize = 300;

const QUERY_ESCAPED: &AsciiSet = &ESCAPED.add(b'/');

#[derive(Debug)]
pub struct S3Store {
    location: S3Location,
    http: HttpClient,
    clock: Arc<dyn Clock>,
}

impl S3Store {
    pub fn new(context: &StoreContext, location: &S3Location) -> Result<Self, LocationError> {
        let http = match location.scheme.as_str() {
            "https" => HttpClient::new(location.access.ca_pem.as_deref(), Reach::Any),
            _ => Ok(HttpClient::with_tls(Trust::plaintext(), Reach::Any)),
        };
        let http = http.map_err(|error| LocationError::Authority(error.to_string()))?;
        Ok(Self { location: location.clone(), http, clock: context.clock.clone() })
    }

    /// If the server is Cairn, the node that responds. It begins the extended request id.
    pub async fn responding_node(&self) -> Result<Option<NodeId>, StoreError> {
        let response = self.send(Method::HEAD, None, "", Bytes::new()).await?;
        let id = response.headers().get("x-amz-id-2").and_then(|id| id.to_str().ok()?.split_once('/'));
        Ok(id.and_then(|(node, _)| u64::from_str_radix(node, 16).ok()).map(NodeId))
    }

    /// Sends a request for a file, or else for the bucket. The response may have any status.
    async fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, StoreError> {
        let S3Location { bucket, prefix, scheme, host, access } = &self.location;
        let path = name.map_or_else(|| format!("/{bucket}"), |name| format!("/{bucket}/{prefix}{name}"));
        let path = utf8_percent_encode(&path, ESCAPED).to_string();
        let uri = format!("{scheme}://{host}{path}{}{query}", if query.is_empty() { "" } else { "?" });
        let signed = signature::Request { method: method.as_str(), host, path: &path, query, body: Some(&body) };
        let (key, token) = ((&*access.access_key, &*access.secret_key), access.session_token.as_deref());
        let headers = signature::sign_in_region(signed, &[], key, token, self.clock.wall(), &access.region);
        let file = name.filter(|_| method == Method::GET);
        let bytes_max = file.map_or(DOCUMENT_BYTES_MAX, |_| FILE_BYTES_MAX as usize);
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let mut request = http::Request::builder().method(&method).uri(&uri);
            if method == Method::PUT {
                request = request.header(http::header::CONTENT_LENGTH, body.len());
            }
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
            let request = request.body(body.clone()).map_err(|error| self.unavailable(error))?;
            let response = self.http.send(request, REQUEST_TIMEOUT, bytes_max).await;
            let is_transient = match &response {
                Ok(response) => response.status().is_server_error(),
                Err(error) => matches!(error, HttpError::Transport(_)),
            };
            match (response, delays.next().filter(|_| is_transient), file) {
                (_, Some(delay), _) => tokio::time::sleep(delay).await,
                (Err(error @ HttpError::TooLarge(_)), _, Some(name)) => {
                    return Err(StoreError::Unreadable(format!("backup file {name}: {error}")));
                }
                (response, ..) => return response.map_err(|error| self.unavailable(error)),
            }
        }
    }

    fn unavailable(&self, cause: impl Display) -> StoreError {
        StoreError::Unavailable(format!("{}: {cause}", self.location))
    }

    /// The body of a successful response.
    fn body(&self, response: Response<Bytes>, name: Option<&str>) -> Result<Bytes, StoreError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let document = Element::parse(response.body()).unwrap_or_default();
        let Some(code) = document.text("Code").filter(|_| document.name == "Error") else {
            return Err(self.unavailable(format_args!("the response ({status}) is not from S3; check the endpoint")));
        };
        let advice = match (code, name) {
            ("NoSuchKey", Some(name)) => return Err(StoreError::NotFound(name.to_owned())),
            ("NoSuchBucket", _) => "; create the bucket first",
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken", _) => "; check the S3 credentials",
            ("AccessDenied", _) => "; the credentials must allow listing, reading, writing and deleting objects",
            ("AuthorizationHeaderMalformed", _) => "; check the region",
            _ if status.is_redirection() => "; check the region and the endpoint",
            _ => "",
        };
        let text = format!("{code}: {}", document.text("Message").unwrap_or_default().trim_end_matches('.'));
        let text: String = text.chars().filter(|c| !c.is_control()).take(QUOTED_CHARS_MAX).collect();
        Err(self.unavailable(format_args!("{} {text}{advice}", status.as_u16())))
    }

    /// Adds the files of one page, and returns the token of the next.
    async fn list_page(
        &self,
        name_prefix: &str,
        token: Option<&str>,
        files: &mut Vec<(String, u64)>,
    ) -> Result<Option<String>, StoreError> {
        let (prefix, escape) = (&self.location.prefix, |text| utf8_percent_encode(text, QUERY_ESCAPED));
        let token = token.map(|token| format!("continuation-token={}&", escape(token))).unwrap_or_default();
        let query = format!("{token}delimiter=%2F&list-type=2&prefix={}{}", escape(prefix), escape(name_prefix));
        let body = self.body(self.send(Method::GET, None, &query, Bytes::new()).await?, None)?;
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
        Box::pin(async move { self.body(self.send(Method::PUT, Some(name), "", contents).await?, None).map(drop) })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move { self.body(self.send(Method::GET, Some(name), "", Bytes::new()).await?, Some(name)) })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        self.list_prefix("")
    }

    fn list_prefix(&self, prefix: &'static str) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(async move {
            let (mut files, mut token) = (Vec::new(), None);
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
                let response = self.send(Method::DELETE, Some(name), "", Bytes::new()).await?;
                // Some servers report a missing key, unlike AWS.
                match self.body(response, Some(name)) {
                    Ok(_) | Err(StoreError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}
