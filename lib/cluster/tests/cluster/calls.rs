//! Tests of RPCs between two nodes, including limits, timeouts and network faults.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::call::{Call, CallError, Target};
use cairn_cluster::class::Class;
use cairn_cluster::handshake::HandshakeRejection;
use cairn_cluster::message::{AUTHENTICATED_BYTES_MAX, FRAME_BYTES_MAX, Payload, StreamError};
use cairn_cluster::service::{Declined, Method, ServiceId};
use cairn_core::NodeId;
use cairn_test_support::simulated_network::{Faults, SimulatedNetwork};
use futures::StreamExt as _;
use futures::future::join_all;

use crate::support::{CALL_TIMEOUT, Echo, Node, SECRET, machine};

fn echo(method: u8, head: impl Into<Bytes>) -> Call {
    Call::new(ServiceId::CONTROL, Method(method), head)
}

#[tokio::test]
async fn calls_succeed_over_tcp_in_every_class() {
    let (a, b) = Node::tcp_pair().await;
    for class in Class::ALL {
        for length in [0, 1, 1000, 100_000, AUTHENTICATED_BYTES_MAX] {
            let body = Bytes::from(vec![class as u8; length]);
            let call = echo(Echo::ECHO, &b"ask"[..]).with_body(Payload::Authenticated(body.clone()));
            let response = a.pool.call(b.id, class, call, CALL_TIMEOUT).await.unwrap();
            assert_eq!(response.from, b.id);
            assert_eq!(&response.head[..], b"ask");
            let Payload::Authenticated(back) = response.body else { panic!("{:?}", response.body) };
            assert!(back == body, "{class}: {length} bytes came back changed");
        }
    }
    assert_eq!(b.echo.callers(), vec![a.id; 15]);
    assert_eq!(b.listener.counts().failed_handshakes + b.listener.counts().protocol_errors, 0);
}

#[tokio::test]
async fn oversized_request_is_rejected_before_sending() {
    let (a, b) = Node::tcp_pair().await;
    let long = Payload::Authenticated(Bytes::from(vec![0; AUTHENTICATED_BYTES_MAX + 1]));
    let call = echo(Echo::ECHO, &b""[..]).with_body(long);
    assert!(matches!(a.pool.call(b.id, Class::Bulk, call, CALL_TIMEOUT).await, Err(CallError::TooLong(_))));
    let call = echo(Echo::ECHO, vec![0; (1 << 20) + 1]);
    assert!(matches!(a.pool.call(b.id, Class::Bulk, call, CALL_TIMEOUT).await, Err(CallError::TooLong(_))));
    assert_eq!(b.listener.counts().requests, 0);
}

#[tokio::test]
async fn streams_of_any_length_are_echoed() {
    let (a, b) = Node::tcp_pair().await;
    let lengths = [1, FRAME_BYTES_MAX, 3 * FRAME_BYTES_MAX + 17, 0, 5000, FRAME_BYTES_MAX + 1];
    for count in [0, 1, 60] {
        let parts: Vec<Bytes> = (0..count).map(|i| Bytes::from(vec![i as u8; lengths[i % 6]])).collect();
        let whole = parts.concat();
        let frames = futures::stream::iter(parts.into_iter().map(Ok)).boxed();
        let call = echo(Echo::ECHO, &b"stream"[..]).with_body(Payload::Frames(frames));
        let response = a.pool.call(b.id, Class::Bulk, call, CALL_TIMEOUT).await.unwrap();
        let Payload::Frames(frames) = response.body else { panic!("{:?}", response.body) };
        let back: Vec<Bytes> = frames.map(Result::unwrap).collect().await;
        assert!(back.concat() == whole, "{count} parts");
    }
}

#[tokio::test]
async fn interrupted_stream_is_an_error() {
    let (a, b) = Node::tcp_pair().await;
    let parts = [Ok(Bytes::from_static(b"begun")), Err(StreamError("the disk failed".to_owned()))];
    let frames = futures::stream::iter(parts).boxed();
    let call = echo(Echo::SUM, &b""[..]).with_body(Payload::Frames(frames));
    let lost = a.pool.call(b.id, Class::Bulk, call, CALL_TIMEOUT).await.unwrap_err();
    assert!(lost.may_have_happened(), "{lost}");
    // The service saw the error or was cancelled; it never treated the stream as complete.
    assert!(b.echo.sums().iter().all(Option::is_none));
    // In the other direction, the response either ends with an error or never starts.
    match a.pool.call(b.id, Class::Bulk, echo(Echo::FAIL_STREAM, &b""[..]), CALL_TIMEOUT).await {
        Ok(response) => {
            let Payload::Frames(frames) = response.body else { panic!("{:?}", response.body) };
            let frames: Vec<_> = frames.collect().await;
            assert!(frames.last().unwrap().is_err(), "{frames:?}");
        }
        Err(error) => assert!(error.may_have_happened(), "{error}"),
    }
}

