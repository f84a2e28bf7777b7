//! The default encryption of a bucket: GetBucketEncryption and PutBucketEncryption.

use cairn_objects::encryption::{AES256, KMS};
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::encryption::{DefaultEncryption, KeyHolder};
use s3s::dto::{
    GetBucketEncryptionOutput, PutBucketEncryptionInput, ServerSideEncryption, ServerSideEncryptionByDefault,
    ServerSideEncryptionConfiguration, ServerSideEncryptionRule,
};
use s3s::{S3ErrorCode, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;
use crate::s3::bucket::unsupported;

pub fn get(decision: &Decision) -> Result<GetBucketEncryptionOutput, GatewayError> {
    match decision.config(ConfigKind::Encryption)? {
        Some(BucketConfig::Encryption(encryption)) => Ok(GetBucketEncryptionOutput {
            server_side_encryption_configuration: Some(ServerSideEncryptionConfiguration {
                rules: vec![to_s3(encryption)],
            }),
        }),
        _ => Err(unsupported::not_found(
            S3ErrorCode::ServerSideEncryptionConfigurationNotFoundError,
            "The server side encryption configuration was not found",
        )
        .into()),
    }
}

pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: PutBucketEncryptionInput,
) -> Result<(), GatewayError> {
    let encryption = from_s3(input.server_side_encryption_configuration)?;
    // As on AWS, the key name is checked only when an object is written. Without any master key, every write would
    // fail.
    context.objects.keys().default_master_key()?;
    authorized.put_config(BucketConfig::Encryption(encryption)).await
}

pub(super) fn normalize(sent: ServerSideEncryptionConfiguration) -> S3Result<ServerSideEncryptionConfiguration> {
    Ok(ServerSideEncryptionConfiguration { rules: vec![to_s3(from_s3(sent)?)] })
}

pub fn from_s3(sent: ServerSideEncryptionConfiguration) -> S3Result<DefaultEncryption> {
    let [rule] = <[ServerSideEncryptionRule; 1]>::try_from(sent.rules).map_err(|_| s3_error!(MalformedXML))?;
    // Blocking no type is the default behavior.
    let blocked = rule.blocked_encryption_types.and_then(|blocked| blocked.encryption_type).unwrap_or_default();
    if blocked.iter().any(|kind| kind.as_str() != "NONE") {
        return Err(s3_error!(NotImplemented, "BlockedEncryptionTypes is not implemented."));
    }
    let chosen = rule.apply_server_side_encryption_by_default.ok_or_else(|| s3_error!(MalformedXML))?;
    let key = chosen.kms_master_key_id;
    let holder = match chosen.sse_algorithm.as_str() {
        AES256 if key.is_some() => {
            return Err(s3_error!(
                InvalidArgument,
                "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms"
            ));
        }
        AES256 => KeyHolder::Server,
        KMS => KeyHolder::Named,
        ServerSideEncryption::AWS_KMS_DSSE => {
            return Err(s3_error!(NotImplemented, "aws:kms:dsse is not implemented."));
        }
        _ => return Err(s3_error!(MalformedXML)),
    };
    Ok(DefaultEncryption { holder, key, bucket_key: rule.bucket_key_enabled.unwrap_or(false) })
}

pub fn to_s3(DefaultEncryption { holder, key, bucket_key }: DefaultEncryption) -> ServerSideEncryptionRule {
    let method = match holder {
        KeyHolder::Named => KMS,
        KeyHolder::Server | KeyHolder::Customer => AES256,
    };
    ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(ServerSideEncryptionByDefault {
            kms_master_key_id: key,
            sse_algorithm: ServerSideEncryption::from_static(method),
        }),
        blocked_encryption_types: None,
        bucket_key_enabled: Some(bucket_key),
    }
}
