//! The join token: the cluster file and some seed addresses, encoded as one word.
//!
//! ```text
//! cairn-join-1-  cluster (16)  secret (32)               { 4 address (4) port (2) | 6 address (16) port (2) } ...  checksum (4)
//! cairn-join-2-  cluster (16)  secret (32)  peer secret (32)  ...
//! ```
//!
//! Version 2 is used once the peer secret differs from the cluster secret. Everything after the last dash is
//! hexadecimal, so that a double click selects all of it. The checksum detects a partly copied token. See
//! `docs/formats/join-token.md`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use cairn_core::ClusterId;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::PeerSecrets;

const PREFIX_V1: &str = "cairn-join-1-";

const PREFIX_V2: &str = "cairn-join-2-";

const PREFIX: &str = "cairn-join-";

/// The secret must be longer than a typical password, because a recorded handshake allows an offline brute-force search.
const PHRASE_CHARACTERS_MIN: usize = 32;

const CHECKSUM_BYTES: usize = 4;

/// A few seeds are enough, because any node that responds knows all the others.
pub const SEEDS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub cluster: ClusterFile,
    /// Peer addresses of some nodes.
    pub seeds: Vec<SocketAddr>,
}

/// A token cannot be decoded. The messages never quote it, because it may hold a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    #[error("this is not a join token: run `cairn node token` on any node of the cluster to print one")]
    NotAToken,
    #[error("the token is incomplete: copy the whole line that `cairn node token` prints")]
    Damaged,
    #[error("the token was created by a later release: upgrade this machine first")]
    Newer,
    #[error("must have at least {PHRASE_CHARACTERS_MIN} characters: generate one with `openssl rand -hex 32`")]
    ShortPhrase,
}

/// The value of the `cluster_secret` setting.
#[derive(Debug)]
pub enum SharedSecret {
    /// Derived from any text.
    Phrase(ClusterSecret),
    /// From a join token, which also identifies the cluster and carries a rotated peer secret.
    Token(ClusterFile),
}

impl SharedSecret {
    pub fn parse(text: &str) -> Result<Self, InvalidToken> {
        match text.trim() {
            token if token.starts_with(PREFIX) => Ok(Self::Token(JoinToken::decode(token)?.cluster)),
            short if short.len() < PHRASE_CHARACTERS_MIN => Err(InvalidToken::ShortPhrase),
            phrase => {
                let derived = blake3::derive_key("cairn 2026 cluster secret from a phrase v1", phrase.as_bytes());
                Ok(Self::Phrase(ClusterSecret::from_bytes(derived)))
            }
        }
    }

    pub fn secret(&self) -> &ClusterSecret {
        match self {
            Self::Phrase(secret) | Self::Token(ClusterFile { secret, .. }) => secret,
        }
    }

    /// Refuses a cluster file that was created with another secret.
    pub fn require_match(&self, file: &ClusterFile, path: &Path) -> Result<(), ClusterFileError> {
        if file.secret == *self.secret() {
            Ok(())
        } else {
            Err(ClusterFileError::OtherSecret { path: path.to_owned() })
        }
    }
}

impl JoinToken {
    pub fn encode(&self) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(80 + SEEDS_MAX * 19 + CHECKSUM_BYTES));
        bytes.extend(self.cluster.cluster.to_bytes());
        bytes.extend(self.cluster.secret.expose());
        let newest = self.cluster.peer_secrets.newest();
        let prefix = if *newest == self.cluster.secret {
            PREFIX_V1
        } else {
            bytes.extend(newest.expose());
            PREFIX_V2
        };
        for seed in self.seeds.iter().take(SEEDS_MAX) {
            match seed.ip() {
                IpAddr::V4(ip) => {
                    bytes.push(4);
                    bytes.extend(ip.octets());
                }
                IpAddr::V6(ip) => {
                    bytes.push(6);
                    bytes.extend(ip.octets());
                }
            }
            bytes.extend(seed.port().to_be_bytes());
        }
        let sum = checksum(&bytes);
        bytes.extend(sum);
        Zeroizing::new(format!("{prefix}{}", *Zeroizing::new(hex::encode(&*bytes))))
    }

    pub fn decode(token_text: &str) -> Result<Self, InvalidToken> {
        let token_text = token_text.trim();
        let is_v2 = token_text.starts_with(PREFIX_V2);
        let Some(text) = token_text.strip_prefix(if is_v2 { PREFIX_V2 } else { PREFIX_V1 }) else {
            let version_number =
                token_text.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
            return Err(if version_number.is_some_and(|version| version > 2) {
                InvalidToken::Newer
            } else {
                InvalidToken::NotAToken
            });
        };
        let bytes = Zeroizing::new(hex::decode(text).map_err(|_| InvalidToken::Damaged)?);
        let (content, found) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(InvalidToken::Damaged)?;
        if checksum(content) != *found {
            return Err(InvalidToken::Damaged);
        }
        let (cluster, rest) = content.split_first_chunk::<16>().ok_or(InvalidToken::Damaged)?;
        let (secret, mut rest) = take_secret(rest)?;
        let mut cluster = ClusterFile::new(ClusterId::from_bytes(*cluster), secret);
        if is_v2 {
            let (newest, remainder) = take_secret(rest)?;
            (cluster.peer_secrets, rest) = (PeerSecrets::initial(&newest), remainder);
        }
        let mut seeds = Vec::new();
        while !rest.is_empty() && seeds.len() < SEEDS_MAX {
            let (seed, remainder) = take_seed(rest).ok_or(InvalidToken::Damaged)?;
            seeds.push(seed);
            rest = remainder;
        }
        if !rest.is_empty() || seeds.is_empty() {
            return Err(InvalidToken::Damaged);
        }
        Ok(Self { cluster, seeds })
    }
}

