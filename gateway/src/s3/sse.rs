//! Server-side encryption (SSE-S3, SSE-KMS and SSE-C) in requests and responses. `cairn-objects` manages the keys.

pub mod request;
pub mod response;

use cairn_core::BucketId;
use cairn_objects::encryption::{EncryptionMode, WrappedDataKey};
use http::HeaderMap;

use self::request::encryption_mode;
use crate::context::Context;
use crate::protocol::error::GatewayError;

impl Context {
    /// Generates the data key of a new object, in the mode that the request or else the bucket's default selects. Returns `None` if
    /// the object is not to be encrypted. The default is read from the local rows, which are no older than the request's authorization.
    pub async fn new_data_key(
        &self,
        bucket: BucketId,
        headers: &HeaderMap,
    ) -> Result<Option<WrappedDataKey>, GatewayError> {
        let mode = match encryption_mode(headers)? {
            Some(mode) => Some(mode),
            None => EncryptionMode::bucket_default(&self.client.read_stale(), bucket)?,
        };
        let Some(mode) = mode else { return Ok(None) };
        Ok(Some(self.objects.keys().generate(&mode).await?))
    }
}
