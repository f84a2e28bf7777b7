//! Tests that a peer without the cluster secret gets nothing but a closed connection. Attackers use raw sockets; the
//! real client is used only to produce traffic to record or modify.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::call::{Call, CallError};
use cairn_cluster::class::Class;
use cairn_cluster::greeting::keyring::Keys;
use cairn_cluster::greeting::{GREETING_BYTES, Refusal};
use cairn_cluster::message::Payload;
use cairn_cluster::server::GREETING_PATIENCE;
use cairn_cluster::service::{Method, ServiceId};
use cairn_core::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use support::middle::{Change, Middle, unchanged};
use support::{Echo, Node, PATIENCE, SECRET, loopback};

fn ask(body: &[u8]) -> Call {
    let body = Payload::Sealed(Bytes::copy_from_slice(body));
    Call::new(ServiceId::CONTROL, Method(Echo::BACK), &b"ask"[..]).with_body(body)
}

/// Sends bytes and reads until the peer closes the connection.
async fn say(address: SocketAddr, parts: &[&[u8]]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    for part in parts {
        if stream.write_all(part).await.is_err() {
            break;
        }
    }
    let mut heard = Vec::new();
    // A reset also counts as closed.
    let _ = timeout(PATIENCE, stream.read_to_end(&mut heard)).await.expect("the connection is closed");
    heard
}

#[tokio::test]
async fn invalid_handshake_gets_no_reply() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let at = node.listener.address();
    let http = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".repeat(8);
    let sayings: [&[u8]; 4] = [&http, &[0; 500], b"CairnNet and then nothing that makes sense".as_slice(), &[0xFF; 96]];
    for saying in sayings {
        if saying.len() >= GREETING_BYTES {
            assert_eq!(say(at, &[saying]).await, b"", "{saying:?}");
        }
    }
    assert_eq!(node.listener.counts().requests, 0);
    assert!(node.listener.counts().strangers >= 3);
}

#[tokio::test]
async fn idle_connections_from_many_addresses_do_not_block_node() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let mut silent = Vec::new();
    for number in 0..300 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, (number % 100) as u8 + 2], 0))).unwrap();
        silent.push(socket.connect(node.listener.address()).await.unwrap());
    }
    friend.knows(&node);
    friend.pool.call(node.id, Class::Control, ask(b"x"), PATIENCE).await.unwrap();
}

#[tokio::test]
async fn different_secret_is_rejected_in_both_directions() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let other = Node::tcp_at(NodeId(2), loopback(), &[8; 32]).await;
    for (from, to) in [(&node, &other), (&other, &node)] {
        from.knows(to);
        let error = from.pool.call(to.id, Class::Control, ask(b""), PATIENCE).await.unwrap_err();
        assert!(matches!(error, CallError::Unreachable(..)), "{error}");
        assert!(error.to_string().contains("another secret"), "{error}");
        assert_eq!(to.listener.counts().requests, 0);
    }
}

