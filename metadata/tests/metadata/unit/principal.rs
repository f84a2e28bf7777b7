//! Tests of `principal`.

use cairn_core::request::{RequestScope, Requester};
use cairn_core::{SessionId, StripeId, WriteId};
use cairn_metadata::principal::{authors_of, batch_scope, current, request_scope, set};
use cairn_state_machine::operation::{IdentityChange, ProfileChange};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Author, Operation};

fn settle() -> Operation {
    Operation::FinalizeStripe { id: StripeId(WriteId { session: SessionId(1), counter: 1 }) }
}

fn remove(id: &str) -> Operation {
    Operation::from(IdentityChange::RemoveKey(id.into()))
}

fn from(first: u16, key: Option<&str>) -> Author {
    Author::new(first, key.map(str::to_owned))
}

fn requester(key: &str) -> Requester {
    Requester { access_key: key.into(), principal: None, source: None }
}

#[tokio::test]
async fn principal_is_set_once_and_propagates_to_spawned_tasks() {
    assert_eq!(authors_of(&[remove("x")]), None, "a daemon's own");
    set("outside any request", None);
    let found = request_scope(async {
        let before = authors_of(&[remove("x")]);
        set("key", None);
        set("another", None);
        let spawned = tokio::spawn(RequestScope::detached().run(async { authors_of(&[remove("x")]) })).await.unwrap();
        let unpropagated = tokio::spawn(async { current() }).await.unwrap();
        (before, spawned, unpropagated, current())
    });
    let (before, spawned, unpropagated, known) = found.await;
    assert_eq!((before, unpropagated), (None, None));
    assert_eq!(spawned, Some(vec![from(0, Some("key"))]));
    assert_eq!(known, Some(requester("key")));
}

#[tokio::test]
async fn batch_scope_assigns_principals_per_operation() {
    let of = |authors: &[Option<&str>], operations: Vec<Operation>| {
        let authors = authors.iter().map(|key| key.map(requester)).collect();
        batch_scope(authors, async move { authors_of(&operations) })
    };
    let three = || vec![settle(), remove("1"), remove("2"), remove("3"), settle()];
    let found = of(&[Some("a"), Some("a"), Some("b")], three()).await;
    assert_eq!(found, Some(vec![from(1, Some("a")), from(3, Some("b"))]));
    let found = of(&[None, Some(""), None], three()).await;
    assert_eq!(found, Some(vec![from(1, None), from(2, Some("")), from(3, None)]));
    assert_eq!(of(&[None, None, None], three()).await, None);
    // Setting a stripe's profile is an internal operation too.
    let stripe = StripeId(WriteId { session: SessionId(1), counter: 1 });
    let profile = Operation::Profile(ProfileChange::SetForStripe { stripe, profile: ProfileId(1) });
    let found = of(&[Some("a"), Some("b")], vec![profile, remove("1"), remove("2"), settle()]).await;
    assert_eq!(found, Some(vec![from(1, Some("a")), from(2, Some("b"))]));
}
