//! The authorization decision, and the only way from a name in a request to a bucket or an object.
//!
//! A [`Decision`] holds the view in which the request was authorized and the ids that its names resolved to. Reads use that same
//! view. Writes carry its [`Guard`], so the state machine refuses them if an input of the decision has changed.

use std::sync::Arc;

use cairn_core::{BucketId, ObjectKey};
use cairn_iam::Principal;
use cairn_metadata::{View, query};
use cairn_objects::{ObjectError, ObjectVersion, lookup};
use cairn_state_machine::Row;
use cairn_state_machine::operation::{Guard, ObjectGuard, VersionChoice};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use s3s::dto::CopySource;
use s3s::s3_error;

use crate::authz::bucket_access::{AccessConfigCache, BucketAccess, ObjectRef};
use crate::authz::request_context::RequestContext;
use crate::authz::requirements::{self, RequiredGrant, Requirement};
use crate::http::headers::text;
use crate::http::query_string;
use crate::http::request_notes;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// A bucket that a request names, with the object, version and upload that it names in that bucket.
#[derive(Debug, Clone)]
pub struct Target {
    pub bucket: BucketId,
    pub row: BucketRow,
    key: Option<String>,
    version: Option<String>,
    upload: Option<String>,
}

impl Target {
    fn resolve(view: &View, bucket: &str) -> Result<Self, GatewayError> {
        let name = names::bucket(bucket).map_err(|_| ObjectError::NoSuchBucket)?;
        let (bucket, row) = query::bucket_by_name(view, &name)?.ok_or(ObjectError::NoSuchBucket)?;
        Ok(Self { bucket, row, key: None, version: None, upload: None })
    }

    fn find(&self, view: &View) -> Result<ObjectVersion, GatewayError> {
        Ok(lookup::find(view, (self.bucket, &self.row), self.key()?, self.version()?)?)
    }

    fn object_ref(&self) -> Option<ObjectRef<'_>> {
        let (version, upload) = (self.version.as_deref(), self.upload.as_deref());
        self.key.as_deref().map(|key| ObjectRef { key, version, upload })
    }

    pub fn key(&self) -> Result<ObjectKey, GatewayError> {
        Ok(names::key(self.key.clone().unwrap_or_default())?)
    }

    pub fn version_id(&self) -> Option<&str> {
        self.version.as_deref()
    }

    pub fn version(&self) -> Result<VersionChoice, GatewayError> {
        Ok(names::version(self.version_id())?)
    }

    pub fn upload_id(&self) -> &str {
        self.upload.as_deref().unwrap_or_default()
    }
}

/// Proof that a request is allowed in one view of the metadata. It must not be held while waiting for a client, because an open
/// view delays garbage collection.
#[derive(Debug, Clone)]
pub struct Decision {
    pub(super) configs: Arc<AccessConfigCache>,
    /// The caller according to `view`.
    principal: Principal,
    view: View,
    target: Target,
    source: Option<Target>,
    inputs: ObjectInputs,
}

/// Which attributes of the target object a decision depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectInputs {
    None,
    Acl,
    AclAndTags,
}

fn denied() -> GatewayError {
    s3_error!(AccessDenied).into()
}

