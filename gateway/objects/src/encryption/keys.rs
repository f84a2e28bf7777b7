//! Keys that seal data keys: those of customers, and the master keys that a node has in a file.
//!
//! ```text
//! # the first seals what names none, every one opens what it has sealed
//! 2026-12 3q2+7w...44 characters of BASE64, which are 32 bytes
//! ```

use core::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::{DataKey, Entropy};
use cairn_iam::secrets;
use cairn_state_machine::rows::encryption::MASTER_KEY_NAME_BYTES_MAX;
use zeroize::Zeroizing;

/// What seals data keys. It wipes itself, and Debug does not show it.
#[derive(Clone)]
pub struct WrappingKey(Zeroizing<[u8; 32]>);

impl fmt::Debug for WrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealingKey(..)")
    }
}

impl WrappingKey {
    fn from_master_key(key: &[u8; 32]) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 data keys sealed by master keys v1", key)))
    }

    /// That of a customer's key.
    pub fn from_customer_key(key: &[u8; 32]) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 data keys sealed by customers' keys v1", key)))
    }

    /// Seals a data key.
    pub fn wrap(&self, data: &DataKey, entropy: &dyn Entropy) -> Vec<u8> {
        secrets::encrypt(&self.0, &[], data.as_bytes(), entropy)
    }

    /// The data key, if this has sealed it.
    pub fn unwrap_key(&self, sealed: &[u8]) -> Option<DataKey> {
        secrets::decrypt(&self.0, &[], sealed).ok().and_then(|key| DataKey::from_bytes(&key))
    }
}

/// A master key.
#[derive(Debug, Clone)]
pub struct MasterKey {
    /// What it is called, in its file and in all that it has sealed.
    pub name: String,
    /// What it seals with.
    pub wrapping: WrappingKey,
}

/// The master keys that a node has. Without any it encrypts for nobody who has no key of their own.
#[derive(Clone, Default)]
pub struct MasterKeys(Vec<MasterKey>);

/// A file of master keys cannot be read as one. What stands in it is not repeated here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MasterKeysError {
    /// A line that is neither a key nor a comment: mend it.
    #[error("line {0} is no `NAME KEY` with 32 bytes in BASE64")]
    Malformed(usize),
    /// A name that cannot be one: choose another.
    #[error(
        "line {0}: a name has letters, digits, `-`, `_` and `.`, and at most {MASTER_KEY_NAME_BYTES_MAX} of them in all"
    )]
    Name(usize),
    /// A name that another key has already: nobody could tell which one is meant.
    #[error("line {0} has a name that stands above it already")]
    DuplicateName(usize),
    /// No key at all.
    #[error("it has no key")]
    Empty,
}

impl MasterKeys {
    /// Reads the text of a file.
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
            if !is_name(name) {
                return Err(MasterKeysError::Name(number));
            }
            if keys.iter().any(|key| key.name == name) {
                return Err(MasterKeysError::DuplicateName(number));
            }
            keys.push(MasterKey { name: name.to_owned(), wrapping: WrappingKey::from_master_key(&key) });
        }
        if keys.is_empty() { Err(MasterKeysError::Empty) } else { Ok(Self(keys)) }
    }

    /// The line of a new key.
    pub fn generate_line(name: &str, entropy: &dyn Entropy) -> Zeroizing<String> {
        let mut key = Zeroizing::new([0u8; 32]);
        entropy.fill(&mut key[..]);
        let text = Zeroizing::new(BASE64.encode(&key[..]));
        Zeroizing::new(format!("{name} {}\n", text.as_str()))
    }

    /// The one that seals what names none.
    pub fn first(&self) -> Option<&MasterKey> {
        self.0.first()
    }

    /// The one of this name.
    pub fn named(&self, name: &str) -> Option<&MasterKey> {
        self.0.iter().find(|key| key.name == name)
    }
}

impl fmt::Debug for MasterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|key| &key.name)).finish()
    }
}

fn is_name(name: &str) -> bool {
    name.len() <= MASTER_KEY_NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// A key of 32 bytes in BASE64.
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
    fn a_file_has_a_key_a_line() {
        let entropy = SeededEntropy::new(1);
        let drawn = MasterKeys::generate_line("key-2", &*entropy);
        let keys = MasterKeys::parse(&format!("# of 2026\n\n  key-1\t{KEY} \r\n{}", drawn.as_str())).unwrap();
        assert_eq!(keys.first().unwrap().name, "key-1");
        assert_eq!(format!("{keys:?}"), r#"["key-1", "key-2"]"#, "names only");
        assert!(keys.named("key-3").is_none());
        let data = DataKey::draw(&*entropy);
        let sealed = keys.named("key-2").unwrap().wrapping.wrap(&data, &*entropy);
        assert!(keys.first().unwrap().wrapping.unwrap_key(&sealed).is_none());
        let again = MasterKeys::parse(&drawn).unwrap();
        assert_eq!(again.first().unwrap().wrapping.unwrap_key(&sealed).unwrap().as_bytes(), data.as_bytes());
    }

    #[test]
    fn what_is_no_key_is_named_by_its_line_and_not_repeated() {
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
    fn a_customers_key_seals_otherwise_than_a_master_key_of_the_same_bytes() {
        let entropy = SeededEntropy::new(2);
        let key = decode_key(KEY).unwrap();
        let (customer, master) = (WrappingKey::from_customer_key(&key), WrappingKey::from_master_key(&key));
        let data = DataKey::draw(&*entropy);
        let sealed = customer.wrap(&data, &*entropy);
        assert_eq!(customer.unwrap_key(&sealed).unwrap().as_bytes(), data.as_bytes());
        assert!(master.unwrap_key(&sealed).is_none());
    }
}
