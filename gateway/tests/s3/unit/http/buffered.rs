//! Tests of `http::buffered`.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_gateway::http::buffered::{UNRESERVED_BYTES_MAX, account};
use cairn_objects::budget::MemoryBudget;
use http::Method;
use s3s::{Body, HttpResponse};

#[test]
fn a_full_budget_drops_only_the_large_result_of_a_get() {
    let (budget, monitor) = (MemoryBudget::new(32 * MIB, Duration::ZERO), Arc::default());
    let respond = |method, length: u64| {
        account(HttpResponse::new(Body::from(vec![0; length as usize])), &method, &monitor, &budget, None)
    };
    let unsent = respond(Method::GET, 24 * MIB).unwrap();
    assert_eq!(respond(Method::GET, MIB).unwrap_err(), MIB);
    respond(Method::GET, UNRESERVED_BYTES_MAX).unwrap();
    let written = respond(Method::POST, MIB).unwrap();
    assert_eq!(written.body().bytes().unwrap().len() as u64, MIB);
    assert_eq!(Arc::strong_count(&monitor), 2, "the result of a write keeps the memory of its request");
    drop(unsent);
    assert_eq!(budget.reserved(), 0);
}
