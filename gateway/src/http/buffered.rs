//! The memory of responses that are built whole, such as listings.
//!
//! The size of such a response is known only after it is built, so memory for a large one is reserved afterward. If the budget
//! has no room, the built response must not wait for it, because it would occupy unreserved memory meanwhile. Instead:
//!
//! - The result of a read is dropped. The request waits for that much memory and is then executed again.
//! - A write has taken effect, so its result is sent if the memory that was reserved for parsing the request covers it, as it does
//!   for DeleteObjects. Otherwise the client gets `SlowDown`.
//! - An error is sent without its document, which is large only if it repeats a large request head.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::units::KIB;
use cairn_objects::budget::{MemoryBudget, Reservation};
use http::{Method, Request, header, request};
use s3s::{Body, HttpResponse};

use crate::http::body::{BodyMonitor, QueryCall};

/// The longest response that needs no reservation. The limit on concurrent requests bounds the total of such responses.
pub const UNRESERVED_BYTES_MAX: u64 = 64 * KIB;

/// A body, and the memory that is released when its last byte has been sent.
struct Held<M> {
    bytes: Bytes,
    _memory: M,
}

impl<M> AsRef<[u8]> for Held<M> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Copies the head of a request that may be a read with a large result, so that it can be executed again. These are IAM calls,
/// and GETs of a bucket, of an admin API, or with parameters other than a signature.
pub fn repeatable(head: &request::Parts, monitor: &BodyMonitor) -> Option<Box<request::Parts>> {
    let path = head.uri.path();
    let is_admin = || path.starts_with("/.cairn/") || path.starts_with("/minio/");
    let is_neutral = |pair: &str| pair.starts_with("X-Amz-") || pair == "x-id=GetObject";
    let has_parameters = || head.uri.query().is_some_and(|query| !query.split('&').all(is_neutral));
    let may_list = || has_parameters() || !path.trim_matches('/').contains('/') || is_admin();
    (path == "/" || (head.method == Method::GET && monitor.has_ended() && may_list())).then(|| Box::new(head.clone()))
}

/// The request to execute again, if it is a read.
pub fn repeat(head: &request::Parts, monitor: &BodyMonitor) -> Option<Request<Body>> {
    let body = match monitor.query_call() {
        Some(QueryCall::Read(body)) => Body::from(body.clone()),
        None if head.method == Method::GET => Body::empty(),
        Some(QueryCall::Write) | None => return None,
    };
    Some(Request::from_parts(head.clone(), body))
}

/// Charges a large buffered response to `reserved` if that is enough, or else to memory that is free now. If neither suffices,
/// drops the response and returns its length. Never waits.
pub fn account(
    mut response: HttpResponse,
    monitor: &Arc<BodyMonitor>,
    budget: &MemoryBudget,
    reserved: Option<(u64, Reservation)>,
) -> Result<HttpResponse, u64> {
    let length = http_body::Body::size_hint(response.body()).lower();
    // A streamed body has its own reservation.
    let Some(bytes) = (length > UNRESERVED_BYTES_MAX).then(|| response.body().bytes()).flatten() else {
        return Ok(response);
    };
    let reserved = reserved.and_then(|(bytes, memory)| (bytes >= length).then_some(memory));
    let held = match reserved.or_else(|| budget.try_reserve(length)) {
        Some(_memory) => Bytes::from_owner(Held { bytes, _memory }),
        None if !response.status().is_success() => {
            response.headers_mut().remove(header::CONTENT_LENGTH);
            response.headers_mut().remove(header::CONTENT_TYPE);
            Bytes::new()
        }
        None if monitor.held_bytes() < length => return Err(length),
        None => Bytes::from_owner(Held { bytes, _memory: Arc::clone(monitor) }),
    };
    *response.body_mut() = Body::from(held);
    Ok(response)
}
