//! The object data path, independent of any protocol. Start with [`ObjectStore`].
//!
//! ```text
//! put:  UploadBody (counted, hashed) -+-> up to 1 MiB: batcher, many objects per stripe -+-> stripes -> commit
//!                                     +-> larger: one stripe per extent ----------------+
//! get:  lookup::find -> ObjectVersion -> read (every block verified, then decrypted) -> ObjectBody
//! copy: commit the extents of the source again, or rewrite them if the profile or the encryption differs
//! ```
//!
//! [`budget`], [`transfer`] and [`throttle`] limit the memory and time that each client may use (`docs/design/gateway.md#admission`).

mod batcher;
pub mod budget;
pub mod checksum;
pub mod compression;
mod destination;
pub mod encryption;
mod error;
pub mod event;
mod in_flight;
mod large;
pub mod lookup;
mod manifest;
mod outcome;
mod read;
pub mod remote;
pub mod rewrite;
mod run_to_completion;
mod store;
pub mod throttle;
pub mod transfer;
mod upload;
mod write;

pub use batcher::BATCHED_BYTES_MAX;
pub use destination::{Destination, NewEntry, Reauthorize, WritePlan};
pub use encryption::keys::{MasterKeys, MasterKeysError};
pub use error::{BoxError, ObjectError, UploadError};
pub use lookup::ObjectVersion;
pub use manifest::{PendingManifest, UploadRef};
pub use outcome::last_or_first_rejection;
pub use read::{
    ObjectBody, ObjectReader, ObjectStream, PackReadError, PackReader, ReadAborted, ReadSource, decode_stored, locate,
};
pub use store::{ObjectStore, StoreConfig};
pub use upload::{ByteStream, FinishedUpload, TrailerSource, UploadBody};
pub use write::Stored;
