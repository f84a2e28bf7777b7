//! The authorization decision, and the only way from a name in a request to a bucket or an object.
//!
//! A [`Decision`] holds the view in which the request was authorized and the ids that its names resolved to. Reads use that same
//! view. Writes carry its [`Guard`], so the state machine refuses them if an input of the decision has changed.

use std::sync::Arc;

use cairn_core::{BucketId, BucketName, ObjectKey};
use cairn_iam::{Principal, history};
use cairn_metadata::query::Moment;
use cairn_metadata::{View, query};
use cairn_objects::remote::RemoteObject;
use cairn_objects::{ObjectError, ObjectVersion, lookup};
use cairn_state_machine::operation::{Guard, ObjectGuard, VersionChoice};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::encryption::DefaultEncryption;
use cairn_state_machine::rows::history::DeletedBucketRow;
use cairn_state_machine::rows::lifecycle::CATALOG_PREFIX;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use cairn_state_machine::rows::migration::{self, MigrationRow};
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::replication::{SOURCE_ENTRY, SOURCE_HEADER};
use cairn_state_machine::{Rejection, Row};
use s3s::dto::CopySource;
use s3s::s3_error;

use crate::authz::bucket_access::{AccessConfigCache, BucketAccess, ObjectRef};
use crate::authz::implied;
use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::http::query_string;
use crate::http::request_notes::{self, LoggedBucket};
use crate::operations;
use crate::operations::requirements::{self, RequiredGrant, Requirement};
use crate::protocol::alias::{self, Alias, AliasBucket};
use crate::protocol::error::{GatewayError, signature_required};
use crate::protocol::names;

/// A bucket that a request names, with the object, version and upload that it names in that bucket.
#[derive(Debug, Clone)]
pub struct Target {
    pub bucket: BucketId,
    /// Boxed, because a decision is moved about twenty times and is part of several futures.
    pub row: Box<BucketRow>,
    key: Option<String>,
    version: Option<String>,
    upload: Option<String>,
    /// `Some` if the request names the bucket by an alias.
    past: Option<Box<Past>>,
    /// On a standby, while a round is updating the bucket: the rows from before that round, which clients see until it ends.
    shown: Option<Box<View>>,
}

#[derive(Debug, Clone)]
struct Past {
    moment: Moment,
    is_deleted: bool,
    /// The rows at `moment`. `None` until `Target::open` has run.
    view: Option<View>,
}

impl Target {
    pub(super) fn resolve(view: &View, bucket: &str) -> Result<Self, GatewayError> {
        let (named, moment) = match Alias::from_name(bucket)? {
            Some(Alias { bucket, moment }) => (bucket, Some(moment)),
            None => (AliasBucket::Name(names::bucket(bucket).map_err(|_| ObjectError::NoSuchBucket)?), None),
        };
        let (found, is_deleted) = match named {
            AliasBucket::Name(name) => (query::bucket_by_name(view, &name)?, false),
            AliasBucket::Id(id) => match BucketRow::get(view, &id)? {
                Some(row) => (Some((id, row)), false),
                None => (DeletedBucketRow::get(view, &id)?.map(|deleted| (id, deleted.row)), true),
            },
        };
        let (bucket, row) = found.ok_or(ObjectError::NoSuchBucket)?;
        let past = moment.map(|moment| Box::new(Past { moment, is_deleted, view: None }));
        let shown = row.round.map(|index| Box::new(view.at(bucket, index, true)));
        Ok(Self { bucket, row: Box::new(row), key: None, version: None, upload: None, past, shown })
    }

    /// What the path and the query of a request name.
    pub(super) fn of_request(
        view: &View,
        (bucket, key): (&str, Option<&str>),
        request_context: &RequestContext<'_>,
    ) -> Result<Self, GatewayError> {
        let pairs = query_string::pairs(request_context.uri.query().unwrap_or_default())?;
        let parameter = |name| pairs.iter().find(|pair| pair.name == name).map(|pair| pair.value.to_string());
        let (version, upload) = (parameter("versionId"), parameter("uploadId"));
        Ok(Self { key: key.map(str::to_owned), version, upload, ..Self::resolve(view, bucket)? })
    }

