//! The catalog accepts SigV4 and its own tokens, and no credential is valid both there and in another API.

use base64::Engine as _;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::identity::EntityId;
use serde_json::json;

use super::{ORDERS, TABLES, assert_refused, documents, parse, post, rest, start, vended};
use crate::commit::apply;
use crate::support::client::{HttpClient, RequestBuilder, TestResponse};
use crate::support::signer::{Signer, hash};

fn token_request<'a>(http: &'a HttpClient, fields: &str) -> RequestBuilder<'a> {
    let request = rest(http, "POST", "oauth/tokens").header("content-type", "application/x-www-form-urlencoded");
    request.anonymous().body(format!("grant_type=client_credentials&{fields}"))
}

async fn log_in(http: &HttpClient, secret: &str) -> TestResponse {
    token_request(http, &format!("client_id={}&client_secret={secret}", http.signer.access_key)).send().await
}

fn token(response: TestResponse) -> String {
    parse(response)["access_token"].as_str().unwrap().to_owned()
}

async fn with_token(request: RequestBuilder<'_>, token: &str) -> TestResponse {
    request.anonymous().header("authorization", &format!("Bearer {token}")).send().await
}

fn scoped(http: &HttpClient, service: &str) -> Signer {
    Signer { service: service.into(), ..http.signer.clone() }
}

#[tokio::test]
async fn token_is_issued_for_a_key_in_the_form_or_in_the_header() {
    let (_server, user) = start().await;
    let basic = base64::engine::general_purpose::STANDARD.encode(format!("{}:secret", user.signer.access_key));
    let in_header = token_request(&user, "scope=catalog").header("authorization", &format!("Basic {basic}"));
    for token in [log_in(&user, "secret").await, in_header.send().await].map(token) {
        with_token(rest(&user, "GET", ORDERS), &token).await.ok();
        assert_refused(&with_token(rest(&user, "GET", ORDERS), &token[..token.len() - 4]).await, 401, "");
    }
    assert_eq!(log_in(&user, &format!("secret&scope={}", "a".repeat(8 << 10))).await.status, 400);
}

#[tokio::test]
async fn guessing_a_secret_is_throttled() {
    let (_server, user) = start().await;
    let mut statuses = Vec::new();
    for _ in 0..100 {
        statuses.push(log_in(&user, "guess").await.status.as_u16());
    }
    assert!(statuses[0] == 401 && statuses.contains(&429), "{statuses:?}");
}

#[tokio::test]
async fn catalog_accepts_only_recent_header_signatures_of_its_own_services() {
    let (_server, user) = start().await;
    let load = || rest(&user, "GET", ORDERS);
    load().signer(scoped(&user, "execute-api")).send().await.ok();
    let own = scoped(&user, "s3tables");
    let wrong = Signer { secret_key: "guess".into(), ..own.clone() };
    let old = Signer { time: own.time - time::Duration::HOUR, ..own.clone() };
    for signer in [scoped(&user, "s3"), scoped(&user, "iam"), scoped(&user, "sts"), wrong, old] {
        assert_refused(&load().signer(signer).send().await, 401, "");
    }
    // The catalog refuses anonymous requests even if the bucket is public.
    let public = json!({"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}});
    user.put("/bucket?policy=", public.to_string()).await.ok();
    assert_refused(&load().anonymous().send().await, 401, "");
    for signer in [&own, &user.signer] {
        let query = signer.presigned("GET", &user.host, &format!("/_iceberg/v1/{ORDERS}"), 600);
        assert_refused(&rest(&user, "GET", &format!("{ORDERS}?{query}")).anonymous().send().await, 401, "");
    }
}

#[tokio::test]
async fn signature_must_cover_the_body() {
    let (_server, user) = start().await;
    for signed in ["UNSIGNED-PAYLOAD", &hash(b"{}")] {
        let create = rest(&user, "POST", TABLES).body(documents::table("new").to_string());
        assert_refused(&create.payload_hash(signed).send().await, 401, "");
    }
}

#[tokio::test]
async fn signed_path_may_be_encoded_once_or_twice() {
    let (_server, user) = start().await;
    post(&user, TABLES, &documents::table("a b")).await.ok();
    for (signed, sent, status) in [
        ("a%20b", "a%20b", 200),
        ("a%2520b", "a%20b", 200),
        ("a%2520b", "a%2520b", 404),
        ("a%252520b", "a%20b", 401),
        ("orders", "items", 401),
        ("orders", "orders?snapshots=refs", 401),
    ] {
        let (request, _) = rest(&user, "GET", &format!("{TABLES}/{signed}")).signed();
        let request = request.uri(format!("http://{}/_iceberg/v1/{TABLES}/{sent}", user.host));
        assert_eq!(user.send(request.body("".into()).unwrap()).await.status, status, "{signed} for {sent}");
    }
}

#[tokio::test]
async fn other_apis_refuse_signatures_and_tokens_of_the_catalog() {
    let (_server, user) = start().await;
    let token = token(log_in(&user, "secret").await);
    // With a virtual host, the path of the catalog is the key of an object.
    let object = format!("/_iceberg/v1/{ORDERS}");
    user.put(&format!("/bucket{object}"), "data").await.ok();
    for (service, host, target) in [
        ("s3", "bucket.localhost", object.as_str()),
        ("s3", "localhost", "/bucket"),
        ("s3", "localhost", &format!("/bucket{object}")),
        ("s3", "localhost", "/.cairn/v1/status"),
        ("iam", "localhost", "/?Action=ListUsers&Version=2010-05-08"),
        ("sts", "localhost", "/?Action=GetCallerIdentity&Version=2011-06-15"),
    ] {
        let request = |service| user.request("GET", target).header("host", host).signer(scoped(&user, service));
        request(service).send().await.ok();
        let bearer = with_token(request(service), &token).await;
        for response in [request("s3tables").send().await, request("execute-api").send().await, bearer] {
            assert!(response.xml("Code").is_some() && !response.status.is_success(), "{target}: {response:?}");
        }
    }
}

#[tokio::test]
async fn revoking_a_key_ends_its_tokens_and_vended_keys() {
    let (server, user) = start().await;
    let token = token(log_in(&user, "secret").await);
    let load = || rest(&user, "GET", ORDERS);
    let tables = [load().send().await, with_token(load(), &token).await].map(parse);
    let read = |table| vended(&user, table, "GET", documents::path(&tables[0]["metadata-location"])).send();
    for table in &tables {
        read(table).await.ok();
    }
    let disable = IdentityChange::SetKeyActive(user.signer.access_key.clone(), false);
    apply(&server, Operation::Identity(vec![disable])).await;
    assert_refused(&load().send().await, 401, "");
    assert_refused(&with_token(load(), &token).await, 401, "");
    assert_eq!(log_in(&user, "secret").await.status, 401);
    for table in &tables {
        assert!(read(table).await.status.is_client_error());
    }
}

#[tokio::test]
async fn revoking_sessions_ends_only_earlier_tokens() {
    let (server, user) = start().await;
    let earlier = token(log_in(&user, "secret").await);
    apply(&server, Operation::Identity(vec![IdentityChange::RevokeSessions(EntityId::DEFAULT_ACCOUNT)])).await;
    let later = token(log_in(&user, "secret").await);
    assert_refused(&with_token(rest(&user, "GET", ORDERS), &earlier).await, 401, "");
    with_token(rest(&user, "GET", ORDERS), &later).await.ok();
}
