//! What a request carries through all layers, in one task-local value (`docs/design/gateway.md#routes`).
//!
//! ```text
//! gateway: RequestScope::run -> authorization -> object store -> erasure coder, metadata client
//!                                                     \-> work that can outlive the request: RequestScope::detached
//! ```
//! The scope serves logging, tracing and the division of resources. It grants no access: an authorization is always a parameter.

use core::any::Any;
use core::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use minicbor::{Decode, Encode};

use crate::ids::NodeId;
use crate::spans::Traces;

tokio::task_local! {
    static CURRENT: RequestScope;
}

/// The context of the current request. The default value is the scope of the server's own background work.
#[derive(Debug, Default)]
pub struct RequestScope {
    pub id: Option<RequestId>,
    pub authors: Authors,
    /// The address of the client.
    pub source: Option<IpAddr>,
    pub traces: Traces,
    /// The `Transfer` of `cairn-objects`: the client that is charged, the request's memory and its timeouts.
    pub transfer: Attachment,
    /// The notes that the gateway collects for the request's record in traces and access logs.
    pub notes: Attachment,
}

/// A field of [`RequestScope`] whose type is defined in a higher crate. Only the module of that type reads it.
pub type Attachment = Option<Arc<dyn Any + Send + Sync>>;

/// The limit on each text of a [`PrincipalName`].
pub const PRINCIPAL_NAME_BYTES_MAX: usize = 256;

/// Who holds a credential, as the log, the audit trail and the change feed record it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PrincipalName {
    /// The user who owns the permanent key or has logged in at an identity provider, however many temporary keys lie between:
    /// `NAME`, `root` or `sso/PROVIDER/NAME`, after `ACCOUNT/` unless it is in the default account.
    #[n(0)]
    pub user: String,
    /// The id of that user's account.
    #[n(1)]
    pub account: u64,
    /// For a temporary key, the permanent key from which it was obtained.
    #[n(2)]
    pub origin_key: Option<String>,
    /// If a role was assumed: `ROLE/SESSION`, after `ACCOUNT/` unless it is in the default account.
    #[n(3)]
    pub role: Option<String>,
}

impl PrincipalName {
    fn texts(&self) -> impl Iterator<Item = &String> {
        [Some(&self.user), self.origin_key.as_ref(), self.role.as_ref()].into_iter().flatten()
    }

    pub fn is_bounded(&self) -> bool {
        self.texts().all(|text| text.len() <= PRINCIPAL_NAME_BYTES_MAX)
    }

    /// An upper bound of its encoded size.
    pub fn weight(&self) -> usize {
        20 + self.texts().map(String::len).sum::<usize>()
    }
}

/// The client on whose behalf operations are proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requester {
    /// Empty for an anonymous request.
    pub access_key: Arc<str>,
    pub principal: Option<Arc<PrincipalName>>,
    pub source: Option<IpAddr>,
}

/// The clients that the operation log records for the proposals in a scope.
#[derive(Debug, Clone, Default)]
pub enum Authors {
    #[default]
    None,
    /// One request. The client is set once it is authenticated.
    Request(Arc<OnceLock<Requester>>),
    /// Several requests in one proposal: a client for each client-initiated operation, in order.
    PerOperation(Arc<[Option<Requester>]>),
}

impl RequestScope {
    /// Runs `work` in this scope. Not an `async fn`, which would store the future twice.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Reads from the current scope. Returns `None` outside any scope.
    pub fn with<T>(read: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        CURRENT.try_with(read).ok().flatten()
    }

    /// The current scope without its attachments, which would keep the memory and the connection of the request in use.
    pub fn detached() -> Self {
        let inherit = |scope: &Self| Self {
            id: scope.id,
            authors: scope.authors.clone(),
            source: scope.source,
            traces: scope.traces.clone(),
            transfer: None,
            notes: None,
        };
        CURRENT.try_with(inherit).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId {
    pub node: NodeId,
    pub number: u64,
}

impl RequestId {
    /// The value of `x-amz-id-2`: the node id, then the request id.
    pub fn extended(&self) -> String {
        format!("{}/{self}", self.node)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.number)
    }
}
