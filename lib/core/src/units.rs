//! Sizes and limits shared between crates.

pub const KIB: u64 = 1024;
pub const MIB: u64 = 1024 * KIB;
pub const GIB: u64 = 1024 * MIB;
pub const TIB: u64 = 1024 * GIB;

/// An extent is buffered completely before it is encoded, so this bounds the memory of one stream.
pub const EXTENT_BYTES_MAX: u64 = 16 * MIB;

pub const STRIPE_EXTENTS_MAX: usize = 1024;

/// The maximum number of extent ranges in a version row. Larger objects use a manifest.
pub const VERSION_RANGES_MAX: usize = 8;

pub const MANIFEST_PAGE_RANGES_MAX: usize = 128;

pub const MANIFEST_PAGE_PARTS_MAX: usize = 64;

/// The maximum part count and part number of a multipart upload.
pub const PARTS_MAX: u16 = 10_000;

/// The longest object key that S3 allows, in bytes of UTF-8.
pub const OBJECT_KEY_BYTES_MAX: usize = 1024;

/// The S3 limit on the size of an object.
pub const OBJECT_BYTES_MAX: u64 = 5 * TIB;

/// The S3 limit on the size of a PUT or a part.
pub const PUT_BYTES_MAX: u64 = 5 * GIB;
