//! Targets for the connections between nodes. The input comes from a peer that has the cluster's secret.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::membership::gossip::GossipService;
use cairn_cluster::network::BoxStream;
use cairn_cluster::{
    Call, Class, ConnectionKey, Listener, ListenerOptions, Method, Payload, Pool, RemoteDrive, ServiceId, Services,
};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ChunkHeader, ChunkStore, DriveId, NodeId};
use cairn_metadata::PeerCall;
use cairn_test_support::simulated_network::SimulatedNetwork;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::data::{CHUNK, CHUNK_DATA, chunk_samples};
use super::script::Session;
use super::server::{ADDRESS, CLUSTER, FIXTURE, SECRET, with_server};
use super::{SEPARATOR, parts, simulate};

const PEER: NodeId = NodeId(9);
const PEER_IP: [u8; 4] = [10, 0, 0, 9];

fn key() -> ConnectionKey {
    ConnectionKey::derive(&SECRET, CLUSTER)
}

fn pool(network: &SimulatedNetwork) -> Arc<Pool> {
    Pool::new(PEER, key(), network.endpoint(PEER_IP.into()), SeededEntropy::new(0))
}

/// Builds a handshake message from 64 bytes of `fields` and a MAC. `before` is the preceding message, if any.
fn handshake(before: &[u8], fields: &[u8]) -> Vec<u8> {
    let fields: Vec<u8> = fields.iter().copied().chain([0; 64]).take(64).collect();
    [&fields[..], blake3::keyed_hash(key().handshake_key().expose(), &[before, &fields].concat()).as_bytes()].concat()
}

fn handshake_sample(kind: u8, class: u8, sender: NodeId, receiver: NodeId) -> Vec<u8> {
    let version = cairn_cluster::handshake::WIRE_VERSION.to_be_bytes();
    [&b"CairnNet"[..], &version, &[kind, class, 0, 0, 0, 0], &sender.to_bytes(), &receiver.to_bytes(), &[0xff; 32]]
        .concat()
}

/// Computes the MACs of the first message in one direction of a connection.
fn mac(sender: &str, [hello, welcome]: [&[u8]; 2]) -> impl Fn(u8, &[u8]) -> [u8; 32] + use<> {
    let root = blake3::derive_key("cairn 2026 node connections v1", &[&SECRET[..], &CLUSTER.to_bytes()].concat());
    let session = blake3::keyed_hash(&root, &[hello, welcome].concat());
    let key = blake3::derive_key(&format!("cairn 2026 node connection from the {sender} v1"), session.as_bytes());
    move |domain, content| blake3::keyed_hash(&key, &[&[domain], &[0; 16][..], content].concat()).into()
}

/// Builds an RPC message inside HTTP. The header and body lengths are computed, unless `preamble` supplies them after its first
/// eight bytes.
fn message(line: &str, mac: impl Fn(u8, &[u8]) -> [u8; 32], [preamble, head, body]: [&[u8]; 3]) -> Vec<u8> {
    let length = |bytes: &[u8]| (bytes.len() as u32).to_be_bytes();
    let (kind, mut body) = (preamble.first(), body.to_vec());
    let preamble = [preamble, &length(head), &length(if kind == Some(&3) { &[] } else { &body }), &[0; 8]].concat();
    let tag = mac(2, &[&preamble[..16], head, if kind == Some(&1) { &body } else { &[] }].concat());
    if let (Some(3), Some((length, data))) = (kind, body.split_at_checked(4)) {
        body = [length, &mac(3, &body), data].concat();
    }
    let head_of_http = format!("{line}\r\ncontent-length: {}\r\n\r\n", 48 + head.len() + body.len());
    [head_of_http.as_bytes(), &preamble[..16], &tag, head, &body].concat()
}

async fn read_handshake(stream: &mut BoxStream) -> std::io::Result<[u8; 96]> {
    let mut bytes = [0; 96];
    stream.read_exact(&mut bytes).await.map(|_| bytes)
}

