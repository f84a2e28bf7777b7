//! Signed JSON Web Tokens (RFC 7515) and JSON Web Key Sets (RFC 7517).
//!
//! Only asymmetric algorithms are accepted, and each only with its own type of key. Keys and key URLs in a token's header are
//! ignored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::{Map, Value};

use super::SsoError;

/// The longest web identity token that AWS accepts.
const TOKEN_BYTES_MAX: usize = 20_000;

/// The limit on `{` and `[` in a token's JSON, even within strings. Each object or array takes hundreds of bytes once parsed.
const BRACKETS_MAX: usize = 512;

const KEYS_MAX: usize = 100;

/// The size of the modulus of an 8192-bit RSA key, the largest key that is supported.
const KEY_FIELD_BYTES_MAX: usize = 1024;

const KEY_ID_BYTES_MAX: usize = 256;

/// How many keys are tried for one token. This matters only for a token without a key id.
const CANDIDATES_MAX: usize = 4;

pub(super) type Object = Map<String, Value>;

#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    /// An elliptic curve algorithm, with the name of the curve that the key must be on.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl Algorithm {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "EdDSA" => Self::Curve("Ed25519", &signature::ED25519),
            _ => return None,
        })
    }
}

/// A well-formed token whose signature has not been verified.
pub(super) struct Token<'t> {
    algorithm: Algorithm,
    algorithm_name: String,
    key_id: Option<String>,
    issuer: Option<String>,
    /// Kept in Base64, which is smaller than parsed JSON: any client can send tokens that wait while the provider's keys are
    /// fetched.
    payload: &'t str,
    signed: &'t str,
    signature: Vec<u8>,
}

fn decode_object(part: &str) -> Option<Object> {
    let json = BASE64.decode(part).ok()?;
    if json.iter().filter(|byte| matches!(byte, b'{' | b'[')).count() > BRACKETS_MAX {
        return None;
    }
    serde_json::from_slice(&json).ok()
}

impl<'t> Token<'t> {
    pub fn parse(text: &'t str) -> Result<Self, SsoError> {
        const MALFORMED: SsoError = SsoError::InvalidToken("it is not a signed JSON Web Token");
        if text.len() > TOKEN_BYTES_MAX {
            return Err(SsoError::InvalidToken("it is too long"));
        }
        // SDKs send the content of a token file with its final newline.
        let (signed, signature) = text.trim_ascii().rsplit_once('.').ok_or(MALFORMED)?;
        let (header, payload) = signed.split_once('.').ok_or(MALFORMED)?;
        let (header, claims) = decode_object(header).zip(decode_object(payload)).ok_or(MALFORMED)?;
        if header.contains_key("crit") {
            return Err(SsoError::InvalidToken("it requires an unsupported extension"));
        }
        let name = string(&header, "alg").unwrap_or_default();
        Ok(Self {
            algorithm: Algorithm::from_name(name).ok_or(SsoError::InvalidToken("its algorithm is not accepted"))?,
            algorithm_name: name.to_owned(),
            key_id: string(&header, "kid").map(str::to_owned),
            issuer: string(&claims, "iss").map(str::to_owned),
            payload,
            signed,
            signature: BASE64.decode(signature).map_err(|_| MALFORMED)?,
        })
    }

    /// The `iss` claim. It cannot be trusted yet, and only selects the provider whose keys must verify the token.
    pub fn unverified_issuer(&self) -> Option<&str> {
        self.issuer.as_deref()
    }

    /// The payload, if one of the keys signed it.
    pub fn verify(&self, keys: &KeySet) -> Option<Object> {
        let candidates = keys.0.iter().filter(|key| {
            (self.key_id.is_none() || key.id == self.key_id)
                && key.algorithm.as_ref().is_none_or(|name| *name == self.algorithm_name)
        });
        let (message, signature) = (self.signed.as_bytes(), self.signature.as_slice());
        let results = candidates.filter_map(|key| match (&key.material, self.algorithm) {
            (Material::Rsa { n, e }, Algorithm::Rsa(parameters)) => {
                Some(RsaPublicKeyComponents { n, e }.verify(parameters, message, signature))
            }
            (Material::Curve { name, point }, Algorithm::Curve(curve, algorithm)) if *name == curve => {
                Some(UnparsedPublicKey::new(algorithm, point).verify(message, signature))
            }
            _ => None,
        });
        results.take(CANDIDATES_MAX).any(|result| result.is_ok()).then_some(self.payload).and_then(decode_object)
    }
}

/// The public keys of a provider. There is at least one.
#[derive(Debug)]
pub(super) struct KeySet(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the key may be used with.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Debug)]
enum Material {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    Curve { name: &'static str, point: Vec<u8> },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum KeySetError {
    #[error("it is not a JSON Web Key Set with an RSA, P-256, P-384 or Ed25519 key for signatures")]
    NoKey,
    #[error("it has more than {KEYS_MAX} keys")]
    TooManyKeys,
    #[error("it contains a private key")]
    PrivateKey,
}

impl KeySet {
    /// Skips the keys of other types and purposes, as RFC 7517 recommends.
    pub fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let document: Value = serde_json::from_slice(json).map_err(|_| KeySetError::NoKey)?;
        let listed = document["keys"].as_array().ok_or(KeySetError::NoKey)?;
        if listed.len() > KEYS_MAX {
            return Err(KeySetError::TooManyKeys);
        }
        if listed.iter().any(|key| key.get("d").is_some() || key.get("k").is_some()) {
            return Err(KeySetError::PrivateKey);
        }
        let keys: Vec<_> = listed.iter().filter_map(Value::as_object).filter_map(Key::parse).collect();
        if keys.is_empty() { Err(KeySetError::NoKey) } else { Ok(Self(keys)) }
    }
}

impl Key {
    fn parse(key: &Object) -> Option<Self> {
        let (id, algorithm) = (string(key, "kid"), string(key, "alg"));
        if string(key, "use").is_some_and(|purpose| purpose != "sig")
            || id.is_some_and(|id| id.len() > KEY_ID_BYTES_MAX)
            || algorithm.is_some_and(|name| Algorithm::from_name(name).is_none())
        {
            return None;
        }
        let bytes = |field: &str| {
            let decoded = BASE64.decode(string(key, field)?.trim_end_matches('=')).ok()?;
            (decoded.len() <= KEY_FIELD_BYTES_MAX).then_some(decoded)
        };
        // Some providers prefix a zero byte, which ring rejects.
        let integer = |field: &str| Some(Vec::from_iter(bytes(field)?.into_iter().skip_while(|byte| *byte == 0)));
        let uncompressed_point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let material = match (string(key, "kty")?, string(key, "crv")) {
            ("RSA", _) => Material::Rsa { n: integer("n")?, e: integer("e")? },
            ("EC", Some("P-256")) => Material::Curve { name: "P-256", point: uncompressed_point()? },
            ("EC", Some("P-384")) => Material::Curve { name: "P-384", point: uncompressed_point()? },
            ("OKP", Some("Ed25519")) => Material::Curve { name: "Ed25519", point: bytes("x")? },
            _ => return None,
        };
        Some(Self { id: id.map(str::to_owned), algorithm: algorithm.map(str::to_owned), material })
    }
}

pub(super) fn string<'o>(object: &'o Object, name: &str) -> Option<&'o str> {
    object.get(name)?.as_str()
}
