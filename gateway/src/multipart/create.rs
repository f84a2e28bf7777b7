//! CreateMultipartUpload: everything that is said of the object is said here.

use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use http::HeaderMap;
use s3s::dto::{ChecksumAlgorithm, ChecksumType, CreateMultipartUploadInput, CreateMultipartUploadOutput};

use super::{ANONYMOUS, checksum};
use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::encryption::SealedKey;
use crate::encryption::said::SaysEncryption;
use crate::fault::Fault;
use crate::front::Core;
use crate::names;
use crate::object::attributes::Described;
use crate::object::{lock, storage_class};
use crate::outcome::unexpected;

/// Begins an upload.
pub async fn create(
    core: &Core,
    mut authorized: Authorized,
    mut input: CreateMultipartUploadInput,
    headers: &HeaderMap,
) -> Result<CreateMultipartUploadOutput, Fault> {
    let decision = authorized.peek().await?;
    let (bucket, key) = (decision.bucket(), decision.target().key()?);
    let algorithm = input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str);
    let checksum = checksum::asked(algorithm, input.checksum_type.as_ref().map(ChecksumType::as_str))?;
    let mut described = Described::take(&mut input)?;
    lock::judge_future(described.lock.as_ref(), core.clock.wall())?;
    let profile = storage_class::choose(decision.view(), bucket, &mut described)?;
    let (_, encryption, said) = SealedKey::parts(core.key_of_new(bucket, headers)?);
    let create = |decision: &Decision| {
        let Described { headers: content_headers, metadata, tags, lock, class: _ } = described.clone();
        Ok(Operation::CreateUpload {
            bucket,
            key: key.clone(),
            initiator: decision.identity().id().unwrap_or(ANONYMOUS).to_owned(),
            profile,
            headers: content_headers,
            metadata,
            tags,
            checksum,
            lock,
            acl: decision.acl_of_new_object(headers)?,
            encryption: encryption.clone(),
        })
    };
    let upload = match authorized.commit(create).await? {
        Outcome::UploadCreated(upload) => upload,
        other => return Err(unexpected("the beginning of an upload", &other)),
    };
    let (checksum_algorithm, checksum_type) = checksum::shown(checksum);
    let abortion = core.abortion(&core.stripes.client.read_stale(), bucket, &key, core.clock.wall())?;
    let (abort_date, abort_rule_id) = abortion.unzip();
    let mut output = CreateMultipartUploadOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket),
        key: Some(names::xml_text(input.key)),
        upload_id: Some(upload.to_string()),
        checksum_algorithm,
        checksum_type,
        ..CreateMultipartUploadOutput::default()
    };
    output.say_encryption(said);
    Ok(output)
}
