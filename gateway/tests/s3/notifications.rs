//! The notification configuration of a bucket, and MinIO's listen API.

use cairn_gateway::GatewayConfig;
use cairn_state_machine::operation::TargetChange;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use cairn_state_machine::{Operation, Outcome};
use http_body_util::{BodyExt, Full};
use serde_json::json;

use crate::support::Server;
use crate::support::client::as_user;

const PUT: &str = "<Event>s3:ObjectCreated:Put</Event>";
const LISTEN: &str = "/bucket?events=s3%3AObjectCreated%3A%2A&suffix=.jpg&prefix=";

fn queue(target: &str, content: &str) -> String {
    format!("<QueueConfiguration>{content}<Queue>arn:cairn:sqs::{target}:webhook</Queue></QueueConfiguration>")
}

fn filter(rules: &[&str]) -> String {
    let rules = rules.iter().map(|name| format!("<FilterRule><Name>{name}</Name><Value>a</Value></FilterRule>"));
    format!("{PUT}<Filter><S3Key>{}</S3Key></Filter>", rules.collect::<String>())
}

#[tokio::test]
async fn configuration_is_returned_as_sent_and_survives_invalid_ones() {
    let server = Server::start().await.with_bucket().await;
    for (name, kind) in [("hook", TargetKind::Webhook), ("replica", TargetKind::S3)] {
        let add = TargetChange::Add(TargetRow::new(kind, "http://localhost/".into(), vec![1]));
        assert_eq!(server.metadata.propose(vec![Operation::Target(name.into(), add)]).await.unwrap(), [Outcome::Done]);
    }
    let put = async |rules: &str| {
        let document = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
        server.http.put("/bucket?notification=", document).await
    };
    let (named, arn) = (format!("<Id>one</Id>{PUT}"), "arn:aws:sns:us-east-1:000000000000:hook");
    let topic = format!("<TopicConfiguration>{named}<Topic>{arn}</Topic></TopicConfiguration>");
    put(&(queue("hook", &filter(&["Prefix", "suffix"])) + &topic)).await.ok();
    for invalid in [
        queue("missing", PUT),
        queue("replica", PUT),
        queue("", PUT),
        queue("hook", &named).repeat(2),
        queue("hook", PUT).repeat(101),
        queue("hook", &format!("{PUT}<Event>s3:ObjectCreated:Typo</Event>")),
        queue("hook", "<Event>s3:ObjectAccessed:*</Event>"),
        queue("hook", &filter(&["prefix", "Prefix"])),
        queue("hook", &filter(&["infix"])),
    ] {
        put(&invalid).await.assert_error(400, "InvalidArgument");
    }
    put("<EventBridgeConfiguration/>").await.assert_error(501, "NotImplemented");
    let stored = server.http.get("/bucket?notification=").await.ok();
    let elements = ["Id", "Queue", "Topic", "Name"].map(|name| stored.xml_all(name).join(" "));
    assert_eq!(elements, ["one", "arn:cairn:sqs::hook:webhook", arn, "prefix suffix"]);
    put("").await.ok();
    assert!(server.http.get("/bucket?notification=").await.ok().xml_all("Event").is_empty());
}

async fn allow_listening(server: &Server, listed_prefix: &str) {
    let allow = |action| json!({"Effect": "Allow", "Principal": "*", "Action": action, "Resource": "*"});
    let mut list = allow("s3:ListBucket");
    list["Condition"] = json!({"StringLike": {"s3:prefix": listed_prefix}});
    let policy = json!({"Statement": [allow("s3:ListenBucketNotification"), list]});
    server.http.put("/bucket?policy=", policy.to_string()).await.ok();
}

#[tokio::test]
async fn listener_needs_the_permission_to_list_its_prefix() {
    let server = Server::start().await.with_bucket().await;
    allow_listening(&server, "pub/*").await;
    for (prefix, status) in [("", 403), ("hr", 403), ("pub%2Fa", 200)] {
        let request = as_user(server.http.request("GET", &format!("{LISTEN}{prefix}")));
        let response = server.gateway.handle(request.signed().0.body(Full::default()).unwrap()).await;
        assert_eq!(response.status(), status, "{prefix}");
    }
}

#[tokio::test]
async fn listeners_of_one_account_leave_room_for_another() {
    let config = GatewayConfig { connections_max: 16, ..GatewayConfig::default() };
    let server = Server::with_config(6, config).await.with_bucket().await;
    allow_listening(&server, "*").await;
    let listen = async |is_owner| {
        let request = server.http.request("GET", LISTEN);
        let request = if is_owner { request } else { as_user(request) };
        server.gateway.handle(request.signed().0.body(Full::default()).unwrap()).await
    };
    let mut open = Vec::new();
    for (is_owner, status) in [(false, 200), (false, 200), (false, 200), (false, 503), (true, 200), (true, 503)] {
        open.push(listen(is_owner).await);
        assert_eq!(open.last().unwrap().status(), status, "request {}", open.len());
    }
    open.clear();
    assert_eq!(listen(false).await.status(), 200);
}

#[tokio::test]
async fn listener_gets_new_events_until_its_permission_is_removed() {
    let server = Server::start().await.with_bucket().await;
    let (http, request) = (&server.http, as_user(server.http.request("GET", LISTEN)));
    as_user(http.request("GET", LISTEN)).send().await.assert_error(403, "AccessDenied");
    http.get("/bucket?events=typo").await.assert_error(400, "InvalidArgument");
    http.get(&format!("{LISTEN}&prefix=other")).await.assert_error(400, "InvalidArgument");
    allow_listening(&server, "*").await;
    http.put("/bucket/earlier.jpg", "").await.ok();

    let mut body = server.gateway.handle(request.signed().0.body(Full::default()).unwrap()).await.into_body();
    http.put("/bucket/other.txt", "").await.ok();
    http.put("/bucket/new.jpg", "").await.ok();
    let mut next = async || loop {
        let line = body.frame().await?.unwrap().into_data().unwrap();
        let document: serde_json::Value = serde_json::from_slice(&line).unwrap();
        if let Some(key) = document["Records"][0]["s3"]["object"]["key"].as_str() {
            return Some(key.to_owned());
        }
    };
    assert_eq!(next().await.as_deref(), Some("new.jpg"));
    http.delete("/bucket?policy=").await.ok();
    http.put("/bucket/secret.jpg", "").await.ok();
    assert_eq!(next().await, None);
}
