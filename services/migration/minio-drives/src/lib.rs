//! Reads MinIO's drives and plain directory trees. Every call blocks, and only [`Drives::remove`] writes.
//!
//! ```text
//! drives, walk, settings, identities, remove, activity    the operations
//! erasure_key (xl_meta, quorum), file_key -> version      from files to the versions of a key
//! shards -> dare -> s2 -> reader                          from files to the content of a version
//! layout, drive, directory                                the drives, and confined access to their files
//! ```

mod activity;
mod blocks;
mod dare;
mod directory;
mod drive;
mod drives;
pub mod encrypted_stream;
mod erasure_key;
mod error;
mod file_key;
#[doc(hidden)]
pub mod fuzz;
mod identities;
mod layout;
mod msgpack;
mod quorum;
mod reader;
mod remove;
mod s2;
mod secrets;
mod settings;
mod shards;
mod version;
mod walk;
mod xl_meta;

pub use drives::Drives;
pub use error::Error;
pub use layout::{Kind, Layout};
pub use reader::Reader;
pub use secrets::{Encryption, InvalidKmsKey, KmsKey, Secrets};
pub use version::{Fingerprint, Key, Version};
pub use walk::Walk;

/// MinIO's own files on each drive.
pub const SYSTEM_DIRECTORY: &str = ".minio.sys";

/// Cairn's files on a drive that it has taken over. They are never read as a source.
pub const CAIRN_DIRECTORY: &str = ".cairn";
