//! Connects each endpoint to its handler, decodes requests and encodes responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_admin_api::endpoints::{self as api, Endpoint, Input, PREFIX, Route};
use cairn_admin_api::{ApiError, Empty, ErrorCode, openapi};
use cairn_erasure::CodingPool;
use cairn_gateway::AdminPermission;
use cairn_identity::Caller;
use cairn_repair::recovery::salvage::Salvager;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::trace::{self, Tracer};
use super::{
    AdminDeps, alert, audit, backup, bucket, clients, console, consumer, drive, history, identity, jobs, limit, log,
    metrics, migration, node, placement, profile, quarantine, raft, rebalance, recovery, repair, report, space, sso,
    standby, target, unreadable, upgrade, website,
};
use crate::api_error::{AdminError, Result, invalid};
use crate::backup::service::{self as backup_service, BackupService};
use crate::backup::{external, verify};
use crate::kms;
use crate::maintenance::{drain, node_removal, secret_rotation};
use crate::metrics_history::History;
use crate::status::{can_stop, for_operator, node_check};

/// Builds the router. The second argument of each `add` is the only state that the handler receives.
#[expect(clippy::too_many_lines, reason = "a table with one line for each endpoint")]
pub(super) fn build(
    deps: &AdminDeps,
    master_keys: &Arc<kms::Kms>,
    tracer: &Arc<Tracer>,
    samples: &Arc<History>,
) -> Router {
    let (status, client) = (&deps.status, &deps.status.client);
    let nodes = Arc::new(deps.node_directory());
    let with_hosts = (client.clone(), deps.hosts.clone());
    let storage = (client.clone(), status.drives.clone());
    let owners = (client.clone(), status.local_drives.clone(), status.cluster_view.clone().map(Arc::new));
    let drainer = Arc::new(drain::Drainer { nodes: nodes.clone(), status: status.clone() });
    let audits = Arc::new(audit::Audits::new(deps));
    let backups = Arc::new(BackupService {
        status: status.clone(),
        access: deps.backups.clone(),
        nodes: nodes.clone(),
        verifications: Default::default(),
        relocation: Default::default(),
    });
    let salvager = Arc::new(Salvager::new(client.clone(), status.drives.clone(), CodingPool::inline()));
    let buckets = history::scope::Deps { client: client.clone(), clock: status.clock.clone() };
    let (targets, consumers) = (
        (client.clone(), deps.targets.clone(), cairn_migration::Files::new(status.imports.clone())),
        (client.clone(), status.clock.clone()),
    );

    let mut routes = Router::default();
    routes.add(api::GET_STATUS, status, |status, Empty {}| async move { for_operator(&status).await });
    routes.add(
        api::CHECK_NODES,
        &(nodes.clone(), status.certificates.clone(), status.clock.clone()),
        node_check::check_all,
    );
    routes.add(api::CAN_STOP_NODE, status, can_stop::check);
    routes.add(api::REMOVE_NODE, &nodes, node_removal::remove);
    routes.add(api::SET_ZONE, &nodes, node::set_zone);
    routes.add(api::SET_LEADER_ZONE, &nodes, node::set_leader_zone);
    routes.add(api::GET_SECRET, &nodes, secret_rotation::get);
    routes.add(api::ROTATE_SECRET, &(nodes.clone(), deps.entropy.clone()), secret_rotation::rotate);
    routes.add(api::GET_KMS, master_keys, kms::get);
    routes.add(api::GET_KMS_USAGE, master_keys, kms::usage::get);
    routes.add(api::RELOAD_KMS, master_keys, kms::reload);
    routes.add(api::PLAN_REWRAP, master_keys, kms::rewrap::plan);
    routes.add(api::START_REWRAP, master_keys, kms::rewrap::start);
    routes.add(api::GET_REWRAP, master_keys, kms::rewrap::get);
    routes.add(api::STOP_REWRAP, master_keys, kms::stop_rewrap);
    routes.add(api::GET_BACKUPS, &backups, backup::get);
    routes.add(api::ENABLE_EXTERNAL_BACKUP, &backups, external::enable);
    routes.add(api::TAKE_OVER_BACKUP, &backups, backup::take_over);
    routes.add(api::ENABLE_DRIVE_BACKUP, &backups, backup::enable_drives);
    routes.add(api::SET_BUCKET_BACKUP, &backups, backup::set_bucket);
    routes.add(api::DISABLE_BACKUP, &backups, backup_service::disable);
    routes.add(api::LIST_BACKUP, &backups, backup::list);
    routes.add(api::START_VERIFICATION, &backups, verify::start);
    routes.add(api::GET_VERIFICATION, &backups, verify::get);
    routes.add(api::ADD_DRIVE, &(deps.drive_adder.clone(), nodes.clone()), drive::add);
    routes.add(api::IDENTIFY_DRIVE, &owners, drive::identify);
    routes.add(api::GET_SCRUB, &owners, drive::scrub_status);
    routes.add(api::GET_DRIVE_USAGE, &(owners.clone(), Arc::default()), drive::usage);
    routes.add(api::CLEAR_DRIVE, &(owners.clone(), status.node.clone()), drive::clear);
    routes.add(api::START_SCRUB, &owners, drive::start_scrub);
    routes.add(api::PLAN_DRAIN, &drainer, drain::plan);
    routes.add(api::DRAIN, &drainer, drain::apply);
    routes.add(api::ABANDON_DRIVE, &drainer, drain::abandon);
    routes.add(api::PLAN_REBALANCE, status, rebalance::plan);
    routes.add(api::CONTROL_REPAIR, client, repair::control);
    routes.add(api::LIST_JOBS, status, jobs::list);
    routes.add(api::PAUSE_JOB, client, jobs::pause);
    routes.add(api::RESUME_JOB, client, jobs::resume);
    routes.add(api::GET_QUARANTINE, status, quarantine::get);
    routes.add(api::PURGE_QUARANTINE, client, quarantine::purge);
    routes.add(api::GET_RECOVERY, status, recovery::get);
    routes.add(api::FINISH_RECOVERY, status, recovery::finish);
    routes.add(api::LIST_SALVAGE, &(salvager.clone(), client.clone()), recovery::list_salvage);
    routes.add(api::READ_SALVAGE, &salvager, recovery::read_salvage);
    routes.add(api::LIST_BUCKETS, &with_hosts, bucket::list);
    routes.add(api::SET_QUOTA, &with_hosts, bucket::set_quota);
    routes.add(api::SET_COMPRESSION, &with_hosts, bucket::set_compression);
    routes.add(api::GET_BUCKET_LIMIT, client, bucket::get_limit);
    routes.add(api::SET_BUCKET_LIMIT, client, bucket::set_limit);
    routes.add(api::LIST_WEBSITE_HOSTS, client, website::list);
    routes.add_with_head(api::ADD_WEBSITE_HOST, &with_hosts, website::add);
    routes.add(api::REMOVE_WEBSITE_HOST, client, website::remove);
    routes.add(api::GET_DEFAULT_HISTORY, &buckets, history::get_default);
    routes.add_with_caller(api::SET_DEFAULT_HISTORY, &buckets, history::set_default);
    routes.add_with_caller(api::PURGE_HISTORY, &buckets, history::deleted::purge);
    routes.add_with_caller(api::RELEASE_DELETED_BUCKET, &buckets, history::deleted::release);
    routes.add_with_caller(api::GET_HISTORY, &buckets, history::get);
    routes.add_with_caller(api::SET_HISTORY, &buckets, history::set);
    routes.add_with_caller(api::RESOLVE_MOMENT, &buckets, history::resolve);
    routes.add_with_caller(api::LIST_SNAPSHOTS, &buckets, history::list_snapshots);
    routes.add_with_caller(api::CREATE_SNAPSHOT, &buckets, history::create_snapshot);
    routes.add_with_caller(api::DELETE_SNAPSHOT, &buckets, history::delete_snapshot);
    routes.add_with_caller(api::GET_BUCKET_ACTIVITY, &buckets, history::diff::activity);
    routes.add_with_caller(api::DIFF_BUCKET, &buckets, history::diff::diff);
    routes.add_with_caller(api::LIST_DELETED_OBJECTS, &buckets, history::diff::deleted_objects);
    routes.add_with_caller(api::PLAN_REWIND, &buckets, history::diff::plan);
    routes.add_with_caller(api::PLAN_RESTORE, &buckets, history::restore::plan);
    routes.add_with_caller(api::RESTORE_OBJECTS, &buckets, history::restore::restore);
    routes.add_with_caller(api::START_REWIND, &buckets, history::job::rewind);
    routes.add_with_caller(api::FORK_BUCKET, &buckets, history::job::fork);
    routes.add_with_caller(api::GET_HISTORY_JOB, &buckets, history::job::get);
    routes.add_with_caller(api::CANCEL_HISTORY_JOB, &buckets, history::job::cancel);
    routes.add_with_caller(api::LIST_DELETED_BUCKETS, &buckets, history::deleted::list);
    routes.add_with_caller(api::UNDELETE_BUCKET, &buckets, history::deleted::undelete);
    routes.add(api::GET_STANDBY, &deps.standby, standby::get);
    routes.add_with_caller(api::ALLOW_STANDBY, &deps.standby, standby::allow);
    routes.add_with_caller(api::FOLLOW_PRIMARY, &deps.standby, standby::follow);
    routes.add(api::PROMOTE_STANDBY, &(deps.standby.clone(), status.clone(), master_keys.clone()), standby::promote);
    routes.add_with_caller(api::SET_STANDBY, &deps.standby, standby::set);
    routes.add(api::REMOVE_STANDBY, &deps.standby, standby::remove);
    routes.add(api::LIST_ALERTS, &deps.monitor, alert::list);
    routes.add(api::ADD_ALERT, &deps.monitor, alert::add);
    routes.add(api::TEST_ALERTS, &deps.monitor, alert::test);
    routes.add(api::REMOVE_ALERT, &deps.monitor, alert::remove);
    routes.add(api::SET_THRESHOLD, &deps.monitor, alert::set_threshold);
    routes.add(api::LIST_TARGETS, client, target::list);
    routes.add(api::PUT_TARGET, &targets, target::put);
    routes.add(api::TEST_TARGET, &targets, target::test);
    routes.add(api::REMOVE_TARGET, status, target::remove);
    routes.add(api::LIST_SOURCE_BUCKETS, &targets, migration::source_buckets);
    routes.add(api::PLAN_MIGRATION, &targets, migration::plan);
    routes.add(api::START_MIGRATION, &targets, migration::start);
    routes.add(api::LIST_MIGRATIONS, client, migration::list);
    routes.add(api::MIGRATION_REPORT, status, migration::report);
    routes.add(api::CONTROL_MIGRATION, client, migration::control);
    routes.add(api::PRUNE_SOURCE, &(targets.clone(), status.clone()), migration::prune);
    routes.add(api::LIST_CONSUMERS, &consumers, consumer::list);
    routes.add(api::LIST_FAILURES, client, consumer::failures);
    routes.add(api::CLEAR_FAILURES, &consumers, consumer::clear);
    routes.add(api::RETRY_FAILURES, &consumers, consumer::retry);
    routes.add(api::VERIFY_REPLICA, &consumers, consumer::verify);
    routes.add(api::LIST_LIMITS, client, limit::list);
    routes.add(api::GET_LIMITS, client, limit::get);
    routes.add(api::SET_LIMITS, client, limit::set);
    routes.add(api::LIST_PROFILES, status, profile::list);
    routes.add(api::PUT_PROFILE, status, profile::put);
    routes.add(api::ALLOW_REMOTE, client, profile::allow_remote);
    routes.add(api::ADD_REMOTE_CLASS, status, profile::add_remote);
    routes.add(api::SET_DRIVE_CLASS, status, profile::set_drive_class);
    routes.add(api::PLAN_PROFILE, &storage, profile::plan);
    routes.add(api::PLAN_STANDARD, status, profile::plan_standard);
    routes.add(api::APPLY_PROFILE, &storage, profile::apply);
    routes.add(api::GET_PLACEMENT, &storage, placement::get);
    routes.add(api::LIST_UNREADABLE, status, unreadable::list);
    routes.add_with_caller(api::READ_LOG, &(status.node.clone(), client.clone()), log::read);
    routes.add(api::GET_TRACE, tracer, trace::get);
    routes.add_with_caller(api::GET_CLIENTS, tracer, clients::get);
    routes.add_with_caller(api::GET_SPACE, &(buckets.clone(), Arc::default()), space::get);
    routes.add(api::GET_REPORT, status, report::get);
    routes.add(api::GET_METRICS_HISTORY, &(samples.clone(), status.clone()), metrics::get);
    routes.add(api::GET_AUDIT, &audits, audit::get);
    routes.add(api::START_AUDIT, &audits, audit::start);
    routes.add(api::GET_RAFT, &nodes, raft::get);
    routes.add(api::CHANGE_RAFT, &nodes, raft::change);
    routes.add(api::CONFIRM_CLOCK, status, super::clock::confirm);
    routes.add(api::FINALIZE_UPGRADE, status, upgrade::finalize);
    routes.add_with_caller(api::LIST_IDENTITIES, &deps.directory, identity::list);
    routes.add_with_caller(api::GET_IDENTITY, &deps.directory, identity::get);
    routes.add_with_caller(api::CREATE_IDENTITY, &deps.directory, identity::create);
    routes.add_with_caller(api::CHANGE_IDENTITY, &deps.directory, identity::change);
    routes.add_with_caller(api::REMOVE_IDENTITY, &deps.directory, identity::remove);
    routes.add_with_caller(api::CHECK_ACCESS, &deps.directory, identity::check::check);
    routes.add_with_caller(api::LIST_ACCESS_KEYS, &deps.directory, identity::keys::list);
    routes.add_with_caller(api::ADD_ROOT_KEY, &deps.directory, identity::keys::add_root);
    routes.add_with_caller(api::CHANGE_ACCESS_KEY, &deps.directory, identity::keys::change);
    routes.add_with_caller(api::COMPARE_ACCESS_KEY, &deps.directory, identity::keys::compare);
    routes.add_with_caller(api::LIST_ACCOUNTS, &deps.directory, identity::list_accounts);
    routes.add_with_caller(api::CREATE_ACCOUNT, &deps.directory, identity::add_account);
    routes.add_with_caller(api::GET_ACCOUNT, &deps.directory, identity::get_account);
    routes.add_with_caller(api::DELETE_ACCOUNT, &deps.directory, identity::remove_account);
    routes.add_with_caller(api::LIST_PROVIDERS, &deps.directory, sso::list);
    routes.add_with_caller(api::GET_PROVIDER, &deps.directory, sso::get);
    routes.add_with_caller(api::PUT_OIDC_PROVIDER, &deps.directory, sso::put_oidc);
    routes.add_with_caller(api::PUT_LDAP_PROVIDER, &deps.directory, sso::put_ldap);
    routes.add_with_caller(api::REMOVE_PROVIDER, &deps.directory, sso::remove);
    routes.add_with_caller(api::REVOKE_PROVIDER_SESSIONS, &deps.directory, sso::revoke);
    routes.add_with_caller(api::CREATE_LOGIN_LINK, &(deps.directory.clone(), deps.console.clone()), console::link);
    routes.add(api::GET_OPENAPI, &(), |(), Empty {}| async { Ok(openapi::document()) });
    assert_eq!(routes.handlers.len(), api::ALL.len(), "every endpoint needs a handler");
    routes
}

