//! Records the principal (access key) behind each proposal in the log, for auditing. It has no effect on authorization.
//!
//! ```text
//! request -> request_scope -> signature verified: set -> ... -> propose: authors_of
//!                                                          \-> spawned task: propagate
//! several requests in one proposal: batch_scope
//! ```
//! The principal is a task-local value, so the code between a request and the log need not pass it along. A path that
//! fails to propagate it loses only the audit information.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use cairn_state_machine::batch::AUTHOR_BYTES_MAX;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::{Author, Operation};

tokio::task_local! {
    static AUTHORSHIP: Principals;
}

/// The principals of the current task's proposals.
#[derive(Debug, Clone)]
enum Principals {
    /// One request. The principal is set once its signature is verified.
    Request(Arc<OnceLock<Arc<str>>>),
    /// One principal for each client-initiated operation, in order.
    PerOperation(Arc<[Option<Arc<str>>]>),
}

/// Runs a request in its own scope; call [`set`] to name its principal. Not an `async fn`, which would store the future
/// twice.
pub fn request_scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    AUTHORSHIP.scope(Principals::Request(Arc::default()), request)
}

/// Sets the current request's access key; the empty string means anonymous. Only the first call counts. Does nothing
/// outside a request or if the key is too long to be valid.
pub fn set(key: &str) {
    if key.len() > AUTHOR_BYTES_MAX {
        return;
    }
    let result = AUTHORSHIP.try_with(|principals| {
        if let Principals::Request(cell) = principals {
            cell.get_or_init(|| key.into());
        }
    });
    result.unwrap_or_default();
}

/// The current request's principal, if known.
pub fn current() -> Option<Arc<str>> {
    let known = AUTHORSHIP.try_with(|principals| match principals {
        Principals::Request(cell) => cell.get().cloned(),
        Principals::PerOperation(_) => None,
    });
    known.ok().flatten()
}

/// Wraps a future that is about to be spawned so that it inherits the current principals.
pub fn propagate<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let principals = AUTHORSHIP.try_with(Clone::clone).ok();
    async move {
        match principals {
            Some(principals) => AUTHORSHIP.scope(principals, work).await,
            None => work.await,
        }
    }
}

/// Runs a future that proposes the operations of several requests together. `authors` has one element per operation, in
/// order, excluding the internal operations on stripes.
pub fn batch_scope<F: Future>(authors: Vec<Option<Arc<str>>>, work: F) -> impl Future<Output = F::Output> {
    AUTHORSHIP.scope(Principals::PerOperation(authors.into()), work)
}

/// The authors to record for a proposal from the current task.
pub fn authors_of(operations: &[Operation]) -> Option<Vec<Author>> {
    let found = AUTHORSHIP.try_with(|principals| match principals {
        Principals::Request(cell) => {
            cell.get().map(|key| vec![Author { first: 0, key: Some(key.as_ref().to_owned()) }])
        }
        Principals::PerOperation(each) => authors_per_operation(operations, each),
    });
    found.ok().flatten()
}

fn authors_per_operation(operations: &[Operation], each: &[Option<Arc<str>>]) -> Option<Vec<Author>> {
    let mut authors: Vec<Author> = Vec::new();
    let mut each = each.iter();
    for (first, operation) in (0..).zip(operations) {
        let is_stripe_operation = matches!(
            operation,
            Operation::CreateStripe { .. }
                | Operation::FinalizeStripe { .. }
                | Operation::Profile(ProfileChange::SetForStripe { .. })
        );
        if is_stripe_operation {
            continue;
        }
        let key = each.next().and_then(Option::as_deref);
        if authors.last().is_none_or(|last| last.key.as_deref() != key) {
            authors.push(Author { first, key: key.map(str::to_owned) });
        }
    }
    authors.iter().any(|author| author.key.is_some()).then_some(authors)
}
