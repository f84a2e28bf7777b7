//! Sets up history, snapshots and users. The admin API, which does that in a node, is not part of the gateway.

use cairn_core::entropy::SeededEntropy;
use cairn_core::{BucketId, BucketName, WallTime};
use cairn_iam::SecretCipher;
use cairn_metadata::query;
use cairn_state_machine::operation::{HistoryChange, IdentityChange};
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityKind};
use cairn_state_machine::{Operation, Outcome};

use super::client::HttpClient;
use super::signer::Signer;
use super::{CLUSTER_SECRET, Server};

impl Server {
    pub fn id_of(&self, bucket: &str) -> BucketId {
        query::bucket_by_name(&self.metadata.read_stale(), &BucketName::new(bucket).unwrap()).unwrap().unwrap().0
    }

    pub async fn change_history(&self, bucket: &str, change: HistoryChange) -> Outcome {
        let outcome =
            self.metadata.propose(vec![Operation::History(self.id_of(bucket), change)]).await.unwrap().remove(0);
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        outcome
    }

    pub async fn enable_history(&self, bucket: &str) {
        let to = Some(HistorySettings { window: 3600, ..HistorySettings::default() });
        self.change_history(bucket, HistoryChange::Configure { from: None, to, administrator: true }).await;
    }

    /// Returns the snapshot's index.
    pub async fn snapshot(&self, bucket: &str, name: &str) -> u64 {
        let (name, index) = (name.to_owned(), None);
        let create =
            HistoryChange::CreateSnapshot { name, index, protected: false, administrator: false, scheduled: false };
        let Outcome::SnapshotCreated(index) = self.change_history(bucket, create).await else { panic!("no snapshot") };
        index.0
    }

    /// A client for a new user of the default account, whose policy allows these actions on this resource.
    pub async fn user_allowed(&self, actions: &[&str], resource: &str) -> HttpClient {
        let number = self.metadata.applied_index().0;
        let (id, key) = (EntityId::from_random(EntityKind::User, number), format!("AKIDUSER{number}"));
        let policy = serde_json::json!({"Statement": {"Effect": "Allow", "Action": actions, "Resource": resource}});
        let inline_policies = vec![("test".to_owned(), policy.to_string())];
        let user = Entity { inline_policies, ..Entity::new(EntityId::DEFAULT_ACCOUNT, key.as_str(), Detail::User) };
        let secret = SecretCipher::new(&CLUSTER_SECRET).encrypt(&key, "secret", &*SeededEntropy::new(number)).unwrap();
        let (encrypted_secret, created) = (secret.into(), WallTime(0));
        let changes = vec![
            IdentityChange::Create(id, Box::new(user), created),
            IdentityChange::AddKey {
                id: key.clone(),
                owner: id,
                encrypted_secret,
                expires: None,
                created,
                policy: None,
            },
        ];
        assert_eq!(self.metadata.propose(vec![Operation::Identity(changes)]).await.unwrap(), [Outcome::Done]);
        HttpClient { signer: Signer::new(&key, "secret"), ..self.http.clone() }
    }
}
