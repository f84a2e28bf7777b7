//! Records the client behind each proposal in the log, for auditing. It has no effect on authorization.
//!
//! The principal is part of the [`RequestScope`], so the code between a request and the log need not pass it along. A task
//! that is spawned without the scope loses only the audit information.

use std::future::Future;
use std::sync::Arc;

use cairn_core::request::{Authors, PrincipalName, RequestScope, Requester};
use cairn_state_machine::batch::AUTHOR_BYTES_MAX;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::{Author, Operation};

/// Runs work that has a principal of its own; call [`set`] to name it.
pub fn request_scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    RequestScope { authors: Authors::Request(Arc::default()), ..RequestScope::detached() }.run(request)
}

/// Sets the current request's access key and its owner; the empty key means anonymous. Only the first call counts. Does nothing
/// outside a request or if the key is too long to be valid.
pub fn set(access_key: &str, principal: Option<Arc<PrincipalName>>) {
    if access_key.len() > AUTHOR_BYTES_MAX {
        return;
    }
    RequestScope::with(|scope| match &scope.authors {
        Authors::Request(cell) => {
            cell.set(Requester { access_key: access_key.into(), principal, source: scope.source }).ok()
        }
        Authors::None | Authors::PerOperation(_) => None,
    });
}

/// The current request's client, if known.
pub fn current() -> Option<Requester> {
    RequestScope::with(|scope| match &scope.authors {
        Authors::Request(cell) => cell.get().cloned(),
        Authors::None | Authors::PerOperation(_) => None,
    })
}

/// Runs a future that proposes the operations of several requests together. `authors` has one element per operation, in
/// order, excluding the internal operations on stripes.
pub fn batch_scope<F: Future>(authors: Vec<Option<Requester>>, work: F) -> impl Future<Output = F::Output> {
    RequestScope { authors: Authors::PerOperation(authors.into()), ..RequestScope::detached() }.run(work)
}

/// The authors to record for a proposal from the current task.
pub fn authors_of(operations: &[Operation]) -> Option<Vec<Author>> {
    RequestScope::with(|scope| match &scope.authors {
        Authors::None => None,
        Authors::Request(cell) => cell.get().map(|requester| vec![author(0, Some(requester))]),
        Authors::PerOperation(each) => authors_per_operation(operations, each),
    })
}

fn author(first: u16, requester: Option<&Requester>) -> Author {
    let Some(Requester { access_key, principal, source }) = requester else { return Author::new(first, None) };
    let key = Some(access_key.as_ref().to_owned());
    Author { first, key, principal: principal.as_deref().cloned(), source: *source, note: None }
}

fn authors_per_operation(operations: &[Operation], each: &[Option<Requester>]) -> Option<Vec<Author>> {
    let mut authors: Vec<Author> = Vec::new();
    let mut each = each.iter();
    let mut previous = None;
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
        let requester = each.next().and_then(Option::as_ref);
        if previous != Some(requester) {
            authors.push(author(first, requester));
            previous = Some(requester);
        }
    }
    authors.iter().any(|author| author.key.is_some()).then_some(authors)
}
