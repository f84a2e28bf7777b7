//! ListParts.

use cairn_metadata::query;
use cairn_objects::encryption::digests::DigestView;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::rows::upload::PartRow;
use http::HeaderMap;
use s3s::dto::{ListPartsInput, ListPartsOutput, Part};
use s3s::s3_error;

use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;
use crate::protocol::names;
use crate::s3::bucket::listing;
use crate::s3::multipart::{FoundUpload, checksum, find, initiator};
use crate::s3::object::storage_class;
use crate::s3::sse;
use crate::s3::sse::request::CUSTOMER_KEY_HEADERS;

/// The S3 limit on the parts in a page.
const PAGE_MAX: i32 = 1000;

/// An SSE-C key is optional, but if one is sent it must match that of the parts.
pub async fn list(
    context: &Context,
    decision: &Decision,
    input: ListPartsInput,
    headers: &HeaderMap,
) -> Result<ListPartsOutput, GatewayError> {
    let max_parts = input.max_parts.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    let limit = usize::try_from(max_parts)
        .map_err(|_| s3_error!(InvalidArgument, "Argument max-parts must be an integer between 0 and 2147483647"))?;
    let marker = input.part_number_marker.unwrap_or(0);
    if marker < 0 {
        return Err(s3_error!(
            InvalidArgument,
            "Argument part-number-marker must be an integer between 0 and 2147483647"
        )
        .into());
    }
    let (view, FoundUpload { upload_ref: named, row }) = (decision.view(), find(decision)?);
    let customer = sse::request::customer_key(headers, &CUSTOMER_KEY_HEADERS)?;
    if customer.is_some() {
        context
            .objects
            .keys()
            .check_access(row.encryption.as_ref(), customer.as_ref())
            .map_err(super::upload_key_error)?;
    }
    let digests = context.objects.keys().digest_view(row.encryption.as_ref(), customer.as_ref()).await?;
    // A marker beyond the largest part number yields an empty page.
    let after = u16::try_from(marker).unwrap_or(u16::MAX);
    let (parts, more) = match limit {
        0 => (Vec::new(), false),
        _ => query::upload_parts(view, named.upload, after, limit)?,
    };
    let next = parts.last().map_or(0, |(number, _)| i32::from(*number));
    let owner = grants::owner_to_s3(&decision.target().row.owner);
    let (checksum_algorithm, checksum_type) = checksum::to_s3(row.checksum);
    let initiated = ClockRow::read(view)?.corrected(row.initiated, named.upload.0.index);
    let (abort_date, abort_rule_id) = context.abort_rule(view, named.bucket, &named.key, initiated)?.unzip();
    Ok(ListPartsOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket),
        key: Some(names::xml_text(input.key)),
        // Return the form of the id that the client has.
        upload_id: Some(input.upload_id),
        part_number_marker: Some(marker),
        next_part_number_marker: Some(next),
        max_parts: Some(max_parts),
        is_truncated: Some(more),
        parts: Some(parts.into_iter().map(|part| to_s3(part, &digests)).collect()),
        initiator: Some(initiator(&row)),
        owner: Some(listing::owner_for(row.acl.as_ref(), &owner)),
        storage_class: Some(storage_class::display_name(view, row.profile, &row.headers)?.into()),
        checksum_algorithm,
        checksum_type,
        ..ListPartsOutput::default()
    })
}

fn to_s3((number, row): (u16, PartRow), digests: &DigestView) -> Part {
    let mut part = Part {
        part_number: Some(i32::from(number)),
        e_tag: Some(names::etag(&digests.etag(Etag { md5: row.md5, parts: None }))),
        last_modified: Some(names::whole_seconds(row.modified)),
        size: Some(i64::try_from(row.size).expect("a part has at most 5 GiB")),
        ..Part::default()
    };
    if let Some(checksum) = &digests.checksum(row.checksum) {
        names::set_listed_part_checksum(checksum, &mut part);
    }
    part
}
