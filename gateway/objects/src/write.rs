//! The write path: receives a body according to its size, and commits it.
//!
//! ```text
//! empty, or shared with a copy's source --+
//! up to 1 MiB: held for the batcher -------+--> attempt --> should_repeat? -- no --> result
//! larger: one stripe per extent ----------+       ^             | yes
//!                                                 +-------- reauthorize
//! ```
//!
//! Parts take the same paths as objects. A small part is the only or the last part of its upload, and batching it avoids
//! a stripe of tiny chunks.
//!
//! A write is acknowledged only with the outcome of a proposal that the state machine has applied. An attempt proposes stripes only
//! after their chunks are durable, and the state machine checks the plan's guard when it applies the operation. An acknowledged
//! write is therefore durable, and was authorized at its position in the log.
//!
//! A write takes effect at most once, because an attempt is repeated only if it is known to have created no object or part. An unknown
//! outcome ends the write: the metadata client has already resent the proposal, and a new one could create a second version.
//!
//! The commit loop terminates: only a stale guard repeats a write more than once, and [`Reauthorize`] limits the number of its
//! calls.

use std::sync::Arc;

use bytes::Bytes;
use cairn_placement::StripePlacer;
use cairn_state_machine::operation::{Conditions, NewContent};
use cairn_state_machine::rows::object::{Attributes, Checksum, ChecksumKind, Etag};
use cairn_state_machine::{Outcome, Rejection};

use crate::batcher::{BATCHED_BYTES_MAX, SmallObject};
use crate::budget::Reservation;
use crate::checksum::BodyHasher;
use crate::compression::ExtentData;
use crate::destination::{Destination, NewEntry, Reauthorize, WritePlan};
use crate::error::ObjectError;
use crate::large::{self, StreamedObject};
use crate::store::ObjectStore;
use crate::transfer::spawn_for_request;
use crate::upload::{FinishedUpload, UploadBody};

#[derive(Debug)]
pub struct Stored {
    pub outcome: Outcome,
    /// The ETag in its stored form, which is encrypted if the body is.
    pub etag: Etag,
    pub checksum: Option<Checksum>,
}

/// This much of an upload's declared length is not counted against a quota. The length of a POST Object form also includes the
/// fields after the file, so a file of exactly the quota would otherwise be refused.
const FORM_SLACK_BYTES: u64 = 64 * 1024;

/// A complete body, in a form that can be committed again after a rejection.
enum Body<'a> {
    /// Content of this size that needs no new stripe.
    Existing(NewContent, u64, Etag, Option<Checksum>),
    /// Each attempt writes the bytes again, according to its own plan. A rejected attempt leaves unreferenced bytes in a shared
    /// stripe.
    Small(SmallBody<'a>),
    /// Each attempt proposes the same stripes. That is safe because an attempt whose guard is stale does not create their rows.
    Streamed(&'a mut StreamedObject, Etag, Option<Checksum>),
}

struct SmallBody<'a> {
    store: &'a ObjectStore,
    data: Bytes,
    checksum: (ChecksumKind, Vec<u8>),
    expected: FinishedUpload,
    memory: Arc<Reservation>,
    /// Whether to compress, as decided when the memory was reserved. The first attempt takes it, and later ones read the bucket's
    /// setting again.
    compresses: Option<bool>,
}

/// Whether to authorize a write again and repeat its commit. docs/design/gateway.md has the table.
fn should_repeat(result: Result<&Outcome, &ObjectError>, is_provisional: bool) -> bool {
    match result {
        Ok(Outcome::Rejected(Rejection::AuthorizationChanged)) => true,
        // Retry a write that was planned from stale rows: the bucket may have been recreated, or have another profile.
        Ok(Outcome::Rejected(Rejection::NoSuchBucket)) | Err(ObjectError::Full | ObjectError::TooFewDrives(_)) => {
            is_provisional
        }
        Ok(_) | Err(_) => false,
    }
}

/// The commit loop. A rejection is returned as an error.
async fn commit(
    stripes: &StripePlacer,
    authorization: &mut dyn Reauthorize,
    mut body: Body<'_>,
    mut plan: WritePlan,
) -> Result<Stored, ObjectError> {
    loop {
        let result = body.attempt(stripes, &plan).await;
        if !should_repeat(result.as_ref().map(|stored| &stored.outcome), authorization.is_plan_provisional()) {
            return match result? {
                Stored { outcome: Outcome::Rejected(rejection), .. } => Err(rejection.into()),
                stored => Ok(stored),
            };
        }
        authorization.reauthorize(&mut plan).await?;
    }
}

impl Body<'_> {
    async fn attempt(&mut self, stripes: &StripePlacer, plan: &WritePlan) -> Result<Stored, ObjectError> {
        match self {
            Self::Existing(content, size, etag, checksum) => {
                let (etag, checksum) = plan.to.stored_digests(*etag, checksum.clone());
                let entry = (plan.entry)(*size, etag, checksum.clone());
                let operation = entry.operation(plan.to.clone(), content.clone(), stripes.client.session());
                let outcome =
                    stripes.client.propose(vec![operation]).await?.pop().expect("each operation has one outcome");
                Ok(Stored { outcome, etag, checksum })
            }
            Self::Small(SmallBody { store, data, checksum, expected, memory, compresses }) => {
                let compresses = compresses.take().map_or_else(|| store.compresses(&plan.to, data.len() as u64), Ok)?;
                let object = SmallObject {
                    stored: ExtentData::new(store.pool(), data.clone(), compresses).await,
                    to: plan.to.clone(),
                    entry: Arc::clone(&plan.entry),
                    data: data.clone(),
                    checksum: checksum.clone(),
                    expected: expected.clone(),
                    memory: Arc::clone(memory),
                };
                store.batcher.put(object).await
            }
            Self::Streamed(object, etag, checksum) => {
                let (etag, checksum) = plan.to.stored_digests(*etag, checksum.clone());
                let entry = (plan.entry)(object.size, etag, checksum.clone());
                // Boxed to keep the future of a small write small.
                let outcome = Box::pin(object.commit(stripes, plan.to.clone(), entry)).await?;
                Ok(Stored { outcome, etag, checksum })
            }
        }
    }
}

