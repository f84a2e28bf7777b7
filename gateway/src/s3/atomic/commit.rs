//! `POST /bucket?cairn-commit`: conditional puts, copies and deletes that take effect together or not at all.

use bytes::Bytes;
use cairn_metadata::query;
use cairn_objects::ObjectError;
use cairn_objects::checksum::{BodyHasher, Digests, ExpectedDigests};
use cairn_objects::encryption::WrappedDataKey;
use cairn_objects::encryption::digests::DigestView;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag, ObjectRow};
use cairn_state_machine::{Operation, Outcome};
use serde_json::{Value, json};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::authz::read_through::Dependency;
use crate::context::Context;
use crate::http::request_notes;
use crate::operations::requirements::{DELETE, GET, PUT};
use crate::protocol::error::GatewayError;
use crate::s3::atomic::document::{self, Action, Document, Member, member_error};
use crate::s3::atomic::group::{self, ATTEMPTS_MAX, Committed, Data, Group, Verdict};
use crate::s3::atomic::sources::CheckedSources;
use crate::s3::object::pending_move;
use crate::s3::object::{copy, storage_class};

/// Executes a commit and returns the response document.
pub async fn commit(context: &Context, mut authorized: AuthorizedWrite, body: Bytes) -> Result<Value, GatewayError> {
    let (members, token) = {
        let (decision, document) = (authorized.peek().await?, Document::parse(&body)?);
        let request = || serde_json::to_vec(&document.members).expect("maps with string keys are valid JSON");
        let token = document.token.as_ref().map(|token| group::token(context, decision, token, &request()));
        (document.members(decision.target().row.name.as_str())?, token.transpose()?)
    };
    let order = document::order(&members)?;
    let failed = |position: usize, error: GatewayError| {
        GatewayError::from(member_error(position, members[position].key.as_str(), error))
    };
    let mut imports = Vec::new();
    for (position, member) in members.iter().enumerate() {
        for dependency in dependencies(member) {
            imports.extend(authorized.import_for(dependency).await.map_err(|error| failed(position, error))?);
        }
    }
    authorized.import(&context.sources, imports).await?;
    let mut sources = CheckedSources::default();
    for _ in 0..ATTEMPTS_MAX {
        let mut group = Group::begin(context, &mut authorized, token).await?;
        let mut etags = vec![None; members.len()];
        if let Some(committed) = group.recorded()? {
            for (&position, outcome) in order.iter().zip(committed.of_members(order.len())) {
                etags[position] = recorded_etag(context, group.decision(), &members[position], outcome).await?;
            }
            return Ok(response(&members, &order, &etags, &committed, true));
        }
        // Authorize all members first, so that no other error can reveal anything about an object to an unauthorized caller.
        let mut decisions = Vec::with_capacity(members.len());
        for (position, Member { action, key, version, headers, .. }) in members.iter().enumerate() {
            let decision = group.authorize(names(*action).0, key, version.as_deref(), headers).await;
            decisions.push(decision.map_err(|error| failed(position, error))?);
        }
        for &position in &order {
            let added = add(context, &mut group, &mut sources, &decisions[position], &members[position]).await;
            etags[position] = added.map_err(|error| failed(position, error))?;
        }
        drop(decisions);
        match group.propose().await? {
            Verdict::Committed(committed) => {
                members.iter().for_each(|it| request_notes::key_result(names(it.action).1, it.key.as_str(), 200, None));
                return Ok(response(&members, &order, &etags, &committed, false));
            }
            Verdict::Refused(member, error) => return Err(failed(order[member], error)),
            Verdict::Stale => {}
        }
    }
    Err(ObjectError::Busy.into())
}

fn dependencies(Member { action, key, version, headers, conditions, .. }: &Member) -> Vec<Dependency<'_>> {
    let required = match action {
        Action::Put | Action::Copy => &[PUT],
        Action::Delete => &[DELETE],
        Action::Check => &[GET],
    };
    let is_blind = conditions.is_empty();
    let mut dependencies = vec![Dependency::Key { key: key.as_str(), version: version.as_deref(), required, is_blind }];
    dependencies.extend((*action == Action::Copy).then_some(Dependency::CopySource(headers)));
    dependencies
}

/// The name of the equivalent S3 operation, and the name that server access logs use.
fn names(action: Action) -> (&'static str, &'static str) {
    match action {
        Action::Put => ("PutObject", "BATCH.PUT.OBJECT"),
        Action::Copy => ("CopyObject", "BATCH.COPY.OBJECT"),
        Action::Delete => ("DeleteObject", "BATCH.DELETE.OBJECT"),
        Action::Check => ("HeadObject", "BATCH.HEAD.OBJECT"),
    }
}

