//! Every API reserves memory for its bodies, and temporary keys do not enlarge a client's share of the memory.

use std::sync::Arc;
use std::time::Duration;

use cairn_gateway::GatewayConfig;
use cairn_gateway::frontend::{Body, Client, Frontend};
use futures::future::BoxFuture;
use http::{Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::hostile;
use super::{metric, small_budget, start, until, user, within};
use crate::support::client::{HttpClient, RequestBuilder};
use crate::support::signer::Signer;

/// A request that is signed with a new temporary key of the client.
async fn with_new_key<'a>(http: &'a HttpClient, method: &'a str, target: &str) -> RequestBuilder<'a> {
    let sts = Signer { service: "sts".to_owned(), ..http.signer.clone() };
    let issued =
        http.request("POST", "/").signer(sts).body("Action=GetSessionToken&Version=2011-06-15").send().await.ok();
    let signer = Signer::new(&issued.xml("AccessKeyId").unwrap(), &issued.xml("SecretAccessKey").unwrap());
    http.request(method, target).signer(signer).header("x-amz-security-token", &issued.xml("SessionToken").unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_admin_request_reserves_memory() {
    let server = start(small_budget()).await;
    let request = server.http.request("POST", "/.cairn/v1/echo").body(vec![b' '; 1_000_000]);
    let head = hostile::signed_head(request, 1_000_000);
    let _held = hostile::send(&server, 0, &[head, vec![b' '; 70_000]].concat()).await;
    until("the body is accounted for", || metric(&server, "reserved_bytes") == 1_000_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_signed_chunk_of_a_small_object_reserves_memory() {
    let server = start(small_budget()).await;
    let request = server.http.request("PUT", "/honest/k").payload_hash("STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
    let head = hostile::signed_head(request.header("x-amz-decoded-content-length", "1"), 2 << 20);
    let chunk = format!("100000;chunk-signature={}\r\n", "0".repeat(64));
    until("the setup has released its memory", || metric(&server, "reserved_bytes") == 0).await;
    let _held = hostile::send(&server, 0, &[head, chunk.into_bytes(), vec![0; 900_000]].concat()).await;
    until("the chunk is accounted for", || metric(&server, "reserved_bytes") >= 1 << 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn temporary_keys_share_the_memory_of_their_owner() {
    // With a zero timeout, a request fails instead of waiting for memory, so no eviction can hide that one client has taken more
    // than its share.
    let server = start(GatewayConfig { memory_timeout: Duration::ZERO, ..small_budget() }).await;
    let user = user(&server);
    let mut held = Vec::new();
    for source in 0..6 {
        let request = with_new_key(&user, "POST", "/open?delete").await.header("content-md5", &crate::support::md5(""));
        held.push(
            hostile::send(&server, source, &[hostile::head(request, 8 << 20), vec![b' '; 70_000]].concat()).await,
        );
    }
    until("the share is used up", || metric(&server, "reserved_bytes") >= 24 << 20).await;
    until("the excess is refused", || metric(&server, "requests_in_flight") == 3).await;
    server.http.put("/honest/k", vec![7; 100_000]).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn account_with_many_addresses_does_not_displace_the_connections_of_another() {
    let server = start(GatewayConfig { connections_max: 32, ..small_budget() }).await;
    let user = user(&server);
    // The `100 Continue` response shows that the request has been authenticated.
    let begin = async |request: RequestBuilder<'_>, source| {
        let head = hostile::head(request.header("expect", "100-continue"), 2);
        let mut stream = hostile::send(&server, source, &head).await;
        within("the body is requested", stream.read_exact(&mut [0; 25])).await.unwrap();
        stream
    };
    let mut modest = Vec::new();
    for _ in 0..4 {
        modest.push(begin(server.http.request("PUT", "/honest/k"), 0).await);
    }
    let mut held = Vec::new();
    for source in 1..=64 {
        held.push(begin(user.request("PUT", "/open/k"), source).await);
    }
    for mut stream in modest {
        stream.write_all(b"ok").await.unwrap();
        let mut status = [0; 12];
        within("the other account is served", stream.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}

/// With one thread, all requests arrive before the server runs again.
#[tokio::test]
async fn listing_overtakes_the_queued_listings_of_another_account() {
    const QUEUED: usize = 100;
    let server = start(small_budget()).await;
    let user = user(&server);
    let mut streams = Vec::new();
    for _ in 0..QUEUED {
        streams.push(hostile::connect(&server, 0).await);
    }
    let mut other = hostile::connect(&server, 0).await;
    let completed = metric(&server, "requests_total");
    let listing = hostile::head(user.request("GET", "/open"), 0);
    for stream in &mut streams {
        stream.write_all(&listing).await.unwrap();
    }
    other.write_all(&hostile::head(server.http.request("GET", "/honest"), 0)).await.unwrap();
    let mut status = [0; 12];
    within("the other account is served", other.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    let served = metric(&server, "requests_total") - completed;
    assert!(served < QUEUED as u64 / 2, "{served} listings were served first");
}

/// A frontend that reads 60 MB in small subrequests, and responds with the first error.
struct Collector;

impl Frontend for Collector {
    fn handle(self: Arc<Self>, _: Request<Body>, client: Client) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            for _ in 0..1000 {
                let request = Request::get("/open/small").header("host", "localhost").body(Body::empty()).unwrap();
                match client.call(request, 1 << 20).await {
                    Ok(response) => assert_eq!(response.status(), 200),
                    Err(error) => return Response::new(Body::from(format!("{error:?}"))),
                }
            }
            Response::new(Body::empty())
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_a_front_end_count_until_its_page_is_sent() {
    let server = start(small_budget()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let browser = HttpClient::new(listener.local_addr().unwrap());
    tokio::spawn(server.gateway.serve_frontend(listener, Arc::new(Collector), std::future::pending()));
    assert_eq!(browser.get("/").await.ok().body, "OutOfMemory");
    until("the memory is released", || metric(&server, "reserved_bytes") == 0).await;
}
