//! What the catalog does on behalf of one request: S3 subrequests, memory reservations and vended keys.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::share::FairPermit;
use cairn_identity::{Caller, IdentityError};
use cairn_objects::transfer;
use cairn_s3_client::signature::{Request, Signer};
use cairn_tables::rest::{KeyAccess, KeyVendor, VendedKey, session_policy};
use cairn_tables::{Directory, Error, Memory, Result, S3Request, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Response, header, request};
use s3s::Body;

use super::{Credentials, catalog_error};
use crate::authn::session_token::SessionToken;
use crate::authz::decision::bucket_of;
use crate::authz::request_context::connection_keys;
use crate::http::body::BodyError;
use crate::http::body::document::{read_response, with_sized_error};
use crate::http::headers::{CLIENT_HEADERS, text};
use crate::http::peer::{self, Peer};
use crate::request::service::Service;

pub(super) struct Subrequests<'a> {
    pub service: &'a Service,
    pub head: &'a request::Parts,
    pub credentials: Credentials,
    pub warehouse: &'a str,
}

pub(super) fn out_of_memory() -> Error {
    Error::Throttled(BodyError::OutOfMemory.to_string())
}

impl Subrequests<'_> {
    /// Builds a subrequest, signed with the caller's key. It carries the client's address and those of the client's headers that
    /// policy conditions can test.
    fn sign(&self, request: S3Request) -> http::Result<http::Request<Body>> {
        let Credentials { principal, secret, token } = &self.credentials;
        let signer = Signer {
            access_key: principal.access_key().unwrap_or_default(),
            secret_key: secret.expose(),
            session_token: token.as_ref().map(SessionToken::as_str),
            region: self.service.region(),
        };
        let S3Request { method, path, query, headers, body, .. } = request;
        let signed =
            Request { method: method.as_str(), host: "localhost", path: &path, query: &query, body: Some(&body) };
        let mut builder = signer.build("", signed, &headers, self.service.clock.wall());
        for (name, value) in self.head.headers.iter().filter(|(name, _)| CLIENT_HEADERS.contains(&name.as_str())) {
            builder = builder.header(name, value);
        }
        if let Some(peer) = self.head.extensions.get::<Peer>() {
            builder = builder.extension(*peer);
        }
        builder.header(header::CONTENT_LENGTH, body.len()).body(Body::from(body))
    }

    fn endpoint(&self) -> String {
        let host = text(&self.head.headers, "host").unwrap_or("localhost");
        let own = || format!("{}://{host}", peer::scheme(&self.head.extensions));
        self.service.catalog.s3_url.clone().unwrap_or_else(own)
    }

    async fn issue(&self, directory: &Directory, redirects: bool) -> Result<VendedKey> {
        let Self { service, head, warehouse, .. } = *self;
        let bucket = bucket_of(&service.client.read_stale(), warehouse).map_err(catalog_error)?;
        let access = match bucket.as_str() == warehouse {
            true if redirects => KeyAccess::Read,
            true => KeyAccess::of_writer(text(&head.headers, "user-agent").unwrap_or_default()),
            false => KeyAccess::ReadPast,
        };
        let policy = session_policy(bucket.as_str(), directory, access);
        let redirect = redirects.then(|| warehouse.to_owned());
        let context = connection_keys(&head.headers, head.extensions.get().copied(), service.clock.wall());
        let caller = Caller { principal: self.credentials.principal.clone(), context };
        let issued = service.catalog.directory.run(&caller, |it| it.vend(policy.clone(), redirect.clone())).await;
        let key = match issued {
            Ok(issued) => issued.credentials,
            Err(IdentityError::Credential(error)) => return Err(catalog_error(error)),
            Err(IdentityError::TokenTooLarge(error)) => return Err(Error::invalid(error)),
            Err(error) => return Err(Error::Unavailable(error.to_string())),
        };
        Ok(VendedKey {
            access_key: key.access_key,
            secret_key: key.secret_key.to_string(),
            session_token: key.session_token.to_string(),
            expires_ms: key.expires.as_millis(),
            endpoint: self.endpoint(),
            region: service.region().to_owned(),
        })
    }
}

impl Transport for Subrequests<'_> {
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>> {
        Box::pin(async move {
            let bytes_max = request.response_bytes_max;
            let request = self.sign(request).map_err(|error| TransportError::Failed(error.into()))?;
            let transfer = Arc::new(transfer::current().unwrap_or_default().subrequest());
            let response = self.service.respond_to(request.map(with_sized_error), Arc::clone(&transfer)).await;
            let (head, body) = response.into_parts();
            match read_response(body, transfer, bytes_max).await {
                Ok(body) => Ok(Response::from_parts(head, body)),
                Err(BodyError::TooLarge) => Err(TransportError::TooLarge),
                Err(error) => Err(TransportError::Failed(error.into())),
            }
        })
    }

    fn reserve_thread(&self) -> BoxFuture<'_, Option<FairPermit>> {
        Box::pin(transfer::reserve_thread())
    }

    fn reserve(&self, bytes: u64) -> BoxFuture<'_, Result<Memory>> {
        Box::pin(async move {
            let memory = self.service.budgets.tables.reserve(bytes).await.map_err(|_| out_of_memory())?;
            // Wait for this account's turn, as a listing does: parsing and serializing large table metadata needs as much CPU
            // time.
            transfer::take_turn().await;
            Ok(Memory::new(move |bytes| memory.shrink(bytes)))
        })
    }
}

impl KeyVendor for Subrequests<'_> {
    fn vend<'a>(&'a self, directory: &'a Directory, redirects: bool) -> BoxFuture<'a, Result<VendedKey>> {
        Box::pin(self.issue(directory, redirects))
    }
}