    /// What `x-amz-copy-source` names, if the request is a copy.
    pub(super) fn of_copy_source(
        view: &View,
        request_context: &RequestContext<'_>,
    ) -> Result<Option<Self>, GatewayError> {
        if !matches!(request_context.operation, "CopyObject" | "UploadPartCopy") {
            return Ok(None);
        }
        let sent = text(request_context.headers, "x-amz-copy-source").unwrap_or_default();
        let (long_alias, shortened) = alias::split_long_copy_source(sent).unzip();
        match CopySource::parse(shortened.as_deref().unwrap_or(sent)) {
            Ok(CopySource::Bucket { bucket, key, version_id }) => {
                let (key, version) = (Some(key.into()), version_id.map(String::from));
                Ok(Some(Self { key, version, ..Self::resolve(view, long_alias.unwrap_or(&bucket))? }))
            }
            Ok(_) => Err(s3_error!(NotImplemented, "Access points are not implemented.").into()),
            Err(_) => Err(s3_error!(InvalidArgument, "Copy Source must mention the source bucket and key.").into()),
        }
    }

    /// Another key of the same bucket.
    pub(super) fn with_key(&self, key: &str, version: Option<&str>) -> Self {
        Self { key: Some(key.to_owned()), version: version.map(str::to_owned), upload: None, ..self.clone() }
    }

    /// The migration whose source serves the keys that are not copied yet. `None` for an alias, which shows only local data.
    pub fn migration(&self, view: &View) -> Result<Option<MigrationRow>, GatewayError> {
        Ok(migration::read_through(view, (self.bucket, &self.row))?.filter(|_| self.past.is_none()))
    }

    /// Checks that the bucket can be used, and resolves the moment of an alias. The error reveals the bucket's state, so it must
    /// be reported only after the request has been authorized.
    fn open(&mut self, view: &View, request_context: &RequestContext<'_>) -> Result<(), GatewayError> {
        if self.row.filling.is_some() {
            return Err(Rejection::BucketFilling.into());
        }
        let Some(past) = &self.past else {
            return if self.row.is_incomplete(self.bucket) { Err(Rejection::BucketInRound.into()) } else { Ok(()) };
        };
        let administrator = request_context.principal.is_history_administrator(request_context);
        let at = |index| view.at(self.bucket, index, administrator);
        let opened = match query::resolve_moment((view, view.index()), self.bucket, &past.moment, request_context.now) {
            // A moment during a migration is normally refused, because the bucket was incomplete. Allow it if the requested
            // version existed then, because history may have the only copy of a client's write.
            Err(query::MomentError::Migrating { index, .. }) if self.exists_in(&at(index))? => at(index),
            resolved => at(resolved?),
        };
        if let Some(past) = &mut self.past {
            past.view = Some(opened);
        }
        Ok(())
    }

    fn exists_in(&self, view: &View) -> Result<bool, GatewayError> {
        Ok(self.key.is_some() && query::version(view, self.bucket, &self.key()?, self.version(view)?)?.is_some())
    }

    /// The rate limits that apply: those of the principal, of this bucket, and of the source bucket of a copy.
    pub(super) fn rate_limits(&self, source: Option<&Self>, principal: &Principal) -> Vec<(LimitScope, RateLimit)> {
        let targets = source.filter(|source| source.bucket != self.bucket).into_iter().chain([self]);
        let of_buckets = targets.filter_map(|it| Some((LimitScope::Bucket(it.bucket), it.row.rate_limit?)));
        principal.rate_limits().iter().copied().chain(of_buckets).collect()
    }

    /// The values of `s3:x-amz-copy-source`: with the requested version id, without a version id, and with the resolved version
    /// id. An alias is replaced by the name of its bucket.
    fn names_as_copy_source(&self, bucket_access: &BucketAccess) -> Result<Vec<String>, GatewayError> {
        let Some(object_ref) = self.object_ref() else { return Ok(Vec::new()) };
        let path = format!("{}/{}", self.row.name, object_ref.key);
        let with_version = |version: &str| format!("{path}?versionId={version}");
        let reached = bucket_access.unnamed_version(object_ref)?;
        let names = [object_ref.version.map(with_version), Some(path.clone()), reached.as_deref().map(with_version)];
        Ok(names.into_iter().flatten().collect())
    }

    fn past_view(&self) -> Option<&View> {
        self.past.as_ref()?.view.as_ref()
    }

    /// The view in which the target's objects are looked up.
    fn view<'a>(&'a self, present: &'a View) -> &'a View {
        self.past_view().or(self.shown.as_deref()).unwrap_or(present)
    }

    fn is_deleted(&self) -> bool {
        self.past.as_ref().is_some_and(|past| past.is_deleted)
    }

    fn logged(&self, configs: &AccessConfigCache, view: &View) -> Option<Arc<LoggedBucket>> {
        if self.is_deleted() { None } else { configs.logged(view, self.bucket, &self.row) }
    }

