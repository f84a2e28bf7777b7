//! What an operator sees of targets and consumers: the commands, the warnings and the metrics, and never a secret.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};
use cairn_harness::webhook::{self, Reply};
use cairn_node::config::credentials::Credentials;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{CAIRN, eventually};

const SIGNING_KEY: &str = "signing-key-5d41402abc4b";
const TOKEN: &str = "bearer-token-7d793037a076";
const QUERY: &str = "query-secret-9e107d9d372b";

/// A server that writes a verbose log to a file, and the collected output of the commands that were run against it.
struct Operator {
    server: Server,
    printed: RefCell<String>,
    home: TempDir,
}

impl Operator {
    fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        // Let a shell write the script. If this process did, a concurrent fork could hold the file open and prevent its
        // execution.
        let script = format!("#!/bin/sh\nexec '{CAIRN}' \"$@\" 2>> \"$0.log\"\n");
        let mut shell = Command::new("sh");
        shell.args(["-c", "printf %s \"$0\" > cairn && chmod +x cairn", &script]).current_dir(&home);
        assert!(shell.status().unwrap().success());
        let launch = Launch::dev(home.path().join("cairn").to_str().unwrap(), &home.path().join("data"));
        let server = launch.args(&["--metrics", "127.0.0.1:0", "--log", "debug,openraft=off,sled=off"]).start();
        Self { server, printed: RefCell::default(), home }
    }

    /// Runs a command with `secret` on its standard input. Returns the exit code, and standard output followed by standard error.
    fn run_with(&self, line: &str, secret: &str, env: &[(&str, &str)]) -> (i32, String) {
        let (input, mut writer) = std::io::pipe().unwrap();
        writer.write_all(secret.as_bytes()).unwrap();
        drop(writer);
        let mut command = Command::new(CAIRN);
        command.args(line.split(' ')).env("CAIRN_DIR", self.server.dir()).env_remove("AWS_ACCESS_KEY_ID");
        let output = command.envs(env.iter().copied()).stdin(Stdio::from(input)).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        self.printed.borrow_mut().push_str(&text);
        (output.status.code().unwrap(), text)
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, part: &str) {
        assert_output(self.run_with(line, "", &[]), code, part);
    }

    fn json(&self, line: &str) -> Value {
        let (_, text) = self.run_with(&format!("{line} --json"), "", &[]);
        let first = serde_json::Deserializer::from_str(&text).into_iter().next();
        first.and_then(Result::ok).unwrap_or_else(|| panic!("{line}: {text}"))
    }

    /// Checks that no secret is in the output of any command, in the log or on the drives. `visible` must be found, to prove that
    /// the search works.
    fn assert_not_revealed(self, secrets: &[&str], visible: &str) {
        for line in ["target ls", "target status", "status", "doctor", "log tail --all", "export"] {
            self.run_with(line, "", &[]);
            self.run_with(&format!("{line} --json"), "", &[]);
        }
        let archive = self.home.path().join("report.tar.gz");
        self.expect(&format!("report --output {}", archive.display()), 0, "wrote");
        tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(archive).unwrap()))
            .unpack(&self.home)
            .unwrap();
        std::fs::write(self.home.path().join("printed"), self.printed.take()).unwrap();
        self.server.stop();
        let files_with = |text: &str| {
            let found = Command::new("grep").args(["-rlF", "--", text, "."]).current_dir(&self.home).output().unwrap();
            String::from_utf8(found.stdout).unwrap()
        };
        let found = files_with(visible);
        assert!(found.contains("./data/") && found.contains("./printed"), "{found}");
        for secret in secrets {
            assert_eq!(files_with(secret), "", "{secret}");
        }
    }
}

#[track_caller]
fn assert_output((actual, text): (i32, String), code: i32, part: &str) {
    assert!(actual == code && text.contains(part), "expected {code} and {part:?}, got {actual}: {text}");
}

