//! Requests that read or write an object and do nothing else, answered past s3s.
//!
//! ```text
//! GET, HEAD or a plain PUT, caller known, no parameters -+-> access -> object/get, object/put
//! everything else ------> s3s ---------------------------+
//! ```
//! There is nothing to dispatch for them, and most of their headers are read by us anyway. They are judged and answered by the
//! same code as all others. See `docs/adr/0047-usual-signatures-are-recognised.md`.

mod plain_put;

use std::sync::Arc;

use http::{Method, StatusCode, header, request};
use s3s::dto::PutObjectInput;
use s3s::path::{S3Path, parse_virtual_hosted_style};
use s3s::{Body, HttpResponse, S3Result, s3_error};

use crate::access::{Access, Admitted, Question};
use crate::body::BodyWatch;
use crate::bucket::url_encoding;
use crate::front::Core;
use crate::host::Hosts;
use crate::object::get::{self, Asked};
use crate::object::put;

/// Answers such requests.
#[derive(Debug)]
pub struct Shortcut {
    /// Who may do what.
    pub access: Access,
    /// What operations work with.
    pub core: Arc<Core>,
}

/// What such a request wants.
#[derive(Debug)]
pub struct Plain {
    operation: &'static str,
    object: S3Path,
    /// None where it reads.
    put: Option<Box<PutObjectInput>>,
}

impl Plain {
    /// Of a request without its signature, if it is such a one. What is malformed is for s3s to refuse.
    pub fn of(head: &request::Parts, hosts: &Hosts) -> Option<Self> {
        let (operation, put) = match (&head.method, head.uri.query()) {
            (&Method::GET, None | Some("x-id=GetObject")) => ("GetObject", None),
            (&Method::HEAD, None) => ("HeadObject", None),
            (&Method::PUT, None | Some("x-id=PutObject")) => ("PutObject", Some(plain_put::input(&head.headers)?)),
            _ => return None,
        };
        if head.headers.len() != head.headers.keys_len() || head.uri.path().contains('+') {
            return None;
        }
        let bucket = hosts.bucket(head.headers.get(header::HOST)?.to_str().ok()?);
        let object = parse_virtual_hosted_style(bucket.as_deref(), &url_encoding::decode(head.uri.path())?).ok()?;
        object.as_object().is_some().then_some(Self { operation, object, put })
    }
}

impl Shortcut {
    /// Answers a request that was signed with this key.
    pub async fn answer(
        &self,
        plain: Plain,
        (head, body): (&mut request::Parts, Body),
        access_key: String,
        watch: &BodyWatch,
    ) -> S3Result<HttpResponse> {
        let request::Parts { method, uri, headers, extensions, .. } = head;
        let Plain { operation, object, put } = plain;
        let question = Question { operation, method, path: &object, uri, headers, peer: extensions.get().copied() };
        let (_, admitted) = self.access.admit(Some(access_key), question, Some(watch)).await?;
        let (headers, bytes) = match (admitted, put) {
            (Admitted::Write(authorized), Some(mut input)) => {
                input.body = Some(body.into());
                (Box::pin(put::put(&self.core, authorized, &mut input, headers, extensions, None)).await?, None)
            }
            (Admitted::Read(decision), None) => {
                let asked = Asked { part: None, with_bytes: *method == Method::GET, headers };
                get::read(&self.core, decision, asked).await?
            }
            _ => return Err(s3_error!(InternalError)),
        };
        let mut answer = HttpResponse::new(bytes.map_or_else(Body::empty, Body::from));
        if headers.contains_key(header::CONTENT_RANGE) {
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        *answer.headers_mut() = headers;
        Ok(answer)
    }
}
