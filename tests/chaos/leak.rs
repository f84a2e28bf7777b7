//! A thief uses a root key, and an administrator follows `docs/how-to/after-a-leak.md`. Each secret in the table of `SECURITY.md` is
//! tried before and after its revocation. The exceptions are the site key and the pairing token (`thief_loses_its_site_key_and_its_pairing_token` in
//! `tests/sim`) and the master key (`old_master_key_can_be_removed_after_a_rewrap` in `tests/s3`).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use cairn_admin_api::api::console::LoginLink;
use cairn_admin_api::format::timestamp;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{Clock, LogIndex, WallTime};
use cairn_harness::s3::send_raw;
use cairn_harness::server::Launch;
use cairn_harness::{Guide, S3, Testbed, trail};
use cairn_iam::session::{Session, SessionCipher, Subject};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::join_token::JoinToken;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::login::LoginId;
use serde_json::{Value, json};

use crate::CAIRN;
use crate::alerts::Receiver;
use crate::recover::{FAST_BACKUPS, wait_for};

/// The thief uses another node than the administrator.
const ENDPOINT: &str = "http://10.0.0.2:9000";

fn in_an_hour() -> WallTime {
    WallTime(SystemClock::start().wall().0 + 3_600_000)
}

/// A temporary key of root. It needs only the cluster secret, and not even the id of a key.
fn forge_key(endpoint: &str, secret: &[u8; 32]) -> S3 {
    let session = Session {
        issued_at: LogIndex(u64::MAX),
        issued: SystemClock::start().wall(),
        expires: in_an_hour(),
        subject: Subject::Role { role: EntityId::DEFAULT_ACCOUNT, session_name: "forged".into() },
        origin_key: None,
        ancestors: Vec::new(),
        policies: Vec::new(),
        tags: Vec::new(),
        transitive_tag_keys: Vec::new(),
        claims: Vec::new(),
        chained: false,
        redirect: None,
        external_user: None,
    };
    let issued = SessionCipher::new(secret).issue(&session, &SystemEntropy).unwrap();
    let key = Credentials { access_key: issued.access_key, secret_key: issued.secret_key.to_string() };
    S3::new(endpoint, key).with_token(&issued.session_token)
}

/// The token of a login link for a key that was added at this log index. See `docs/formats/encrypted-secrets.md`.
fn forge_link(secret: &[u8; 32], access_key: &str, added: u64) -> String {
    let ticket = (LoginId { expires: in_an_hour(), random: rand::random() }, access_key, None::<&str>, LogIndex(added));
    let plaintext = minicbor::to_vec((in_an_hour(), ticket)).unwrap();
    let key = blake3::derive_key("cairn 2026 console logins v1", secret);
    BASE64.encode(cairn_iam::secrets::encrypt(&key, &[1], &plaintext, &SystemEntropy))
}

/// The address of a node's console.
pub(crate) struct Console(String);

impl Console {
    /// Returns the cookie if the link is accepted.
    pub(crate) async fn log_in(&self, token: &str) -> Option<String> {
        let request = hyper::Request::post(format!("{}/login-link", self.0))
            .header("host", self.0.trim_start_matches("http://"))
            .header("sec-fetch-site", "same-origin")
            .header("content-type", "application/x-www-form-urlencoded");
        let response = send_raw(request.body(format!("token={token}").into()).unwrap()).await;
        assert!(response.status().as_u16() <= 401, "{response:?}");
        let cookie = response.headers().get("set-cookie")?.to_str().unwrap();
        cookie.split(';').next().map(str::to_owned)
    }

    async fn accepts(&self, cookie: &str) -> bool {
        self.get("/buckets", cookie).await.status() == 200
    }

    pub(crate) async fn get(&self, path: &str, cookie: &str) -> hyper::Response<Bytes> {
        let request = hyper::Request::get(format!("{}{path}", self.0))
            .header("host", self.0.trim_start_matches("http://"))
            .header("cookie", cookie);
        send_raw(request.body(Bytes::new()).unwrap()).await
    }
}

