//! The part of MinIO's admin API that `mc admin info|user|group|policy|accesskey` and `mc quota` use.
//!
//! ```text
//! refuse -> gateway: signature, `cairn:` action -> may the caller have the action? -> decrypt -> handler -> encrypt
//! ```
//! The handlers only translate. They call the handlers of Cairn's admin API or the methods of `Access`, which authorize.

mod call;
mod cluster;
mod encryption;
mod groups;
mod keys;
mod policies;
mod unsupported;
mod users;

use std::sync::Arc;

use bytes::Bytes;
use cairn_admin_api::endpoints::{GET_STATUS, LIST_BUCKETS, SET_QUOTA};
use cairn_admin_api::{ApiError, ErrorCode, endpoints};
use cairn_core::share::FairSemaphore;
use cairn_gateway::{AdminPermission, MINIO_ADMIN_PREFIX, SecretKey};
use cairn_identity::{Caller, Directory};
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};

use self::call::Call;
use self::encryption::Cipher;
use super::AdminDeps;
use crate::api_error::{AdminError, Result, invalid};
use crate::status::StatusService;

struct Route {
    /// The method, and the path below [`MINIO_ADMIN_PREFIX`].
    name: &'static str,
    request: Input,
    response: Output,
    handler: fn(Call) -> BoxFuture<'static, Result<Value>>,
}

enum Input {
    /// The gateway requires the same permission as for this endpoint of Cairn's admin API.
    Like(&'static endpoints::Route),
    /// The handler authorizes.
    Plain,
    /// The body is encrypted. The handler authorizes the request, but decryption is costly, so callers that cannot have any of
    /// these actions are refused first.
    Encrypted(&'static [&'static str]),
}

enum Output {
    Empty(StatusCode),
    Json,
    Encrypted,
}

macro_rules! routes {
    ($($name:literal, $request:expr, $response:expr, $handler:path;)*) => {
        &[$(Route { name: $name, request: $request, response: $response, handler: |call| Box::pin($handler(call)) }),*]
    };
}

const OK: Output = Output::Empty(StatusCode::OK);
const NO_CONTENT: Output = Output::Empty(StatusCode::NO_CONTENT);
const CREATE_KEY: Input = Input::Encrypted(&["iam:CreateAccessKey"]);
const UPDATE_KEY: Input = Input::Encrypted(&["iam:CreateAccessKey", "iam:UpdateAccessKey"]);
const ATTACH: Input = Input::Encrypted(&["iam:AttachUserPolicy", "iam:AttachGroupPolicy"]);
const DETACH: Input = Input::Encrypted(&["iam:DetachUserPolicy", "iam:DetachGroupPolicy"]);

const ROUTES: &[Route] = routes! {
    "GET info", Input::Like(GET_STATUS.route), Output::Json, cluster::info;
    "GET get-bucket-quota", Input::Like(LIST_BUCKETS.route), Output::Json, cluster::get_quota;
    "PUT set-bucket-quota", Input::Like(SET_QUOTA.route), OK, cluster::set_quota;
    "PUT add-user", CREATE_KEY, OK, users::add;
    "GET user-info", Input::Plain, Output::Json, users::get;
    "GET list-users", Input::Plain, Output::Encrypted, users::list;
    "PUT set-user-status", Input::Plain, OK, users::set_status;
    "DELETE remove-user", Input::Plain, OK, users::remove;
    "PUT update-group-members", Input::Plain, OK, groups::update;
    "GET group", Input::Plain, Output::Json, groups::get;
    "GET groups", Input::Plain, Output::Json, groups::list;
    "PUT add-canned-policy", Input::Plain, OK, policies::put;
    "GET info-canned-policy", Input::Plain, Output::Json, policies::get;
    "GET list-canned-policies", Input::Plain, Output::Json, policies::list;
    "DELETE remove-canned-policy", Input::Plain, OK, policies::remove;
    "POST idp/builtin/policy/attach", ATTACH, NO_CONTENT, policies::attach;
    "POST idp/builtin/policy/detach", DETACH, NO_CONTENT, policies::detach;
    "GET idp/builtin/policy-entities", Input::Plain, Output::Encrypted, policies::entities;
    "PUT add-service-account", CREATE_KEY, Output::Encrypted, keys::add;
    "POST update-service-account", UPDATE_KEY, NO_CONTENT, keys::update;
    "GET info-service-account", Input::Plain, Output::Encrypted, keys::get;
    "GET info-access-key", Input::Plain, Output::Encrypted, keys::get;
    "GET list-service-accounts", Input::Plain, Output::Encrypted, keys::list;
    "GET list-access-keys-bulk", Input::Plain, Output::Encrypted, keys::list_by_user;
    "DELETE delete-service-account", Input::Plain, NO_CONTENT, keys::remove;
};

/// The method and the path of each route of MinIO's admin API.
pub fn minio_routes() -> impl Iterator<Item = &'static str> {
    ROUTES.iter().map(|route| route.name)
}

fn find_route(method: &Method, path: &str) -> Option<&'static Route> {
    let wanted = Some((method.as_str(), path.strip_prefix(MINIO_ADMIN_PREFIX)?));
    ROUTES.iter().find(|route| route.name.split_once(' ') == wanted)
}

/// What a request requires of its caller; `None` if it is not for this API.
pub(super) fn permission(method: &Method, path: &str) -> Option<AdminPermission> {
    Some(match find_route(method, path)?.request {
        Input::Like(endpoint) => AdminPermission::Cluster(endpoint.action),
        Input::Plain | Input::Encrypted(_) => AdminPermission::Identity,
    })
}

