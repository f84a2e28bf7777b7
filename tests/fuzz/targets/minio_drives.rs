//! Targets for the files on MinIO's drives. Their parsers are private, so the crate provides the entry points.

use base64::Engine as _;
pub use cairn_minio_drives::fuzz::{dare, s2, settings, xl_meta};

use super::{BASE64, read};

/// Each line of the file has a kind and an input in Base64.
pub fn samples(kind: &str) -> Vec<Vec<u8>> {
    let text = read("tests/fuzz/samples/minio-drives.txt");
    let own = text.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' '));
    own.map(|input| BASE64.decode(input).unwrap()).collect()
}
