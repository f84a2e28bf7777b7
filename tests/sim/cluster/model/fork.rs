//! Forks the bucket in use. The client keeps changing the source until the fork is complete, and then goes on in the fork.

use rand::seq::IteratorRandom;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::checker::Checker;
use super::generator::Kind;
use super::{ModelClient, POLL_INTERVAL, admin, bucket_name};

impl ModelClient<'_> {
    pub(super) async fn start_fork(&mut self) {
        let source = &self.checkers[&self.bucket];
        let snapshots = source.state().snapshots.keys().copied().map(Some);
        let snapshot = snapshots.chain([None]).choose(&mut self.generator.rng).unwrap();
        let states = Vec::from_iter(source.reachable_states().iter().filter_map(|state| state.fork(snapshot)));
        // Skip a fork that would exceed the quota, because it is unspecified which versions would be refused.
        if states.iter().any(|state| state.exceeds_quota(0)) {
            return;
        }
        let fork = self.unused_bucket();
        let at = snapshot.map(|number| format!("s{number}"));
        let request = json!({"bucket": bucket_name(self.bucket), "name": bucket_name(fork), "at": at});
        // Track the fork only if it was accepted. After an unknown outcome it could start late, from a state that is not in
        // `states`.
        if let Some((202, ..)) = self.call(&admin("POST", "history/fork", &request)).await {
            self.features.add(Kind::Fork, states[0].labels());
            self.filling = Some((fork, Checker::from_states(states)));
        }
    }

    pub(super) async fn poll_fork(&mut self) {
        let Some((fork, _)) = self.filling else { return };
        let request = admin("GET", &format!("history/job?bucket={}", bucket_name(fork)), &Value::Null);
        match self.call(&request).await {
            Some((200, _, job)) if serde_json::from_slice::<Value>(&job).unwrap()["state"] != "running" => {
                self.checkers.extend(self.filling.take());
                self.bucket = fork;
            }
            _ => sleep(POLL_INTERVAL / 4).await,
        }
    }
}
