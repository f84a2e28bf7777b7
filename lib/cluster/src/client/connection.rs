//! One authenticated client connection. It carries one call at a time and is discarded after any error.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Entropy, NodeId};
use futures::StreamExt as _;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};

use crate::call::{Call, CallError, CallResponse, ConnectError, Target};
use crate::class::Class;
use crate::guarded_io::GuardedIo;
use crate::handshake::keyring::Keys;
use crate::handshake::{
    Authenticated, ConnectionKey, HandshakeError, HandshakeKey, HandshakeRejection, Keyring, initiate,
};
use crate::inbound::Inbound;
use crate::link::{Links, NextMessage, Pacer};
use crate::mac::MessageMac;
use crate::message::Payload;
use crate::network::Network;
use crate::outbound::{Envelope, Outbound};
use crate::server::{HANDSHAKE_TIMEOUT, IDLE_TIMEOUT};
use crate::service::Declined;

/// The time limit for connecting, even if the caller's deadline is later. A powered-off machine never refuses a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The local node's id, keys and environment, shared by all outgoing connections.
#[derive(Debug)]
pub(super) struct Identity {
    pub node: NodeId,
    pub keys: Arc<Keyring>,
    pub network: Arc<dyn Network>,
    pub entropy: Arc<dyn Entropy>,
    pub links: Links,
}

#[derive(Debug)]
pub(super) struct Connection {
    target: Target,
    class: Class,
    peer: NodeId,
    sender: SendRequest<Outbound>,
    links: Links,
    next_message: NextMessage,
    requests: MessageMac,
    responses: MessageMac,
    last_used: Instant,
    /// The key used in the handshake, and the key set that was current at that time.
    handshake_key: HandshakeKey,
    key_set: Arc<Keys>,
    keyring: Arc<Keyring>,
}

pub(super) enum CallOutcome {
    /// The response, and the connection if it can be reused. A connection is not reused after a streamed request or response.
    Completed(CallResponse, Option<Connection>),
    /// The connection had closed while idle. Nothing was sent, so the call is returned for a retry.
    Unsent(Call),
}

impl Connection {
    /// Connects and performs the handshake, trying each accepted key in turn because the peer may not have the newest.
    ///
    /// The next key is tried if the peer closes the connection silently, which it does for an unknown key (or when it is
    /// overloaded with handshakes). A timeout or an I/O error implies nothing about the key, so it ends the attempt.
    pub(super) async fn open(
        identity: &Identity,
        target: Target,
        address: std::net::SocketAddr,
        class: Class,
        deadline: Instant,
    ) -> Result<Self, CallError> {
        loop {
            let keys = identity.keys.current();
            let (mut retired_count, mut last) = (0, None);
            for key in &keys.accepted {
                let error = match Self::open_with(identity, (&keys, key), target, address, class, deadline).await? {
                    Ok(connection) => {
                        identity.keys.mark_accepted();
                        return Ok(connection);
                    }
                    Err(HandshakeError::Rejected { rejection: HandshakeRejection::RetiredSecret, .. }) => {
                        retired_count += 1;
                        CallError::Rejected(target, HandshakeRejection::RetiredSecret)
                    }
                    Err(HandshakeError::Rejected { rejection, .. }) => {
                        identity.keys.observe(rejection);
                        return Err(CallError::Rejected(target, rejection));
                    }
                    Err(HandshakeError::Closed) => CallError::Unreachable(target, ConnectError::ClosedInHandshake),
                    // This I/O error can be a refused certificate: in TLS 1.3, a client learns of that only on its first read.
                    Err(HandshakeError::Io(error)) => return Err(CallError::Unreachable(target, error.into())),
                    Err(error) => {
                        return Err(CallError::Unreachable(target, ConnectError::Other(error.to_string().into())));
                    }
                };
                last = Some(error);
            }
            if !Arc::ptr_eq(&keys, &identity.keys.current()) {
                // The keys were replaced in the meantime, so the rejections are out of date.
                continue;
            }
            if retired_count > 0 {
                identity.keys.mark_retired(retired_count == keys.accepted.len());
            }
            return Err(last.expect("the keyring is never empty"));
        }
    }

