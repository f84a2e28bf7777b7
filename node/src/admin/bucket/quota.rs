//! How much a bucket may hold at most. The log refuses the write that would pass it, so the limit is exact; what is here only says it.

use cairn_core::BucketName;
use cairn_metadata::{Client, query};
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::{Operation, Outcome};

use crate::admin::bucket::{Bucket, one};

/// Where it is said: `POST`, with `bucket`, and `bytes` or `objects` or both in the query; `none` lifts one. What is not named stays.
pub const QUOTA_PATH: &str = "/.cairn/v1/buckets/quota";

/// Why a quota is as it was.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    /// The question makes no sense.
    #[error("{0}")]
    Question(String),
    /// There is no such bucket.
    #[error("there is no bucket {0}")]
    NoBucket(String),
    /// The log cannot be asked, or does not know quotas yet.
    #[error("{0}")]
    Unavailable(String),
}

/// One limit as it is asked for: none where it stays.
fn limit(query: &str, name: &str) -> Result<Option<Option<u64>>, QuotaError> {
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    match pairs.find(|(found, _)| found == name).map(|(_, value)| value) {
        None => Ok(None),
        Some(value) if value == "none" => Ok(Some(None)),
        Some(value) => match value.parse() {
            Ok(most) => Ok(Some(Some(most))),
            Err(_) => Err(QuotaError::Question(format!("{name}: a number, or none"))),
        },
    }
}

/// Changes a bucket's quota; the bucket as it is then.
pub async fn change(client: &Client, query: &str) -> Result<Bucket, QuotaError> {
    let unavailable = |error: &dyn std::fmt::Display| QuotaError::Unavailable(error.to_string());
    let asked = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "bucket");
    let asked = asked.map(|(_, name)| name.into_owned()).unwrap_or_default();
    let (bytes, objects) = (limit(query, "bytes")?, limit(query, "objects")?);
    let name = BucketName::new(&*asked).map_err(|error| QuotaError::Question(error.to_string()))?;
    let view = client.read().await.map_err(|error| unavailable(&error))?;
    let found = query::bucket_by_name(&view, &name).map_err(|error| unavailable(&error))?;
    let (id, row) = found.ok_or(QuotaError::NoBucket(asked))?;
    drop(view);
    let known = row.quota.unwrap_or_default();
    let quota = Quota { bytes: bytes.unwrap_or(known.bytes), objects: objects.unwrap_or(known.objects) };
    if quota != known {
        let outcomes =
            client.propose(vec![Operation::SetQuota(id, quota)]).await.map_err(|error| unavailable(&error))?;
        if let Some(Outcome::Refused(refusal)) = outcomes.first() {
            return Err(unavailable(refusal));
        }
    }
    let view = client.read().await.map_err(|error| unavailable(&error))?;
    let found = query::bucket_by_name(&view, &name).map_err(|error| unavailable(&error))?;
    let (id, row) = found.ok_or_else(|| QuotaError::NoBucket(name.as_str().to_owned()))?;
    one(&view, &name, id, row).map_err(|error| unavailable(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_named_stays_and_none_lifts() {
        let query = "bucket=a&bytes=5&objects=none";
        assert_eq!(limit(query, "bytes").unwrap(), Some(Some(5)));
        assert_eq!(limit(query, "objects").unwrap(), Some(None));
        assert_eq!(limit("bucket=a", "bytes").unwrap(), None);
        assert!(limit("bytes=-1", "bytes").is_err() && limit("bytes=", "bytes").is_err());
    }
}
