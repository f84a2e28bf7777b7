//! Handshakes with older and newer wire protocol versions. No such release exists, so the test builds their messages
//! from `docs/formats/wire.md`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_cluster::handshake::{HANDSHAKE_BYTES, WIRE_VERSION};
use cairn_harness::Testbed;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::join_token::JoinToken;

use crate::CAIRN;

const HELLO: u8 = 1;
const REJECTION: u8 = 3;
const VERSION_MISMATCH: u8 = 1;

type Handshake = [u8; HANDSHAKE_BYTES];

/// Builds a handshake message. For a response, `before` is the hello that it responds to; for a hello, it is empty.
fn handshake(cluster: &ClusterFile, version: u16, (kind, detail): (u8, u8), before: &[u8]) -> Handshake {
    let mut bytes = [0; HANDSHAKE_BYTES];
    bytes[..8].copy_from_slice(b"CairnNet");
    bytes[8..10].copy_from_slice(&version.to_be_bytes());
    (bytes[10], bytes[11]) = (kind, detail);
    // The sender id, the recipient id and a fixed nonce.
    bytes[23] = 99;
    if let Some(sender) = before.get(16..24) {
        bytes[24..32].copy_from_slice(sender);
    }
    bytes[32] = 7;
    // The handshake key must be the same in all releases, so that nodes can report each other's version.
    let material = [&cluster.peer_secrets.newest().expose()[..], &cluster.cluster.to_bytes()].concat();
    let root = blake3::derive_key("cairn 2026 node connections v1", &material);
    let mut tag = blake3::Hasher::new_keyed(&blake3::derive_key("cairn 2026 node handshake v1", &root));
    tag.update(before).update(&bytes[..64]);
    bytes[64..].copy_from_slice(tag.finalize().as_bytes());
    bytes
}

/// Emulates a node of another release that rejects one handshake.
fn other_release(cluster: ClusterFile, version: u16, listener: TcpListener) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let (mut caller, _) = listener.accept().unwrap();
        let mut hello = [0; HANDSHAKE_BYTES];
        caller.read_exact(&mut hello).unwrap();
        caller.write_all(&handshake(&cluster, version, (REJECTION, VERSION_MISMATCH), &hello)).unwrap();
    })
}

#[test]
fn wire_version_mismatch_is_reported_on_both_sides() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    testbed.form(&["one"], "/srv/disk-1", &[]);
    let cluster = ClusterFile::read(&testbed.path("one", "/etc/cairn/cluster.json")).unwrap();
    for version in [WIRE_VERSION - 1, WIRE_VERSION + 1] {
        // Connecting to the current release returns a rejection with its version.
        let mut stream = TcpStream::connect(testbed.address("10.0.0.1:7000")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let hello = handshake(&cluster, version, (HELLO, 2), &[]);
        stream.write_all(&hello).unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        assert_eq!(response.len(), HANDSHAKE_BYTES, "version {version} must get exactly one message");
        assert_eq!((response[10], response[11]), (REJECTION, VERSION_MISMATCH));
        assert_eq!(response[8..10], WIRE_VERSION.to_be_bytes());

        // Contacting the other release fails with a one-line error.
        let listener = TcpListener::bind(testbed.address("10.0.0.9:0")).unwrap();
        let token = JoinToken { cluster: cluster.clone(), seeds: vec![listener.local_addr().unwrap()] };
        let other = other_release(cluster.clone(), version, listener);
        let (cli_output, code) = testbed.run("two", &format!("cairn secret renew --token {}", *token.encode()));
        other.join().unwrap();
        assert!(code == 1 && cli_output.trim_end().lines().count() == 1, "{cli_output}");
        for word in [format!("version {version} "), format!("version {WIRE_VERSION}"), "upgrade".to_owned()] {
            assert!(cli_output.contains(&word), "{word:?} is missing in: {cli_output}");
        }
        assert!(!testbed.path("two", "/etc/cairn/cluster.json").exists(), "nothing was written");
    }
    testbed.run_ok("one", "cairn status");
}
