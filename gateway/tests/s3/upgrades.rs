//! What clients notice while some nodes are still of an earlier release: nothing, unless they ask for what those do not know.

use cairn_core::units::MIB;
use cairn_gateway::GatewayConfig;
use cairn_state_machine::batch::FUNCTION_OF_CLASSES;
use futures::future::join_all;

use crate::encryption::{BY_CUSTOMER, with};
use crate::support::Server;

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_for_what_is_not_known_yet_harms_nobody_else() {
    let config = GatewayConfig { memory_bytes_max: 64 * MIB, ..GatewayConfig::default() };
    let server = Server::among(FUNCTION_OF_CLASSES - 1, 6, config).await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    // A crowd, so that they share flushes.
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
    assert!(!got.headers.contains_key("x-amz-storage-class"), "it is not kept yet");
    server.check();
}