/// The parts of the input are a hello, and the preamble, header and body of a request to a listener that serves gossip.
pub fn wire_request(input: &[u8]) -> bool {
    let [hello, request @ ..] = parts::<4>(input);
    let exchange = async {
        let (network, (gossip, _inbox)) = (SimulatedNetwork::new(0), GossipService::new());
        let (services, memory_bytes) =
            (Services::default().with(ServiceId::MEMBERSHIP, gossip), ListenerOptions::MEMORY_BYTES);
        let options = ListenerOptions {
            node: NodeId(1),
            keys: key().into(),
            address: ADDRESS,
            services,
            memory_bytes,
            links: Default::default(),
        };
        let endpoint = network.endpoint(ADDRESS.ip());
        let _listener = Listener::start(options, &*endpoint, SeededEntropy::new(0)).await.unwrap();
        let (mut stream, hello) = (network.endpoint(PEER_IP.into()).connect(ADDRESS).await?, handshake(&[], hello));
        stream.write_all(&hello).await?;
        let mac = mac("initiator", [&hello, &read_handshake(&mut stream).await?]);
        stream.write_all(&[&mac(1, &[])[..], &message("POST / HTTP/1.1", &mac, request)].concat()).await?;
        stream.read_u8().await
    };
    simulate(exchange).is_ok()
}

pub fn wire_request_samples() -> Vec<Vec<u8>> {
    let hello = handshake_sample(1, Class::Bulk as u8, PEER, NodeId(0));
    // A SYN with the digest of one node, and an ACK whose uncompressed block has that node and one of its keys.
    let node = [&b"\x01\0n"[..], &[0; 8], b"\x04\x0a\0\0\x09\x58\x1b"].concat();
    let syn = [&b"\x53\xb0\0\0\x01\0"[..], &node, &[0; 24], b"\x01\0c"].concat();
    let block = [&[0], &node[..], &[0; 16], b"\x01\x01\0k\x01\0v\x01\0\0\0\0\0\0\0\0"].concat();
    let ack = [&b"\x53\xb0\0\x02\x02"[..], &(block.len() as u16).to_le_bytes(), &block, &[0]].concat();
    let sample = |kind, body: &[u8]| [&hello[..], &[kind, 3, 1, 0, 0, 0, 9, 0], b"10.0.0.9:7000", body].join(SEPARATOR);
    vec![sample(1, &syn), sample(1, &ack), sample(2, b"blocks"), sample(3, b"\x80\0\0\x04data")]
}

/// The parts of the input are a method of the chunk service, a welcome, and the preamble, header and body of the response.
pub fn wire_response(input: &[u8]) -> bool {
    let [method, welcome, response @ ..] = parts::<5>(input);
    simulate(async {
        let network = SimulatedNetwork::new(0);
        let mut acceptor = network.endpoint(ADDRESS.ip()).listen(ADDRESS).await.unwrap();
        let serve = async {
            let (mut stream, _) = acceptor.accept().await?;
            let hello = read_handshake(&mut stream).await?;
            let welcome = handshake(&hello, welcome);
            stream.write_all(&welcome).await?;
            stream.read_exact(&mut [0; 32 + 48]).await?;
            stream.write_all(&message("HTTP/1.1 200 OK", mac("responder", [&hello, &welcome]), response)).await?;
            std::io::Result::Ok(stream)
        };
        let pool = pool(&network);
        pool.set_address(NodeId(1), ADDRESS);
        let drive = RemoteDrive::new(pool, NodeId(1), DriveId(1));
        let call = async {
            match method {
                [2] => drive.get(CHUNK, 500..520).await.is_ok_and(|slice| slice.verify(&CHUNK).is_ok()),
                [3] => drive.header(CHUNK).await.is_ok(),
                [6] => drive.list(None, 2).await.is_ok(),
                [8] => drive.digest(None, None).await.is_ok(),
                [9] => drive.delete_with_neighbors(CHUNK, vec![CHUNK]).await.is_ok(),
                _ => {
                    cairn_cluster::refresh_health(std::slice::from_ref(&drive)).await;
                    drive.health().chunks > 0
                }
            }
        };
        tokio::join!(serve, call).1
    })
}

pub fn wire_response_samples() -> Vec<Vec<u8>> {
    let (welcome, health) = (handshake_sample(2, 0, NodeId(1), PEER), json!([1, 2, null, 3, 4, 5, 6, 7, 8]));
    let sample = |method, kind, head: &[u8], body: &[u8]| {
        [&[method], &welcome[..], &[kind, 0, 0, 0, 0, 0, 0, 0], head, body].join(SEPARATOR)
    };
    let head = |value: &[u8]| cbor(&json!([null, health, bytes(value)]));
    vec![
        sample(2, 2, &head(&chunk_samples()[0]), CHUNK_DATA),
        sample(3, 1, &head(&chunk_samples()[1]), b""),
        sample(6, 1, &head(b""), &[&CHUNK.to_bytes()[..], &[0; 8]].concat()),
        sample(8, 1, &head(&[0; 24]), b""),
        sample(9, 1, &head(&CHUNK.to_bytes()), b""),
        sample(10, 1, &cbor(&json!({"1": health})), b""),
    ]
}

