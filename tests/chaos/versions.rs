//! Handshakes with older and newer wire protocol versions. No such release exists, so the test builds their messages
//! from `docs/formats/wire.md`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_cluster::ConnectionKey;
use cairn_cluster::greeting::{GREETING_BYTES, WIRE_VERSION};
use cairn_harness::Site;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::join_token::JoinToken;

use crate::CAIRN;

const HELLO: u8 = 1;
const REFUSAL: u8 = 3;
const OF_VERSION: u8 = 1;

type Greeting = [u8; GREETING_BYTES];

/// Builds a handshake message. `before` is the hello being answered, if any.
fn greeting(cluster: &ClusterFile, version: u16, (kind, detail): (u8, u8), before: &[u8]) -> Greeting {
    let mut bytes = [0; GREETING_BYTES];
    bytes[..8].copy_from_slice(b"CairnNet");
    bytes[8..10].copy_from_slice(&version.to_be_bytes());
    (bytes[10], bytes[11]) = (kind, detail);
    // The sender id, the recipient id and a fixed nonce.
    bytes[23] = 99;
    if let Some(sender) = before.get(16..24) {
        bytes[24..32].copy_from_slice(sender);
    }
    bytes[32] = 7;
    let key = ConnectionKey::derive(cluster.passes.newest().expose(), cluster.cluster);
    let mut tag = blake3::Hasher::new_keyed(key.greeting().expose());
    tag.update(before).update(&bytes[..64]);
    bytes[64..].copy_from_slice(tag.finalize().as_bytes());
    bytes
}

/// Emulates a node of another release that rejects one handshake.
fn other_release(cluster: ClusterFile, version: u16, listener: TcpListener) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let (mut caller, _) = listener.accept().unwrap();
        let mut hello = [0; GREETING_BYTES];
        caller.read_exact(&mut hello).unwrap();
        caller.write_all(&greeting(&cluster, version, (REFUSAL, OF_VERSION), &hello)).unwrap();
    })
}

#[test]
fn wire_version_mismatch_is_reported_on_both_sides() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    site.must("one", "cairn init /srv/disk-1 --listen 10.0.0.1:7000");
    site.start("one");
    let cluster = ClusterFile::read(&site.path("one", "/etc/cairn/cluster.json")).unwrap();
    for version in [WIRE_VERSION - 1, WIRE_VERSION + 1] {
        // Connecting to the current release returns a rejection with its version.
        let mut stream = TcpStream::connect(site.address("10.0.0.1:7000")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let hello = greeting(&cluster, version, (HELLO, 2), &[]);
        stream.write_all(&hello).unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        assert_eq!(answer.len(), GREETING_BYTES, "version {version} must get exactly one message");
        assert_eq!((answer[10], answer[11]), (REFUSAL, OF_VERSION));
        assert_eq!(answer[8..10], WIRE_VERSION.to_be_bytes());

        // Joining the other release fails with a one-line error.
        let listener = TcpListener::bind(site.address("10.0.0.9:0")).unwrap();
        let token = JoinToken { cluster: cluster.clone(), seeds: vec![listener.local_addr().unwrap()] };
        let other = other_release(cluster.clone(), version, listener);
        let join = format!("cairn join /srv/disk-1 --listen 10.0.0.2:7000 --token {}", *token.encode());
        let (said, code) = site.run("two", &join);
        other.join().unwrap();
        assert!(code == 1 && said.trim_end().lines().count() == 1, "{said}");
        for word in [format!("version {version} "), format!("version {WIRE_VERSION}"), "upgrade".to_owned()] {
            assert!(said.contains(&word), "{word:?} is missing in: {said}");
        }
        assert!(!site.path("two", "/etc/cairn/node.toml").exists(), "nothing was written");
    }
    site.must("one", "cairn status");
}
