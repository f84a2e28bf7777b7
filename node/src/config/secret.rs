//! The value of a secret setting, and the files from which such values are read.

use std::io::{self, Read as _};
use std::path::Path;

use serde::{Deserialize, Deserializer};
use zeroize::Zeroizing;

const BYTES_MAX: usize = 16 * 1024;

/// It cannot be printed or serialized, and is zeroed when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

cairn_core::opaque_debug!(Secret);

impl Secret {
    /// Reads a file, without the white space around its content.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut text = Zeroizing::new(String::new());
        std::fs::File::open(path)?.take(BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
        match text.trim() {
            _ if text.len() > BYTES_MAX => Err(io::Error::other("the file is too large")),
            "" => Err(io::Error::other("the file is empty")),
            secret => Ok(Self(secret.to_owned().into())),
        }
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned().into())
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Replace serde's error message, which would quote the secret.
        let text = String::deserialize(deserializer).map_err(|_| serde::de::Error::custom("expected a string"))?;
        Ok(Self(text.into()))
    }
}
