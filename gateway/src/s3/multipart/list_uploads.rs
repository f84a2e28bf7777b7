//! ListMultipartUploads.

use cairn_metadata::View;
use cairn_metadata::query::{self, UploadsEntry, UploadsPage, UploadsRequest, UploadsStart};
use cairn_state_machine::RowError;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::upload::UploadId;
use http::HeaderMap;
use s3s::dto::{CommonPrefix, ListMultipartUploadsInput, ListMultipartUploadsOutput, MultipartUpload, Owner};
use s3s::s3_error;

use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;
use crate::protocol::{minio, names};
use crate::s3::bucket::listing::{self, encoded, non_empty, non_empty_parameter};
use crate::s3::multipart::{checksum, initiator, upload_id};
use crate::s3::object::storage_class;

pub fn list(
    decision: &Decision,
    input: ListMultipartUploadsInput,
    headers: &HeaderMap,
) -> Result<ListMultipartUploadsOutput, GatewayError> {
    let (prefix, delimiter) =
        (input.prefix.as_deref().unwrap_or_default(), non_empty_parameter(input.delimiter.as_deref()));
    let sent = [input.prefix.as_deref(), input.delimiter.as_deref(), input.key_marker.as_deref()];
    let url = listing::is_encoded(input.encoding_type.as_ref(), &sent)?;
    let limit = listing::page_size(input.max_uploads)?;
    let (view, bucket) = (decision.view(), decision.bucket());
    let start_after =
        start(non_empty_parameter(input.key_marker.as_deref()), input.upload_id_marker.as_deref(), prefix, delimiter)?;
    let page = query::list_client_uploads(view, &UploadsRequest { bucket, prefix, delimiter, start_after, limit })?;
    let url = url || !page.entries.iter().all(|entry| names::fits_xml(text_of(entry)));
    // The key of the next marker must fit in XML too. It can belong to an upload of a migration, which the listing hides.
    let url = url || matches!(&page.next, Some(UploadsStart::Upload { key, .. }) if !names::fits_xml(key));
    // minio-js resumes the uploads that it finds here, so an old id that it takes for a number would block its key for good.
    let always_prefix = minio::is_sdk(headers) && decision.machine_version()? >= RELEASE_0_4_VERSION;
    let mut output = to_s3(&grants::owner_to_s3(&decision.target().row.owner), view, page, url, always_prefix)?;
    output.prefix = Some(encoded(prefix, url));
    output.delimiter = delimiter.map(|delimiter| encoded(delimiter, url));
    output.key_marker = Some(encoded(input.key_marker.as_deref().unwrap_or_default(), url));
    output.upload_id_marker = Some(names::xml_text(input.upload_id_marker.unwrap_or_default()));
    output.max_uploads = Some(i32::try_from(limit).expect("at most 1,000"));
    output.encoding_type = listing::encoding(url);
    output.bucket = Some(input.bucket);
    Ok(output)
}

/// The position at which the previous page ended. As on AWS, the upload id marker is ignored without a key marker.
fn start(
    key: Option<&str>,
    upload: Option<&str>,
    prefix: &str,
    delimiter: Option<&str>,
) -> Result<Option<UploadsStart>, GatewayError> {
    let Some(key) = key else { return Ok(None) };
    Ok(Some(match (non_empty_parameter(upload), listing::common_prefix_of(key, prefix, delimiter)) {
        (None, Some(common)) => UploadsStart::CommonPrefix(common.to_owned()),
        (None, None) => UploadsStart::Key(key.to_owned()),
        (Some(upload), _) => {
            let upload = upload_id(upload).map_err(|_| s3_error!(InvalidArgument, "Invalid uploadId marker"))?;
            UploadsStart::Upload { key: key.to_owned(), upload }
        }
    }))
}

fn text_of(entry: &UploadsEntry) -> &str {
    match entry {
        UploadsEntry::Upload { key, .. } => key.as_str(),
        UploadsEntry::CommonPrefix(prefix) => prefix,
    }
}

fn to_s3(
    bucket_owner: &Owner,
    view: &View,
    page: UploadsPage,
    url: bool,
    always_prefix: bool,
) -> Result<ListMultipartUploadsOutput, RowError> {
    let id_of = |upload: UploadId| if always_prefix { Ok(upload.with_prefix()) } else { upload.for_client(view) };
    let (mut uploads, mut prefixes) = (Vec::new(), Vec::new());
    for entry in page.entries {
        match entry {
            UploadsEntry::CommonPrefix(prefix) => {
                prefixes.push(CommonPrefix { prefix: Some(encoded(&prefix, url)) });
            }
            UploadsEntry::Upload { key, upload, row } => {
                let (checksum_algorithm, checksum_type) = checksum::to_s3(row.checksum);
                uploads.push(MultipartUpload {
                    key: Some(encoded(key.as_str(), url)),
                    upload_id: Some(id_of(upload)?),
                    initiated: Some(names::whole_seconds(row.initiated.displayed())),
                    initiator: Some(initiator(&row)),
                    owner: Some(listing::owner_for(row.acl.as_ref(), bucket_owner)),
                    storage_class: Some(storage_class::display_name(view, row.profile, &row.headers)?.into()),
                    checksum_algorithm,
                    checksum_type,
                });
            }
        }
    }
    let (next_key_marker, next_upload_id_marker) = match &page.next {
        // As on AWS, the last page also has markers. They name its last upload, or are empty.
        None => uploads.last().map_or((None, None), |last| (last.key.clone(), last.upload_id.clone())),
        Some(UploadsStart::Upload { key, upload }) => (Some(encoded(key, url)), Some(id_of(*upload)?)),
        Some(UploadsStart::Key(text) | UploadsStart::CommonPrefix(text)) => (Some(encoded(text, url)), None),
    };
    Ok(ListMultipartUploadsOutput {
        is_truncated: Some(page.next.is_some()),
        next_key_marker: Some(next_key_marker.unwrap_or_default()),
        next_upload_id_marker: Some(next_upload_id_marker.unwrap_or_default()),
        uploads: non_empty(uploads),
        common_prefixes: non_empty(prefixes),
        ..ListMultipartUploadsOutput::default()
    })
}
