//! CreateMultipartUpload, which sets all attributes of the future object.

use cairn_iam::ANONYMOUS;
use cairn_objects::encryption::WrappedDataKey;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use http::HeaderMap;
use s3s::dto::{ChecksumAlgorithm, ChecksumType, CreateMultipartUploadInput, CreateMultipartUploadOutput};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::names;
use crate::s3::multipart::checksum;
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::{lock, storage_class};
use crate::s3::sse::response::SetEncryption;

pub async fn create(
    context: &Context,
    mut authorized: AuthorizedWrite,
    mut input: CreateMultipartUploadInput,
    headers: &HeaderMap,
) -> Result<CreateMultipartUploadOutput, GatewayError> {
    let decision = authorized.peek().await?;
    let (bucket, key) = (decision.bucket(), decision.target().key()?);
    let algorithm = input.checksum_algorithm.as_ref().map(ChecksumAlgorithm::as_str);
    let checksum = checksum::requested(algorithm, input.checksum_type.as_ref().map(ChecksumType::as_str))?;
    let mut object_headers = ObjectHeaders::take(&mut input)?;
    lock::require_future_date(object_headers.lock.as_ref(), context.clock.wall())?;
    let profile = storage_class::choose(decision.view(), bucket, &mut object_headers)?;
    let (_, encryption, status) = WrappedDataKey::split(context.new_data_key(bucket, headers).await?);
    let create = |decision: &Decision| {
        let ObjectHeaders { headers: content_headers, metadata, tags, lock, class: _ } = object_headers.clone();
        Ok(Operation::CreateUpload {
            bucket,
            key: key.clone(),
            initiator: decision.principal().owner_id().unwrap_or(ANONYMOUS).to_owned(),
            profile,
            headers: content_headers,
            metadata,
            tags,
            checksum,
            lock,
            acl: decision.new_object_acl(headers)?,
            encryption: encryption.clone(),
        })
    };
    let upload = match authorized.commit(create).await? {
        Outcome::UploadCreated(upload) => upload,
        other => return Err(unexpected("CreateUpload", &other)),
    };
    let (checksum_algorithm, checksum_type) = checksum::to_s3(checksum);
    // The form of the id depends on an upgrade that may have been committed just before the upload.
    let view = context.client.read().await?;
    let abort_rule = context.abort_rule(&view, bucket, &key, context.clock.wall())?;
    let (abort_date, abort_rule_id) = abort_rule.unzip();
    let mut output = CreateMultipartUploadOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket),
        key: Some(names::xml_text(input.key)),
        upload_id: Some(upload.for_client(&view)?),
        checksum_algorithm,
        checksum_type,
        ..CreateMultipartUploadOutput::default()
    };
    output.set_encryption(status);
    Ok(output)
}
