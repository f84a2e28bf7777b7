//! UploadPart. A part replaces any earlier one with the same number.

use cairn_core::DataKey;
use cairn_objects::encryption::EncryptionStatus;
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::{Destination, NewEntry, ObjectError, Stored, UploadBody, UploadRef};
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadRow;
use http::HeaderMap;
use s3s::dto::{UploadPartInput, UploadPartOutput};
use s3s::{S3Request, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::protocol::names;
use crate::s3::multipart::{FoundUpload, checksum, find};
use crate::s3::object::{part, request_body};
use crate::s3::sse;
use crate::s3::sse::request::{CUSTOMER_KEY_HEADERS, validate_repeated};
use crate::s3::sse::response::SetEncryption;

pub async fn upload(
    context: &Context,
    mut authorized: AuthorizedWrite,
    request: S3Request<UploadPartInput>,
) -> Result<UploadPartOutput, GatewayError> {
    let S3Request { mut input, headers, trailing_headers, extensions, .. } = request;
    let body = input.body.take().ok_or_else(|| s3_error!(MissingRequestBodyError))?;
    let number = part::parse_number(input.part_number)?;
    let body = request_body::with_declared_length(body, input.content_length, &headers, trailing_headers, &extensions)?;
    let decision = authorized.decide().await?;
    let (FoundUpload { upload_ref: named, row }, guard) = (find(&decision)?, decision.guard()?);
    drop(decision);
    let (cipher, status) = open_data_key(context, &row, &headers).await?;
    let digests = DigestView::new(row.encryption.as_ref(), cipher.as_ref());
    let body = match checksum::for_part(row.checksum, body.expected_digests().requested_kind())? {
        Some(kind) => body.with_default_kind(kind),
        None => body,
    };
    let Stored { etag, checksum, .. } =
        store_as_part(context, (&mut authorized, guard), body, named, number, (row.profile, cipher)).await?;
    let mut output = UploadPartOutput { e_tag: Some(names::etag(&digests.etag(etag))), ..UploadPartOutput::default() };
    output.set_encryption(status);
    if let Some(checksum) = &digests.checksum(checksum) {
        names::set_part_checksum(checksum, &mut output);
    }
    Ok(output)
}

/// Returns the upload's data key and the encryption status for the response. All parts use the key that was generated
/// when the upload was created.
pub(super) async fn open_data_key(
    context: &Context,
    upload: &UploadRow,
    headers: &HeaderMap,
) -> Result<(Option<DataKey>, EncryptionStatus), GatewayError> {
    let (stored, sent) = (upload.encryption.as_ref(), sse::request::customer_key(headers, &CUSTOMER_KEY_HEADERS)?);
    validate_repeated(headers, stored)?;
    let key = context.objects.keys().unwrap_key(stored, sent.as_ref()).await.map_err(super::upload_key_error)?;
    Ok((key, EncryptionStatus::new(stored, sent.as_ref())))
}

/// Stores a body as a part, with the upload's profile and data key.
pub(super) async fn store_as_part(
    context: &Context,
    (authorized, guard): (&mut AuthorizedWrite, Guard),
    body: UploadBody,
    UploadRef { bucket, key, upload }: UploadRef,
    number: u16,
    (profile, cipher): (ProfileId, Option<DataKey>),
) -> Result<Stored, ObjectError> {
    let to = Destination { bucket, key, profile, part: Some(number), cipher, weight: 0, guard, acl: None };
    let purpose = move |size, etag: Etag, checksum| NewEntry::Part { upload, number, size, md5: etag.md5, checksum };
    context.objects.put(authorized, body, to, purpose).await
}