#[tokio::test]
async fn declined_call_has_no_effect_and_keeps_connection() {
    let (a, b) = Node::tcp_pair().await;
    let declined = async |call| match a.pool.call(b.id, Class::Control, call, CALL_TIMEOUT).await {
        Err(error @ CallError::Declined(_, reason)) => {
            assert!(!error.may_have_happened());
            reason
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(declined(Call::new(ServiceId(99), Method(0), &b""[..])).await, Declined::NoService);
    assert_eq!(declined(echo(99, &b""[..])).await, Declined::NoMethod);
    a.pool.call(b.id, Class::Control, echo(Echo::ECHO, &b""[..]), CALL_TIMEOUT).await.unwrap();
    assert_eq!(b.listener.counts().protocol_errors, 0);
}

#[tokio::test]
async fn unknown_wrong_and_unreachable_nodes_give_distinct_errors() {
    let (a, b) = Node::tcp_pair().await;
    let call = async |node, time_limit| a.pool.call(node, Class::Control, echo(Echo::ECHO, &b""[..]), time_limit).await;
    assert!(matches!(call(NodeId(77), CALL_TIMEOUT).await, Err(CallError::UnknownAddress(_))));
    a.pool.set_address(NodeId(77), b.listener.address());
    let wrong = call(NodeId(77), CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(wrong, CallError::Rejected(_, HandshakeRejection::WrongNode(node)) if node == b.id), "{wrong}");
    // A call by address accepts any node.
    let at = Target::Address(b.listener.address());
    let response = a.pool.call(at, Class::Control, echo(Echo::ECHO, &b""[..]), CALL_TIMEOUT).await.unwrap();
    assert_eq!(response.from, b.id);
    // After a failed attempt, calls fail immediately during the backoff.
    let address = b.listener.address();
    b.listener.stop().await;
    a.pool.set_address(NodeId(78), address);
    assert!(matches!(call(NodeId(78), CALL_TIMEOUT).await, Err(CallError::Unreachable(..))));
    assert!(matches!(call(NodeId(78), CALL_TIMEOUT).await, Err(CallError::BackingOff(..))));
}

#[tokio::test]
async fn calls_resume_after_peer_restart() {
    let (a, b) = Node::tcp_pair().await;
    let call = || echo(Echo::ECHO, &b""[..]);
    join_all((0..8).map(|_| a.pool.call(b.id, Class::Control, call(), CALL_TIMEOUT))).await;
    let address = b.listener.address();
    b.listener.stop().await;
    let again = Node::tcp_at(b.id, address, &SECRET).await;
    // The restart closed the pool's idle connections. A call must either use a new connection, or fail without having been
    // executed.
    tokio::task::yield_now().await;
    for _ in 0..20 {
        match a.pool.call(b.id, Class::Control, call(), CALL_TIMEOUT).await {
            Ok(_) => {}
            Err(error) => assert!(!error.may_have_happened() || again.echo.callers().is_empty(), "{error}"),
        }
    }
    assert!(!again.echo.callers().is_empty());
}

#[tokio::test(start_paused = true)]
async fn deadline_covers_unresponsive_peer_and_full_pool() {
    let network = SimulatedNetwork::new(1);
    let a = Node::simulated(&network, 1).await;
    let b = Node::simulated(&network, 2).await;
    a.add_peer(&b);
    let second = Duration::from_secs(1);
    // Occupy every connection with a call that hangs, so that the next call finds none.
    let hanging = join_all(
        (0..Class::Raft.calls_max()).map(|_| a.pool.call(b.id, Class::Raft, echo(Echo::HANG, &b""[..]), 2 * second)),
    );
    let excess = async {
        tokio::time::sleep(second / 2).await;
        a.pool.call(b.id, Class::Raft, echo(Echo::ECHO, &b""[..]), second).await
    };
    let other_class = async {
        tokio::time::sleep(second / 2).await;
        a.pool.call(b.id, Class::Control, echo(Echo::ECHO, &b""[..]), second).await
    };
    let (hanging, excess, other_class) = tokio::join!(hanging, excess, other_class);
    for response in hanging {
        let late = response.unwrap_err();
        // Both sides use the same timeout. Whichever expires first, the outcome must be reported as unknown.
        assert!(late.may_have_happened(), "{late}");
    }
    assert!(matches!(excess, Err(CallError::PoolExhausted(_))), "{excess:?}");
    other_class.unwrap();
    // A call to a partitioned machine also ends at its deadline.
    network.partition(machine(1), machine(2));
    let started = tokio::time::Instant::now();
    let late = a.pool.call(b.id, Class::Control, echo(Echo::ECHO, &b""[..]), second).await.unwrap_err();
    assert!(matches!(late, CallError::TimedOut(..)), "{late}");
    assert!(started.elapsed() <= second + Duration::from_millis(5));
}

#[tokio::test(start_paused = true)]
async fn lane_preserves_order_and_reconnects() {
    let network = SimulatedNetwork::new(2);
    let a = Node::simulated(&network, 1).await;
    let b = Node::simulated(&network, 2).await;
    a.add_peer(&b);
    let delay = Duration::from_millis(1)..=Duration::from_millis(40);
    network.set_faults(Faults { delay, ..Faults::default() });
    let lane = a.pool.lane(b.id, Class::Raft);
    let numbers: Vec<u8> = (0..50).collect();
    let calls = join_all(numbers.iter().map(|number| lane.call(echo(Echo::NOTE, vec![*number]), CALL_TIMEOUT))).await;
    assert!(calls.iter().all(Result::is_ok), "{calls:?}");
    assert_eq!(b.echo.notes(), numbers);
    network.reset(machine(2));
    while let Err(error) = lane.call(echo(Echo::NOTE, vec![50]), CALL_TIMEOUT).await {
        assert!(!matches!(error, CallError::Declined(..)), "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(b.echo.notes().last(), Some(&50));
}

#[tokio::test(start_paused = true)]
async fn faulty_network_never_yields_wrong_response() {
    let seed: u64 = std::env::var("CAIRN_SEED").map_or(7, |seed| seed.parse().unwrap());
    eprintln!("replay with CAIRN_SEED={seed}");
    let network = SimulatedNetwork::new(seed);
    let a = Node::simulated(&network, 1).await;
    let b = Node::simulated(&network, 2).await;
    a.add_peer(&b);
    let delay = Duration::ZERO..=Duration::from_millis(3);
    network.set_faults(Faults { delay, reset_one_in: 3, reset_bytes_max: 60_000, flip_one_in: 60 });
    let pool = Arc::clone(&a.pool);
    let (mut succeeded, mut failed) = (0, 0);
    for round in 0..400u32 {
        let body = Bytes::from(vec![round as u8; (round * 97 % 20_000) as usize]);
        let call = echo(Echo::ECHO, round.to_be_bytes().to_vec()).with_body(Payload::Authenticated(body.clone()));
        match pool.call(b.id, Class::Control, call, Duration::from_secs(3)).await {
            Ok(response) => {
                assert_eq!(&response.head[..], &round.to_be_bytes());
                assert!(matches!(response.body, Payload::Authenticated(back) if back == body));
                succeeded += 1;
            }
            Err(CallError::Declined(..)) => panic!("flipped bits became a status"),
            Err(_) => {
                failed += 1;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }
    assert!(succeeded > 100 && failed > 20, "expected both outcomes: {succeeded} succeeded, {failed} failed");
    network.set_faults(Faults::default());
    tokio::time::sleep(Duration::from_secs(3)).await;
    pool.call(b.id, Class::Control, echo(Echo::ECHO, &b""[..]), CALL_TIMEOUT).await.unwrap();
}

/// The server drops a peer that stalls while sending a request or reading a response, well before the caller's timeout.
#[tokio::test(start_paused = true)]
async fn stalled_peer_is_disconnected() {
    let (time_limit, latency) = (Duration::from_secs(300), Duration::from_millis(10));
    for during_response in [false, true] {
        let network = SimulatedNetwork::new(3);
        network.set_faults(Faults { delay: latency..=latency, ..Faults::default() });
        let a = Node::simulated(&network, 1).await;
        let b = Node::simulated(&network, 2).await;
        a.add_peer(&b);
        let body = Payload::Authenticated(Bytes::from(vec![1; AUTHENTICATED_BYTES_MAX]));
        let started = tokio::time::Instant::now();
        let call = a.pool.call(b.id, Class::Bulk, echo(Echo::ECHO, &b""[..]).with_body(body), time_limit);
        let stopping = async {
            if during_response {
                while b.echo.callers().is_empty() {
                    tokio::time::sleep(latency).await;
                }
                network.block(machine(2), machine(1));
                tokio::time::sleep(Duration::from_secs(100)).await;
                network.heal();
            } else {
                tokio::time::sleep(12 * latency).await;
                network.block(machine(1), machine(2));
            }
        };
        let (response, ()) = tokio::join!(call, stopping);
        let lost = response.unwrap_err();
        assert!(matches!(lost, CallError::ConnectionLost(..)), "{lost}");
        assert_eq!(b.echo.callers().len(), usize::from(during_response));
        assert!(started.elapsed() < Duration::from_secs(110), "{:?}", started.elapsed());
    }
}