impl Decision {
    /// Authorizes a request for a bucket or an object.
    pub(crate) fn make(
        configs: &Arc<AccessConfigCache>,
        view: View,
        (bucket, key): (&str, Option<&str>),
        request_context: &RequestContext<'_>,
    ) -> Result<Self, GatewayError> {
        let principal = request_context.principal.refresh((&view, view.index()))?;
        let mut request_context = RequestContext { principal: &principal, ..request_context.clone() };
        let pairs = query_string::pairs(request_context.uri.query().unwrap_or_default())?;
        let parameter = |name| pairs.iter().find(|pair| pair.name == name).map(|pair| pair.value.to_string());
        let (version, upload) = (parameter("versionId"), parameter("uploadId"));
        let target = Target { key: key.map(str::to_owned), version, upload, ..Target::resolve(&view, bucket)? };
        request_notes::target(bucket, key, configs.logged(&view, target.bucket, &target.row));
        let mut decision = Self {
            configs: Arc::clone(configs),
            principal: principal.clone(),
            view,
            target,
            source: None,
            inputs: ObjectInputs::None,
        };
        decision.check_owner(&decision.target, text(request_context.headers, "x-amz-expected-bucket-owner"))?;
        let requirement = requirements::for_operation(request_context.operation).ok_or_else(denied)?;
        // The destination is checked even if the source is missing, so that an unauthorized client always gets 403.
        let source = decision.authorize_source(&mut request_context);
        decision.inputs = decision.authorize_target(&requirement, &request_context)?;
        decision.source = source?;
        Ok(decision)
    }

    fn check_owner(&self, target: &Target, expected: Option<&str>) -> Result<(), GatewayError> {
        if expected.is_none_or(|expected| expected == target.row.owner) {
            return Ok(());
        }
        let BucketRow { name, owner, .. } = &target.row;
        request_notes::denial(&format_args!("bucket {name} belongs to account {owner}, not to the expected owner"));
        Err(denied())
    }

    fn authorize_target(
        &self,
        requirement: &Requirement,
        request_context: &RequestContext<'_>,
    ) -> Result<ObjectInputs, GatewayError> {
        if self.principal.is_root() {
            // PutObjectAcl keeps the owner that it finds in the object's ACL.
            return Ok(if matches!(requirement.grant, RequiredGrant::Object(_)) {
                ObjectInputs::Acl
            } else {
                ObjectInputs::None
            });
        }
        let bucket_access = self.bucket_access()?;
        if request_context.operation == "DeleteObjects" {
            // The keys are in the body and are authorized one by one. The body is read only if some key could be deleted.
            let actions = [requirement.action, requirement.version_action];
            let possible = actions.iter().any(|action| bucket_access.may_allow(&self.principal, action));
            if !possible {
                bucket_access.require(requirement, None, request_context)?;
            }
            return Ok(ObjectInputs::None);
        }
        if request_context.operation == "HeadBucket"
            && !bucket_access.evaluate(requirement, None, None, request_context)?.is_explicit_deny()
            && bucket_access.evaluate(&requirements::HEAD_BUCKET, None, None, request_context)?.allowed
        {
            return Ok(ObjectInputs::None);
        }
        let mut inputs = ObjectInputs::None;
        for requirement in [*requirement].iter().chain(&requirements::implied(requirement, request_context)) {
            bucket_access.require(requirement, self.target.object_ref(), request_context)?;
            inputs = inputs.max(bucket_access.object_inputs(requirement, &self.principal));
        }
        Ok(inputs)
    }

    /// Authorizes reading the source of a copy. If the copy takes over the source's tags, they become the request's tags.
    fn authorize_source(&self, request_context: &mut RequestContext<'_>) -> Result<Option<Target>, GatewayError> {
        if !matches!(request_context.operation, "CopyObject" | "UploadPartCopy") {
            return Ok(None);
        }
        let source = match CopySource::parse(text(request_context.headers, "x-amz-copy-source").unwrap_or_default()) {
            Ok(CopySource::Bucket { bucket, key, version_id }) => Target {
                key: Some(key.into()),
                version: version_id.map(Into::into),
                ..Target::resolve(&self.view, &bucket)?
            },
            Ok(_) => return Err(s3_error!(NotImplemented, "Access points are not implemented.").into()),
            Err(_) => {
                return Err(s3_error!(InvalidArgument, "Copy Source must mention the source bucket and key.").into());
            }
        };
        if let Some(logged) = self.configs.logged(&self.view, source.bucket, &source.row) {
            request_notes::logged_source(logged, source.key.as_deref().unwrap_or_default());
        }
        self.check_owner(&source, text(request_context.headers, "x-amz-source-expected-bucket-owner"))?;
        if self.principal.is_root() {
            return Ok(Some(source));
        }
        let bucket_access = self.bucket_access_of(&source)?;
        bucket_access.require(&requirements::GET, source.object_ref(), request_context)?;
        if request_context.operation == "CopyObject"
            && text(request_context.headers, "x-amz-tagging-directive") != Some("REPLACE")
        {
            let object = source.object_ref().map(|object_ref| bucket_access.object(object_ref)).transpose()?.flatten();
            let tags = object.and_then(|attributes| attributes.tags).unwrap_or_default();
            if !tags.is_empty() {
                bucket_access.require(&requirements::GET_OBJECT_TAGS, source.object_ref(), request_context)?;
            }
            request_context.copied_tags = Some(tags);
        }
        Ok(Some(source))
    }

