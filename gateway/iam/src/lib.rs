//! Identity and access management: principals, bucket policies, ACLs, and the encryption of stored secrets.
//!
//! This crate does no I/O and knows nothing of HTTP. A request reaches a policy through [`condition_keys::ConditionContext`].

pub mod acl;
pub mod condition_keys;
pub mod matching;
pub mod policy;
mod principal;
pub mod secrets;

pub use principal::{ANONYMOUS, Identity, KeyCheckError, Principal, cluster_owner, display_name, is_user_id, user_id};
pub use secrets::{DecryptSecretError, SecretCipher, SecretTooLong};
