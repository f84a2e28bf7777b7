//! Tests of `s3::sse`.

mod request;

use cairn_core::entropy::SeededEntropy;
use cairn_gateway::GatewayError;
use cairn_objects::encryption::keys::WrappingKey;
use cairn_objects::encryption::{CustomerKey, EncryptionMode, KeyManager, WrappedDataKey};
use cairn_objects::{MasterKeys, ObjectError};
use s3s::S3Error;

const KEYS: &str = "new AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\nold //////////////////////////////////////////8=";

fn data_keys(text: &str) -> KeyManager {
    let masters = if text.is_empty() { MasterKeys::default() } else { MasterKeys::parse(text).unwrap() };
    KeyManager::new(masters, SeededEntropy::new(1))
}

fn customer(byte: u8) -> CustomerKey {
    CustomerKey { wrapping: WrappingKey::from_customer_key(&[byte; 32]), md5: format!("of {byte}") }
}

fn code<T>(result: Result<T, ObjectError>) -> Option<String> {
    result.err().map(|error| S3Error::from(GatewayError::from(error)).code().as_str().to_owned())
}

#[tokio::test]
async fn data_key_unwraps_only_with_its_master_key() {
    let both = data_keys(KEYS);
    for (mode, name) in [
        (EncryptionMode::Server, "new"),
        (EncryptionMode::Named(None), "new"),
        (EncryptionMode::Named(Some("old".into())), "old"),
        (EncryptionMode::Named(Some("arn:aws:kms:eu-north-1:1:key/old".into())), "old"),
    ] {
        let WrappedDataKey { data, encryption, .. } = both.generate(&mode).await.unwrap();
        assert!(encryption.is_valid());
        assert_eq!(encryption.master.as_deref(), Some(name));
        assert_eq!(both.unwrap_key(Some(&encryption), None).await.unwrap().unwrap().as_bytes(), data.as_bytes());
        assert_eq!(
            code(both.unwrap_key(Some(&encryption), Some(&customer(1))).await).as_deref(),
            Some("InvalidRequest")
        );
        for others in ["", "other AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="] {
            let without = data_keys(others);
            let lost = without.unwrap_key(Some(&encryption), None).await.unwrap_err();
            assert!(matches!(&lost, ObjectError::NoMasterKey { name: missing } if missing == name), "{lost}");
            without.check_access(Some(&encryption), None).unwrap();
        }
    }
    let unknown = both.generate(&EncryptionMode::Named(Some("third".into()))).await.unwrap_err();
    assert_eq!(S3Error::from(GatewayError::from(unknown)).code().as_str(), "KMS.NotFoundException");
    let none = data_keys("").generate(&EncryptionMode::Server).await.unwrap_err();
    assert_eq!(S3Error::from(GatewayError::from(none)).code().as_str(), "NotImplemented");
}

#[tokio::test]
async fn data_key_unwraps_only_with_its_customer_key() {
    let keys = data_keys("");
    let WrappedDataKey { data, encryption, .. } = keys.generate(&EncryptionMode::Customer(customer(1))).await.unwrap();
    assert!(encryption.is_valid());
    assert_eq!(
        keys.unwrap_key(Some(&encryption), Some(&customer(1))).await.unwrap().unwrap().as_bytes(),
        data.as_bytes()
    );
    for (sent, expected) in [(None, "InvalidRequest"), (Some(&customer(2)), "AccessDenied")] {
        assert_eq!(code(keys.unwrap_key(Some(&encryption), sent).await).as_deref(), Some(expected));
        assert_eq!(code(keys.check_access(Some(&encryption), sent)).as_deref(), Some(expected));
    }
    assert!(keys.unwrap_key(None, None).await.unwrap().is_none());
    assert_eq!(code(keys.unwrap_key(None, Some(&customer(1))).await).as_deref(), Some("InvalidRequest"));
}
