//! One attempt at an atomic group: authorizes its members in one view, proposes them, and interprets the outcomes.
//!
//! ```text
//! Atomic | checks that what the attempt read is unchanged | members | members with a body
//! ```

use bytes::Bytes;
use cairn_core::{DataKey, LogIndex, ObjectKey};
use cairn_metadata::query;
use cairn_objects::{Destination, NewEntry, ObjectError, ObjectVersion, transfer};
use cairn_state_machine::operation::{Atomic, Conditions, EtagCondition, NewContent, VersionChoice};
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::{Operation, Outcome, Rejection};
use hmac::Mac as _;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::authz::request_context::RequestContext;
use crate::context::Context;
use crate::http::headers::CLIENT_HEADERS;
use crate::http::url_encoding;
use crate::protocol::error::{GatewayError, custom_error, unexpected};

/// The most attempts to build a group whose sources or authorization keep changing. After that the client gets SlowDown.
pub const ATTEMPTS_MAX: usize = 16;

/// The limit of S3 for `x-amz-client-token`.
const TOKEN_BYTES_MAX: usize = 64;

/// Computes two hashes: of the idempotency token with its bucket and caller, and of the request. Both are keyed with the cluster
/// secret, so that a reader of the operation log cannot confirm a guess of an encrypted object's body.
pub fn token(context: &Context, decision: &Decision, token: &str, request: &[u8]) -> S3Result<CommitToken> {
    if !(1..=TOKEN_BYTES_MAX).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(s3_error!(InvalidArgument, "A token must have 1 to {TOKEN_BYTES_MAX} visible ASCII characters."));
    }
    let hash = |fields: &[&[u8]]| {
        let mut mac = context.token_mac.clone();
        for field in fields {
            mac.update(&(field.len() as u64).to_be_bytes());
            mac.update(field);
        }
        <[u8; 32]>::from(mac.finalize().into_bytes())
    };
    let (bucket, caller) = (decision.bucket().to_bytes(), decision.principal().unique_id());
    let id = hash(&[b"cairn 2026 commit token v1", &bucket, caller.as_bytes(), token.as_bytes()]);
    Ok(CommitToken { id: id.into(), request: hash(&[b"cairn 2026 commit request v1", &id, request]).into() })
}

/// The value of `x-amz-copy-source`.
pub fn copy_source(bucket: &str, key: &str, version: Option<&str>) -> String {
    let query = version.map(|version| format!("?versionId={}", url_encoding::encode(version)));
    format!("{}/{}{}", url_encoding::encode(bucket), url_encoding::encode(key), query.unwrap_or_default())
}

