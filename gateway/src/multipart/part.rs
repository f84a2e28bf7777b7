//! UploadPart: a body that becomes a part, in place of the one with its number.

use cairn_core::DataKey;
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadRow;
use http::HeaderMap;
use s3s::dto::{UploadPartInput, UploadPartOutput};
use s3s::{S3Request, s3_error};

use super::{Found, Named, checksum, find};
use crate::authority::authorized::Authorized;
use crate::encryption::asked::{CustomerKey, OF_CUSTOMER, judge_repeated};
use crate::encryption::digests::DigestView;
use crate::encryption::said::{Said, SaysEncryption};
use crate::fault::Fault;
use crate::front::Core;
use crate::names;
use crate::object::part;
use crate::object::purpose::{Destination, Purpose};
use crate::object::store::{self, Stored};
use crate::object::upload::{Upload, trailers};

/// Stores a part.
pub async fn upload(
    core: &Core,
    mut authorized: Authorized,
    request: S3Request<UploadPartInput>,
) -> Result<UploadPartOutput, Fault> {
    let S3Request { mut input, headers, trailing_headers, extensions, .. } = request;
    let body = input.body.take().ok_or_else(|| s3_error!(MissingRequestBodyError))?;
    let number = part::number(input.part_number)?;
    let body = Upload::new(body, input.content_length, &headers, trailers(trailing_headers, &extensions))?;
    let decision = authorized.decide().await?;
    let (Found { named, row }, guard) = (find(&decision)?, decision.guard()?);
    drop(decision);
    let (cipher, said) = opened(core, &row, &headers)?;
    let digests = DigestView::new(row.encryption.as_ref(), cipher.as_ref());
    let body = match checksum::of_part(row.checksum, body.promises().named_kind())? {
        Some(kind) => body.or_kind(kind),
        None => body,
    };
    let Stored { etag, checksum, .. } =
        store_as_part(core, (&mut authorized, guard), body, named, number, (row.profile, cipher)).await?;
    let mut output = UploadPartOutput { e_tag: Some(names::etag(&digests.etag(etag))), ..UploadPartOutput::default() };
    output.say_encryption(said);
    if let Some(checksum) = &digests.checksum(checksum) {
        names::part_checksum(checksum, &mut output);
    }
    Ok(output)
}

/// What the parts of an upload are encrypted with, and what is answered of it. All have the data key that was drawn when the upload began.
pub(super) fn opened(core: &Core, upload: &UploadRow, headers: &HeaderMap) -> Result<(Option<DataKey>, Said), Fault> {
    let (kept, sent) = (upload.encryption.as_ref(), CustomerKey::of_headers(headers, &OF_CUSTOMER)?);
    judge_repeated(headers, kept)?;
    Ok((core.data_keys.open(kept, sent.as_ref())?, Said::of(kept, sent.as_ref())))
}

/// Stores bytes, wherever they come from, as a part of an upload with this profile and data key.
pub(super) async fn store_as_part(
    core: &Core,
    (authorized, guard): (&mut Authorized, Guard),
    body: Upload,
    Named { bucket, key, upload }: Named,
    number: u16,
    (profile, cipher): (ProfileId, Option<DataKey>),
) -> Result<Stored, Fault> {
    let to = Destination { bucket, key, profile, part: Some(number), cipher, weight: 0, guard, acl: None };
    let purpose = move |size, etag: Etag, checksum| Purpose::Part { upload, number, size, md5: etag.md5, checksum };
    store::store(core, authorized, body, to, purpose).await
}
