//! Pages of a bucket's keys: ListObjects and ListObjectsV2, which ask the same in two ways.

mod xml_writer;

use cairn_core::BucketId;
use cairn_metadata::View;
use cairn_metadata::query::{self, ListEntry, ListPage, ListRequest, ListStart};
use cairn_objects::checksum;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::acl::Acl;
use cairn_state_machine::rows::object::Attributes;
use s3s::dto::{ChecksumAlgorithm, ChecksumType, EncodingType, ListObjectsInput, ListObjectsV2Input, Owner};
use s3s::{S3Result, s3_error};

use self::xml_writer::{ListedObject, ListingWriter};
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::url_encoding;
use crate::protocol::error::GatewayError;
use crate::protocol::response::PrebuiltBody;
use crate::protocol::{grants, names};
use crate::s3::bucket::continuation_token;
use crate::s3::object::storage_class;

/// The most entries in a page: what S3 gives, whatever is asked for.
const PAGE_MAX: usize = 1000;

/// What both requests ask for.
struct Asked<'a> {
    prefix: &'a str,
    delimiter: Option<&'a str>,
    start: Option<ListStart>,
    max_keys: usize,
    url: bool,
    owner: bool,
}

/// What both answers show.
struct Page {
    /// Whether texts are encoded: where that was asked for, and where XML could not carry one of them.
    url: bool,
    entries: Vec<ListEntry>,
    next: Option<ListStart>,
    view: View,
    /// The owner of the bucket, where owners are shown.
    owner: Option<Owner>,
}

/// Who owns what has this list: whoever put it, or the owner of the bucket.
pub fn owner_for(acl: Option<&Acl>, of_bucket: &Owner) -> Owner {
    let writer = acl.and_then(|acl| acl.owner.as_deref());
    // The owner of the cluster writes for the owner of the bucket, and is no writer of its own.
    writer.map_or_else(|| of_bucket.clone(), |writer| grants::owner_to_s3(writer, ""))
}

impl Asked<'_> {
    fn page(self, context: &Context, decision: &Decision) -> Result<Page, GatewayError> {
        let (view, bucket) = (decision.view().clone(), decision.bucket());
        let ListPage { mut entries, next } = query::list(&view, &self.request(bucket))?;
        for entry in &mut entries {
            if let ListEntry::Object { row, .. } = entry {
                context.objects.keys().reveal_etag(row);
            }
        }
        let url = self.url || !entries.iter().all(|entry| names::fits_xml(name_of(entry)));
        Ok(Page { url, entries, next, view, owner: self.owner.then(|| context.owner_of(&decision.target().row)) })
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
    /// Writes the objects, and behind them the common prefixes.
    fn show(&self, document: &mut ListingWriter) -> Result<(), RowError> {
        for entry in &self.entries {
            let ListEntry::Object { key, row } = entry else { continue };
            let Some((attributes, _)) = row.object() else { continue };
            let class = &storage_class::display_name(&self.view, attributes.profile, &attributes.headers)?;
            let owner = self.owner.as_ref().map(|of_bucket| owner_for(attributes.acl.as_ref(), of_bucket));
            document.object(&ListedObject {
                key: key.as_str(),
                modified: row.modified,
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

fn name_of(entry: &ListEntry) -> &str {
    match entry {
        ListEntry::Object { key, .. } => key.as_str(),
        ListEntry::CommonPrefix(prefix) => prefix.as_ref(),
    }
}

/// Which checksum is kept, as listings show it.
pub(crate) fn checksum(attributes: &Attributes) -> (Option<Vec<ChecksumAlgorithm>>, Option<ChecksumType>) {
    let Some(checksum) = &attributes.checksum else { return (None, None) };
    let name = checksum::name_and_length(checksum.kind).0.to_ascii_uppercase();
    let kind = names::checksum_type(checksum.parts.is_some());
    (Some(vec![ChecksumAlgorithm::from(name)]), Some(ChecksumType::from_static(kind)))
}

pub(crate) fn encoded(text: &str, url: bool) -> String {
    if url { url_encoding::encode(text) } else { text.to_owned() }
}

pub(crate) fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

pub(crate) fn page_size(max_keys: Option<i32>) -> S3Result<usize> {
    let Some(max_keys) = max_keys else { return Ok(PAGE_MAX) };
    let asked = usize::try_from(max_keys)
        .map_err(|_| s3_error!(InvalidArgument, "Argument max-keys must be an integer between 0 and 2147483647"))?;
    Ok(asked.min(PAGE_MAX))
}

fn is_url(encoding: Option<&EncodingType>) -> S3Result<bool> {
    match encoding.map(EncodingType::as_str) {
        None => Ok(false),
        Some("url") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "Invalid Encoding Method specified in Request")),
    }
}

pub(crate) fn non_empty_parameter(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// The common prefix of this very listing under which a text is shown, if it is shown under one. As a marker such a text
/// means all that is below it: that prefix comes before the text, so it has been shown. And so the last entry of a page,
/// whichever it was, leads to the next one.
pub(crate) fn common_prefix_of<'t>(text: &'t str, prefix: &str, delimiter: Option<&str>) -> Option<&'t str> {
    let delimiter = delimiter?;
    let at = text.strip_prefix(prefix)?.find(delimiter)?;
    Some(&text[..prefix.len() + at + delimiter.len()])
}

/// Whether texts are encoded: where a client asks for it, and where XML cannot carry what it sent and is shown again.
pub(crate) fn is_encoded(encoding: Option<&EncodingType>, sent: &[Option<&str>]) -> S3Result<bool> {
    Ok(is_url(encoding)? || !sent.iter().flatten().all(|text| names::fits_xml(text)))
}

/// What an answer says of it.
pub(crate) fn encoding(url: bool) -> Option<EncodingType> {
    url.then(|| EncodingType::from_static(EncodingType::URL))
}

/// Where a listing begins that goes on behind a text.
fn behind(text: &str, prefix: &str, delimiter: Option<&str>) -> ListStart {
    match common_prefix_of(text, prefix, delimiter) {
        Some(common) => ListStart::CommonPrefix(common.into()),
        None => ListStart::Key(text.into()),
    }
}

/// What a page ends with: the text that the next one begins behind.
fn last_shown(start: &ListStart) -> &str {
    match start {
        ListStart::Key(text) | ListStart::CommonPrefix(text) => text.as_ref(),
    }
}

/// Answers ListObjects.
pub fn list(context: &Context, decision: &Decision, input: ListObjectsInput) -> Result<PrebuiltBody, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.marker.as_deref()];
    let (url, max_keys) = (is_encoded(input.encoding_type.as_ref(), &sent)?, page_size(input.max_keys)?);
    let start = non_empty_parameter(input.marker.as_deref()).map(|marker| behind(marker, prefix, delimiter));
    let asked = Asked { prefix, delimiter, start, max_keys, url, owner: true };
    let page = asked.page(context, decision)?;
    let mut document = ListingWriter::begin(page.entries.len(), page.url);
    document.text("Name", Some(&input.bucket));
    document.key("Prefix", Some(prefix));
    document.key("Marker", Some(input.marker.as_deref().unwrap_or_default()));
    document.value("MaxKeys", max_keys);
    document.value("IsTruncated", page.next.is_some());
    page.show(&mut document)?;
    document.key("Delimiter", delimiter);
    // Without a delimiter the last key says it, and S3 leaves it at that.
    document.key("NextMarker", delimiter.and(page.next.as_ref()).map(last_shown));
    document.encoding();
    Ok(document.end())
}

