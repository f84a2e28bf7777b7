//! Tests of `s3::sse::request`.

use cairn_gateway::s3::sse::request::{
    COPY_SOURCE_KEY_HEADERS, CUSTOMER_KEY_HEADERS, KEY_ID_HEADER, KMS_DSSE, METHOD_HEADER, customer_key,
    encryption_mode, validate_repeated,
};
use cairn_objects::encryption::{AES256, EncryptionMode, KMS};
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::S3Result;

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const MD5: &str = "tP/LI3N87DFaSk0aoqYgzg==";

fn headers(sent: &[(&'static str, &'static str)]) -> HeaderMap {
    let named =
        |(name, value): &(&'static str, &'static str)| (HeaderName::from_static(name), HeaderValue::from_static(value));
    sent.iter().map(named).collect()
}

fn code<T>(result: S3Result<T>) -> Option<String> {
    result.err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn customer_key_requires_algorithm_and_md5() {
    for names in [CUSTOMER_KEY_HEADERS, COPY_SOURCE_KEY_HEADERS] {
        let [algorithm, key, md5] = names;
        let sent = [(algorithm, AES256), (key, KEY), (md5, MD5)];
        assert_eq!(customer_key(&headers(&sent), &names).unwrap().unwrap().md5, MD5);
        assert!(customer_key(&headers(&[]), &names).unwrap().is_none());
        for (sent, expected) in [
            (&sent[1..], "InvalidArgument"),
            (&sent[..1], "InvalidArgument"),
            (&sent[..2], "InvalidArgument"),
            (&[(algorithm, "aes256"), sent[1], sent[2]], "InvalidEncryptionAlgorithmError"),
            (&[sent[0], (key, "AAECAw=="), sent[2]], "InvalidArgument"),
            (&[sent[0], (key, "no BASE64"), sent[2]], "InvalidArgument"),
            (&[sent[0], sent[1], (md5, "1B2M2Y8AsgTpgAmY7PhCfg==")], "InvalidArgument"),
        ] {
            let rejected = customer_key(&headers(sent), &names);
            assert_eq!(code(rejected).as_deref(), Some(expected), "{sent:?}");
        }
    }
}

#[test]
fn repeated_encryption_headers_must_match_upload() {
    let stored = |holder| Encryption { holder, master: Some("mine".into()), wrapped_key: vec![1].into() };
    let (server, named) = (stored(KeyHolder::Server), stored(KeyHolder::Named));
    for (sent, stored, same) in [
        (&[][..], Some(&server), true),
        (&[(METHOD_HEADER, AES256)], Some(&server), true),
        (&[(METHOD_HEADER, AES256)], None, false),
        (&[(METHOD_HEADER, KMS)], Some(&server), false),
        (&[(METHOD_HEADER, KMS)], Some(&named), true),
        (&[(METHOD_HEADER, KMS), (KEY_ID_HEADER, "alias/mine")], Some(&named), true),
        (&[(METHOD_HEADER, KMS), (KEY_ID_HEADER, "before-rewrap")], Some(&named), true),
        (&[(KEY_ID_HEADER, "mine")], Some(&server), false),
    ] {
        assert_eq!(validate_repeated(&headers(sent), stored).is_ok(), same, "{sent:?} {stored:?}");
    }
}

#[test]
fn at_most_one_encryption_mode_is_allowed() {
    let [algorithm, key, md5] = CUSTOMER_KEY_HEADERS;
    let mode = |sent: &[(&'static str, &'static str)]| encryption_mode(&headers(sent));
    assert!(mode(&[]).unwrap().is_none());
    assert!(matches!(mode(&[(METHOD_HEADER, AES256)]), Ok(Some(EncryptionMode::Server))));
    assert!(matches!(mode(&[(METHOD_HEADER, KMS)]), Ok(Some(EncryptionMode::Named(None)))));
    let named = mode(&[(METHOD_HEADER, KMS), (KEY_ID_HEADER, "mine")]);
    assert!(matches!(named, Ok(Some(EncryptionMode::Named(Some(name)))) if name == "mine"));
    assert!(matches!(mode(&[(algorithm, AES256), (key, KEY), (md5, MD5)]), Ok(Some(EncryptionMode::Customer(_)))));
    for (sent, expected) in [
        (&[(METHOD_HEADER, "aes256")][..], "InvalidArgument"),
        (&[(METHOD_HEADER, KMS_DSSE)], "NotImplemented"),
        (&[(KEY_ID_HEADER, "mine")], "InvalidArgument"),
        (&[(METHOD_HEADER, AES256), (KEY_ID_HEADER, "mine")], "InvalidArgument"),
        (&[(METHOD_HEADER, AES256), (algorithm, AES256), (key, KEY), (md5, MD5)], "InvalidArgument"),
    ] {
        assert_eq!(code(mode(sent)).as_deref(), Some(expected), "{sent:?}");
    }
}
