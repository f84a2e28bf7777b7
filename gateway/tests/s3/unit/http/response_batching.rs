//! Tests of `http::response_batching`.

use std::sync::{Arc, Mutex};

use cairn_gateway::http::response_batching::{BatchedConnection, ResponseBatcher};
use futures::future::try_join_all;

/// The order of work (`w`) and send (`s`) steps when all connections receive a request at once.
async fn order(connections: &[BatchedConnection]) -> String {
    let order = Arc::new(Mutex::new(String::new()));
    let respond = |connection: &BatchedConnection| {
        let (yield_point, order) = (connection.yield_point(), Arc::clone(&order));
        tokio::spawn(async move {
            order.lock().unwrap().push('w');
            yield_point.await;
            order.lock().unwrap().push('s');
        })
    };
    try_join_all(connections.iter().map(respond)).await.unwrap();
    order.lock().unwrap().clone()
}

#[tokio::test]
async fn responses_are_batched_only_under_high_concurrency() {
    let batcher = ResponseBatcher::default();
    let connections: Vec<BatchedConnection> = (0..12).map(|_| batcher.register()).collect();
    order(&connections).await;
    assert_eq!(order(&connections).await, "w".repeat(12) + &"s".repeat(12));
    // Idle connections do not count.
    order(&connections[..3]).await;
    assert_eq!(order(&connections[..3]).await, "ws".repeat(3));
}