    /// Checks the permissions that an alias requires in addition to the ordinary S3 permission.
    fn authorize_alias(&self, request_context: &RequestContext<'_>) -> Result<(), GatewayError> {
        if self.past.is_some() {
            request_context.principal.authorize_bucket(history::READ_HISTORY, &self.row, request_context)?;
        }
        // A deleted bucket has lost its policy. Require `UNDELETE_BUCKET`, or deleting a bucket would let callers read what it
        // denied them.
        if self.is_deleted() {
            request_context.principal.authorize_bucket(history::UNDELETE_BUCKET, &self.row, request_context)?;
        }
        Ok(())
    }

    pub(super) fn object_ref(&self) -> Option<ObjectRef<'_>> {
        let (version, upload) = (self.version.as_deref(), self.upload.as_deref());
        self.key.as_deref().map(|key| ObjectRef { key, version, upload })
    }

    pub fn key(&self) -> Result<ObjectKey, GatewayError> {
        Ok(names::key(self.key.clone().unwrap_or_default())?)
    }

    pub fn version_id(&self) -> Option<&str> {
        self.version.as_deref()
    }

    pub(super) fn version(&self, view: &View) -> Result<VersionChoice, GatewayError> {
        let Some(id) = self.version_id() else { return Ok(VersionChoice::Newest) };
        let version = query::resolve_version(view, (self.bucket, self.row.id_prefix), &self.key()?, Some(id))?;
        Ok(version.ok_or_else(names::invalid_version_id)?)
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
    /// The object that a GET or HEAD was authorized for, if it is still at the source of a migration.
    pub remote: Option<Box<RemoteObject>>,
    /// The headers that the response to a GET or HEAD must omit.
    pub withheld_headers: Vec<&'static str>,
}

/// Which attributes of the target object a decision depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectInputs {
    None,
    Acl,
    AclAndTags,
}

/// Whether a bucket name is in use. This needs no authorization, because every client may learn it.
pub fn bucket_exists(view: &View, name: &str) -> Result<bool, GatewayError> {
    Ok(query::bucket_by_name(view, &names::bucket(name)?)?.is_some())
}

