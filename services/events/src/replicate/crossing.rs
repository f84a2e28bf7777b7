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

    /// Whether both sides have a replica since this change. `was_sent` says whether a request may have reached the target.
    pub(super) async fn has_crossed(
        &self,
        key: &ObjectKey,
        cause: Cause,
        was_sent: bool,
    ) -> Result<bool, AttemptError> {
        let Some(received) = self.newest(key).await?.filter(ObjectRow::is_replica) else { return Ok(false) };
        let was_pending = matches!(cause, Cause::Change(stamp) if stamp.position < received.revision());
        if !was_sent && !was_pending && !self.is_listed_as_crossed(key)? {
            return Ok(false);
        }
        match self.remote.head(ObjectRef::current(key.as_str())).await {
            Ok(remote) => {
                let may_be_own = Source::of(self.deps.cluster, &remote).is_some() || !state::has_source(&remote);
                Ok(state::is_cairn_replica(&remote) && may_be_own)
            }
            Err(error) if error.kind == ErrorKind::NotFound => Ok(error.is_replica && received.object().is_some()),
            Err(error) => Err(error.into()),
        }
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
