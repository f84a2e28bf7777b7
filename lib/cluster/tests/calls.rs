//! Tests of RPCs between two nodes, including limits, timeouts and network faults.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::call::{Call, CallError, Target};
use cairn_cluster::class::Class;
use cairn_cluster::greeting::Refusal;
use cairn_cluster::message::{FRAME_BYTES_MAX, Payload, SEALED_BYTES_MAX, StreamFault};
use cairn_cluster::network::simulated::{Faults, SimulatedNetwork};
use cairn_cluster::service::{Declined, Method, ServiceId};
use cairn_core::NodeId;
use futures::StreamExt as _;
use futures::future::join_all;

use support::{Echo, Node, PATIENCE, SECRET, machine};

fn echo(method: u8, head: impl Into<Bytes>) -> Call {
    Call::new(ServiceId::CONTROL, Method(method), head)
}

#[tokio::test]
async fn calls_succeed_over_tcp_in_every_class() {
    let (a, b) = Node::tcp_pair().await;
    for class in Class::ALL {
        for length in [0, 1, 1000, 100_000, SEALED_BYTES_MAX] {
            let body = Bytes::from(vec![class as u8; length]);
            let call = echo(Echo::BACK, &b"ask"[..]).with_body(Payload::Sealed(body.clone()));
            let answer = a.pool.call(b.id, class, call, PATIENCE).await.unwrap();
            assert_eq!(answer.from, b.id);
            assert_eq!(&answer.head[..], b"ask");
            let Payload::Sealed(back) = answer.body else { panic!("{:?}", answer.body) };
            assert!(back == body, "{class}: {length} bytes came back changed");
        }
    }
    assert_eq!(b.echo.callers(), vec![a.id; 15]);
    assert_eq!(b.listener.counts().strangers + b.listener.counts().broken, 0);
}

#[tokio::test]
async fn oversized_request_is_rejected_before_sending() {
    let (a, b) = Node::tcp_pair().await;
    let long = Payload::Sealed(Bytes::from(vec![0; SEALED_BYTES_MAX + 1]));
    let call = echo(Echo::BACK, &b""[..]).with_body(long);
    assert!(matches!(a.pool.call(b.id, Class::Bulk, call, PATIENCE).await, Err(CallError::TooLong(_))));
    let call = echo(Echo::BACK, vec![0; (1 << 20) + 1]);
    assert!(matches!(a.pool.call(b.id, Class::Bulk, call, PATIENCE).await, Err(CallError::TooLong(_))));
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
        let call = echo(Echo::BACK, &b"stream"[..]).with_body(Payload::Frames(frames));
        let answer = a.pool.call(b.id, Class::Bulk, call, PATIENCE).await.unwrap();
        let Payload::Frames(frames) = answer.body else { panic!("{:?}", answer.body) };
        let back: Vec<Bytes> = frames.map(Result::unwrap).collect().await;
        assert!(back.concat() == whole, "{count} parts");
    }
}

#[tokio::test]
async fn interrupted_stream_is_an_error() {
    let (a, b) = Node::tcp_pair().await;
    let parts = [Ok(Bytes::from_static(b"begun")), Err(StreamFault("the disk failed".to_owned()))];
    let frames = futures::stream::iter(parts).boxed();
    let call = echo(Echo::SUM, &b""[..]).with_body(Payload::Frames(frames));
    let lost = a.pool.call(b.id, Class::Bulk, call, PATIENCE).await.unwrap_err();
    assert!(lost.may_have_happened(), "{lost}");
    // The service saw the error or was cancelled; it never treated the stream as complete.
    assert!(b.echo.sums().iter().all(Option::is_none));
    // In the other direction, the response either ends with an error or never starts.
    match a.pool.call(b.id, Class::Bulk, echo(Echo::BREAK_OFF, &b""[..]), PATIENCE).await {
        Ok(answer) => {
            let Payload::Frames(frames) = answer.body else { panic!("{:?}", answer.body) };
            let frames: Vec<_> = frames.collect().await;
            assert!(frames.last().unwrap().is_err(), "{frames:?}");
        }
        Err(error) => assert!(error.may_have_happened(), "{error}"),
    }
}

