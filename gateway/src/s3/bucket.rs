//! CreateBucket, HeadBucket, GetBucketLocation and ListBuckets. The submodules implement listings, DeleteBucket and one
//! bucket configuration each.

pub mod changes;
pub mod continuation_token;
pub mod cors;
pub mod encryption;
pub mod lifecycle;
pub mod listen;
pub mod listing;
pub mod lock;
pub mod logging;
pub mod noop_put;
pub mod normalize;
pub mod notification;
pub mod ownership;
pub mod policy;
pub mod public_access;
pub mod removal;
pub mod replication;
pub mod tagging;
pub mod unsupported;
pub mod versioning;
pub mod versions;
pub mod website;

use cairn_core::{BucketId, BucketName};
use cairn_metadata::{View, query};
use cairn_objects::{ObjectError, last_or_first_rejection};
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, Ownership};
use cairn_state_machine::rows::lock::BucketLock;
use cairn_state_machine::{Outcome, Rejection, RowError};
use http::HeaderMap;
use s3s::dto::{
    Bucket, BucketLocationConstraint, CreateBucketInput, CreateBucketOutput, GetBucketLocationOutput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput,
};
use s3s::s3_error;

use self::normalize::{InvalidBucketConfiguration, convert};
use crate::authz::account_access::AccountAccess;
use crate::authz::authorized_write::DECISIONS_MAX;
use crate::authz::decision::{Decision, bucket_exists};
use crate::context::Context;
use crate::operations::settings::BucketSetting;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::grants;
use crate::protocol::names::{self, DEFAULT_REGION};
use crate::protocol::tags::{self, BUCKET_TAGS_MAX};

/// The S3 limit for `max-buckets`.
const BUCKETS_MAX: usize = 10_000;

const BUCKETS_PAGE: usize = 1000;

impl BucketSetting {
    /// Returns the XML that a GET of this setting would return after a PUT of `document`. Checks that depend on the state of the
    /// server are skipped; only a real PUT makes them.
    pub fn normalize(self, document: &str) -> Result<Vec<u8>, InvalidBucketConfiguration> {
        let normalized = match self {
            Self::ObjectLock => convert(document, lock::normalize),
            Self::Encryption => convert(document, encryption::normalize),
            Self::Tags => convert(document, tagging::normalize),
            Self::Lifecycle => convert(document, lifecycle::normalize),
            Self::Cors => convert(document, cors::normalize),
            Self::Website => convert(document, website::normalize),
            Self::Ownership => convert(document, ownership::normalize),
            Self::PublicAccess => convert(document, public_access::normalize),
            Self::Logging => convert(document, logging::normalize),
            Self::Versioning | Self::Policy | Self::Acl | Self::Notification | Self::Replication => {
                Err(s3_error!(NotImplemented, "{} cannot be checked without a request", self.subresource()))
            }
        };
        Ok(normalized?)
    }
}

pub async fn create(
    context: &Context,
    input: CreateBucketInput,
    mut access: AccountAccess,
    headers: &HeaderMap,
) -> Result<CreateBucketOutput, GatewayError> {
    let name = names::bucket(&input.bucket)?;
    // Accept a reserved name if the bucket exists: clients repeat CreateBucket, and rely on the usual response.
    if let Err(reason) = names::check_not_reserved(&name)
        && !bucket_exists(&context.client.read().await?, name.as_str())?
    {
        return Err(s3_error!(InvalidBucketName, "The bucket cannot be created: {reason}.").into());
    }
    let owner = access.principal.owner_id().ok_or_else(|| s3_error!(AccessDenied))?.to_owned();
    let mut in_default_region = context.region_name() == DEFAULT_REGION;
    if let Some(configuration) = &input.create_bucket_configuration {
        if configuration.bucket.is_some() || configuration.location.is_some() {
            return Err(s3_error!(NotImplemented, "Directory buckets are not implemented.").into());
        }
        let requested = configuration.location_constraint.as_ref().map(BucketLocationConstraint::as_str);
        context.check_location(requested.unwrap_or_default())?;
        in_default_region &= requested.is_none_or(|region| region.is_empty() || region == DEFAULT_REGION);
    }
    let tags = input.create_bucket_configuration.and_then(|configuration| configuration.tags).unwrap_or_default();
    let tags = tags::from_tag_set(tags, BUCKET_TAGS_MAX)?;
    let output = CreateBucketOutput { location: Some(format!("/{name}")), bucket_arn: Some(arn(&name)) };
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
    // Only a request without settings can succeed on an existing bucket (see below), because its settings would not be applied.
    let plain = lock.is_none() && acl.is_none() && ownership.is_none() && tags.is_empty();
    let mut outcome = Outcome::Rejected(Rejection::AuthorizationChanged);
    for _ in 0..DECISIONS_MAX {
        // Authorize again, because the caller may have lost its key or its permission while the body arrived.
        let guard = access.authorize_create(&context.client.read().await?, name.as_str())?;
        let operation = Operation::CreateBucket { name: name.clone(), owner: owner.clone(), lock, acl: acl.clone() };
        outcome = last_or_first_rejection(context.client.propose(vec![guard.protect(operation)]).await?);
        if outcome != Outcome::Rejected(Rejection::AuthorizationChanged) {
            break;
        }
    }
    let id = match outcome {
        Outcome::BucketCreated(id) => id,
        Outcome::Rejected(Rejection::AuthorizationChanged) => return Err(ObjectError::Busy.into()),
        Outcome::Rejected(Rejection::BucketExists { owner: existing_owner }) => {
            let is_owner = existing_owner == owner;
            // In us-east-1, AWS lets an owner create an existing bucket again without changing it. This makes a retry
            // after a lost response succeed.
            return match (is_owner, plain && in_default_region) {
                (true, true) => Ok(output),
                (true, false) => Err(s3_error!(BucketAlreadyOwnedByYou).into()),
                (false, _) => Err(s3_error!(BucketAlreadyExists).into()),
            };
        }
        Outcome::Rejected(rejection) => return Err(rejection.into()),
        other => return Err(unexpected("CreateBucket", &other)),
    };
    let tags = (!tags.is_empty()).then_some(BucketConfig::Tags(tags));
    for config in ownership.map(BucketConfig::Ownership).into_iter().chain(tags) {
        match last_or_first_rejection(context.client.propose(vec![Operation::PutBucketConfig { id, config }]).await?) {
            Outcome::Done => {}
            Outcome::Rejected(rejection) => return Err(rejection.into()),
            other => return Err(unexpected("the configuration of a new bucket", &other)),
        }
    }
    Ok(output)
}