/// A webhook that requires [`TOKEN`], and refuses events about the key `poison`. Returns its URL, and a switch that makes it fail.
fn webhook() -> (String, Arc<AtomicBool>) {
    let is_down = Arc::new(AtomicBool::new(false));
    let switch = is_down.clone();
    let url = webhook::serve(move |request| match request.headers.get("authorization") {
        _ if is_down.load(Ordering::SeqCst) => Reply::Status(503),
        Some(bearer) if bearer.ends_with(TOKEN) => {
            Reply::Status(if request.body.contains("poison") { 422 } else { 200 })
        }
        _ => Reply::Status(401),
    });
    (format!("{url}/hook-path?key={QUERY}"), switch)
}

#[tokio::test]
async fn webhook_problems_are_reported_without_its_secrets() {
    let (operator, (url, is_down)) = (Operator::start(), webhook());
    let (s3, metrics) = (operator.server.s3(), operator.server.metrics());
    let add = |options: &str, token| {
        let line = format!("target add hooks webhook {url} --secret-file -{options}");
        operator.run_with(&line, SIGNING_KEY, &[("CAIRN_TARGET_TOKEN", token)])
    };
    assert_output(add("", "wrong"), 1, "401");
    assert_eq!(operator.json("target ls"), json!([]));
    assert_output(add(" --bucket photos", TOKEN), 0, "arn:cairn:sqs::hooks:queue");
    assert_output(add("", TOKEN), 1, "--replace");
    assert_output(add(" --replace", "wrong"), 1, "401");
    operator.expect("target test hooks", 0, "works");
    assert_output(add(" --replace", TOKEN), 0, "saved");
    assert_eq!(operator.json("target ls")[0]["buckets"], json!(["photos"]));

    s3.make_bucket("photos").await.ok();
    for options in ["", " --prefix a/ --suffix .jpg", " --prefix a/ --suffix .jpg --event s3:ObjectCreated:Put"] {
        operator.expect(&format!("notification add photos hooks{options}"), 0, "has a notification rule");
    }
    let rules = s3.request("GET", "/photos", "notification=", &[], Bytes::new()).await.ok();
    assert_eq!(String::from_utf8_lossy(&rules).matches("<QueueConfiguration>").count(), 2, "{rules:?}");
    let listed = json!({"target": "hooks", "arn": operator.json("target ls")[0]["arn"], "filter": ["prefix=a/", "suffix=.jpg"], "sends": ["s3:ObjectCreated:Put"]});
    assert_eq!(operator.json("notification ls photos")[1], listed);
    operator.expect("notification add photos typo", 1, "`cairn target ls`");
    operator.expect("target rm hooks", 1, "is used by");

    is_down.store(true, Ordering::SeqCst);
    for key in ["first", "poison", "last"] {
        s3.put("photos", key, "x".into()).await.ok();
    }
    let has_error = async || operator.json("target status")[0]["last_error"].as_str().map(drop);
    eventually("the error is reported", has_error).await;
    operator.expect("notification status photos --wait --timeout 1ms", 3, "3 changes");
    operator.expect(
        "notification status photos --wait --timeout 1ms",
        3,
        "hooks: failing (the webhook responded with 503",
    );
    for command in ["status", "doctor"] {
        let (_, text) = operator.run_with(command, "", &[]);
        assert!(text.contains("target hooks: failing for 1 bucket") && text.contains("503"), "{text}");
    }
    let scraped = String::from_utf8(unsigned("GET", &metrics, Bytes::new()).await.ok().into()).unwrap();
    assert!(scraped.contains("cairn_consumers_failing{target=\"hooks\",kind=\"notification\"} 1\n"), "{scraped}");
    operator.printed.borrow_mut().push_str(&scraped);

    is_down.store(false, Ordering::SeqCst);
    operator.expect("target status hooks --wait", 3, "1 key could not be sent");
    assert_eq!(operator.json("target status")[0]["sent"], 2);
    operator.expect("target failures hooks photos", 0, "poison");
    operator.expect("target failures hooks photos --retry", 1, "cannot be retried");
    operator.expect("target failures hooks photos --clear", 0, "cleared");
    operator.expect("target status", 0, "up to date");
    operator.expect("notification rm photos hooks", 0, "removed");
    operator.expect("target status --wait", 1, "nothing to wait for");
    operator.expect("target rm hooks", 0, "removed");
    operator.expect("target test hooks", 1, "there is no target hooks");
    assert_output(add("", TOKEN), 0, "saved");
    operator.assert_not_revealed(&[SIGNING_KEY, TOKEN, QUERY], "/hook-path");
}

