//! Bounds the uncommitted bytes of a bucket, account or user with a quota.
//!
//! The state machine enforces a quota at the commit, but a large upload writes its chunks before that, so uploads that never
//! finish could fill the drives. Each node therefore limits the uploads in progress of each bucket, account or user to its quota.

use std::collections::BTreeMap;

use cairn_core::lock::Mutex;
use cairn_state_machine::outcome::QuotaUnit;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::limit::{LimitRow, LimitScope};
use cairn_state_machine::{Rejection, Row, RowSource};

use crate::destination::Destination;
use crate::error::ObjectError;

/// The declared sizes of this node's large uploads in progress, for each scope with a quota.
#[derive(Debug, Default)]
pub struct InFlight(Mutex<BTreeMap<LimitScope, u64>>);

/// Counts one upload until it is dropped.
#[derive(Debug)]
pub struct InFlightClaim<'a> {
    in_flight: &'a InFlight,
    scope: LimitScope,
    bytes: u64,
}

impl InFlight {
    /// Counts an upload against the quotas of its bucket, of the bucket's account and of its writer.
    pub fn claim(
        &self,
        rows: &dyn RowSource,
        to: &Destination,
        bytes: u64,
    ) -> Result<Vec<InFlightClaim<'_>>, ObjectError> {
        let Some(bucket) = BucketRow::get(rows, &to.bucket)? else { return Ok(Vec::new()) };
        let key = to.guard.access_key.as_ref().map(|key| AccessKeyRow::get(rows, key)).transpose()?.flatten();
        let writer = key.map(|key| key.owner).filter(|owner| !owner.is_account());
        let mut quotas = vec![(LimitScope::Bucket(to.bucket), bucket.quota)];
        for id in bucket.charged_account().into_iter().chain(writer) {
            quotas.push((LimitScope::Entity(id), LimitRow::get(rows, &id)?.map(|row| row.quota)));
        }
        let claims = quotas.into_iter().filter_map(|(scope, quota)| Some(self.claim_one(scope, bytes, quota?.bytes?)));
        Ok(claims.collect::<Result<_, _>>()?)
    }

    /// Counts an upload, unless the uploads in progress alone would exceed the quota. Stored bytes are not added, because an
    /// upload may replace them.
    fn claim_one(&self, scope: LimitScope, bytes: u64, quota: u64) -> Result<InFlightClaim<'_>, Rejection> {
        let mut scopes = self.0.lock();
        let total = scopes.get(&scope).unwrap_or(&0).saturating_add(bytes);
        if total > quota {
            return Err(Rejection::quota_exceeded(scope, quota, QuotaUnit::Bytes));
        }
        scopes.insert(scope, total);
        Ok(InFlightClaim { in_flight: self, scope, bytes })
    }
}

impl Drop for InFlightClaim<'_> {
    fn drop(&mut self) {
        let mut scopes = self.in_flight.0.lock();
        match scopes.get(&self.scope).unwrap_or(&0) - self.bytes {
            0 => scopes.remove(&self.scope),
            left => scopes.insert(self.scope, left),
        };
    }
}
