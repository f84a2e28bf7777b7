//! Notifications to a real NATS server and, with `CAIRN_LONG`, to a real Kafka broker.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use cairn_harness::skip;
use cairn_harness::webhook::{self, Reply};
use rskafka::client::partition::UnknownTopicHandling;
use rskafka::client::{ClientBuilder, Credentials, SaslConfig};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    add_target, assert_refused, configure, consumer_until, first_arrivals, keys, put_all, records_in, rule, start,
};
use crate::{eventually, long};

/// Dropping it sends SIGKILL.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Process {
    async fn listening(command: &mut Command, address: SocketAddr) -> Self {
        let mut process = Self(command.stdout(Stdio::null()).spawn().unwrap());
        eventually("the broker listens", async || {
            assert_eq!(process.0.try_wait().unwrap(), None, "{command:?}");
            TcpStream::connect(address).ok()
        })
        .await;
        process
    }
}

/// A separate loopback address, so that no other test can take a broker's port while the broker is down.
fn private_address() -> SocketAddr {
    let [b, c, d] = rand::random::<[u8; 3]>();
    TcpListener::bind((Ipv4Addr::new(127, b.clamp(1, 254), c, d), 0)).unwrap().local_addr().unwrap()
}

/// A server with a stream that stores the subject `events`.
pub struct Nats {
    process: Option<Process>,
    address: SocketAddr,
    home: TempDir,
}

impl Nats {
    pub async fn start() -> Option<Self> {
        if Command::new("nats-server").arg("--version").output().is_err() {
            skip("`nats-server` is not on PATH; install it from Debian, as .ci/run does");
            return None;
        }
        let mut nats = Self { process: None, address: private_address(), home: tempfile::tempdir().unwrap() };
        nats.restart(&[]).await;
        let stream = json!({"name": "S", "subjects": ["events"], "max_msg_size": 1500});
        eventually("the stream exists", async || nats.api("STREAM.CREATE.S", &stream).ok()).await;
        Some(nats)
    }

    pub fn target(&self, name: &str) -> Value {
        let url = format!("nats://{}/events", self.address);
        json!({"name": name, "kind": "nats", "url": url, "user": "cairn", "secret": "password"})
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub async fn restart(&mut self, more: &[&str]) {
        self.kill();
        let mut command = Command::new("nats-server");
        command.args(["-js", "-sd", "store", "-l", "log", "--user", "cairn", "--pass", "password"]).args(more);
        command.args(["-a", &self.address.ip().to_string(), "-p", &self.address.port().to_string()]);
        self.process = Some(Process::listening(command.current_dir(&self.home), self.address).await);
    }

    fn api(&self, subject: &str, request: &Value) -> io::Result<Value> {
        let (mut stream, request) = (TcpStream::connect(self.address)?, request.to_string());
        let login = json!({"verbose": false, "user": "cairn", "pass": "password"});
        let publish = format!("PUB $JS.API.{subject} inbox {}\r\n{request}\r\n", request.len());
        stream.set_read_timeout(Some(std::time::Duration::from_secs(10)))?;
        stream.write_all(format!("CONNECT {login}\r\nSUB inbox 1\r\n{publish}").as_bytes())?;
        let response = BufReader::new(stream).lines().map_while(Result::ok).find(|line| line.starts_with('{'));
        let response: Value = serde_json::from_str(&response.unwrap_or_default())?;
        if response["error"].is_null() { Ok(response) } else { Err(io::Error::other(response.to_string())) }
    }

    /// The records in the stream, up to the one for `key`.
    pub async fn until(&self, key: &str) -> Vec<Value> {
        let mut records = Vec::new();
        for number in 1.. {
            let get = async || self.api("STREAM.MSG.GET.S", &json!({"seq": number})).ok();
            let data = &eventually(&format!("{key} is in the stream"), get).await["message"]["data"];
            records.extend(records_in(&BASE64_STANDARD.decode(data.as_str().unwrap()).unwrap()));
            if keys(&records).last() == Some(&key) {
                break;
            }
        }
        records
    }
}

fn with(mut target: Value, field: &str, value: impl Into<Value>) -> Value {
    target[field] = value.into();
    target
}

#[tokio::test]
async fn nats_stores_each_event_once() {
    let Some(mut nats) = Nats::start().await else { return };
    let ((_home, server, s3), target, address) = (start(), nats.target("nats"), nats.address);
    assert_refused(&s3, with(target.clone(), "secret", "wrong"), "Authorization Violation").await;
    assert_refused(&s3, with(target.clone(), "url", format!("nats://{address}/other")), "no JetStream stream").await;
    add_target(&s3, target.clone()).await.ok();
    s3.make_bucket("photos").await.ok();
    configure(&s3, "photos", &rule("nats", "")).await.ok();
    put_all(&s3, "photos", &["1"]).await;
    consumer_until(&s3, "nats", |it| it["sent"] == 1).await;
    nats.kill();
    // The stream refuses the event with the long key but stores the later ones, so resending them must add no duplicates.
    put_all(&s3, "photos", &["2", &"x".repeat(1024), "3", "4"]).await;
    consumer_until(&s3, "nats", |it| it["last_error"].is_string()).await;
    nats.restart(&[]).await;
    consumer_until(&s3, "nats", |it| it["sent"] == 4 && it["failures"] == 1).await;
    put_all(&s3, "photos", &["5"]).await;
    assert_eq!(keys(&nats.until("5").await), ["1", "2", "3", "4", "5"]);

    let issued = rcgen::generate_simple_self_signed([address.ip().to_string()]).unwrap();
    std::fs::write(nats.home.path().join("tls.pem"), issued.cert.pem() + &issued.signing_key.serialize_pem()).unwrap();
    nats.restart(&["--tls", "--tlscert", "tls.pem", "--tlskey", "tls.pem"]).await;
    assert_refused(&s3, nats.target("plain"), "requires TLS").await;
    let tls = with(nats.target("tls"), "url", format!("nats+tls://{address}/events"));
    assert_refused(&s3, tls.clone(), "certificate").await;
    add_target(&s3, with(tls, "ca_pem", issued.cert.pem())).await.ok();
    assert!(server.stop().1.success());
}

#[tokio::test]
async fn server_that_is_no_broker_is_refused() {
    let (_home, _server, s3) = start();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    // The NATS client reads these bytes as an endless line, and the Kafka client as the length of a huge response.
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|mut stream| drop(stream.write_all(&vec![b'x'; 1 << 17])));
    });
    for (kind, url, reason) in [
        ("nats", format!("nats://{address}/events"), "not that of a NATS server"),
        ("kafka", format!("kafka://{address}/events"), "does not work"),
        ("nats", format!("nats://{address}/two words"), "SUBJECT"),
        ("kafka", format!("kafka://user:password@{address}/events"), "must not contain credentials"),
        ("webhook", webhook::serve(|_| Reply::Status(200)), "needs a secret"),
    ] {
        assert_refused(&s3, json!({"name": "wrong", "kind": kind, "url": url}), reason).await;
    }
}

