//! Principals: the authenticated caller of a request, and the user ids that ACLs and policies name.

use std::sync::Arc;

use cairn_core::ClusterId;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Row, RowError, RowSource};

pub use cairn_state_machine::rows::owner::cluster_owner;

/// The key-derivation context for user ids. It must never change, because the ids are stored in metadata.
const USER_ID_CONTEXT: &str = "cairn 2026-11-21 id of a user";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    User {
        /// The canonical user id, as used in ACLs and policies.
        id: String,
        access_key: String,
        /// Whether the key has unrestricted access. All root keys belong to one user, the cluster owner.
        root: bool,
    },
}

impl Identity {
    /// The user id, or `None` for an anonymous caller.
    pub fn id(&self) -> Option<&str> {
        match self {
            Self::Anonymous => None,
            Self::User { id, .. } => Some(id),
        }
    }

    pub fn access_key(&self) -> Option<&str> {
        match self {
            Self::Anonymous => None,
            Self::User { access_key, .. } => Some(access_key),
        }
    }

    /// Whether the caller has unrestricted access.
    pub fn is_root(&self) -> bool {
        matches!(self, Self::User { root: true, .. })
    }
}

pub fn user_id(cluster: ClusterId, access_key: &str) -> String {
    let input = format!("{cluster}/{access_key}");
    hex::encode(blake3::derive_key(USER_ID_CONTEXT, input.as_bytes()))
}

/// Whether `text` has the form of a user id, as opposed to an access key id.
pub fn is_user_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The `DisplayName` that S3 responses show for a user.
pub fn display_name(id: &str, cluster_owner: &str) -> String {
    match id.get(..8) {
        Some(prefix) if id != cluster_owner => format!("user-{prefix}"),
        _ => "cairn".to_owned(),
    }
}

/// The initiator of an upload that was started by an unsigned request.
pub const ANONYMOUS: &str = "anonymous";

/// The caller of a request, as authenticated when the request arrived.
#[derive(Debug, Clone)]
pub struct Principal {
    pub identity: Identity,
    pub key: Option<Arc<AccessKeyRow>>,
}

/// Why a principal's access key could not be confirmed.
#[derive(Debug, thiserror::Error)]
pub enum KeyCheckError {
    /// The key has been removed or has a different secret.
    #[error("the access key has been revoked")]
    Revoked,
    #[error(transparent)]
    Rows(#[from] RowError),
}

impl Principal {
    pub const ANONYMOUS: Self = Self { identity: Identity::Anonymous, key: None };

    pub fn check_key(&self, rows: &impl RowSource) -> Result<(), KeyCheckError> {
        let Some(id) = self.identity.access_key() else { return Ok(()) };
        match AccessKeyRow::get(rows, &id.to_owned())? {
            Some(row) if self.key.as_deref() == Some(&row) => Ok(()),
            _ => Err(KeyCheckError::Revoked),
        }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_ids_are_unique_per_cluster_and_key() {
        let ids = [
            cluster_owner(ClusterId(5)),
            user_id(ClusterId(5), "a"),
            user_id(ClusterId(5), "b"),
            user_id(ClusterId(6), "a"),
        ];
        for (at, id) in ids.iter().enumerate() {
            assert_eq!(id.len(), 64);
            assert!(!ids[..at].contains(id), "{id}");
        }
        assert_eq!(ids[1], user_id(ClusterId(5), "a"));
        assert_eq!(display_name(&ids[0], &ids[0]), "cairn");
        assert_eq!(display_name(&ids[1], &ids[0]), format!("user-{}", &ids[1][..8]));
    }
}
