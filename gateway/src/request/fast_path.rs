//! The fast path for GetObject and HeadObject without query parameters, which bypasses the s3s dispatcher (`docs/design/gateway.md#routes`).
//!
//! Such requests pass the same admission and run the same operation as all others.

use std::sync::Arc;

use http::{Method, StatusCode, header, request};
use s3s::path::{S3Path, parse_virtual_hosted_style};
use s3s::{Body, HttpResponse, S3Result, s3_error};

use crate::authz::{AccessRequest, Authorization};
use crate::context::Context;
use crate::http::body::BodyMonitor;
use crate::http::host::Hosts;
use crate::http::url_encoding;
use crate::request::admission::Admission;
use crate::s3::object::get::{self, ReadRequest};

#[derive(Debug)]
pub struct FastPath {
    pub admission: Admission,
    pub context: Arc<Context>,
}

#[derive(Debug)]
pub struct SimpleRead {
    operation: &'static str,
    object: S3Path,
}

impl SimpleRead {
    /// Returns `None` if the request is not eligible. Malformed requests are left for s3s to reject. The signature must
    /// already have been removed.
    pub fn from_request(head: &request::Parts, hosts: &Hosts) -> Option<Self> {
        let operation = match (&head.method, head.uri.query()) {
            (&Method::GET, None | Some("x-id=GetObject")) => "GetObject",
            (&Method::HEAD, None) => "HeadObject",
            _ => return None,
        };
        if head.headers.len() != head.headers.keys_len() || head.uri.path().contains('+') {
            return None;
        }
        let bucket = hosts.bucket(head.headers.get(header::HOST)?.to_str().ok()?);
        let object = parse_virtual_hosted_style(bucket.as_deref(), &url_encoding::decode(head.uri.path())?).ok()?;
        object.as_object().is_some().then_some(Self { operation, object })
    }
}

impl FastPath {
    pub async fn serve(
        &self,
        read: SimpleRead,
        head: &request::Parts,
        monitor: &BodyMonitor,
    ) -> S3Result<HttpResponse> {
        let request::Parts { method, uri, headers, extensions, .. } = head;
        let SimpleRead { operation, object } = read;
        let request = AccessRequest { operation, method, path: &object, uri, headers, peer: extensions.get().copied() };
        let (_, authorization) =
            self.admission.admit(extensions.get(), extensions.get(), request, Some(monitor)).await?;
        let Authorization::Read(decision) = authorization else { return Err(s3_error!(InternalError)) };
        let request = ReadRequest { part: None, with_bytes: *method == Method::GET, headers };
        let (headers, bytes) = get::read(&self.context, decision, request).await?;
        let mut response = HttpResponse::new(bytes.map_or_else(Body::empty, Body::from));
        if headers.contains_key(header::CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        *response.headers_mut() = headers;
        Ok(response)
    }
}