fn arn(name: &BucketName) -> String {
    format!("arn:aws:s3:::{name}")
}

impl Context {
    /// Any location constraint is accepted unless a region is configured.
    fn check_location(&self, requested: &str) -> Result<(), GatewayError> {
        match &self.region {
            Some(region) if !requested.is_empty() && requested != region => {
                Err(s3_error!(IllegalLocationConstraintException, "This endpoint is in {region}, not in {requested}.")
                    .into())
            }
            _ => Ok(()),
        }
    }

    fn region_name(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }
}

pub fn head(context: &Context, decision: &Decision) -> HeadBucketOutput {
    HeadBucketOutput {
        access_point_alias: Some(false),
        bucket_arn: Some(arn(&decision.target().row.name)),
        bucket_region: Some(context.region_name().to_owned()),
        ..HeadBucketOutput::default()
    }
}

pub fn location(context: &Context) -> GetBucketLocationOutput {
    let region = context.region_name();
    let named = (region != DEFAULT_REGION).then(|| BucketLocationConstraint::from(region.to_owned()));
    GetBucketLocationOutput { location_constraint: named }
}

type NamedBucket = (BucketName, BucketId, BucketRow);

/// Finds the buckets with a name prefix, in order. Reads page by page to bound memory.
fn named(
    view: &View,
    prefix: &str,
    mut after: Option<BucketName>,
    limit: usize,
    is_visible: impl Fn(&BucketRow) -> bool,
) -> Result<Vec<NamedBucket>, RowError> {
    let mut found = Vec::new();
    loop {
        let page = query::buckets(view, after.as_ref(), BUCKETS_PAGE)?;
        let last = page.len() < BUCKETS_PAGE;
        after = page.last().map(|(name, ..)| name.clone());
        for row in page {
            let name = row.0.as_str();
            if name.starts_with(prefix) {
                if is_visible(&row.2) {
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

/// Lists the buckets of the caller's account by name. Root sees all buckets.
pub async fn list(
    context: &Context,
    input: ListBucketsInput,
    mut access: AccountAccess,
) -> Result<ListBucketsOutput, GatewayError> {
    let view = context.client.read().await?;
    let all = access.authorize_list(&view)?;
    let max = match input.max_buckets {
        None => BUCKETS_MAX,
        Some(max) => usize::try_from(max)
            .ok()
            .filter(|max| (1..=BUCKETS_MAX).contains(max))
            .ok_or_else(|| s3_error!(InvalidArgument, "max-buckets must be between 1 and {BUCKETS_MAX}."))?,
    };
    let token = listing::non_empty_parameter(input.continuation_token.as_deref());
    let after = token.map(continuation_token::decode_bucket).transpose()?;
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let is_visible = |row: &BucketRow| access.is_visible(row, all);
    // All buckets are in the gateway's region.
    let is_other_region = input.bucket_region.as_ref().is_some_and(|region| region != context.region_name());
    let mut rows = if is_other_region { Vec::new() } else { named(&view, prefix, after, max + 1, is_visible)? };
    let more = rows.len() > max;
    rows.truncate(max);
    let continuation_token = rows.last().filter(|_| more).map(|(name, ..)| continuation_token::encode_bucket(name));
    let buckets = rows.into_iter().map(|(name, _, row)| Bucket {
        bucket_arn: Some(arn(&name)),
        bucket_region: Some(context.region_name().to_owned()),
        creation_date: Some(names::whole_seconds(row.created)),
        name: Some(name.as_str().to_owned()),
    });
    Ok(ListBucketsOutput {
        buckets: Some(buckets.collect()),
        continuation_token,
        owner: access.principal.owner_id().map(grants::owner_to_s3),
        prefix: input.prefix.map(names::xml_text),
    })
}
