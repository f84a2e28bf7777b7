//! During a rolling upgrade, only requests that need the new state machine version are affected.

use cairn_core::units::MIB;
use cairn_gateway::GatewayConfig;
use cairn_state_machine::batch::FUNCTION_OF_CLASSES;
use futures::future::join_all;

use crate::encryption::{BY_CUSTOMER, with};
use crate::support::Server;

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_request_does_not_fail_its_batch() {
    let config = GatewayConfig { memory_bytes_max: 64 * MIB, ..GatewayConfig::default() };
    let server = Server::among(FUNCTION_OF_CLASSES - 1, 6, config).await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    // Enough concurrent requests to share flushes.
    let answers = join_all((0..120).map(|number| async move {
        let target = format!("/bucket/{number}");
        let ask = http.ask("PUT", &target).body("text");
        match number % 3 {
            0 => with(ask, BY_CUSTOMER).send().await,
            1 => ask.header("x-amz-storage-class", "STANDARD_IA").send().await,
            _ => ask.send().await,
        }
    }));
    for (number, answer) in answers.await.into_iter().enumerate() {
        assert_eq!(answer.status, if number % 3 == 0 { 503 } else { 200 }, "{number}: {answer:?}");
    }
    let got = http.get("/bucket/1").await.ok();
    assert!(!got.headers.contains_key("x-amz-storage-class"), "the old version does not store the class");
    server.check();
}
