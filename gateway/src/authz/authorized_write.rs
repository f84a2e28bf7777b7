//! A write request that has passed authorization, and can be authorized again when its decision becomes stale.

use std::sync::Arc;

use cairn_core::{BucketId, WallTime};
use cairn_iam::Principal;
use cairn_metadata::Client;
use cairn_objects::ObjectError;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use cairn_state_machine::rows::lock::VersionLock;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use http::{HeaderMap, Uri};

use crate::authz::Authorizer;
use crate::authz::bucket_access::AccessConfigCache;
use crate::authz::decision::Decision;
use crate::authz::read_through::{Dependency, Import, Sources};
use crate::authz::request_context::RequestContext;
use crate::http::peer::Peer;
use crate::http::request_notes;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::tags::Tags;

/// The most times that one request is authorized, after which the client gets SlowDown. Each retry means that another request
/// changed the access configuration, so this many concurrent changes all succeed.
pub const DECISIONS_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct RequestHead {
    pub principal: Principal,
    pub operation: &'static str,
    pub key: Option<String>,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub peer: Option<Peer>,
    /// When the request began. Policy conditions on the time use this instead of the current time, so that a long upload can
    /// finish.
    pub received: WallTime,
}

/// An authorized write request. Once it is authorized in a linearizable view, it keeps that bucket id, even if the name is
/// reused.
#[derive(Debug, Clone)]
pub struct AuthorizedWrite {
    client: Client,
    configs: Arc<AccessConfigCache>,
    head: Arc<RequestHead>,
    bucket: BucketId,
    /// A decision that the next [`Self::decide`] can return without authorizing again.
    first: Option<Decision>,
    /// Set while the decision is based on possibly stale local rows: the authorizer and bucket name needed to confirm it.
    provisional: Option<Box<(Authorizer, String)>>,
    decisions: usize,
    rate_limits: Vec<(LimitScope, RateLimit)>,
    /// The tags in the body of PutObjectTagging. Until they are set, conditions on them allow nothing.
    pub body_tags: Option<Tags>,
    /// Like `body_tags`, for the lock in the body of PutObjectRetention or PutObjectLegalHold.
    pub body_lock: Option<VersionLock>,
}

impl AuthorizedWrite {
    pub(crate) fn new(client: Client, head: RequestHead, first: Decision) -> Self {
        let (configs, bucket, rate_limits) = (Arc::clone(&first.configs), first.bucket(), first.rate_limits());
        let head = Arc::new(head);
        Self {
            client,
            configs,
            head,
            bucket,
            first: Some(first),
            provisional: None,
            decisions: 0,
            rate_limits,
            body_tags: None,
            body_lock: None,
        }
    }

    pub(super) fn mark_provisional(&mut self, authorizer: Authorizer, bucket: &str) {
        self.provisional = Some(Box::new((authorizer, bucket.to_owned())));
    }

    pub fn is_provisional(&self) -> bool {
        self.provisional.is_some()
    }

    /// Replaces a provisional decision with a linearizable one, which the next [`Self::decide`] returns.
    pub async fn confirm(&mut self) -> Result<(), GatewayError> {
        let Some(provisional) = self.provisional.take() else { return Ok(()) };
        let (authorizer, bucket) = *provisional;
        self.first = None;
        request_notes::forget_decision();
        let path = (bucket.as_str(), self.head.key.as_deref());
        // The first decision has counted the request against its rate limits, so this one does not throttle it.
        let decision = Box::pin(authorizer.decide(path, &self.request_context(), |_| Ok(()))).await?;
        self.bucket = decision.bucket();
        self.first = Some(decision);
        Ok(())
    }

    /// Discards the first decision. The handler runs only after the body has arrived, and the decision may be stale by then.
    pub(crate) fn await_body(&mut self) {
        self.first = None;
    }

    /// The rate limits according to the first decision.
    pub fn rate_limits(&self) -> &[(LimitScope, RateLimit)] {
        &self.rate_limits
    }