    /// Authorizes one key of a DeleteObjects request. Returns the guard for its deletion, or [`GatewayError::Denied`].
    pub fn authorize_key(
        &self,
        bucket_access: &BucketAccess,
        required: &[Requirement],
        object_ref: ObjectRef<'_>,
        request_context: &RequestContext<'_>,
    ) -> Result<Guard, GatewayError> {
        let request_context = &RequestContext { principal: &self.principal, ..request_context.clone() };
        let mut inputs = ObjectInputs::None;
        for requirement in required.iter().filter(|_| !self.principal.is_root()) {
            bucket_access.require(requirement, Some(object_ref), request_context)?;
            inputs = inputs.max(bucket_access.object_inputs(requirement, &self.principal));
        }
        self.guard_of(Some(object_ref), inputs)
    }

    /// The precondition for the writes that this decision allows.
    pub fn guard(&self) -> Result<Guard, GatewayError> {
        self.guard_of(self.target.object_ref(), self.inputs)
    }

    fn guard_of(&self, object_ref: Option<ObjectRef<'_>>, inputs: ObjectInputs) -> Result<Guard, GatewayError> {
        let object = match object_ref.filter(|_| inputs != ObjectInputs::None) {
            Some(object_ref) => {
                let (key, version) = (names::key(object_ref.key.to_owned())?, names::version(object_ref.version)?);
                let row = query::version(&self.view, self.bucket(), &key, version)?;
                Some(Box::new(ObjectGuard::new(key, version, inputs == ObjectInputs::AclAndTags, row.as_ref())))
            }
            None => None,
        };
        Ok(Guard { bucket: Some(self.bucket()), object, ..self.principal.guard(self.view.index()) })
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The rate limits of the caller and of the bucket.
    pub fn rate_limits(&self) -> Vec<(LimitScope, RateLimit)> {
        let source = self.source.iter().filter(|source| source.bucket != self.bucket());
        let of_buckets =
            source.chain([&self.target]).filter_map(|it| Some((LimitScope::Bucket(it.bucket), it.row.rate_limit?)));
        self.principal.rate_limits().iter().copied().chain(of_buckets).collect()
    }

    pub fn configs(&self) -> &AccessConfigCache {
        &self.configs
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// What the request's path and query name.
    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn bucket(&self) -> BucketId {
        self.target.bucket
    }

    pub fn config(&self, kind: ConfigKind) -> Result<Option<BucketConfig>, GatewayError> {
        Ok(BucketConfigRow::get(&self.view, &(self.bucket(), kind))?.map(|row| row.config))
    }

    pub fn bucket_access(&self) -> Result<BucketAccess, GatewayError> {
        self.bucket_access_of(&self.target)
    }

    fn bucket_access_of(&self, target: &Target) -> Result<BucketAccess, GatewayError> {
        self.configs.get(&self.view, target.bucket, &target.row)
    }

    pub fn object(&self) -> Result<ObjectVersion, GatewayError> {
        self.target.find(&self.view)
    }

    pub fn source(&self) -> Result<ObjectVersion, GatewayError> {
        self.source.as_ref().ok_or_else(denied)?.find(&self.view)
    }
}