/// Adds a member to the group, and returns the ETag of the object that it creates.
async fn add(
    context: &Context,
    group: &mut Group<'_>,
    sources: &mut CheckedSources,
    decision: &Decision,
    member: &Member,
) -> Result<Option<Etag>, GatewayError> {
    let Member { headers, conditions, body, .. } = member;
    let (bucket, key, mut object_headers) = (decision.bucket(), member.key.clone(), member.object_headers.clone());
    match member.action {
        Action::Put => {
            let profile = storage_class::choose(decision.view(), bucket, &mut object_headers)?;
            let (cipher, encryption, _) = WrappedDataKey::split(context.new_data_key(bucket, headers).await?);
            let (etag, checksum) = digests(context, body.clone()).await;
            let stored = DigestView::new(encryption.as_ref(), cipher.as_ref()).stored(etag, Some(checksum));
            let attributes = object_headers.attributes(profile, body.len() as u64, stored.0, stored.1);
            let attributes = Attributes { encryption, ..attributes };
            group.put((decision, headers), attributes, conditions, Data::Body(body.clone(), cipher)).await?;
            Ok(Some(etag))
        }
        Action::Copy => {
            let (source, attributes) = copy::prepare_shared(context, decision, object_headers, headers).await?;
            sources.check(&source, attributes.profile).await?;
            if source.bucket != bucket && pending_move::is_excluded(context, &source)? {
                return Err(copy::needs_rewrite("backup setting"));
            }
            if pending_move::weakens_source(context, &source, attributes.profile)?
                && !pending_move::weakens_new_object(context, bucket, &member.key, &attributes)?
            {
                return Err(copy::needs_rewrite("storage class"));
            }
            let etag = context.objects.keys().visible_etag(&source.attributes).await?;
            if let Some((key, false)) = &member.local_source {
                group.require_unchanged(key)?;
            }
            group.put((decision, headers), attributes, conditions, Data::Shared(&source)).await?;
            Ok(Some(etag))
        }
        Action::Delete => {
            let version = decision.version()?;
            let delete = |conditions| Operation::DeleteObject { bucket, key, version, conditions, bypass: None };
            group.add(decision, conditions, delete).await?;
            Ok(None)
        }
        Action::Check => {
            group.add(decision, conditions, |conditions| Operation::CheckObject(bucket, key, conditions)).await?;
            Ok(None)
        }
    }
}

async fn digests(context: &Context, body: Bytes) -> (Etag, Checksum) {
    let hashing = context.objects.pool().run(body.len(), move || {
        let mut hasher = BodyHasher::new(&ExpectedDigests::default());
        hasher.update(&body);
        hasher.finish()
    });
    let Digests { md5, checksum: (kind, digest) } = hashing.await;
    (Etag { md5, parts: None }, Checksum { kind, digest, parts: None })
}

/// For a commit that is replayed with its idempotency token: the ETag of the object that `member` created. The token's row stores
/// no ETags, because they would identify encrypted content. The ETag of a put is computed again from its body, and that of a copy
/// is known only while its version exists.
async fn recorded_etag(
    context: &Context,
    decision: &Decision,
    member: &Member,
    outcome: &Outcome,
) -> Result<Option<Etag>, GatewayError> {
    let Outcome::Put { version, .. } = outcome else { return Ok(None) };
    if member.action == Action::Put {
        return Ok(Some(digests(context, member.body.clone()).await.0));
    }
    let row = query::version(decision.view(), decision.bucket(), &member.key, VersionChoice::Exactly(*version))?;
    let Some((attributes, _)) = row.as_ref().and_then(ObjectRow::object) else { return Ok(None) };
    Ok(Some(context.objects.keys().visible_etag(attributes).await?))
}

fn response(
    members: &[Member],
    order: &[usize],
    etags: &[Option<Etag>],
    committed: &Committed,
    replayed: bool,
) -> Value {
    let mut results = Vec::from_iter(members.iter().map(|member| json!({ "key": member.key.as_str() })));
    for (&position, outcome) in order.iter().zip(committed.of_members(order.len())) {
        let result = &mut results[position];
        match *outcome {
            Outcome::Put { version, .. } => {
                result["version"] = outcome.version_id().into();
                result["revision"] = version.to_string().into();
            }
            Outcome::Deleted { version: Some(_), null, marker, .. } => {
                let named = members[position].version.clone().filter(|_| !null);
                result["version"] = named.or_else(|| outcome.version_id()).into();
                result["delete_marker"] = marker.into();
            }
            _ => {}
        }
        if let Some(etag) = etags[position] {
            result["etag"] = etag.to_string().into();
        }
    }
    json!({ "index": committed.index.0, "replayed": replayed, "members": results })
}
