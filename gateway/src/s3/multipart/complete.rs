//! CompleteMultipartUpload: turns the listed parts into an object.
//!
//! ```text
//! read upload and parts in one view -> validate -> fill a manifest, 64 parts per page -> create the version, end the upload
//!        ^                                                |                                     |
//!        +----------- a part was replaced meanwhile ------+-------------------------------------+
//! ```
//!
//! Filling the manifest only adds references to the parts, so the upload stays intact until the last operation, even if the
//! gateway crashes. The manifest of a failed attempt is released. Ten thousand parts take about forty log entries and a few
//! seconds at most. Unlike AWS, the gateway therefore does not send an early 200 with whitespace, and the status is always
//! accurate. Completion is idempotent: a retry gets the same response.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, MIB, OBJECT_BYTES_MAX, PARTS_MAX};
use cairn_md5::Md5;
use cairn_metadata::{View, query};
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::encryption::{CustomerKey, EncryptionStatus};
use cairn_objects::transfer::spawn_for_request;
use cairn_objects::{ObjectError, PendingManifest, UploadRef, last_or_first_rejection};
use cairn_state_machine::operation::{CompletedPart, Conditions, Guard, Operation, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, Etag};
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Outcome, Rejection};
use http::{HeaderMap, header};
use s3s::dto::{
    ChecksumType, CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedMultipartUpload,
    ServerSideEncryption,
};
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::context::Context;
use crate::http::peer::scheme;
use crate::http::url_encoding;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::names;
use crate::s3::multipart::{checksum, no_such_upload, upload_ref};
use crate::s3::object::{part, preconditions};
use crate::s3::sse::request::{CUSTOMER_KEY_HEADERS, customer_key, validate_repeated};
use crate::s3::sse::response::customer_key_headers;

/// The minimum size of every part but the last.
const PART_BYTES_MIN: u64 = 5 * MIB;

/// Manifest pages per log entry. Other requests wait while an entry is applied.
const PAGES_PER_ENTRY: usize = 4;

const PARTS_PAGE: usize = 1000;

/// The maximum number of attempts when parts are replaced concurrently.
const ATTEMPTS_MAX: usize = 8;

#[derive(Debug)]
pub struct RequestedPart {
    pub number: u16,
    /// `None` if the ETag is not an MD5, in which case it matches no part.
    pub md5: Option<[u8; 16]>,
    checksum: Option<(ChecksumKind, String)>,
}

impl RequestedPart {
    fn from_s3(part: &s3s::dto::CompletedPart) -> S3Result<Self> {
        let (Some(number), Some(tag)) = (part.part_number, &part.e_tag) else { return Err(s3_error!(MalformedXML)) };
        let tag = preconditions::parse(tag.value()).filter(|tag| tag.parts.is_none());
        let checksum = checksum::claimed_for_part(part)?.map(|(kind, text)| (kind, text.to_owned()));
        if checksum.as_ref().is_some_and(|(_, text)| BASE64.decode(text).is_err()) {
            return Err(s3_error!(InvalidArgument, "The checksum of part {number} is not valid base64."));
        }
        Ok(Self { number: part::parse_number(number)?, md5: tag.map(|tag| tag.md5), checksum })
    }
}

/// Parses the list of parts and checks its order.
pub fn parse_parts(sent: Option<CompletedMultipartUpload>) -> S3Result<Vec<RequestedPart>> {
    let parts = sent.ok_or_else(|| s3_error!(MalformedXML))?.parts.unwrap_or_default();
    if parts.is_empty() {
        return Err(s3_error!(InvalidRequest, "You must specify at least one part"));
    }
    if parts.len() > usize::from(PARTS_MAX) {
        return Err(s3_error!(MalformedXML));
    }
    let mut parsed: Vec<RequestedPart> = Vec::with_capacity(parts.len());
    for part in &parts {
        let part = RequestedPart::from_s3(part)?;
        match parsed.last_mut() {
            Some(before) if before.number > part.number => return Err(s3_error!(InvalidPartOrder)),
            // If a part number is listed twice, the later entry wins.
            Some(before) if before.number == part.number => *before = part,
            _ => parsed.push(part),
        }
    }
    Ok(parsed)
}

fn invalid_part() -> S3Error {
    s3_error!(InvalidPart)
}

