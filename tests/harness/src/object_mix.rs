//! One object of every kind, and a user: what must survive a disaster. Shared by the process tests and the simulation.

use std::time::Duration;

use bytes::Bytes;
use cairn_node::config::credentials::Credentials;
use serde_json::json;

/// The contents of a master key file, which the servers need for the encrypted object.
pub const MASTER_KEYS: &str = "first AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";

/// Enough small stripes for compaction to merge them.
const SMALL_STRIPES: u8 = 20;

/// The maximum number of attempts of a request while the server is unavailable.
const ATTEMPTS: u32 = 240;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Default)]
pub struct MixRequest<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: Bytes,
    /// `None` means the root key.
    pub key: Option<&'a Credentials>,
}

pub trait MixClient {
    /// Returns the status and the body. A missing response is a status of 500 or more.
    fn call(&self, request: MixRequest<'_>) -> impl Future<Output = (u16, Bytes)>;
}

#[derive(Debug)]
pub struct ObjectMix {
    /// The path, query and contents of each version.
    objects: Vec<(String, String, Bytes)>,
    locked_version: String,
    user: Credentials,
}

fn request<'a>(method: &'a str, path: &'a str, query: &'a str) -> MixRequest<'a> {
    MixRequest { method, path, query, ..MixRequest::default() }
}

async fn answered(client: &impl MixClient, request: MixRequest<'_>) -> (u16, Bytes) {
    let mut response = client.call(request.clone()).await;
    for _ in 0..ATTEMPTS {
        if response.0 < 500 {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        response = client.call(request.clone()).await;
    }
    response
}

async fn ok(client: &impl MixClient, request: MixRequest<'_>) -> Bytes {
    let (method, path) = (request.method, request.path);
    let (status, body) = answered(client, request).await;
    assert!((200..300).contains(&status), "{method} {path}: {status} {body:?}");
    body
}

fn elements(document: &[u8], name: &str) -> Vec<String> {
    let (text, tag) = (String::from_utf8_lossy(document), format!("<{name}>"));
    text.split(&tag).skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.to_owned())).collect()
}

fn contents(seed: u8, length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8 ^ seed).collect()
}

impl ObjectMix {
    pub async fn write(client: &impl MixClient) -> Self {
        let mut objects = Vec::new();
        ok(client, request("PUT", "/mix", "")).await;
        let small = (0..SMALL_STRIPES).map(|number| (format!("small-{number}"), 70_000));
        let named =
            [("inline", 100), ("plain", 1_500_000), ("encrypted", 200_000)].map(|(key, size)| (key.to_owned(), size));
        for ((key, size), seed) in named.into_iter().chain(small).zip(0..) {
            let headers = if key == "encrypted" { &[("x-amz-server-side-encryption", "AES256")][..] } else { &[] };
            let (path, body) = (format!("/mix/{key}"), contents(seed, size));
            ok(client, MixRequest { headers, body: body.clone(), ..request("PUT", &path, "") }).await;
            objects.push((path, String::new(), body));
        }
        ok(client, MixRequest { headers: &[("x-amz-copy-source", "mix/plain")], ..request("PUT", "/mix/copied", "") })
            .await;
        objects.push(("/mix/copied".into(), String::new(), objects[1].2.clone()));
        objects.push(("/mix/multipart".into(), String::new(), upload(client, "/mix/multipart").await));
        let versions = write_locked_versions(client).await;
        let locked_version = versions[0].1.clone();
        objects.extend(versions);
        let changes = json!([{"grant": {"bucket": "mix", "access": "read-only"}}, {"add_key": {}}]);
        let body = json!({"kind": "user", "name": "reader", "changes": changes}).to_string().into();
        let created = ok(client, MixRequest { body, ..request("POST", "/.cairn/v1/identities", "") }).await;
        let created: serde_json::Value = serde_json::from_slice(&created).expect("the response is JSON");
        let user = serde_json::from_value(created["key"].clone()).expect("the response has a key");
        Self { objects, locked_version, user }
    }

    /// Deletes every second object that is not locked. [`Self::verify`] still expects them.
    pub async fn delete_half(&self, client: &impl MixClient) {
        for (path, ..) in self.objects.iter().filter(|(path, ..)| path.starts_with("/mix/")).step_by(2) {
            ok(client, request("DELETE", path, "")).await;
        }
    }

    /// Checks every byte, the lock, and the user's permissions.
    pub async fn verify(&self, client: &impl MixClient) {
        for (path, query, expected) in &self.objects {
            assert!(ok(client, request("GET", path, query)).await == expected, "{path}?{query} differs");
        }
        assert_eq!(answered(client, request("DELETE", "/locked/record", &self.locked_version)).await.0, 403);
        let as_user = |method| MixRequest { key: Some(&self.user), ..request(method, "/mix/inline", "") };
        assert_eq!((answered(client, as_user("GET")).await.0, answered(client, as_user("DELETE")).await.0), (200, 403));
    }
}

async fn upload(client: &impl MixClient, path: &str) -> Bytes {
    let id = elements(&ok(client, request("POST", path, "uploads=")).await, "UploadId").remove(0);
    let (query, parts) = (format!("uploadId={id}"), [contents(100, 5 << 20), contents(101, 1000)]);
    for (body, number) in parts.iter().cloned().zip(1..) {
        ok(client, MixRequest { body, ..request("PUT", path, &format!("partNumber={number}&{query}")) }).await;
    }
    let etags = elements(&ok(client, request("GET", path, &query)).await, "ETag");
    let part = |(etag, number)| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    let listed: String = etags.into_iter().zip(1..).map(part).collect();
    let body = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>").into();
    ok(client, MixRequest { body, ..request("POST", path, &query) }).await;
    parts.concat().into()
}

/// Two versions of one key, newest first. The newest has a legal hold.
async fn write_locked_versions(client: &impl MixClient) -> Vec<(String, String, Bytes)> {
    const PATH: &str = "/locked/record";
    ok(
        client,
        MixRequest { headers: &[("x-amz-bucket-object-lock-enabled", "true")], ..request("PUT", "/locked", "") },
    )
    .await;
    let bodies = [contents(110, 90_000), contents(111, 80_000)];
    for body in bodies.iter().rev().cloned() {
        ok(client, MixRequest { body, ..request("PUT", PATH, "") }).await;
    }
    let body = Bytes::from_static(b"<LegalHold><Status>ON</Status></LegalHold>");
    ok(client, MixRequest { body, ..request("PUT", PATH, "legal-hold=") }).await;
    let versions = elements(&ok(client, request("GET", "/locked", "versions=")).await, "VersionId");
    assert_eq!(versions.len(), bodies.len());
    versions.into_iter().zip(bodies).map(|(id, body)| (PATH.to_owned(), format!("versionId={id}"), body)).collect()
}
