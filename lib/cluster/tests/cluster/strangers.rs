//! Tests that a peer without the cluster secret gets nothing but a closed connection. Attackers use raw sockets; the
//! real client is used only to produce traffic to record or modify.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::call::{Call, CallError};
use cairn_cluster::class::Class;
use cairn_cluster::handshake::keyring::Keys;
use cairn_cluster::handshake::{HANDSHAKE_BYTES, HandshakeRejection};
use cairn_cluster::message::Payload;
use cairn_cluster::server::HANDSHAKE_TIMEOUT;
use cairn_cluster::service::{Method, ServiceId};
use cairn_core::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::support::proxy::{Proxy, Tamper, unchanged};
use crate::support::{CALL_TIMEOUT, Echo, Node, SECRET, loopback};

fn echo_call(body: &[u8]) -> Call {
    let body = Payload::Authenticated(Bytes::copy_from_slice(body));
    Call::new(ServiceId::CONTROL, Method(Echo::ECHO), &b"ask"[..]).with_body(body)
}

/// Sends bytes and reads until the peer closes the connection.
async fn send_raw(address: SocketAddr, parts: &[&[u8]]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    for part in parts {
        if stream.write_all(part).await.is_err() {
            break;
        }
    }
    let mut received = Vec::new();
    // A reset also counts as closed.
    let _ = timeout(CALL_TIMEOUT, stream.read_to_end(&mut received)).await.expect("the connection is closed");
    received
}

#[tokio::test]
async fn invalid_handshake_gets_no_reply() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let at = node.listener.address();
    let http = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".repeat(8);
    let inputs: [&[u8]; 4] = [&http, &[0; 500], b"CairnNet and then nothing that makes sense".as_slice(), &[0xFF; 96]];
    for input in inputs {
        if input.len() >= HANDSHAKE_BYTES {
            assert_eq!(send_raw(at, &[input]).await, b"", "{input:?}");
        }
    }
    assert_eq!(node.listener.counts().requests, 0);
    assert!(node.listener.counts().failed_handshakes >= 3);
}

#[tokio::test]
async fn idle_connections_from_many_addresses_do_not_block_node() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let mut silent = Vec::new();
    for number in 0..300 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, (number % 100) as u8 + 2], 0))).unwrap();
        silent.push(socket.connect(node.listener.address()).await.unwrap());
    }
    peer.add_peer(&node);
    peer.pool.call(node.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn different_secret_is_rejected_in_both_directions() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let other = Node::tcp_at(NodeId(2), loopback(), &[8; 32]).await;
    for (from, to) in [(&node, &other), (&other, &node)] {
        from.add_peer(to);
        let error = from.pool.call(to.id, Class::Control, echo_call(b""), CALL_TIMEOUT).await.unwrap_err();
        assert!(matches!(error, CallError::Unreachable(..)), "{error}");
        assert!(error.to_string().contains("another secret"), "{error}");
        assert_eq!(to.listener.counts().requests, 0);
    }
}

#[tokio::test]
async fn slow_handshake_times_out_without_blocking_others() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    peer.add_peer(&node);
    let started = Instant::now();
    let at = node.listener.address();
    let trickle = async {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let mut received = [0; 1];
        loop {
            // Send bytes too slowly to complete a handshake.
            let _ = stream.write_all(b"C").await;
            match timeout(Duration::from_millis(300), stream.read(&mut received)).await {
                Err(_) => {}
                Ok(Ok(0) | Err(_)) => return started.elapsed(),
                Ok(Ok(_)) => panic!("an unauthenticated peer received data"),
            }
        }
    };
    let silent: Vec<TcpStream> = {
        let mut silent = Vec::new();
        for _ in 0..200 {
            silent.push(TcpStream::connect(at).await.unwrap());
        }
        silent
    };
    let call = peer.pool.call(node.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT);
    let (closed_after, response) = tokio::join!(trickle, call);
    response.unwrap();
    assert!(closed_after < HANDSHAKE_TIMEOUT + Duration::from_secs(4), "{closed_after:?}");
    drop(silent);
}

