//! A change of an access key on one node takes effect on the others at once.

use cairn_harness::{Cluster, S3};
use serde_json::json;

use crate::CAIRN;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_key_is_refused_at_once_on_another_node() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let root = cluster.s3(&nodes[0]);
    root.make_bucket("photos").await.ok();
    root.put("photos", "a", "content".into()).await.ok();
    for (number, action) in [(1, "disable"), (2, "remove")] {
        let changes = json!([{"grant": {"bucket": "photos", "access": "read-write"}}, {"add_key": {}}]);
        let user = json!({"kind": "user", "name": action, "changes": changes});
        let key = root.post_admin("identities", &user).await["key"].clone();
        let user = S3::new(&nodes[number].s3, serde_json::from_value(key.clone()).unwrap());
        assert_eq!(user.get("photos", "a").await.ok(), "content", "the other node now has the key in its cache");
        root.post_admin("keys/change", &json!({"access_key": key["access_key"], "action": action})).await;
        assert_eq!(user.get("photos", "a").await.status(), Some(403), "{action}");
        assert_eq!(user.put("photos", "b", "content".into()).await.status(), Some(403), "{action}");
    }
    assert!(cluster.stop().success());
}
