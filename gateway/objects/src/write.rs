//! The write path: routes a body by its size, and commits it.
//!
//! ```text
//! 0 bytes --------------------------------------+--> one operation
//! up to 1 MiB: packer, many per stripe ---------+
//! larger: one stripe per extent ----------------+
//! ```
//!
//! Parts take the same paths as objects. A small part is the only or the last part of its upload, and packing it avoids
//! a stripe of tiny chunks.

use std::sync::Arc;

use cairn_state_machine::operation::NewContent;
use cairn_state_machine::rows::object::{Checksum, Etag};
use cairn_state_machine::{Outcome, Rejection};

use crate::checksum::BodyHasher;
use crate::compression::ExtentData;
use crate::destination::{Destination, EntryBuilder, NewEntry, Reauthorize, WritePlan};
use crate::encryption::digests::DigestKey;
use crate::error::ObjectError;
use crate::large;
use crate::packer::{PACKED_BYTES_MAX, SmallObject};
use crate::store::ObjectStore;
use crate::transfer::spawn_for_request;
use crate::upload::UploadBody;

#[derive(Debug)]
pub struct Stored {
    pub outcome: Outcome,
    /// The ETag in its stored form, which is encrypted if the body is.
    pub etag: Etag,
    pub checksum: Option<Checksum>,
}

impl Stored {
    /// Turns a rejection into an error.
    pub fn accepted(self) -> Result<Self, ObjectError> {
        match self.outcome {
            Outcome::Rejected(rejection) => Err(rejection.into()),
            _ => Ok(self),
        }
    }
}

/// The length of a POST Object upload is an upper bound that includes the fields after the file. This much is not counted, so
/// that a file of exactly the quota is accepted.
const FORM_SLACK_BYTES: u64 = 64 * 1024;

/// The outcome after which a request is authorized again and its commit is repeated.
const STALE: Outcome = Outcome::Rejected(Rejection::AuthorizationChanged);

impl WritePlan {
    /// Converts an ETag and a checksum to their stored form.
    fn digest_encryption(&self) -> impl Fn(Etag, Option<Checksum>) -> (Etag, Option<Checksum>) + use<> {
        let key = self.to.cipher.as_ref().map(DigestKey::derive);
        move |etag, checksum| match &key {
            None => (etag, checksum),
            Some(key) => (key.encrypt_etag(etag), checksum.map(|checksum| key.encrypt_checksum(checksum))),
        }
    }

    /// Builds the entry from the digests of the plaintext.
    fn stored_entry(&self) -> EntryBuilder {
        let (encrypt, entry) = (self.digest_encryption(), Arc::clone(&self.entry));
        Arc::new(move |size, etag, checksum| {
            let (etag, checksum) = encrypt(etag, checksum);
            entry(size, etag, checksum)
        })
    }

    /// Brings the plan up to date if the commit was refused because it was stale. Returns whether to repeat the commit.
    async fn revise(&mut self, outcome: &Outcome, authorization: &mut dyn Reauthorize) -> Result<bool, ObjectError> {
        // The name may belong to a newer bucket.
        if matches!(outcome, &STALE | Outcome::Rejected(Rejection::NoSuchBucket))
            && let Some(plan) = authorization.replan().await?
        {
            *self = plan;
            return Ok(true);
        }
        if *outcome == STALE {
            authorization.reauthorize(&mut self.to).await?;
        }
        Ok(*outcome == STALE)
    }
}

/// Stores a body.
pub async fn store(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    upload: UploadBody,
    mut plan: WritePlan,
) -> Result<Stored, ObjectError> {
    while store.stripes.client.is_full() {
        plan = authorization.replan().await?.ok_or(ObjectError::Full)?;
    }
    let Stored { outcome, etag, checksum } = match upload.left() {
        0 => store_empty(store, authorization, upload, &mut plan).await?,
        1..=PACKED_BYTES_MAX => store_small(store, authorization, upload, &mut plan).await?,
        _ => Box::pin(store_streamed(store, authorization, upload, plan.to.clone(), plan.stored_entry())).await?,
    };
    let (etag, checksum) = plan.digest_encryption()(etag, checksum);
    Stored { outcome, etag, checksum }.accepted()
}

