//! ListObjects and ListObjectsV2.

pub(crate) mod merge;
pub mod xml_writer;

use cairn_core::BucketId;
use cairn_metadata::View;
use cairn_metadata::query::{self, ListEntry, ListPage, ListRequest, ListStart};
use cairn_objects::checksum;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::acl::Acl;
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::object::ObjectRow;
use s3s::dto::{ChecksumAlgorithm, ChecksumType, EncodingType, ListObjectsInput, ListObjectsV2Input, Owner};
use s3s::{S3Result, s3_error};

use self::merge::Merge;
use self::xml_writer::{ListedObject, ListingWriter};
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::url_encoding;
use crate::protocol::error::GatewayError;
use crate::protocol::response::PrebuiltBody;
use crate::protocol::{grants, names};
use crate::s3::bucket::continuation_token;
use crate::s3::object::storage_class;

/// The S3 limit on the entries in a page.
const PAGE_MAX: usize = 1000;

/// The parameters that ListObjects and ListObjectsV2 share.
struct ListParams<'a> {
    prefix: &'a str,
    delimiter: Option<&'a str>,
    start: Option<ListStart>,
    max_keys: usize,
    url_encoded: bool,
    owner: bool,
}

struct Page {
    /// Whether keys are URL-encoded: on request, or because one of them is not valid in XML.
    url_encoded: bool,
    entries: Vec<ListEntry>,
    next: Option<ListStart>,
    view: View,
    /// The bucket owner, if the response includes owners.
    owner: Option<Owner>,
}

/// The owner of an object: the one in its ACL, or else the bucket owner.
pub fn owner_for(acl: Option<&Acl>, bucket_owner: &Owner) -> Owner {
    let writer = acl.and_then(|acl| acl.owner.as_deref());
    writer.map_or_else(|| bucket_owner.clone(), grants::owner_to_s3)
}

impl ListParams<'_> {
    async fn page(self, context: &Context, decision: &Decision) -> Result<Page, GatewayError> {
        let (view, bucket) = (decision.view().clone(), decision.bucket());
        let request = &self.request(bucket);
        let mut page = query::list(&view, request)?;
        if let Some(migration) = &decision.target().migration(&view)?
            && self.max_keys > 0
            && !merge::is_settled(migration, self.prefix, page.next.as_ref().map(ListStart::text))
        {
            let merge = |source| Merge { source, view: &view, migration, request, scanned: 0 }.extend(page);
            page = Box::pin(context.sources.with(merge)).await?;
            merge::require_unpruned(&context.client.read_stale(), bucket, migration)?;
        }
        let ListPage { mut entries, next } = page;
        let mut rows: Vec<&mut ObjectRow> = Vec::with_capacity(entries.len());
        for entry in &mut entries {
            if let ListEntry::Object { row, .. } = entry {
                rows.push(row);
            }
        }
        context.objects.keys().reveal_etags(rows).await?;
        let url_encoded = self.url_encoded || !entries.iter().all(|entry| names::fits_xml(entry.name()));
        Ok(Page {
            url_encoded,
            entries,
            next,
            view,
            owner: self.owner.then(|| grants::owner_to_s3(&decision.target().row.owner)),
        })
    }

    fn request(&self, bucket: BucketId) -> ListRequest<'_> {
        ListRequest {
            bucket,
            prefix: self.prefix,
            delimiter: self.delimiter,
            start_after: self.start.clone(),
            limit: self.max_keys,
        }
    }
}

impl Page {
    /// Writes the objects, then the common prefixes.
    fn write(&self, document: &mut ListingWriter) -> Result<(), RowError> {
        for entry in &self.entries {
            let ListEntry::Object { key, row } = entry else { continue };
            let Some((attributes, _)) = row.object() else { continue };
            let class = &storage_class::display_name(&self.view, attributes.profile, &attributes.headers)?;
            let owner = self.owner.as_ref().map(|bucket_owner| owner_for(attributes.acl.as_ref(), bucket_owner));
            document.object(&ListedObject {
                key: key.as_str(),
                modified: row.modified.displayed(),
                attributes,
                class,
                owner: owner.as_ref(),
            });
        }
        for entry in &self.entries {
            if let ListEntry::CommonPrefix(prefix) = entry {
                document.common_prefix(prefix);
            }
        }
        Ok(())
    }
}

pub fn checksum(attributes: &Attributes) -> (Option<Vec<ChecksumAlgorithm>>, Option<ChecksumType>) {
    let Some(checksum) = &attributes.checksum else { return (None, None) };
    let name = checksum::name_and_length(checksum.kind).0.to_ascii_uppercase();
    let kind = names::checksum_type(checksum.parts.is_some());
    (Some(vec![ChecksumAlgorithm::from(name)]), Some(ChecksumType::from_static(kind)))
}

pub fn encoded(text: &str, url_encoded: bool) -> String {
    if url_encoded { url_encoding::encode(text) } else { text.to_owned() }
}

