//! Detects a key that two sites leave different, so that it is listed as failed (invariant 27).
//!
//! ```text
//! site A   writes v, sends it, removes all versions, sends the delete   accepts w: no row has a greater stamp
//! site B   writes w earlier, and sends it ......................................^
//! ```
//! Each site now has a replica from the other, and neither sends it on. The site whose request arrives last sees that.

use cairn_core::ObjectKey;
use cairn_metadata::query;
use cairn_s3_client::{ErrorKind, ObjectRef};
use cairn_state_machine::Row;
use cairn_state_machine::rows::consumer::FailureRow;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::replication::Stamp;

use super::Worker;
use super::error::AttemptError;
use super::key::Cause;
use super::state::{self, Source};
use crate::error::WorkerError;

pub(super) const CROSSED: &str = "another site has changed the key too, and the target differs. Retry; if this remains, check the \
                                  clocks, and write or delete the key here";

impl Worker<'_> {
    pub(super) fn is_listed_as_crossed(&self, key: &ObjectKey) -> Result<bool, WorkerError> {
        let failure = match self.reporter.recent_failure(key) {
            None => FailureRow::get(&self.deps.client.read_stale(), &FailureRow::id(self.id.0, &self.id.1, key))?,
            recent => recent,
        };
        Ok(failure.is_some_and(|failure| failure.reason == CROSSED))
    }

    /// Whether both sides have a replica since this change. `sent` is the stamp of a request that may have reached the target.
    pub(super) async fn has_crossed(
        &self,
        key: &ObjectKey,
        cause: Cause,
        sent: Option<Stamp>,
    ) -> Result<bool, AttemptError> {
        let Some(received) = self.newest(key).await?.filter(ObjectRow::is_replica) else { return Ok(false) };
        let own = match cause {
            Cause::Change(stamp) if stamp.position < received.revision() => sent.or(Some(stamp)),
            Cause::Change(_) | Cause::Comparison(..) => sent,
        };
        let is_suspect = Some(received.stamp()) < own || self.is_listed_as_crossed(key)?;
        if !is_suspect && own.is_none() {
            return Ok(false);
        }
        let (is_replica, source) = match self.remote.head(ObjectRef::current(key.as_str())).await {
            Ok(remote) => {
                let source = Source::of(self.deps.cluster, &remote);
                (state::is_cairn_replica(&remote) && (source.is_some() || !state::has_source(&remote)), source)
            }
            Err(error) if error.kind == ErrorKind::NotFound => (error.is_replica && received.object().is_some(), None),
            Err(error) => return Err(error.into()),
        };
        // An earlier replica is expected at the target if a third site has sent the key here.
        let is_earlier = source.zip(own).is_some_and(|(source, own)| source.revision < own.last_position());
        Ok(is_replica && (is_suspect || !is_earlier))
    }

    /// Whether the target, which has rejected this state of the key, has one that it will not send here.
    pub(super) async fn stays_superseded(
        &self,
        key: &ObjectKey,
        rejected: Option<&ObjectRow>,
    ) -> Result<bool, AttemptError> {
        let is_final = match self.remote.head(ObjectRef::current(key.as_str())).await {
            Ok(remote) => {
                state::is_delivered(&remote) || (state::is_cairn_replica(&remote) && !state::has_source(&remote))
            }
            Err(error) if error.kind == ErrorKind::NotFound => {
                error.is_replica && rejected.is_some_and(|row| row.object().is_some())
            }
            Err(error) => return Err(error.into()),
        };
        Ok(is_final && self.newest(key).await?.map(|row| row.stamp()) == rejected.map(ObjectRow::stamp))
    }

    async fn newest(&self, key: &ObjectKey) -> Result<Option<ObjectRow>, WorkerError> {
        Ok(query::newest(&self.deps.client.read().await?, self.id.0, key)?)
    }
}