/// The name of the bucket that a name or an alias stands for. This grants no access to it.
pub fn bucket_of(view: &View, name: &str) -> Result<BucketName, GatewayError> {
    Ok(Target::resolve(view, name)?.row.name)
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
        let mut target = Target::of_request(&view, (bucket, key), &request_context)?;
        request_notes::bucket(target.bucket);
        request_notes::target(target.row.name.as_str(), key, target.logged(configs, &view));
        target.authorize_alias(&request_context)?;
        let opened = target.open(&view, &request_context);
        let mut decision = Self {
            configs: Arc::clone(configs),
            principal: principal.clone(),
            view,
            target,
            source: None,
            inputs: ObjectInputs::None,
            remote: None,
            withheld_headers: Vec::new(),
        };
        decision.check_owner(&decision.target, text(request_context.headers, "x-amz-expected-bucket-owner"))?;
        let spec = operations::find(request_context.operation).map_err(|_| denied())?;
        if spec.needs_signature && principal.account().is_none() {
            return Err(signature_required().into());
        }
        // Keep an error of the source until the destination is authorized, so that an unauthorized client always gets 403.
        let source = decision.authorize_source(&mut request_context);
        decision.inputs = decision.authorize_target(&spec.requirement, &request_context)?;
        // Only the owning account may access the bucket policy. Otherwise allowing `s3:*` to everyone would let anyone replace
        // the policy.
        let is_foreign = !principal.is_root() && principal.owner_id() != Some(&decision.target.row.owner);
        if is_foreign && requirements::is_policy_action(spec.requirement.action) {
            return Err(
                s3_error!(MethodNotAllowed, "Only the account that owns a bucket has access to its policy.").into()
            );
        }
        if spec.requirement.action == requirements::PUT.action {
            decision.authorize_new_object(&request_context)?;
        }
        if request_context.operation == "DeleteObject"
            && let Some(object_ref) = decision.target.object_ref()
        {
            decision.authorize_delete_marker(object_ref, &request_context)?;
        }
        refuse_outdated_replication(&request_context)?;
        decision.refuse_two_way_replication(&request_context)?;
        opened?;
        decision.source = source?;
        if let Some(as_of) = decision.view().as_of() {
            request_notes::set_alias_index(as_of.index);
        }
        Ok(decision)
    }

    fn check_owner(&self, target: &Target, expected: Option<&str>) -> Result<(), GatewayError> {
        if expected.is_none_or(|expected| expected == target.row.owner) {
            return Ok(());
        }
        let BucketRow { name, owner, .. } = &*target.row;
        request_notes::denial(&format_args!("bucket {name} belongs to account {owner}, not to the expected owner"));
        Err(denied())
    }

    fn authorize_target(
        &mut self,
        requirement: &Requirement,
        request_context: &RequestContext<'_>,
    ) -> Result<ObjectInputs, GatewayError> {
        if self.principal.is_root() {
            // Root needs no check, but its write must still be guarded by the object's ACL, because PutObjectAcl copies the owner
            // from it.
            return Ok(if matches!(requirement.grant, RequiredGrant::Object(_)) {
                ObjectInputs::Acl
            } else {
                ObjectInputs::None
            });
        }
        if request_context.operation == "GetChanges" {
            self.principal.authorize_bucket(history::READ_CHANGES, &self.target.row, request_context)?;
        }
        if requirement.action == history::COMMIT {
            // Authorize only the atomic commit itself here. Its handler authorizes each change in it.
            self.principal.authorize_bucket(history::COMMIT, &self.target.row, request_context)?;
            return Ok(ObjectInputs::None);
        }
        let bucket_access = self.bucket_access()?;
        if matches!(request_context.operation, "DeleteObjects" | "RenameObject") {
            // The handler authorizes the keys one by one. The request is admitted only if some key could be deleted.
            if !bucket_access.may_allow_delete(&self.principal) {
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
        // The change feed and listings of the past show noncurrent versions, so a `Deny` of listing versions applies.
        if request_context.operation == "GetChanges"
            || (self.target.past.is_some() && matches!(request_context.operation, "ListObjects" | "ListObjectsV2"))
        {
            bucket_access.require_no_deny(&requirements::LIST_VERSIONS, request_context)?;
        }
        let mut inputs = ObjectInputs::None;
        for requirement in [*requirement].iter().chain(&implied::requirements(requirement, request_context)) {
            let object = bucket_access.require(requirement, self.target.object_ref(), request_context)?;
            inputs = inputs.max(bucket_access.object_inputs(requirement, &self.principal));
            if let ("GetObject" | "HeadObject", Some(object)) = (request_context.operation, object) {
                self.withhold_headers(&bucket_access, &object, request_context)?;
            }
        }
        Ok(inputs)
    }

    /// Checks the rules for a new object that do not come from policies. These rules apply to root too.
    fn authorize_new_object(&self, request_context: &RequestContext<'_>) -> Result<(), GatewayError> {
        let headers = request_context.headers;
        if headers.contains_key("x-amz-server-side-encryption-customer-algorithm")
            && DefaultEncryption::read(&self.view, self.bucket())?.blocks_customer_keys == Some(true)
        {
            let reason =
                "This bucket blocks uploads with SSE-C; see BlockedEncryptionTypes in its encryption settings.";
            request_notes::denial(&reason);
            return Err(s3_error!(AccessDenied, "{reason}").into());
        }
        // The first Iceberg catalog record in a bucket exempts the catalog's files from lifecycle rules, so writing it requires
        // `cairn:Commit`. If the record arrives by replication, the replication permission is enough.
        if self.target.key.as_deref().is_some_and(|key| key.starts_with(CATALOG_PREFIX))
            && !query::has_catalog(&self.view, self.bucket())?
            && !self.is_permitted_replica(request_context)?
        {
            self.principal.authorize_bucket(history::COMMIT, &self.target.row, request_context)?;
        }
        Ok(())
    }

    /// Many delete markers among the records of the catalog count as a catalog too, because the search for a record is bounded.
    /// In a bucket without a catalog, creating one therefore requires `cairn:Commit`.
    fn authorize_delete_marker(
        &self,
        object: ObjectRef<'_>,
        request_context: &RequestContext<'_>,
    ) -> Result<(), GatewayError> {
        let creates_marker = object.version.is_none() && self.target.row.versioning != Versioning::Off;
        if creates_marker && object.key.starts_with(CATALOG_PREFIX) && !query::has_catalog(&self.view, self.bucket())? {
            self.principal.authorize_bucket(history::COMMIT, &self.target.row, request_context)?;
        }
        Ok(())
    }

    fn is_permitted_replica(&self, request_context: &RequestContext<'_>) -> Result<bool, GatewayError> {
        if !request_context.headers.contains_key(format!("x-amz-meta-{SOURCE_ENTRY}")) {
            return Ok(false);
        }
        let object = self.target.object_ref();
        Ok(self.bucket_access()?.evaluate(&requirements::REPLICATE_OBJECT, object, None, request_context)?.allowed)
    }

    /// Refuses a replicated change to a key that this bucket replicates itself. Two buckets could otherwise send changes back to
    /// each other, and undo later writes and deletes. The error is `OperationAborted`, on which the sender keeps its changes and
    /// shows the message in its status.
    fn refuse_two_way_replication(&self, request_context: &RequestContext<'_>) -> Result<(), GatewayError> {
        if request_context.headers.contains_key(SOURCE_HEADER)
            && let Some(key) = self.target.key.as_deref()
            && let Some(BucketConfig::Replication(replication)) = self.config(ConfigKind::Replication)?
            && replication.rules.iter().any(|rule| rule.enabled && key.starts_with(rule.filter.prefix()))
        {
            let reason = "This bucket has a replication rule of its own. Replication is one-way, and a replica cannot be a \
                          source: remove one of the two rules; see `cairn replication rm`.";
            request_notes::denial(&reason);
            return Err(s3_error!(OperationAborted, "{reason}").into());
        }
        Ok(())
    }

    /// Notes the response headers that describe tags or a lock which the caller may not read.
    fn withhold_headers(
        &mut self,
        bucket_access: &BucketAccess,
        object: &Attributes,
        request_context: &RequestContext<'_>,
    ) -> Result<(), GatewayError> {
        let retention = ["x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"];
        let restricted: [(bool, _, &[&str]); 3] = [
            (object.tags.is_some(), requirements::GET_OBJECT_TAGS, &["x-amz-tagging-count"]),
            (object.lock.is_some(), requirements::GET_RETENTION, &retention),
            (object.lock.is_some(), requirements::GET_LEGAL_HOLD, &["x-amz-object-lock-legal-hold"]),
        ];
        for (_, requirement, headers) in restricted.into_iter().filter(|(applies, ..)| *applies) {
            match bucket_access.require(&requirement, self.target.object_ref(), request_context) {
                Err(GatewayError::Denied(_)) => self.withheld_headers.extend(headers),
                other => drop(other?),
            }
        }
        Ok(())
    }

    /// Authorizes reading the source of a copy. If the copy takes over the source's tags, they become the request's tags.
    fn authorize_source(&self, request_context: &mut RequestContext<'_>) -> Result<Option<Target>, GatewayError> {
        let Some(source) = Target::of_copy_source(&self.view, request_context)? else { return Ok(None) };
        let source = self.open_source(source, request_context)?;
        if self.principal.is_root() {
            return Ok(Some(source));
        }
        let bucket_access = self.bucket_access_of(&source)?;
        if request_context.operation == "CopyObject"
            && text(request_context.headers, "x-amz-tagging-directive") != Some("REPLACE")
        {
            let object = source.object_ref().map(|object_ref| bucket_access.object(object_ref)).transpose()?.flatten();
            let tags = object.and_then(|attributes| attributes.tags).unwrap_or_default();
            if !tags.is_empty() {
                bucket_access.require(&requirements::GET_OBJECT_TAGS, source.object_ref(), request_context)?;
            }
            request_context.new_tags = Some(tags);
        }
        Ok(Some(source))
    }

    /// Authorizes reading `source` as the source of a copy. It may be in any bucket or alias.
    fn open_source(
        &self,
        mut source: Target,
        request_context: &mut RequestContext<'_>,
    ) -> Result<Target, GatewayError> {
        if let Some(logged) = source.logged(&self.configs, &self.view) {
            request_notes::logged_source(logged, source.key.as_deref().unwrap_or_default());
        }
        self.check_owner(&source, text(request_context.headers, "x-amz-source-expected-bucket-owner"))?;
        source.authorize_alias(request_context)?;
        let opened = source.open(&self.view, request_context);
        if !self.principal.is_root() {
            let bucket_access = self.bucket_access_of(&source)?;
            request_context.copy_sources = source.names_as_copy_source(&bucket_access)?;
            bucket_access.require(&requirements::GET, source.object_ref(), request_context)?;
        }
        opened.map(|()| source)
    }

    /// Authorizes one of the operations that this request contains, on `key` of the same bucket and in the same view.
    pub fn for_member(&self, key: &str, request_context: RequestContext<'_>) -> Result<Self, GatewayError> {
        let request_context = RequestContext { principal: &self.principal, ..request_context };
        Self::make(&self.configs, self.view.clone(), (self.target.row.name.as_str(), Some(key)), &request_context)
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
        self.authorize_delete_marker(object_ref, request_context)?;
        self.guard_of(Some(object_ref), inputs)
    }

    /// The precondition for the writes that this decision allows.
    pub fn guard(&self) -> Result<Guard, GatewayError> {
        self.guard_of(self.target.object_ref(), self.inputs)
    }

    fn guard_of(&self, object_ref: Option<ObjectRef<'_>>, inputs: ObjectInputs) -> Result<Guard, GatewayError> {
        let object = match object_ref.filter(|_| inputs != ObjectInputs::None) {
            Some(object_ref) => {
                let key = names::key(object_ref.key.to_owned())?;
                let version = self.resolve_version(&key, object_ref.version)?.ok_or_else(names::invalid_version_id)?;
                let row = query::version(&self.view, self.bucket(), &key, version)?;
                Some(Box::new(ObjectGuard::new(key, version, inputs == ObjectInputs::AclAndTags, row.as_ref())))
            }
            None => None,
        };
        Ok(Guard { bucket: Some(self.bucket()), object, ..self.principal.guard(self.view.index()) })
    }

    pub fn involves_migration(&self) -> bool {
        self.source.iter().chain([&self.target]).any(|target| target.row.migration.is_some())
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn rate_limits(&self) -> Vec<(LimitScope, RateLimit)> {
        self.target.rate_limits(self.source.as_ref(), &self.principal)
    }

    pub fn configs(&self) -> &AccessConfigCache {
        &self.configs
    }

    /// The view to read from. For an alias, it shows the bucket's objects as they were at the alias's moment.
    pub fn view(&self) -> &View {
        self.target.view(&self.view)
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn bucket(&self) -> BucketId {
        self.target.bucket
    }

    /// The version that the request names.
    pub fn version(&self) -> Result<VersionChoice, GatewayError> {
        self.target.version(self.view())
    }

    /// Resolves a version id for `key`, which may be any key in the bucket. `None` if the id is malformed.
    pub fn resolve_version(&self, key: &ObjectKey, id: Option<&str>) -> Result<Option<VersionChoice>, GatewayError> {
        Ok(query::resolve_version(self.view(), (self.bucket(), self.target.row.id_prefix), key, id)?)
    }

    pub fn config(&self, kind: ConfigKind) -> Result<Option<BucketConfig>, GatewayError> {
        Ok(BucketConfigRow::get(&self.view, &(self.bucket(), kind))?.map(|row| row.config))
    }

    pub fn machine_version(&self) -> Result<u8, GatewayError> {
        Ok(ClusterRow::version(&self.view)?)
    }

    pub fn bucket_access(&self) -> Result<BucketAccess, GatewayError> {
        self.bucket_access_of(&self.target)
    }

    fn bucket_access_of(&self, target: &Target) -> Result<BucketAccess, GatewayError> {
        let access = match target.is_deleted() {
            true => BucketAccess::of_deleted(&self.view, target.bucket, &target.row)?,
            false => self.configs.get(target.shown.as_deref().unwrap_or(&self.view), target.bucket, &target.row)?,
        };
        Ok(match target.past_view() {
            Some(past) => access.in_past(past.clone()),
            None => access,
        })
    }

    /// Looks up the object of a target that this decision has authorized.
    pub fn find(&self, target: &Target) -> Result<ObjectVersion, GatewayError> {
        let view = target.view(&self.view);
        Ok(lookup::find(view, (target.bucket, &target.row), target.key()?, target.version(view)?)?)
    }

    pub fn object(&self) -> Result<ObjectVersion, GatewayError> {
        self.find(&self.target)
    }

    pub fn source(&self) -> Result<ObjectVersion, GatewayError> {
        self.find(self.source.as_ref().ok_or_else(denied)?)
    }
}

/// Refuses a write or delete from a replication source of release 0.2.0. Such a source relies on the target to compare the stamp in
/// this header, and could otherwise undo a client's later write. On `OperationAborted` it keeps its changes, and shows the message.
fn refuse_outdated_replication(request_context: &RequestContext<'_>) -> Result<(), GatewayError> {
    if request_context.headers.contains_key("x-cairn-replica") {
        let reason = "This server no longer accepts replication from Cairn 0.2.0. Upgrade the source to 0.3.0.";
        request_notes::denial(&reason);
        return Err(s3_error!(OperationAborted, "{reason}").into());
    }
    Ok(())
}
