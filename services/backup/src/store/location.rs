//! The location of an external backup: its URL, parsed, and what is needed to reach it.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::WallTime;
use http::Uri;

use super::{BackupStore, DirectoryStore, S3Store, StoreContext};

/// Leaves room for the longest file name, so that the prefix and a name together stay within S3's key limit of 1,024 bytes.
const URL_BYTES_MAX: usize = 900;

/// The messages do not quote the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    #[error("a backup location is an absolute path, file:///PATH or s3://BUCKET/PREFIX")]
    Scheme,
    #[error("a backup location has at most {URL_BYTES_MAX} bytes, and no control characters or `..`")]
    Malformed,
    #[error("the bucket name is invalid; credentials and the endpoint are given separately, not in the URL")]
    Bucket,
    #[error("the S3 endpoint must have the form https://HOST[:PORT] or http://HOST[:PORT]")]
    Endpoint,
    #[error("the S3 region or credentials are empty or contain invalid characters")]
    Credentials,
    #[error("an s3:// location needs credentials, and a directory takes no S3 options")]
    Options,
    #[error(
        "--lock and --as-of need an s3:// location in a bucket with Object Lock; `--lock 0` removes an earlier --lock"
    )]
    Protection,
    #[error("{0}")]
    Authority(String),
}

/// The endpoint and credentials of an S3 bucket. The admin API's type is reused, and its `Debug` output omits the secrets.
pub use cairn_admin_api::api::backup::S3Access;

/// How S3 object versions protect a backup against an attacker who has its key and credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Protection {
    /// The Object Lock period: how long a file must stay recoverable after it was deleted.
    pub lock: Option<Duration>,
    /// Read the backup as it was at this time, by the location's clock, and write nothing.
    pub as_of: Option<WallTime>,
}

/// Where an external backup is stored. The displayed form identifies the place, and contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    S3(Box<S3Location>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Location {
    pub(super) bucket: String,
    /// Empty, or ends with a slash.
    pub(super) prefix: String,
    /// `http` or `https`.
    pub(super) scheme: String,
    pub(super) host: String,
    pub(super) access: S3Access,
    pub(super) protection: Protection,
}

impl Location {
    /// Whether [`Self::parse`] needs an [`S3Access`] for this URL.
    pub fn is_s3(url: &str) -> bool {
        url.starts_with("s3://")
    }

    pub fn parse(url: &str, s3: Option<S3Access>) -> Result<Self, LocationError> {
        if url.len() > URL_BYTES_MAX || url.contains(char::is_control) || url.split('/').any(|part| part == "..") {
            return Err(LocationError::Malformed);
        }
        let path = Path::new(url.strip_prefix("file://").unwrap_or(url));
        match (url.strip_prefix("s3://"), s3) {
            (Some(rest), Some(access)) => S3Location::parse(rest, access).map(|location| Self::S3(Box::new(location))),
            (None, _) if !path.is_absolute() => Err(LocationError::Scheme),
            (None, None) => Ok(Self::Directory(path.components().filter(|it| *it != Component::CurDir).collect())),
            (Some(_), None) | (None, Some(_)) => Err(LocationError::Options),
        }
    }

    pub fn with_protection(self, protection: Protection) -> Result<Self, LocationError> {
        match self {
            Self::S3(location) => Ok(Self::S3(Box::new(S3Location { protection, ..*location }))),
            Self::Directory(_) if protection == Protection::default() => Ok(self),
            Self::Directory(_) => Err(LocationError::Protection),
        }
    }

    /// Does not access the location.
    pub fn open(&self, context: &StoreContext) -> Result<Arc<dyn BackupStore>, LocationError> {
        Ok(match self {
            Self::Directory(path) => Arc::new(DirectoryStore::new(context.clone(), path.clone())),
            Self::S3(location) => Arc::new(S3Store::new(context, location)?),
        })
    }
}

impl S3Location {
    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    fn parse(bucket_and_prefix: &str, access: S3Access) -> Result<Self, LocationError> {
        let is_name = |text: &str| {
            text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        };
        let (bucket, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
        // Refuse credentials in the URL. If the secret key contains a slash, the `@` after it ends up in the prefix.
        if !is_name(bucket) || prefix.contains('@') {
            return Err(LocationError::Bucket);
        }
        let is_token = |text: &String| !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        let tokens_are_valid = access.session_token.iter().chain([&access.access_key]).all(is_token);
        if !is_name(&access.region) || !tokens_are_valid || access.secret_key.is_empty() {
            return Err(LocationError::Credentials);
        }
        let endpoint = access.endpoint.clone().unwrap_or_else(|| format!("https://s3.{}.amazonaws.com", access.region));
        let uri = endpoint.parse::<Uri>().ok().filter(|uri| uri.path() == "/" && uri.query().is_none());
        let uri = uri.filter(|_| endpoint.len() <= URL_BYTES_MAX).ok_or(LocationError::Endpoint)?;
        let scheme = uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme));
        let host = uri.authority().map(|host| host.as_str()).filter(|host| !host.contains('@'));
        let (scheme, host) = scheme.zip(host).ok_or(LocationError::Endpoint)?;
        let parts = prefix.split('/').filter(|part| !["", "."].contains(part));
        let prefix = parts.flat_map(|part| [part, "/"]).collect();
        Ok(Self {
            bucket: bucket.to_owned(),
            prefix,
            scheme: scheme.to_owned(),
            host: host.to_owned(),
            access,
            protection: Protection::default(),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3(location) => write!(f, "{location}"),
        }
    }
}

impl fmt::Display for S3Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{} at {}://{}", self.bucket, self.prefix, self.scheme, self.host)
    }
}
