//! GetObjectAttributes.

use cairn_metadata::query::{self, ObjectPart, ObjectParts};
use cairn_objects::ObjectVersion;
use cairn_objects::encryption::digests::DigestView;
use cairn_state_machine::rows::object::Checksum;
use http::HeaderMap;
use s3s::dto::{
    Checksum as S3Checksum, ChecksumType, ETag, GetObjectAttributesInput, GetObjectAttributesOutput,
    GetObjectAttributesParts, ObjectPart as S3Part,
};
use s3s::{S3Request, s3_error};

use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::protocol::names;
use crate::s3::object::storage_class;
use crate::s3::sse;
use crate::s3::sse::request::CUSTOMER_KEY_HEADERS;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestedAttributes {
    pub etag: bool,
    pub checksum: bool,
    pub parts: bool,
    pub class: bool,
    pub size: bool,
}

impl RequestedAttributes {
    /// Parses `x-amz-object-attributes`. s3s does not split its comma-separated values.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, GatewayError> {
        let mut requested = Self::default();
        let mut any = false;
        for value in headers.get_all("x-amz-object-attributes") {
            let value = value.to_str().unwrap_or("not text");
            for name in value.split(',').map(str::trim).filter(|name| !name.is_empty()) {
                any = true;
                *match name {
                    "ETag" => &mut requested.etag,
                    "Checksum" => &mut requested.checksum,
                    "ObjectParts" => &mut requested.parts,
                    "StorageClass" => &mut requested.class,
                    "ObjectSize" => &mut requested.size,
                    _ => return Err(s3_error!(InvalidArgument, "Invalid attribute name specified.").into()),
                } = true;
            }
        }
        if !any {
            let missing = "The x-amz-object-attributes header specifying the attributes to be retrieved is either \
                           missing or empty";
            return Err(s3_error!(InvalidRequest, "{missing}").into());
        }
        Ok(requested)
    }
}

pub async fn attributes(
    context: &Context,
    decision: &Decision,
    request: S3Request<GetObjectAttributesInput>,
) -> Result<GetObjectAttributesOutput, GatewayError> {
    let S3Request { input, headers, .. } = request;
    let requested = RequestedAttributes::from_headers(&headers)?;
    let mut found = decision.object()?;
    let customer = sse::request::customer_key(&headers, &CUSTOMER_KEY_HEADERS)?;
    let digests = found.reveal_digests(context.objects.keys(), customer.as_ref()).await?;
    let ObjectVersion { attributes, modified, version_id, .. } = &found;
    context.objects.keys().check_access(attributes.encryption.as_ref(), customer.as_ref())?;
    let mut output = GetObjectAttributesOutput {
        last_modified: Some(names::timestamp(modified.displayed())),
        version_id: version_id.clone(),
        ..GetObjectAttributesOutput::default()
    };
    if requested.etag {
        output.e_tag = Some(ETag::Strong(attributes.etag.to_string()));
    }
    if requested.checksum {
        output.checksum = attributes.checksum.as_ref().map(checksum_to_s3);
    }
    if requested.parts {
        output.object_parts = parts(&found, &digests, input.part_number_marker, input.max_parts)?;
    }
    if requested.class {
        output.storage_class =
            Some(storage_class::display_name(&found.view, attributes.profile, &attributes.headers)?.into());
    }
    if requested.size {
        output.object_size = Some(i64::try_from(attributes.size).expect("an object has at most 5 TiB"));
    }
    Ok(output)
}

/// The S3 limit on the parts in a page.
const PARTS_MAX: i32 = 1000;

/// A page of an object's parts, or `None` if it was not a multipart upload.
fn parts(
    found: &ObjectVersion,
    digests: &DigestView,
    marker: Option<i32>,
    max: Option<i32>,
) -> Result<Option<GetObjectAttributesParts>, GatewayError> {
    let (marker, max) = (marker.unwrap_or(0), max.unwrap_or(PARTS_MAX).min(PARTS_MAX));
    let (Ok(after), Ok(limit)) = (u16::try_from(marker), usize::try_from(max)) else {
        return Err(s3_error!(
            InvalidArgument,
            "The part number marker and the maximum number of parts must not be negative."
        )
        .into());
    };
    let Some(ObjectParts { count, parts, more }) = query::parts(&found.view, &found.content, after, limit)? else {
        return Ok(None);
    };
    let last = parts.last().map_or(marker, |part| i32::from(part.number));
    Ok(Some(GetObjectAttributesParts {
        is_truncated: Some(more),
        max_parts: Some(max),
        next_part_number_marker: Some(last),
        part_number_marker: Some(marker),
        parts: Some(parts.iter().map(|stored| part(stored, digests)).collect()),
        total_parts_count: Some(i32::from(count)),
    }))
}

fn part(part: &ObjectPart, digests: &DigestView) -> S3Part {
    let checksum = digests.checksum(part.checksum.clone()).as_ref().map(checksum_to_s3).unwrap_or_default();
    S3Part {
        checksum_crc32: checksum.checksum_crc32,
        checksum_crc32c: checksum.checksum_crc32c,
        checksum_crc64nvme: checksum.checksum_crc64nvme,
        checksum_sha1: checksum.checksum_sha1,
        checksum_sha256: checksum.checksum_sha256,
        checksum_md5: checksum.checksum_md5,
        checksum_sha512: checksum.checksum_sha512,
        checksum_xxhash64: checksum.checksum_xxhash64,
        checksum_xxhash3: checksum.checksum_xxhash3,
        checksum_xxhash128: checksum.checksum_xxhash128,
        part_number: Some(i32::from(part.number)),
        size: Some(i64::try_from(part.size).expect("a part has at most 5 GiB")),
    }
}

/// As on AWS, this operation alone reports a composite checksum without its `-N` suffix.
fn checksum_to_s3(checksum: &Checksum) -> S3Checksum {
    let mut output = S3Checksum::default();
    names::set_attributes_checksum(&Checksum { parts: None, ..checksum.clone() }, &mut output);
    output.checksum_type = Some(ChecksumType::from_static(names::checksum_type(checksum.parts.is_some())));
    output
}
