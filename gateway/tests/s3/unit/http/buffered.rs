//! Tests of `http::buffered`.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_gateway::http::body::BodyMonitor;
use cairn_gateway::http::body::document::reserve_parse;
use cairn_gateway::http::buffered::{UNRESERVED_BYTES_MAX, account};
use cairn_objects::budget::MemoryBudget;
use s3s::{Body, HttpResponse};

#[tokio::test]
async fn full_budget_drops_a_large_result_unless_the_memory_of_its_request_covers_it() {
    let budget = MemoryBudget::new(32 * MIB, Duration::ZERO);
    let monitor = Arc::new(BodyMonitor::default());
    let respond =
        |length: u64| account(HttpResponse::new(Body::from(vec![0; length as usize])), &monitor, &budget, None);
    let unsent = respond(24 * MIB).unwrap();
    assert_eq!(respond(MIB).unwrap_err(), MIB);
    respond(UNRESERVED_BYTES_MAX).unwrap();
    reserve_parse(&monitor, &MemoryBudget::new(32 * MIB, Duration::ZERO), MIB).await.unwrap();
    assert_eq!(respond(MIB + 1).unwrap_err(), MIB + 1);
    let written = respond(MIB).unwrap();
    assert_eq!(written.body().bytes().unwrap().len() as u64, MIB);
    assert_eq!(Arc::strong_count(&monitor), 2, "the result of a write keeps the memory of its request");
    drop(unsent);
    assert_eq!(budget.reserved(), 0);
}