/// Builds the headers of the S3 request that is equivalent to a member of the group.
pub fn headers<const N: usize>(values: [(&'static str, Option<&str>); N]) -> S3Result<HeaderMap> {
    let header = |(name, value): (&'static str, &str)| match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(value) => Ok((HeaderName::from_static(name), value)),
        Err(_) => Err(s3_error!(InvalidArgument, "The value for {name} has a control character.")),
    };
    values.into_iter().filter_map(|(name, value)| Some((name, value?))).map(header).collect()
}

fn group_error(error: ObjectError) -> GatewayError {
    if !matches!(error, ObjectError::UnexpectedRejection(Rejection::TooLarge)) {
        return error.into();
    }
    let message = "The members have too much metadata for one commit. Use fewer members.";
    custom_error(StatusCode::BAD_REQUEST, "CommitTooLarge", message.into()).into()
}

#[derive(Debug)]
pub struct Committed {
    pub index: LogIndex,
    outcomes: Vec<Outcome>,
}

impl Committed {
    /// The outcomes of the members, in the order in which they were added. `members` is their number.
    pub fn of_members(&self, members: usize) -> &[Outcome] {
        &self.outcomes[self.outcomes.len().saturating_sub(members)..]
    }
}

#[derive(Debug)]
pub enum Verdict {
    Committed(Committed),
    /// The member that was added at this position was refused.
    Refused(usize, GatewayError),
    /// Nothing was changed, and the group must be built again from a later view.
    Stale,
}

#[derive(Debug)]
pub struct Group<'a> {
    context: &'a Context,
    request: RequestContext<'a>,
    decision: Decision,
    token: Option<CommitToken>,
    checks: Vec<Operation>,
    operations: Vec<Operation>,
    bodies: Vec<(Destination, NewEntry, Bytes)>,
    /// The target of each member, and the client's conditions.
    members: Vec<(ObjectKey, VersionChoice, Conditions)>,
}

impl<'a> Group<'a> {
    pub async fn begin(
        context: &'a Context,
        authorized: &'a mut AuthorizedWrite,
        token: Option<CommitToken>,
    ) -> Result<Self, GatewayError> {
        let decision = authorized.decide().await?;
        let (checks, operations, bodies, members) = Default::default();
        Ok(Self {
            context,
            request: authorized.request_context(),
            decision,
            token,
            checks,
            operations,
            bodies,
            members,
        })
    }

    /// The authorization decision for the request as a whole.
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// The result of an earlier request with the same token. Call this before looking up the sources of copies, which that
    /// request may have deleted. Whether the token has expired is decided by the time in the log, not by this node's clock.
    pub fn recorded(&self) -> Result<Option<Committed>, GatewayError> {
        let Some(token) = self.token else { return Ok(None) };
        let client = &self.context.client;
        match CommitTokenRow::find(self.decision.view(), token.id, client.applied_time(), client.confirmed_time())? {
            Some(row) if row.request != token.request => Err(Rejection::TokenReused.into()),
            row => Ok(row.map(|row| Committed { index: row.index, outcomes: row.outcomes })),
        }
    }

    /// Authorizes an S3 request with these headers, as if the client had sent it.
    pub async fn authorize(
        &self,
        operation: &str,
        key: &ObjectKey,
        version: Option<&str>,
        headers: &HeaderMap,
    ) -> Result<Decision, GatewayError> {
        // Yield, so that other requests do not wait while policies are evaluated for up to a hundred members.
        tokio::task::yield_now().await;
        if !transfer::throttle_between_evaluations().await {
            return Err(ObjectError::Busy.into());
        }
        let mut headers = headers.clone();
        for name in CLIENT_HEADERS.iter().chain(&["x-amz-content-sha256"]) {
            for value in self.request.headers.get_all(*name) {
                headers.append(*name, value.clone());
            }
        }
        let query = version.map(|version| format!("/?versionId={}", url_encoding::encode(version)));
        let uri = query.map_or(Ok(Uri::default()), Uri::try_from).map_err(|_| s3_error!(InvalidArgument))?;
        let request = RequestContext { operation, uri: &uri, headers: &headers, ..self.request.clone() };
        self.decision.for_member(key.as_str(), request)
    }

    /// Adds a check that `key` is unchanged since the view was opened. If it has changed, this attempt ends as stale.
    pub fn require_unchanged(&mut self, key: &ObjectKey) -> Result<(), GatewayError> {
        let bucket = self.decision.bucket();
        let conditions = match query::newest(self.decision.view(), bucket, key)?.filter(|row| row.object().is_some()) {
            Some(row) => Conditions { revision: Some(row.revision()), ..Conditions::default() },
            None => Conditions { if_none_match: Some(EtagCondition::Any), ..Conditions::default() },
        };
        self.checks.push(Operation::CheckObject(bucket, key.clone(), conditions));
        Ok(())
    }

    /// Records a new member, and converts its conditions to the form that the state machine compares with the stored ETag.
    async fn begin_member(
        &mut self,
        decision: &Decision,
        requested: &Conditions,
        encrypts: bool,
    ) -> Result<Conditions, GatewayError> {
        let (key, version) = (decision.target().key()?, decision.version()?);
        let is_conditional = !requested.is_empty();
        let row = is_conditional.then(|| query::version(decision.view(), decision.bucket(), &key, version));
        let row = row.transpose()?.flatten();
        let current = row.as_ref().and_then(ObjectRow::object).map(|(attributes, _)| attributes);
        self.members.push((key, version, requested.clone()));
        Ok(self.context.objects.keys().stored_conditions(requested.clone(), current, encrypts).await?)
    }

    fn push(&mut self, operation: Operation) {
        assert!(self.bodies.is_empty(), "the members with a body are added last");
        self.operations.push(operation);
    }

    /// Adds a member that creates no object. `operation` receives the conditions as `begin_member` has converted them.
    pub async fn add(
        &mut self,
        decision: &Decision,
        conditions: &Conditions,
        operation: impl FnOnce(Conditions) -> Operation + Send,
    ) -> Result<(), GatewayError> {
        let conditions = self.begin_member(decision, conditions, false).await?;
        self.push(decision.guard()?.protect(operation(conditions)));
        Ok(())
    }

    /// Adds a member that creates an object. `headers` select its ACL.
    pub async fn put(
        &mut self,
        (decision, headers): (&Decision, &HeaderMap),
        attributes: Attributes,
        conditions: &Conditions,
        data: Data<'_>,
    ) -> Result<(), GatewayError> {
        let conditions = self.begin_member(decision, conditions, attributes.encryption.is_some()).await?;
        let (bucket, key, guard) = (decision.bucket(), decision.target().key()?, decision.guard()?);
        let (profile, weight, acl) = (attributes.profile, attributes.weight(), decision.new_object_acl(headers)?);
        let to = Destination { bucket, key, profile, part: None, cipher: None, weight, guard, acl };
        let (entry, session) = (NewEntry::Object { attributes, conditions }, self.context.client.session());
        match data {
            Data::Shared(source) => self.push(entry.operation(to, source.shared(), session)),
            Data::Body(body, _) if body.is_empty() => {
                self.push(entry.operation(to, NewContent::Extents(Vec::new()), session));
            }
            Data::Body(body, cipher) => self.bodies.push((Destination { cipher, ..to }, entry, body)),
        }
        Ok(())
    }

    pub async fn propose(self) -> Result<Verdict, GatewayError> {
        let Self { context, decision, token, checks, operations, bodies, members, .. } = self;
        let (bucket, check_count) = (decision.bucket(), checks.len());
        drop(decision);
        let count = u16::try_from(check_count + members.len()).expect("a request has few members");
        let proposal = [vec![Operation::Atomic(Atomic { bucket, members: count, token })], checks, operations].concat();
        let mut outcomes = context.objects.commit_together(proposal, bodies).await.map_err(group_error)?;
        let (position, rejection) = match outcomes.remove(0) {
            Outcome::Committed { index, repeated: false } => {
                return Ok(Verdict::Committed(Committed { index, outcomes }));
            }
            // A concurrent request used the same token. Try again: the next attempt finds the token's row.
            Outcome::Committed { .. } | Outcome::Rejected(Rejection::TokenReused) => return Ok(Verdict::Stale),
            Outcome::Rejected(Rejection::MemberRejected { member }) => match outcomes.swap_remove(member as usize) {
                Outcome::Rejected(rejection) => ((member as usize).checked_sub(check_count), rejection),
                other => return Err(unexpected("a rejected member", &other)),
            },
            Outcome::Rejected(rejection) => return Err(group_error(rejection.into())),
            other => return Err(unexpected("a commit", &other)),
        };
        let error = match (position, rejection) {
            (None, Rejection::PreconditionFailed | Rejection::NoSuchKey)
            | (_, Rejection::AuthorizationChanged | Rejection::Conflict) => return Ok(Verdict::Stale),
            (Some(position), Rejection::PreconditionFailed) if members[position].2.revision.is_none() => {
                let (key, version, requested) = &members[position];
                context.objects.precondition_error(requested, (bucket, key, *version)).await
            }
            // Report a missing target as a failed condition, so that NoSuchKey always means a missing source.
            (_, Rejection::NoSuchKey) => ObjectError::PreconditionFailed,
            (_, rejection) => rejection.into(),
        };
        match position {
            Some(position) => Ok(Verdict::Refused(position, group_error(error))),
            None => Err(group_error(error)),
        }
    }
}

/// The bytes of a new object.
#[derive(Debug)]
pub enum Data<'s> {
    Shared(&'s ObjectVersion),
    /// A body, and the key to encrypt it with.
    Body(Bytes, Option<DataKey>),
}
