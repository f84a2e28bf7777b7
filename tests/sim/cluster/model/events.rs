//! Every version that appears in a bucket after its subscription must reach the webhook, whichever feature has created it.

use std::collections::BTreeSet;

use cairn_core::BucketName;
use cairn_metadata::query;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::request::{Outcome, Request};
use super::{ModelClient, POLL_INTERVAL, REPAIR_TIMEOUT, bucket_name, random_node};
use crate::cluster::notifications;

/// The key, version id and size of a listed version. A delete marker has no size.
type Listed = (String, String, Option<u64>);

#[derive(Debug, Default)]
pub struct Subscription {
    /// The first listing after the subscription.
    existing: Option<BTreeSet<Listed>>,
    created: BTreeSet<Listed>,
}

impl Subscription {
    /// Records the versions that a round has listed. A round's listings are concurrent, so they are merged.
    pub fn observe(&mut self, round: &[(Request, Outcome)]) {
        let listings = Vec::from_iter(round.iter().filter_map(|step| match step {
            (Request::ListVersions, Outcome::Replied(reply)) => reply.fields.get("contents").cloned(),
            _ => None,
        }));
        let parse = |entry: &str| {
            let words = Vec::from_iter(entry.split(' '));
            (words[0].to_owned(), words[1].to_owned(), words.get(4).map(|size| size.parse().unwrap()))
        };
        let listed: BTreeSet<Listed> = listings.concat().split_terminator(';').map(parse).collect();
        if !listings.is_empty() {
            self.created.extend(&listed - &*self.existing.get_or_insert(listed.clone()));
        }
    }
}

fn subject(event: &Value) -> Listed {
    let object = &event["s3"]["object"];
    let id = object["versionId"].as_str().unwrap_or("null");
    (object["key"].as_str().unwrap().into(), id.into(), object["size"].as_u64())
}

impl ModelClient<'_> {
    pub(super) async fn subscribe(&mut self) {
        let log = random_node(self.world, &mut self.generator.rng).await.log;
        let name = BucketName::new(bucket_name(self.bucket)).unwrap();
        let Ok(Some((id, _))) = query::bucket_by_name(&log.read_stale(), &name) else { return };
        if let Ok(Ok(outcomes)) = timeout(4 * POLL_INTERVAL, log.propose(notifications::subscribe(id))).await
            && outcomes.last() == Some(&cairn_state_machine::Outcome::Done)
        {
            self.subscriptions.insert(self.bucket, Subscription::default());
        }
    }

    pub(super) async fn check_events(&self) {
        let is_named = |event: &Value, part| event["eventName"].as_str().unwrap().contains(part);
        let started = Instant::now();
        for (bucket, Subscription { created, .. }) in &self.subscriptions {
            loop {
                let events = self.world.webhook.events_of(&bucket_name(*bucket));
                let delivered: BTreeSet<_> = events.iter().filter(|it| is_named(it, "Created")).map(subject).collect();
                let missing = created - &delivered;
                if missing.is_empty() || events.iter().any(|event| is_named(event, "Gap")) {
                    break;
                }
                assert!(started.elapsed() < REPAIR_TIMEOUT, "invariant 26: no event for {missing:?} in model-{bucket}");
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
