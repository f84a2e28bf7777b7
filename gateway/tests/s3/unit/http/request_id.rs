//! Tests of `http::request_id`.

use cairn_core::NodeId;
use cairn_core::entropy::SeededEntropy;
use cairn_gateway::http::request_id::{RequestIds, headers};

#[test]
fn ids_are_distinct() {
    let ids = RequestIds::new(NodeId(0xA5), &*SeededEntropy::new(1));
    let (a, b) = (ids.next(), ids.next());
    assert_ne!(a, b);
    assert_eq!(a.to_string().len(), 16);
    assert_eq!(a.extended(), format!("00000000000000a5/{a}"));
    assert_eq!(headers(a), [a.to_string(), a.extended()]);
}
