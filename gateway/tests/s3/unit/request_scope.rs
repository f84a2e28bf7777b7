//! Tests of the scope that a request passes on to its tasks.

use std::sync::Arc;

use cairn_core::NodeId;
use cairn_core::request::{RequestId, RequestScope};
use cairn_core::share::Share;
use cairn_gateway::request_id;
use cairn_metadata::principal;
use cairn_objects::transfer::{self, Transfer};

#[tokio::test]
async fn spawned_work_inherits_the_scope_without_keeping_the_request_alive() {
    let id = Some(RequestId { node: NodeId(1), number: 2 });
    let share = Share::new(3, 4);
    let request = Arc::new(Transfer::default());
    let handler = async {
        principal::set("key", None);
        transfer::set_share(share);
        let references = Arc::strong_count(&request);
        // The runtime has one thread, so the task does not run before it is awaited.
        let task = transfer::spawn_for_request(async {
            (request_id::current(), principal::current().map(|it| it.access_key), transfer::share())
        });
        assert_eq!(Arc::strong_count(&request), references);
        assert_eq!(task.await.unwrap(), (id, Some("key".into()), share));
    };
    RequestScope { id, ..transfer::scope(Arc::clone(&request)) }.run(handler).await;
}