/// Receives a body and commits it.
pub async fn store(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    upload: UploadBody,
    mut plan: WritePlan,
) -> Result<Stored, ObjectError> {
    // A full cluster refuses a write before reading its body. If the write was authorized from possibly stale rows, authorize it
    // again from current rows before refusing it.
    while store.stripes.client.is_full() {
        if !should_repeat(Err(&ObjectError::Full), authorization.is_plan_provisional()) {
            return Err(ObjectError::Full);
        }
        authorization.reauthorize(&mut plan).await?;
    }
    let body = match upload.left() {
        0 => receive_empty(upload).await?,
        1..=BATCHED_BYTES_MAX => receive_small(store, upload, &plan.to).await?,
        _ => return Box::pin(store_streamed(store, authorization, upload, plan)).await,
    };
    commit(&store.stripes, authorization, body, plan).await
}

impl ObjectStore {
    /// Commits a copy that references the data of its source. The digests in `attributes` have their stored form.
    pub async fn share(
        &self,
        authorization: &mut dyn Reauthorize,
        to: Destination,
        attributes: Attributes,
        conditions: Conditions,
        content: NewContent,
    ) -> Result<Stored, ObjectError> {
        let body = Body::Existing(content, attributes.size, attributes.etag, attributes.checksum.clone());
        let entry = NewEntry::Object { attributes, conditions };
        // Remove the cipher: the digests already have their stored form, and would be encrypted a second time.
        let plan = WritePlan { to: Destination { cipher: None, ..to }, entry: Arc::new(move |_, _, _| entry.clone()) };
        commit(&self.stripes, authorization, body, plan).await
    }
}

async fn receive_empty<'a>(upload: UploadBody) -> Result<Body<'a>, ObjectError> {
    let digests = BodyHasher::new(upload.expected_digests()).finish();
    let (etag, checksum) = upload.finish(&digests).await?;
    Ok(Body::Existing(NewContent::Extents(Vec::new()), 0, etag, checksum))
}

async fn receive_small<'a>(
    store: &'a ObjectStore,
    mut upload: UploadBody,
    to: &Destination,
) -> Result<Body<'a>, ObjectError> {
    upload.wait_for_data().await?;
    let size = upload.left();
    // Batching copies the data into the chunks of a shared stripe, and compression and encryption each need another copy.
    let compresses = store.compresses(to, size)?;
    let copies = 1 + u64::from(compresses) + u64::from(to.cipher.is_some());
    let bytes = copies * size + store.stripes.memory_footprint(to.profile, size)?;
    // Small objects never wait behind large ones, but may use spare memory from the budget for large ones.
    let at_once = store.write_budget.try_reserve(bytes).or_else(|| store.stream_budget.try_reserve_optional(bytes));
    let memory = Arc::new(match at_once {
        Some(memory) => memory,
        None => store.write_budget.reserve(bytes).await?,
    });
    let data = upload.take(size).await?;
    if data.is_empty() {
        return receive_empty(upload).await;
    }
    let (expected_digests, body) = (upload.expected_digests().clone(), data.clone());
    let checksum = store.hashing.pool().run(data.len(), move || expected_digests.checksum(&body)).await;
    let expected = upload.end().await?;
    Ok(Body::Small(SmallBody { store, data, checksum, expected, memory, compresses: Some(compresses) }))
}

async fn store_streamed(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    mut upload: UploadBody,
    plan: WritePlan,
) -> Result<Stored, ObjectError> {
    assert!(!authorization.is_plan_provisional(), "stripes cannot be written again for another plan");
    let declared = upload.left().saturating_sub(FORM_SLACK_BYTES);
    let _claims = store.in_flight.claim(&store.stripes.client.read_stale(), &plan.to, declared)?;
    let (mut object, digests) = large::stream(store, &mut upload, &plan.to).await?;
    let (etag, checksum) = upload.finish(&digests).await?;
    let (stripes, mut authorization) = (Arc::clone(&store.stripes), authorization.to_boxed());
    // The body is complete, so commit in a separate task that a client disconnect cannot cancel.
    let committed = spawn_for_request(async move {
        commit(&stripes, &mut *authorization, Body::Streamed(&mut object, etag, checksum), plan).await
    });
    committed.await.map_err(|error| ObjectError::Unknown(error.to_string()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_repeated_only_if_it_had_no_effect_and_a_new_plan_can_help() {
        let rejected = |rejection| Ok(Outcome::Rejected(rejection));
        for (result, if_confirmed, if_provisional) in [
            (Ok(Outcome::Done), false, false),
            (rejected(Rejection::AuthorizationChanged), true, true),
            (rejected(Rejection::NoSuchBucket), false, true),
            (Err(ObjectError::Full), false, true),
            (Err(ObjectError::TooFewDrives(None)), false, true),
            (rejected(Rejection::PreconditionFailed), false, false),
            (rejected(Rejection::SessionEnded), false, false),
            (Err(ObjectError::Busy), false, false),
            (Err(ObjectError::Unavailable(String::new())), false, false),
            (Err(ObjectError::Unknown(String::new())), false, false),
        ] {
            let repeats = [false, true].map(|is_provisional| should_repeat(result.as_ref(), is_provisional));
            assert_eq!(repeats, [if_confirmed, if_provisional], "{result:?}");
        }
    }
}
