//! Buckets: making, finding, listing and removing them, and listing what is in them.
//!
//! - [`cors`]: cross-origin rules; [`lock`]: whether versions can be locked
//! - [`policy`], [`public_access`], [`ownership`]: who may do what
//! - [`encryption`]: how new objects are encrypted that do not say it themselves
//! - [`lifecycle`]: what goes by itself
//! - [`listing`]: pages of keys, both versions of the request
//! - [`token`]: where a listing goes on
//! - [`url_encoding`]: keys that XML cannot carry
//! - [`nothing`]: configurations that take away what no bucket has
//! - [`removal`]: the end of a bucket
//! - [`tagging`]: tags of a bucket
//! - [`unconfigured`]: what no bucket has, and can be asked for
//! - [`website`]: what it is as a website
//! - [`versioning`]: whether versions are kept; [`versions`]: pages of them

pub mod continuation_token;
pub mod cors;
pub mod encryption;
pub mod lifecycle;
pub mod listing;
pub mod lock;
pub mod noop_put;
pub mod ownership;
pub mod policy;
pub mod public_access;
pub mod removal;
pub mod tagging;
pub mod unsupported;
pub mod versioning;
pub mod versions;
pub mod website;

use cairn_core::{BucketId, BucketName};
use cairn_iam::{Identity, Principal, is_user_id};
use cairn_metadata::{View, query};
use cairn_objects::last_or_first_refusal;
use cairn_state_machine::operation::{Guard, Operation};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, Ownership};
use cairn_state_machine::rows::lock::BucketLock;
use cairn_state_machine::{Outcome, Refusal, RowError};
use http::HeaderMap;
use s3s::dto::{
    Bucket, BucketLocationConstraint, CreateBucketInput, CreateBucketOutput, GetBucketLocationOutput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput, Owner,
};
use s3s::s3_error;

use crate::authz::bucket_access::owner_of;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::grants;
use crate::protocol::names::{self, DEFAULT_REGION};
use crate::protocol::tags::{self, BUCKET_TAGS_MAX};

/// The most buckets in one answer: what S3 allows.
const BUCKETS_MAX: usize = 10_000;

/// How many buckets are looked at at a time.
const BUCKETS_PAGE: usize = 1000;

impl Context {
    /// Who owns a bucket, as it is shown.
    pub fn owner_of(&self, row: &BucketRow) -> Owner {
        grants::owner_to_s3(&owner_of(row, &self.owner), &self.owner)
    }
}

/// Makes a bucket.
pub async fn create(
    context: &Context,
    input: CreateBucketInput,
    principal: &Principal,
    headers: &HeaderMap,
) -> Result<CreateBucketOutput, GatewayError> {
    // The key may have been removed or replaced while the body arrived.
    let view = context.client.read().await?;
    principal.check_key(&view)?;
    let (identity, decided_at) = (&principal.identity, view.index());
    drop(view);
    let name = names::bucket(&input.bucket)?;
    let owner = identity.id().ok_or_else(|| s3_error!(AccessDenied))?.to_owned();
    if let Some(configuration) = &input.create_bucket_configuration {
        if configuration.bucket.is_some() || configuration.location.is_some() {
            return Err(s3_error!(NotImplemented, "Directory buckets are not implemented.").into());
        }
        let wanted = configuration.location_constraint.as_ref().map(BucketLocationConstraint::as_str);
        context.check_location(wanted.unwrap_or_default())?;
    }
    let tags = input.create_bucket_configuration.and_then(|configuration| configuration.tags).unwrap_or_default();
    let tags = tags::from_tag_set(tags, BUCKET_TAGS_MAX)?;
    let made = CreateBucketOutput { location: Some(format!("/{name}")), bucket_arn: Some(arn(&name)) };
    let lock = input.object_lock_enabled_for_bucket.unwrap_or(false).then(BucketLock::default);
    let ownership = input.object_ownership.as_ref().map(|named| ownership::parse(named.as_str())).transpose()?;
    let acl = context.new_bucket_acl(&owner, headers).await?;
    if ownership == Some(Ownership::OwnerEnforced) && acl.is_some() {
        return Err(s3_error!(
            InvalidBucketAclWithObjectOwnership,
            "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
        )
        .into());
    }
    // What is asked for beside the bucket is not there where the bucket was there before.
    let plain = lock.is_none() && acl.is_none() && ownership.is_none() && tags.is_empty();
    let access_key = identity.access_key().map(str::to_owned);
    let guard = Guard { decided_at, access_key, bucket: None, object: None };
    let operation = guard.protect(Operation::CreateBucket { name, owner: owner.clone(), lock, acl });
    let outcomes = context.client.propose(vec![operation]).await?;
    let id = match outcomes.into_iter().next().expect("each operation has one outcome") {
        Outcome::BucketCreated(id) => id,
        Outcome::Refused(Refusal::AuthorizationChanged) => return Err(s3_error!(InvalidAccessKeyId).into()),
        Outcome::Refused(Refusal::BucketExists { owner: taken }) => {
            let mine = taken == owner || (identity.is_root() && !is_user_id(&taken));
            // Where AWS leaves the location of a bucket empty, one's own bucket may be made again: it is there, as it was.
            // So a client that repeats a request whose answer was lost is not refused.
            return match (mine, plain && context.region_name() == DEFAULT_REGION) {
                (true, true) => Ok(made),
                (true, false) => Err(s3_error!(BucketAlreadyOwnedByYou).into()),
                (false, _) => Err(s3_error!(BucketAlreadyExists).into()),
            };
        }
        Outcome::Refused(refusal) => return Err(refusal.into()),
        other => return Err(unexpected("a bucket", &other)),
    };
    let tags = (!tags.is_empty()).then_some(BucketConfig::Tags(tags));
    for config in ownership.map(BucketConfig::Ownership).into_iter().chain(tags) {
        match last_or_first_refusal(context.client.propose(vec![Operation::PutBucketConfig { id, config }]).await?) {
            Outcome::Done => {}
            Outcome::Refused(refusal) => return Err(refusal.into()),
            other => return Err(unexpected("the configuration of a new bucket", &other)),
        }
    }
    Ok(made)
}

