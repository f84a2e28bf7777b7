//! A write request that has passed authorization, and can be authorized again when its decision becomes stale.

use std::sync::Arc;

use cairn_core::{BucketId, ClusterId, WallTime};
use cairn_metadata::{Client, View};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::{Operation, Outcome, Refusal, Row};
use http::{HeaderMap, Uri};
use s3s::s3_error;

use super::Identity;
use super::decision::Decision;
use super::facts::Facts;
use crate::access::Peer;
use crate::fault::Fault;
use crate::outcome::unexpected;

/// How often one request is authorized. Each retry means that another request changed the access configuration, so this is also
/// the number of concurrent changes that are serialized without an error. After that the client gets SlowDown.
const DECISIONS_MAX: usize = 64;

/// The caller of a request, as verified when the request arrived.
#[derive(Debug, Clone)]
pub struct Principal {
    /// The caller.
    pub identity: Identity,
    /// The row of the access key that verified the signature.
    pub key: Option<Arc<AccessKeyRow>>,
}

impl Principal {
    /// Fails if the access key has been removed or has another secret.
    pub fn check_key(&self, view: &View) -> Result<(), Fault> {
        let Some(id) = self.identity.access_key() else { return Ok(()) };
        match AccessKeyRow::get(view, &id.to_owned())? {
            Some(row) if self.key.as_deref() == Some(&row) => Ok(()),
            _ => Err(s3_error!(InvalidAccessKeyId).into()),
        }
    }
}

/// The parts of a request that authorization reads.
#[derive(Debug)]
pub(crate) struct RequestHead {
    pub principal: Principal,
    pub operation: &'static str,
    pub key: Option<String>,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub peer: Option<Peer>,
    /// Policy conditions on the time, like signatures, are evaluated for the start of the request, so long uploads can finish.
    pub received: WallTime,
}

/// An authorized write request. It stays bound to the bucket id of its first decision.
#[derive(Debug, Clone)]
pub struct Authorized {
    client: Client,
    cluster: ClusterId,
    head: Arc<RequestHead>,
    bucket: BucketId,
    /// The first decision, unless a body had to be received after it.
    first: Option<Decision>,
    decisions: usize,
}

impl Authorized {
    pub(crate) fn new(client: Client, head: RequestHead, first: Decision) -> Self {
        let (cluster, bucket) = (first.cluster(), first.bucket());
        Self { client, cluster, head: Arc::new(head), bucket, first: Some(first), decisions: 0 }
    }

    /// Discards the first decision, because the handler runs only after the client has sent a body.
    pub(crate) fn await_body(&mut self) {
        self.first = None;
    }

    /// The request's headers.
    pub fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// The request as policy conditions see it.
    pub fn facts(&self) -> Facts<'_> {
        let RequestHead { principal, operation, uri, headers, peer, received, .. } = &*self.head;
        Facts::new(operation, uri, headers, &principal.identity, *peer, *received)
    }

    /// Returns a current decision: the first one if it is still unused, and otherwise a new one.
    pub async fn decide(&mut self) -> Result<Decision, Fault> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.decisions += 1;
        if self.decisions > DECISIONS_MAX {
            return Err(Fault::Busy);
        }
        let view = self.client.read().await?;
        self.head.principal.check_key(&view)?;
        // Looked up by id, because the name of a deleted bucket may belong to another one by now.
        let bucket = BucketRow::get(&view, &self.bucket)?.ok_or(Fault::NoSuchBucket)?;
        Decision::make(self.cluster, view, (bucket.name.as_str(), self.head.key.as_deref()), &self.facts())
    }

    /// Returns a current decision and keeps it for the next [`Self::decide`] or [`Self::propose`].
    pub async fn peek(&mut self) -> Result<&Decision, Fault> {
        let decision = self.decide().await?;
        Ok(self.first.insert(decision))
    }

    /// Proposes the operation that `build` derives from a decision. If the state machine finds the decision stale, the request is
    /// authorized again and the operation is rebuilt. A refusal is returned as an outcome.
    pub async fn propose(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, Fault> + Send,
    ) -> Result<Outcome, Fault> {
        loop {
            let decision = self.decide().await?;
            let operation = decision.guard()?.protect(build(&decision)?);
            drop(decision);
            match self.client.propose(vec![operation]).await?.pop().expect("each operation has one outcome") {
                Outcome::Refused(Refusal::AuthorizationChanged) => {}
                outcome => return Ok(outcome),
            }
        }
    }

    /// Like [`Self::propose`], but returns a refusal as an error.
    pub async fn commit(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, Fault> + Send,
    ) -> Result<Outcome, Fault> {
        match self.propose(build).await? {
            Outcome::Refused(refusal) => Err(Fault::of_refusal(refusal)),
            outcome => Ok(outcome),
        }
    }

    /// Commits a change of the bucket itself, which has no result.
    pub async fn change_bucket(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, Fault> + Send,
    ) -> Result<(), Fault> {
        match self.commit(build).await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected("a bucket change", &other)),
        }
    }

    /// Replaces one of the bucket's configurations.
    pub async fn put_config(&mut self, config: BucketConfig) -> Result<(), Fault> {
        self.change_bucket(|decision| Ok(Operation::PutBucketConfig { id: decision.bucket(), config: config.clone() }))
            .await
    }

    /// Removes one of the bucket's configurations. It is not an error if there is none.
    pub async fn remove_config(&mut self, kind: ConfigKind) -> Result<(), Fault> {
        self.change_bucket(|decision| Ok(Operation::RemoveBucketConfig { id: decision.bucket(), kind })).await
    }
}
