//! Expiry of cached access keys while the metadata log is unavailable.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_gateway::{AccessKeyCache, KEY_CACHE_TTL};

use crate::support::{CLUSTER_SECRET, OTHER_KEY, Server};

#[tokio::test(flavor = "multi_thread")]
async fn cached_key_expires_while_log_is_unavailable() {
    let server = Server::start().await;
    let clock = ManualClock::at(WallTime(0));
    let keys = AccessKeyCache::new(server.metadata.clone(), &CLUSTER_SECRET, clock.clone());
    assert!(keys.principal(OTHER_KEY, None).await.is_ok());
    server.voter.stop_log().await;
    clock.advance(KEY_CACHE_TTL - Duration::from_secs(1));
    assert!(keys.principal(OTHER_KEY, None).await.is_ok(), "the cache outlasts an election");
    clock.advance(Duration::from_secs(1));
    let error = s3s::S3Error::from(keys.principal(OTHER_KEY, None).await.unwrap_err());
    assert_eq!(error.code().as_str(), "ServiceUnavailable", "{error}");
}
