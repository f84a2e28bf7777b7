//! The root key. It is generated at the first start, stored encrypted in the log, and written to `credentials.json` for
//! the operator. The key in the log takes precedence; the file is used only when the log has none that can be
//! decrypted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use cairn_core::Entropy;
use cairn_iam::SecretCipher;
use cairn_state_machine::operation::{Operation, StandbyChange};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::{EntityId, LinkRow, LinkSource};
use cairn_state_machine::{Row, RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::config::key_files;
use crate::config::secret::Secret;

/// An access key and its secret key. `Debug` omits the secret key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
}

cairn_core::opaque_debug!(Credentials, access_key);

/// The root key cannot be loaded or saved.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(
        "set both CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY (or MINIO_ROOT_USER and MINIO_ROOT_PASSWORD), or neither"
    )]
    Incomplete,
    #[error(
        "--root-access-key (or CAIRN_ROOT_ACCESS_KEY, or MINIO_ROOT_USER) must have 3 to 128 letters, digits or any of -_.+=@"
    )]
    InvalidAccessKey,
    #[error(
        "--root-secret-key (or CAIRN_ROOT_SECRET_KEY, or MINIO_ROOT_PASSWORD) must have 8 to 128 printable ASCII characters and no spaces"
    )]
    InvalidSecretKey,
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is not a credentials file: {reason}")]
    Malformed { path: PathBuf, reason: String },
}

/// A secret with fewer characters, or with fewer different ones, is reported as easy to guess.
const UNPREDICTABLE_CHARACTERS_MIN: usize = 16;
const DISTINCT_CHARACTERS_MIN: usize = 7;

const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The value of an environment variable, or the content of the file that is named by the variable with `_FILE` appended.
pub(super) fn variable(name: &str) -> Result<Option<String>, CredentialsError> {
    let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    match (set(name), set(&format!("{name}_FILE")).map(PathBuf::from)) {
        (None, Some(path)) => match Secret::read(&path) {
            Ok(secret) => Ok(Some(secret.expose().to_owned())),
            Err(source) => Err(CredentialsError::File { path, source }),
        },
        (value, _) => Ok(value),
    }
}

/// The operation that replaces the site key. The new key is then only in `site-key.json`.
pub(crate) fn new_site_key(entropy: &dyn Entropy, secret_cipher: &SecretCipher) -> anyhow::Result<Operation> {
    let key = Credentials::generate(entropy);
    let encrypted = secret_cipher.encrypt(&key.access_key, &key.secret_key, entropy)?;
    Ok(Operation::Standby(Box::new(StandbyChange::PutSiteKey(key.access_key, encrypted.into()))))
}

impl Credentials {
    pub fn path_in(dir: &Path) -> PathBuf {
        dir.join("credentials.json")
    }