/// The action that is required for a request that matches no endpoint, so that only operators can probe for paths.
const UNKNOWN_ROUTE_ACTION: &str = "cairn:GetOpenApi";

/// What a request requires of its caller.
pub(super) fn permission(method: &Method, path: &str) -> AdminPermission {
    match find_route(method, path) {
        Ok(route) if route.is_authorized_by_handler() => AdminPermission::Identity,
        Ok(route) => AdminPermission::Cluster(route.action),
        Err(_) => AdminPermission::Cluster(UNKNOWN_ROUTE_ACTION),
    }
}

pub(super) fn may_change(method: &Method, path: &str) -> bool {
    let is_harmless =
        |route: &Route| [api::CREATE_LOGIN_LINK.route.name, api::CHECK_ACCESS.route.name].contains(&route.name);
    method != Method::GET && !find_route(method, path).is_ok_and(is_harmless)
}

/// Why a request has no endpoint.
#[derive(Debug, PartialEq, Eq)]
enum NoRoute {
    UnknownPath,
    /// The path has endpoints only for these methods.
    WrongMethod(Vec<&'static str>),
}

/// Finds the endpoint of a request, for both its authorization and its dispatch. The path is matched first, preferring a fixed path
/// to one with a parameter. The method is matched only among the endpoints with that path.
fn find_route(method: &Method, path: &str) -> Result<&'static Route, NoRoute> {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let path = path.strip_prefix(PREFIX).ok_or(NoRoute::UnknownPath)?;
    let (mut fixed, mut with_parameter) = (Vec::new(), Vec::new());
    for &route in api::ALL {
        match route.input() {
            // The parameter may contain slashes, but may not be empty.
            Input::Path { prefix, .. } if path.starts_with(prefix) && path != prefix => with_parameter.push(route),
            Input::Query | Input::Body if route.path == path => fixed.push(route),
            _ => {}
        }
    }
    let candidates = if fixed.is_empty() { with_parameter } else { fixed };
    match candidates.iter().find(|route| route.method == method) {
        Some(route) => Ok(route),
        None if candidates.is_empty() => Err(NoRoute::UnknownPath),
        None => Err(NoRoute::WrongMethod(candidates.iter().map(|route| route.method.as_str()).collect())),
    }
}