/// The response to a request for a service of MinIO that has no route.
pub(super) fn refuse(method: &Method, path: &str) -> Option<Response<Bytes>> {
    if find_route(method, path).is_some() {
        return None;
    }
    if path.starts_with("/minio/admin/v4/") {
        // On this status, clients repeat the request with version 3.
        let message = "Cairn supports version 3 of MinIO's admin API";
        return Some(error_response(StatusCode::UPGRADE_REQUIRED, "XMinioAdminVersionMismatch", message));
    }
    let message = unsupported::message(path)?;
    if path.strip_prefix(MINIO_ADMIN_PREFIX) == Some("trace") {
        // `mc admin trace` discards the body of an error response, so send the message as the path of a trace record, which it
        // prints. The command then fails when the stream ends.
        return Some(json_response(StatusCode::OK, &json!({ "type": 1, "path": message })));
    }
    Some(error_response(StatusCode::NOT_IMPLEMENTED, "NotImplemented", &message))
}

#[derive(Debug)]
pub(super) struct MinioApi {
    directory: Arc<Directory>,
    status: Arc<StatusService>,
    cipher: Cipher,
    scans: FairSemaphore,
}

impl MinioApi {
    pub fn new(deps: &AdminDeps) -> Self {
        Self {
            directory: deps.directory.clone(),
            status: deps.status.clone(),
            cipher: Cipher::new(deps.entropy.clone()),
            scans: FairSemaphore::new(1),
        }
    }

    pub async fn call(&self, request: Request<Bytes>) -> Response<Bytes> {
        let subject = request.uri().path().to_owned();
        self.serve(request).await.unwrap_or_else(|AdminError(ApiError { code, message })| {
            error_response(code.status(), error_code(code, &subject), &message)
        })
    }

    async fn serve(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let (mut head, mut body) = request.into_parts();
        let route = find_route(&head.method, head.uri.path()).ok_or_else(|| invalid("no such endpoint"))?;
        let (Some(caller), Some(secret)) = (head.extensions.remove::<Caller>(), head.extensions.remove::<SecretKey>())
        else {
            return Err(access_denied("not authenticated".to_owned()));
        };
        let query = serde_urlencoded::from_str(head.uri.query().unwrap_or_default()).map_err(invalid)?;
        let share = caller.principal.share();
        let mut request_key = None;
        if let Input::Encrypted(actions) = route.request {
            if !actions.iter().any(|action| caller.principal.may_be_allowed(action)) {
                let (arn, actions) = (caller.principal.arn(), actions.join(" or "));
                return Err(access_denied(format!("{arn} is not authorized to perform {actions}")));
            }
            let (key, plaintext) = self.cipher.decrypt(share, &secret, &body).await?;
            (request_key, body) = (Some(key), Bytes::from_owner(plaintext));
        }
        let call = Call {
            directory: self.directory.clone(),
            status: self.status.clone(),
            scans: self.scans.clone(),
            caller,
            query,
            body,
        };
        let result = (route.handler)(call).await?;
        Ok(match route.response {
            Output::Empty(status) => response(status, Bytes::new()),
            Output::Json => json_response(StatusCode::OK, &result),
            Output::Encrypted => {
                // Reuse the request's key if there is one. Deriving a new key can fail under load, which would lose the secret of
                // an access key that was just created.
                let key = match request_key {
                    Some(key) => key,
                    None => self.cipher.new_key(share, &secret).await?,
                };
                response(StatusCode::OK, self.cipher.encrypt(&key, result.to_string().as_bytes()).into())
            }
        })
    }
}

fn access_denied(message: String) -> AdminError {
    cairn_gateway::note_denial(&message);
    AdminError(ApiError::new(ErrorCode::AccessDenied, message))
}

/// The code that MinIO has for an error of the endpoint with this path.
fn error_code(code: ErrorCode, path: &str) -> &'static str {
    match code {
        ErrorCode::AccessDenied => "AccessDenied",
        ErrorCode::NotFound if path.ends_with("-bucket-quota") => "NoSuchBucket",
        ErrorCode::NotFound if path.ends_with("-canned-policy") => "XMinioAdminNoSuchPolicy",
        ErrorCode::NotFound if path.ends_with("/group") => "XMinioAdminNoSuchGroup",
        ErrorCode::NotFound if path.contains("user") => "XMinioAdminNoSuchUser",
        ErrorCode::NotFound => "XMinioAdminResourceNotFound",
        code if code.status().is_client_error() => "InvalidRequest",
        ErrorCode::Internal => "InternalError",
        _ => "ServiceUnavailable",
    }
}

fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Bytes> {
    json_response(status, &json!({ "Code": code, "Message": message }))
}

fn json_response(status: StatusCode, value: &Value) -> Response<Bytes> {
    let mut response = response(status, value.to_string().into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn response(status: StatusCode, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_service_paths_of_a_bucket_named_minio_are_refused() {
        for (path, status) in [
            ("/minio/admin/v3/info", None),
            ("/minio/admin/v4/info", Some(426)),
            ("/minio/admin/v3/add-user", Some(501)),
            ("/minio/admin/v3/heal/", Some(501)),
            ("/minio/v2/metrics/cluster", Some(501)),
            ("/minio/admin/notes.txt", None),
            ("/minio/photo.jpg", None),
            ("/minio/", None),
        ] {
            assert_eq!(refuse(&Method::GET, path).map(|response| response.status().as_u16()), status, "{path}");
        }
    }
}
