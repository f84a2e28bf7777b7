//! The interface through which the catalog sends S3 requests. The gateway, the `cairn` command and the console each implement it,
//! and sign the requests as their user.

use bytes::Bytes;
use cairn_core::share::FairPermit;
use futures::future::BoxFuture;
use http::{Method, Response};

use crate::error::Result;

/// A path-style request that is not yet signed.
#[derive(Debug, Clone)]
pub struct S3Request {
    pub method: Method,
    /// Percent-encoded, like the query.
    pub path: String,
    pub query: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
    pub response_bytes_max: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("the response is too large")]
    TooLarge,
    /// The request may have been executed.
    #[error("{0}")]
    Failed(Box<dyn core::error::Error + Send + Sync>),
}

/// Reserved memory, which is released on drop.
pub struct Memory(Box<dyn Fn(u64) + Send + Sync>);

cairn_core::opaque_debug!(Memory);

impl Memory {
    /// `shrink` owns the reservation, and releases all but the given number of bytes.
    pub fn new(shrink: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self(Box::new(shrink))
    }

    pub(crate) fn shrink(&self, bytes: u64) {
        self.0(bytes);
    }
}

pub trait Transport: Sync {
    /// Returns the response, whatever its status. An implementation must not retry a POST, which is a commit: if the first
    /// attempt took effect, the retry would be refused, and the commit would seem to have failed.
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>>;

    /// Reserves memory for documents. Waiting here cannot deadlock, because the catalog never holds two reservations.
    fn reserve(&self, _bytes: u64) -> BoxFuture<'_, Result<Memory>> {
        Box::pin(async { Ok(Memory::new(|_| {})) })
    }

    /// Waits until a long computation may run. The catalog drops the permit before it waits for anything else.
    fn reserve_thread(&self) -> BoxFuture<'_, Option<FairPermit>> {
        Box::pin(async { None })
    }
}
