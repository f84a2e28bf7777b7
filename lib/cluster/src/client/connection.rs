//! One authenticated client connection. It carries one call at a time and is discarded after any error.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Entropy, NodeId};
use futures::StreamExt as _;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};

use crate::call::{Answer, Call, CallError, Target};
use crate::class::Class;
use crate::greeting::keyring::Keys;
use crate::greeting::{ConnectionKey, GreetError, Greeted, GreetingKey, Keyring, Refusal, greet};
use crate::guarded_io::GuardedIo;
use crate::inbound::Inbound;
use crate::message::Payload;
use crate::network::Network;
use crate::outbound::{Address, Outbound};
use crate::seal::Seal;
use crate::server::{GREETING_PATIENCE, IDLE_PATIENCE};
use crate::service::Declined;

/// Applies even if the caller's deadline is later, because a powered-off machine never responds.
const CONNECT_PATIENCE: Duration = Duration::from_secs(3);

/// The local node's id, keys and environment, shared by all outgoing connections.
#[derive(Debug)]
pub(super) struct Identity {
    pub node: NodeId,
    pub keys: Arc<Keyring>,
    pub network: Arc<dyn Network>,
    pub entropy: Arc<dyn Entropy>,
}

#[derive(Debug)]
pub(super) struct Connection {
    target: Target,
    class: Class,
    peer: NodeId,
    sender: SendRequest<Outbound>,
    requests: Seal,
    answers: Seal,
    used: Instant,
    /// The key used in the handshake, and the key set that was current at that time.
    under: GreetingKey,
    among: Arc<Keys>,
    keyring: Arc<Keyring>,
}

pub(super) enum Called {
    /// The response, and the connection if it can be reused. It cannot after a streamed request or response.
    Answered(Answer, Option<Connection>),
    /// The connection had closed while idle. Nothing was sent, so the call is returned for a retry.
    Unsent(Call),
}

