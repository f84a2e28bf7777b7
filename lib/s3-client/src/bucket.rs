//! A bucket of another server. Its operations are in `list`, `read` and `write`.

use std::sync::Arc;

use cairn_core::WallTime;
use http::Method;
use http::header::{DATE, SERVER};

use crate::object::parse_http_time;
use crate::{ListQuery, Request, S3Client, S3Error};

/// Whether a server might treat this key as a different key, for which the caller was not authorized. MinIO serves `a` for `/a`,
/// and stores `a/` as `a__XLDIR__`. A `..` segment could also lead out of the prefix or the bucket.
pub fn is_ambiguous(key: &str) -> bool {
    let mut segments = key.strip_suffix('/').unwrap_or(key).split(['/', '\\']);
    key.ends_with("__XLDIR__") || segments.any(|segment| matches!(segment.trim(), "" | "." | ".."))
}

/// The keys below a prefix of a bucket. Keys in arguments and results do not include the prefix.
#[derive(Debug, Clone)]
pub struct RemoteBucket {
    pub(crate) client: S3Client,
    pub(crate) name: Arc<str>,
    pub(crate) prefix: Arc<str>,
}

impl RemoteBucket {
    pub fn client(&self) -> &S3Client {
        &self.client
    }

    pub fn request(&self, method: Method) -> Request {
        Request::new(method, format!("/{}", self.name))
    }

    pub fn object_request(&self, method: Method, key: &str) -> Request {
        Request { names_object: true, ..Request::new(method, format!("/{}/{}{key}", self.name, self.prefix)) }
    }

    /// Checks that the bucket exists and can be listed.
    pub async fn check(&self) -> Result<(), S3Error> {
        self.list(ListQuery { max_keys: Some(1), ..ListQuery::default() }).await.map(drop)
    }

    /// The time by the server's clock, in whole seconds, if it reports that.
    pub async fn server_time(&self) -> Result<Option<WallTime>, S3Error> {
        let response = self.client.send(self.list_request("", Some(1)).query("list-type", 2)).await?;
        Ok(response.headers().get(DATE).and_then(|date| parse_http_time(date.to_str().ok()?)))
    }

    /// Whether the server is known to treat every key as an opaque string. Relies on the `Server` header, because probing with
    /// ambiguous keys could overwrite an object.
    pub async fn has_opaque_keys(&self) -> Result<bool, S3Error> {
        let response = self.client.send(self.list_request("", Some(1)).query("list-type", 2)).await?;
        Ok(response.headers().get(SERVER).is_some_and(|server| server == "Cairn" || server == "AmazonS3"))
    }
}
