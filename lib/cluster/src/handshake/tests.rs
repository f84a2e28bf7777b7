//! Tests of mutual authentication in the handshake.

use cairn_core::Entropy as _;
use cairn_core::entropy::SeededEntropy;

use super::*;

const A: NodeId = NodeId(0xA);
const B: NodeId = NodeId(0xB);

fn key(secret: u8, cluster: u128) -> ConnectionKey {
    ConnectionKey::derive(&[secret; 32], ClusterId(cluster))
}

fn local(node: NodeId) -> Local {
    Local { node, generation: Some(0) }
}

fn nonce(seed: u64) -> Nonce {
    let mut nonce = Nonce::default();
    SeededEntropy::new(seed).fill(&mut nonce);
    nonce
}

fn initiator(expected: Option<NodeId>, version: u16) -> Initiator {
    Initiator::new(&key(1, 1), local(A), expected, Class::Raft, version, nonce(1))
}

fn receive_hello(local_node: NodeId, seed: u64, hello: &[u8; HANDSHAKE_BYTES]) -> Result<HelloOutcome, HandshakeError> {
    Responder::on_hello(&key(1, 1), local(local_node), nonce(seed), hello, |_, _| false)
}

fn expect_welcome(on_hello: Result<HelloOutcome, HandshakeError>) -> Responder {
    match on_hello.unwrap() {
        HelloOutcome::Welcome(responder) => responder,
        HelloOutcome::Reject(_, error) => panic!("{error}"),
    }
}

fn expect_rejection(on_hello: Result<HelloOutcome, HandshakeError>, initiator: Initiator) -> HandshakeError {
    match on_hello.unwrap() {
        HelloOutcome::Welcome(_) => panic!("the hello was accepted"),
        HelloOutcome::Reject(bytes, _) => initiator.on_response(&key(1, 1), &bytes).unwrap_err(),
    }
}

#[test]
fn nodes_with_same_secret_derive_same_keys() {
    for expected in [Some(B), None] {
        let client = initiator(expected, WIRE_VERSION);
        let responder = expect_welcome(receive_hello(B, 2, client.hello()));
        let welcome = *responder.welcome();
        let (ours, proof) = client.on_response(&key(1, 1), &welcome).unwrap();
        let theirs = responder.on_proof(&proof).unwrap();
        assert_eq!((ours.peer, theirs.peer), (B, A));
        assert_eq!((ours.class, theirs.class), (Class::Raft, Class::Raft));
        assert_eq!(ours.keys.proof(), theirs.keys.proof());
    }
}

#[test]
fn different_secret_or_cluster_gets_no_reply() {
    for other in [key(2, 1), key(1, 2)] {
        let client = Initiator::new(&other, local(A), None, Class::Raft, WIRE_VERSION, nonce(1));
        assert!(matches!(receive_hello(B, 2, client.hello()), Err(HandshakeError::Unauthenticated(_))));
    }
    let client = initiator(Some(B), WIRE_VERSION);
    let responder = expect_welcome(receive_hello(B, 2, client.hello()));
    assert!(matches!(client.on_response(&key(2, 1), responder.welcome()), Err(HandshakeError::Unauthenticated(_))));
}

#[test]
fn any_modified_byte_fails_authentication() {
    let hello = *initiator(Some(B), WIRE_VERSION).hello();
    let welcome = *expect_welcome(receive_hello(B, 2, &hello)).welcome();
    for at in 0..HANDSHAKE_BYTES {
        let (mut bad_hello, mut bad_welcome) = (hello, welcome);
        bad_hello[at] ^= 4;
        bad_welcome[at] ^= 4;
        assert!(
            matches!(receive_hello(B, 2, &bad_hello), Err(HandshakeError::Unauthenticated(_))),
            "byte {at} of a hello"
        );
        let response = initiator(Some(B), WIRE_VERSION).on_response(&key(1, 1), &bad_welcome);
        assert!(matches!(response, Err(HandshakeError::Unauthenticated(_))), "byte {at} of a welcome");
    }
}

#[test]
fn replayed_handshake_is_rejected() {
    let first = initiator(Some(B), WIRE_VERSION);
    let hello = *first.hello();
    let responder = expect_welcome(receive_hello(B, 2, &hello));
    let welcome = *responder.welcome();
    let (_, proof) = first.on_response(&key(1, 1), &welcome).unwrap();
    responder.on_proof(&proof).unwrap();
    // A replayed hello gets a new nonce, which invalidates the old proof.
    assert!(expect_welcome(receive_hello(B, 3, &hello)).on_proof(&proof).is_err());
    // The old welcome is not valid for a new hello.
    let again = Initiator::new(&key(1, 1), local(A), Some(B), Class::Raft, WIRE_VERSION, nonce(9));
    assert!(matches!(again.on_response(&key(1, 1), &welcome), Err(HandshakeError::Unauthenticated(_))));
}

