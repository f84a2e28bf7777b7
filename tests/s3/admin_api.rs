//! The admin API of a running server: accounts, error codes and the OpenAPI document.

use bytes::Bytes;
use cairn_admin_api::api::bucket::SetQuotaRequest;
use cairn_admin_api::api::identity::{AccountRequest, CreateRequest, IdentityRequest, Kind, ListRequest};
use cairn_admin_api::client::{Client, ClientError, Target, Trust};
use cairn_admin_api::endpoints::{
    CREATE_ACCOUNT, CREATE_IDENTITY, GET_OPENAPI, LIST_IDENTITIES, REMOVE_IDENTITY, SET_QUOTA,
};
use cairn_admin_api::{ApiError, Empty, ErrorCode, openapi};
use cairn_core::clock::SystemClock;
use cairn_harness::s3::{Response, S3};
use cairn_harness::server::Server;
use cairn_node::config::credentials::Credentials;

use crate::fresh;

fn client(server: &Server) -> Client {
    let Credentials { access_key, secret_key } = &server.credentials();
    let (access_key, secret_key) = (access_key.clone(), secret_key.clone());
    let target = Target {
        endpoint: server.endpoint().to_owned(),
        access_key,
        secret_key,
        session_token: None,
        trust: Trust::System,
    };
    Client::new(vec![target], SystemClock::start())
}

async fn send(s3: &S3, method: &str, path: &str, body: &'static str) -> (u16, String) {
    match s3.request(method, path, "", &[], Bytes::from(body)).await {
        Response::Received(status, body) => (status.as_u16(), String::from_utf8(body.to_vec()).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn accounts_are_created_and_deleted_by_root() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let root = server.s3();
    root.make_bucket("bucket").await.ok();
    root.put("bucket", "k", "private".into()).await.ok();
    let user = client(&server).call(CREATE_ACCOUNT, &AccountRequest { name: "tenant".to_owned() }).await.unwrap();
    let key = Credentials { access_key: user.key.access_key.clone(), secret_key: user.key.secret_key.clone() };
    let as_user = S3::new(server.endpoint(), key);
    let assert_rejected = async |method: &str, path: &str, code: &str| {
        let (status, body) = send(&as_user, method, path, "").await;
        assert!(status == 403 && body.contains(&format!("<Code>{code}</Code>")), "{status} {body}");
    };

    let (status, buckets) = send(&as_user, "GET", "/", "").await;
    assert!(status == 200 && buckets.contains(&format!("<ID>{}</ID>", user.id)), "{buckets}");
    assert_rejected("GET", "/bucket/k", "AccessDenied").await;
    assert_rejected("POST", "/.cairn/v1/accounts", "AccessDenied").await;
    let (_, listed) = send(&root, "GET", "/.cairn/v1/accounts/tenant", "").await;
    assert!(listed.contains(&user.id) && !listed.contains(&user.key.secret_key), "{listed}");

    let path = format!("/.cairn/v1/accounts/{}", user.id);
    assert_eq!(send(&root, "DELETE", &path, "").await.0, 204);
    assert_eq!(send(&root, "DELETE", &path, "").await.0, 404);
    assert_rejected("GET", "/", "InvalidAccessKeyId").await;
}

#[tokio::test]
async fn user_listing_is_paginated() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let client = client(&server);
    let user = |name: &str| IdentityRequest { kind: Kind::User, name: name.to_owned(), account: None };
    for name in ["d", "b", "e", "a", "c"] {
        client.call(CREATE_IDENTITY, &CreateRequest::new(user(name))).await.unwrap();
    }
    client.call(REMOVE_IDENTITY, &user("c")).await.unwrap();
    let page = |after| ListRequest { kind: Kind::User, account: None, after, limit: Some(2) };
    let first = client.call(LIST_IDENTITIES, &page(None)).await.unwrap();
    let second = client.call(LIST_IDENTITIES, &page(first.next)).await.unwrap();
    assert_eq!((first.identities.len(), second.next), (2, None));
    let names: Vec<_> = first.identities.into_iter().chain(second.identities).map(|user| user.name).collect();
    assert_eq!(names, ["a", "b", "d", "e"]);
}

#[tokio::test]
async fn errors_have_stable_codes() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    for (method, path, body, status, code) in [
        ("GET", "nothing", "", 404, "unknown_route"),
        ("POST", "status", "", 405, "method_not_allowed"),
        ("POST", "repair", "{", 400, "invalid_request"),
        ("GET", "secret", "", 409, "conflict"),
    ] {
        let response = send(&server.s3(), method, &format!("/.cairn/v1/{path}"), body).await;
        let error: serde_json::Value = serde_json::from_str(&response.1).unwrap();
        assert!(response.0 == status && error["code"] == code && error["message"].is_string(), "{response:?}");
    }
    for query in ["bucket=", "bucket=a%20b"] {
        assert_eq!(server.s3().request("GET", "/.cairn/v1/log", query, &[], Bytes::new()).await.status(), Some(400));
    }
    let request = SetQuotaRequest { bucket: "missing".to_owned(), ..SetQuotaRequest::default() };
    let error = client(&server).call(SET_QUOTA, &request).await.unwrap_err();
    assert!(matches!(error, ClientError::Api(ApiError { code: ErrorCode::NotFound, .. })), "{error:?}");
}

#[tokio::test]
async fn openapi_document_is_served() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    assert_eq!(client(&server).call(GET_OPENAPI, &Empty {}).await.unwrap(), openapi::document());
}
