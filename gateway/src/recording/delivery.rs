//! Writes a batch of server access log lines to its target bucket.
//!
//! The write takes the path of any other object, but it is not a request and has no record. A bucket can therefore be its own
//! target without a feedback loop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{Entropy, ObjectKey};
use cairn_metadata::View;
use cairn_objects::checksum::ExpectedDigests;
use cairn_objects::encryption::WrappedDataKey;
use cairn_objects::{Destination, NewEntry, ObjectError, Reauthorize, UploadBody, WritePlan};
use cairn_state_machine::operation::{Conditions, Guard};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::standby::Site;
use futures::future::BoxFuture;
use http::HeaderMap;

use crate::authz::authorized_write::DECISIONS_MAX;
use crate::authz::bucket_access::AccessConfigCache;
use crate::authz::log_delivery;
use crate::context::Context;
use crate::http::request_notes::LoggedBucket;
use crate::protocol::error::GatewayError;
use crate::recording::bucket_logs::Batch;
use crate::s3::bucket::logging::log_key;
use crate::s3::object::attributes::ObjectHeaders;
use crate::s3::object::storage_class;

/// With `RETRY_DELAY` between them, this many attempts outlast a Raft election.
const ATTEMPTS_MAX: usize = 6;
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Delivery {
    pub context: Arc<Context>,
    pub configs: Arc<AccessConfigCache>,
    pub entropy: Arc<dyn Entropy>,
}

impl Delivery {
    /// `lost` is the number of lines of this bucket that were dropped since its previous log object.
    pub async fn deliver(&self, batch: Batch, lost: u64) -> Result<(), GatewayError> {
        // Drop the batch if this site accepts no writes: a standby cannot store the log of its own reads.
        if Site::write_refusal(&self.context.client.read_stale())?.is_some() {
            return Ok(());
        }
        let key = log_key(&self.context, &batch.bucket, batch.first, self.entropy.next_u64())?;
        let (context, configs) = (Arc::clone(&self.context), Arc::clone(&self.configs));
        let mut write = LogWrite { context, configs, bucket: batch.bucket, key, decisions: 0 };
        let text = Bytes::from(batch.text);
        // Every attempt uses the same key, so that a retry after an unknown outcome cannot create a second log object.
        for _ in 1..ATTEMPTS_MAX {
            match Box::pin(write.put(text.clone(), lost)).await {
                Err(GatewayError::Object(
                    ObjectError::Busy
                    | ObjectError::Unknown(_)
                    | ObjectError::Unavailable(_)
                    | ObjectError::TooFewDrives(_),
                )) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        Box::pin(write.put(text, lost)).await
    }
}

#[derive(Clone)]
struct LogWrite {
    context: Arc<Context>,
    configs: Arc<AccessConfigCache>,
    bucket: Arc<LoggedBucket>,
    key: ObjectKey,
    decisions: usize,
}

impl LogWrite {
    async fn decide(&mut self) -> Result<(View, Guard), GatewayError> {
        self.decisions += 1;
        if self.decisions > DECISIONS_MAX {
            return Err(ObjectError::Busy.into());
        }
        let view = self.context.client.read().await?;
        let guard = log_delivery::authorize(&self.configs, &view, &self.bucket, &self.key, self.context.clock.wall())?;
        Ok((view, guard))
    }

    async fn put(&mut self, text: Bytes, lost: u64) -> Result<(), GatewayError> {
        let (context, bucket) = (Arc::clone(&self.context), self.bucket.config.target);
        let mut headers = ObjectHeaders::default();
        headers.headers.content_type = Some("text/plain".into());
        headers.metadata.extend((lost > 0).then(|| ("dropped-records".into(), lost.to_string())));
        let (view, guard) = self.decide().await?;
        let profile = storage_class::choose(&view, bucket, &mut headers)?;
        drop(view);
        let (cipher, encryption, _) = WrappedDataKey::split(context.new_data_key(bucket, &HeaderMap::new()).await?);
        let weight = headers.weight() + encryption.as_ref().map_or(0, Encryption::weight);
        let to = Destination { bucket, key: self.key.clone(), profile, part: None, cipher, weight, guard, acl: None };
        let entry = move |size, etag, checksum| NewEntry::Object {
            attributes: Attributes { encryption, ..headers.attributes(profile, size, etag, checksum) },
            conditions: Conditions::default(),
        };
        let length = text.len() as u64;
        let body = UploadBody::new(Box::pin(futures::stream::iter([Ok(text)])), length, ExpectedDigests::default())?;
        context.objects.put(self, body, to, entry).await?;
        Ok(())
    }
}

impl Reauthorize for LogWrite {
    fn reauthorize<'a>(&'a mut self, plan: &'a mut WritePlan) -> BoxFuture<'a, Result<(), ObjectError>> {
        Box::pin(async move {
            plan.to.guard = self.decide().await.map_err(|error| ObjectError::Unauthorized(Box::new(error)))?.1;
            Ok(())
        })
    }

    fn to_boxed(&self) -> Box<dyn Reauthorize> {
        Box::new(self.clone())
    }
}
