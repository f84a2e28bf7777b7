//! The limit on buckets for each user, in the admin API and the CLI. The state machine enforces it.

use bytes::Bytes;
use cairn_gateway::authority::user_id;
use cairn_metadata::{Client, ProposeError, ReadError};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::owner::{EVERY_OWNER, OwnerRow};
use cairn_state_machine::{Operation, Outcome, Refusal, Row, RowError};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::admin::{json, refusal};

/// `GET` shows and `POST` changes the limit of `user`, an access key, or the default without one. `max` is a number or `default`.
pub const LIMIT_PATH: &str = "/.cairn/v1/buckets/limit";

/// A bucket limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLimit {
    /// The user's access key; `None` for the limit of all users without one of their own.
    pub user: Option<String>,
    /// How many buckets the user owns.
    pub buckets: Option<u64>,
    /// The limit that applies.
    pub limit: u64,
    /// Whether it is inherited, and not set at this level.
    pub inherited: bool,
}

#[derive(Debug, thiserror::Error)]
enum LimitError {
    #[error("max: expected a number or `default`")]
    InvalidMax,
    #[error("no user has the access key {0}; root keys have no bucket limit")]
    NoSuchUser(String),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Handles `GET` and `POST buckets/limit`.
pub async fn handle(client: &Client, method: &Method, query: &str) -> (StatusCode, Bytes) {
    match show_or_change(client, method == Method::POST, query).await {
        Ok(limit) => json(StatusCode::OK, &limit),
        Err(error @ LimitError::InvalidMax) => refusal(StatusCode::BAD_REQUEST, error.to_string()),
        Err(error @ LimitError::NoSuchUser(_)) => refusal(StatusCode::NOT_FOUND, error.to_string()),
        Err(error @ LimitError::Refused(_)) => refusal(StatusCode::CONFLICT, error.to_string()),
        Err(error) => refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

async fn show_or_change(client: &Client, change: bool, query: &str) -> Result<BucketLimit, LimitError> {
    let parameter = |name: &str| {
        form_urlencoded::parse(query.as_bytes()).find(|(found, _)| found == name).map(|(_, value)| value.into_owned())
    };
    let user = parameter("user");
    let owner = match &user {
        Some(key) => owner_of(client, key).await?,
        None => EVERY_OWNER.to_owned(),
    };
    if change {
        let limit = match parameter("max").ok_or(LimitError::InvalidMax)?.as_str() {
            "default" => None,
            number => Some(number.parse().map_err(|_| LimitError::InvalidMax)?),
        };
        let set = Operation::SetBucketLimit(owner.clone(), limit);
        if let Some(Outcome::Refused(refused)) = client.propose(vec![set]).await?.pop() {
            return Err(refused.into());
        }
    }
    let view = client.read().await?;
    let row = OwnerRow::get(&view, &owner)?.unwrap_or_default();
    let limit = row.effective_limit(&OwnerRow::get(&view, &EVERY_OWNER.to_owned())?.unwrap_or_default());
    let buckets = user.is_some().then_some(row.buckets);
    Ok(BucketLimit { user, buckets, limit, inherited: row.bucket_limit.is_none() })
}

/// The owner id of the user with this access key.
async fn owner_of(client: &Client, key: &str) -> Result<String, LimitError> {
    let view = client.read().await?;
    if AccessKeyRow::get(&view, &key.to_owned())?.is_none_or(|row| row.root) {
        return Err(LimitError::NoSuchUser(key.to_owned()));
    }
    Ok(user_id(ClusterRow::get(&view, &())?.ok_or(Refusal::NotFormed)?.id, key))
}