fn take_secret(bytes: &[u8]) -> Result<(ClusterSecret, &[u8]), InvalidToken> {
    let (secret, rest) = bytes.split_first_chunk::<32>().ok_or(InvalidToken::Damaged)?;
    Ok((ClusterSecret::from_bytes(*secret), rest))
}

fn take_seed(bytes: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let (family, rest) = bytes.split_first()?;
    let (ip, rest) = match family {
        4 => rest.split_first_chunk::<4>().map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
        6 => rest.split_first_chunk::<16>().map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
        _ => return None,
    };
    let (port, rest) = rest.split_first_chunk::<2>()?;
    Some((SocketAddr::new(ip, u16::from_be_bytes(*port)), rest))
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest = Sha256::digest(bytes);
    let mut checksum = [0; CHECKSUM_BYTES];
    checksum.copy_from_slice(&digest[..CHECKSUM_BYTES]);
    checksum
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    fn token(seeds: &[&str]) -> JoinToken {
        let seeds = seeds.iter().map(|seed| seed.parse().unwrap()).collect();
        JoinToken { cluster: ClusterFile::generate(&*SeededEntropy::new(5)), seeds }
    }

    #[test]
    fn token_round_trips_with_surrounding_whitespace() {
        for seeds in [&["10.0.0.1:7000"][..], &["10.0.0.1:7000", "[2001:db8::7]:65535", "127.0.0.1:1"]] {
            let token = token(seeds);
            let token_text = token.encode();
            assert!(
                token_text.len() < 400 && token_text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            );
            assert_eq!(JoinToken::decode(&format!(" {}\n", *token_text)).as_ref(), Ok(&token));
        }
        let many = JoinToken { seeds: vec!["10.0.0.1:7000".parse().unwrap(); SEEDS_MAX + 3], ..token(&[]) };
        assert_eq!(JoinToken::decode(&many.encode()).unwrap().seeds.len(), SEEDS_MAX);
    }

    #[test]
    fn token_carries_the_rotated_peer_secret() {
        let mut token = token(&["10.0.0.1:7000"]);
        token.cluster.peer_secrets.accept(ClusterSecret::from_bytes([9; 32]));
        let token_text = token.encode();
        assert!(token_text.starts_with("cairn-join-2-") && token_text.len() < 400);
        let decoded = JoinToken::decode(&token_text).unwrap();
        assert_eq!(decoded.cluster.secret, token.cluster.secret);
        assert_eq!(decoded.cluster.peer_secrets, PeerSecrets::initial(&ClusterSecret::from_bytes([9; 32])));
        assert_eq!(JoinToken::decode(&token_text.replace("join-2", "join-1")), Err(InvalidToken::Damaged));
    }

    #[test]
    fn invalid_tokens_are_classified() {
        let token_text = token(&["10.0.0.1:7000"]).encode();
        for end in 0..token_text.len() {
            let expected = if end < PREFIX_V1.len() { InvalidToken::NotAToken } else { InvalidToken::Damaged };
            assert_eq!(JoinToken::decode(&token_text[..end]), Err(expected), "{end}");
        }
        let changed = token_text.replacen(&token_text[20..21], if &token_text[20..21] == "0" { "1" } else { "0" }, 1);
        assert_eq!(JoinToken::decode(&changed), Err(InvalidToken::Damaged));
        assert_eq!(JoinToken::decode("cairn-join-3-00"), Err(InvalidToken::Newer));
        assert_eq!(JoinToken::decode("hunter2"), Err(InvalidToken::NotAToken));
        assert_eq!(JoinToken::decode(&token(&[]).encode()), Err(InvalidToken::Damaged), "a token needs a seed");
    }
}