#[test]
fn error_of_a_target_is_explained_and_does_not_repeat_its_token() {
    let (operator, listener) = (Operator::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = listener.local_addr().unwrap();
    let body = format!("<Error><Code>Denied</Code><Message>got {TOKEN}</Message></Error>");
    let http = format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let nats = format!("-ERR got {TOKEN}\r\n");
    for (url, banner, response, part) in [
        ("s3 http", "", &http, "got [redacted]"),
        ("s3 https", "", &http, "does not use TLS"),
        ("nats nats", "INFO {\"max_payload\":1024}\r\n", &nats, "got [redacted]"),
        ("nats nats+tls", "INFO {\"max_payload\":1024}\r\n", &nats, "does not use TLS"),
    ] {
        let is_done = AtomicBool::new(false);
        let output = std::thread::scope(|scope| {
            scope.spawn(|| {
                for mut stream in listener.incoming().flatten().take_while(|_| !is_done.load(Ordering::SeqCst)) {
                    stream.write_all(banner.as_bytes()).unwrap();
                    assert_ne!(stream.read(&mut [0; 4096]).unwrap(), 0);
                    stream.write_all(response.as_bytes()).unwrap();
                    // Closing with unread input would reset the connection before the client has read the response.
                    std::io::copy(&mut stream, &mut std::io::sink()).unwrap_or_default();
                }
            });
            let line = format!("target add echo {url}://{address}/path --user u --secret-file -");
            let output = operator.run_with(&line, SIGNING_KEY, &[("CAIRN_TARGET_TOKEN", TOKEN)]);
            is_done.store(true, Ordering::SeqCst);
            TcpStream::connect(address).unwrap();
            output
        });
        assert_output(output, 1, part);
    }
}

#[tokio::test]
async fn replica_is_verified_and_repaired_only_by_an_administrator() {
    let operator = Operator::start();
    let (s3, endpoint) = (operator.server.s3(), operator.server.endpoint());
    let key = s3.add_account("far").await;
    let far = S3::new(endpoint, key.clone());
    far.make_bucket("replica").await.ok();
    let add_at = |name: &str, path: &str, secret: &str| {
        let line = format!("target add {name} s3 {endpoint}{path} --user {}", key.access_key);
        operator.run_with(&line, "", &[("CAIRN_TARGET_SECRET", secret)])
    };
    let add = |secret| add_at("site-b", "/replica/copies/", secret);
    assert_output(add("wrong"), 1, "SignatureDoesNotMatch");
    assert_output(add(&key.secret_key), 0, "arn:aws:s3:::site-b");
    for path in ["/replica", "/replica/copies", "/replica/copies/below"] {
        assert_output(add_at("other", path, &key.secret_key), 1, "overlaps with that of the target site-b");
    }
    assert_output(add_at("other", "/replica/copies-2", &key.secret_key), 0, "only listing was tested");
    let whole_server = add_at("server", "", &key.secret_key);
    assert!(
        whole_server.1.contains("cairn migrate plan server") && !whole_server.1.contains("replica"),
        "{whole_server:?}"
    );
    assert_output(whole_server, 0, "saved");

    s3.make_bucket("photos").await.ok();
    for key in ["a", "b"] {
        s3.put("photos", key, "x".into()).await.ok();
    }
    operator.expect("replication add photos server", 1, "its URL names no bucket. An administrator can list");
    operator.expect("replication ls absent", 1, "404");
    operator.expect("replication ls photos", 0, "has no replication rules");
    operator.expect("replication add photos site-b --prefix a", 0, "has a replication rule");
    operator.expect("replication add photos site-b --deletes", 0, "has a replication rule");
    operator.expect("replication ls photos", 0, "objects,deletes");
    s3.make_bucket("second").await.ok();
    operator.expect("replication add second site-b", 1, "holds the replica of another bucket");
    operator.expect("replication status --wait", 0, "up to date");
    operator.expect("replication verify photos site-b --wait", 0, "2 keys compared, 0 differences");
    operator.expect("replication verify photos site-b --deep --wait", 0, "0 differences (deep)");
    far.delete("replica", "copies/b").await.ok();
    operator.expect("replication verify photos site-b --wait", 3, "missing   b");
    operator.expect("replication status", 3, "the last verification left 1 difference");
    assert!(operator.run_with("status", "", &[]).1.contains("1 key differed"));
    assert_eq!(far.get("replica", "copies/b").await.status(), Some(404));

    // Neither another account nor the owner of the bucket can see or change a target.
    let owner = operator.json("user add owner --policy AmazonS3FullAccess");
    let owner: Credentials = serde_json::from_value(owner).unwrap();
    let as_user = |key: &Credentials, line: &str| {
        let env = [("CAIRN_ROOT_ACCESS_KEY", &*key.access_key), ("CAIRN_ROOT_SECRET_KEY", &key.secret_key)];
        operator.run_with(&format!("{line} --endpoint {endpoint}"), "", &env)
    };
    for line in ["target ls", "target test site-b", "target status", "replication verify photos site-b --repair"] {
        assert_output(as_user(&key, line), 1, "403");
        assert_output(as_user(&owner, line), 1, "403");
    }
    assert_output(as_user(&key, "replication add replica site-b"), 1, "there is no target site-b");

    operator.expect("replication verify photos site-b --repair --wait", 0, "1 repaired");
    operator.expect("replication status --wait", 0, "up to date");
    assert_eq!(far.get("replica", "copies/b").await.ok(), "x");
    for key in ["copies/a", "copies/invoice"] {
        far.put("replica", key, "only copy".into()).await.ok();
    }
    operator.expect("replication verify photos site-b --repair", 1, "  - overwrite a\n  - delete    invoice\n");
    assert_eq!(far.get("replica", "copies/invoice").await.ok(), "only copy");
    operator.expect("replication verify photos site-b --repair --yes --wait", 0, "2 repaired");
    assert_eq!(far.get("replica", "copies/invoice").await.status(), Some(404));
    assert_output(as_user(&owner, "replication rm photos site-b"), 0, "removed");
    assert_eq!(s3.request("GET", "/photos", "replication=", &[], Bytes::new()).await.status(), Some(404));
    operator.assert_not_revealed(&[&key.secret_key], "/replica/copies");
}

#[tokio::test]
async fn refused_replica_is_shown_until_its_key_has_replica_access() {
    let operator = Operator::start();
    let s3 = operator.server.s3();
    operator.expect("bucket add photos", 0, "Created");
    let key = operator.json("user add site-a --bucket copies/a --access read-only");
    let key: Credentials = serde_json::from_value(key).unwrap();
    let add = format!(
        "target add site-b s3 {}/copies/a --user {} --secret-file -",
        operator.server.endpoint(),
        key.access_key
    );
    assert_output(operator.run_with(&add, &key.secret_key, &[]), 1, "does not work");
    assert_output(operator.run_with(&format!("{add} --skip-test"), &key.secret_key, &[]), 0, "not tested");
    operator.expect("bucket add copies", 0, "Created");
    operator.expect("replication add photos site-b --deletes", 0, "has a replication rule");
    s3.put("photos", "k", "x".into()).await.ok();
    eventually("the refusal is shown", async || {
        let (_, printed) = operator.run_with("target failures site-b photos", "", &[]);
        printed.contains("s3:PutObject").then_some(())
    })
    .await;

    operator.expect("user grant site-a --bucket copies/a --access replica", 0, "Changed");
    operator.expect("target failures site-b photos --retry", 0, "sent again");
    eventually("the object arrives", async || s3.get("copies", "a/k").await.is_success().then_some(())).await;
    s3.delete("photos", "k").await.ok();
    operator.expect("replication status --wait", 0, "up to date");
    assert_eq!(s3.get("copies", "a/k").await.status(), Some(404));
    operator.expect("target failures site-b photos", 0, "there are no failures");
}