    /// Generates an access key of 100 random bits and a secret key of 200.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let text = |length: usize| {
            let mut bytes = vec![0; length];
            entropy.fill(&mut bytes);
            // The alphabet has 32 characters, so five bits of each byte select one without bias.
            bytes.into_iter().map(|byte| char::from(ALPHABET[usize::from(byte & 31)])).collect::<String>()
        };
        Self { access_key: text(20), secret_key: text(40) }
    }

    /// The root key from the environment, if it is set. A server uses `NodeConfig::root_key`.
    pub fn from_environment() -> Result<Option<Self>, CredentialsError> {
        Self::from_pair(variable("CAIRN_ROOT_ACCESS_KEY")?, variable("CAIRN_ROOT_SECRET_KEY")?)
    }

    pub fn from_minio_environment() -> Result<Option<Self>, CredentialsError> {
        Self::from_pair(variable("MINIO_ROOT_USER")?, variable("MINIO_ROOT_PASSWORD")?)
    }

    pub fn from_pair(access_key: Option<String>, secret_key: Option<String>) -> Result<Option<Self>, CredentialsError> {
        match (access_key, secret_key) {
            (None, None) => Ok(None),
            (Some(access_key), Some(secret_key)) => Self { access_key, secret_key }.validated().map(Some),
            _ => Err(CredentialsError::Incomplete),
        }
    }

    fn validated(self) -> Result<Self, CredentialsError> {
        let (access, secret) = (self.access_key.as_bytes(), self.secret_key.as_bytes());
        if !(3..=128).contains(&access.len())
            || !access.iter().all(|b| b.is_ascii_alphanumeric() || b"-_.+=@".contains(b))
        {
            return Err(CredentialsError::InvalidAccessKey);
        }
        if !(8..=128).contains(&secret.len()) || !secret.iter().all(u8::is_ascii_graphic) {
            return Err(CredentialsError::InvalidSecretKey);
        }
        Ok(self)
    }

    /// Whether the secret key is short, repetitive, or built from the access key or a common word. This cannot find every weak one.
    pub fn is_easy_to_guess(&self) -> bool {
        const WORDS: [&str; 12] = [
            "password",
            "passw0rd",
            "secret",
            "minio",
            "admin",
            "cairn",
            "changeme",
            "example",
            "qwerty",
            "0123456789",
            "12345678",
            "abcdefgh",
        ];
        let mut rest = self.secret_key.to_lowercase().replace(&self.access_key.to_lowercase(), "");
        for word in WORDS {
            rest = rest.replace(word, "");
        }
        rest.len() < UNPREDICTABLE_CHARACTERS_MIN || BTreeSet::from_iter(rest.bytes()).len() < DISTINCT_CHARACTERS_MIN
    }

    /// Reads the file in a state directory, if it exists.
    pub fn read(dir: &Path) -> Result<Option<Self>, CredentialsError> {
        Self::read_file(Self::path_in(dir))
    }

    /// Where local commands find the site key of a paired site.
    pub fn site_path_in(dir: &Path) -> PathBuf {
        dir.join("site-key.json")
    }

    /// The site key, if there is one and it can be decrypted.
    pub fn site_key(rows: &impl RowSource, cipher: &SecretCipher) -> Result<Option<Self>, RowError> {
        let root = EntityId::DEFAULT_ACCOUNT;
        for source in LinkRow::sources(rows, (root, root), None, usize::MAX)? {
            if let LinkSource::Key(access_key) = source
                && let Some(row) = AccessKeyRow::get(rows, &access_key)?.filter(|row| row.is_site_key.is_some())
                && let Ok(secret) = cipher.decrypt(&access_key, &row.encrypted_secret)
            {
                return Ok(Some(Self { access_key, secret_key: secret.to_string() }));
            }
        }
        Ok(None)
    }

    pub fn read_file(path: PathBuf) -> Result<Option<Self>, CredentialsError> {
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(CredentialsError::File { path, source }),
        };
        serde_json::from_slice(&text)
            .map(Some)
            .map_err(|error| CredentialsError::Malformed { path, reason: error.to_string() })
    }

    /// The key in a state directory, if there is a usable one. A damaged file does not prevent a start, which rewrites
    /// it.
    pub fn saved_in(dir: &Path) -> Option<Self> {
        Self::read(dir).and_then(|key| key.map(Self::validated).transpose()).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the saved root key");
            None
        })
    }

    /// Writes the file atomically, with mode 0600.
    pub fn write(&self, dir: &Path) -> Result<(), CredentialsError> {
        self.write_file(Self::path_in(dir))
    }

    pub fn write_file(&self, path: PathBuf) -> Result<(), CredentialsError> {
        let temporary = path.with_file_name(".credentials.json.new");
        let written = || -> io::Result<()> {
            let mut text = serde_json::to_vec_pretty(self)?;
            text.push(b'\n');
            key_files::replace(&path, &temporary, &text)
        };
        written().map_err(|source| CredentialsError::File { path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cairn_core::entropy::SystemEntropy;

    use super::*;

    #[test]
    fn generated_keys_differ_and_round_trip_through_the_file() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Credentials::read(dir.path()).unwrap(), None);
        let generated = Credentials::generate(&SystemEntropy);
        assert_ne!(generated, Credentials::generate(&SystemEntropy));
        assert_eq!((generated.access_key.len(), generated.secret_key.len()), (20, 40));
        generated.write(dir.path()).unwrap();
        assert_eq!(Credentials::read(dir.path()).unwrap(), Some(generated.clone()));
        let mode = fs::metadata(Credentials::path_in(dir.path())).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(!format!("{generated:?}").contains(&generated.secret_key), "Debug must not show the secret key");
    }

    #[test]
    fn weak_secrets_are_recognized() {
        let is_weak =
            |secret: &str| Credentials { access_key: "operator".into(), secret_key: secret.into() }.is_easy_to_guess();
        for secret in
            ["minioadmin", "x7Gq2Lp9", "operator-operator-2027", "SuperSecretPassword123", "abababababababababab"]
        {
            assert!(is_weak(secret), "{secret}");
        }
        for secret in ["9f86d081884c7d659a2feaa0c55ad015a3bf4f1b", "tundra-pickle-Vowel-93"] {
            assert!(!is_weak(secret), "{secret}");
        }
    }

    #[test]
    fn malformed_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(Credentials::path_in(dir.path()), b"{}").unwrap();
        assert!(matches!(Credentials::read(dir.path()), Err(CredentialsError::Malformed { .. })));
    }

    #[test]
    fn invalid_keys_are_refused() {
        let key = |access: &str, secret: &str| Credentials { access_key: access.into(), secret_key: secret.into() };
        assert!(key("abc", "12345678").validated().is_ok());
        for invalid in [key("ab", "12345678"), key("a/b", "12345678"), key("abc", "1234567"), key("abc", "1234 5678")] {
            assert!(invalid.validated().is_err());
        }
    }
}
