//! Targets for the responses of other servers.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_events::{TargetSettings, Targets};
use cairn_http_client::HttpError;
use cairn_s3_client::xml::Element;
use cairn_s3_client::{ListQuery, ObjectRef, S3Transport};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use futures::TryStreamExt;
use futures::future::BoxFuture;

use super::script::cut;
use super::{parts, replace, sample_file, simulate, split};

thread_local! {
    /// The current input. Its parts are the responses to a listing, a listing of versions, a request for tags, a POST and any
    /// other request.
    static RESPONSES: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// An S3 server that takes its responses from the current fuzz input, or from the first sample if none is set.
#[derive(Debug)]
pub struct Remote;

impl S3Transport for Remote {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        let responses = RESPONSES.with_borrow(Clone::clone).unwrap_or_else(|| s3_samples().remove(0));
        let line = format!("{} {}", request.method(), request.uri());
        let kind = ["list-type=", "versions=", "tagging=", "POST "].iter().position(|word| line.contains(word));
        let (head, body) = cut(parts::<5>(&responses)[kind.unwrap_or(4)], b"\n\n");
        let (status, fields) = cut(head, b"\n");
        let fields = split(fields, b"\n").into_iter().filter(|field| !field.is_empty()).map(|field| cut(field, b": "));
        let response =
            fields.fold(http::Response::builder().status(status), |it, (name, value)| it.header(name, value));
        let response = response.body(Bytes::copy_from_slice(if request.method() == "HEAD" { &[] } else { body }));
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            response.map_err(|error| HttpError::Transport(error.to_string()))
        })
    }
}

fn responding_with<T>(input: &[u8], run: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            RESPONSES.set(None);
        }
    }
    let (_reset, ()) = (Reset, RESPONSES.set(Some(input.to_vec())));
    run()
}

fn target(kind: TargetKind, url: String) -> (Targets, TargetRow) {
    let targets = Targets::new(&[0; 32], ManualClock::at(WallTime(1)), SeededEntropy::new(0));
    let settings =
        TargetSettings { url, user: Some("user".into()), secret: Some("secret".into()), ..Default::default() };
    let (address, encrypted) = targets.encrypt("name", kind, &settings).unwrap();
    (targets.with_s3_transport(Some(Arc::new(Remote))), TargetRow::new(kind, address, encrypted))
}

pub fn s3(input: &[u8]) -> bool {
    for element in parts::<5>(input).iter().filter_map(|response| Element::parse(cut(response, b"\n\n").1)) {
        _ = (cairn_s3_client::xml::from_xml(&element), element.to_string());
    }
    let calls = async {
        let (targets, row) = target(TargetKind::S3, "http://remote.test".into());
        let (bucket, object) = (targets.open("name", &row).unwrap().s3().unwrap().bucket("b"), ObjectRef::current("a"));
        let download = async { bucket.get(object, None).await?.body.try_collect::<Vec<_>>().await };
        [
            bucket.list(ListQuery::default()).await.is_ok(),
            bucket.list_versions("", None, None).await.is_ok(),
            bucket.tags(object).await.is_ok(),
            bucket.create_upload("a", vec![]).await.is_ok(),
            bucket.head(object).await.and_then(|head| cairn_events::Properties::of(&head).to_headers(&[])).is_ok(),
            download.await.is_ok(),
        ]
    };
    responding_with(input, || !simulate(calls).contains(&false))
}

/// The node migrates a bucket from [`Remote`], and serves the objects that it reads and imports.
pub fn migration(input: &[u8]) -> bool {
    let is_accepted = responding_with(input, || super::requests::run(&sample_file("migration")[0]));
    // Discard the node, because the next input needs an empty bucket to migrate into.
    super::server::discard();
    is_accepted
}

pub fn s3_samples() -> Vec<Vec<u8>> {
    sample_file("s3-response")
}

/// The input is all that a NATS server sends.
pub fn nats(input: &[u8]) -> bool {
    static LISTENER: LazyLock<TcpListener> = LazyLock::new(|| TcpListener::bind("127.0.0.1:0").unwrap());
    let (targets, row) = target(TargetKind::Nats, format!("nats://{}/subject", LISTENER.local_addr().unwrap()));
    let input = replace(input, b"\n", b"\r\n");
    let server = std::thread::spawn(move || {
        let (mut stream, _) = LISTENER.accept()?;
        stream.write_all(&input)?;
        stream.shutdown(Shutdown::Write)?;
        stream.read_to_end(&mut Vec::new())
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let result = runtime.block_on(targets.test("name", &row));
    // Ignore the server's I/O error: a client that has not read everything resets the connection.
    _ = server.join().unwrap();
    result.is_ok()
}

pub fn nats_samples() -> Vec<Vec<u8>> {
    let info = r#"INFO {"max_payload":1048576,"tls_required":false}"#;
    vec![format!("{info}\n+OK\nPING\nPONG\nMSG inbox 1 22\n{{\"seq\":1,\"error\":null}}\n").into()]
}