pub(crate) fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

pub fn page_size(max_keys: Option<i32>) -> S3Result<usize> {
    let Some(max_keys) = max_keys else { return Ok(PAGE_MAX) };
    let params = usize::try_from(max_keys)
        .map_err(|_| s3_error!(InvalidArgument, "Argument max-keys must be an integer between 0 and 2147483647"))?;
    Ok(params.min(PAGE_MAX))
}

pub fn is_url(encoding: Option<&EncodingType>) -> S3Result<bool> {
    match encoding.map(EncodingType::as_str) {
        None => Ok(false),
        Some("url") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "Invalid Encoding Method specified in Request")),
    }
}

pub(crate) fn non_empty_parameter(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// The common prefix under which this listing groups the key `text`, if any. If a marker lies under a common prefix, the listing
/// resumes after that whole prefix, because the prefix sorts before the marker and was already returned.
pub fn common_prefix_of<'t>(text: &'t str, prefix: &str, delimiter: Option<&str>) -> Option<&'t str> {
    let delimiter = delimiter?;
    let at = text.strip_prefix(prefix)?.find(delimiter)?;
    Some(&text[..prefix.len() + at + delimiter.len()])
}

/// Whether the response is URL-encoded: on request, or because an echoed parameter is not valid in XML.
pub(crate) fn is_encoded(encoding: Option<&EncodingType>, sent: &[Option<&str>]) -> S3Result<bool> {
    Ok(is_url(encoding)? || !sent.iter().flatten().all(|text| names::fits_xml(text)))
}

pub fn encoding(url_encoded: bool) -> Option<EncodingType> {
    url_encoded.then(|| EncodingType::from_static(EncodingType::URL))
}

fn start_after(text: &str, prefix: &str, delimiter: Option<&str>) -> ListStart {
    match common_prefix_of(text, prefix, delimiter) {
        Some(common) => ListStart::CommonPrefix(common.into()),
        None => ListStart::Key(text.into()),
    }
}

pub async fn list(
    context: &Context,
    decision: &Decision,
    input: ListObjectsInput,
) -> Result<PrebuiltBody, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.marker.as_deref()];
    let (url_encoded, max_keys) = (is_encoded(input.encoding_type.as_ref(), &sent)?, page_size(input.max_keys)?);
    let start = non_empty_parameter(input.marker.as_deref()).map(|marker| start_after(marker, prefix, delimiter));
    let params = ListParams { prefix, delimiter, start, max_keys, url_encoded, owner: true };
    let page = params.page(context, decision).await?;
    let mut document = ListingWriter::begin(page.entries.len(), page.url_encoded);
    document.text("Name", Some(&input.bucket));
    document.key("Prefix", Some(prefix));
    document.key("Marker", Some(input.marker.as_deref().unwrap_or_default()));
    document.value("MaxKeys", max_keys);
    document.value("IsTruncated", page.next.is_some());
    page.write(&mut document)?;
    document.key("Delimiter", delimiter);
    // Without a delimiter, S3 omits `NextMarker` and clients continue from the last key. An empty page has no last key, so it
    // gets the marker anyway.
    let next = page.next.as_ref().filter(|_| delimiter.is_some() || page.entries.is_empty());
    document.key("NextMarker", next.map(ListStart::text));
    document.encoding();
    Ok(document.end())
}

pub async fn list_v2(
    context: &Context,
    decision: &Decision,
    input: ListObjectsV2Input,
) -> Result<PrebuiltBody, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.start_after.as_deref()];
    let (url_encoded, max_keys) = (is_encoded(input.encoding_type.as_ref(), &sent)?, page_size(input.max_keys)?);
    let at = decision.view().as_of().map(|as_of| as_of.index);
    let start = match (
        non_empty_parameter(input.continuation_token.as_deref()),
        non_empty_parameter(input.start_after.as_deref()),
    ) {
        (Some(continued), _) => Some(continuation_token::decode(continued, at)?),
        (None, Some(after)) => Some(start_after(after, prefix, delimiter)),
        (None, None) => None,
    };
    let owner = input.fetch_owner.unwrap_or(false);
    let params = ListParams { prefix, delimiter, start, max_keys, url_encoded, owner };
    let page = params.page(context, decision).await?;
    let mut document = ListingWriter::begin(page.entries.len(), page.url_encoded);
    document.text("Name", Some(&input.bucket));
    document.key("Prefix", Some(prefix));
    document.value("MaxKeys", max_keys);
    document.value("KeyCount", page.entries.len());
    document.text("ContinuationToken", input.continuation_token.as_deref());
    document.value("IsTruncated", page.next.is_some());
    let next = page.next.as_ref().map(|next| continuation_token::encode(next, at));
    document.text("NextContinuationToken", next.as_deref());
    page.write(&mut document)?;
    document.key("Delimiter", delimiter);
    document.encoding();
    document.key("StartAfter", non_empty_parameter(input.start_after.as_deref()));
    Ok(document.end())
}
