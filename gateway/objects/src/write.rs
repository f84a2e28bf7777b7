//! A body on its way to the log: which of three ways it takes.
//!
//! ```text
//! 0 bytes --------------------------------------+--> one operation
//! up to 1 MiB: packer, many to a stripe --------+
//! more: large, extents of their own stripes ----+
//! ```
//! Parts of uploads go the same ways as objects. A part that is small is the only one of its upload, or the last one: a
//! stripe of its own would be as many small chunks as drives for it, where the packer has room.

use std::sync::Arc;

use cairn_metadata::authorship::carried;
use cairn_state_machine::operation::NewContent;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::object::{Checksum, Etag};
use cairn_state_machine::{Outcome, Refusal, Row};

use crate::checksum::BodyHasher;
use crate::destination::{Destination, EntryBuilder, NewEntry, Reauthorize};
use crate::encryption::digests::DigestKey;
use crate::error::ObjectError;
use crate::large;
use crate::packer::{PACKED_BYTES_MAX, SmallObject};
use crate::store::ObjectStore;
use crate::upload::UploadBody;

/// A body that was stored.
#[derive(Debug)]
pub struct Stored {
    /// What came of it: an effect, and no refusal.
    pub outcome: Outcome,
    /// The ETag in its stored form, which is encrypted if the body is.
    pub etag: Etag,
    /// The checksum in its stored form.
    pub checksum: Option<Checksum>,
}

impl Stored {
    /// Turns a refusal into an error.
    pub fn accepted(self) -> Result<Self, ObjectError> {
        match self.outcome {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(self),
        }
    }
}

/// The length of a POST Object upload is an upper bound that includes the fields after the file. This much is not counted, so
/// that a file of exactly the quota is accepted.
const FORM_SLACK_BYTES: u64 = 64 * 1024;

/// The outcome after which a request is authorized again and its commit is repeated.
const STALE: Outcome = Outcome::Refused(Refusal::AuthorizationChanged);

/// Stores a body. `purpose` says what it is, from its length, tag and checksum.
pub async fn store(
    store: &ObjectStore,
    authorized: &mut dyn Reauthorize,
    upload: UploadBody,
    to: Destination,
    purpose: EntryBuilder,
) -> Result<Stored, ObjectError> {
    if store.stripes.client.is_full() {
        return Err(ObjectError::Full);
    }
    let key = to.cipher.as_ref().map(DigestKey::derive);
    let encrypt = move |etag, checksum: Option<Checksum>| match &key {
        None => (etag, checksum),
        Some(key) => (key.encrypt_etag(etag), checksum.map(|checksum| key.encrypt_checksum(checksum))),
    };
    let encrypt_result = encrypt.clone();
    let purpose: EntryBuilder = Arc::new(move |size, etag, checksum| {
        let (etag, checksum) = encrypt(etag, checksum);
        purpose(size, etag, checksum)
    });
    let Stored { outcome, etag, checksum } = match upload.left() {
        0 => empty(store, authorized, upload, to, purpose).await?,
        1..=PACKED_BYTES_MAX => small(store, authorized, upload, to, purpose).await?,
        _ => Box::pin(streamed(store, authorized, upload, to, purpose)).await?,
    };
    let (etag, checksum) = encrypt_result(etag, checksum);
    Stored { outcome, etag, checksum }.accepted()
}

/// Commits an object or part that needs no new stripe.
pub async fn commit(
    store: &ObjectStore,
    authorized: &mut dyn Reauthorize,
    mut to: Destination,
    purpose: NewEntry,
    content: NewContent,
) -> Result<Outcome, ObjectError> {
    let client = &store.stripes.client;
    loop {
        let operation = purpose.clone().operation(to.clone(), content.clone(), client.session());
        match client.propose(vec![operation]).await?.pop().expect("each operation has one outcome") {
            STALE => authorized.reauthorize(&mut to).await?,
            outcome => return Ok(outcome),
        }
    }
}

async fn empty(
    store: &ObjectStore,
    authorized: &mut dyn Reauthorize,
    upload: UploadBody,
    to: Destination,
    purpose: EntryBuilder,
) -> Result<Stored, ObjectError> {
    let digests = BodyHasher::new(upload.expected_digests()).finish();
    let (etag, checksum) = upload.finish(&digests).await?;
    let (purpose, content) = (purpose(0, etag, checksum.clone()), NewContent::Extents(Vec::new()));
    let outcome = commit(store, authorized, to, purpose, content).await?;
    Ok(Stored { outcome, etag, checksum })
}

async fn small(
    store: &ObjectStore,
    authorized: &mut dyn Reauthorize,
    mut upload: UploadBody,
    mut to: Destination,
    purpose: EntryBuilder,
) -> Result<Stored, ObjectError> {
    upload.wait_for_data().await?;
    let size = upload.left();
    // Where many extents share a stripe, chunks are gathered: the bytes are there twice for a moment, and encrypted besides.
    let copies = if to.cipher.is_some() { 2 } else { 1 };
    let memory =
        Arc::new(store.write_budget.reserve(copies * size + store.stripes.footprint(to.profile, size)?).await?);
    let data = upload.take(size).await?;
    if data.is_empty() {
        return empty(store, authorized, upload, to, purpose).await;
    }
    let (expected_digests, body) = (upload.expected_digests().clone(), data.clone());
    let checksum = store.hashing.pool().run(data.len(), move || expected_digests.checksum(&body)).await;
    let promised = upload.end().await?;
    // The bytes and their reservation are kept until the commit, in case it has to be repeated.
    loop {
        let (data, checksum, promised, memory) =
            (data.clone(), checksum.clone(), promised.clone(), Arc::clone(&memory));
        let object = SmallObject { to: to.clone(), purpose: Arc::clone(&purpose), data, checksum, promised, memory };
        match store.packer.put(object).await? {
            Stored { outcome: STALE, .. } => authorized.reauthorize(&mut to).await?,
            stored => return Ok(stored),
        }
    }
}

async fn streamed(
    store: &ObjectStore,
    authorized: &mut dyn Reauthorize,
    mut upload: UploadBody,
    mut to: Destination,
    purpose: EntryBuilder,
) -> Result<Stored, ObjectError> {
    let quota = BucketRow::get(&store.stripes.client.read_stale(), &to.bucket)?.and_then(|row| row.quota?.bytes);
    let declared = upload.left().saturating_sub(FORM_SLACK_BYTES);
    let claim = quota.map(|quota| store.in_flight.claim(to.bucket, declared, quota));
    let _claim = claim.transpose().map_err(ObjectError::from)?;
    let (mut streamed, digests) = large::stream(store, &mut upload, &to).await?;
    let (etag, checksum) = upload.finish(&digests).await?;
    let purpose = purpose(streamed.size, etag, checksum.clone());
    let (stripes, mut authorized) = (Arc::clone(&store.stripes), authorized.to_boxed());
    // A task of its own: the body is complete, and a client that vanishes now must not leave it undecided.
    let committed = tokio::spawn(carried(async move {
        loop {
            match streamed.commit(&stripes, to.clone(), purpose.clone()).await? {
                STALE => authorized.reauthorize(&mut to).await?,
                outcome => return Ok::<_, ObjectError>(outcome),
            }
        }
    }));
    let outcome = committed.await.map_err(|error| ObjectError::Unknown(error.to_string()))??;
    Ok(Stored { outcome, etag, checksum })
}
