//! Temporary credentials. Issuing one writes no row: everything about it is in its session token.
//!
//! ```text
//! access key id   "ASIA" | random | MAC of the random part
//! secret key      keyed hash of the id, so a signature can be verified without the token
//! session token   the Session, encrypted, with the id as associated data
//! ```
//! All three keys derive from the cluster secret and the [`CredentialSalt`]. The format is described in `docs/formats/encrypted-secrets.md`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::{Entropy, LogIndex, WallTime};
use cairn_state_machine::rows::cluster::CredentialSalt;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::{RowError, RowSource};
use minicbor::{Decode, Encode};
use zeroize::Zeroizing;

use crate::secrets;

/// The longest session token. It must fit in a header and in a presigned URL.
pub const TOKEN_BYTES_MAX: usize = 12 * 1024;

const ID_PREFIX: &str = "ASIA";
const ID_RANDOM_BYTES: usize = 10;
const ID_MAC_BYTES: usize = 4;

/// The content of a session token. It names entities by id, and their permissions are read at each use.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Session {
    /// The log index of the view in which the session was issued. A revocation at a later index ends the session.
    #[n(0)]
    pub issued_at: LogIndex,
    #[n(1)]
    pub issued: WallTime,
    #[n(2)]
    pub expires: WallTime,
    #[n(3)]
    pub subject: Subject,
    /// The permanent access key that created this session or its first ancestor. Disabling or removing that key ends the session.
    #[n(4)]
    pub origin_key: Option<String>,
    /// The identity provider and the roles of the earlier sessions from which this one was created. The session ends when one of
    /// them is deleted or its sessions are revoked.
    #[n(5)]
    pub ancestors: Vec<EntityId>,
    /// A request needs an `Allow` from every element. A session inherits the elements of the session that created it.
    #[n(6)]
    pub policies: Vec<SessionPolicy>,
    /// Session tags. A key may occur more than once.
    #[n(7)]
    pub tags: Vec<(String, String)>,
    /// The keys of the tags that sessions created from this one inherit.
    #[n(8)]
    pub transitive_tag_keys: Vec<String>,
    /// Condition keys and values that an identity provider asserted, such as `jwt:sub` and `ldap:username`.
    #[n(9)]
    pub claims: Vec<(String, String)>,
    /// Whether this session was created with temporary credentials, or by the Iceberg catalog. If so, a bucket policy cannot
    /// allow more than the session policies do.
    #[n(10)]
    pub chained: bool,
    /// The bucket or alias that serves this session's GetObject and HeadObject requests, whichever bucket they name.
    #[n(11)]
    pub redirect: Option<String>,
    /// If the first session of this chain was issued to a user of an identity provider, the provider's name for that user.
    #[n(12)]
    pub external_user: Option<String>,
}

/// Whose permissions a session has.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Subject {
    /// The permissions of the owner of `origin_key`.
    #[n(0)]
    KeyOwner,
    #[n(1)]
    Role {
        #[n(0)]
        role: EntityId,
        #[n(1)]
        session_name: String,
    },
    /// A user of an identity provider, with the groups and managed policies that its claims mapped to.
    #[n(2)]
    Federated {
        #[n(0)]
        provider: EntityId,
        #[n(1)]
        name: String,
        #[n(2)]
        grants: Vec<EntityId>,
    },
}

/// The policies passed to one STS call. Together they allow what any of them allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct SessionPolicy {
    #[n(0)]
    pub inline: Option<String>,
    #[n(1)]
    pub managed: Vec<EntityId>,
    /// Whether it was passed when an ancestor of this session was created.
    #[n(2)]
    pub inherited: bool,
}

pub struct TemporaryCredentials {
    pub access_key: String,
    pub secret_key: Zeroizing<String>,
    pub session_token: Zeroizing<String>,
    pub expires: WallTime,
}

cairn_core::opaque_debug!(TemporaryCredentials, access_key);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the session policies and tags do not fit in a session token of {TOKEN_BYTES_MAX} bytes")]
pub struct TokenTooLarge;

