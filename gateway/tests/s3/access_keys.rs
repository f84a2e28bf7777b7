//! Expiry of cached access keys while the metadata log is unavailable.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_gateway::{AccessKeyCache, KEY_CACHE_TTL};
use cairn_iam::SecretCipher;

use crate::support::{CLUSTER_SECRET, OTHER_KEY, Server};

#[tokio::test(flavor = "multi_thread")]
async fn cached_key_expires_while_log_is_unavailable() {
    let server = Server::start().await;
    let clock = ManualClock::at(WallTime(0));
    let keys = AccessKeyCache::new(server.metadata.clone(), SecretCipher::new(&CLUSTER_SECRET), clock.clone());
    assert!(keys.row(OTHER_KEY).await.unwrap().is_some());
    server.voter.stop_log().await;
    clock.advance(KEY_CACHE_TTL - Duration::from_secs(1));
    assert!(keys.row(OTHER_KEY).await.unwrap().is_some(), "the cache outlasts an election");
    clock.advance(Duration::from_secs(1));
    let error = keys.row(OTHER_KEY).await.unwrap_err();
    assert_eq!(error.code().as_str(), "ServiceUnavailable", "{error}");
}
