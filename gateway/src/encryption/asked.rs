//! What requests ask of encryption: in their headers, or through their bucket where they say nothing.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::BucketId;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::encryption::{DefaultEncryption, Encryption, KeyHolder};
use cairn_state_machine::{RowError, RowSource};
use http::HeaderMap;
use md5::{Digest as _, Md5};
use s3s::{S3Error, S3Result, s3_error};
use subtle::ConstantTimeEq;

use super::keys::{SealingKey, decoded};
use super::said::Said;
use crate::sent::{self, text};

/// The header that names the method.
pub const METHOD: &str = "x-amz-server-side-encryption";

/// The header that names a master key.
pub const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// The headers of a customer's key: its algorithm, the key, its MD5.
pub const OF_CUSTOMER: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];

/// The same of the source of a copy.
pub const OF_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

/// The only algorithm of customers' keys, and the method of keys that the server chooses.
pub const AES256: &str = "AES256";

/// The method of keys that have a name.
pub const KMS: &str = "aws:kms";

/// The method that encrypts twice.
const KMS_TWICE: &str = "aws:kms:dsse";

/// A key that a customer sends with a request. It is kept nowhere.
#[derive(Debug, Clone)]
pub struct CustomerKey {
    /// What seals data keys with it.
    pub sealing: SealingKey,
    /// Its MD5, as it is answered.
    pub md5: String,
}

/// How something new is to be encrypted.
#[derive(Debug, Clone)]
pub enum Wish {
    /// With a key that only the customer has.
    Customer(CustomerKey),
    /// With the server's.
    Server,
    /// With the master key of this name, or the first one.
    Named(Option<String>),
}

/// What is missing of a customer's key.
fn must_provide(what: &str) -> S3Error {
    s3_error!(
        InvalidArgument,
        "Requests specifying Server Side Encryption with Customer provided keys must provide {what}."
    )
}

impl CustomerKey {
    /// The key that a request sends in these headers, if it sends one.
    pub fn of_headers(headers: &HeaderMap, names: &[&str; 3]) -> S3Result<Option<Self>> {
        let [algorithm, key, md5] = names.map(|name| text(headers, name));
        if algorithm.or(key).or(md5).is_none() {
            return Ok(None);
        }
        match algorithm {
            Some(AES256) => {}
            Some(_) => {
                return Err(s3_error!(
                    InvalidEncryptionAlgorithmError,
                    "The Encryption request you specified is not valid. Supported value: AES256."
                ));
            }
            None => return Err(must_provide("a valid encryption algorithm")),
        }
        let key = key.ok_or_else(|| must_provide("an appropriate secret key"))?;
        let key = decoded(key)
            .ok_or_else(|| s3_error!(InvalidArgument, "The secret key was invalid for the specified algorithm."))?;
        let said = md5.ok_or_else(|| must_provide("the client calculated MD5 of the secret key"))?;
        let md5 = BASE64.encode(Md5::digest(&key[..]));
        if !bool::from(said.as_bytes().ct_eq(md5.as_bytes())) {
            return Err(s3_error!(
                InvalidArgument,
                "The calculated MD5 hash of the key did not match the hash that was provided."
            ));
        }
        Ok(Some(Self { sealing: SealingKey::of_customer(&key), md5 }))
    }
}

impl Wish {
    /// What the request asks for that makes something new; nothing where it leaves that to the bucket.
    pub fn of_headers(headers: &HeaderMap) -> S3Result<Option<Self>> {
        let (method, key) = (text(headers, METHOD), text(headers, KEY_ID));
        if method.is_some() && OF_CUSTOMER.iter().any(|name| sent::has(headers, name)) {
            return Err(s3_error!(
                InvalidArgument,
                "Server Side Encryption with Customer provided key is incompatible with the encryption method specified"
            ));
        }
        if key.is_some() && method.is_none_or(|method| method == AES256) {
            return Err(s3_error!(
                InvalidArgument,
                "Server Side Encryption with AWS KMS managed key requires HTTP header x-amz-server-side-encryption : \
                 aws:kms"
            ));
        }
        match method {
            None => Ok(CustomerKey::of_headers(headers, &OF_CUSTOMER)?.map(Self::Customer)),
            Some(AES256) => Ok(Some(Self::Server)),
            Some(KMS) => Ok(Some(Self::Named(key.map(str::to_owned)))),
            Some(KMS_TWICE) => Err(s3_error!(NotImplemented, "{KMS_TWICE} is not implemented.")),
            Some(_) => Err(s3_error!(InvalidArgument, "The encryption method specified is not supported")),
        }
    }

    /// What a bucket asks for in the place of requests that say nothing.
    pub fn of_bucket<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<Option<Self>, RowError> {
        let row = BucketConfigRow::get(rows, &(bucket, ConfigKind::Encryption))?;
        let Some(BucketConfig::Encryption(DefaultEncryption { holder, key, .. })) = row.map(|row| row.config) else {
            return Ok(None);
        };
        Ok(match holder {
            KeyHolder::Server => Some(Self::Server),
            KeyHolder::Named => Some(Self::Named(key)),
            KeyHolder::Customer => None,
        })
    }
}

