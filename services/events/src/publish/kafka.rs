//! Produces events to a Kafka topic. All events of a bucket go to one partition, which keeps them in order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::Clock;
use cairn_s3_client::redact;
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;
use rustls::ClientConfig;

use super::{Message, document};
use crate::error::TargetError;
use crate::settings::{BrokerUrl, TargetSettings};

/// The largest response is the metadata of all topics.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// How long the client retries by itself, for example while a partition changes its leader.
const RETRY_DEADLINE: Duration = Duration::from_secs(1);

pub(crate) struct Kafka {
    url: BrokerUrl,
    sasl: Option<SaslConfig>,
    password: Option<String>,
    tls: Arc<ClientConfig>,
    clock: Arc<dyn Clock>,
}

pub(crate) struct Connection {
    client: Client,
    /// Not empty.
    partitions: Vec<i32>,
    producers: BTreeMap<i32, PartitionClient>,
}

impl Kafka {
    pub fn new(settings: &TargetSettings, tls: Arc<ClientConfig>, clock: Arc<dyn Clock>) -> Result<Self, TargetError> {
        let credentials = settings.user.clone().zip(settings.secret.clone());
        let sasl = match (settings.sasl.as_deref(), credentials.map(|(user, secret)| Credentials::new(user, secret))) {
            (None, None) => None,
            (None | Some("plain"), Some(credentials)) => Some(SaslConfig::Plain(credentials)),
            (Some("scram-sha-256"), Some(credentials)) => Some(SaslConfig::ScramSha256(credentials)),
            (Some("scram-sha-512"), Some(credentials)) => Some(SaslConfig::ScramSha512(credentials)),
            (Some(_), _) => {
                let reason = "the SASL mechanism must be plain, scram-sha-256 or scram-sha-512, and needs a user";
                return Err(TargetError::invalid(reason));
            }
        };
        Ok(Self { url: BrokerUrl::kafka(&settings.url)?, sasl, password: settings.secret.clone(), tls, clock })
    }

    pub async fn connect(&self) -> Result<Connection, TargetError> {
        let mut builder = ClientBuilder::new(self.url.servers.clone())
            .client_id("cairn")
            .max_message_size(RESPONSE_BYTES_MAX)
            .backoff_config(BackoffConfig { deadline: Some(RETRY_DEADLINE), ..BackoffConfig::default() });
        if self.url.is_tls {
            builder = builder.tls_config(self.tls.clone());
        }
        if let Some(sasl) = &self.sasl {
            builder = builder.sasl_config(sasl.clone());
        }
        let client = builder
            .build()
            .await
            .map_err(|error| TargetError::unavailable(redact(&error.to_string(), &self.password)))?;
        let topics = client.list_topics().await.map_err(classify)?;
        let topic = topics.into_iter().find(|topic| topic.name == self.url.topic && !topic.partitions.is_empty());
        let missing = format!("the topic {} does not exist, or this user may not write to it", self.url.topic);
        let partitions = topic.ok_or(TargetError::Unavailable(missing))?.partitions.into_iter().collect();
        Ok(Connection { client, partitions, producers: BTreeMap::new() })
    }

    /// Returns when all in-sync replicas have the events.
    pub async fn publish(
        &self,
        Connection { client, partitions, producers }: &mut Connection,
        bucket: &str,
        messages: &[Message],
    ) -> Result<(), TargetError> {
        let [a, b, c, d, ..] = *blake3::hash(bucket.as_bytes()).as_bytes();
        let partition = partitions[u32::from_be_bytes([a, b, c, d]) as usize % partitions.len()];
        let producer = match producers.entry(partition) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => {
                let opened = client.partition_client(&self.url.topic, partition, UnknownTopicHandling::Error).await;
                vacant.insert(opened.map_err(classify)?)
            }
        };
        let timestamp = DateTime::from_timestamp_millis(self.clock.wall().as_millis() as i64).unwrap_or_default();
        let record = |message: &Message| Record {
            key: Some(bucket.into()),
            value: Some(document(slice::from_ref(message)).into()),
            headers: BTreeMap::from([("id".to_owned(), message.id.clone().into())]),
            timestamp,
        };
        let produced = producer.produce(messages.iter().map(record).collect(), Compression::NoCompression).await;
        produced.map(drop).map_err(classify)
    }
}

fn classify(error: Error) -> TargetError {
    match error {
        Error::ServerError {
            protocol_error: reason @ (ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge),
            ..
        } => TargetError::Refused(format!("the broker reports: {reason}")),
        error => TargetError::unavailable(error),
    }
}