/// The cluster secret, as the source of the keys of temporary credentials and console logins.
#[derive(Clone)]
pub struct CredentialSecret(Zeroizing<[u8; 32]>);

cairn_core::opaque_debug!(CredentialSecret);

impl CredentialSecret {
    pub fn new(cluster_secret: &[u8; 32]) -> Self {
        Self(Zeroizing::new(*cluster_secret))
    }

    /// The material from which the keys are derived. A credential must be checked against the same `rows` that have supplied its
    /// key, or one that was forged before a rotation could be accepted after it.
    pub fn salted(&self, rows: &dyn RowSource) -> Result<Zeroizing<Vec<u8>>, RowError> {
        let salt = CredentialSalt::read(rows)?;
        Ok(Zeroizing::new([&self.0[..], salt.as_ref().map_or(&[], |salt| &salt.random[..])].concat()))
    }

    pub fn sessions(&self, rows: &dyn RowSource) -> Result<SessionCipher, RowError> {
        Ok(SessionCipher::new(&self.salted(rows)?))
    }
}

/// Issues the temporary credentials of one cluster, and decrypts their session tokens.
#[derive(Clone)]
pub struct SessionCipher {
    id_key: Zeroizing<[u8; 32]>,
    secret_key: Zeroizing<[u8; 32]>,
    token_key: Zeroizing<[u8; 32]>,
}

cairn_core::opaque_debug!(SessionCipher);

impl SessionCipher {
    pub fn new(material: &[u8]) -> Self {
        let derive = |context| Zeroizing::new(blake3::derive_key(context, material));
        Self {
            id_key: derive("cairn 2026 temporary access key ids v1"),
            secret_key: derive("cairn 2026 temporary secret keys v1"),
            token_key: derive("cairn 2026 session tokens v1"),
        }
    }

    fn id_of(&self, random: &str) -> String {
        let mac = blake3::keyed_hash(&self.id_key, random.as_bytes());
        [ID_PREFIX, random, &hex::encode_upper(&mac.as_bytes()[..ID_MAC_BYTES])].concat()
    }

    /// A check that needs no key. If it is false, so is [`Self::is_temporary`].
    pub fn may_be_temporary(access_key: &str) -> bool {
        access_key.starts_with(ID_PREFIX)
    }

    /// Whether this cluster issued the id. The short MAC only tells temporary ids from unknown ones; it grants nothing.
    pub fn is_temporary(&self, access_key: &str) -> bool {
        let random = access_key.strip_prefix(ID_PREFIX).and_then(|rest| rest.get(..2 * ID_RANDOM_BYTES));
        random.is_some_and(|random| self.id_of(random) == access_key)
    }

    pub fn secret(&self, access_key: &str) -> Zeroizing<String> {
        Zeroizing::new(BASE64.encode(&blake3::keyed_hash(&self.secret_key, access_key.as_bytes()).as_bytes()[..30]))
    }

    pub fn issue(&self, session: &Session, entropy: &dyn Entropy) -> Result<TemporaryCredentials, TokenTooLarge> {
        let mut random = [0; ID_RANDOM_BYTES];
        entropy.fill(&mut random);
        let access_key = self.id_of(&hex::encode_upper(random));
        let plaintext = minicbor::to_vec(session).expect("encoding into a Vec cannot fail");
        let token = BASE64.encode(secrets::encrypt(&self.token_key, access_key.as_bytes(), &plaintext, entropy));
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenTooLarge);
        }
        let (secret_key, session_token) = (self.secret(&access_key), Zeroizing::new(token));
        Ok(TemporaryCredentials { access_key, secret_key, session_token, expires: session.expires })
    }

    /// Returns `None` unless this cluster issued the token together with this access key id.
    pub fn open(&self, access_key: &str, token: &str) -> Option<Session> {
        let encrypted = BASE64.decode(Some(token).filter(|token| token.len() <= TOKEN_BYTES_MAX)?).ok()?;
        minicbor::decode(&secrets::decrypt(&self.token_key, access_key.as_bytes(), &encrypted).ok()?).ok()
    }
}
