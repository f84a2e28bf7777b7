//! ListObjectVersions.

use cairn_core::{ObjectKey, VersionId};
use cairn_metadata::View;
use cairn_metadata::query::{self, VersionEntry, VersionPage, VersionRequest, VersionStart};
use cairn_state_machine::RowError;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::foreign_id::{ForeignId, IdPrefix};
use cairn_state_machine::rows::object::ObjectRow;
use s3s::dto::{CommonPrefix, DeleteMarkerEntry, ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion};
use s3s::s3_error;
use s3s::xml::{SerResult, SerializeContent as _, Serializer};

use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;
use crate::protocol::names;
use crate::protocol::response::PrebuiltBody;
use crate::s3::bucket::listing::{self, encoded, non_empty, non_empty_parameter};
use crate::s3::object::storage_class;

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

enum Element {
    Version(ObjectVersion),
    DeleteMarker(DeleteMarkerEntry),
}

pub async fn list(
    context: &Context,
    decision: &Decision,
    input: ListObjectVersionsInput,
) -> Result<PrebuiltBody, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.key_marker.as_deref()];
    let url = listing::is_encoded(input.encoding_type.as_ref(), &sent)?;
    let limit = listing::page_size(input.max_keys)?;
    let (view, bucket) = (decision.view(), decision.bucket());
    let marker =
        Marker { key: non_empty_parameter(input.key_marker.as_deref()), version: input.version_id_marker.as_deref() };
    let start_after = marker.start(decision, prefix, delimiter)?;
    let request = &VersionRequest { bucket, prefix, delimiter, start_after, limit };
    let mut page = query::list_versions(view, request)?;
    if let Some(migration) = decision.target().migration(view)? {
        let end = page.next.as_ref().and(page.entries.last()).map(name_of);
        if limit > 0 && !listing::merge::is_settled(&migration, prefix, end) {
            if migration.settings.files.is_none() {
                let message = "The bucket is being migrated. Versions can be listed once their keys have been copied.";
                return Err(s3_error!(ServiceUnavailable, "{message}").into());
            }
            let extended =
                context.sources.with(|source| async { Ok(source.extend_versions(view, request, page).await?) });
            page = Box::pin(extended).await?;
            listing::merge::require_unpruned(&context.client.read_stale(), bucket, &migration)?;
        }
    }
    let mut rows: Vec<&mut ObjectRow> = Vec::with_capacity(page.entries.len());
    for entry in &mut page.entries {
        if let VersionEntry::Version { row, .. } = entry {
            rows.push(row);
        }
    }
    context.objects.keys().reveal_etags(rows).await?;
    let url = url || !page.entries.iter().all(|entry| names::fits_xml(name_of(entry)));
    let (mut output, elements) = to_s3(&decision.target().row, view, page, url)?;
    output.prefix = Some(encoded(prefix, url));
    output.delimiter = delimiter.map(|delimiter| encoded(delimiter, url));
    output.key_marker = Some(encoded(input.key_marker.as_deref().unwrap_or_default(), url));
    output.version_id_marker = Some(names::xml_text(input.version_id_marker.unwrap_or_default()));
    output.max_keys = Some(i32::try_from(limit).expect("at most 1,000"));
    output.encoding_type = listing::encoding(url);
    output.name = Some(input.bucket);
    Ok(serialize(&output, &elements).map_err(|error| s3_error!(InternalError, "{error}"))?)
}

/// Writes versions and delete markers in listing order, on which clients such as `mc` rely. s3s would write all delete markers
/// first.
fn serialize(output: &ListObjectVersionsOutput, elements: &[Element]) -> SerResult<PrebuiltBody> {
    let mut body = Vec::new();
    let mut xml = Serializer::new(&mut body);
    xml.decl()?;
    xml.element_with_ns("ListVersionsResult", NAMESPACE, |xml| {
        output.serialize_content(xml)?;
        elements.iter().try_for_each(|element| match element {
            Element::Version(version) => xml.content("Version", version),
            Element::DeleteMarker(marker) => xml.content("DeleteMarker", marker),
        })
    })?;
    Ok(PrebuiltBody(body.into()))
}

/// The position at which the previous page ended.
struct Marker<'a> {
    key: Option<&'a str>,
    version: Option<&'a str>,
}