/// The parts of the input are the service and method, the header and the body of a call to the node.
pub fn call(input: &[u8]) -> bool {
    // Method 44 would open a directory that the input names.
    let [&[service, method @ (..=43 | 45..)], head, body] = parts(input) else { return false };
    let (mut head, body) = (head.to_vec(), Bytes::copy_from_slice(body));
    let payload = if (service, method) == (1, 1) {
        if let Some(Ok(it)) = head.get(8..).map(|header| ChunkHeader::decode(&header.to_vec().into())) {
            let body = std::slice::from_ref(&body);
            head.splice(
                8..,
                ChunkHeader::compute(*it.name(), it.geometry(), it.block_bytes(), it.written_at(), body).encode(),
            );
        }
        Payload::Unverified(vec![body])
    } else {
        Payload::Authenticated(body)
    };
    let call = Call::new(ServiceId(service), Method(method), head).with_body(payload);
    with_server(async |server| {
        let (pool, target) = (pool(&server.network), cairn_cluster::Target::Address(ADDRESS));
        let is_accepted = pool.call(target, Class::Bulk, call, Duration::from_secs(60)).await.is_ok();
        if is_accepted {
            // Request the status, because it uses most of the data that peers report.
            Session { server, variables: Default::default() }.send(b"GET /.cairn/v1/status").await;
        }
        is_accepted
    })
}

pub fn call_samples() -> Vec<Vec<u8>> {
    let (drive, name) = (FIXTURE.drive.to_bytes(), CHUNK.to_bytes());
    let sample = |service, method, head: &[u8], body: &[u8]| [&[service, method], head, body].join(SEPARATOR);
    let chunks = |method, rest: &[&[u8]]| sample(1, method, &[&drive[..], &rest.concat()].concat(), b"");
    let (peer, own, write) = (bytes(&PEER.to_bytes()), bytes(&drive), bytes(&CHUNK.write.to_bytes()));
    let (new_drive, node) = (bytes(&[8; 8]), bytes(&FIXTURE.node.to_bytes()));
    let info =
        json!(["10.0.0.9:7000", "10.0.0.9:9000", "zone", [[new_drive, true, 1000]], 7, true, false, false, false]);
    let (registration, damage) =
        (json!([peer, null, "zone", [[new_drive, 100, "label"]], 255]), json!([[write, 1, write, 5]]));
    let shape = json!([{"0": 1, "1": 1}, 576, 512]);
    let source = json!([[own, write], node]);
    let mut samples = vec![
        sample(1, 1, &[&drive[..], &chunk_samples()[0]].concat(), CHUNK_DATA),
        chunks(2, &[&name, &[0, 0, 0, 1, 0, 0, 2, 1]]),
        chunks(3, &[&name]),
        chunks(4, &[&name]),
        chunks(6, &[&[0, 0, 0, 9], &name]),
        chunks(8, &[&[3], &name, &name]),
        chunks(9, &[&name, &name]),
        chunks(10, &[]),
        sample(3, 2, &cbor(&json!([1, 2, info, [[bytes(&[6; 8]), 1, info]]])), b""),
    ];
    let in_cbor = json!({
        "1": registration, "9": [], "10": [1], "11": [{"3": 1}, {"4": 2}], "12": [0, []], "13": damage, "14": [],
        "31": [[[0, [bytes(&FIXTURE.bucket.to_bytes())]], [5, 6]]], "40": registration, "41": [peer, [own], true],
        "42": [[6, [peer, [[new_drive, 100, "label"]]]]], "43": damage,
        "45": [[write, shape, [source, source], 1, [own, write], 100]],
        "50": [], "51": [], "52": [1, [1, 0, 1, 9, 1, 0, bytes(&[0; 32]), 1], 0], "53": [1, 0], "54": 0, "55": [0, 0],
        "56": [node, peer],
    });
    let in_json = json!({
        "6": {"bucket": "data"}, "7": {"identify": FIXTURE.drive.to_string()}, "20": "describe",
        "21": {"position": {"epoch": 1, "sequence": 2}, "filters": {}, "bytes_max": 1000},
        "22": {"start": 1000, "step": 10, "points": 5}, "59": "/backup",
    });
    for (calls, encode) in [(in_cbor, cbor as fn(&Value) -> Vec<u8>), (in_json, |value| value.to_string().into())] {
        let calls = calls.as_object().unwrap().iter();
        samples.extend(calls.map(|(method, head)| sample(4, method.parse().unwrap(), &encode(head), b"")));
    }
    let bucket = bytes(&FIXTURE.bucket.to_bytes());
    let entry = json!({"0": [write, 0], "1": bucket, "2": "key", "5": 0, "6": 0, "7": 1});
    let sources = json!([[0, [write, [shape, [[own, write], [own, write]]], [entry]]], [1, [entry, bytes(b"x")]]]);
    samples.push(sample(4, 46, b"", &cbor(&json!([write, shape[0], 0, sources, [own, new_drive], {}]))));
    samples
}

