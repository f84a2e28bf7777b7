//! Sends batches of events to a webhook, to NATS JetStream or to Kafka, and waits for their acknowledgment.

mod kafka;
mod nats;
pub(crate) mod webhook;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Clock, Entropy};
use cairn_http_client::{HttpClient, Reach};
use futures::future::BoxFuture;
use rustls::ClientConfig;
use tokio::time::Instant;

use self::kafka::Kafka;
use self::nats::Nats;
use self::webhook::Webhook;
use crate::error::TargetError;
use crate::settings::TargetSettings;

/// The timeout for connecting to a broker, and again for publishing one batch.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An idle connection does not answer the broker's pings, so it is discarded after this time, before the broker would close it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// AWS's test event, with an empty list for receivers that expect one.
const TEST_EVENT: &str = r#"{"Service":"Amazon S3","Event":"s3:TestEvent","Records":[]}"#;

#[derive(Debug)]
pub(crate) struct Message {
    /// The same whenever this event is sent to this target.
    pub id: String,
    /// One element of `Records`, as JSON.
    pub record: String,
}

fn document(messages: &[Message]) -> String {
    let records: Vec<_> = messages.iter().map(|message| message.record.as_str()).collect();
    format!(r#"{{"Records":[{}]}}"#, records.join(","))
}

/// Takes the place of the network for all webhooks, in a simulation.
pub trait WebhookSink: std::fmt::Debug + Send + Sync {
    fn post(&self, document: String) -> BoxFuture<'_, Result<(), TargetError>>;
}

pub(crate) enum Publisher {
    Sink(Arc<dyn WebhookSink>),
    Webhook(Box<Webhook>),
    Nats(Pool<nats::Connection>, Nats),
    Kafka(Pool<kafka::Connection>, Kafka),
}

impl Publisher {
    pub fn webhook(
        settings: &TargetSettings,
        tls: ClientConfig,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, TargetError> {
        Ok(Self::Webhook(Box::new(Webhook::new(settings, HttpClient::with_tls(tls, Reach::Any), clock, entropy)?)))
    }

    pub fn nats(settings: &TargetSettings, tls: ClientConfig, entropy: Arc<dyn Entropy>) -> Result<Self, TargetError> {
        Ok(Self::Nats(Pool::new(), Nats::new(settings, tls.into(), entropy)?))
    }

    pub fn kafka(settings: &TargetSettings, tls: ClientConfig, clock: Arc<dyn Clock>) -> Result<Self, TargetError> {
        Ok(Self::Kafka(Pool::new(), Kafka::new(settings, tls.into(), clock)?))
    }

    /// Checks the address and the credentials.
    pub async fn test(&self) -> Result<(), TargetError> {
        match self {
            Self::Sink(sink) => sink.post(TEST_EVENT.into()).await,
            Self::Webhook(webhook) => webhook.test().await,
            Self::Nats(_, nats) => in_time(async { nats.test(&mut nats.connect().await?).await }).await,
            Self::Kafka(_, kafka) => in_time(async { kafka.connect().await.map(drop) }).await,
        }
    }

    /// Sends events of one bucket in order. After an error, some of them may have arrived.
    pub async fn publish(&self, bucket: &str, messages: &[Message]) -> Result<(), TargetError> {
        match self {
            Self::Sink(sink) => sink.post(document(messages)).await,
            Self::Webhook(webhook) => webhook.publish(messages).await,
            Self::Nats(pool, nats) => {
                let mut connection = pool.take(nats.connect()).await?;
                in_time(nats.publish(&mut connection, messages)).await.map(|()| pool.put(connection))
            }
            Self::Kafka(pool, kafka) => {
                let mut connection = pool.take(kafka.connect()).await?;
                in_time(kafka.publish(&mut connection, bucket, messages)).await.map(|()| pool.put(connection))
            }
        }
    }
}

pub(crate) async fn in_time<T>(request: impl Future<Output = Result<T, TargetError>>) -> Result<T, TargetError> {
    let timed_out = |_| TargetError::unavailable(format!("timed out after {TIMEOUT:?}"));
    tokio::time::timeout(TIMEOUT, Box::pin(request)).await.map_err(timed_out)?
}

/// The idle connections to a broker. There are at most as many as there were concurrent batches.
pub(crate) struct Pool<C>(Mutex<Vec<(C, Instant)>>);

impl<C> Pool<C> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    async fn take(&self, connect: impl Future<Output = Result<C, TargetError>>) -> Result<C, TargetError> {
        let idle = {
            let mut idle = self.0.lock();
            idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
            idle.pop()
        };
        match idle {
            Some((connection, _)) => Ok(connection),
            None => in_time(connect).await,
        }
    }

    fn put(&self, connection: C) {
        self.0.lock().push((connection, Instant::now()));
    }
}