    /// Connects with one key. The inner error is from the handshake.
    async fn open_with(
        identity: &Identity,
        (keys, key): (&Arc<Keys>, &ConnectionKey),
        target: Target,
        address: std::net::SocketAddr,
        class: Class,
        deadline: Instant,
    ) -> Result<Result<Self, HandshakeError>, CallError> {
        let unreachable = |reason: &dyn std::fmt::Display| {
            CallError::Unreachable(target, ConnectError::Other(reason.to_string().into()))
        };
        let step_deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
        let mut stream = timeout_at(step_deadline, identity.network.connect(address))
            .await
            .map_err(|_| unreachable(&"connection timed out"))?
            .map_err(|error| CallError::Unreachable(target, error.into()))?;
        let expected = match target {
            Target::Node(node) => Some(node),
            Target::Address(_) => None,
        };
        let handshake =
            initiate(&mut stream, key, identity.keys.local(identity.node), expected, class, &*identity.entropy);
        let step_deadline = deadline.min(Instant::now() + HANDSHAKE_TIMEOUT);
        let handshake_result = timeout_at(step_deadline, handshake).await.unwrap_or(Err(HandshakeError::TimedOut));
        let Authenticated { peer, keys: session, handshake_key, .. } = match handshake_result {
            Ok(handshake_result) => handshake_result,
            Err(error) => return Ok(Err(error)),
        };
        let (links, next_message) = (identity.links.clone(), NextMessage::default());
        let pacer = Pacer::new(links.clone(), peer, class, next_message.clone());
        let io = TokioIo::new(GuardedIo::new(stream, None, pacer));
        let (sender, connection) = http1::Builder::new()
            .max_headers(8)
            .handshake::<_, Outbound>(io)
            .await
            .map_err(|error| unreachable(&error))?;
        // The task ends when the stream closes, or when the sender is dropped and no call is in progress.
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%peer, %class, %error, "connection closed");
            }
        });
        let (requests, responses) = (MessageMac::first(session.initiator), MessageMac::first(session.responder));
        let (key_set, keyring) = (keys.clone(), identity.keys.clone());
        let last_used = Instant::now();
        Ok(Ok(Self {
            target,
            class,
            peer,
            sender,
            links,
            next_message,
            requests,
            responses,
            last_used,
            handshake_key,
            key_set,
            keyring,
        }))
    }

    /// Whether the connection appears able to carry another call. If its key has been superseded, the peer is about to
    /// close it.
    pub(super) fn is_usable(&self) -> bool {
        let keys = self.keyring.current();
        let key_is_current =
            Arc::ptr_eq(&keys, &self.key_set) || *keys.accepted[0].handshake_key() == self.handshake_key;
        key_is_current && !self.sender.is_closed() && self.last_used.elapsed() < IDLE_TIMEOUT / 2
    }

    /// Sends a call and waits for the response. Dropping the future closes the connection.
    pub(super) async fn call(mut self, call: Call, deadline: Instant) -> Result<CallOutcome, CallError> {
        let unverified = matches!(call.body, Payload::Unverified(_));
        assert!(!unverified || self.class == Class::Bulk, "chunks must use the bulk class");
        let target = self.target;
        let started = Instant::now();
        let timeout = deadline.saturating_duration_since(started);
        let timed_out = || CallError::TimedOut(target, timeout);
        if timeout_at(deadline, self.sender.ready()).await.is_err() || self.sender.is_closed() {
            return Ok(CallOutcome::Unsent(call));
        }
        let address = Envelope {
            service: call.service.0,
            method: call.method.0,
            status: 0,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        };
        let streams = matches!(call.body, Payload::Frames(_));
        self.next_message.announce(&call.body);
        let body = Outbound::new(address, self.requests.advance(), call.head, call.body, None);
        let mut request = hyper::Request::new(body);
        *request.method_mut() = hyper::Method::POST;
        let lost = |reason: &dyn std::fmt::Display| CallError::ConnectionLost(target, Arc::from(reason.to_string()));
        let http_response = timeout_at(deadline, self.sender.send_request(request)).await.map_err(|_| timed_out())?;
        // hyper's top-level error messages are not specific enough, so include the chain of causes.
        let http_response = http_response.map_err(|error| lost(&format!("{:#}", anyhow::Error::from(error))))?;
        if http_response.status() != hyper::StatusCode::OK {
            return Err(lost(&"the peer is an HTTP server but not a Cairn node"));
        }
        let receiving = Inbound::read(http_response.into_body(), self.responses.advance(), None, |_| Ok(()));
        let message = timeout_at(deadline, receiving).await.map_err(|_| timed_out())?.map_err(|error| lost(&error))?;
        if let Some(declined) = Declined::from_status(message.preamble.status) {
            return Err(CallError::Declined(target, declined));
        }
        self.last_used = Instant::now();
        self.links.record_call(self.peer, self.last_used - started);
        let response = CallResponse { from: self.peer, head: message.head, body: message.payload };
        Ok(match response.body {
            // Keep the connection alive until the stream is dropped.
            Payload::Frames(frames) => {
                let connection = self;
                let frames = frames.inspect(move |_| _ = &connection).boxed();
                CallOutcome::Completed(CallResponse { body: Payload::Frames(frames), ..response }, None)
            }
            body => CallOutcome::Completed(CallResponse { body, ..response }, (!streams).then_some(self)),
        })
    }
}
