//! The changes of entities and access keys that [`Operation::Identity`](super::Operation::Identity) applies atomically.

use core::fmt;

use cairn_core::WallTime;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::Operation;
use crate::rows::identity::{Entity, EntityId};
use crate::rows::login::LoginId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum IdentityChange {
    /// The proposer supplies the creation time, because it has already put that time in its response.
    #[n(0)]
    Create(#[n(0)] EntityId, #[n(1)] Box<Entity>, #[n(2)] WallTime),
    /// Replaces an entity. Its account and kind cannot change. Listing it in a [`Guard`](super::Guard) makes this a
    /// compare-and-set.
    #[n(1)]
    Update(#[n(0)] EntityId, #[n(1)] Box<Entity>),
    /// Deletes an entity and its access keys. Rejected while another entity refers to it, or an account owns anything.
    #[n(2)]
    Delete(#[n(0)] EntityId),
    /// Invalidates the temporary credentials that have been derived from an entity so far.
    #[n(3)]
    RevokeSessions(#[n(0)] EntityId),
    #[n(4)]
    AddKey {
        #[n(0)]
        id: String,
        /// A user or an account.
        #[n(1)]
        owner: EntityId,
        #[n(2)]
        encrypted_secret: ByteVec,
        #[n(3)]
        expires: Option<WallTime>,
        #[n(4)]
        created: WallTime,
        /// Restricts the key of a user, from version 13.
        #[n(5)]
        policy: Option<String>,
    },
    /// Enables or disables a key. The last enabled root key cannot be disabled.
    #[n(5)]
    SetKeyActive(#[n(0)] String, #[n(1)] bool),
    /// Removes a key, unless it is the last enabled root key.
    #[n(6)]
    RemoveKey(#[n(0)] String),
    /// Sets the time at which a key was last used. Succeeds if the key no longer exists.
    #[n(7)]
    RecordKeyUse(#[n(0)] String),
    /// Like [`Self::RemoveKey`], but leaves a tombstone, so that a server does not add the key again from its environment.
    #[n(8)]
    RetireKey(#[n(0)] String),
    /// Logs out a console login or marks a login link as used. Rejected with `Conflict` if it may already be revoked.
    #[n(9)]
    RevokeLogin(#[n(0)] LoginId),
}

impl IdentityChange {
    pub(super) fn restricts_key(&self) -> bool {
        matches!(self, Self::AddKey { policy: Some(_), .. })
    }
}

impl From<IdentityChange> for Operation {
    fn from(change: IdentityChange) -> Self {
        Self::Identity(vec![change])
    }
}

impl fmt::Display for IdentityChange {
    /// Omits secrets and policy documents.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(id, entity, _) => write!(f, "create {} {} id={id}", entity.kind(), entity.name),
            Self::Update(id, entity) => write!(f, "update {} {} id={id}", entity.kind(), entity.name),
            Self::Delete(id) => write!(f, "delete id={id}"),
            Self::RevokeSessions(id) => write!(f, "revoke sessions id={id}"),
            Self::AddKey { id, owner, .. } => write!(f, "add key {id} owner={owner}"),
            Self::SetKeyActive(id, true) => write!(f, "enable key {id}"),
            Self::SetKeyActive(id, false) => write!(f, "disable key {id}"),
            Self::RemoveKey(id) | Self::RetireKey(id) => write!(f, "remove key {id}"),
            Self::RecordKeyUse(id) => write!(f, "record use of key {id}"),
            Self::RevokeLogin(id) => write!(f, "revoke console login {:016x}", id.random),
        }
    }
}
