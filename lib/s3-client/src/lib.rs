//! The client side of S3, with path-style requests.
//!
//! ```text
//! RemoteBucket (list, read, write) -> Request -> S3Client (sign, send, retry) -> a response, or an S3Error
//! ```
//!
//! [`signature`] and [`xml`] perform no I/O, and also serve clients that have their own transport.

mod bandwidth;
mod bucket;
mod client;
mod error;
mod list;
mod object;
mod read;
mod request;
pub mod signature;
mod write;
pub mod xml;

pub use self::bandwidth::Bandwidth;
pub use self::bucket::{RemoteBucket, is_ambiguous};
pub use self::client::{S3Access, S3Client, S3Transport, S3Url};
pub use self::error::{ErrorKind, S3Error, quote, redact};
pub use self::list::{ListQuery, Listed, ObjectPage, VersionMarker, VersionPage};
pub use self::object::{METADATA_PREFIX, ObjectHead, ObjectRef, RemoteRetention};
pub use self::read::{Download, RANGE_BYTES};
pub use self::request::{ESCAPED, Request, encode_path, encode_query_value};
pub use self::write::{Upload, is_etag_of};
