//! Identity and access management: principals, policies, ACLs, session tokens, and the encryption of stored secrets.
//!
//! ```text
//! access key (+ session token) -> Principal::load -> Principal::evaluate(Request, resource policy) -> Verdict
//! ```
//! This crate reads metadata only through a `RowSource`, and knows nothing of HTTP. A request reaches a policy through
//! [`condition_keys::ConditionContext`].

pub mod acl;
pub mod builtin;
pub mod condition_keys;
pub mod entity;
mod evaluation;
pub mod history;
pub mod matching;
pub mod policy;
mod principal;
pub mod secrets;
pub mod session;

pub use evaluation::{Denial, Reason, Request, ResourceGrant, Verdict};
pub use principal::{ANONYMOUS, CredentialError, Principal, PrincipalKind};
pub use secrets::{DecryptSecretError, SecretCipher, SecretTooLong};

#[cfg(test)]
mod tests;