/// A handler without its types. It returns the body of the response.
type ErasedHandler = Arc<dyn Fn(Parts, Bytes) -> BoxFuture<'static, Result<Vec<u8>>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Router {
    /// By the name of the endpoint.
    handlers: BTreeMap<&'static str, ErasedHandler>,
}

cairn_core::opaque_debug!(Router);

impl Router {
    pub(super) async fn call(&self, request: Request<Bytes>) -> Response<Bytes> {
        let (head, body) = request.into_parts();
        let reject = |code, problem| {
            error_response(&ApiError::new(code, format_args!("{} {}: {problem}", head.method, head.uri.path())))
        };
        let route = match find_route(&head.method, head.uri.path()) {
            Ok(route) => route,
            Err(NoRoute::UnknownPath) => return reject(ErrorCode::UnknownRoute, "no such endpoint"),
            Err(NoRoute::WrongMethod(allowed)) => {
                let mut response = reject(ErrorCode::MethodNotAllowed, "method not allowed");
                let allowed =
                    allowed.join(",").replace("GET", "GET,HEAD").try_into().expect("the names of methods are ASCII");
                response.headers_mut().insert(header::ALLOW, allowed);
                return response;
            }
        };
        match self.handlers[route.name](head, body).await {
            Ok(_) if route.status == StatusCode::NO_CONTENT => response(route.status, Vec::new()),
            Ok(body) => response(route.status, body),
            Err(AdminError(error)) => error_response(&error),
        }
    }

