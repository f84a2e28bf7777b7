//! Declarative setup: makes buckets, identities and keys match a file, and writes such a file.
//!
//! ```text
//! file -> parse and validate -> read the server and plan -> execute the steps
//!         (no server needed)    (--dry-run ends here)
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `setup`, `export` | a whole file |
//! | `minio`, `bucket_copy` | the identities and the bucket configuration of a server that is migrated |
//! | `website` | publishing a bucket as a website |
//! | `bucket`, `identity` | one table of the file: parsing, planning and exporting it |
//! | `settings`, `document` | S3 configurations and policy documents, in the form in which they are compared |
//! | `plan` | differences, and the requests that remove them |
//! | `source`, `text` | reading TOML with positions, and writing it |
//! | `transport` | requests to the admin API and to S3 |

mod bucket;
mod bucket_copy;
mod document;
mod export;
mod identity;
mod minio;
mod plan;
mod settings;
mod setup;
mod source;
mod text;
mod transport;
pub mod website;

pub use self::bucket_copy::{BucketCopy, is_minio_acl, omitted_quota};
pub use self::export::export;
pub use self::minio::MinioImport;
pub use self::plan::{Action, Change, FieldChange, Report};
pub use self::setup::{ApplyError, InvalidFile, Setup};
pub use self::transport::{ServerError, Transport, admin};
