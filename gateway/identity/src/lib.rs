//! The IAM and STS services.
//!
//! ```text
//! AWS query APIs --+
//!                  +-> Directory::run(caller, |access| ...) -> one guarded, atomic operation in the log
//! admin API -------+
//! ```

mod directory;
mod error;
pub mod login;
pub mod names;
pub mod query;
pub mod sso;
pub mod sts;
mod throttle;

pub use directory::keys::{KeyLimits, KeyOwner, NewKey};
pub use directory::policies::{INLINE_BYTES_MAX, POLICY_VERSIONS_MAX, PolicyRef};
pub use directory::{Access, Caller, Directory, Page};
pub use error::{IdentityError, Result};
