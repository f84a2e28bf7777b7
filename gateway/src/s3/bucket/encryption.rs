//! The default encryption of a bucket, and whether it blocks SSE-C: GetBucketEncryption and PutBucketEncryption.

use cairn_objects::encryption::{AES256, KMS};
use cairn_state_machine::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::encryption::{DefaultEncryption, KeyHolder};
use s3s::dto::{
    BlockedEncryptionTypes, EncryptionType, GetBucketEncryptionOutput, PutBucketEncryptionInput, ServerSideEncryption,
    ServerSideEncryptionByDefault, ServerSideEncryptionConfiguration, ServerSideEncryptionRule,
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

/// A rule can omit the default encryption or the blocked types. The bucket then keeps what it has, so that setting one protection does
/// not remove the other.
pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: PutBucketEncryptionInput,
) -> Result<(), GatewayError> {
    let sent = from_s3(input.server_side_encryption_configuration)?;
    // Default encryption needs a master key on the server, or every write would fail. As on AWS, a key that the rule names is not
    // checked here, but on each write.
    if sent.holder.is_some() {
        context.objects.keys().default_master_key()?;
    }
    let change = |decision: &Decision| {
        let stored = DefaultEncryption::read(decision.view(), decision.bucket())?;
        let blocks_customer_keys = sent.blocks_customer_keys.or(stored.blocks_customer_keys);
        let default = if sent.holder.is_some() { sent.clone() } else { stored };
        let config = BucketConfig::Encryption(DefaultEncryption { blocks_customer_keys, ..default });
        Ok(Operation::PutBucketConfig { id: decision.bucket(), config })
    };
    authorized.change_bucket(change).await
}

pub(super) fn normalize(sent: ServerSideEncryptionConfiguration) -> S3Result<ServerSideEncryptionConfiguration> {
    Ok(ServerSideEncryptionConfiguration { rules: vec![to_s3(from_s3(sent)?)] })
}

pub fn from_s3(sent: ServerSideEncryptionConfiguration) -> S3Result<DefaultEncryption> {
    let [rule] = <[ServerSideEncryptionRule; 1]>::try_from(sent.rules).map_err(|_| s3_error!(MalformedXML))?;
    let blocked = rule.blocked_encryption_types.and_then(|blocked| blocked.encryption_type).unwrap_or_default();
    let blocks_customer_keys = match Vec::from_iter(blocked.iter().map(EncryptionType::as_str))[..] {
        [] => None,
        [EncryptionType::NONE] => Some(false),
        [EncryptionType::SSE_C] => Some(true),
        _ => return Err(s3_error!(InvalidArgument, "BlockedEncryptionTypes must be either SSE-C or NONE.")),
    };
    let Some(chosen) = rule.apply_server_side_encryption_by_default else {
        blocks_customer_keys.ok_or_else(|| s3_error!(MalformedXML))?;
        return Ok(DefaultEncryption { blocks_customer_keys, ..DefaultEncryption::default() });
    };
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
    let bucket_key = rule.bucket_key_enabled.unwrap_or(false);
    Ok(DefaultEncryption { holder: Some(holder), key, bucket_key, blocks_customer_keys })
}

pub fn to_s3(stored: DefaultEncryption) -> ServerSideEncryptionRule {
    let DefaultEncryption { holder, key, bucket_key, blocks_customer_keys } = stored;
    let default = holder.map(|holder| ServerSideEncryptionByDefault {
        kms_master_key_id: key,
        sse_algorithm: ServerSideEncryption::from_static(if holder == KeyHolder::Named { KMS } else { AES256 }),
    });
    let blocked = blocks_customer_keys.map(|blocks| {
        let name = if blocks { EncryptionType::SSE_C } else { EncryptionType::NONE };
        BlockedEncryptionTypes { encryption_type: Some(vec![EncryptionType::from_static(name)]) }
    });
    ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: default,
        blocked_encryption_types: blocked,
        bucket_key_enabled: Some(bucket_key),
    }
}
