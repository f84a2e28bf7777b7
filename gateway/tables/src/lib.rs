//! An Iceberg REST catalog. Its state is ordinary objects of a bucket, which it reaches with S3 requests as its caller (`docs/design/history.md#the-iceberg-catalog`).
//!
//! | module | responsibility |
//! |---|---|
//! | `rest` | routes, request and response documents, vended keys |
//! | `restore` | brings tables back to an earlier moment |
//! | `catalog` | the operations on namespaces, tables and views |
//! | `metadata` | Iceberg's metadata files, requirements and updates, without I/O |
//! | `records` | the catalog's own documents |
//! | `store`, `batch`, `transport` | S3 requests and atomic commits |
//! | `names` | names and their keys |

mod batch;
mod catalog;
mod error;
pub mod metadata;
mod names;
mod records;
pub mod rest;
pub mod restore;
mod store;
mod transport;

pub use self::catalog::{Catalog, Contents, DroppedDirectory, Loaded, Page, PageRequest, Purged};
pub use self::error::{Error, Result};
pub use self::names::{Directory, Identifier, Kind, Namespace, PREFIX};
pub use self::transport::{Memory, S3Request, Transport, TransportError};

/// How many tables a `cairn` command reads concurrently. The server reads one table at a time for a request.
pub const PARALLEL_REQUESTS: usize = 8;
