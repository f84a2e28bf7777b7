//! The fast path for GetObject and HeadObject without query parameters, which bypasses the s3s dispatcher.
//!
//! Such requests pass the same admission and run the same operation as all others.
//! See `docs/adr/0047-usual-signatures-are-recognised.md`.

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

/// Answers such requests.
#[derive(Debug)]
pub struct FastPath {
    /// Who may do what.
    pub admission: Admission,
    /// What operations work with.
    pub context: Arc<Context>,
}

/// What such a request wants.
#[derive(Debug)]
pub struct SimpleRead {
    operation: &'static str,
    object: S3Path,
}

impl SimpleRead {
    /// Of a request without its signature, if it is such a one. What is malformed is for s3s to refuse.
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
    /// Serves a read whose signature has been verified.
    pub async fn serve(&self, read: SimpleRead, head: &request::Parts, watch: &BodyMonitor) -> S3Result<HttpResponse> {
        let request::Parts { method, uri, headers, extensions, .. } = head;
        let SimpleRead { operation, object } = read;
        let request = AccessRequest { operation, method, path: &object, uri, headers, peer: extensions.get().copied() };
        let (_, authorization) = self.admission.admit(extensions.get(), request, Some(watch)).await?;
        let Authorization::Read(decision) = authorization else { return Err(s3_error!(InternalError)) };
        let request = ReadRequest { part: None, with_bytes: *method == Method::GET, headers };
        let (headers, bytes) = get::read(&self.context, decision, request).await?;
        let mut answer = HttpResponse::new(bytes.map_or_else(Body::empty, Body::from));
        if headers.contains_key(header::CONTENT_RANGE) {
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        *answer.headers_mut() = headers;
        Ok(answer)
    }
}
