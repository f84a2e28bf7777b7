//! What the handler of a page receives: the request, and clients for the admin API and for S3 that sign as the user.
//!
//! The console has no privileges of its own. The gateway authenticates and authorizes each of these calls like one from the CLI.

mod catalog;
mod s3;

use core::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use cairn_admin_api::client::{ClientError, HttpRequest};
use cairn_admin_api::endpoints::Endpoint;
use cairn_gateway::frontend::{Body, BodyError};
use cairn_identity::Caller;
use cairn_identity::login::Login;
use cairn_s3_client::signature::{self, Signer};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::s3::{S3Request, alias, with_retries};
use crate::error::{Error, Result};
use crate::visit::Visit;

/// The largest response that is read into memory.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// A request of a user who is logged in.
#[derive(Debug)]
pub struct Context<'a> {
    visit: &'a Visit,
    pub login: &'a Arc<Login>,
    caller: Caller,
}

impl Deref for Context<'_> {
    type Target = Visit;

    fn deref(&self) -> &Visit {
        self.visit
    }
}

/// An owned copy of a [`Context`], for the Iceberg catalog and for a streamed response that outlives its handler. The responses
/// that it reads are not charged to the request's memory: its user must reserve memory for them.
#[derive(Debug)]
pub struct Detached {
    visit: Visit,
    login: Arc<Login>,
}

impl Detached {
    pub fn context(&self) -> Context<'_> {
        Context::new(&self.visit, &self.login)
    }
}

/// An unsigned request to the gateway.
#[derive(Debug, Default)]
struct Call<'a> {
    method: Method,
    path: String,
    query: String,
    headers: Vec<(&'a str, String)>,
    body: Body,
    is_anonymous: bool,
}

impl<'a> Context<'a> {
    pub fn new(visit: &'a Visit, login: &'a Arc<Login>) -> Self {
        Self { visit, login, caller: visit.client.caller(login.principal.clone()) }
    }

    pub fn detach(&self) -> Detached {
        Detached { visit: self.visit.detach(), login: Arc::clone(self.login) }
    }

    /// Whether to offer a feature that needs `action`. A cluster action is authorized exactly. For any other action this is only
    /// a guess: true if the user's own policies allow it on some resource. Bucket policies are not considered.
    pub fn may(&self, action: &str) -> bool {
        if action == "cairn:ReadLog" {
            self.caller.authorize_trail().is_ok()
        } else if action.starts_with("cairn:") && !cairn_iam::history::is_bucket_action(action) {
            self.caller.authorize_cluster(action).is_ok()
        } else {
            self.caller.principal.may_allow(action)
        }
    }

    /// Calls an endpoint of the admin API.
    pub async fn admin<Q: Serialize, R: DeserializeOwned>(&self, endpoint: Endpoint<Q, R>, request: &Q) -> Result<R> {
        let fields = serde_json::to_value(request).map_err(Error::internal)?;
        let HttpRequest { method, path, query, body, .. } = HttpRequest::encode(endpoint.route, fields);
        let headers = vec![("content-length", body.len().to_string())];
        let response = self.send(Call { method, path, query, headers, body: body.into(), is_anonymous: false }).await?;
        let body = if response.status() == StatusCode::NO_CONTENT { "{}".into() } else { response.into_body() };
        serde_json::from_slice(&body).map_err(Error::internal)
    }

    /// Sends a request and reads its response. A status of 400 or above is an error.
    async fn send(&self, call: Call<'_>) -> Result<Response<Bytes>> {
        let response = Box::pin(self.client.call(self.build(call)?, RESPONSE_BYTES_MAX)).await;
        let response = response.map_err(|error| match error {
            BodyError::OutOfMemory => Error::from(error),
            _ => unreadable(error),
        })?;
        match response.status() {
            status if status.as_u16() >= 400 => Err(Error::from_response(status, response.body())),
            _ => Ok(response),
        }
    }

    fn build(&self, Call { method, path, query, headers, body, is_anonymous }: Call<'_>) -> Result<Request<Body>> {
        let bytes = body.bytes();
        let signed = signature::Request {
            method: method.as_str(),
            host: "localhost",
            path: &path,
            query: &query,
            body: bytes.as_deref(),
        };
        let request = if is_anonymous {
            signed.unsigned("").header(header::HOST, signed.host)
        } else {
            self.signer().build("", signed, &headers, self.site.clock.wall())
        };
        request.header(header::USER_AGENT, "cairn-console").body(body).map_err(Error::invalid)
    }

    fn signer(&self) -> Signer<'_> {
        let (access_key, secret_key) = self.login.key();
        Signer::new(access_key, secret_key).with_token(self.login.session_token())
    }
}

impl cairn_apply::Transport for Context<'_> {
    fn send<'a>(&'a self, request: &'a HttpRequest) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        let (method, path, query) = (request.method.clone(), request.path.clone(), request.query.clone());
        let (headers, body) = (vec![("content-length", request.body.len().to_string())], request.body.clone().into());
        Box::pin(async move {
            match Context::send(self, Call { method, path, query, headers, body, is_anonymous: false }).await {
                Ok(response) => Ok(response.into_body()),
                Err(Error { status, code, message }) => {
                    Err(ClientError::Http { endpoint: "the server".to_owned(), status: status.as_u16(), code, message })
                }
            }
        })
    }
}

fn unreadable(error: impl core::fmt::Display) -> Error {
    Error::new(StatusCode::BAD_GATEWAY, format!("cannot read the response of the gateway: {error}"))
}