/// A bucket as policies name it.
fn arn(name: &BucketName) -> String {
    format!("arn:aws:s3:::{name}")
}

impl Context {
    /// A gateway without a configured region stands in any; one with a region stands in no other.
    fn check_location(&self, wanted: &str) -> Result<(), GatewayError> {
        match &self.region {
            Some(region) if !wanted.is_empty() && wanted != region => {
                Err(s3_error!(IllegalLocationConstraintException, "This endpoint is in {region}, not in {wanted}.")
                    .into())
            }
            _ => Ok(()),
        }
    }

    fn region_name(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }
}

/// Says that a bucket is there.
pub fn head(context: &Context, decision: &Decision) -> HeadBucketOutput {
    HeadBucketOutput {
        access_point_alias: Some(false),
        bucket_arn: Some(arn(&decision.target().row.name)),
        bucket_region: Some(context.region_name().to_owned()),
        ..HeadBucketOutput::default()
    }
}

/// Says where a bucket is.
pub fn location(context: &Context) -> GetBucketLocationOutput {
    let region = context.region_name();
    let named = (region != DEFAULT_REGION).then(|| BucketLocationConstraint::from(region.to_owned()));
    GetBucketLocationOutput { location_constraint: named }
}

type NamedBucket = (BucketName, BucketId, BucketRow);

/// The buckets whose names begin with a prefix, in order, page by page so that a long list of others costs no memory.
fn named(
    view: &View,
    prefix: &str,
    mut after: Option<BucketName>,
    limit: usize,
    seen: impl Fn(&BucketRow) -> bool,
) -> Result<Vec<NamedBucket>, RowError> {
    let mut found = Vec::new();
    loop {
        let page = query::buckets(view, after.as_ref(), BUCKETS_PAGE)?;
        let last = page.len() < BUCKETS_PAGE;
        after = page.last().map(|(name, ..)| name.clone());
        for row in page {
            let name = row.0.as_str();
            if name.starts_with(prefix) {
                if seen(&row.2) {
                    found.push(row);
                }
            } else if name > prefix {
                return Ok(found);
            }
            if found.len() == limit {
                return Ok(found);
            }
        }
        if last {
            return Ok(found);
        }
    }
}

/// Lists somebody's buckets, by name; to root those of everybody.
pub async fn list(
    context: &Context,
    input: ListBucketsInput,
    identity: &Identity,
) -> Result<ListBucketsOutput, GatewayError> {
    let me = identity.id().ok_or_else(|| s3_error!(AccessDenied))?;
    let most = match input.max_buckets {
        None => BUCKETS_MAX,
        Some(most) => usize::try_from(most)
            .ok()
            .filter(|most| (1..=BUCKETS_MAX).contains(most))
            .ok_or_else(|| s3_error!(InvalidArgument, "max-buckets must be 1 to {BUCKETS_MAX}."))?,
    };
    let after = input.continuation_token.as_deref().map(continuation_token::decode_bucket).transpose()?;
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let view = context.client.read().await?;
    let seen = |row: &BucketRow| identity.is_root() || owner_of(row, &context.owner) == me;
    // All buckets are where this gateway is.
    let elsewhere = input.bucket_region.as_ref().is_some_and(|region| region != context.region_name());
    let mut rows = if elsewhere { Vec::new() } else { named(&view, prefix, after, most + 1, seen)? };
    let more = rows.len() > most;
    rows.truncate(most);
    let continuation_token = rows.last().filter(|_| more).map(|(name, ..)| continuation_token::encode_bucket(name));
    let buckets = rows.into_iter().map(|(name, _, row)| Bucket {
        bucket_region: input.bucket_region.clone(),
        creation_date: Some(names::timestamp(row.created)),
        name: Some(name.as_str().to_owned()),
        ..Bucket::default()
    });
    Ok(ListBucketsOutput {
        buckets: Some(buckets.collect()),
        continuation_token,
        owner: Some(grants::owner_to_s3(me, &context.owner)),
        prefix: input.prefix,
    })
}
