//! Runs the catalog over a transport that delays S3 requests and loses their responses, so that other clients act between the
//! steps of an operation. The catalog inside the gateway cannot be used: it signs with the simulated time, but `s3s` checks the
//! real time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{Clock, Entropy};
use cairn_harness::object_mix::MixRequest;
use cairn_tables::rest::{Call, KeyVendor, Route, VendedKey};
use cairn_tables::{Catalog, Directory, Error, S3Request, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Method, Response};
use serde_json::Value;

use super::WAREHOUSE;
use crate::client::Client;

/// The status of a failed request.
pub struct Status(pub u16);

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        assert!(!matches!(error, Error::Damaged { .. }), "a race or a fault was reported as damage: {error}");
        Self(error.status())
    }
}

pub struct Connection {
    pub s3: Client,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

impl Connection {
    fn below(&self, end: u64) -> u64 {
        self.entropy.next_u64() % end
    }

    pub fn catalog<'a>(&'a self, warehouse: &'a str) -> Catalog<'a> {
        Catalog::new(self, warehouse, &*self.clock, &*self.entropy).unwrap()
    }

    pub async fn rest(&self, method: &str, route: &str, document: Option<Value>) -> Result<Value, Status> {
        let target = format!("/v1/{WAREHOUSE}/{route}");
        let body = document.as_ref().map(Value::to_string).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let route = Route::parse(&method.parse().unwrap(), path, query).unwrap();
        let call = Call {
            route: &route,
            body: body.as_bytes(),
            catalog: self.catalog(WAREHOUSE),
            vendor: self,
            delegation: None,
        };
        let reply = Box::pin(call.execute()).await.map_err(|error| route.report(error))?;
        Ok(serde_json::from_slice(reply.as_ref()).unwrap_or_default())
    }
}

impl Transport for Connection {
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>> {
        Box::pin(async move {
            let is_commit = request.method == Method::POST;
            let is_slow = self.below(if is_commit { 3 } else { 50 }) == 0;
            tokio::time::sleep(Duration::from_millis(self.below(if is_slow { 1500 } else { 5 }))).await;
            let S3Request { method, path, query, headers, body, .. } = &request;
            let headers = &Vec::from_iter(headers.iter().map(|(name, value)| (*name, value.as_str())));
            let request = MixRequest { method: method.as_str(), path, query, headers, body: body.clone(), key: None };
            let (status, headers, body) = Box::pin(self.s3.request(request)).await;
            if self.below(if is_commit { 10 } else { 200 }) == 0 {
                return Err(TransportError::Failed("the response was lost".into()));
            }
            let mut response = Response::builder().status(status).body(body).unwrap();
            *response.headers_mut() = headers;
            Ok(response)
        })
    }
}

/// Vends an empty key, because the simulated clients use their own key.
impl KeyVendor for Connection {
    fn vend<'a>(&'a self, _: &'a Directory, _: bool) -> BoxFuture<'a, Result<VendedKey, Error>> {
        let [access_key, secret_key, session_token, endpoint, region] = Default::default();
        Box::pin(async { Ok(VendedKey { access_key, secret_key, session_token, expires_ms: 0, endpoint, region }) })
    }
}