    pub fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// The request as policy conditions see it.
    pub fn request_context(&self) -> RequestContext<'_> {
        let RequestHead { principal, operation, uri, headers, peer, received, .. } = &*self.head;
        let context = RequestContext::new(operation, uri, headers, principal, *peer, *received);
        RequestContext { new_tags: self.body_tags.clone(), new_lock: self.body_lock, ..context }
    }

    /// Returns a current decision: the first one if it is still unused, and otherwise a new one.
    pub async fn decide(&mut self) -> Result<Decision, GatewayError> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.decisions += 1;
        if self.decisions > DECISIONS_MAX {
            return Err(ObjectError::Busy.into());
        }
        let view = self.client.read().await?;
        // Looked up by id, because the name of a deleted bucket may belong to another one by now.
        let bucket = BucketRow::get(&view, &self.bucket)?.ok_or(ObjectError::NoSuchBucket)?;
        Decision::make(&self.configs, view, (bucket.name.as_str(), self.head.key.as_deref()), &self.request_context())
    }

    /// Returns a current decision and keeps it for the next [`Self::decide`] or [`Self::propose`].
    pub async fn peek(&mut self) -> Result<&Decision, GatewayError> {
        let decision = self.decide().await?;
        Ok(self.first.insert(decision))
    }

    /// Returns what must be imported from the source of a migration before the request can use the object `dependency`. Fails if
    /// the caller may not use that object.
    pub async fn import_for(&mut self, dependency: Dependency<'_>) -> Result<Option<Import>, GatewayError> {
        let decision = self.decide().await?;
        let import = decision.import_for(dependency, self.request_context()).await;
        self.first = Some(decision);
        import
    }

    /// Imports objects from the source of a migration, so that later authorization decisions see them.
    pub async fn import(&mut self, sources: &Sources, imports: Vec<Import>) -> Result<(), GatewayError> {
        if imports.is_empty() {
            return Ok(());
        }
        self.first = None;
        Box::pin(sources.import(imports)).await
    }

    /// Proposes the operation that `build` derives from a decision. If the state machine finds the decision stale, the
    /// request is authorized again and the operation is rebuilt. A rejection is returned as an outcome.
    pub async fn propose(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, GatewayError> + Send,
    ) -> Result<Outcome, GatewayError> {
        loop {
            let decision = self.decide().await?;
            let operation = decision.guard()?.protect(build(&decision)?);
            drop(decision);
            match self.client.propose(vec![operation]).await?.pop().expect("each operation has one outcome") {
                Outcome::Rejected(Rejection::AuthorizationChanged) => {}
                outcome => return Ok(outcome),
            }
        }
    }

    /// Like [`Self::propose`], but returns a rejection as an error.
    pub async fn commit(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, GatewayError> + Send,
    ) -> Result<Outcome, GatewayError> {
        match self.propose(build).await? {
            Outcome::Rejected(rejection) => Err(rejection.into()),
            outcome => Ok(outcome),
        }
    }

    /// Commits a change of the bucket itself, which has no result.
    pub async fn change_bucket(
        &mut self,
        build: impl Fn(&Decision) -> Result<Operation, GatewayError> + Send,
    ) -> Result<(), GatewayError> {
        match self.commit(build).await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected("a bucket change", &other)),
        }
    }

    pub async fn put_config(&mut self, config: BucketConfig) -> Result<(), GatewayError> {
        self.change_bucket(|decision| Ok(Operation::PutBucketConfig { id: decision.bucket(), config: config.clone() }))
            .await
    }

    /// Removes one of the bucket's configurations. It is not an error if there is none.
    pub async fn remove_config(&mut self, kind: ConfigKind) -> Result<(), GatewayError> {
        self.change_bucket(|decision| Ok(Operation::RemoveBucketConfig { id: decision.bucket(), kind })).await
    }
}
