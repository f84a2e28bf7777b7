//! What a request carries through all layers, in one task-local value (ADR 0112).
//!
//! ```text
//! gateway: RequestScope::run -> authorization -> object store -> erasure coder, metadata client
//!                                                     \-> work that can outlive the request: RequestScope::detached
//! ```
//! The scope serves logging, tracing and the division of resources. It grants no access: an authorization is always a parameter.

use core::any::Any;
use core::fmt;
use std::sync::{Arc, OnceLock};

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
    pub traces: Traces,
    /// The `Transfer` of `cairn-objects`: the client that is charged, the request's memory and its timeouts.
    pub transfer: Attachment,
    /// The notes that the gateway collects for the request's record in traces and access logs.
    pub notes: Attachment,
}

/// A field of [`RequestScope`] whose type is defined in a higher crate. Only the module of that type reads it.
pub type Attachment = Option<Arc<dyn Any + Send + Sync>>;

/// The access keys that the operation log records for the proposals in a scope.
#[derive(Debug, Clone, Default)]
pub enum Authors {
    #[default]
    None,
    /// One request. The key is set once its signature is verified.
    Request(Arc<OnceLock<Arc<str>>>),
    /// Several requests in one proposal: a key for each client-initiated operation, in order.
    PerOperation(Arc<[Option<Arc<str>>]>),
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