#[derive(Debug)]
struct Completion {
    bucket: String,
    key: String,
    parts: Vec<RequestedPart>,
    conditions: Conditions,
    size: Option<u64>,
    checksum: Option<(ChecksumKind, String)>,
    checksum_type: Option<ChecksumType>,
    location: String,
    headers: HeaderMap,
    customer: Option<CustomerKey>,
}

struct ValidatedParts {
    chosen: Vec<CompletedPart>,
    etag: Etag,
    checksum: Option<Checksum>,
}

pub async fn complete(
    context: &Arc<Context>,
    authorized: AuthorizedWrite,
    request: S3Request<CompleteMultipartUploadInput>,
) -> Result<S3Response<CompleteMultipartUploadOutput>, GatewayError> {
    let S3Request { input, headers, extensions, .. } = request;
    let location = location(scheme(&extensions), &headers, &input.bucket, &input.key);
    let completion = Completion::from_s3(input, location, headers)?;
    let key_headers = completion.customer.as_ref().map(customer_key_headers).unwrap_or_default();
    let context = Arc::clone(context);
    // Run in a separate task, so that a client disconnect cannot cancel it halfway.
    let completed = spawn_for_request(async move { completion.execute(&context, authorized).await });
    let output = completed.await.map_err(|error| ObjectError::Unknown(error.to_string()))??;
    Ok(S3Response::with_headers(output, key_headers))
}

impl Completion {
    fn from_s3(input: CompleteMultipartUploadInput, location: String, headers: HeaderMap) -> S3Result<Self> {
        let checksum = checksum::claimed_for_object(&input)?.map(|(kind, text)| (kind, text.to_owned()));
        let size = input.mpu_object_size.map(|size| {
            u64::try_from(size).map_err(|_| {
                s3_error!(InvalidRequest, "Value for x-amz-mp-object-size header is less than zero: '{size}'")
            })
        });
        Ok(Self {
            parts: parse_parts(input.multipart_upload)?,
            conditions: preconditions::for_put(input.if_match.as_ref(), input.if_none_match.as_ref())?,
            size: size.transpose()?,
            checksum,
            checksum_type: input.checksum_type,
            location,
            customer: customer_key(&headers, &CUSTOMER_KEY_HEADERS)?,
            headers,
            bucket: input.bucket,
            key: input.key,
        })
    }