/// The name of a master key, from what clients call it: the name itself, or with what AWS puts before it.
pub fn name_of(id: &str) -> &str {
    id.rsplit_once('/').map_or(id, |(_, name)| name)
}

/// Whether a request about an upload repeats what was said when that began, if it says anything of it. AWS refuses that; other servers
/// pass over it, so there are clients that do it.
pub fn judge_repeated(headers: &HeaderMap, kept: Option<&Encryption>) -> S3Result<()> {
    let (method, key) = (text(headers, METHOD), text(headers, KEY_ID).map(name_of));
    let said = Said::of(kept, None);
    let same = method.is_none_or(|method| said.method == Some(method))
        && key.is_none_or(|key| said.key.as_deref() == Some(key));
    if same { Ok(()) } else { Err(s3_error!(InvalidArgument, "An upload is encrypted as was said when it began.")) }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    const MD5: &str = "tP/LI3N87DFaSk0aoqYgzg==";

    fn headers(sent: &[(&'static str, &'static str)]) -> HeaderMap {
        let named = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        sent.iter().map(named).collect()
    }

    fn code<T>(result: S3Result<T>) -> Option<String> {
        result.err().map(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn a_customers_key_comes_with_its_algorithm_and_its_md5() {
        for names in [OF_CUSTOMER, OF_SOURCE] {
            let [algorithm, key, md5] = names;
            let sent = [(algorithm, AES256), (key, KEY), (md5, MD5)];
            assert_eq!(CustomerKey::of_headers(&headers(&sent), &names).unwrap().unwrap().md5, MD5);
            assert!(CustomerKey::of_headers(&headers(&[]), &names).unwrap().is_none());
            for (sent, expected) in [
                (&sent[1..], "InvalidArgument"),
                (&sent[..1], "InvalidArgument"),
                (&sent[..2], "InvalidArgument"),
                (&[(algorithm, "aes256"), sent[1], sent[2]], "InvalidEncryptionAlgorithmError"),
                (&[sent[0], (key, "AAECAw=="), sent[2]], "InvalidArgument"),
                (&[sent[0], (key, "no BASE64"), sent[2]], "InvalidArgument"),
                (&[sent[0], sent[1], (md5, "1B2M2Y8AsgTpgAmY7PhCfg==")], "InvalidArgument"),
            ] {
                let refused = CustomerKey::of_headers(&headers(sent), &names);
                assert_eq!(code(refused).as_deref(), Some(expected), "{sent:?}");
            }
        }
    }

    #[test]
    fn an_upload_hears_the_same_again_or_nothing() {
        let kept = |holder| Encryption { holder, master: Some("mine".into()), sealed: vec![1].into() };
        let (server, named) = (kept(KeyHolder::Server), kept(KeyHolder::Named));
        for (sent, kept, same) in [
            (&[][..], Some(&server), true),
            (&[(METHOD, AES256)], Some(&server), true),
            (&[(METHOD, AES256)], None, false),
            (&[(METHOD, KMS)], Some(&server), false),
            (&[(METHOD, KMS)], Some(&named), true),
            (&[(METHOD, KMS), (KEY_ID, "alias/mine")], Some(&named), true),
            (&[(METHOD, KMS), (KEY_ID, "other")], Some(&named), false),
        ] {
            assert_eq!(judge_repeated(&headers(sent), kept).is_ok(), same, "{sent:?} {kept:?}");
        }
    }

    #[test]
    fn requests_ask_for_one_way_or_none() {
        let [algorithm, key, md5] = OF_CUSTOMER;
        let wish = |sent: &[(&'static str, &'static str)]| Wish::of_headers(&headers(sent));
        assert!(wish(&[]).unwrap().is_none());
        assert!(matches!(wish(&[(METHOD, AES256)]), Ok(Some(Wish::Server))));
        assert!(matches!(wish(&[(METHOD, KMS)]), Ok(Some(Wish::Named(None)))));
        let named = wish(&[(METHOD, KMS), (KEY_ID, "mine")]);
        assert!(matches!(named, Ok(Some(Wish::Named(Some(name)))) if name == "mine"));
        assert!(matches!(wish(&[(algorithm, AES256), (key, KEY), (md5, MD5)]), Ok(Some(Wish::Customer(_)))));
        for (sent, expected) in [
            (&[(METHOD, "aes256")][..], "InvalidArgument"),
            (&[(METHOD, KMS_TWICE)], "NotImplemented"),
            (&[(KEY_ID, "mine")], "InvalidArgument"),
            (&[(METHOD, AES256), (KEY_ID, "mine")], "InvalidArgument"),
            (&[(METHOD, AES256), (algorithm, AES256), (key, KEY), (md5, MD5)], "InvalidArgument"),
        ] {
            assert_eq!(code(wish(sent)).as_deref(), Some(expected), "{sent:?}");
        }
    }
}
