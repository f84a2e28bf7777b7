//! Conversions between S3 and internal types: names, ETags, version ids, checksums and times.

use cairn_core::names::InvalidName;
use cairn_core::{BucketName, ObjectKey, WallTime};
use cairn_state_machine::rows::lock::RetentionMode;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use s3s::dto::{
    ChecksumType, CompleteMultipartUploadOutput, CopyObjectResult, CopyPartResult, ETag, Part, Timestamp,
    UploadPartOutput,
};
use s3s::{S3Error, s3_error};

use crate::protocol::checksum_headers;

pub fn bucket(name: &str) -> Result<BucketName, S3Error> {
    BucketName::new(name).map_err(|_| s3_error!(InvalidBucketName))
}

/// Fails if `name` is reserved. Only new buckets are checked: an existing bucket with such a name keeps working.
pub fn check_not_reserved(name: &BucketName) -> Result<(), &'static str> {
    match name.as_str() {
        "minio" => Err("the bucket name minio is reserved for MinIO's admin API; choose another name"),
        _ => Ok(()),
    }
}

pub fn key(key: String) -> Result<ObjectKey, S3Error> {
    ObjectKey::new(key).map_err(|error| match error {
        InvalidName::KeyTooLong => s3_error!(KeyTooLongError),
        InvalidName::KeyEmpty | InvalidName::Bucket => s3_error!(InvalidArgument, "An object key must not be empty."),
    })
}

pub fn invalid_version_id() -> S3Error {
    s3_error!(InvalidArgument, "Invalid version id specified")
}

pub fn etag(etag: &Etag) -> ETag {
    ETag::Strong(etag.to_string())
}

pub fn timestamp(time: WallTime) -> Timestamp {
    Timestamp::from(time.to_system())
}

/// The time at which something was created or modified. As on AWS, it has whole seconds, so that it equals `Last-Modified`.
pub fn whole_seconds(time: WallTime) -> Timestamp {
    timestamp(WallTime(time.0 / 1000 * 1000))
}

/// Whether a text can be written in XML 1.0, however it is escaped.
pub fn fits_xml(text: &str) -> bool {
    text.chars()
        .all(|char| !matches!(char, '\0'..='\u{8}' | '\u{B}' | '\u{C}' | '\u{E}'..='\u{1F}' | '\u{FFFE}' | '\u{FFFF}'))
}

/// Replaces characters that XML cannot represent with U+FFFD. Use it only to echo a name that the client sent. Names
/// that the client does not know yet must be URL-encoded instead.
pub fn xml_text(text: String) -> String {
    if fits_xml(&text) {
        return text;
    }
    text.chars().map(|char| if fits_xml(char.encode_utf8(&mut [0; 4])) { char } else { '\u{FFFD}' }).collect()
}

/// Formats a checksum, with the `-N` suffix of a composite one.
pub fn checksum(checksum: &Checksum) -> String {
    match checksum.parts {
        None => checksum_headers::encode(&checksum.digest),
        Some(parts) => format!("{}-{parts}", checksum_headers::encode(&checksum.digest)),
    }
}

pub fn checksum_type(composite: bool) -> &'static str {
    if composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT }
}

macro_rules! put_value {
    ($checksum:ident, $output:ident) => {
        let value = Some(self::checksum($checksum));
        match $checksum.kind {
            ChecksumKind::Crc32 => $output.checksum_crc32 = value,
            ChecksumKind::Crc32c => $output.checksum_crc32c = value,
            ChecksumKind::Crc64Nvme => $output.checksum_crc64nvme = value,
            ChecksumKind::Sha1 => $output.checksum_sha1 = value,
            ChecksumKind::Sha256 => $output.checksum_sha256 = value,
            ChecksumKind::Md5 => $output.checksum_md5 = value,
            ChecksumKind::Sha512 => $output.checksum_sha512 = value,
            ChecksumKind::XxHash64 => $output.checksum_xxhash64 = value,
            ChecksumKind::XxHash3 => $output.checksum_xxhash3 = value,
            ChecksumKind::XxHash128 => $output.checksum_xxhash128 = value,
        }
    };
}

macro_rules! put_checksum {
    ($($(#[$doc:meta])* $function:ident($output:ty);)*) => {
        $(
            $(#[$doc])*
            pub fn $function(checksum: &Checksum, output: &mut $output) {
                put_value!(checksum, output);
                let kind = checksum_type(checksum.parts.is_some());
                output.checksum_type = Some(ChecksumType::from_static(kind));
            }
        )*
    };
}

/// Like `put_checksum!`, for parts, which have no checksum type.
macro_rules! put_checksum_of_part {
    ($($(#[$doc:meta])* $function:ident($output:ty);)*) => {
        $(
            $(#[$doc])*
            pub fn $function(checksum: &Checksum, output: &mut $output) {
                put_value!(checksum, output);
            }
        )*
    };
}

put_checksum! {
    set_copy_checksum(CopyObjectResult);
    set_attributes_checksum(s3s::dto::Checksum);
    set_complete_checksum(CompleteMultipartUploadOutput);
}

put_checksum_of_part! {
    set_part_checksum(UploadPartOutput);
    set_part_copy_checksum(CopyPartResult);
    set_listed_part_checksum(Part);
}

/// The region where AWS leaves the location of a bucket empty.
pub const DEFAULT_REGION: &str = "us-east-1";

pub fn retention_mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}