#[tokio::test]
async fn declined_call_has_no_effect_and_keeps_connection() {
    let (a, b) = Node::tcp_pair().await;
    let declined = async |call| match a.pool.call(b.id, Class::Control, call, PATIENCE).await {
        Err(error @ CallError::Declined(_, why)) => {
            assert!(!error.may_have_happened());
            why
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(declined(Call::new(ServiceId(99), Method(0), &b""[..])).await, Declined::NoService);
    assert_eq!(declined(echo(99, &b""[..])).await, Declined::NoMethod);
    a.pool.call(b.id, Class::Control, echo(Echo::BACK, &b""[..]), PATIENCE).await.unwrap();
    assert_eq!(b.listener.counts().broken, 0);
}

#[tokio::test]
async fn unknown_wrong_and_unreachable_nodes_give_distinct_errors() {
    let (a, b) = Node::tcp_pair().await;
    let call = async |node, patience| a.pool.call(node, Class::Control, echo(Echo::BACK, &b""[..]), patience).await;
    assert!(matches!(call(NodeId(77), PATIENCE).await, Err(CallError::Unknown(_))));
    a.pool.set_address(NodeId(77), b.listener.address());
    let wrong = call(NodeId(77), PATIENCE).await.unwrap_err();
    assert!(matches!(wrong, CallError::Refused(_, Refusal::WrongNode(node)) if node == b.id), "{wrong}");
    // A call by address accepts any node.
    let at = Target::At(b.listener.address());
    let answer = a.pool.call(at, Class::Control, echo(Echo::BACK, &b""[..]), PATIENCE).await.unwrap();
    assert_eq!(answer.from, b.id);
    // After a failed attempt, calls fail immediately during the backoff.
    let address = b.listener.address();
    b.listener.stop().await;
    a.pool.set_address(NodeId(78), address);
    assert!(matches!(call(NodeId(78), PATIENCE).await, Err(CallError::Unreachable(..))));
    assert!(matches!(call(NodeId(78), PATIENCE).await, Err(CallError::Resting(..))));
}

#[tokio::test]
async fn calls_resume_after_peer_restart() {
    let (a, b) = Node::tcp_pair().await;
    let call = || echo(Echo::BACK, &b""[..]);
    join_all((0..8).map(|_| a.pool.call(b.id, Class::Control, call(), PATIENCE))).await;
    let address = b.listener.address();
    b.listener.stop().await;
    let again = Node::tcp_at(b.id, address, &SECRET).await;
    // The idle connections are dead. The pool either notices this or finds that nothing was sent.
    tokio::task::yield_now().await;
    for _ in 0..20 {
        match a.pool.call(b.id, Class::Control, call(), PATIENCE).await {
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
    a.knows(&b);
    let second = Duration::from_secs(1);
    // Occupy every connection with a call that hangs, so that the next call finds none.
    let hanging = join_all(
        (0..Class::Raft.calls_max()).map(|_| a.pool.call(b.id, Class::Raft, echo(Echo::HANG, &b""[..]), 2 * second)),
    );
    let crowded = async {
        tokio::time::sleep(second / 2).await;
        a.pool.call(b.id, Class::Raft, echo(Echo::BACK, &b""[..]), second).await
    };
    let other_class = async {
        tokio::time::sleep(second / 2).await;
        a.pool.call(b.id, Class::Control, echo(Echo::BACK, &b""[..]), second).await
    };
    let (hanging, crowded, other_class) = tokio::join!(hanging, crowded, other_class);
    for answer in hanging {
        let late = answer.unwrap_err();
        // Both sides use the same timeout. Whichever expires first, the outcome must be reported as unknown.
        assert!(late.may_have_happened(), "{late}");
    }
    assert!(matches!(crowded, Err(CallError::Crowded(_))), "{crowded:?}");
    other_class.unwrap();
    // A call to a partitioned machine also ends at its deadline.
    network.part(machine(1), machine(2));
    let begun = tokio::time::Instant::now();
    let late = a.pool.call(b.id, Class::Control, echo(Echo::BACK, &b""[..]), second).await.unwrap_err();
    assert!(matches!(late, CallError::Late(..)), "{late}");
    assert!(begun.elapsed() <= second + Duration::from_millis(5));
}

#[tokio::test(start_paused = true)]
async fn lane_preserves_order_and_reconnects() {
    let network = SimulatedNetwork::new(2);
    let a = Node::simulated(&network, 1).await;
    let b = Node::simulated(&network, 2).await;
    a.knows(&b);
    let delay = Duration::from_millis(1)..=Duration::from_millis(40);
    network.set_faults(Faults { delay, ..Faults::default() });
    let lane = a.pool.lane(b.id, Class::Raft);
    let numbers: Vec<u8> = (0..50).collect();
    let calls = join_all(numbers.iter().map(|number| lane.call(echo(Echo::NOTE, vec![*number]), PATIENCE))).await;
    assert!(calls.iter().all(Result::is_ok), "{calls:?}");
    assert_eq!(b.echo.notes(), numbers);
    network.reset(machine(2));
    while let Err(error) = lane.call(echo(Echo::NOTE, vec![50]), PATIENCE).await {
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
    a.knows(&b);
    let delay = Duration::ZERO..=Duration::from_millis(3);
    network.set_faults(Faults { delay, cut_one_in: 3, cut_bytes_max: 60_000, flip_one_in: 60 });
    let pool = Arc::clone(&a.pool);
    let (mut answered, mut failed) = (0, 0);
    for round in 0..400u32 {
        let body = Bytes::from(vec![round as u8; (round * 97 % 20_000) as usize]);
        let call = echo(Echo::BACK, round.to_be_bytes().to_vec()).with_body(Payload::Sealed(body.clone()));
        match pool.call(b.id, Class::Control, call, Duration::from_secs(3)).await {
            Ok(answer) => {
                assert_eq!(&answer.head[..], &round.to_be_bytes());
                assert!(matches!(answer.body, Payload::Sealed(back) if back == body));
                answered += 1;
            }
            Err(CallError::Declined(..)) => panic!("flipped bits became a status"),
            Err(_) => {
                failed += 1;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }
    assert!(answered > 100 && failed > 20, "expected both outcomes: {answered} succeeded, {failed} failed");
    network.set_faults(Faults::default());
    tokio::time::sleep(Duration::from_secs(3)).await;
    pool.call(b.id, Class::Control, echo(Echo::BACK, &b""[..]), PATIENCE).await.unwrap();
}

/// The server drops a peer that stalls while sending a request or reading a response, well before the caller's timeout.
#[tokio::test(start_paused = true)]
async fn stalled_peer_is_disconnected() {
    let (patience, travel) = (Duration::from_secs(300), Duration::from_millis(10));
    for answering in [false, true] {
        let network = SimulatedNetwork::new(3);
        network.set_faults(Faults { delay: travel..=travel, ..Faults::default() });
        let a = Node::simulated(&network, 1).await;
        let b = Node::simulated(&network, 2).await;
        a.knows(&b);
        let body = Payload::Sealed(Bytes::from(vec![1; SEALED_BYTES_MAX]));
        let begun = tokio::time::Instant::now();
        let call = a.pool.call(b.id, Class::Bulk, echo(Echo::BACK, &b""[..]).with_body(body), patience);
        let stopping = async {
            if answering {
                while b.echo.callers().is_empty() {
                    tokio::time::sleep(travel).await;
                }
                network.block(machine(2), machine(1));
                tokio::time::sleep(Duration::from_secs(100)).await;
                network.heal();
            } else {
                tokio::time::sleep(12 * travel).await;
                network.block(machine(1), machine(2));
            }
        };
        let (answer, ()) = tokio::join!(call, stopping);
        let lost = answer.unwrap_err();
        assert!(matches!(lost, CallError::Lost(..)), "{lost}");
        assert_eq!(b.echo.callers().len(), usize::from(answering));
        assert!(begun.elapsed() < Duration::from_secs(110), "{:?}", begun.elapsed());
    }
}
