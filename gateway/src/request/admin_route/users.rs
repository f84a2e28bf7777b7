//! Users: made, listed and removed by whoever holds a root key. A user is one access key, for now; what it may do is what
//! buckets let it do.
//!
//! ```text
//! POST   /.cairn/v1/users        -> 201 {"id", "access_key", "secret_key"}: the only time the secret is told
//! GET    /.cairn/v1/users        -> 200 [{"id", "access_key"}]
//! POST   /.cairn/v1/users/KEY    -> 201, the same with a new secret for an existing user
//! DELETE /.cairn/v1/users/KEY    -> 204; what the user owns stays
//! ```
//! A key that cannot be decrypted is listed with `"undecryptable": true`. Such a root key is listed too, and can be removed.

use core::ops::ControlFlow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use cairn_core::{ClusterId, Entropy};
use cairn_iam::{SecretCipher, user_id};
use cairn_metadata::Client;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::{Outcome, Refusal};
use http::{Method, StatusCode};
use serde::Serialize;
use zeroize::Zeroizing;

/// The most users in one answer.
const LISTED_MAX: usize = 10_000;

/// Makes, lists and removes users.
pub struct Users {
    /// Which cluster they are of.
    pub cluster: ClusterId,
    /// Where they stand.
    pub client: Client,
    /// What seals their secrets.
    pub sealer: SecretCipher,
    /// What their keys are drawn from.
    pub entropy: Arc<dyn Entropy>,
}

impl core::fmt::Debug for Users {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Users(..)")
    }
}

/// A user as it is told.
#[derive(Debug, Serialize)]
struct Told<'a> {
    id: String,
    access_key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_key: Option<&'a str>,
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    undecryptable: bool,
}

type Answer = (StatusCode, Bytes);

fn failed(error: impl core::fmt::Display) -> Answer {
    told(StatusCode::SERVICE_UNAVAILABLE, &serde_json::json!({ "error": error.to_string() }))
}

fn no_such_user() -> Answer {
    told(StatusCode::NOT_FOUND, &serde_json::json!({ "error": "no such user" }))
}

fn told(status: StatusCode, value: &impl Serialize) -> Answer {
    match serde_json::to_vec_pretty(value) {
        Ok(text) => (status, text.into()),
        Err(error) => {
            tracing::error!(%error, "an answer could not be written as JSON");
            (StatusCode::INTERNAL_SERVER_ERROR, Bytes::from_static(b"{\"error\": \"internal\"}"))
        }
    }
}

impl Users {
    /// Answers one request. `key` is what follows `users/`.
    pub async fn call(&self, method: &Method, key: &str) -> Answer {
        match (method, key) {
            (&Method::POST, "") => self.make().await,
            (&Method::POST, key) => self.reissue(key).await,
            (&Method::GET, "") => self.list().await,
            (&Method::DELETE, key) if !key.is_empty() => self.remove(key).await,
            _ => told(StatusCode::NOT_FOUND, &serde_json::json!({ "error": "no such question about users" })),
        }
    }

    async fn make(&self) -> Answer {
        let mut drawn = [0; 10];
        self.entropy.fill(&mut drawn);
        self.issue(format!("CAIRN{}", hex::encode_upper(drawn))).await
    }

    /// Gives an existing user a new secret. The user id, and so what the user owns, stays the same.
    async fn reissue(&self, key: &str) -> Answer {
        match self.find(key).await {
            Ok(row) if !row.root => self.issue(key.to_owned()).await,
            Ok(_) => no_such_user(),
            Err(answer) => answer,
        }
    }

    async fn find(&self, key: &str) -> Result<AccessKeyRow, Answer> {
        let view = self.client.read().await.map_err(failed)?;
        AccessKeyRow::get(&view, &key.to_owned()).map_err(failed)?.ok_or_else(no_such_user)
    }

    fn is_undecryptable(&self, key: &str, row: &AccessKeyRow) -> bool {
        self.sealer.decrypt(key, &row.sealed_secret).is_err()
    }

    async fn issue(&self, access_key: String) -> Answer {
        let mut drawn = Zeroizing::new([0; 30]);
        self.entropy.fill(&mut *drawn);
        let secret_key = Zeroizing::new(BASE64.encode(&drawn[..]));
        let sealed_secret = match self.sealer.encrypt(&access_key, &secret_key, &*self.entropy) {
            Ok(sealed) => sealed.into(),
            Err(error) => return failed(error),
        };
        let operation = Operation::PutAccessKey { id: access_key.clone(), sealed_secret, root: false };
        match self.client.propose(vec![operation]).await {
            Ok(outcomes) if outcomes == [Outcome::Done] => {
                let id = user_id(self.cluster, &access_key);
                let user = Told { id, access_key: &access_key, secret_key: Some(&secret_key), undecryptable: false };
                told(StatusCode::CREATED, &user)
            }
            Ok(outcomes) if outcomes == [Outcome::Refused(Refusal::InsufficientCapacity)] => {
                let error = Refusal::InsufficientCapacity.to_string();
                told(StatusCode::INSUFFICIENT_STORAGE, &serde_json::json!({ "error": error }))
            }
            Ok(outcomes) => failed(format!("the key was not taken: {outcomes:?}")),
            Err(error) => failed(error),
        }
    }

    async fn list(&self) -> Answer {
        let view = match self.client.read().await {
            Ok(view) => view,
            Err(error) => return failed(error),
        };
        let mut keys = Vec::new();
        let scanned = AccessKeyRow::scan(&view, &[Table::AccessKey as u8], |key, row| {
            let undecryptable = self.is_undecryptable(&key, &row);
            if !row.root || undecryptable {
                keys.push((key, undecryptable));
            }
            if keys.len() < LISTED_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Err(error) = scanned {
            return failed(error);
        }
        let users = keys.iter().map(|&(ref key, undecryptable)| Told {
            id: user_id(self.cluster, key),
            access_key: key,
            secret_key: None,
            undecryptable,
        });
        told(StatusCode::OK, &users.collect::<Vec<_>>())
    }

    async fn remove(&self, key: &str) -> Answer {
        match self.find(key).await {
            Ok(row) if !row.root || self.is_undecryptable(key, &row) => {}
            Ok(_) => return no_such_user(),
            Err(answer) => return answer,
        }
        match self.client.propose(vec![Operation::RemoveAccessKey { id: key.to_owned() }]).await {
            Ok(outcomes) if outcomes == [Outcome::Done] => (StatusCode::NO_CONTENT, Bytes::new()),
            Ok(outcomes) => failed(format!("the key was not removed: {outcomes:?}")),
            Err(error) => failed(error),
        }
    }
}
