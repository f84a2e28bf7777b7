//! For how long access keys are believed where the log says nothing any more.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_gateway::{AccessKeyCache, KEY_CACHE_TTL};
use cairn_iam::SecretCipher;

use crate::support::{CLUSTER_SECRET, OTHER_KEY, Server};

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_may_have_been_removed_is_not_believed_for_ever() {
    let server = Server::start().await;
    let clock = ManualClock::at(WallTime(0));
    let keys = AccessKeyCache::new(server.metadata.clone(), SecretCipher::new(&CLUSTER_SECRET), clock.clone());
    assert!(keys.row(OTHER_KEY).await.unwrap().is_some());
    server.kept.end_log().await;
    clock.advance(KEY_CACHE_TTL - Duration::from_secs(1));
    assert!(keys.row(OTHER_KEY).await.unwrap().is_some(), "an election takes a while");
    clock.advance(Duration::from_secs(1));
    let refused = keys.row(OTHER_KEY).await.unwrap_err();
    assert_eq!(refused.code().as_str(), "ServiceUnavailable", "{refused}");
}