    fn add<S, Q, R, F>(&mut self, endpoint: Endpoint<Q, R>, state: &S, handler: fn(S, Q) -> F)
    where
        S: Clone + Send + Sync + 'static,
        Q: Serialize + DeserializeOwned + 'static,
        R: Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        self.add_with_head(endpoint, state, move |state, _, request| handler(state, request));
    }

    /// Like [`Self::add`], for a handler that also receives the caller.
    fn add_with_caller<S, Q, R, F>(&mut self, endpoint: Endpoint<Q, R>, state: &S, handler: fn(S, Caller, Q) -> F)
    where
        S: Clone + Send + Sync + 'static,
        Q: Serialize + DeserializeOwned + 'static,
        R: Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let (route, state) = (endpoint.route, state.clone());
        let erased = move |mut head: Parts, body: Bytes| -> BoxFuture<'static, _> {
            let caller = head.extensions.remove::<Caller>();
            let caller = caller.ok_or_else(|| AdminError(ApiError::new(ErrorCode::AccessDenied, "not authenticated")));
            let response =
                caller.and_then(|caller| Ok(handler(state.clone(), caller, decode(route, &head.uri, &body)?)));
            Box::pin(async move { encode(&response?.await?) })
        };
        self.add_erased(route, Arc::new(erased));
    }

    /// Like [`Self::add`], for a handler that also receives the head of the request.
    fn add_with_head<S, Q, R, F>(
        &mut self,
        endpoint: Endpoint<Q, R>,
        state: &S,
        handler: impl Fn(S, Parts, Q) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        Q: Serialize + DeserializeOwned + 'static,
        R: Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let (route, state) = (endpoint.route, state.clone());
        assert!(!route.is_authorized_by_handler(), "the handler of {} must authorize its caller", route.name);
        let erased = move |head: Parts, body: Bytes| -> BoxFuture<'static, _> {
            let response = decode(route, &head.uri, &body).map(|request| handler(state.clone(), head, request));
            Box::pin(async move { encode(&response?.await?) })
        };
        self.add_erased(route, Arc::new(erased));
    }

    fn add_erased(&mut self, route: &'static Route, handler: ErasedHandler) {
        let previous = self.handlers.insert(route.name, handler);
        assert!(previous.is_none(), "{} has two handlers", route.name);
    }
}

