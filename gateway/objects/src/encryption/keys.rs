//! Key-encryption keys: customer keys, and the master keys from a node's key file.
//!
//! ```text
//! # The first key is the default. The others remain available by name and for unwrapping.
//! 2026-12 3q2+7w...44 base64 characters, which encode 32 bytes
//! ```

use core::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::lock::RwLock;
use cairn_core::{DataKey, Entropy};
use cairn_iam::secrets;
use cairn_state_machine::rows::encryption::MASTER_KEY_NAME_BYTES_MAX;
use zeroize::Zeroizing;

use crate::encryption::key_service::ExternalKeys;

/// A key that wraps data keys. It is zeroized on drop and hidden from `Debug` output.
#[derive(Clone)]
pub struct WrappingKey(Zeroizing<[u8; 32]>);

cairn_core::opaque_debug!(WrappingKey);

impl WrappingKey {
    fn from_master_key(key: &[u8; 32]) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 data keys wrapped by master keys v1", key)))
    }

    /// Derives the wrapping key from an SSE-C key.
    pub fn from_customer_key(key: &[u8; 32]) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 data keys wrapped by customer keys v1", key)))
    }

    pub(super) fn from_intermediate_key(key: &[u8; 32]) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 data keys wrapped by intermediate keys v1", key)))
    }

    /// Identifies the key without revealing it.
    pub fn fingerprint(&self) -> String {
        let hash = blake3::derive_key("cairn 2026 master key fingerprints v1", &self.0[..]);
        blake3::Hash::from(hash).to_hex()[..8].to_owned()
    }

    pub fn wrap(&self, data: &DataKey, entropy: &dyn Entropy) -> Vec<u8> {
        secrets::encrypt(&self.0, &[], data.as_bytes(), entropy)
    }

    /// Decrypts a data key. Returns `None` if this key did not wrap it.
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Option<DataKey> {
        secrets::decrypt(&self.0, &[], wrapped).ok().and_then(|key| DataKey::from_bytes(&key))
    }
}

#[derive(Debug, Clone)]
pub struct MasterKey {
    /// The name, which is also stored with every data key that it wraps.
    pub name: String,
    pub wrapping: WrappingKey,
}

/// The master keys of a node. Without any, only SSE-C is available. Clones share the keys.
#[derive(Clone, Default)]
pub struct MasterKeys {
    local: Arc<RwLock<Arc<[MasterKey]>>>,
    /// A key that was added with `add` instead of read from the key file. It comes last in `local`.
    added: Option<MasterKey>,
    /// The key file, for reloading it.
    pub path: Option<PathBuf>,
    /// The external key service, which is asked for every key that is not in the key file.
    pub external: Option<Arc<ExternalKeys>>,
}

/// The master key file is invalid. Messages never quote its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MasterKeysError {
    #[error("line {0}: expected `NAME KEY`, where KEY is 32 bytes in base64")]
    Malformed(usize),
    #[error(
        "line {0}: a key name must consist of at most {MASTER_KEY_NAME_BYTES_MAX} letters, digits, `-`, `_` \
         and `.`"
    )]
    Name(usize),
    #[error("line {0}: duplicate key name")]
    DuplicateName(usize),
    #[error("the file contains no key")]
    Empty,
}

/// A reloaded key file has different key material under the name of a key that is already loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("master key {0} differs from the loaded key of that name: restore it, and give the new key a new name")]
pub struct KeyChanged(String);

