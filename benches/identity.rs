//! Server CPU per 4 KiB GET for root, for a user with five policies in two groups, and for that user's temporary credentials, on a
//! real server with 100,000 users. The three alternate, and each ratio is to root in the same round. Requires curl.
//!
//! ```text
//! cargo measure -p cairn --bench identity
//! ```

use std::process::Command;

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_node::config::credentials::Credentials;
use futures::{StreamExt, stream};
use serde_json::json;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const USERS: usize = 100_000;
const REQUESTS: usize = 50_000;
const ROUNDS: usize = 7;
const CLIENTS: usize = 64;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let root = &server.s3();
    root.make_bucket("photos").await.ok();
    root.put("photos", "a", Bytes::from_static(&[7; 4096])).await.ok();
    let add_user = async |number| {
        let user = json!({"kind": "user", "name": format!("user-{number}"), "changes": [{"add_key": {}}]});
        root.post_admin("identities", &user).await;
    };
    stream::iter(0..USERS).for_each_concurrent(CLIENTS, add_user).await;
    let key = user_with_five_policies(root).await;
    let callers = [root, &S3::new(server.endpoint(), key.clone()), &session_of(&key, server.endpoint())];

    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        let mut micros = Vec::new();
        for s3 in callers {
            let before = server.cpu_seconds();
            let get = async |_| drop(s3.get("photos", "a").await.ok());
            stream::iter(0..REQUESTS).for_each_concurrent(CLIENTS, get).await;
            micros.push((server.cpu_seconds() - before) * 1e6 / REQUESTS as f64);
        }
        rounds.push(micros);
    }
    // The first round fills the caches.
    let rounds = &rounds[1..];
    println!("root: {} µs", spread(rounds.iter().map(|micros| micros[0]), 1));
    for (at, name) in [(1, "user"), (2, "temporary credentials")] {
        let ratio = spread(rounds.iter().map(|micros| micros[at] / micros[0]), 2);
        println!("{name}: {} µs, {ratio} times root (target 1.15)", spread(rounds.iter().map(|micros| micros[at]), 1));
    }
}

/// Only the last policy allows the request.
async fn user_with_five_policies(root: &S3) -> Credentials {
    for (group, buckets) in [("first", &["builds", "logs", "cache"][..]), ("second", &["archive", "photos"])] {
        let grants = buckets.iter().map(|bucket| json!({"grant": {"bucket": bucket, "access": "read-write"}}));
        root.post_admin("identities", &json!({"kind": "group", "name": group, "changes": Vec::from_iter(grants)}))
            .await;
    }
    let changes = json!([{"join_group": "first"}, {"join_group": "second"}, {"add_key": {}}]);
    let created = root.post_admin("identities", &json!({"kind": "user", "name": "app", "changes": changes})).await;
    serde_json::from_value(created["key"].clone()).expect("a key")
}

fn session_of(key: &Credentials, endpoint: &str) -> S3 {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:sts", "--user"]);
    curl.arg(format!("{}:{}", key.access_key, key.secret_key));
    curl.args(["--data", "Action=GetSessionToken&Version=2011-06-15", endpoint]);
    let issued = String::from_utf8(curl.output().expect("curl is installed").stdout).expect("XML is text");
    let field = |name: &str| issued.split(&format!("<{name}>")).nth(1).and_then(|rest| rest.split('<').next());
    let [access_key, secret_key, token] =
        ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| field(name).expect("credentials").to_owned());
    S3::new(endpoint, Credentials { access_key, secret_key }).with_session_token(&token)
}
