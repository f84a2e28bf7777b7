//! A publisher for NATS JetStream, which needs only this much of the protocol:
//!
//! ```text
//! <- INFO   [TLS handshake]   -> CONNECT, SUB inbox, PING   <- PONG
//! -> HPUB for each event      <- MSG with the stream's acknowledgment for each
//! ```

use std::slice;
use std::sync::Arc;

use cairn_core::Entropy;
use cairn_s3_client::quote;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{Message, TEST_EVENT, document};
use crate::error::TargetError;
use crate::settings::{BrokerUrl, TargetSettings};

/// The size limit of a line or a message from the server.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// JetStream's code for a message that exceeds the stream's limit.
const MESSAGE_TOO_LARGE: u64 = 10054;

pub(crate) struct Nats {
    url: BrokerUrl,
    /// The argument of `CONNECT`, with the credentials.
    options: String,
    secrets: Arc<[String]>,
    tls: TlsConnector,
    entropy: Arc<dyn Entropy>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// The subject of the acknowledgments.
    inbox: String,
    payload_bytes_max: u64,
    secrets: Arc<[String]>,
}

impl Nats {
    pub fn new(
        settings: &TargetSettings,
        tls: Arc<ClientConfig>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, TargetError> {
        let options = json!({
            "name": "cairn", "verbose": false, "headers": true, "no_responders": true,
            "user": settings.user, "pass": settings.secret, "auth_token": settings.token,
        });
        let secrets = settings.secret.iter().chain(&settings.token).cloned().collect();
        Ok(Self {
            url: BrokerUrl::nats(&settings.url)?,
            options: options.to_string(),
            secrets,
            tls: tls.into(),
            entropy,
        })
    }

    /// Connects to the first server that accepts.
    pub async fn connect(&self) -> Result<Connection, TargetError> {
        let connecting = self.url.servers.iter().map(|server| Box::pin(self.connect_to(server)));
        futures::future::select_ok(connecting).await.map(|(connection, _)| connection)
    }

    async fn connect_to(&self, server: &str) -> Result<Connection, TargetError> {
        let tcp = TcpStream::connect(server).await.map_err(TargetError::unavailable)?;
        tcp.set_nodelay(true).map_err(TargetError::unavailable)?;
        let inbox = format!("_INBOX.{:032x}", self.entropy.next_u128());
        let mut connection = Connection {
            stream: BufReader::new(Box::new(tcp)),
            inbox,
            payload_bytes_max: 0,
            secrets: self.secrets.clone(),
        };
        let info = connection.read_line().await?;
        let info: Value = info.strip_prefix("INFO").and_then(|it| serde_json::from_str(it).ok()).ok_or_else(garbage)?;
        connection.payload_bytes_max = info["max_payload"].as_u64().ok_or_else(garbage)?;
        if self.url.is_tls {
            let host = server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned()).map_err(TargetError::invalid)?;
            let stream = self.tls.connect(name, connection.stream.into_inner()).await;
            connection.stream = BufReader::new(Box::new(stream.map_err(TargetError::unavailable)?));
        } else if info["tls_required"] == true {
            return Err(TargetError::unavailable("the server requires TLS; use a URL that starts with nats+tls://"));
        }
        connection.write(&format!("CONNECT {}\r\nSUB {} 1\r\nPING\r\n", self.options, connection.inbox)).await?;
        if connection.read_command().await? == "PONG" { Ok(connection) } else { Err(garbage()) }
    }

    pub async fn test(&self, connection: &mut Connection) -> Result<(), TargetError> {
        let id = format!("test.{:016x}", self.entropy.next_u64());
        self.send(connection, vec![(&id, TEST_EVENT.into())]).await
    }

    pub async fn publish(&self, connection: &mut Connection, messages: &[Message]) -> Result<(), TargetError> {
        self.send(connection, messages.iter().map(|it| (&*it.id, document(slice::from_ref(it)))).collect()).await
    }

    async fn send(&self, connection: &mut Connection, payloads: Vec<(&str, String)>) -> Result<(), TargetError> {
        let (subject, mut commands) = (&self.url.topic, String::new());
        for (id, payload) in &payloads {
            let headers = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n");
            let (inbox, total) = (&connection.inbox, headers.len() + payload.len());
            if total as u64 > connection.payload_bytes_max {
                return Err(TargetError::Refused(format!("{total} bytes exceed the server's max_payload")));
            }
            commands += &format!("HPUB {subject} {inbox} {} {total}\r\n{headers}{payload}\r\n", headers.len());
        }
        connection.write(&commands).await?;
        for _ in &payloads {
            connection.read_acknowledgment(subject).await?;
        }
        Ok(())
    }
}

impl Connection {
    async fn write(&mut self, commands: &str) -> Result<(), TargetError> {
        self.stream.write_all(commands.as_bytes()).await.map_err(TargetError::unavailable)?;
        self.stream.flush().await.map_err(TargetError::unavailable)
    }

    async fn read_line(&mut self) -> Result<String, TargetError> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(INPUT_BYTES_MAX as u64);
        if limited.read_until(b'\n', &mut line).await.map_err(TargetError::unavailable)? == 0 {
            return Err(TargetError::unavailable("the server closed the connection"));
        }
        line.strip_suffix(b"\r\n").and_then(|line| String::from_utf8(line.to_vec()).ok()).ok_or_else(garbage)
    }

    /// Returns the next line that responds to a request.
    async fn read_command(&mut self) -> Result<String, TargetError> {
        loop {
            let line = self.read_line().await?;
            match line.split_once(' ').unwrap_or((&line, "")) {
                ("PING", _) => self.write("PONG\r\n").await?,
                ("INFO" | "+OK", _) => {}
                ("-ERR", reason) => return Err(TargetError::Unavailable(self.reported(reason))),
                _ => return Ok(line),
            }
        }
    }

    async fn read_acknowledgment(&mut self, subject: &str) -> Result<(), TargetError> {
        let line = self.read_command().await?;
        let length = line.rsplit(' ').next().and_then(|length| length.parse::<usize>().ok());
        let mut message = vec![0; length.filter(|length| *length <= INPUT_BYTES_MAX).ok_or_else(garbage)? + 2];
        self.stream.read_exact(&mut message).await.map_err(TargetError::unavailable)?;
        if message.starts_with(b"NATS/1.0 503") {
            return Err(TargetError::unavailable(format!("no JetStream stream stores the subject {subject}")));
        }
        let response: Value = serde_json::from_slice(&message).map_err(|_| garbage())?;
        match response["error"]["description"].as_str().map(|reason| self.reported(reason)) {
            Some(reason) if response["error"]["err_code"] == MESSAGE_TOO_LARGE => Err(TargetError::Refused(reason)),
            Some(reason) => Err(TargetError::Unavailable(reason)),
            None if response["error"].is_null() && response["seq"].is_u64() => Ok(()),
            None => Err(garbage()),
        }
    }

    fn reported(&self, reason: &str) -> String {
        format!("the server reports: {}", quote(reason, &*self.secrets))
    }
}

fn garbage() -> TargetError {
    TargetError::unavailable("the response is not that of a NATS server with JetStream")
}