impl MasterKeys {
    pub fn parse(text: &str) -> Result<Self, MasterKeysError> {
        let mut keys: Vec<MasterKey> = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut words = line.split_whitespace();
            let (Some(name), Some(key), None) = (words.next(), words.next(), words.next()) else {
                return Err(MasterKeysError::Malformed(number));
            };
            let key = decode_key(key).ok_or(MasterKeysError::Malformed(number))?;
            if !is_valid_name(name) {
                return Err(MasterKeysError::Name(number));
            }
            if keys.iter().any(|key| key.name == name) {
                return Err(MasterKeysError::DuplicateName(number));
            }
            keys.push(MasterKey { name: name.to_owned(), wrapping: WrappingKey::from_master_key(&key) });
        }
        if keys.is_empty() {
            return Err(MasterKeysError::Empty);
        }
        Ok(Self { local: Arc::new(RwLock::new(keys.into())), ..Self::default() })
    }

    /// Adds a key that survives a reload of the key file. A key of that name in the file takes precedence.
    pub fn add(&mut self, name: String, key: &[u8; 32]) {
        self.added = Some(MasterKey { name, wrapping: WrappingKey::from_master_key(key) });
        let keys = self.with_added(&self.local());
        *self.local.write() = keys;
    }

    fn with_added(&self, keys: &[MasterKey]) -> Arc<[MasterKey]> {
        let added = self.added.iter().filter(|added| keys.iter().all(|key| key.name != added.name));
        keys.iter().chain(added).cloned().collect()
    }

    /// Replaces the keys from the key file with those of `reloaded`.
    pub fn replace(&self, reloaded: &Self) -> Result<(), KeyChanged> {
        let new = self.with_added(&reloaded.local());
        let mut loaded = self.local.write();
        for key in new.iter() {
            if loaded.iter().any(|old| old.name == key.name && old.wrapping.0 != key.wrapping.0) {
                return Err(KeyChanged(key.name.clone()));
            }
        }
        *loaded = new;
        Ok(())
    }

    /// Generates a random key, formatted as a line of the key file.
    pub fn generate_line(name: &str, entropy: &dyn Entropy) -> Zeroizing<String> {
        let mut key = Zeroizing::new([0u8; 32]);
        entropy.fill(&mut key[..]);
        let text = Zeroizing::new(BASE64.encode(&key[..]));
        Zeroizing::new(format!("{name} {}\n", text.as_str()))
    }

    /// The keys from the key file, in its order.
    pub fn local(&self) -> Arc<[MasterKey]> {
        self.local.read().clone()
    }

    /// The name of the key for requests that name none.
    pub fn default_name(&self) -> Option<String> {
        let external = self.external.as_ref().and_then(|external| external.default_key.clone());
        external.or_else(|| Some(self.local().first()?.name.clone()))
    }

    /// Whether there is neither a local key nor a key service.
    pub fn is_empty(&self) -> bool {
        self.external.is_none() && self.local().is_empty()
    }

    /// A key from the key file.
    pub fn named(&self, name: &str) -> Option<WrappingKey> {
        self.local().iter().find(|key| key.name == name).map(|key| key.wrapping.clone())
    }
}

impl fmt::Debug for MasterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.local().iter().map(|key| &key.name)).finish()
    }
}

pub fn is_valid_name(name: &str) -> bool {
    name.len() <= MASTER_KEY_NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

pub fn decode_key(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let bytes = Zeroizing::new(BASE64.decode(text).ok()?);
    let key: &[u8; 32] = bytes.as_slice().try_into().ok()?;
    Some(Zeroizing::new(*key))
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

    #[test]
    fn key_file_has_one_key_per_line() {
        let entropy = SeededEntropy::new(1);
        let generated = MasterKeys::generate_line("key-2", &*entropy);
        let keys = MasterKeys::parse(&format!("# of 2026\n\n  key-1\t{KEY} \r\n{}", generated.as_str())).unwrap();
        assert_eq!(keys.default_name().unwrap(), "key-1");
        assert_eq!(format!("{keys:?}"), r#"["key-1", "key-2"]"#, "names only");
        assert!(keys.named("key-3").is_none());
        let data = DataKey::generate(&*entropy);
        let wrapped = keys.named("key-2").unwrap().wrap(&data, &*entropy);
        assert!(keys.named("key-1").unwrap().unwrap_key(&wrapped).is_none());
        let reparsed = MasterKeys::parse(&generated).unwrap();
        assert_eq!(reparsed.named("key-2").unwrap().unwrap_key(&wrapped).unwrap().as_bytes(), data.as_bytes());
    }

    #[test]
    fn reload_cannot_change_the_key_of_a_name() {
        let keys = MasterKeys::parse(&format!("a {KEY}")).unwrap();
        let changed = MasterKeys::parse(&MasterKeys::generate_line("a", &*SeededEntropy::new(1))).unwrap();
        assert_eq!(keys.replace(&changed), Err(KeyChanged("a".into())));
        keys.clone().replace(&MasterKeys::parse(&format!("b {KEY}\na {KEY}")).unwrap()).unwrap();
        assert_eq!(keys.default_name().unwrap(), "b");
    }

    #[test]
    fn invalid_key_file_reports_line_number() {
        let long = "k".repeat(129);
        for (text, expected) in [
            (String::new(), MasterKeysError::Empty),
            ("# none\n".to_owned(), MasterKeysError::Empty),
            ("key".to_owned(), MasterKeysError::Malformed(1)),
            (format!("a {KEY}\nb AAECAwQ="), MasterKeysError::Malformed(2)),
            (format!("a {KEY} more"), MasterKeysError::Malformed(1)),
            (format!("a/b {KEY}"), MasterKeysError::Name(1)),
            (format!("{long} {KEY}"), MasterKeysError::Name(1)),
            (format!("a {KEY}\n\na {KEY}"), MasterKeysError::DuplicateName(3)),
        ] {
            assert_eq!(MasterKeys::parse(&text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn customer_and_master_keys_are_domain_separated() {
        let entropy = SeededEntropy::new(2);
        let key = decode_key(KEY).unwrap();
        let (customer, master) = (WrappingKey::from_customer_key(&key), WrappingKey::from_master_key(&key));
        let data = DataKey::generate(&*entropy);
        let wrapped = customer.wrap(&data, &*entropy);
        assert_eq!(customer.unwrap_key(&wrapped).unwrap().as_bytes(), data.as_bytes());
        assert!(master.unwrap_key(&wrapped).is_none());
    }
}
