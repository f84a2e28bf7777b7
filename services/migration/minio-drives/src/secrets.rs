//! MinIO's secrets, and the keys that they protect.
//!
//! ```text
//! KMS key -> data key, or the SSE-C key -> object key -> keys of the parts and of the ETag
//! KMS key -> data key, or the root credentials -> IAM file
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::aead::{AES_256_GCM, CHACHA20_POLY1305};
use ring::hmac;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::SYSTEM_DIRECTORY;
use crate::dare::{self, SecretBytes};
use crate::encrypted_stream::{self, ARGON2_AES, ARGON2_CHACHA, Encrypted};
use crate::error::{Result, unreadable};
use crate::version::Metadata;

const SEAL_ALGORITHM: &str = "DAREv2-HMAC-SHA256";

/// Bounds the JSON around a sealed key, and an encryption context.
const FIELD_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Default)]
pub struct Secrets {
    /// `USER:PASSWORD` of MinIO's root user.
    pub root: Option<Zeroizing<String>>,
    pub kms: Option<KmsKey>,
    /// The SSE-C keys. Each is tried in turn on an object that is encrypted with SSE-C.
    pub customer_keys: Vec<Zeroizing<[u8; 32]>>,
}

/// The value of `MINIO_KMS_SECRET_KEY`.
#[derive(Clone)]
pub struct KmsKey {
    pub name: String,
    pub key: Zeroizing<[u8; 32]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a KMS key must have the form NAME:BASE64, with a key of 32 bytes")]
pub struct InvalidKmsKey;

#[derive(Clone, PartialEq, Eq)]
pub enum Encryption {
    /// SSE-S3.
    Server,
    /// SSE-KMS, with the name of the key.
    Kms(String),
    /// SSE-C, with the customer's key if it is among the secrets.
    Customer(Option<Zeroizing<[u8; 32]>>),
}

#[derive(Clone)]
pub(crate) struct ObjectKey {
    key: SecretBytes,
    is_multipart: bool,
}

macro_rules! opaque_debug {
    ($($name:ident),*) => {$(
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

opaque_debug!(Secrets, KmsKey, Encryption, ObjectKey);

fn secret(bytes: &[u8]) -> Option<SecretBytes> {
    bytes.try_into().ok().map(Zeroizing::new)
}

fn derive(key: &[u8; 32], input: &[u8]) -> SecretBytes {
    secret(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input).as_ref()).expect("SHA-256 has 32 bytes")
}

fn binary(field: &Value) -> Option<Vec<u8>> {
    BASE64.decode(field.as_str()?).ok()
}

/// An encryption context is authenticated as associated data, so its JSON must be escaped exactly as MinIO does.
fn encode_context(context: &BTreeMap<String, String>) -> String {
    let quote = |text: &str| {
        String::from_iter(text.chars().map(|character| match character {
            '"' | '\\' | '\n' | '\r' | '\t' => character.escape_default().to_string(),
            ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => format!("\\u{:04x}", u32::from(character)),
            _ => character.to_string(),
        }))
    };
    let members = context.iter().map(|(name, value)| format!("\"{}\":\"{}\"", quote(name), quote(value)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

impl FromStr for KmsKey {
    type Err = InvalidKmsKey;

    fn from_str(text: &str) -> Result<Self, InvalidKmsKey> {
        let (name, key) = text.trim().split_once(':').ok_or(InvalidKmsKey)?;
        let key = Zeroizing::new(BASE64.decode(key).map_err(|_| InvalidKmsKey)?);
        Ok(Self { name: name.to_owned(), key: secret(&key).ok_or(InvalidKmsKey)? })
    }
}

impl KmsKey {
    /// A sealed data key is ciphertext | IV (16) | nonce (12). Before 2024 it was JSON with these fields.
    fn unseal(&self, sealed: &[u8], context: &BTreeMap<String, String>) -> Option<SecretBytes> {
        let json = serde_json::from_slice(sealed).unwrap_or(Value::Null);
        let mut sealed = Zeroizing::new(match json.is_object() {
            true => [binary(&json["bytes"])?, binary(&json["iv"])?, binary(&json["nonce"])?].concat(),
            false => sealed.to_vec(),
        });
        let (rest, nonce) = sealed.split_last_chunk_mut::<12>()?;
        let (ciphertext, iv) = rest.split_last_chunk_mut::<16>()?;
        let (cipher, key) = match json["aead"] == "ChaCha20Poly1305" {
            true => {
                (&CHACHA20_POLY1305, secret(&chacha20::hchacha::<chacha20::R20>((&*self.key).into(), (&*iv).into()))?)
            }
            false => (&AES_256_GCM, derive(&self.key, iv)),
        };
        secret(dare::open_aead(cipher, &*key, nonce, encode_context(context).as_bytes(), ciphertext)?)
    }
}

fn encryption_field<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a str> {
    metadata.internal(&format!("server-side-encryption-{name}"))
}

impl Encryption {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let field = |name| encryption_field(metadata, name);
        if field("kms-sealed-key").is_some() {
            Self::Kms(field("s3-kms-key-id").unwrap_or_default().trim_start_matches("arn:aws:kms:").to_owned())
        } else if field("s3-sealed-key").is_some() {
            Self::Server
        } else {
            Self::Customer(None)
        }
    }
}

impl ObjectKey {
    pub fn of_part(&self, number: u32) -> SecretBytes {
        if self.is_multipart { derive(&self.key, &number.to_le_bytes()) } else { self.key.clone() }
    }

    pub fn unseal_etag(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        dare::unseal(&derive(&self.key, b"SSE-etag"), sealed)
    }
}

impl Secrets {
    fn data_key(&self, name: &str, sealed: &[u8], context: &BTreeMap<String, String>) -> Result<SecretBytes> {
        self.kms.as_ref().and_then(|kms| kms.unseal(sealed, context)).ok_or_else(|| {
            let problem = if self.kms.is_some() { "which differs from the given one" } else { "which was not given" };
            unreadable(format_args!(
                "it is encrypted with the KMS key {name:?}, {problem}; set MINIO_KMS_SECRET_KEY as it was for MinIO, or \
                 copy from a running MinIO if the key is in KES"
            ))
        })
    }

    /// Decrypts an object's key. For SSE-C, also records in `encryption` which customer key was used.
    pub(crate) fn object_key(
        &self,
        bucket: &str,
        key: &str,
        metadata: &Metadata,
        encryption: &mut Encryption,
    ) -> Result<ObjectKey> {
        let text = |name: &str| encryption_field(metadata, name);
        let malformed = || unreadable("its encryption metadata is damaged");
        let field = |name: &str| {
            text(name)
                .filter(|it| it.len() <= FIELD_BYTES_MAX)
                .and_then(|it| BASE64.decode(it).ok())
                .ok_or_else(malformed)
        };
        if text("seal-algorithm") != Some(SEAL_ALGORITHM) {
            return Err(unreadable("it is encrypted with DARE 1.0 or an unknown format; copy it from a running MinIO"));
        }
        let (domain, name) = match encryption {
            Encryption::Server => ("SSE-S3", "s3-sealed-key"),
            Encryption::Kms(_) => ("SSE-KMS", "kms-sealed-key"),
            Encryption::Customer(_) => ("SSE-C", "sealed-key"),
        };
        let sealed = field(name)?;
        let path = format!("{bucket}/{}", key.trim_end_matches('/'));
        let binding = [&field("iv")?, domain.as_bytes(), SEAL_ALGORITHM.as_bytes(), path.as_bytes()].concat();
        let unseal = |outer: &SecretBytes| secret(&dare::unseal(&derive(outer, &binding), &sealed)?);
        let key = if let Encryption::Customer(used) = encryption {
            let missing =
                || unreadable("it is encrypted with a customer's key (SSE-C); add that key to --customer-keys");
            *used = self.customer_keys.iter().find(|key| unseal(key).is_some()).cloned();
            used.as_ref().and_then(unseal).ok_or_else(missing)?
        } else {
            let mut context = BTreeMap::new();
            if domain == "SSE-KMS" && text("context").is_some() {
                context = serde_json::from_slice(&field("context")?).map_err(|_| malformed())?;
            }
            context.entry(bucket.to_owned()).or_insert(path);
            let name = text("s3-kms-key-id").unwrap_or_default();
            unseal(&self.data_key(name, &field("s3-kms-sealed-key")?, &context)?).ok_or_else(malformed)?
        };
        let is_multipart = metadata.internal("encrypted-multipart").is_some();
        Ok(ObjectKey { key, is_multipart })
    }

    /// Decrypts one of MinIO's own objects, unless it is text.
    pub(crate) fn decrypt_config(&self, key: &str, content: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        if str::from_utf8(content).is_ok() {
            return Ok(content.to_vec().into());
        }
        let damaged = || unreadable("it is damaged");
        if let Some((header, fragments)) = split_kms_header(content) {
            let sealed = binary(&header["kmskey"]).ok_or_else(damaged)?;
            let name = header["keyid"].as_str().unwrap_or_default();
            let data_key = |path| self.data_key(name, &sealed, &[(SYSTEM_DIRECTORY.to_owned(), path)].into());
            let data_key = data_key(format!("{SYSTEM_DIRECTORY}/{key}")).or_else(|_| data_key(key.to_owned()))?;
            let cipher = if header["algorithm"] == "AES-256-GCM" { ARGON2_AES } else { ARGON2_CHACHA };
            let prefix = binary(&header["nonce"]).and_then(|nonce| nonce.try_into().ok()).ok_or_else(damaged)?;
            return encrypted_stream::Key::new(&data_key, [0; 32], cipher).open(prefix, fragments).ok_or_else(damaged);
        }
        let body = Encrypted::parse(content).ok_or_else(damaged)?;
        let missing = || {
            unreadable(
                "it is encrypted with the root credentials; set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD as they were for MinIO",
            )
        };
        let root = self.root.as_ref().ok_or_else(missing)?;
        let key = encrypted_stream::Key::derive(root.as_bytes(), body.salt, body.algorithm).map_err(unreadable)?;
        key.open(body.prefix, body.fragments).ok_or_else(missing)
    }
}

/// Splits 0x01 | length (u32, little-endian) | JSON | fragments.
fn split_kms_header(content: &[u8]) -> Option<(Value, &[u8])> {
    let (length, rest) = content.strip_prefix(&[1])?.split_first_chunk()?;
    let length = Some(u32::from_le_bytes(*length) as usize).filter(|length| *length <= FIELD_BYTES_MAX)?;
    let (header, fragments) = rest.split_at_checked(length)?;
    Some((serde_json::from_slice(header).ok()?, fragments))
}
