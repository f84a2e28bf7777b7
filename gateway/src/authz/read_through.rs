//! Authorizes requests for keys that a migration has not copied yet (`docs/design/events.md#migration`).
//!
//! ```text
//! GET and HEAD:                      look the key up at the source -> authorize with its attributes -> read from the source
//! other requests that need its row:  import it -> authorize and execute as usual
//! ```
//! The source is contacted only for a caller whom some answer of the source would admit, and only within the rate limits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::{View, query};
use cairn_objects::remote::{ImportScope, MigrationSource, RemoteError, RemoteRef};
use cairn_objects::{ObjectError, transfer};
use cairn_state_machine::Row as _;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use cairn_state_machine::rows::migration::{MigrationKeyRow, MigrationRow};
use cairn_state_machine::rows::object::{Attributes, Etag};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use s3s::s3_error;

use crate::authz::bucket_access::AccessConfigCache;
use crate::authz::decision::{Decision, ObjectInputs, Target};
use crate::authz::request_context::RequestContext;
use crate::operations::requirements::{self, Requirement};
use crate::operations::{self, ExistingObject};
use crate::protocol::error::GatewayError;

/// How long a request waits for the source. Clients commonly give up after 30 or 60 seconds.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);

/// How many keys one request imports at a time.
const PARALLEL_IMPORTS: usize = 8;

/// The sources of migrations. They are set after the gateway is built, because they write to its object store.
#[derive(Debug, Clone, Default)]
pub struct Sources(pub Arc<OnceLock<Arc<dyn MigrationSource>>>);

/// A key that must be copied from the source of a migration before a request can proceed.
#[derive(Debug)]
pub struct Import {
    bucket: BucketId,
    key: ObjectKey,
    scope: ImportScope,
    /// Whether the request's authorization depends on the tags of the object to import.
    reads_tags: bool,
}