/// Commits an object or part that needs no new stripe.
pub async fn commit(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    mut to: Destination,
    entry: NewEntry,
    content: NewContent,
) -> Result<Outcome, ObjectError> {
    let client = &store.stripes.client;
    loop {
        let operation = entry.clone().operation(to.clone(), content.clone(), client.session());
        match client.propose(vec![operation]).await?.pop().expect("each operation has one outcome") {
            STALE => authorization.reauthorize(&mut to).await?,
            outcome => return Ok(outcome),
        }
    }
}

async fn store_empty(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    upload: UploadBody,
    plan: &mut WritePlan,
) -> Result<Stored, ObjectError> {
    let digests = BodyHasher::new(upload.expected_digests()).finish();
    let (etag, checksum) = upload.finish(&digests).await?;
    let client = &store.stripes.client;
    loop {
        let entry = plan.stored_entry()(0, etag, checksum.clone());
        let operation = entry.operation(plan.to.clone(), NewContent::Extents(Vec::new()), client.session());
        let outcome = client.propose(vec![operation]).await?.pop().expect("each operation has one outcome");
        if !plan.revise(&outcome, authorization).await? {
            return Ok(Stored { outcome, etag, checksum });
        }
    }
}

async fn store_small(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    mut upload: UploadBody,
    plan: &mut WritePlan,
) -> Result<Stored, ObjectError> {
    upload.wait_for_data().await?;
    let size = upload.left();
    // Packing copies the data into the chunks of a shared stripe, and compression and encryption each need another copy.
    let mut compresses = store.compresses(&plan.to, size)?;
    let copies = 1 + u64::from(compresses) + u64::from(plan.to.cipher.is_some());
    let bytes = copies * size + store.stripes.memory_footprint(plan.to.profile, size)?;
    // Small objects never wait behind large ones, but may use memory that those leave.
    let at_once = store.write_budget.try_reserve(bytes).or_else(|| store.stream_budget.try_reserve_optional(bytes));
    let memory = Arc::new(match at_once {
        Some(memory) => memory,
        None => store.write_budget.reserve(bytes).await?,
    });
    let data = upload.take(size).await?;
    if data.is_empty() {
        return store_empty(store, authorization, upload, plan).await;
    }
    let (expected_digests, body) = (upload.expected_digests().clone(), data.clone());
    let checksum = store.hashing.pool().run(data.len(), move || expected_digests.checksum(&body)).await;
    let expected = upload.end().await?;
    // The bytes and their reservation are kept until the commit, in case it has to be repeated.
    loop {
        let stored = ExtentData::new(store.pool(), data.clone(), compresses).await;
        let (data, checksum, expected, memory) =
            (data.clone(), checksum.clone(), expected.clone(), Arc::clone(&memory));
        let object =
            SmallObject { to: plan.to.clone(), entry: plan.stored_entry(), data, stored, checksum, expected, memory };
        match store.packer.put(object).await {
            Ok(stored) if !plan.revise(&stored.outcome, authorization).await? => return Ok(stored),
            Ok(_) => {}
            // Nothing was committed, and the bucket may have another profile by now.
            Err(error @ (ObjectError::Full | ObjectError::TooFewDrives(_))) => {
                *plan = authorization.replan().await?.ok_or(error)?;
            }
            Err(error) => return Err(error),
        }
        compresses = store.compresses(&plan.to, size)?;
    }
}

async fn store_streamed(
    store: &ObjectStore,
    authorization: &mut dyn Reauthorize,
    mut upload: UploadBody,
    mut to: Destination,
    entry: EntryBuilder,
) -> Result<Stored, ObjectError> {
    let declared = upload.left().saturating_sub(FORM_SLACK_BYTES);
    let _claims = store.in_flight.claim(&store.stripes.client.read_stale(), &to, declared)?;
    let (mut object, digests) = large::stream(store, &mut upload, &to).await?;
    let (etag, checksum) = upload.finish(&digests).await?;
    let entry = entry(object.size, etag, checksum.clone());
    let stripes = Arc::clone(&store.stripes);
    let mut authorization = authorization.to_boxed();
    // The body is complete, so commit in a separate task that a client disconnect cannot cancel.
    let committed = spawn_for_request(async move {
        loop {
            match object.commit(&stripes, to.clone(), entry.clone()).await? {
                STALE => authorization.reauthorize(&mut to).await?,
                outcome => return Ok::<_, ObjectError>(outcome),
            }
        }
    });
    let outcome = committed.await.map_err(|error| ObjectError::Unknown(error.to_string()))??;
    Ok(Stored { outcome, etag, checksum })
}
