//! Computes the checksum of a multipart object from the checksums of its parts.
//!
//! S3 defines two types. A *composite* checksum is the checksum of the concatenated part digests, so it depends on the
//! part boundaries. A *full object* checksum equals the checksum of all bytes; only CRCs can be combined this way
//! without rereading the data.

use cairn_state_machine::rows::object::ChecksumKind;
use crc_fast::{CrcAlgorithm, checksum_combine};

use crate::checksum::{ChecksumHasher, name_and_length};

/// The checksum of the parts' checksums, in the order of the parts.
pub fn composite(kind: ChecksumKind, parts: &[&[u8]]) -> Vec<u8> {
    let (_, length) = name_and_length(kind);
    let mut hasher = ChecksumHasher::new(kind);
    for digest in parts {
        assert_eq!(digest.len(), length, "digest length must match the algorithm");
        hasher.update(digest);
    }
    hasher.finish()
}

/// The checksum of all bytes, from each part's digest and its length in bytes; `None` for kinds that cannot be combined.
pub fn full_object(kind: ChecksumKind, parts: &[(&[u8], u64)]) -> Option<Vec<u8>> {
    let algorithm = crc(kind)?;
    let (_, length) = name_and_length(kind);
    // Starting from the checksum of the empty input avoids special cases for no parts and empty parts.
    let empty = crc_fast::checksum(algorithm, b"");
    let combined = parts.iter().fold(empty, |before, (digest, bytes)| {
        assert_eq!(digest.len(), length, "digest length must match the algorithm");
        let value = digest.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        checksum_combine(algorithm, before, value, *bytes)
    });
    Some(combined.to_be_bytes()[8 - length..].to_vec())
}

/// Whether parts of this kind can be combined to a checksum of the full object.
pub fn can_combine(kind: ChecksumKind) -> bool {
    crc(kind).is_some()
}

/// The CRC algorithm of `kind`, or `None` if it is not a CRC.
pub(super) fn crc(kind: ChecksumKind) -> Option<CrcAlgorithm> {
    match kind {
        ChecksumKind::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
        ChecksumKind::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
        ChecksumKind::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CRCS: [ChecksumKind; 3] = [ChecksumKind::Crc32, ChecksumKind::Crc32c, ChecksumKind::Crc64Nvme];

    fn one_pass(kind: ChecksumKind, bytes: &[u8]) -> Vec<u8> {
        let mut hasher = ChecksumHasher::new(kind);
        hasher.update(bytes);
        hasher.finish()
    }

    proptest! {
        #[test]
        fn combined_crc_equals_single_pass(
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..8),
        ) {
            let whole = parts.concat();
            for kind in CRCS {
                let digests: Vec<_> = parts.iter().map(|part| (one_pass(kind, part), part.len() as u64)).collect();
                let digests: Vec<_> = digests.iter().map(|(digest, length)| (&digest[..], *length)).collect();
                prop_assert_eq!(full_object(kind, &digests), Some(one_pass(kind, &whole)), "{:?}", kind);
            }
        }
    }

    /// Combines 10,000 zero-filled parts of 512 MiB directly and in groups of 100, which avoids hashing 5 TiB.
    #[test]
    fn lengths_above_4_gib_combine() {
        for kind in CRCS {
            // Doubled thirteen times, 64 KiB become 512 MiB.
            let (digest, part) = (0..13).fold((one_pass(kind, &[0; 1 << 16]), 1u64 << 16), |(digest, bytes), _| {
                (full_object(kind, &[(&digest[..], bytes); 2]).unwrap(), bytes * 2)
            });
            assert_eq!(part, 512 << 20);
            let all = full_object(kind, &vec![(&digest[..], part); 10_000]).unwrap();
            let hundred = full_object(kind, &vec![(&digest[..], part); 100]).unwrap();
            let hundreds = full_object(kind, &vec![(&hundred[..], 100 * part); 100]).unwrap();
            assert_eq!(all, hundreds, "{kind:?}");
            assert_ne!(all, hundred, "{kind:?}");
        }
    }

    #[test]
    fn composite_is_checksum_of_part_digests() {
        for kind in CRCS.into_iter().chain([ChecksumKind::Sha1, ChecksumKind::Sha256]) {
            let digests = [one_pass(kind, b"1234"), one_pass(kind, b"56789")];
            let expected = one_pass(kind, &digests.concat());
            assert_eq!(composite(kind, &[&digests[0], &digests[1]]), expected, "{kind:?}");
            assert_ne!(composite(kind, &[&digests[1], &digests[0]]), expected, "part order matters: {kind:?}");
        }
    }

    #[test]
    fn non_crc_checksums_do_not_combine() {
        for kind in [ChecksumKind::Sha1, ChecksumKind::Sha256] {
            assert_eq!(full_object(kind, &[(&one_pass(kind, b"x"), 1)]), None);
            assert!(!can_combine(kind));
        }
        assert!(CRCS.into_iter().all(can_combine));
    }
}
