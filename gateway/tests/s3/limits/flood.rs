//! Thousands of hostile connections of every kind at once, against the default limits.

use std::time::Duration;

use cairn_gateway::GatewayConfig;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::hostile;
use super::{costly_policy, metric, start, until, user, well_behaved};
use crate::support::Server;
use crate::support::client::HttpClient;

/// How often a hostile connection sends its next byte.
const INTERVAL: Duration = Duration::from_secs(5);

/// The number of open files that the test needs. Both ends of every connection are in this process, and so are the other tests.
const DESCRIPTORS: u64 = 12_000;

#[derive(Default)]
struct Attackers {
    running: JoinSet<()>,
    /// Connections that will send an expensive request again and again. They start late, because they take all spare CPU.
    expensive: Vec<(TcpStream, Vec<u8>)>,
}

impl Attackers {
    fn start_expensive(&mut self) {
        for (mut stream, request) in self.expensive.drain(..) {
            self.running.spawn(async move {
                while stream.write_all(&request).await.is_ok()
                    && stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0)
                {}
            });
        }
    }
}

/// Opens hostile connection number `number`. The kind, the key and the source address vary independently.
async fn attack(server: &Server, user: &HttpClient, referer: &str, number: usize, attackers: &mut Attackers) {
    let request = |method, target| match number / 10 % 2 {
        0 => user.request(method, target),
        _ => user.request(method, target).anonymous(),
    };
    let stream = hostile::connect(server, number % 249).await;
    let (first, drips) = match number % 10 {
        0 | 1 => (Vec::new(), false),
        2 => (b"GET /open/small HTTP/1.1\r\nx-long: ".to_vec(), true),
        3 => (hostile::head(request("POST", "/open/k?uploadId=1"), 3 << 20), true),
        4 => (hostile::head(request("PUT", "/open/k"), 1 << 20), true),
        5 => ([hostile::head(request("PUT", "/open/k"), 1 << 30), vec![0; 70_000]].concat(), true),
        6 | 7 => (hostile::head(request("GET", "/open/large"), 0), false),
        8 => (["/open/small", "/open/large"].map(|target| hostile::head(request("GET", target), 0)).concat(), false),
        _ => {
            attackers
                .expensive
                .push((stream, hostile::head(request("HEAD", "/costly/k").header("referer", referer), 0)));
            return;
        }
    };
    attackers.running.spawn(async move {
        let mut stream = stream;
        match stream.write_all(&first).await {
            Ok(()) if drips => drop(hostile::drip(stream, INTERVAL).await),
            _ => hold(stream).await,
        }
    });
}

async fn hold<T>(_held: T) {
    std::future::pending().await
}

/// Returns false if the test must be skipped.
pub fn has_enough_descriptors() -> bool {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if maximum.is_some_and(|maximum| maximum < DESCRIPTORS) {
        let reason = format!("a siege test needs a hard limit of at least {DESCRIPTORS} open files (ulimit -Hn)");
        assert!(std::env::var_os("CAIRN_NO_SKIP").is_none(), "{reason}");
        std::io::Write::write_all(&mut std::io::stderr(), format!("SKIPPED flood: {reason}\n").as_bytes()).unwrap();
        return false;
    }
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn well_behaved_client_succeeds_among_thousands_of_hostile_connections() {
    if !has_enough_descriptors() {
        return;
    }
    // Timeouts must not end the attack on a slow machine.
    let never = Duration::from_secs(3600);
    let server =
        start(GatewayConfig { idle_timeout: never, transfer_timeout: never, ..GatewayConfig::default() }).await;
    let (user, referer, mut attackers) = (user(&server), costly_policy(&server).await, Attackers::default());

    // A request that is rejected for lack of memory loses its connection, so attack until enough connections are open. A slower
    // machine needs more attempts.
    let mut number = 0;
    while number < 4000 || metric(&server, "connections ") < 3600 {
        assert!(number < 7000, "the connections are not kept open");
        attack(&server, &user, &referer, number, &mut attackers).await;
        number += 1;
    }
    attackers.start_expensive();
    well_behaved(&HttpClient::new(server.address), "honest").await;

    // Exceed the connection limit. A request that was rejected for lack of memory may have freed its connection.
    let limit = number + 3000;
    while metric(&server, "evictions_total{resource=\"connection\"}") < 500 {
        assert!(number < limit, "the connection limit evicts nothing");
        for _ in 0..100 {
            attack(&server, &user, &referer, number, &mut attackers).await;
            number += 1;
        }
        // Connections are accepted in order, so this response shows that the server has accepted all attackers so far.
        HttpClient::new(server.address).get("/honest/tiny").await.ok();
    }
    attackers.start_expensive();
    well_behaved(&HttpClient::new(server.address), "honest").await;
    assert!(metric(&server, "connections ") <= 4096);

    attackers.running.shutdown().await;
    until("all memory is released", || metric(&server, "reserved_bytes") == 0).await;
    server.check_invariants();
}
