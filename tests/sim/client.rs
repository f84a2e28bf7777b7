//! An in-process S3 client. It signs requests and passes them to a gateway without a socket.

use bytes::Bytes;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_gateway::Gateway;
use cairn_harness::object_mix::{MixClient, MixRequest};
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::signature::{Request, Signer};
use http_body_util::{BodyExt, Full};

/// How a multipart upload ends if no step fails.
#[derive(Clone, Copy, PartialEq)]
pub enum Ending {
    Complete,
    Abort,
}

#[derive(Debug, Clone)]
pub struct Client {
    pub gateway: Gateway,
    pub credentials: Credentials,
}

impl Client {
    /// Runs a multipart upload. Returns the status of the last step attempted, and whether completion was requested. If
    /// it was not, the key must be unchanged.
    pub async fn upload(&self, path: &str, parts: &[Bytes], ending: Ending) -> (u16, bool) {
        let (status, _, created) = self.exchange("POST", path, "uploads=", Bytes::new()).await;
        let created = String::from_utf8_lossy(&created).into_owned();
        let upload = created.split_once("<UploadId>").and_then(|(_, rest)| rest.split_once("</UploadId>"));
        let Some((upload, _)) = upload else { return (status, false) };
        let mut listed = String::new();
        for (number, part) in (1..).zip(parts) {
            let query = format!("partNumber={number}&uploadId={upload}");
            let (status, head, _) = self.exchange("PUT", path, &query, part.clone()).await;
            let Some(etag) = head.get("etag").filter(|_| status == 200) else { return (status, false) };
            let etag = etag.to_str().unwrap();
            listed += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let query = format!("uploadId={upload}");
        if ending == Ending::Abort {
            return (self.send("DELETE", path, &query, Bytes::new()).await.0, false);
        }
        let document = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
        let (status, body) = self.send("POST", path, &query, document.into()).await;
        let has_result = String::from_utf8_lossy(&body).contains("<CompleteMultipartUploadResult");
        assert!(status != 200 || has_result, "a successful completion must return a result document: {body:?}");
        (status, true)
    }

    pub async fn send(&self, method: &str, path: &str, query: &str, body: Bytes) -> (u16, Bytes) {
        let (status, _, body) = self.exchange(method, path, query, body).await;
        (status, body)
    }

    pub async fn exchange(&self, method: &str, path: &str, query: &str, body: Bytes) -> (u16, http::HeaderMap, Bytes) {
        self.exchange_conditional(method, path, query, None, body).await
    }

    /// Sends a request with an optional conditional header, given as name and value.
    pub async fn exchange_conditional(
        &self,
        method: &str,
        path: &str,
        query: &str,
        condition: Option<(&str, &str)>,
        body: Bytes,
    ) -> (u16, http::HeaderMap, Bytes) {
        self.request(MixRequest { method, path, query, headers: condition.as_slice(), body, key: None }).await
    }

    pub async fn request(&self, request: MixRequest<'_>) -> (u16, http::HeaderMap, Bytes) {
        let MixRequest { method, path, query, headers, body, key } = request;
        let host = "127.0.0.1:9000";
        let signs_body = body.is_empty() || path.starts_with("/.cairn/");
        let to_sign = Request { method, host, path, query, body: signs_body.then_some(&body[..]) };
        // Signatures are validated against the real wall clock. They are not stored, so the run stays deterministic.
        let (key, now) = (key.unwrap_or(&self.credentials), SystemClock::start().wall());
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let request = Signer::new(&key.access_key, &key.secret_key).build("", to_sign, &headers, now);
        let request = request.header("content-length", body.len());
        let response = self.gateway.handle(request.body(Full::new(body)).unwrap()).await;
        let (head, body) = response.into_parts();
        match body.collect().await {
            Ok(body) => (head.status.as_u16(), head.headers, body.to_bytes()),
            // A truncated body counts as a failed request.
            Err(_) => (599, head.headers, Bytes::new()),
        }
    }
}

impl MixClient for Client {
    async fn call(&self, request: MixRequest<'_>) -> (u16, Bytes) {
        let (status, _, body) = Box::pin(self.request(request)).await;
        (status, body)
    }
}