/// Answers ListObjectsV2.
pub fn list_v2(
    context: &Context,
    decision: &Decision,
    input: ListObjectsV2Input,
) -> Result<PrebuiltBody, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.start_after.as_deref()];
    let (url, max_keys) = (is_encoded(input.encoding_type.as_ref(), &sent)?, page_size(input.max_keys)?);
    let start = match (
        non_empty_parameter(input.continuation_token.as_deref()),
        non_empty_parameter(input.start_after.as_deref()),
    ) {
        (Some(continued), _) => Some(continuation_token::decode(continued)?),
        (None, Some(after)) => Some(behind(after, prefix, delimiter)),
        (None, None) => None,
    };
    let owner = input.fetch_owner.unwrap_or(false);
    let asked = Asked { prefix, delimiter, start, max_keys, url, owner };
    let page = asked.page(context, decision)?;
    let mut document = ListingWriter::begin(page.entries.len(), page.url);
    document.text("Name", Some(&input.bucket));
    document.key("Prefix", Some(prefix));
    document.value("MaxKeys", max_keys);
    document.value("KeyCount", page.entries.len());
    document.text("ContinuationToken", input.continuation_token.as_deref());
    document.value("IsTruncated", page.next.is_some());
    document.text("NextContinuationToken", page.next.as_ref().map(continuation_token::encode).as_deref());
    page.show(&mut document)?;
    document.key("Delimiter", delimiter);
    document.encoding();
    document.key("StartAfter", non_empty_parameter(input.start_after.as_deref()));
    Ok(document.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_below_a_common_prefix_skips_all_of_it() {
        let common = common_prefix_of;
        assert_eq!(common("a/", "", Some("/")), Some("a/"));
        assert_eq!(common("a/b/", "a/", Some("/")), Some("a/b/"));
        assert_eq!(common("xyxy", "", Some("xyxy")), Some("xyxy"));
        assert_eq!(common("a/b", "", Some("/")), Some("a/"));
        assert_eq!(common("a/b/", "", Some("/")), Some("a/"), "the common prefix of this listing is a/");
        assert_eq!(common("a/b", "a/", Some("/")), None);
        assert_eq!(common("a/", "", None), None);
        assert_eq!(common("a/", "b", Some("/")), None);
    }

    #[test]
    fn sizes_and_encodings_are_checked() {
        assert_eq!(page_size(None).unwrap(), 1000);
        assert_eq!(page_size(Some(0)).unwrap(), 0);
        assert_eq!(page_size(Some(5000)).unwrap(), 1000);
        assert!(page_size(Some(-1)).is_err());
        assert!(is_url(Some(&EncodingType::from("utf".to_owned()))).is_err());
    }
}