impl Marker<'_> {
    fn start(
        &self,
        decision: &Decision,
        prefix: &str,
        delimiter: Option<&str>,
    ) -> Result<Option<VersionStart>, GatewayError> {
        let Some(key) = self.key else {
            return match self.version {
                None | Some("") => Ok(None),
                Some(_) => {
                    Err(s3_error!(InvalidArgument, "A version-id marker cannot be specified without a key marker.")
                        .into())
                }
            };
        };
        let version = match self.version {
            None => {
                return Ok(Some(match listing::common_prefix_of(key, prefix, delimiter) {
                    Some(common) => VersionStart::CommonPrefix(common.to_owned()),
                    None => VersionStart::Key(key.to_owned()),
                }));
            }
            Some("") => return Err(s3_error!(InvalidArgument, "A version-id marker cannot be empty.").into()),
            Some(version) => version,
        };
        let (view, bucket) = (decision.view(), decision.bucket());
        let named =
            ObjectKey::new(key).map_err(|_| s3_error!(InvalidArgument, "The key marker is not a valid object key."))?;
        let position = match parse_marker(decision.target().row.id_prefix, version) {
            Some(position) => Some(position),
            // The marker encodes no position, so treat it as a version id and look it up. If that version has been deleted, its
            // position is unknown.
            None => {
                let choice = decision.resolve_version(&named, Some(version))?.ok_or_else(names::invalid_version_id)?;
                query::version(view, bucket, &named, choice)?.map(|row| row.version)
            }
        };
        // If the key's newest version is older than the marker, the client has deleted all versions that it saw, so start at that
        // newest version. Do the same if the marker's position is unknown: that may repeat entries, but skips none.
        let newest = query::newest(view, bucket, &named)?;
        Ok(Some(match position.filter(|position| newest.is_none_or(|newest| newest.version >= *position)) {
            Some(version) => VersionStart::Version { key: key.to_owned(), version },
            None => VersionStart::Before(key.to_owned()),
        }))
    }
}

/// Formats `NextVersionIdMarker`. It encodes the version's log position, so that it still works if the client deletes the version
/// between pages. In a migrated bucket, `id_prefix` distinguishes the marker from a version id of the source.
fn format_marker(id_prefix: Option<IdPrefix>, position: VersionId) -> String {
    id_prefix.map_or_else(|| position.to_string(), |prefix| prefix.id_at(position).as_str().to_owned())
}

fn parse_marker(id_prefix: Option<IdPrefix>, marker: &str) -> Option<VersionId> {
    id_prefix.map_or_else(|| marker.parse().ok(), |prefix| prefix.position_of(&ForeignId::new(marker).ok()?))
}

fn name_of(entry: &VersionEntry) -> &str {
    match entry {
        VersionEntry::Version { key, .. } => key.as_str(),
        VersionEntry::CommonPrefix(prefix) => prefix.as_ref(),
    }
}

fn to_s3(
    bucket: &BucketRow,
    view: &View,
    page: VersionPage,
    url: bool,
) -> Result<(ListObjectVersionsOutput, Vec<Element>), RowError> {
    let bucket_owner = &grants::owner_to_s3(&bucket.owner);
    let (mut elements, mut prefixes) = (Vec::new(), Vec::new());
    for entry in page.entries {
        let (key, row, latest) = match entry {
            VersionEntry::CommonPrefix(prefix) => {
                prefixes.push(CommonPrefix { prefix: Some(encoded(&prefix, url)) });
                continue;
            }
            VersionEntry::Version { key, row, latest } => (key, row, latest),
        };
        let key = Some(encoded(key.as_str(), url));
        let version_id = Some(row.id());
        let last_modified = Some(names::whole_seconds(row.modified.displayed()));
        let is_latest = Some(latest);
        match row.object() {
            None => {
                let owner = Some(bucket_owner.clone());
                elements.push(Element::DeleteMarker(DeleteMarkerEntry {
                    is_latest,
                    key,
                    last_modified,
                    owner,
                    version_id,
                }));
            }
            Some((attributes, _)) => {
                let (checksum_algorithm, checksum_type) = listing::checksum(attributes);
                elements.push(Element::Version(ObjectVersion {
                    checksum_algorithm,
                    checksum_type,
                    e_tag: Some(names::etag(&attributes.etag)),
                    is_latest,
                    key,
                    last_modified,
                    owner: Some(listing::owner_for(attributes.acl.as_ref(), bucket_owner)),
                    size: Some(i64::try_from(attributes.size).expect("an object has at most 5 TiB")),
                    storage_class: Some(
                        storage_class::display_name(view, attributes.profile, &attributes.headers)?.into(),
                    ),
                    version_id,
                    ..ObjectVersion::default()
                }));
            }
        }
    }
    let (next_key_marker, next_version_id_marker) = match &page.next {
        None => (None, None),
        Some(VersionStart::Version { key, version }) => {
            (Some(encoded(key, url)), Some(format_marker(bucket.id_prefix, *version)))
        }
        Some(VersionStart::Before(text) | VersionStart::Key(text) | VersionStart::CommonPrefix(text)) => {
            (Some(encoded(text, url)), None)
        }
    };
    let output = ListObjectVersionsOutput {
        is_truncated: Some(page.next.is_some()),
        next_key_marker,
        next_version_id_marker,
        common_prefixes: non_empty(prefixes),
        ..ListObjectVersionsOutput::default()
    };
    Ok((output, elements))
}