/// Rejects every parameter that the endpoint would ignore, so that a misspelled or misplaced option, such as a dry run,
/// cannot turn into a different change.
fn decode<Q: Serialize + DeserializeOwned>(route: &Route, uri: &Uri, body: &[u8]) -> Result<Q> {
    let bad_query = |error| invalid(format_args!("invalid query string: {error}"));
    let bad_body = |error| invalid(format_args!("invalid JSON body: {error}"));
    let (input, query) = (route.input(), uri.query().unwrap_or_default());
    let mut in_query: Vec<(String, String)> = serde_urlencoded::from_str(query).map_err(bad_query)?;
    // These belong to the signature of a presigned URL.
    in_query.retain(|(name, _)| !name.starts_with("X-Amz-"));
    // Parse only the field names. A tree of the values could take over a hundred times the size of the body.
    let in_body: BTreeMap<String, IgnoredAny> =
        if body.is_empty() { BTreeMap::new() } else { serde_json::from_slice(body).map_err(bad_body)? };
    if let Some((name, _)) = in_query.first().filter(|_| input != Input::Query) {
        return Err(invalid(format_args!("unexpected query parameter `{name}`: this endpoint has no query string")));
    }
    if let Some(name) = in_body.keys().next().filter(|_| input != Input::Body) {
        return Err(invalid(format_args!("unexpected field `{name}`: this endpoint has no body")));
    }
    let request: Q = match input {
        Input::Query => serde_urlencoded::from_str(query).map_err(bad_query)?,
        Input::Path { prefix, name } => {
            let value = percent_decode_str(&uri.path()[PREFIX.len() + prefix.len()..]).decode_utf8_lossy();
            serde_json::from_value(serde_json::json!({ name: value })).map_err(bad_body)?
        }
        Input::Body => serde_json::from_slice(if body.is_empty() { b"{}" } else { body }).map_err(bad_body)?,
    };
    // `deny_unknown_fields` does not cover enum variants without fields, so check that the decoded request has each parameter.
    let decoded = serde_json::to_value(&request).map_err(bad_body)?;
    match in_query.iter().map(|(name, _)| name).chain(in_body.keys()).find(|name| decoded.get(name).is_none()) {
        Some(name) => Err(invalid(format_args!("unknown parameter `{name}`"))),
        None => Ok(request),
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec_pretty(value).map_err(|error| AdminError(ApiError::new(ErrorCode::Internal, error)))
}

pub(super) fn error_response(error: &ApiError) -> Response<Bytes> {
    response(error.code.status(), encode(error).expect("an error consists of strings"))
}

fn response(status: StatusCode, body: Vec<u8>) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::identity::AccountRequest;
    use cairn_admin_api::api::log::LogRequest;

    use super::*;
    use crate::api_error::not_found;

    /// Sends a request to handlers that fail with `not_found` and echo the decoded request. Returns the status and the error.
    async fn error(method: &str, target: &str, body: &'static str) -> (u16, ErrorCode, String) {
        async fn echo<Q: Serialize, R>((): (), request: Q) -> Result<R> {
            Err(not_found(serde_json::json!(request)))
        }
        let mut routes = Router::default();
        let log = api::READ_LOG.route;
        let echo_log = move |head: Parts, body: Bytes| -> BoxFuture<'static, Result<Vec<u8>>> {
            Box::pin(async move { echo((), decode::<LogRequest>(log, &head.uri, &body)?).await })
        };
        routes.add_erased(log, Arc::new(echo_log));
        routes.add(api::CONTROL_REPAIR, &(), echo);
        routes.add(api::CHANGE_RAFT, &(), echo);
        routes.add(api::START_AUDIT, &(), echo);
        routes.add(api::DELETE_ACCOUNT, &(), echo::<AccountRequest, _>);
        let request = http::Request::builder().method(method).uri(format!("{PREFIX}{target}")).body(body.into());
        let response = routes.call(request.unwrap()).await;
        assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
        let ApiError { code, message } = serde_json::from_slice(response.body()).unwrap();
        (response.status().as_u16(), code, message)
    }

    #[tokio::test]
    async fn unknown_route_and_wrong_method_have_their_own_codes() {
        assert!(matches!(error("GET", "nothing", "").await, (404, ErrorCode::UnknownRoute, _)));
        assert!(matches!(error("POST", "log", "").await, (405, ErrorCode::MethodNotAllowed, _)));
    }

    #[tokio::test]
    async fn permission_is_that_of_the_endpoint_that_serves_the_request() {
        let (mut routes, served) = (Router::default(), Arc::new(std::sync::Mutex::new(None)));
        for &route in api::ALL {
            let served = served.clone();
            let handler = move |_: Parts, _: Bytes| -> BoxFuture<'static, Result<Vec<u8>>> {
                *served.lock().unwrap() = Some(route.name);
                Box::pin(async { Ok(Vec::new()) })
            };
            routes.add_erased(route, Arc::new(handler));
        }
        for path in api::ALL.iter().filter_map(|route| route.path.split('{').next()) {
            let suffixes = ["", "/", "x", "/x", "/x/y", "//", "/../status", "%2Fx"].map(|end| format!("{path}{end}"));
            for path in suffixes.into_iter().chain([path.to_uppercase(), format!("/{path}")]) {
                for method in [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE, Method::OPTIONS] {
                    let path = format!("{PREFIX}{path}");
                    let request = http::Request::builder().method(&method).uri(&path).body(Bytes::new());
                    routes.call(request.unwrap()).await;
                    let name = served.lock().unwrap().take();
                    assert_eq!(find_route(&method, &path).ok().map(|route| route.name), name, "{method} {path}");
                    if name.is_none() {
                        assert_eq!(permission(&method, &path), AdminPermission::Cluster(UNKNOWN_ROUTE_ACTION));
                    }
                }
            }
        }
    }

    #[test]
    fn no_two_endpoints_match_the_same_request() {
        for route in api::ALL {
            let path = format!("{PREFIX}{}", route.path.replace(['{', '}'], ""));
            assert_eq!(find_route(&route.method, &path).map(|found| found.name), Ok(route.name));
        }
    }

    #[test]
    fn policies_accept_the_action_of_every_endpoint() {
        for route in api::ALL.iter().filter(|route| route.action != api::IDENTITY) {
            let policy = serde_json::json!({"Statement": {"Effect": "Deny", "Action": route.action, "Resource": "*"}});
            let (kind, account) =
                (cairn_iam::policy::PolicyKind::Identity, cairn_state_machine::rows::identity::EntityId(0));
            cairn_iam::policy::Policy::parse(&policy.to_string(), kind, account, drop).unwrap();
        }
    }

    #[test]
    fn only_reads_have_the_actions_of_the_read_only_policy() {
        for route in api::ALL.iter().filter(|route| route.action != api::IDENTITY) {
            let verb = route.action.strip_prefix("cairn:").unwrap();
            let read_only = ["Get", "List", "Plan", "Check"].iter().any(|prefix| verb.starts_with(prefix));
            assert!(!read_only || route.method == Method::GET, "{}", route.name);
        }
    }

    #[tokio::test]
    async fn malformed_bodies_are_invalid_requests() {
        for (path, body) in [
            ("repair", ""),
            ("repair", "{"),
            ("repair", r#"{"action": "stop"}"#),
            ("repair", r#"{"action": "throttle", "bytes_per_second": -1, "automatic": true}"#),
            ("raft", r#"{"action": "transfer_leadership"}"#),
            ("raft", r#"{"action": "transfer_leadership", "member": -1}"#),
            ("raft", r#"{"action": "add_voter", "member": 1, "allow_fewer_voters": true}"#),
            ("audit", r#"{"phisical": true}"#),
        ] {
            assert!(matches!(error("POST", path, body).await, (400, ErrorCode::InvalidRequest, _)), "{body}");
        }
    }

    #[tokio::test]
    async fn parameters_that_would_be_ignored_are_invalid_requests() {
        for (method, target, body) in [
            ("POST", "audit?physical=true", ""),
            ("POST", "audit", "[true]"),
            ("POST", "repair", r#"{"action": "pause", "dry_run": true}"#),
            ("POST", "raft", r#"{"action": "confirm_clock", "member": 99}"#),
            ("DELETE", "accounts/a?dry_run=true", ""),
            ("DELETE", "accounts/a", r#"{"dry_run": true}"#),
            ("DELETE", "accounts/a", "garbage"),
            ("GET", "log", r#"{"from": 1}"#),
        ] {
            assert!(
                matches!(error(method, target, body).await, (400, ErrorCode::InvalidRequest, _)),
                "{target} {body}"
            );
        }
    }

    #[tokio::test]
    async fn malformed_queries_are_invalid_requests() {
        for query in ["from=x", "from", "wait=-1", "limit=7"] {
            assert!(
                matches!(error("GET", &format!("log?{query}"), "").await, (400, ErrorCode::InvalidRequest, _)),
                "{query}"
            );
        }
    }

    #[tokio::test]
    async fn requests_are_decoded_from_path_query_and_body() {
        for (method, target, body, decoded) in [
            ("DELETE", "accounts/a%2Bb/c", "", r#"{"name":"a+b/c"}"#),
            (
                "GET",
                "log?bucket=a-b.c&from=7&wait=20",
                "",
                r#"{"bucket":"a-b.c","from":7,"wait":20,"since_ms":null,"key":null,"user":null,"hide_internal":false,"audit":null,"before":null}"#,
            ),
            ("POST", "audit", "", r#"{"physical":false}"#),
            (
                "POST",
                "raft",
                r#"{"action": "add_voter", "member": 18446744073709551615}"#,
                r#"{"action":"add_voter","member":18446744073709551615}"#,
            ),
        ] {
            let (status, code, message) = error(method, target, body).await;
            let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
            assert_eq!((status, code, parse(&message)), (404, ErrorCode::NotFound, parse(decoded)));
        }
    }
}