#[tokio::test]
async fn replayed_connection_gets_no_response() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let proxy = Proxy::start(node.listener.address(), unchanged()).await;
    peer.pool.set_address(node.id, proxy.address);
    peer.pool.call(node.id, Class::Control, echo_call(b"once"), CALL_TIMEOUT).await.unwrap();
    assert_eq!(node.listener.counts().requests, 1);
    let whole = proxy.recorded(0);
    assert!(whole.len() > HANDSHAKE_BYTES + 32 + 50, "the whole call was recorded");
    let received = send_raw(node.listener.address(), &[&whole]).await;
    // A replayed hello receives a welcome, but nothing more.
    assert!(received.len() <= HANDSHAKE_BYTES, "{} bytes", received.len());
    assert_eq!(node.listener.counts().requests, 1, "the request was executed once");
    // Nothing is executed either if each side's bytes are reflected back to its own listener.
    assert_eq!(send_raw(node.listener.address(), &[&proxy.recorded(1)]).await, b"");
    let received = send_raw(peer.listener.address(), &[&whole]).await;
    assert!(received.len() <= HANDSHAKE_BYTES);
    assert_eq!(peer.listener.counts().requests, 0, "a reflected request was not executed");
}

/// Makes a call through a proxy that applies `change`, and asserts that any response is correct. Returns the result,
/// the number of requests executed and the bytes sent by the server.
async fn tampered(change: Tamper) -> (Result<(), CallError>, u64, Vec<u8>) {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let proxy = Proxy::start(node.listener.address(), change).await;
    peer.pool.set_address(node.id, proxy.address);
    let response = peer.pool.call(node.id, Class::Control, echo_call(&[5; 3000]), Duration::from_secs(5)).await;
    let response = response.map(|response| {
        assert_eq!(&response.head[..], b"ask");
        assert!(matches!(response.body, Payload::Authenticated(body) if body[..] == [5; 3000]));
    });
    (response, node.listener.counts().requests, proxy.recorded(1))
}

#[tokio::test]
async fn modified_request_or_response_is_rejected() {
    let offsets = [3, 20, 40, 70, 95, 100, 125, 130, 160, 185, 190, 200, 210, 230, 250, 900, 2500];
    // The cases run at once, because some of them end only with a timeout.
    let cases =
        [0, 1].into_iter().flat_map(|direction| offsets.map(|at| assert_modification_is_rejected(direction, at)));
    futures::future::join_all(cases).await;
}

async fn assert_modification_is_rejected(direction: usize, at: usize) {
    let change: Tamper = Arc::new(move |direction_seen, passed, bytes| {
        if direction_seen == direction && (passed..passed + bytes.len()).contains(&at) {
            bytes[at - passed] ^= 1;
        }
        true
    });
    let (response, requests, received) = tampered(change).await;
    if direction == 0 {
        // Some HTTP header bytes are insignificant (whitespace, letter case). Changing any other byte closes
        // the connection.
        let http = (128..190).contains(&at);
        assert!(response.is_err() && requests == 0 || http, "byte {at} of the request: {response:?}");
        if response.is_err() {
            assert!(received.len() <= HANDSHAKE_BYTES, "byte {at}: {:?}", String::from_utf8_lossy(&received));
        }
    } else {
        let http = (96..140).contains(&at);
        assert!(response.is_err() || http, "byte {at} of the response: {response:?}");
    }
}

#[tokio::test]
async fn truncated_connection_is_an_error_on_both_sides() {
    for direction in [0, 1] {
        for at in [10, 96, 120, 200, 300, 3000] {
            let change: Tamper = Arc::new(move |direction_seen, passed, bytes| {
                if direction_seen == direction && passed + bytes.len() > at {
                    bytes.truncate(at.saturating_sub(passed));
                    return false;
                }
                true
            });
            let (response, requests, _) = tampered(change).await;
            assert!(response.is_err(), "direction {direction}, cut at {at}");
            assert!(requests == 0 || direction == 1, "a request truncated at {at} was accepted");
        }
    }
}