pub(crate) async fn login_link(client: &S3, endpoint: &str) -> (Console, String) {
    let link: LoginLink = serde_json::from_value(client.post_admin("console/link", &json!({})).await).unwrap();
    let link = link.resolve(endpoint).unwrap();
    let (address, token) = link.split_once("/login?token=").unwrap();
    (Console(address.to_owned()), token.to_owned())
}

async fn can_read(client: &S3) -> bool {
    let response = client.get("invoices", "2025.pdf").await;
    assert!(matches!(response.status(), Some(200 | 400 | 403)), "{response:?}");
    response.is_success()
}

fn key_of(created: Value) -> Credentials {
    serde_json::from_value(created).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thief_is_found_and_locked_out() {
    let (home, other_home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let token = testbed.form(&["one"], "/srv/disk-1 /srv/disk-2", FAST_BACKUPS);
    let cli = std::cell::RefCell::new(&mut testbed);
    let receiver = Receiver::add(|args| cli.borrow_mut().run("one", &format!("cairn {}", args.join(" "))));
    testbed.configure("two", "/srv/disk-1 /srv/disk-2 --peer-listen 10.0.0.2:7000", Some(&token));
    testbed.start_with("two", FAST_BACKUPS);
    wait_for("the new node is reported", || receiver.count("registered node") == 1);
    let endpoint = testbed.address(ENDPOINT);
    let root_key = |testbed: &Testbed| Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let leaked = S3::new(&endpoint, root_key(&testbed));
    leaked.make_bucket("invoices").await.ok();
    for key in ["2025.pdf", "2026.pdf"] {
        leaked.put("invoices", key, "content".into()).await.ok();
    }
    let app = testbed.run_ok("one", "cairn user add app --bucket invoices --access read-write --json");
    let app = S3::new(&endpoint, key_of(app.parse().unwrap()));
    testbed.run_ok("one", "cairn backup enable /srv/backup --key-file /etc/cairn/backup.key");
    let mut guide = Guide::open("how-to/after-a-leak.md");
    // The setup above would be older than a day.
    let before_leak = WallTime((SystemClock::start().wall().0 / 1000 + 1) * 1000);
    wait_for("the next second has begun", || SystemClock::start().wall() > before_leak);
    guide.substitute("--since 1d", &format!("--since {}", timestamp(before_leak)));

    // The thief adds a root key and an administrator, moves the backup, and acts with a temporary key.
    let second_root = S3::new(&endpoint, key_of(leaked.post_admin("keys/root", &json!({})).await));
    let changes = json!([{"attach": "AdministratorAccess"}, {"add_key": {}}]);
    let support = json!({"kind": "user", "name": "support", "changes": changes});
    let support = S3::new(&endpoint, key_of(second_root.post_admin("identities", &support).await["key"].clone()));
    let location = Launch::dev(CAIRN, other_home.path()).args(&["--drives", "1"]).start();
    location.s3().make_bucket("loot").await.ok();
    let Credentials { access_key, secret_key } = location.credentials();
    let s3 = json!({"endpoint": location.endpoint(), "region": "us-east-1", "access_key": access_key, "secret_key": secret_key});
    let backup = json!({"url": "s3://loot/cairn", "key": "ab".repeat(32), "window_seconds": 86_400, "s3": s3});
    second_root.post_admin("backup/external", &backup).await;
    let temporary = support.session().await;
    let public = json!({"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::invoices/*"}});
    temporary.request("PUT", "/invoices", "policy=", &[], public.to_string().into()).await.ok();
    temporary.request("DELETE", "/invoices/2026.pdf", "", &[], Bytes::new()).await.ok();
    temporary.request("PUT", "/invoices/2025.pdf", "acl=", &[("x-amz-acl", "public-read")], Bytes::new()).await.ok();
    temporary.request("PUT", "/invoices", "acl=", &[("x-amz-acl", "public-read")], Bytes::new()).await.ok();
    let (console, link) = login_link(&second_root, &endpoint).await;
    let (cookie, unused_link) = (console.log_in(&link).await.unwrap(), login_link(&support, &endpoint).await.1);
    assert!(console.accepts(&cookie).await);

    // The backup has given the thief all access keys, and the cluster secret that is also in a join token and in `cluster.json`.
    let secret = *JoinToken::decode(&token).unwrap().cluster.secret.expose();
    assert_eq!(&secret, ClusterFile::read(&testbed.path("two", "/etc/cairn/cluster.json")).unwrap().secret.expose());
    let stolen = [leaked.session().await, app.session().await, leaked, second_root, support, temporary, app];
    for client in &stolen {
        assert!(can_read(client).await);
    }

    wait_for("the alerts arrive", || receiver.count("added root key") > 0 && receiver.count("s3://loot/cairn") > 0);
    for user in ["", "support", "app"] {
        let list = format!("cairn key ls {user}");
        wait_for("the last use of each key is recorded", || {
            !testbed.run_ok("one", &list).lines().any(|it| it.trim_end().ends_with('-'))
        });
    }
    guide.substitute("https://s3.example.net", location.endpoint());
    guide.substitute("203.0.113.9", "127.0.0.1");
    for heading in ["2. Find the changes", "3. Undo them", "4. Replace the keys"] {
        guide.follow(&mut testbed, heading);
    }
    // The guide uses aws-cli for these three steps.
    let administrator = S3::new(&endpoint, root_key(&testbed));
    administrator.request("DELETE", "/invoices", "policy=", &[], Bytes::new()).await.ok();
    administrator.request("PUT", "/invoices", "acl=", &[("x-amz-acl", "private")], Bytes::new()).await.ok();
    let ownership =
        "<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule></OwnershipControls>";
    administrator.request("PUT", "/invoices", "ownershipControls=", &[], ownership.into()).await.ok();
    for (number, client) in stolen.iter().enumerate() {
        assert!(!can_read(client).await, "credential {number} still works");
    }
    assert!(!console.accepts(&cookie).await && console.log_in(&unused_link).await.is_none());
    for path in ["/invoices", "/invoices/2025.pdf"] {
        assert_eq!(stolen[0].get_unsigned(path).await.status(), Some(403));
    }

    // Until the rotation, the cluster secret gives root access.
    let new_root = root_key(&testbed);
    let records = testbed.run_ok("one", trail::COMMAND_LINE);
    let added = records.lines().find(|line| line.contains(&format!("added root key {}", new_root.access_key)));
    let added = added.unwrap().parse::<Value>().unwrap()["index"].as_u64().unwrap();
    let forge_login = async || console.log_in(&forge_link(&secret, &new_root.access_key, added)).await;
    let (forged_key, forged_cookie) = (forge_key(&endpoint, &secret), forge_login().await.unwrap());
    assert!(can_read(&forged_key).await && console.accepts(&forged_cookie).await);

    guide.follow(&mut testbed, "5. Rotate");
    assert!(!can_read(&forged_key).await && !can_read(&forge_key(&endpoint, &secret)).await);
    assert!(!forged_key.put("invoices", "forged", "content".into()).await.is_success());
    assert!(!console.accepts(&forged_cookie).await && forge_login().await.is_none());
    testbed.configure("three", "/srv/disk-1 --peer-listen 10.0.0.3:7000", Some(&token));
    testbed.start_expecting_notice("three", "does not accept this node's cluster secret");
    testbed.assert_fails("three", &format!("cairn secret renew --token {token}"), &["changed its secret"]);
    assert!(can_read(&administrator.session().await).await, "new temporary keys work");

    // The old backup key does not open the new backup, which has the whole trail.
    testbed.run_until_ok("one", "cairn backup status --wait");
    let restore = |key: &str| {
        format!(
            "cairn restore /srv/drill --state /srv/state --from /srv/backup-2 --key-file /etc/cairn/{key} --drill --yes"
        )
    };
    let (printed, code) = testbed.run("one", &restore("backup.key"));
    assert!(code == 1 && printed.contains("key"), "{printed}");
    testbed.run_ok("one", &restore("backup-2.key"));
    let drill = Launch::server(CAIRN, &testbed.path("one", "/srv/state"), &[testbed.path("one", "/srv/drill")]).start();
    trail::assert_recorded(&drill.cli_async(&trail::COMMAND).await.0, "POST identities", "created user support");

    // An alert is sent a last message before it is removed.
    testbed.run_ok("one", "cairn alert rm ntfy --yes");
    assert_eq!(receiver.count("is removing this alert"), 1, "{:#?}", receiver.messages());
}
