//! ListObjectVersions.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_metadata::View;
use cairn_metadata::query::{self, VersionEntry, VersionPage, VersionRequest, VersionStart};
use cairn_state_machine::RowError;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::object::ObjectRow;
use s3s::dto::{
    CommonPrefix, DeleteMarkerEntry, ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion, Owner,
};
use s3s::s3_error;

use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;
use crate::protocol::names;
use crate::s3::bucket::listing::{self, encoded, non_empty, non_empty_parameter};
use crate::s3::object::storage_class;

/// Sorts before every real version of a key.
const NEWER_THAN_ANY: VersionId = VersionId { index: LogIndex(u64::MAX), ordinal: u16::MAX };

pub async fn list(
    context: &Context,
    decision: &Decision,
    input: ListObjectVersionsInput,
) -> Result<ListObjectVersionsOutput, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.key_marker.as_deref()];
    let url = listing::is_encoded(input.encoding_type.as_ref(), &sent)?;
    let limit = listing::page_size(input.max_keys)?;
    let (view, bucket) = (decision.view(), decision.bucket());
    let marker =
        Marker { key: non_empty_parameter(input.key_marker.as_deref()), version: input.version_id_marker.as_deref() };
    let start_after = marker.start(view, bucket, prefix, delimiter)?;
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
    let mut output = to_s3(&grants::owner_to_s3(&decision.target().row.owner), view, page, url)?;
    output.prefix = Some(encoded(prefix, url));
    output.delimiter = delimiter.map(|delimiter| encoded(delimiter, url));
    output.key_marker = Some(encoded(input.key_marker.as_deref().unwrap_or_default(), url));
    output.version_id_marker = Some(names::xml_text(input.version_id_marker.unwrap_or_default()));
    output.max_keys = Some(i32::try_from(limit).expect("at most 1,000"));
    output.encoding_type = listing::encoding(url);
    output.name = Some(input.bucket);
    Ok(output)
}

/// The position at which the previous page ended.
struct Marker<'a> {
    key: Option<&'a str>,
    version: Option<&'a str>,
}

impl Marker<'_> {
    fn start(
        &self,
        view: &View,
        bucket: BucketId,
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
        let version = match names::version(Some(version))? {
            VersionChoice::Exactly(version) => version,
            // `NextVersionIdMarker` is always a real id, so the client took `null` from an entry. If that version has
            // been deleted, its position is unknown. Restart at the newest version, which may repeat entries but skips
            // none.
            _ => {
                let named = ObjectKey::new(key)
                    .map_err(|_| s3_error!(InvalidArgument, "The key marker is not a valid object key."))?;
                let null = query::version(view, bucket, &named, VersionChoice::Null)?;
                null.map_or(NEWER_THAN_ANY, |row| row.version)
            }
        };
        Ok(Some(VersionStart::Version { key: key.to_owned(), version }))
    }
}

fn name_of(entry: &VersionEntry) -> &str {
    match entry {
        VersionEntry::Version { key, .. } => key.as_str(),
        VersionEntry::CommonPrefix(prefix) => prefix.as_ref(),
    }
}

fn to_s3(
    bucket_owner: &Owner,
    view: &View,
    page: VersionPage,
    url: bool,
) -> Result<ListObjectVersionsOutput, RowError> {
    let (mut versions, mut markers, mut prefixes) = (Vec::new(), Vec::new(), Vec::new());
    for entry in page.entries {
        let (key, row, latest) = match entry {
            VersionEntry::CommonPrefix(prefix) => {
                prefixes.push(CommonPrefix { prefix: Some(encoded(&prefix, url)) });
                continue;
            }
            VersionEntry::Version { key, row, latest } => (key, row, latest),
        };
        let key = Some(encoded(key.as_str(), url));
        let version_id = Some(cairn_objects::format_version_id(row.version, row.null));
        let last_modified = Some(names::timestamp(row.modified.displayed()));
        let is_latest = Some(latest);
        match row.object() {
            None => {
                let owner = Some(bucket_owner.clone());
                markers.push(DeleteMarkerEntry { is_latest, key, last_modified, owner, version_id });
            }
            Some((attributes, _)) => {
                let (checksum_algorithm, checksum_type) = listing::checksum(attributes);
                versions.push(ObjectVersion {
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
                });
            }
        }
    }
    let (next_key_marker, next_version_id_marker) = match &page.next {
        None => (None, None),
        Some(VersionStart::Version { key, version }) => (Some(encoded(key, url)), Some(version.to_string())),
        Some(VersionStart::Key(text) | VersionStart::CommonPrefix(text)) => (Some(encoded(text, url)), None),
    };
    Ok(ListObjectVersionsOutput {
        is_truncated: Some(page.next.is_some()),
        next_key_marker,
        next_version_id_marker,
        versions: non_empty(versions),
        delete_markers: non_empty(markers),
        common_prefixes: non_empty(prefixes),
        ..ListObjectVersionsOutput::default()
    })
}
