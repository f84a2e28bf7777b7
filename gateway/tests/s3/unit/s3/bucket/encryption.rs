//! Tests of `s3::bucket::encryption`.

use cairn_gateway::s3::bucket::encryption::{from_s3, to_s3};
use cairn_objects::encryption::{AES256, KMS};
use s3s::dto::{
    BlockedEncryptionTypes, EncryptionType, ServerSideEncryption, ServerSideEncryptionByDefault,
    ServerSideEncryptionConfiguration, ServerSideEncryptionRule,
};

fn rule(method: &'static str, key: Option<&str>) -> ServerSideEncryptionRule {
    ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(ServerSideEncryptionByDefault {
            kms_master_key_id: key.map(str::to_owned),
            sse_algorithm: ServerSideEncryption::from_static(method),
        }),
        blocked_encryption_types: None,
        bucket_key_enabled: Some(true),
    }
}

#[test]
fn valid_configuration_round_trips() {
    for sent in [rule(AES256, None), rule(KMS, None), rule(KMS, Some("alias/mine"))] {
        let parsed = from_s3(ServerSideEncryptionConfiguration { rules: vec![sent.clone()] }).unwrap();
        assert!(parsed.is_valid());
        assert_eq!(to_s3(parsed), sent);
    }
    let blocking = |kind| ServerSideEncryptionRule {
        blocked_encryption_types: Some(BlockedEncryptionTypes {
            encryption_type: Some(vec![EncryptionType::from_static(kind)]),
        }),
        ..rule(AES256, None)
    };
    for sent in [blocking("NONE"), blocking("SSE-C")] {
        assert_eq!(to_s3(from_s3(ServerSideEncryptionConfiguration { rules: vec![sent.clone()] }).unwrap()), sent);
    }
    for (rules, code) in [
        (vec![blocking("SSE-KMS")], "InvalidArgument"),
        (vec![], "MalformedXML"),
        (vec![rule(AES256, None), rule(KMS, None)], "MalformedXML"),
        (vec![rule("aes256", None)], "MalformedXML"),
        (vec![rule(AES256, Some("mine"))], "InvalidArgument"),
        (vec![rule("aws:kms:dsse", None)], "NotImplemented"),
        (vec![ServerSideEncryptionRule::default()], "MalformedXML"),
    ] {
        let rejected = from_s3(ServerSideEncryptionConfiguration { rules }).unwrap_err();
        assert_eq!(rejected.code().as_str(), code);
    }
}