#[tokio::test]
async fn kafka_receives_the_events_of_a_bucket_in_one_partition() {
    if !long() {
        return;
    }
    let libraries = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kafka");
    let mut maven = Command::new("mvn");
    maven.args(["-q", "-B", "-f", "tests/events/notify/kafka.pom.xml", "dependency:copy-dependencies"]);
    if !maven.arg(format!("-DoutputDirectory={}", libraries.display())).status().is_ok_and(|it| it.success()) {
        return skip("Kafka cannot be installed; it needs Maven and Java 25");
    }
    let ((home, _server, s3), address, controller) = (start(), private_address(), private_address());
    let settings = format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs=kafka\ncontroller.quorum.voters=1@{controller}\n\
         listeners=SASL_PLAINTEXT://{address},CONTROLLER://{controller}\ncontroller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         inter.broker.listener.name=SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
         required username=cairn password=password user_cairn=password;\n"
    );
    std::fs::write(home.path().join("kafka.properties"), settings).unwrap();
    let java = |line: &str| {
        let mut command = Command::new("java");
        command.args(["-Xmx512m", "-cp"]).arg(libraries.join("*")).args(line.split(' ')).current_dir(&home);
        command
    };
    let format = java("kafka.tools.StorageTool format -c kafka.properties -t MkU3OEVBNTcwNTJENDM2Qg").output().unwrap();
    assert!(format.status.success(), "{format:?}");
    let broker = Process::listening(&mut java("kafka.Kafka kafka.properties"), address).await;
    let sasl = SaslConfig::Plain(Credentials::new("cairn".into(), "password".into()));
    let kafka = ClientBuilder::new(vec![address.to_string()]).sasl_config(sasl).build().await.unwrap();

    let url = format!("kafka://{address}/events");
    let target = json!({"name": "kafka", "kind": "kafka", "url": url, "user": "cairn", "secret": "password"});
    assert_refused(&s3, target.clone(), "does not exist").await;
    kafka.controller_client().unwrap().create_topic("events", 3, 1, 60_000).await.unwrap();
    assert_refused(&s3, with(target.clone(), "secret", "wrong"), "SaslAuthenticationFailed").await;
    eventually("the topic is visible", async || add_target(&s3, target.clone()).await.is_success().then_some(())).await;
    s3.make_bucket("photos").await.ok();
    configure(&s3, "photos", &rule("kafka", "")).await.ok();
    put_all(&s3, "photos", &["1", "2", "3"]).await;
    consumer_until(&s3, "kafka", |it| it["sent"] == 3).await;
    drop(broker);
    put_all(&s3, "photos", &["4", "5", "6"]).await;
    consumer_until(&s3, "kafka", |it| it["last_error"].is_string()).await;
    let _broker = Process::listening(&mut java("kafka.Kafka kafka.properties"), address).await;
    consumer_until(&s3, "kafka", |it| it["sent"] == 6).await;

    let mut partitions = Vec::new();
    for number in 0..3 {
        let partition = kafka.partition_client("events", number, UnknownTopicHandling::Retry).await.unwrap();
        let fetched = partition.fetch_records(0, 1..1 << 20, 100).await.unwrap().0;
        assert!(fetched.iter().all(|it| it.record.key.as_deref() == Some(b"photos")));
        let records = fetched.iter().flat_map(|it| records_in(it.record.value.as_ref().unwrap()));
        partitions.push(keys(&first_arrivals(records.collect())).concat());
    }
    partitions.sort();
    assert_eq!(partitions, ["", "", "123456"]);
}
