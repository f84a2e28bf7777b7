//! Authorizes requests for keys that a migration has not copied yet (ADR 0095).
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
use cairn_objects::remote::{ImportScope, MigrationSource, RemoteError};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use cairn_state_machine::rows::object::{Attributes, Etag};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use s3s::s3_error;

use crate::authz::bucket_access::AccessConfigCache;
use crate::authz::decision::{Decision, ObjectInputs, Target};
use crate::authz::request_context::RequestContext;
use crate::authz::requirements::{self, Requirement};
use crate::protocol::error::GatewayError;

/// How long a request waits for the source. Clients commonly give up after 30 or 60 seconds.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);

/// How many keys one request imports at a time.
const PARALLEL_IMPORTS: usize = 8;

/// The sources of migrations. They are set after the gateway is built, because they write to its object store.
#[derive(Debug, Clone, Default)]
pub struct Sources(pub Arc<OnceLock<Arc<dyn MigrationSource>>>);

/// A key that a request needs.
#[derive(Debug)]
pub struct Import {
    bucket: BucketId,
    key: ObjectKey,
    scope: ImportScope,
    /// Whether the authorization depends on its tags.
    reads_tags: bool,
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

    /// Revises the `first` decision, made in `view`, if the request depends on a key that is still at the source.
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
        drop((first, view));
        let ("GetObject" | "HeadObject", [Import { bucket, key, scope: ImportScope::Newest, reads_tags }]) =
            (request.operation, &imports[..])
        else {
            self.import(imports).await?;
            return Decision::make(configs, client.read().await?, path, request);
        };
        let remote = self.with(|source| async move { Ok(source.head(*bucket, key, *reads_tags).await?) }).await?;
        let view = client.read().await?;
        // The job or a client may have written the key meanwhile.
        let target = Target::resolve(&view, path.0)?;
        let is_pending =
            target.bucket == *bucket && missing(&view, &target, key, VersionChoice::Newest, false)?.is_some();
        let remote = remote.filter(|_| is_pending);
        let request = RequestContext { remote: remote.as_ref().map(|it| &it.attributes), ..request.clone() };
        let mut decision = Decision::make(configs, view, path, &request)?;
        decision.remote = remote.map(Box::new);
        Ok(decision)
    }
}

/// What has to be imported before a version can be looked up, or deleted.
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
        // The delete may uncover an older version.
        _ if deletes => Some(ImportScope::All),
        VersionChoice::Null => query::version(view, bucket, key, version)?.is_none().then_some(ImportScope::All),
        // A version gets its id when it is imported.
        VersionChoice::Exactly(_) => None,
    };
    Ok(scope.map(|scope| Import { bucket, key: key.clone(), scope, reads_tags: false }))
}

/// The imports for the target of a request and for the source of a copy.
fn needed(
    configs: &AccessConfigCache,
    view: &View,
    (bucket, key): (&str, Option<&str>),
    request: &RequestContext<'_>,
) -> Result<Vec<Import>, GatewayError> {
    // The handler of a rename imports both of its keys.
    let requirement = requirements::for_operation(request.operation).filter(|_| request.operation != "RenameObject");
    let Some(requirement) = requirement.filter(|_| key.is_some()) else { return Ok(Vec::new()) };
    let principal = request.principal.refresh((view, view.index()))?;
    let request = &RequestContext { principal: &principal, ..request.clone() };
    let target = Target::of_request(view, (bucket, key), request)?;
    let is_condition = |name: &http::HeaderName| name.as_str().trim_start_matches("x-amz-").starts_with("if-");
    let is_blind = requirements::ignores_existing_object(request.operation)
        && target.version_id().is_none()
        && !request.headers.keys().any(is_condition);
    let mut imports = Vec::from_iter(import_if_admitted(configs, view, &target, (&requirement, is_blind), request)?);
    imports.extend(copy_source(configs, view, request)?);
    Ok(imports)
}

fn copy_source(
    configs: &AccessConfigCache,
    view: &View,
    request: &RequestContext<'_>,
) -> Result<Option<Import>, GatewayError> {
    // Authorization reports a source that is malformed or does not exist.
    let Ok(Some(source)) = Target::of_copy_source(view, request) else { return Ok(None) };
    import_if_admitted(configs, view, &source, (&requirements::GET, false), request)
}

/// A request `is_blind` if its result does not depend on the existing object. Its authorization still may.
fn import_if_admitted(
    configs: &AccessConfigCache,
    view: &View,
    target: &Target,
    (requirement, is_blind): (&Requirement, bool),
    request: &RequestContext<'_>,
) -> Result<Option<Import>, GatewayError> {
    if target.row.migration.is_none() || (is_blind && request.principal.is_root()) {
        return Ok(None);
    }
    let import = missing(view, target, &target.key()?, target.version()?, *requirement == requirements::DELETE)?;
    if import.is_none() || request.principal.is_root() {
        return Ok(import);
    }
    let access = configs.get(view, target.bucket, &target.row)?;
    let untagged = Attributes::new(0, Etag { md5: [0; 16], parts: None });
    let admits = |remote| {
        let request = RequestContext { remote, provisional: true, ..request.clone() };
        access.require(requirement, target.object_ref(), &request).is_ok()
    };
    let reads_tags = access.object_inputs(requirement, request.principal) == ObjectInputs::AclAndTags;
    let is_needed = (reads_tags || !is_blind) && (admits(None) || admits(Some(&untagged)));
    Ok(import.filter(|_| is_needed).map(|import| Import { reads_tags, ..import }))
}

impl Decision {
    /// What has to be imported for one of several keys of an admitted request.
    pub fn import_for_key(
        &self,
        (key, version): (&ObjectKey, VersionChoice),
        is_conditional: bool,
        deletes: bool,
    ) -> Result<Option<Import>, GatewayError> {
        let Some(import) = missing(self.view(), self.target(), key, version, deletes)? else { return Ok(None) };
        let reads_tags = !self.principal().is_root()
            && self.bucket_access()?.object_inputs(&requirements::GET, self.principal()) == ObjectInputs::AclAndTags;
        Ok((is_conditional || reads_tags || version != VersionChoice::Newest).then_some(import))
    }

    /// What has to be imported for a copy with these headers, as a member of an admitted request.
    pub fn import_for_copy(
        &self,
        request: RequestContext<'_>,
        member: &http::HeaderMap,
    ) -> Result<Option<Import>, GatewayError> {
        let mut headers = request.headers.clone();
        headers.extend(member.clone());
        let request =
            RequestContext { operation: "CopyObject", headers: &headers, principal: self.principal(), ..request };
        copy_source(self.configs(), self.view(), &request)
    }
}
