//! Tests of `authn::post_signature`.

use cairn_gateway::authn::post_signature::{SIGV4_ALGORITHM, from_form};
use cairn_gateway::protocol::form::Form;
use hmac::{Hmac, KeyInit, Mac};
use s3s::S3Result;
use sha2::Sha256;

fn hmac(key: &[u8], text: &str) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).unwrap().chain_update(text)
}

fn form(fields: &[(&str, &str)]) -> Form {
    let fields = fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    Form { fields, ..Form::default() }
}

fn code<T>(result: S3Result<T>) -> Option<String> {
    result.err().map(|error| error.code().as_str().to_owned())
}

const V4: [(&str, &str); 5] = [
    ("policy", "e30="),
    ("x-amz-algorithm", SIGV4_ALGORITHM),
    ("x-amz-credential", "a/key/20260101/here/s3/aws4_request"),
    ("x-amz-date", "20260101T000000Z"),
    ("x-amz-signature", "c55cf3a9d9f4a7bc0d10a4ac4e9cdf75d2b4e1b42b0ec8cc0ba4b9e6b1b0b0b0"),
];

#[test]
fn incomplete_signature_is_rejected() {
    assert_eq!(from_form(&form(&[("key", "k")])).unwrap(), None);
    let without = |all: &[(&'static str, &'static str)], name: &str| -> Vec<_> {
        all.iter().copied().filter(|(other, _)| *other != name).collect()
    };
    for (left_out, _) in V4 {
        let error_code = code(from_form(&form(&without(&V4, left_out))));
        assert_eq!(error_code.as_deref(), Some("InvalidArgument"), "without {left_out}");
    }
    let v2 = [("policy", "e30="), ("awsaccesskeyid", "k"), ("signature", "s")];
    for (left_out, _) in v2 {
        let error_code = code(from_form(&form(&without(&v2, left_out))));
        assert_eq!(error_code.as_deref(), Some("InvalidArgument"), "without {left_out}");
    }
    assert_eq!(code(from_form(&form(&[&V4[..], &v2[1..]].concat()))).as_deref(), Some("InvalidArgument"));
    for (name, value) in [
        ("x-amz-credential", "key/20260102/here/s3/aws4_request"),
        ("x-amz-credential", "key/20260101/here/ec2/aws4_request"),
        ("x-amz-credential", "20260101/here/s3/aws4_request"),
        ("x-amz-algorithm", "AWS4-ECDSA-P256-SHA256"),
    ] {
        let fields = V4.map(|field| if field.0 == name { (name, value) } else { field });
        assert_eq!(code(from_form(&form(&fields))).as_deref(), Some("InvalidArgument"), "{value}");
    }
}

#[test]
fn only_the_right_secret_region_and_policy_verify() {
    let fields = form(&V4);
    let mut signed = from_form(&fields).unwrap().unwrap();
    assert_eq!((signed.access_key(), signed.is_version_2()), ("a/key", false));
    let steps = ["here", "s3", "aws4_request"];
    let key =
        steps.into_iter().fold(hmac(b"AWS4secret", "20260101"), |mac, step| hmac(&mac.finalize().into_bytes(), step));
    let valid = hex::encode(hmac(&key.finalize().into_bytes(), "e30=").finalize().into_bytes());
    assert_eq!(code(signed.verify("secret", None)).as_deref(), Some("SignatureDoesNotMatch"));
    signed.signature = &valid;
    signed.verify("secret", None).unwrap();
    signed.verify("secret", Some("here")).unwrap();
    assert_eq!(code(signed.verify("secret", Some("there"))).as_deref(), Some("InvalidArgument"));
    assert_eq!(code(signed.verify("other", None)).as_deref(), Some("SignatureDoesNotMatch"));
    signed.policy = "e31=";
    assert_eq!(code(signed.verify("secret", None)).as_deref(), Some("SignatureDoesNotMatch"));
}
