//! The admin API of a running server: users, error codes and the OpenAPI document.

use bytes::Bytes;
use cairn_admin_api::api::bucket::SetQuotaRequest;
use cairn_admin_api::api::user::{ListUsersRequest, UserRequest};
use cairn_admin_api::client::{Client, ClientError, Target, Trust};
use cairn_admin_api::endpoints::{CREATE_USER, DELETE_USER, GET_OPENAPI, LIST_USERS, SET_QUOTA};
use cairn_admin_api::{ApiError, Empty, ErrorCode, openapi};
use cairn_core::clock::SystemClock;
use cairn_harness::s3::{Response, S3};
use cairn_harness::server::Server;
use cairn_node::config::credentials::Credentials;

use crate::fresh;

fn client(server: &Server) -> Client {
    let Credentials { access_key, secret_key } = &server.credentials();
    let (access_key, secret_key) = (access_key.clone(), secret_key.clone());
    let target = Target { endpoint: server.endpoint().to_owned(), access_key, secret_key, trust: Trust::System };
    Client::new(vec![target], SystemClock::start())
}

async fn send(s3: &S3, method: &str, path: &str, body: &'static str) -> (u16, String) {
    match s3.request(method, path, "", &[], Bytes::from(body)).await {
        Response::Received(status, body) => (status.as_u16(), String::from_utf8(body.to_vec()).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn users_are_created_and_deleted_by_root() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let root = server.s3();
    root.make_bucket("bucket").await.ok();
    root.put("bucket", "k", "private".into()).await.ok();
    let user = client(&server).call(CREATE_USER, &Empty {}).await.unwrap();
    let key = Credentials { access_key: user.access_key.clone(), secret_key: user.secret_key.clone() };
    let as_user = S3::new(server.endpoint(), key);
    let assert_rejected = async |method: &str, path: &str, code: &str| {
        let (status, body) = send(&as_user, method, path, "").await;
        assert!(status == 403 && body.contains(&format!("<Code>{code}</Code>")), "{status} {body}");
    };

    let (status, buckets) = send(&as_user, "GET", "/", "").await;
    assert!(status == 200 && buckets.contains(&format!("<ID>{}</ID>", user.id)), "{buckets}");
    assert_rejected("GET", "/bucket/k", "AccessDenied").await;
    assert_rejected("POST", "/.cairn/v1/users", "AccessDenied").await;
    let (_, listed) = send(&root, "GET", "/.cairn/v1/users", "").await;
    assert!(listed.contains(&user.id) && !listed.contains(&user.secret_key), "{listed}");

    let path = format!("/.cairn/v1/users/{}", user.access_key);
    assert_eq!(send(&root, "DELETE", &path, "").await.0, 204);
    assert_eq!(send(&root, "DELETE", &path, "").await.0, 404);
    assert_rejected("GET", "/", "InvalidAccessKeyId").await;
}

#[tokio::test]
async fn user_listing_is_paginated() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let (client, mut created) = (client(&server), Vec::new());
    for _ in 0..5 {
        created.push(client.call(CREATE_USER, &Empty {}).await.unwrap().access_key.clone());
    }
    client.call(DELETE_USER, &UserRequest { access_key: created.pop().unwrap() }).await.unwrap();
    created.sort();
    let first = client.call(LIST_USERS, &ListUsersRequest { after: None, limit: Some(2) }).await.unwrap();
    let second = client.call(LIST_USERS, &ListUsersRequest { after: first.next, limit: Some(2) }).await.unwrap();
    assert_eq!((first.users.len(), second.next), (2, None));
    assert_eq!(first.users.into_iter().chain(second.users).map(|user| user.access_key).collect::<Vec<_>>(), created);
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