fn requests(recorded: &[u8]) -> Vec<Vec<u8>> {
    let after_handshake = &recorded[HANDSHAKE_BYTES + 32..];
    let starts: Vec<usize> =
        (0..after_handshake.len()).filter(|at| after_handshake[*at..].starts_with(b"POST / ")).collect();
    let ends = starts.iter().skip(1).copied().chain([after_handshake.len()]);
    starts.iter().zip(ends).map(|(start, end)| after_handshake[*start..end].to_vec()).collect()
}

#[tokio::test]
async fn replayed_request_closes_connection() {
    // The proxy resends the first request, either instead of the second or after it.
    for behind in [false, true] {
        let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
        let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
        let first: Arc<Mutex<Vec<u8>>> = Arc::default();
        let change: Tamper = Arc::new(move |direction_seen, passed, bytes| {
            if direction_seen == 0 && bytes.starts_with(b"POST") && passed > HANDSHAKE_BYTES {
                let mut first = first.lock().unwrap();
                if first.is_empty() {
                    first.clone_from(bytes);
                } else if behind {
                    bytes.extend_from_slice(&first);
                } else {
                    bytes.clone_from(&first);
                }
            }
            true
        });
        let proxy = Proxy::start(node.listener.address(), change).await;
        peer.pool.set_address(node.id, proxy.address);
        peer.pool.call(node.id, Class::Control, echo_call(b"first!"), CALL_TIMEOUT).await.unwrap();
        let second = peer.pool.call(node.id, Class::Control, echo_call(b"second"), Duration::from_secs(5)).await;
        assert_eq!(second.is_ok(), behind, "{second:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(node.listener.counts().requests, if behind { 2 } else { 1 });
        assert_eq!(node.listener.counts().protocol_errors, 1, "the replay was detected");
        let sent = requests(&proxy.recorded(0));
        assert_eq!(sent.len(), 2, "the client sent each request once");
        let received = String::from_utf8_lossy(&proxy.recorded(1)).into_owned();
        assert!(!received.contains("400"), "no HTTP error page was sent");
    }
}

#[tokio::test]
async fn injected_bytes_get_no_error_page() {
    for injected in
        [&b"GET /secrets HTTP/1.1\r\n\r\n"[..], b"\0\0\0\0\r\n\r\n", b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n"]
    {
        let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
        let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
        let injected = injected.to_vec();
        let change: Tamper = Arc::new(move |direction_seen, passed, bytes| {
            if direction_seen == 0 && passed >= HANDSHAKE_BYTES + 32 {
                bytes.splice(..0, injected.iter().copied());
            }
            true
        });
        let proxy = Proxy::start(node.listener.address(), change).await;
        peer.pool.set_address(node.id, proxy.address);
        let lost = peer.pool.call(node.id, Class::Control, echo_call(b"x"), Duration::from_secs(5)).await.unwrap_err();
        assert!(lost.may_have_happened(), "{lost}");
        assert_eq!(node.listener.counts().requests, 0);
        assert_eq!(proxy.recorded(1).len(), HANDSHAKE_BYTES, "nothing but the welcome came back");
    }
}

#[tokio::test]
async fn modified_protocol_version_fails_authentication() {
    // Raise the version byte of the hello in transit. The unit tests of the handshake cover a peer that really has a newer
    // version.
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let change: Tamper = Arc::new(|direction_seen, passed, bytes| {
        if direction_seen == 0 && passed == 0 {
            bytes[9] += 1;
        }
        true
    });
    let proxy = Proxy::start(node.listener.address(), change).await;
    peer.pool.set_address(node.id, proxy.address);
    let error = peer.pool.call(node.id, Class::Control, echo_call(b""), CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(..)), "{error}");
    assert_eq!(proxy.recorded(1), b"");
}

/// The keys of a node during secret rotation.
fn keys(accepted: &[u8], retired: &[u8]) -> Keys {
    let of = |seed: &u8| crate::support::key(&[*seed; 32]);
    Keys {
        accepted: accepted.iter().map(of).collect(),
        discovery: Vec::new(),
        retired: retired.iter().map(|seed| of(seed).handshake_key().clone()).collect(),
    }
}

#[tokio::test]
async fn secret_rotation_keeps_connectivity_and_rejects_old_secret() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[1; 32]).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &[1; 32]).await;
    let stale_node = Node::tcp_at(NodeId(3), loopback(), &[1; 32]).await;
    let call = async |from: &Node, to: &Node| {
        from.pool.call(to.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT).await.map(drop)
    };
    for other in [&peer, &stale_node] {
        other.add_peer(&node);
        node.add_peer(other);
        call(other, &node).await.unwrap();
    }
    // Update one node at a time. Calls work in both directions after each step.
    for (updated, accepted, retired) in
        [(&node, &[2, 1][..], &[][..]), (&peer, &[2, 1], &[]), (&peer, &[2], &[1]), (&node, &[2], &[1])]
    {
        updated.keys.replace(keys(accepted, retired));
        call(&peer, &node).await.unwrap();
        call(&node, &peer).await.unwrap();
    }
    // `stale_node` still has the old secret. Its open connection is closed, and a new one is rejected as using a retired secret.
    let error = loop {
        match call(&stale_node, &node).await {
            // The call raced with the closing of the connection.
            Err(error) if error.may_have_happened() => {}
            response => break response.unwrap_err(),
        }
    };
    assert!(matches!(error, CallError::Rejected(_, HandshakeRejection::RetiredSecret)), "{error}");
    timeout(CALL_TIMEOUT, stale_node.keys.outdated()).await.expect("the node detects that it missed a rotation");
    assert!(timeout(Duration::from_millis(50), peer.keys.outdated()).await.is_err());
    assert!(call(&node, &stale_node).await.is_err());
}