/// One of several objects that a request uses.
#[derive(Debug, Clone, Copy)]
pub enum Dependency<'a> {
    /// A key in the request's bucket. `is_blind` means that the request has no condition on the object and does not read it.
    Key { key: &'a str, version: Option<&'a str>, required: &'a [Requirement], is_blind: bool },
    /// The source of a copy with these headers.
    CopySource(&'a http::HeaderMap),
}

impl From<RemoteError> for GatewayError {
    fn from(error: RemoteError) -> Self {
        tracing::warn!(%error, "cannot read from the source of a migration");
        s3_error!(ServiceUnavailable, "The bucket is being migrated, and its source cannot be read.").into()
    }
}

impl Sources {
    /// Runs `work` with a timeout.
    pub async fn with<'a, T, F: Future<Output = Result<T, GatewayError>>>(
        &'a self,
        work: impl FnOnce(&'a dyn MigrationSource) -> F,
    ) -> Result<T, GatewayError> {
        let source = self.0.get().ok_or_else(|| RemoteError("this gateway has no client for it".to_owned()))?;
        tokio::time::timeout(SOURCE_TIMEOUT, work(&**source)).await.map_err(|_| {
            s3_error!(ServiceUnavailable, "The bucket is being migrated, and this request still waits for its source.")
        })?
    }

    pub async fn import(&self, imports: Vec<Import>) -> Result<(), GatewayError> {
        self.with(|source| async move {
            let import = |Import { bucket, key, scope, .. }| source.import(bucket, key, scope);
            Ok(stream::iter(imports).map(import).buffer_unordered(PARALLEL_IMPORTS).try_collect().await?)
        })
        .await
    }

    /// Revises the `first` decision, made in `view`, if the request depends on a key that a migration has not copied yet.
    pub(super) async fn decide(
        &self,
        (client, configs): (&cairn_metadata::Client, &Arc<AccessConfigCache>),
        (first, view): (Result<Decision, GatewayError>, View),
        path: (&str, Option<&str>),
        request: &RequestContext<'_>,
        throttle: impl FnOnce(Vec<(LimitScope, RateLimit)>) -> Result<(), GatewayError>,
    ) -> Result<Decision, GatewayError> {
        let imports = match needed(configs, &view, path, request) {
            Ok(imports) if imports.is_empty() => return first,
            Ok(imports) => imports,
            Err(error) => return first.and(Err(error)),
        };
        let (target, source) = (Target::resolve(&view, path.0)?, Target::of_copy_source(&view, request).ok().flatten());
        throttle(target.rate_limits(source.as_ref(), &request.principal.refresh((&view, view.index()))?))?;
        let has_ids = |it: &MigrationRow| it.keeps_ids.or(it.settings.unversioned).is_some();
        let reads_versions = target.migration(&view)?.is_some_and(|it| it.settings.files.is_some() && has_ids(&it));
        let version = Target::of_request(&view, path, request)?.version_id().map(str::to_owned);
        drop((first, view));
        if let ("GetObject" | "HeadObject", [Import { bucket, key, reads_tags, .. }]) =
            (request.operation, &imports[..])
            && (version.is_none() || reads_versions)
        {
            let wanted = RemoteRef { key, version: version.as_deref() };
            let remote =
                self.with(|source| async move { Ok(source.head(*bucket, wanted, *reads_tags).await?) }).await?;
            let view = client.read().await?;
            // Check again: the migration job or a client may have written the key meanwhile, or a client may have removed the
            // version.
            let target = Target::of_request(&view, path, request)?;
            let is_pending = target.bucket == *bucket
                && missing(&view, &target, key, target.version(&view)?, false)?.is_some()
                && (version.is_none() || MigrationKeyRow::get(&view, &(*bucket, key.clone()))?.is_none());
            let remote = remote.filter(|_| is_pending);
            if version.is_none() || remote.is_some() {
                let request = RequestContext { remote: remote.as_ref().map(|it| &it.attributes), ..request.clone() };
                let mut decision = Decision::make(configs, view, path, &request)?;
                decision.remote = remote.map(Box::new);
                return Ok(decision);
            }
        }
        let imported = self.import(imports).await;
        let view = client.read().await?;
        // Ignore the error if nothing that the request needs is still missing. An import copies the newest version first, so it
        // may have failed only at an older one.
        if let Err(error) = imported
            && !needed(configs, &view, path, request)?.is_empty()
        {
            return Err(error);
        }
        Decision::make(configs, view, path, request)
    }
}

/// What must be imported before `version` of `key` can be looked up or, if `deletes` is set, deleted. `None` if nothing.
fn missing(
    view: &View,
    target: &Target,
    key: &ObjectKey,
    version: VersionChoice,
    deletes: bool,
) -> Result<Option<Import>, GatewayError> {
    let (Some(migration), bucket) = (target.migration(view)?, target.bucket) else { return Ok(None) };
    let scope = match version {
        VersionChoice::Newest => migration.is_pending(view, bucket, key)?.then_some(ImportScope::Newest),
        _ if migration.progress.settled.covers(key.as_str()) => None,
        // Import all versions, because deleting one may make an older one current.
        _ if deletes => Some(ImportScope::All),
        // This migration assigns new ids on import, so an id cannot name a version that is still at the source.
        VersionChoice::Exactly(_) if migration.keeps_ids.is_none() => None,
        _ => query::version(view, bucket, key, version)?.is_none().then_some(ImportScope::All),
    };
    Ok(scope.map(|scope| Import { bucket, key: key.clone(), scope, reads_tags: false }))
}

/// What must be imported from a migration's source for the request's target and, in a copy, for the copied object.
fn needed(
    configs: &AccessConfigCache,
    view: &View,
    (bucket, key): (&str, Option<&str>),
    request: &RequestContext<'_>,
) -> Result<Vec<Import>, GatewayError> {
    // The handler of a rename imports both of its keys.
    if key.is_none() || request.operation == "RenameObject" {
        return Ok(Vec::new());
    }
    let spec = operations::find(request.operation)?;
    let principal = request.principal.refresh((view, view.index()))?;
    let request = &RequestContext { principal: &principal, ..request.clone() };
    let target = Target::of_request(view, (bucket, key), request)?;
    let is_condition = |name: &http::HeaderName| name.as_str().trim_start_matches("x-amz-").starts_with("if-");
    let is_blind = spec.existing_object == ExistingObject::Ignored && !request.headers.keys().any(is_condition);
    let mut imports =
        Vec::from_iter(import_if_admitted(configs, view, &target, &[spec.requirement], is_blind, request)?);
    imports.extend(copy_source(configs, view, request)?);
    Ok(imports)
}

fn copy_source(
    configs: &AccessConfigCache,
    view: &View,
    request: &RequestContext<'_>,
) -> Result<Option<Import>, GatewayError> {
    // Import nothing for a malformed or missing copy source. Authorization reports that error.
    let Ok(Some(source)) = Target::of_copy_source(view, request) else { return Ok(None) };
    import_if_admitted(configs, view, &source, &[requirements::GET], false, request)
}

/// Returns what must be imported for `target`; no other function gives a request an [`Import`]. If the caller would be denied no
/// matter which object the source has, this returns the denial instead of `None`, because a request that continued without its
/// import could overwrite that object.
///
/// `is_blind` means that the request's result does not depend on the current object, although its authorization still may.
fn import_if_admitted(
    configs: &AccessConfigCache,
    view: &View,
    target: &Target,
    required: &[Requirement],
    is_blind: bool,
    request: &RequestContext<'_>,
) -> Result<Option<Import>, GatewayError> {
    if target.migration(view)?.is_none() {
        return Ok(None);
    }
    let untagged = Attributes::new(0, Etag { md5: [0; 16], parts: None });
    let mut reads_tags = false;
    for requirement in required.iter().filter(|_| !request.principal.is_root()) {
        let access = configs.get(view, target.bucket, &target.row)?;
        let admit = |remote| {
            let request = RequestContext { remote, provisional: true, ..request.clone() };
            access.require(requirement, target.object_ref(), &request)
        };
        admit(Some(&untagged)).or_else(|_| admit(None))?;
        reads_tags |= access.object_inputs(requirement, request.principal) == ObjectInputs::AclAndTags;
    }
    if is_blind && !reads_tags && target.version_id().is_none() {
        return Ok(None);
    }
    let import =
        missing(view, target, &target.key()?, target.version(view)?, required.contains(&requirements::DELETE))?;
    Ok(import.map(|import| Import { reads_tags, ..import }))
}

impl Decision {
    /// What has to be imported for one of several objects of an admitted request.
    pub(super) async fn import_for(
        &self,
        dependency: Dependency<'_>,
        request: RequestContext<'_>,
    ) -> Result<Option<Import>, GatewayError> {
        if !transfer::throttle_between_evaluations().await {
            return Err(ObjectError::Busy.into());
        }
        let request = RequestContext { principal: self.principal(), ..request };
        match dependency {
            Dependency::Key { .. } if !self.involves_migration() => Ok(None),
            Dependency::Key { key, version, required, is_blind } => {
                tokio::task::yield_now().await;
                let target = self.target().with_key(key, version);
                import_if_admitted(self.configs(), self.view(), &target, required, is_blind, &request)
            }
            Dependency::CopySource(member) => {
                let mut headers = request.headers.clone();
                headers.extend(member.clone());
                let request = RequestContext { operation: "CopyObject", headers: &headers, ..request };
                copy_source(self.configs(), self.view(), &request)
            }
        }
    }
}