#[test]
fn reflected_handshake_is_rejected() {
    for expected in [Some(B), None] {
        let client = initiator(expected, WIRE_VERSION);
        let hello = *client.hello();
        assert!(matches!(expect_rejection(receive_hello(A, 2, &hello), client), HandshakeError::SelfConnection));
        assert!(matches!(
            self::initiator(expected, WIRE_VERSION).on_response(&key(1, 1), &hello),
            Err(HandshakeError::Unauthenticated(_))
        ));
    }
    let welcome = *expect_welcome(receive_hello(B, 2, initiator(None, WIRE_VERSION).hello())).welcome();
    assert!(
        matches!(receive_hello(A, 3, &welcome), Err(HandshakeError::Unauthenticated(_))),
        "a welcome must not be accepted as a hello"
    );
}

#[test]
fn authenticated_peer_receives_rejection_reason() {
    let newer = initiator(Some(B), WIRE_VERSION + 1);
    let error = expect_rejection(receive_hello(B, 2, newer.hello()), newer);
    let version = HandshakeRejection::Version { responder: WIRE_VERSION, initiator: WIRE_VERSION + 1 };
    assert!(matches!(error, HandshakeError::Rejected { from: B, rejection } if rejection == version), "{error}");
    let message = error.to_string();
    assert!(
        message.contains(&format!("version {WIRE_VERSION}")) && message.contains(&(WIRE_VERSION + 1).to_string()),
        "{message}"
    );

    let misdirected = initiator(Some(NodeId(0xC)), WIRE_VERSION);
    let error = expect_rejection(receive_hello(B, 2, misdirected.hello()), misdirected);
    assert!(matches!(error, HandshakeError::Rejected { rejection: HandshakeRejection::WrongNode(B), .. }), "{error}");

    let over_limit = initiator(Some(B), WIRE_VERSION);
    let full = Responder::on_hello(&key(1, 1), local(B), nonce(2), over_limit.hello(), |peer, class| {
        (peer, class) == (A, Class::Raft)
    });
    assert!(matches!(
        expect_rejection(full, over_limit),
        HandshakeError::Rejected { rejection: HandshakeRejection::TooManyConnections, .. }
    ));
}

#[test]
fn different_generations_refuse_each_other_and_only_the_older_is_superseded() {
    let keys = std::sync::Arc::<Keyring>::from(key(1, 1));
    for (initiator, responder) in [(0, 70), (70, 0)] {
        let (ours, theirs) = (keys.for_generation(initiator), keys.for_generation(responder));
        let client = Initiator::new(&key(1, 1), ours.local(A), Some(B), Class::Bulk, WIRE_VERSION, nonce(1));
        let outcome = Responder::on_hello(&key(1, 1), theirs.local(B), nonce(2), client.hello(), |_, _| false);
        let Ok(HelloOutcome::Reject(bytes, error)) = outcome else { panic!("the hello was accepted") };
        for (keyring, error) in [(&theirs, error), (&ours, client.on_response(&key(1, 1), &bytes).unwrap_err())] {
            let HandshakeError::Rejected { rejection, .. } = error else { panic!("{error}") };
            assert_eq!(rejection, HandshakeRejection::Generation { responder, initiator });
            keyring.observe(rejection);
        }
        let expected = [initiator, responder].map(|generation| (generation == 0).then_some(70));
        assert_eq!([ours.superseded_by(), theirs.superseded_by()], expected);
    }
}

#[test]
fn process_without_a_generation_connects_to_any() {
    for (initiator, responder) in [(None, Some(70)), (Some(70), None), (Some(70), Some(70))] {
        let (ours, theirs) = (Local { node: A, generation: initiator }, Local { node: B, generation: responder });
        let client = Initiator::new(&key(1, 1), ours, None, Class::Control, WIRE_VERSION, nonce(1));
        let server = expect_welcome(Responder::on_hello(&key(1, 1), theirs, nonce(2), client.hello(), |_, _| false));
        let (_, proof) = client.on_response(&key(1, 1), server.welcome()).unwrap();
        server.on_proof(&proof).unwrap();
    }
}
