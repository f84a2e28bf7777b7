//! Runs the Iceberg catalog as the user. The catalog reserves memory for responses itself, so it uses a `Detached` context.

use bytes::Bytes;
use cairn_core::entropy::SystemEntropy;
use cairn_core::share::FairPermit;
use cairn_gateway::frontend::{BodyError, reserve_thread};
use cairn_tables::{Catalog, Memory, S3Request, Transport, TransportError};
use futures::future::BoxFuture;
use http::Response;

use super::{Call, Detached};

impl Detached {
    /// Opens the catalog of `bucket`. Each listing or table that the catalog returns holds a memory reservation. Drop it before
    /// the next call, which might otherwise wait for that same memory.
    pub fn catalog<'a>(&'a self, bucket: &'a str) -> cairn_tables::Result<Catalog<'a>> {
        // The console only reads the catalog, and reads use randomness only to vary the pause before a retry. So this need not be
        // the node's own source of entropy.
        Catalog::new(self, bucket, &*self.visit.site.clock, &SystemEntropy)
    }
}

impl Transport for Detached {
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>> {
        let S3Request { method, path, query, mut headers, body, response_bytes_max } = request;
        headers.push(("content-length", body.len().to_string()));
        let call = Call { method, path, query, headers, body: body.into(), is_anonymous: false };
        Box::pin(async move {
            let request = self.context().build(call).map_err(|error| TransportError::Failed(error.into()))?;
            self.visit.client.call(request, response_bytes_max).await.map_err(|error| match error {
                BodyError::TooLarge => TransportError::TooLarge,
                error => TransportError::Failed(error.into()),
            })
        })
    }

    fn reserve_thread(&self) -> BoxFuture<'_, Option<FairPermit>> {
        Box::pin(reserve_thread())
    }

    fn reserve(&self, bytes: u64) -> BoxFuture<'_, cairn_tables::Result<Memory>> {
        Box::pin(async move {
            match self.visit.client.reserve_for_tables(bytes).await {
                Ok(reservation) => Ok(Memory::new(move |bytes| reservation.shrink(bytes))),
                Err(error) => Err(cairn_tables::Error::Unavailable(error.to_string())),
            }
        })
    }
}
