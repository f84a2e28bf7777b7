//! Deletes and undeletes a bucket, or deletes a key and purges its history. Both require that the model knows the bucket's exact
//! state, and that the bucket has a snapshot.

use serde_json::{Value, json};

use super::checker::Checker;
use super::generator::Kind;
use super::reference::State;
use super::request::{Condition, KEYS, Key, Request};
use super::{ModelClient, admin, bucket_name};
use crate::coverage;

impl ModelClient<'_> {
    /// Deletes every version of `keys`, and stops at the first unknown outcome.
    pub(super) async fn delete_versions(&mut self, keys: &[Key]) {
        for (key, version) in self.state().versions.clone() {
            let Some(id) = version.id.filter(|_| keys.contains(&key)) else { continue };
            let delete =
                Request::Delete { target: (key, Some(id.to_string())), bypass: true, condition: Condition::Always };
            if !self.round(vec![delete], false).await.is_empty() {
                break;
            }
        }
    }

    /// Deletes the versions of `keys`. Returns the new state only if the keys are then certain to exist only in history.
    async fn move_to_history(&mut self, keys: &[Key]) -> Option<State> {
        let is_in_snapshot =
            self.state().snapshots.values().flat_map(|it| it.iter()).any(|(key, _)| keys.contains(key));
        if !is_in_snapshot || self.checker().undecided() > 0 || self.migrating == Some(self.bucket) {
            return None;
        }
        self.delete_versions(keys).await;
        let are_gone = !self.state().versions.iter().any(|(key, _)| keys.contains(key));
        (are_gone && self.checker().is_settled()).then(|| self.state().clone())
    }

    /// The bucket comes back under a new name, so that a late request cannot affect it. A rewind then restores its objects.
    pub(super) async fn delete_and_undelete(&mut self) {
        let Some(state) = self.move_to_history(&KEYS).await else { return };
        let deleted = self.bucket;
        // The deletion ends replication and notifications.
        self.setup.retain(|call| call.path != format!("/{}", bucket_name(deleted)));
        self.replicated.retain(|bucket| *bucket != deleted);
        self.subscriptions.remove(&deleted);
        self.round(vec![Request::DeleteBucket], false).await;
        if self.state().exists || !self.checker().is_settled() {
            return self.use_new_bucket();
        }
        let undeleted = self.unused_bucket();
        let request = json!({"bucket": bucket_name(deleted), "name": bucket_name(undeleted)});
        let Some((200..300, ..)) = self.call(&admin("POST", "history/undelete", &request)).await else {
            return self.use_new_bucket();
        };
        for &snapshot in state.snapshots.keys() {
            self.features.add(Kind::Undelete, state.at(snapshot).unwrap().labels());
        }
        let rewind = Request::Rewind(*state.snapshots.keys().next_back().unwrap());
        self.checkers.insert(undeleted, Checker::from_states(vec![state.undeleted()]));
        self.bucket = undeleted;
        self.round(vec![rewind], false).await;
    }

    pub(super) async fn purge(&mut self) {
        let key = self.generator.pick(&KEYS);
        let Some(mut state) = self.move_to_history(&[key]).await else { return };
        let bucket = self.bucket;
        let request = json!({"bucket": bucket_name(bucket), "key": key});
        let response = self.call(&admin("POST", "buckets/purge-history", &request)).await;
        coverage::feature_meets_faults(Kind::Purge);
        match response {
            Some((200, _, body)) if serde_json::from_slice::<Value>(&body).unwrap()["next"].is_null() => {
                let purged = state.snapshots.values().flat_map(|it| it.iter()).filter(|(it, _)| *it == key);
                self.features.add(Kind::Purge, purged.filter_map(|(_, it)| Some(it.object.as_ref()?.attributes.label)));
                state.purge(key);
            }
            // The purge may have been partial, or may still happen, so stop checking this bucket's snapshots.
            _ => {
                state.snapshots.clear();
                self.use_new_bucket();
            }
        }
        let listings = state.snapshots.keys().map(|it| Request::At(*it, Box::new(Request::ListVersions))).collect();
        self.checkers.insert(bucket, Checker::from_states(vec![state]));
        self.round(listings, false).await;
    }
}