#[tokio::test]
async fn slow_handshake_times_out_without_blocking_others() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    friend.knows(&node);
    let begun = Instant::now();
    let at = node.listener.address();
    let trickle = async {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let mut heard = [0; 1];
        loop {
            // Send bytes too slowly to complete a handshake.
            let _ = stream.write_all(b"C").await;
            match timeout(Duration::from_millis(300), stream.read(&mut heard)).await {
                Err(_) => {}
                Ok(Ok(0) | Err(_)) => return begun.elapsed(),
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
    let call = friend.pool.call(node.id, Class::Control, ask(b"x"), PATIENCE);
    let (closed_after, answer) = tokio::join!(trickle, call);
    answer.unwrap();
    assert!(closed_after < GREETING_PATIENCE + Duration::from_secs(4), "{closed_after:?}");
    drop(silent);
}

#[tokio::test]
async fn replayed_connection_gets_no_response() {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let middle = Middle::start(node.listener.address(), unchanged()).await;
    friend.pool.set_address(node.id, middle.address);
    friend.pool.call(node.id, Class::Control, ask(b"once"), PATIENCE).await.unwrap();
    assert_eq!(node.listener.counts().requests, 1);
    let whole = middle.recorded(0);
    assert!(whole.len() > GREETING_BYTES + 32 + 50, "the whole call was recorded");
    let heard = say(node.listener.address(), &[&whole]).await;
    // A replayed hello receives a welcome, but nothing more.
    assert!(heard.len() <= GREETING_BYTES, "{} bytes", heard.len());
    assert_eq!(node.listener.counts().requests, 1, "the request was executed once");
    // Neither does replaying the server's bytes to the server, or the client's bytes to the client's own listener.
    assert_eq!(say(node.listener.address(), &[&middle.recorded(1)]).await, b"");
    let heard = say(friend.listener.address(), &[&whole]).await;
    assert!(heard.len() <= GREETING_BYTES);
    assert_eq!(friend.listener.counts().requests, 0, "a reflected request was not executed");
}

/// Makes a call through a proxy that applies `change`, and asserts that any response is correct. Returns the result,
/// the number of requests executed and the bytes sent by the server.
async fn tampered(change: Change) -> (Result<(), CallError>, u64, Vec<u8>) {
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let middle = Middle::start(node.listener.address(), change).await;
    friend.pool.set_address(node.id, middle.address);
    let answer = friend.pool.call(node.id, Class::Control, ask(&[5; 3000]), Duration::from_secs(5)).await;
    let answer = answer.map(|answer| {
        assert_eq!(&answer.head[..], b"ask");
        assert!(matches!(answer.body, Payload::Sealed(body) if body[..] == [5; 3000]));
    });
    (answer, node.listener.counts().requests, middle.recorded(1))
}

#[tokio::test]
async fn modified_request_or_response_is_rejected() {
    for direction in [0, 1] {
        for at in [3, 20, 40, 70, 95, 100, 125, 130, 160, 185, 190, 200, 210, 230, 250, 900, 2500] {
            let change: Change = Arc::new(move |way, passed, bytes| {
                if way == direction && (passed..passed + bytes.len()).contains(&at) {
                    bytes[at - passed] ^= 1;
                }
                true
            });
            let (answer, requests, heard) = tampered(change).await;
            if direction == 0 {
                // Some HTTP header bytes are insignificant (whitespace, letter case). Changing any other byte closes
                // the connection.
                let http = (128..190).contains(&at);
                assert!(answer.is_err() && requests == 0 || http, "byte {at} of the request: {answer:?}");
                if answer.is_err() {
                    assert!(heard.len() <= GREETING_BYTES, "byte {at}: {:?}", String::from_utf8_lossy(&heard));
                }
            } else {
                let http = (96..140).contains(&at);
                assert!(answer.is_err() || http, "byte {at} of the response: {answer:?}");
            }
        }
    }
}

#[tokio::test]
async fn truncated_connection_is_an_error_on_both_sides() {
    for direction in [0, 1] {
        for at in [10, 96, 120, 200, 300, 3000] {
            let change: Change = Arc::new(move |way, passed, bytes| {
                if way == direction && passed + bytes.len() > at {
                    bytes.truncate(at.saturating_sub(passed));
                    return false;
                }
                true
            });
            let (answer, requests, _) = tampered(change).await;
            assert!(answer.is_err(), "direction {direction}, cut at {at}");
            assert!(requests == 0 || direction == 1, "a request truncated at {at} was accepted");
        }
    }
}

/// Splits a recording into its requests.
fn requests(recorded: &[u8]) -> Vec<Vec<u8>> {
    let after_greeting = &recorded[GREETING_BYTES + 32..];
    let starts: Vec<usize> =
        (0..after_greeting.len()).filter(|at| after_greeting[*at..].starts_with(b"POST / ")).collect();
    let ends = starts.iter().skip(1).copied().chain([after_greeting.len()]);
    starts.iter().zip(ends).map(|(start, end)| after_greeting[*start..end].to_vec()).collect()
}

#[tokio::test]
async fn replayed_request_closes_connection() {
    // The proxy resends the first request, either instead of the second or after it.
    for behind in [false, true] {
        let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
        let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
        let first: Arc<Mutex<Vec<u8>>> = Arc::default();
        let change: Change = Arc::new(move |way, passed, bytes| {
            if way == 0 && bytes.starts_with(b"POST") && passed > GREETING_BYTES {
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
        let middle = Middle::start(node.listener.address(), change).await;
        friend.pool.set_address(node.id, middle.address);
        friend.pool.call(node.id, Class::Control, ask(b"first!"), PATIENCE).await.unwrap();
        let second = friend.pool.call(node.id, Class::Control, ask(b"second"), Duration::from_secs(5)).await;
        assert_eq!(second.is_ok(), behind, "{second:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(node.listener.counts().requests, if behind { 2 } else { 1 });
        assert_eq!(node.listener.counts().broken, 1, "the replay was detected");
        let sent = requests(&middle.recorded(0));
        assert_eq!(sent.len(), 2, "the client sent each request once");
        let heard = String::from_utf8_lossy(&middle.recorded(1)).into_owned();
        assert!(!heard.contains("400"), "no HTTP error page was sent");
    }
}

#[tokio::test]
async fn injected_bytes_get_no_error_page() {
    for injected in
        [&b"GET /secrets HTTP/1.1\r\n\r\n"[..], b"\0\0\0\0\r\n\r\n", b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n"]
    {
        let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
        let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
        let injected = injected.to_vec();
        let change: Change = Arc::new(move |way, passed, bytes| {
            if way == 0 && passed >= GREETING_BYTES + 32 {
                bytes.splice(..0, injected.iter().copied());
            }
            true
        });
        let middle = Middle::start(node.listener.address(), change).await;
        friend.pool.set_address(node.id, middle.address);
        let lost = friend.pool.call(node.id, Class::Control, ask(b"x"), Duration::from_secs(5)).await.unwrap_err();
        assert!(lost.may_have_happened(), "{lost}");
        assert_eq!(node.listener.counts().requests, 0);
        assert_eq!(middle.recorded(1).len(), GREETING_BYTES, "nothing but the welcome came back");
    }
}

#[tokio::test]
async fn modified_protocol_version_fails_authentication() {
    // The handshake's unit tests cover the rejection of a newer version.
    let node = Node::tcp_at(NodeId(1), loopback(), &SECRET).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &SECRET).await;
    let change: Change = Arc::new(|way, passed, bytes| {
        if way == 0 && passed == 0 {
            bytes[9] += 1;
        }
        true
    });
    let middle = Middle::start(node.listener.address(), change).await;
    friend.pool.set_address(node.id, middle.address);
    let error = friend.pool.call(node.id, Class::Control, ask(b""), PATIENCE).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(..)), "{error}");
    assert_eq!(middle.recorded(1), b"");
}

/// The keys of a node during secret rotation.
fn keys(accepted: &[u8], retired: &[u8]) -> Keys {
    let of = |seed: &u8| support::key(&[*seed; 32]);
    Keys {
        accepted: accepted.iter().map(of).collect(),
        retired: retired.iter().map(|seed| of(seed).greeting().clone()).collect(),
    }
}

#[tokio::test]
async fn secret_rotation_keeps_connectivity_and_rejects_old_secret() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[1; 32]).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &[1; 32]).await;
    let forgotten = Node::tcp_at(NodeId(3), loopback(), &[1; 32]).await;
    let call =
        async |from: &Node, to: &Node| from.pool.call(to.id, Class::Control, ask(b"x"), PATIENCE).await.map(drop);
    for other in [&friend, &forgotten] {
        other.knows(&node);
        node.knows(other);
        call(other, &node).await.unwrap();
    }
    // Update one node at a time. Calls work in both directions after each step.
    for (told, accepted, retired) in
        [(&node, &[2, 1][..], &[][..]), (&friend, &[2, 1], &[]), (&friend, &[2], &[1]), (&node, &[2], &[1])]
    {
        told.keys.replace(keys(accepted, retired));
        call(&friend, &node).await.unwrap();
        call(&node, &friend).await.unwrap();
    }
    // The existing connection is closed, and a new one is rejected with the reason.
    let error = loop {
        match call(&forgotten, &node).await {
            // The call raced with the closing of the connection.
            Err(error) if error.may_have_happened() => {}
            answer => break answer.unwrap_err(),
        }
    };
    assert!(matches!(error, CallError::Refused(_, Refusal::OldSecret)), "{error}");
    timeout(PATIENCE, forgotten.keys.outdated()).await.expect("the node detects that it missed a rotation");
    assert!(timeout(Duration::from_millis(50), friend.keys.outdated()).await.is_err());
    assert!(call(&node, &forgotten).await.is_err());
}

#[tokio::test]
async fn failed_handshake_does_not_mark_secret_outdated() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[2; 32]).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &[2; 32]).await;
    // One node has not yet seen the last step of a rotation.
    node.keys.replace(keys(&[2], &[1]));
    friend.keys.replace(keys(&[2, 1], &[]));
    let garbled = AtomicBool::new(false);
    let change: Change = Arc::new(move |way, _, bytes| {
        if way == 1 && !garbled.swap(true, Ordering::Relaxed) {
            bytes[40] ^= 1;
        }
        true
    });
    let middle = Middle::start(node.listener.address(), change).await;
    friend.pool.set_address(node.id, middle.address);
    let error = friend.pool.call(node.id, Class::Control, ask(b"x"), PATIENCE).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(..)), "{error}");
    assert!(timeout(Duration::from_millis(50), friend.keys.outdated()).await.is_err());
    // Setting the address resets the backoff.
    friend.pool.set_address(node.id, middle.address);
    friend.pool.call(node.id, Class::Control, ask(b"x"), PATIENCE).await.unwrap();
}

