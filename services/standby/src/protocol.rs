//! The messages between the sites. They are encrypted and authenticated with the pair's key, so they need no TLS.
//!
//! ```text
//! salt (32 random bytes) | AES-256-GCM( CBOR: header, request or response | the bytes of extents )
//! ```
//! Each message has a key of its own, derived from its salt and its sender, and for a response also from the request's salt.
//! A request can therefore be replayed, which has no effect, but a response cannot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::frames::Frames;
use cairn_core::units::{EXTENT_BYTES_MAX, MIB};
use cairn_core::{BucketId, ExtentId, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_state_machine::operation::{BucketSettings, Piece, SentVersion};
use cairn_state_machine::row::write_cbor;
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::identity::{Entity, EntityId};
use cairn_state_machine::rows::limit::LimitRow;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::role::RoleState;
use cairn_state_machine::rows::standby::{Base, RolledBack, Tokens};
use cairn_state_machine::rows::target::TargetRow;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

pub const PATH: &str = "/.cairn/standby";

/// Lets a gateway refuse requests that are not from the paired site before it reads their bodies.
pub const PASS_HEADER: &str = "x-cairn-standby";

/// The limit on a whole response. It has room for the largest extent.
pub const RESPONSE_BYTES_MAX: usize = (EXTENT_BYTES_MAX + MIB) as usize;

/// The most parts that a poll can name within its limit of 1 MiB. The primary may send any others again.
pub const PARTS_MAX: usize = 50_000;

/// Identifies a part of a [`Catalog`] by its content.
pub type PartHash = (u64, u64);

/// A public key of X25519.
pub type PublicKey = [u8; 32];

pub type Salt = [u8; 32];

/// Passed as the request's salt when the message is itself a request, not a response.
pub const NO_REQUEST: Salt = [0; 32];

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Header {
    #[n(0)]
    pub machine_version: u8,
    #[n(1)]
    pub state: RoleState,
    #[n(2)]
    pub tokens: Tokens,
    #[n(3)]
    pub lag_ms: u64,
    #[n(4)]
    pub is_first_copy: bool,
    #[n(5)]
    pub problem: Option<String>,
    /// Set by a standby that a rollback has fenced.
    #[n(6)]
    pub rolled_back: Option<RolledBack>,
}

#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub enum Request {
    /// Only exchanges the headers.
    #[n(0)]
    Hello,
    #[n(1)]
    Describe,
    /// Accepts the invitation, which can be used only once, and replaces its secret with this key of the pair. From version 13, a
    /// primary requires [`Self::Agree`] instead.
    #[n(2)]
    Accept(#[n(0)] [u8; 32]),
    /// Asks the primary to begin a new epoch, which invalidates the base of every bucket, if this is its current epoch.
    #[n(3)]
    Diverge(#[n(0)] u64),
    /// Requests the changes after the primary's log index `since`, and reports that the standby has applied all up to `synced`.
    #[n(4)]
    Poll {
        #[n(0)]
        since: Option<LogIndex>,
        #[n(1)]
        synced: Option<LogIndex>,
        /// The parts of the catalog that the standby has. Release 0.3.0 does not know parts, and sends or needs the whole catalog.
        #[n(2)]
        known: Option<BTreeSet<PartHash>>,
    },
    /// The last field is set if the standby understands [`KeyVersions::rest`].
    #[n(5)]
    Keys(#[n(0)] BucketId, #[n(1)] LogIndex, #[n(2)] Selection, #[n(3)] Option<bool>),
    #[n(6)]
    Manifest(#[n(0)] ManifestId),
    /// Requests extents. The response has as many extents as fit, and at least one.
    #[n(7)]
    Extents {
        #[n(0)]
        ids: Vec<ExtentId>,
        #[n(1)]
        only_hashes: bool,
    },
    /// Asks whether the receiver can reach the sender, as it must after a switch.
    #[n(8)]
    CallBack,
    /// Like `Describe`, before the invitation is accepted. The overview is encrypted again, with the future key of the pair.
    #[n(9)]
    Introduce(#[n(0)] PublicKey),
    /// Accepts the invitation. Both sites derive the key of the pair from an exchange of keys, so no message contains it.
    #[n(10)]
    Agree(#[n(0)] PublicKey),
    /// Requests more versions of a key.
    #[n(11)]
    Versions(#[n(0)] BucketId, #[n(1)] LogIndex, #[n(2)] ObjectKey, #[n(3)] Rest),
}

cairn_core::opaque_debug!(Request);

#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub enum Response {
    #[n(0)]
    Done,
    #[n(1)]
    Failed(#[n(0)] String),
    /// The tokens show that one of the sites was rolled back or cloned.
    #[n(2)]
    Diverged,
    /// The primary's current token (see [`Tokens`]), which the standby missed because a response was lost.
    #[n(3)]
    Token(#[n(0)] u64),
    #[n(4)]
    Overview(#[n(0)] Overview),
    #[n(5)]
    Update(#[n(0)] Box<Update>),
    /// `None` if the request selected changed keys, but the primary no longer has the change feed back to that position.
    #[n(6)]
    Keys(#[n(0)] Option<KeyPage>),
    #[n(7)]
    Manifest(#[n(0)] Vec<Piece>),
    /// The stored length and the compression frames of each extent. The bytes of the extents follow the CBOR of the response.
    #[n(8)]
    Extents(#[n(0)] Vec<(u32, Option<Frames>)>),
    #[n(9)]
    Hashes(#[n(0)] Vec<[u8; 32]>),
    /// A message with an [`Overview`].
    #[n(10)]
    Introduction(#[n(0)] ByteVec),
    #[n(11)]
    Versions(#[n(0)] KeyVersions),
}

cairn_core::opaque_debug!(Response);

/// What a site needs to know before it begins to follow, or asks for a switch.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Overview {
    /// The name and the fingerprint of each master key.
    #[n(0)]
    pub master_keys: Vec<(String, String)>,
    /// The ids of the root keys that would be copied, and hashes of their secrets.
    #[n(1)]
    pub root_keys: BTreeMap<String, [u8; 32]>,
    #[n(2)]
    pub bases: BTreeMap<BucketId, Base>,
    #[n(3)]
    pub obstacle: Option<SwitchObstacle>,
}

/// Why the primary's versions can still change after it has stopped accepting writes. A planned switch would lose those changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SwitchObstacle {
    /// A rewind or a fork is running.
    #[n(0)]
    Job,
    /// A bucket has Object Lock, and the log's dates may be too early. Correcting them would extend retention periods.
    #[n(1)]
    UncertainDates,
}

/// The response to a poll: what has changed at the primary, up to the log index `index`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Update {
    #[n(0)]
    pub state: RoleState,
    #[n(1)]
    pub index: LogIndex,
    /// A random number that the primary committed after `index`. If the primary is rolled back, it no longer has this token.
    #[n(2)]
    pub token: u64,
    /// `None` if no identity or setting has changed since the previous poll.
    #[n(3)]
    pub catalog: Option<Catalog>,
    /// The heads of the buckets that have changed, or of all buckets if `catalog` is set.
    #[n(4)]
    pub heads: BTreeMap<BucketId, Head>,
    #[n(5)]
    pub obstacle: Option<SwitchObstacle>,
    /// If this is set, `catalog` has only what belongs to no account.
    #[n(6)]
    pub parts: Option<Parts>,
    /// During a switch, the buckets with events that the primary has not delivered, and whether all their deliveries are failing.
    #[n(7)]
    pub undelivered: Option<BTreeMap<BucketId, bool>>,
}

/// The identities, targets and bucket settings of all accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Parts {
    #[n(0)]
    pub accounts: BTreeMap<EntityId, Vec<PartHash>>,
    /// Some or all of the parts that the standby lacks.
    #[n(1)]
    pub sent: BTreeMap<PartHash, Catalog>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Head {
    #[n(0)]
    pub changed: LogIndex,
    /// The index of the last change that is not in the change feed, such as a rewrap of data keys. If the bucket was last equal
    /// at both sites before this index, all keys must be compared.
    #[n(1)]
    pub rewritten: LogIndex,
}

/// All identities and settings that a standby copies. The secrets in it are in plaintext.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Catalog {
    #[n(0)]
    pub entities: BTreeMap<EntityId, SentEntity>,
    #[n(1)]
    pub keys: BTreeMap<String, SentKey>,
    #[n(2)]
    pub bucket_limits: BTreeMap<String, u64>,
    #[n(3)]
    pub default_history: Option<HistorySettings>,
    #[n(4)]
    pub targets: BTreeMap<String, TargetRow>,
    #[n(5)]
    pub buckets: BTreeMap<BucketId, BucketSettings>,
    /// For each bucket, the indexes at which it was last equal at both sites, as the sender recorded them while it was the
    /// standby. The keys are the receiver's bucket ids, and `local` is the receiver's index.
    #[n(6)]
    pub bases: BTreeMap<BucketId, Base>,
}

cairn_core::opaque_debug!(Catalog);

#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct SentEntity {
    #[n(0)]
    pub entity: Box<Entity>,
    #[n(1)]
    pub created: WallTime,
    #[n(2)]
    pub sessions_revoked: Option<WallTime>,
    #[n(3)]
    pub limits: LimitRow,
}

cairn_core::opaque_debug!(SentEntity);

#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct SentKey {
    #[n(0)]
    pub owner: EntityId,
    #[n(1)]
    pub secret: String,
    #[n(2)]
    pub created: WallTime,
    #[n(3)]
    pub expires: Option<WallTime>,
    #[n(4)]
    pub active: bool,
    /// The policy of a restricted key. A standby that does not know this field refuses a primary that can have such keys.
    #[n(5)]
    pub policy: Option<String>,
}

cairn_core::opaque_debug!(SentKey);

/// Which keys of a bucket to read.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Selection {
    /// The keys with a change after this position of the change feed. Each is sent with its newest versions only, down to the
    /// first one that is unchanged since this log index.
    #[n(0)]
    Changed(#[n(0)] VersionId, #[n(1)] LogIndex),
    /// All keys after this one, or from the start if it is `None`.
    #[n(1)]
    All(#[n(0)] Option<ObjectKey>),
    #[n(2)]
    Named(#[n(0)] Vec<ObjectKey>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyPage {
    #[n(0)]
    pub keys: BTreeMap<ObjectKey, KeyVersions>,
    #[n(1)]
    pub next: Option<Selection>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyVersions {
    /// Newest first.
    #[n(0)]
    pub versions: Vec<SentVersion>,
    /// Whether the key may have older versions than those listed. The receiver leaves its older versions unchanged, unless
    /// a listed version has the same id.
    #[n(1)]
    pub is_partial: bool,
    /// Set if the list was too long for one response.
    #[n(2)]
    pub rest: Option<Rest>,
}

/// Where a list of versions continues, by the primary's positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Rest {
    /// The last version that was sent.
    #[n(0)]
    pub after: VersionId,
    /// The list ends with the first version below this position.
    #[n(1)]
    pub floor: Option<VersionId>,
}

#[derive(Clone)]
pub struct PairKey {
    pub secret: Zeroizing<[u8; 32]>,
    /// True at exactly one of the two sites. It is an input of each message's key, so that neither accepts its own messages.
    pub has_odd_terms: bool,
}

cairn_core::opaque_debug!(PairKey);

impl PairKey {
    pub fn pass(&self) -> blake3::Hash {
        blake3::keyed_hash(&self.secret, b"pass")
    }

    fn cipher(&self, sender: bool, salt: &Salt, request: &Salt) -> (LessSafeKey, Nonce) {
        let key = blake3::keyed_hash(&self.secret, &[&[u8::from(sender)][..], salt, request].concat());
        let key = UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("a hash has the length of a key");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }

    pub fn encrypt(
        &self,
        (salt, request): (&Salt, &Salt),
        header: &Header,
        body: &impl Encode<()>,
        data: &[Bytes],
    ) -> Vec<u8> {
        let mut message = salt.to_vec();
        write_cbor(&(header, body), &mut message);
        message.reserve_exact(data.iter().map(Bytes::len).sum::<usize>() + AES_256_GCM.tag_len());
        data.iter().for_each(|bytes| message.extend_from_slice(bytes));
        let (cipher, nonce) = self.cipher(self.has_odd_terms, salt, request);
        let tag = cipher.seal_in_place_separate_tag(nonce, Aad::empty(), &mut message[salt.len()..]);
        message.extend_from_slice(tag.expect("a message is shorter than 64 GiB").as_ref());
        message
    }

    /// Returns `None` unless the other site encrypted the message, and did so for this `request`.
    pub fn decrypt<T: for<'b> Decode<'b, ()>>(&self, request: &Salt, message: Bytes) -> Option<(Header, T, Bytes)> {
        let mut message = Vec::from(message);
        let (salt, encrypted) = message.split_first_chunk_mut()?;
        let (cipher, nonce) = self.cipher(!self.has_odd_terms, salt, request);
        let plaintext = cipher.open_in_place(nonce, Aad::empty(), encrypted).ok()?;
        let mut decoder = minicbor::Decoder::new(plaintext);
        let (header, body) = decoder.decode().ok()?;
        let data = salt.len() + decoder.position()..salt.len() + plaintext.len();
        Some((header, body, Bytes::from(message).slice(data)))
    }
}