/// The parts of the input are the name, the header and the payload of a Raft call.
pub fn raft_call(input: &[u8]) -> bool {
    let [name, header, payload] = parts(input);
    let Some(call) = str::from_utf8(name).ok().and_then(PeerCall::from_name) else { return false };
    let body = [&[1], &(header.len() as u32).to_be_bytes()[..], header, payload].concat();
    with_server(async |server| {
        let called = server.node.metadata().handle_rpc(call, body.into());
        tokio::time::timeout(Duration::from_secs(100), called).await.expect("the call hangs").is_ok()
    })
}

pub fn raft_call_samples() -> Vec<Vec<u8>> {
    let (to, peer, vote, entry) = (FIXTURE.voter, bytes(&PEER.to_bytes()), json!([1, 7, true]), &FIXTURE.entries[2]);
    let operations = cbor(&json!([[34, [peer, "zone", []]]]));
    let (base, _) = &FIXTURE.checkpoint;
    let calls: [(&str, Value, &[u8]); 12] = [
        ("append", json!([to, vote, [1, 1], [1, 1], [entry.len()]]), entry),
        ("heartbeat", json!([to, vote, null, null, []]), b""),
        ("vote", json!([to, vote, [1, 1], true]), b""),
        ("pre-vote", json!([to, vote, [1, 1], false]), b""),
        ("transfer", json!([to, vote, to, [1, 1]]), b""),
        ("propose", json!([to, [[null, operations.len(), [[0, "key"]]]]]), &operations),
        ("read-index", json!([to]), b""),
        ("members", json!([to, [2, [7]]]), b""),
        ("install", json!([to, 7, peer, vote, bytes(base.checkpoint.as_ref().unwrap())]), b""),
        ("run", json!([to, base.runs[0].id.0, 0, 4096]), b""),
        ("probe", json!([to]), b""),
        ("compare", json!([to, 1, true]), b""),
    ];
    calls.map(|(name, header, payload)| [name.as_bytes(), &cbor(&header), payload].join(SEPARATOR)).into()
}

/// Returns the JSON value that [`cbor`] encodes as this byte string.
fn bytes(bytes: &[u8]) -> Value {
    format!("0x{}", hex::encode(bytes)).into()
}

/// Encodes JSON as CBOR. The keys of objects become numbers.
fn cbor(value: &Value) -> Vec<u8> {
    let (mut encoder, mut contents) = (minicbor::Encoder::new(Vec::new()), Vec::new());
    let head = match value {
        Value::Null => encoder.null(),
        Value::Bool(value) => encoder.bool(*value),
        Value::Number(number) => encoder.u64(number.as_u64().unwrap()),
        Value::String(text) if text.starts_with("0x") => encoder.bytes(&hex::decode(&text[2..]).unwrap()),
        Value::String(text) => encoder.str(text),
        Value::Array(items) => {
            contents.extend(items.iter().flat_map(cbor));
            encoder.array(items.len() as u64)
        }
        Value::Object(fields) => {
            contents.extend(fields.iter().flat_map(|(key, value)| [cbor(&key.parse().unwrap()), cbor(value)].concat()));
            encoder.map(fields.len() as u64)
        }
    };
    [&head.unwrap().writer()[..], &contents].concat()
}