#[tokio::test]
async fn dropped_handshake_does_not_mark_secret_outdated() {
    let node = Node::tcp_at(NodeId(1), loopback(), &[2; 32]).await;
    let friend = Node::tcp_at(NodeId(2), loopback(), &[2; 32]).await;
    node.keys.replace(keys(&[2], &[1]));
    friend.keys.replace(keys(&[2, 1], &[]));
    // The first connection, with the new secret, is closed silently. The second, with the old secret, gets through.
    let turned_away = AtomicBool::new(false);
    let change: Change = Arc::new(move |way, _, bytes| {
        let passes = way == 1 || turned_away.swap(true, Ordering::Relaxed);
        if !passes {
            bytes.clear();
        }
        passes
    });
    let middle = Middle::start(node.listener.address(), change).await;
    let call = async || {
        // Setting the address resets the backoff.
        friend.pool.set_address(node.id, middle.address);
        friend.pool.call(node.id, Class::Control, ask(b"x"), PATIENCE).await.map(drop)
    };
    let error = call().await.unwrap_err();
    assert!(matches!(error, CallError::Refused(_, Refusal::OldSecret)), "{error}");
    assert!(timeout(Duration::from_millis(50), friend.keys.outdated()).await.is_err());
    call().await.unwrap();

    // If the new key is never accepted, it really is unknown: a concurrent rotation won.
    friend.keys.replace(keys(&[9, 1], &[]));
    let mut calls = 0;
    while timeout(Duration::from_millis(1), friend.keys.outdated()).await.is_err() {
        assert!(call().await.is_err() && calls < 100, "{calls}");
        calls += 1;
    }
    assert!(calls > 1, "one attempt is not conclusive");
}
