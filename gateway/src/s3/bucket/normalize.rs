//! Validates a bucket configuration without a request, so that `cairn apply` can check a whole file before it changes anything.

use s3s::dto::{
    BucketLifecycleConfiguration, BucketLoggingStatus, CORSConfiguration, OwnershipControls,
    PublicAccessBlockConfiguration, ServerSideEncryptionConfiguration, Tagging,
};
use s3s::{S3Result, s3_error, xml};

use super::{cors, encryption, lifecycle, lock, logging, ownership, website};
use crate::protocol::tags::{self, BUCKET_TAGS_MAX};

/// Why a PUT request would reject a configuration.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBucketConfiguration(String);

/// Returns the XML that `GET /bucket?subresource` would return after a PUT of `document`. Checks that depend on the state of the
/// server are left to that request.
pub fn normalize_bucket_configuration(
    subresource: &str,
    document: &str,
) -> Result<Vec<u8>, InvalidBucketConfiguration> {
    let normalized = match subresource {
        "cors" => convert(document, |sent: CORSConfiguration| {
            Ok(CORSConfiguration { cors_rules: cors::parse(sent.cors_rules)?.into_iter().map(cors::to_s3).collect() })
        }),
        "encryption" => convert(document, |sent| {
            Ok(ServerSideEncryptionConfiguration { rules: vec![encryption::to_s3(encryption::from_s3(sent)?)] })
        }),
        "lifecycle" => convert(document, |sent: BucketLifecycleConfiguration| {
            let rules = lifecycle::parse(sent.rules)?.into_iter().map(lifecycle::to_s3).collect();
            Ok(BucketLifecycleConfiguration { rules })
        }),
        "logging" => convert(document, |sent: BucketLoggingStatus| {
            let parsed = sent.logging_enabled.map(logging::parse).transpose()?;
            let logging_enabled = parsed.map(|(target, prefix, format)| logging::to_s3(&target, prefix, format));
            Ok(BucketLoggingStatus { logging_enabled })
        }),
        "object-lock" => convert(document, |sent| Ok(lock::to_s3(&lock::from_s3(Some(sent))?))),
        "ownershipControls" => convert(document, |sent: OwnershipControls| ownership::from_s3(&sent).map(|_| sent)),
        "publicAccessBlock" => convert(document, |sent: PublicAccessBlockConfiguration| {
            let or_false = |flag: Option<bool>| flag.or(Some(false));
            Ok(PublicAccessBlockConfiguration {
                block_public_acls: or_false(sent.block_public_acls),
                block_public_policy: or_false(sent.block_public_policy),
                ignore_public_acls: or_false(sent.ignore_public_acls),
                restrict_public_buckets: or_false(sent.restrict_public_buckets),
            })
        }),
        "tagging" => convert(document, |sent: Tagging| {
            Ok(Tagging { tag_set: tags::to_tag_set(tags::from_tag_set(sent.tag_set, BUCKET_TAGS_MAX)?) })
        }),
        "website" => convert(document, |sent| Ok(website::to_s3(website::parse(sent)?))),
        _ => Err(s3_error!(NotImplemented, "{subresource} is not a bucket configuration")),
    };
    normalized.map_err(|error| {
        let message = error.message().unwrap_or("a value is missing or invalid, or two values exclude each other");
        InvalidBucketConfiguration(message.to_owned())
    })
}

fn convert<T>(document: &str, normalize: impl FnOnce(T) -> S3Result<T>) -> S3Result<Vec<u8>>
where
    T: for<'xml> xml::Deserialize<'xml> + xml::Serialize,
{
    let sent = T::deserialize(&mut xml::Deserializer::new(document.as_bytes())).map_err(|error| match error {
        xml::DeError::MissingField => s3_error!(MalformedXML, "a required value is missing"),
        _ => s3_error!(MalformedXML, "a value has the wrong type or format"),
    })?;
    let mut normalized = Vec::new();
    let written = normalize(sent)?.serialize(&mut xml::Serializer::new(&mut normalized));
    written.map_err(|error| s3_error!(InternalError, "{error}"))?;
    Ok(normalized)
}