    async fn execute(
        &self,
        context: &Context,
        mut authorized: AuthorizedWrite,
    ) -> Result<CompleteMultipartUploadOutput, GatewayError> {
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(context, &mut authorized).await {
                // A concurrent request changed the upload or a part. Read the rows again.
                Err(GatewayError::Object(ObjectError::UnexpectedRejection(
                    Rejection::PartChanged { .. } | Rejection::NoSuchUpload | Rejection::AuthorizationChanged,
                ))) => {}
                completed => return completed,
            }
        }
        Err(ObjectError::Busy.into())
    }

    async fn attempt(
        &self,
        context: &Context,
        authorized: &mut AuthorizedWrite,
    ) -> Result<CompleteMultipartUploadOutput, GatewayError> {
        let decision = authorized.decide().await?;
        let (view, bucket, reference, guard) =
            (decision.view(), decision.bucket(), upload_ref(&decision)?, decision.guard()?);
        let Some(row) = query::upload(view, bucket, &reference.key, reference.upload)? else {
            return self.replay_completed(context, view, &reference).await;
        };
        let digests = self.validate_encryption(context, &row).await?;
        let mut validated = self.validate_parts(view, &reference, &row, &digests)?;
        drop(decision);
        let (etag, checksum) = (validated.etag, validated.checksum.take());
        (validated.etag, validated.checksum) = digests.stored(etag, checksum.clone());
        let target = (bucket, &reference.key, VersionChoice::Newest);
        let conditions =
            context.objects.stored_conditions(self.conditions.clone(), target, row.encryption.is_some()).await?;
        let key = reference.key.clone();
        match self.commit(context, guard, reference, validated, &conditions).await? {
            ref outcome @ Outcome::Put { version, null, .. } => Ok(CompleteMultipartUploadOutput {
                expiration: context.new_object_expiration(bucket, &key, version).await,
                ..self.output(outcome.version_id().filter(|_| !null), &etag, checksum.as_ref(), row.encryption.as_ref())
            }),
            Outcome::Rejected(rejection @ (Rejection::PartChanged { .. } | Rejection::NoSuchUpload)) => {
                Err(GatewayError::Object(ObjectError::UnexpectedRejection(rejection)))
            }
            Outcome::Rejected(Rejection::PreconditionFailed) => {
                let target = (bucket, &key, VersionChoice::Newest);
                Err(context.objects.precondition_error(&self.conditions, target).await.into())
            }
            Outcome::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected("CompleteUpload", &other)),
        }
    }

    /// Handles an upload that no longer exists. If it was completed as the key's current version, repeats the original response.
    async fn replay_completed(
        &self,
        context: &Context,
        view: &View,
        upload_ref: &UploadRef,
    ) -> Result<CompleteMultipartUploadOutput, GatewayError> {
        let newest = query::newest(view, upload_ref.bucket, &upload_ref.key)?;
        let completed = newest.as_ref().and_then(|row| Some((row, row.object()?.0)));
        match completed {
            Some((row, attributes)) if attributes.upload == Some(upload_ref.upload) => {
                let Attributes { etag, checksum, encryption, .. } = attributes;
                let digests = context.objects.keys().digest_view(encryption.as_ref(), self.customer.as_ref()).await?;
                let (etag, checksum) = (digests.etag(*etag), digests.checksum(checksum.clone()));
                Ok(self.output((!row.null).then(|| row.id()), &etag, checksum.as_ref(), encryption.as_ref()))
            }
            _ => Err(no_such_upload()),
        }
    }

    /// As on AWS, an SSE-C key is required only if a checksum was requested at creation or is sent now. A key that is
    /// sent must match that of the parts. Without the key, part checksums cannot be combined, and the object has none.
    async fn validate_encryption(&self, context: &Context, upload: &UploadRow) -> Result<DigestView, GatewayError> {
        let stored = upload.encryption.as_ref();
        validate_repeated(&self.headers, stored)?;
        let needs_checksum = upload.checksum.is_some() || self.checksum.is_some() || self.checksum_type.is_some();
        if stored.is_some_and(|stored| stored.master.is_none()) && self.customer.is_none() && !needs_checksum {
            return Ok(DigestView::KeyUnavailable);
        }
        let key = context.objects.keys().unwrap_key(stored, self.customer.as_ref()).await;
        Ok(DigestView::new(stored, key.map_err(super::upload_key_error)?.as_ref()))
    }

    fn validate_parts(
        &self,
        view: &View,
        upload_ref: &UploadRef,
        upload: &UploadRow,
        digests: &DigestView,
    ) -> Result<ValidatedParts, GatewayError> {
        let mut chosen = Vec::with_capacity(self.parts.len());
        let mut checksums = Vec::with_capacity(self.parts.len());
        let mut md5 = Md5::default();
        let mut remaining = self.parts.iter().peekable();
        let mut after = self.parts.first().map_or(0, |part| part.number - 1);
        while let Some(first) = remaining.peek() {
            let (rows, more) = query::upload_parts(view, upload_ref.upload, after.max(first.number - 1), PARTS_PAGE)?;
            for (number, row) in rows {
                after = number;
                let Some(requested) = remaining.next_if(|requested| requested.number <= number) else { continue };
                let part_md5 = digests.etag(Etag { md5: row.md5, parts: None }).md5;
                let part_checksum = digests.checksum(row.checksum);
                // Without the SSE-C key, the stored checksum cannot be decrypted, so compare only the ETag. That is enough,
                // because the part's checksum was verified when it was uploaded.
                let requested_checksum =
                    requested.checksum.as_ref().filter(|_| !matches!(digests, DigestView::KeyUnavailable));
                if let (Some((kind, _)), Some(required)) = (requested_checksum, upload.checksum)
                    && *kind != required.kind
                {
                    let (name, number) = (cairn_objects::checksum::name_and_length(*kind).0, requested.number);
                    let message = format!("The {name} you specified for part {number} did not match what we received.");
                    return Err(s3_error!(BadDigest, "{message}").into());
                }
                let same = requested.number == number
                    && requested.md5 == Some(part_md5)
                    && requested_checksum
                        .is_none_or(|(kind, claimed)| checksum::matches(part_checksum.as_ref(), *kind, claimed));
                if !same {
                    return Err(invalid_part().into());
                }
                if row.size < PART_BYTES_MIN && remaining.peek().is_some() {
                    return Err(s3_error!(EntityTooSmall).into());
                }
                md5.update(&part_md5);
                chosen.push(CompletedPart { number, version: row.version });
                checksums.push((part_checksum, row.size));
            }
            if !more && remaining.peek().is_some() {
                return Err(invalid_part().into());
            }
        }
        let size: u64 = checksums.iter().map(|(_, size)| size).sum();
        let parts = u16::try_from(chosen.len()).expect("an upload has at most 10,000 parts");
        let checksum = checksum::for_object(upload.checksum, &checksums);
        self.validate_object(size, checksum.as_ref())?;
        Ok(ValidatedParts { chosen, etag: Etag { md5: md5.finish(), parts: Some(parts) }, checksum })
    }

    fn validate_object(&self, size: u64, checksum: Option<&Checksum>) -> S3Result<()> {
        if size > OBJECT_BYTES_MAX {
            return Err(s3_error!(EntityTooLarge));
        }
        if let Some(claimed) = self.size.filter(|claimed| *claimed != size) {
            return Err(s3_error!(
                InvalidRequest,
                "The provided 'x-amz-mp-object-size' header value {claimed} does not match what was computed: {size}"
            ));
        }
        let kind = checksum.map(|checksum| names::checksum_type(checksum.parts.is_some()));
        if self.checksum_type.as_ref().is_some_and(|claimed| Some(claimed.as_str()) != kind) {
            return Err(s3_error!(
                InvalidRequest,
                "The upload was created using the {} checksum mode. The complete request must use the same checksum mode.",
                kind.unwrap_or("null")
            ));
        }
        match &self.checksum {
            Some((kind, claimed)) if !checksum::matches(checksum, *kind, claimed) => {
                let name = cairn_objects::checksum::name_and_length(*kind).0;
                Err(s3_error!(BadDigest, "The {name} you specified did not match the calculated checksum."))
            }
            _ => Ok(()),
        }
    }

    /// Fills a manifest with the parts and commits it as the object.
    async fn commit(
        &self,
        context: &Context,
        guard: Guard,
        upload_ref: UploadRef,
        validated: ValidatedParts,
        conditions: &Conditions,
    ) -> Result<Outcome, GatewayError> {
        let client = &context.client;
        let mut manifest = PendingManifest::begin(client);
        let mut pages = validated.chosen.chunks(MANIFEST_PAGE_PARTS_MAX);
        loop {
            let next = pages.by_ref().take(PAGES_PER_ENTRY);
            let mut operations: Vec<_> = next.map(|parts| manifest.next_parts(&upload_ref, parts.to_vec())).collect();
            let last = pages.len() == 0;
            if last {
                let UploadRef { bucket, key, upload } = upload_ref.clone();
                operations.push(guard.clone().protect(Operation::CompleteUpload {
                    bucket,
                    key,
                    upload,
                    manifest: manifest.id(),
                    etag: validated.etag,
                    checksum: validated.checksum.clone(),
                    conditions: conditions.clone(),
                    session: manifest.session(),
                }));
            }
            let outcome = last_or_first_rejection(client.propose(operations).await?);
            match outcome {
                Outcome::Put { .. } => {
                    manifest.keep();
                    return Ok(outcome);
                }
                Outcome::Done if !last => {}
                other => return Ok(other),
            }
        }
    }

    fn output(
        &self,
        version_id: Option<String>,
        etag: &Etag,
        checksum: Option<&Checksum>,
        encryption: Option<&Encryption>,
    ) -> CompleteMultipartUploadOutput {
        let status = EncryptionStatus::new(encryption, None);
        let mut output = CompleteMultipartUploadOutput {
            bucket: Some(self.bucket.clone()),
            key: Some(names::xml_text(self.key.clone())),
            location: Some(self.location.clone()),
            e_tag: Some(names::etag(etag)),
            version_id,
            server_side_encryption: status.method.map(ServerSideEncryption::from_static),
            ssekms_key_id: status.key,
            ..CompleteMultipartUploadOutput::default()
        };
        if let Some(checksum) = checksum {
            names::set_complete_checksum(checksum, &mut output);
        }
        output
    }
}

/// The object's URL, in the addressing style that the client used.
pub fn location(scheme: &str, headers: &HeaderMap, bucket: &str, key: &str) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let key = url_encoding::encode(key);
    match host.strip_prefix(bucket).is_some_and(|domain| domain.starts_with('.')) {
        true => format!("{scheme}://{host}/{key}"),
        false => format!("{scheme}://{host}/{bucket}/{key}"),
    }
}