#[tokio::test]
async fn failed_handshake_does_not_mark_secret_outdated() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[2; 32]).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &[2; 32]).await;
    // One node has not yet seen the last step of a rotation.
    node.keys.replace(keys(&[2], &[1]));
    peer.keys.replace(keys(&[2, 1], &[]));
    let garbled = AtomicBool::new(false);
    let change: Tamper = Arc::new(move |direction_seen, _, bytes| {
        if direction_seen == 1 && !garbled.swap(true, Ordering::Relaxed) {
            bytes[40] ^= 1;
        }
        true
    });
    let proxy = Proxy::start(node.listener.address(), change).await;
    peer.pool.set_address(node.id, proxy.address);
    let error = peer.pool.call(node.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(..)), "{error}");
    assert!(timeout(Duration::from_millis(50), peer.keys.outdated()).await.is_err());
    // Setting the address resets the backoff.
    peer.pool.set_address(node.id, proxy.address);
    peer.pool.call(node.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn dropped_handshake_does_not_mark_secret_outdated() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[2; 32]).await;
    let peer = Node::tcp_at(NodeId(2), loopback(), &[2; 32]).await;
    node.keys.replace(keys(&[2], &[1]));
    peer.keys.replace(keys(&[2, 1], &[]));
    // The first connection, with the new secret, is closed silently. The second, with the old secret, gets through.
    let dropped = AtomicBool::new(false);
    let change: Tamper = Arc::new(move |direction_seen, _, bytes| {
        let passes = direction_seen == 1 || dropped.swap(true, Ordering::Relaxed);
        if !passes {
            bytes.clear();
        }
        passes
    });
    let proxy = Proxy::start(node.listener.address(), change).await;
    let call = async || {
        // Setting the address resets the backoff.
        peer.pool.set_address(node.id, proxy.address);
        peer.pool.call(node.id, Class::Control, echo_call(b"x"), CALL_TIMEOUT).await.map(drop)
    };
    let error = call().await.unwrap_err();
    assert!(matches!(error, CallError::Rejected(_, HandshakeRejection::RetiredSecret)), "{error}");
    assert!(timeout(Duration::from_millis(50), peer.keys.outdated()).await.is_err());
    call().await.unwrap();

    // If the other node keeps refusing the new secret, a concurrent rotation has chosen another one. The peer must then conclude
    // that its own secret is outdated.
    peer.keys.replace(keys(&[9, 1], &[]));
    let mut calls = 0;
    while timeout(Duration::from_millis(1), peer.keys.outdated()).await.is_err() {
        assert!(call().await.is_err() && calls < 100, "{calls}");
        calls += 1;
    }
    assert!(calls > 1, "one attempt is not conclusive");
}