impl Connection {
    /// Connects and performs the handshake, trying each accepted key in turn because the peer may not have the newest.
    ///
    /// A peer that does not know a key closes the connection silently, as does a peer that is overloaded with
    /// handshakes. A timeout or an I/O error implies nothing about the key, so no further key is tried.
    pub(super) async fn open(
        identity: &Identity,
        target: Target,
        address: std::net::SocketAddr,
        class: Class,
        deadline: Instant,
    ) -> Result<Self, CallError> {
        loop {
            let keys = identity.keys.current();
            let (mut old, mut last) = (0, None);
            for key in &keys.accepted {
                let error = match Self::open_with(identity, (&keys, key), target, address, class, deadline).await? {
                    Ok(connection) => {
                        identity.keys.mark_accepted();
                        return Ok(connection);
                    }
                    Err(GreetError::Refused { refusal: Refusal::OldSecret, .. }) => {
                        old += 1;
                        CallError::Refused(target, Refusal::OldSecret)
                    }
                    Err(GreetError::Refused { refusal, .. }) => return Err(CallError::Refused(target, refusal)),
                    Err(error @ GreetError::Silence) => CallError::Unreachable(target, Arc::from(error.to_string())),
                    Err(error) => return Err(CallError::Unreachable(target, Arc::from(error.to_string()))),
                };
                last = Some(error);
            }
            if !Arc::ptr_eq(&keys, &identity.keys.current()) {
                // The keys were replaced in the meantime, so the rejections are out of date.
                continue;
            }
            if old > 0 {
                identity.keys.mark_old(old == keys.accepted.len());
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
    ) -> Result<Result<Self, GreetError>, CallError> {
        let unreachable = |why: &dyn std::fmt::Display| CallError::Unreachable(target, Arc::from(why.to_string()));
        let soon = deadline.min(Instant::now() + CONNECT_PATIENCE);
        let mut stream = timeout_at(soon, identity.network.connect(address))
            .await
            .map_err(|_| unreachable(&"connection timed out"))?
            .map_err(|error| unreachable(&error))?;
        let expected = match target {
            Target::Node(node) => Some(node),
            Target::At(_) => None,
        };
        let greeting = greet(&mut stream, key, identity.node, expected, class, &*identity.entropy);
        let soon = deadline.min(Instant::now() + GREETING_PATIENCE);
        let greeted = timeout_at(soon, greeting).await.unwrap_or(Err(GreetError::Late));
        let Greeted { peer, keys: session, under, .. } = match greeted {
            Ok(greeted) => greeted,
            Err(error) => return Ok(Err(error)),
        };
        let io = TokioIo::new(GuardedIo::new(stream, None));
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
        let (requests, answers) = (Seal::first(session.caller), Seal::first(session.answerer));
        let (among, keyring) = (keys.clone(), identity.keys.clone());
        let used = Instant::now();
        Ok(Ok(Self { target, class, peer, sender, requests, answers, used, under, among, keyring }))
    }

    /// Whether the connection appears able to carry another call. If its key has been superseded, the peer is about to
    /// close it.
    pub(super) fn usable(&self) -> bool {
        let keys = self.keyring.current();
        let lasts = Arc::ptr_eq(&keys, &self.among) || *keys.accepted[0].greeting() == self.under;
        lasts && !self.sender.is_closed() && self.used.elapsed() < IDLE_PATIENCE / 2
    }

    /// Sends a call and waits for the response. Dropping the future closes the connection.
    pub(super) async fn call(mut self, call: Call, deadline: Instant) -> Result<Called, CallError> {
        let unproven = matches!(call.body, Payload::Unproven(_));
        assert!(!unproven || self.class == Class::Bulk, "chunks must use the bulk class");
        let target = self.target;
        let begun = Instant::now();
        let patience = deadline.saturating_duration_since(begun);
        let late = || CallError::Late(target, patience);
        if timeout_at(deadline, self.sender.ready()).await.is_err() || self.sender.is_closed() {
            return Ok(Called::Unsent(call));
        }
        let address = Address {
            service: call.service.0,
            method: call.method.0,
            status: 0,
            patience_ms: u32::try_from(patience.as_millis()).unwrap_or(u32::MAX),
        };
        let streams = matches!(call.body, Payload::Frames(_));
        let body = Outbound::new(address, self.requests.take(), call.head, call.body, None);
        let mut request = hyper::Request::new(body);
        *request.method_mut() = hyper::Method::POST;
        let lost = |why: &dyn std::fmt::Display| CallError::Lost(target, Arc::from(why.to_string()));
        let answered = timeout_at(deadline, self.sender.send_request(request)).await.map_err(|_| late())?;
        let answered = answered.map_err(|error| lost(&Causes(&error)))?;
        if answered.status() != hyper::StatusCode::OK {
            return Err(lost(&"the peer is an HTTP server but not a Cairn node"));
        }
        let taking = Inbound::take(answered.into_body(), self.answers.take(), None, |_| Ok(()));
        let taken = timeout_at(deadline, taking).await.map_err(|_| late())?.map_err(|error| lost(&error))?;
        if let Some(declined) = Declined::from_status(taken.preamble.status) {
            return Err(CallError::Declined(target, declined));
        }
        self.used = Instant::now();
        let answer = Answer { from: self.peer, head: taken.head, body: taken.payload };
        Ok(match answer.body {
            // Keep the connection alive until the stream is dropped.
            Payload::Frames(frames) => {
                let connection = self;
                let frames = frames.inspect(move |_| _ = &connection).boxed();
                Called::Answered(Answer { body: Payload::Frames(frames), ..answer }, None)
            }
            body => Called::Answered(Answer { body, ..answer }, (!streams).then_some(self)),
        })
    }
}

/// Displays an error with its sources, since hyper's top-level messages are not specific enough.
struct Causes<'a>(&'a dyn std::error::Error);

impl std::fmt::Display for Causes<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)?;
        let mut cause = self.0.source();
        while let Some(error) = cause {
            write!(f, ": {error}")?;
            cause = error.source();
        }
        Ok(())
    }
}
