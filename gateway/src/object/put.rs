//! PUT: an object, and what is answered.

use cairn_core::VersionId;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::Attributes;
use http::{Extensions, HeaderMap};
use s3s::dto::PutObjectInput;
use s3s::{TrailingHeaders, header, s3_error};

use super::attributes::Described;
use super::purpose::{Destination, Purpose};
use super::said::Said;
use super::store::{self, Stored};
use super::upload::{LengthAtEnd, Upload, trailers};
use super::{lock, preconditions, storage_class};
use crate::authority::authorized::Authorized;
use crate::encryption::SealedKey;
use crate::encryption::digests::DigestView;
use crate::fault::Fault;
use crate::front::Core;
use crate::outcome::unexpected;

/// Stores an object, and empties the input for that. The headers of the answer.
pub async fn put(
    core: &Core,
    mut authorized: Authorized,
    input: &mut PutObjectInput,
    headers: &HeaderMap,
    extensions: &Extensions,
    trailing: Option<TrailingHeaders>,
) -> Result<HeaderMap, Fault> {
    let body = input.body.take().ok_or_else(|| s3_error!(MissingRequestBodyError))?;
    let mut described = Described::take(input)?;
    lock::judge_future(described.lock.as_ref(), core.clock.wall())?;
    let conditions = preconditions::of_put(input.if_match.as_ref(), input.if_none_match.as_ref())?;
    let (upload, size) = match extensions.get::<LengthAtEnd>() {
        Some(at_end) => (Upload::with_length_at_end(body, *at_end, headers)?, None),
        None => {
            let upload = Upload::new(body, input.content_length, headers, trailers(trailing, extensions))?;
            let size = Some(upload.left());
            (upload, size)
        }
    };
    let decision = authorized.decide().await?;
    let (bucket, key) = (decision.bucket(), decision.target().key()?);
    let profile = storage_class::choose(decision.view(), bucket, &mut described)?;
    let sealed = core.key_of_new(bucket, headers)?;
    let (guard, acl) = (decision.guard()?, decision.acl_of_new_object(headers)?);
    drop(decision);
    let named = key.clone();
    let (cipher, encryption, encrypted) = SealedKey::parts(sealed);
    let digests = DigestView::new(encryption.as_ref(), cipher.as_ref());
    let conditions =
        core.stored_conditions(conditions, (bucket, &key, VersionChoice::Newest), cipher.is_some()).await?;
    let weight = described.weight() + encryption.as_ref().map_or(0, Encryption::weight);
    let to = Destination { bucket, key, profile, part: None, cipher, weight, guard, acl };
    let purpose = move |size, etag, checksum| Purpose::Object {
        attributes: Attributes { encryption, ..described.attributes(profile, size, etag, checksum) },
        conditions,
    };
    let Stored { outcome, etag, checksum } = store::store(core, &mut authorized, upload, to, purpose).await?;
    let (version, null) = version_of(outcome)?;
    let mut said = Said::tagged(&digests.etag(etag))?;
    said.text(header::X_AMZ_EXPIRATION, core.expiration_of_new(bucket, &named, version).await.as_deref())?;
    said.text(header::X_AMZ_VERSION_ID, (!null).then(|| version.to_string()).as_deref())?;
    if let Some(size) = size {
        // AWS says it of some buckets only, and some clients count on it.
        said.0.insert(header::X_AMZ_OBJECT_SIZE, size.into());
    }
    said.encryption(&encrypted)?;
    if let Some(checksum) = &digests.checksum(checksum) {
        said.checksum(checksum, false)?;
    }
    Ok(said.0)
}

/// The version, and whether clients know it as `null`.
fn version_of(outcome: Outcome) -> Result<(VersionId, bool), Fault> {
    match outcome {
        Outcome::Put { version, null, .. } => Ok((version, null)),
        other => Err(unexpected("a PUT", &other)),
    }
}
