//! The checksum rules of multipart uploads, and the combination of part checksums into an object checksum.
//!
//! If an upload was created with an algorithm, every part uses it: a missing checksum is computed, and a different
//! algorithm is rejected. Otherwise each part may use any algorithm, and the object has a checksum if those of its
//! parts can be combined. Parts without a checksum get the default algorithm, which can always be combined.

use cairn_objects::checksum::{self, combine};
use cairn_state_machine::rows::object::{Checksum, ChecksumKind};
use cairn_state_machine::rows::upload::UploadChecksum;
use s3s::dto::{ChecksumAlgorithm, ChecksumType, CompleteMultipartUploadInput, CompletedPart};
use s3s::{S3Result, s3_error};

use crate::protocol::{checksum_headers, names};

/// Parses `x-amz-checksum-algorithm` and `x-amz-checksum-type` of CreateMultipartUpload.
pub fn requested(algorithm: Option<&str>, kind: Option<&str>) -> S3Result<Option<UploadChecksum>> {
    let Some(algorithm) = algorithm.filter(|algorithm| !algorithm.is_empty()) else {
        return match kind {
            None => Ok(None),
            Some(_) => Err(s3_error!(
                InvalidRequest,
                "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header."
            )),
        };
    };
    let (checksum, _) = checksum::parse_kind(algorithm).ok_or_else(checksum_headers::unsupported_algorithm)?;
    let combines = combine::can_combine(checksum);
    let full_object = match kind.map(str::to_ascii_uppercase).as_deref() {
        None => checksum == ChecksumKind::Crc64Nvme,
        Some(ChecksumType::FULL_OBJECT) => true,
        Some(ChecksumType::COMPOSITE) => false,
        Some(_) => return Err(s3_error!(InvalidRequest, "Value for x-amz-checksum-type header is invalid.")),
    };
    let possible = if full_object { combines } else { checksum != ChecksumKind::Crc64Nvme };
    if !possible {
        return Err(s3_error!(
            InvalidRequest,
            "The {} checksum type cannot be used with the {} checksum algorithm.",
            names::checksum_type(!full_object),
            name(checksum).to_ascii_lowercase()
        ));
    }
    Ok(Some(UploadChecksum { kind: checksum, full_object }))
}

/// The checksum algorithm for a part. `named` is the one in the part's request, which must match the upload's if both are set.
pub fn for_part(
    upload_checksum: Option<UploadChecksum>,
    named: Option<ChecksumKind>,
) -> S3Result<Option<ChecksumKind>> {
    match (upload_checksum, named) {
        (Some(upload_checksum), Some(named)) if upload_checksum.kind != named => Err(s3_error!(
            InvalidRequest,
            "Checksum Type mismatch occurred, expected checksum Type: {}, actual checksum Type: {}",
            name(upload_checksum.kind).to_ascii_lowercase(),
            name(named).to_ascii_lowercase()
        )),
        (upload_checksum, named) => Ok(upload_checksum.map(|upload_checksum| upload_checksum.kind).or(named)),
    }
}

pub fn for_object(upload_checksum: Option<UploadChecksum>, parts: &[(Option<Checksum>, u64)]) -> Option<Checksum> {
    let kind = match upload_checksum {
        Some(upload_checksum) => upload_checksum.kind,
        None => parts.first()?.0.as_ref()?.kind,
    };
    let digest = |part: &(Option<Checksum>, u64)| {
        part.0.as_ref().filter(|checksum| checksum.kind == kind).map(|checksum| checksum.digest.clone())
    };
    let digests: Vec<_> = parts.iter().map(digest).collect::<Option<_>>()?;
    if upload_checksum.is_none_or(|upload_checksum| upload_checksum.full_object) {
        let parts: Vec<_> = digests.iter().zip(parts).map(|(digest, (_, bytes))| (&digest[..], *bytes)).collect();
        return combine::full_object(kind, &parts).map(|digest| Checksum { kind, digest, parts: None });
    }
    let digests: Vec<_> = digests.iter().map(Vec::as_slice).collect();
    let count = u16::try_from(digests.len()).expect("an upload has at most 10,000 parts");
    Some(Checksum { kind, digest: combine::composite(kind, &digests), parts: Some(count) })
}

/// Whether a checksum equals the value that the client sent. The `-N` suffix of a composite checksum is optional.
pub fn matches(checksum: Option<&Checksum>, kind: ChecksumKind, claimed: &str) -> bool {
    let Some(checksum) = checksum.filter(|checksum| checksum.kind == kind) else { return false };
    let (digest, number) = match (claimed.rsplit_once('-'), checksum.parts) {
        (Some((digest, number)), Some(_)) => (digest, Some(number)),
        _ => (claimed, None),
    };
    let counted = number.is_none_or(|number| number.parse() == Ok(checksum.parts.unwrap_or_default()));
    counted && digest == checksum_headers::encode(&checksum.digest)
}

fn name(kind: ChecksumKind) -> String {
    checksum::name_and_length(kind).0.to_ascii_uppercase()
}

pub fn to_s3(upload_checksum: Option<UploadChecksum>) -> (Option<ChecksumAlgorithm>, Option<ChecksumType>) {
    let algorithm = upload_checksum.map(|upload_checksum| ChecksumAlgorithm::from(name(upload_checksum.kind)));
    (
        algorithm,
        upload_checksum
            .map(|upload_checksum| ChecksumType::from_static(names::checksum_type(!upload_checksum.full_object))),
    )
}

macro_rules! claimed_checksums {
    ($($(#[$doc:meta])* $function:ident($sent:ty) or $code:ident;)*) => { $(
        $(#[$doc])*
        pub fn $function(sent: &$sent) -> S3Result<Option<(ChecksumKind, &str)>> {
            let mut claimed = [
                (ChecksumKind::Crc32, &sent.checksum_crc32),
                (ChecksumKind::Crc32c, &sent.checksum_crc32c),
                (ChecksumKind::Crc64Nvme, &sent.checksum_crc64nvme),
                (ChecksumKind::Sha1, &sent.checksum_sha1),
                (ChecksumKind::Sha256, &sent.checksum_sha256),
                (ChecksumKind::Md5, &sent.checksum_md5),
                (ChecksumKind::Sha512, &sent.checksum_sha512),
                (ChecksumKind::XxHash64, &sent.checksum_xxhash64),
                (ChecksumKind::XxHash3, &sent.checksum_xxhash3),
                (ChecksumKind::XxHash128, &sent.checksum_xxhash128),
            ]
            .into_iter()
            .filter_map(|(kind, text)| text.as_deref().map(|text| (kind, text)));
            let first = claimed.next();
            if claimed.next().is_some() {
                return Err(s3_error!($code, "Multiple checksum Types are not allowed."));
            }
            Ok(first)
        }
    )* };
}

claimed_checksums! {
    claimed_for_object(CompleteMultipartUploadInput) or InvalidRequest;
    claimed_for_part(CompletedPart) or InvalidArgument;
}
