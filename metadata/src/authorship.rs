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
    static AUTHORSHIP: Authorship;
}

/// The principals of the current task's proposals.
#[derive(Debug, Clone)]
enum Authorship {
    /// One request. The principal is set once its signature is verified.
    Request(Arc<OnceLock<Arc<str>>>),
    /// One principal for each client-initiated operation, in order.
    Each(Arc<[Option<Arc<str>>]>),
}

/// Runs a request in its own scope; call [`set`] to name its principal. Not an `async fn`, which would store the future
/// twice.
pub fn of_request<F: Future>(request: F) -> impl Future<Output = F::Output> {
    AUTHORSHIP.scope(Authorship::Request(Arc::default()), request)
}

/// Sets the current request's access key; the empty string means anonymous. Only the first call counts. Does nothing
/// outside a request or if the key is too long to be valid.
pub fn sign(key: &str) {
    if key.len() > AUTHOR_BYTES_MAX {
        return;
    }
    let noted = AUTHORSHIP.try_with(|authorship| {
        if let Authorship::Request(cell) = authorship {
            cell.get_or_init(|| key.into());
        }
    });
    noted.unwrap_or_default();
}

/// The current request's principal, if known.
pub fn author() -> Option<Arc<str>> {
    let known = AUTHORSHIP.try_with(|authorship| match authorship {
        Authorship::Request(cell) => cell.get().cloned(),
        Authorship::Each(_) => None,
    });
    known.ok().flatten()
}

/// Wraps a future that is about to be spawned so that it inherits the current principals.
pub fn carried<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let authorship = AUTHORSHIP.try_with(Clone::clone).ok();
    async move {
        match authorship {
            Some(authorship) => AUTHORSHIP.scope(authorship, work).await,
            None => work.await,
        }
    }
}

/// Runs a future that proposes the operations of several requests together. `authors` has one element per operation, in
/// order, excluding the internal operations on stripes.
pub fn of_each<F: Future>(authors: Vec<Option<Arc<str>>>, work: F) -> impl Future<Output = F::Output> {
    AUTHORSHIP.scope(Authorship::Each(authors.into()), work)
}

/// The authors to record for a proposal from the current task.
pub(crate) fn authors_of(operations: &[Operation]) -> Option<Vec<Author>> {
    let found = AUTHORSHIP.try_with(|authorship| match authorship {
        Authorship::Request(cell) => {
            cell.get().map(|key| vec![Author { first: 0, key: Some(key.as_ref().to_owned()) }])
        }
        Authorship::Each(each) => of_operations(operations, each),
    });
    found.ok().flatten()
}

fn of_operations(operations: &[Operation], each: &[Option<Arc<str>>]) -> Option<Vec<Author>> {
    let mut authors: Vec<Author> = Vec::new();
    let mut each = each.iter();
    for (first, operation) in (0..).zip(operations) {
        let of_a_stripe = matches!(
            operation,
            Operation::MakeStripe { .. }
                | Operation::SettleStripe { .. }
                | Operation::Profile(ProfileChange::OfStripe { .. })
        );
        if of_a_stripe {
            continue;
        }
        let key = each.next().and_then(Option::as_deref);
        if authors.last().is_none_or(|last| last.key.as_deref() != key) {
            authors.push(Author { first, key: key.map(str::to_owned) });
        }
    }
    authors.iter().any(|author| author.key.is_some()).then_some(authors)
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, WriteId};
    use cairn_state_machine::rows::profile::ProfileId;

    use super::*;

    fn settle() -> Operation {
        Operation::SettleStripe { id: StripeId(WriteId { session: SessionId(1), counter: 1 }) }
    }

    fn remove(id: &str) -> Operation {
        Operation::RemoveAccessKey { id: id.into() }
    }

    fn from(first: u16, key: Option<&str>) -> Author {
        Author { first, key: key.map(str::to_owned) }
    }

    #[tokio::test]
    async fn principal_is_set_once_and_propagates_to_spawned_tasks() {
        assert_eq!(authors_of(&[remove("x")]), None, "a daemon's own");
        sign("outside any request");
        let found = of_request(async {
            let before = authors_of(&[remove("x")]);
            sign("key");
            sign("another");
            let spawned = tokio::spawn(carried(async { authors_of(&[remove("x")]) })).await.unwrap();
            let forgotten = tokio::spawn(async { author() }).await.unwrap();
            (before, spawned, forgotten, author())
        });
        let (before, spawned, forgotten, known) = found.await;
        assert_eq!((before, forgotten), (None, None));
        assert_eq!(spawned, Some(vec![from(0, Some("key"))]));
        assert_eq!(known.as_deref(), Some("key"));
    }

    #[tokio::test]
    async fn batch_scope_assigns_principals_per_operation() {
        let of = |authors: &[Option<&str>], operations: Vec<Operation>| {
            let authors = authors.iter().map(|key| key.map(Arc::from)).collect();
            of_each(authors, async move { authors_of(&operations) })
        };
        let three = || vec![settle(), remove("1"), remove("2"), remove("3"), settle()];
        let found = of(&[Some("a"), Some("a"), Some("b")], three()).await;
        assert_eq!(found, Some(vec![from(1, Some("a")), from(3, Some("b"))]));
        let found = of(&[None, Some(""), None], three()).await;
        assert_eq!(found, Some(vec![from(1, None), from(2, Some("")), from(3, None)]));
        assert_eq!(of(&[None, None, None], three()).await, None);
        // Setting a stripe's profile is an internal operation too.
        let stripe = StripeId(WriteId { session: SessionId(1), counter: 1 });
        let profile = Operation::Profile(ProfileChange::OfStripe { stripe, profile: ProfileId(1) });
        let found = of(&[Some("a"), Some("b")], vec![profile, remove("1"), remove("2"), settle()]).await;
        assert_eq!(found, Some(vec![from(1, Some("a")), from(2, Some("b"))]));
    }
}
