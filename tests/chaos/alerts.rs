//! Alerts of real servers and clusters. `tests/console/test_protection.py` breaks each protection in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use cairn_core::lock::Mutex;
use cairn_harness::server::Launch;
use cairn_harness::webhook::{self, Reply};
use cairn_harness::{Cluster, long_or_selected};

use crate::recover::{FAST_BACKUPS, body, wait_for};
use crate::{CAIRN, destroy};

const SECRET: &str = "secret-topic";

/// Records the request bodies that it accepts. A heartbeat has an empty body.
pub(crate) struct Receiver {
    url: String,
    bodies: Arc<Mutex<Vec<String>>>,
    status: Arc<AtomicU16>,
}

impl Receiver {
    /// Starts a receiver, and registers it for alert messages and for heartbeats.
    pub(crate) fn add(cli: impl Fn(&[&str]) -> (String, i32)) -> Self {
        let (bodies, status) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicU16::new(200)));
        let (accepted, reply) = (bodies.clone(), status.clone());
        let url = webhook::serve(move |request| {
            let status = reply.load(Ordering::Relaxed);
            accepted.lock().extend((status == 200).then_some(request.body));
            Reply::Status(status)
        });
        let url = format!("{url}/{SECRET}");
        for option in ["--format=ntfy", "--heartbeat"] {
            assert_eq!(cli(&["alert", "add", &url, option]).1, 0);
        }
        bodies.lock().clear();
        Self { url, bodies, status }
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.bodies.lock().iter().filter(|body| !body.is_empty()).cloned().collect()
    }

    /// Waits for two more heartbeats. Between them, the server runs enough checks to confirm and report any problem.
    pub(crate) fn wait_for_two_heartbeats(&self) {
        let count = || self.bodies.lock().iter().filter(|body| body.is_empty()).count();
        let before = count();
        wait_for("two heartbeats arrive", || count() >= before + 2);
    }

    pub(crate) fn count(&self, part: &str) -> usize {
        self.messages().iter().filter(|message| message.contains(part)).count()
    }
}

#[tokio::test]
async fn message_waits_for_its_receiver_and_the_url_stays_secret() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, home.path()).args(FAST_BACKUPS).args(&["--drives", "3"]).start();
    server.s3().make_bucket("films").await.ok();
    let receiver = Receiver::add(|args| server.cli(args));
    assert!(server.cli_refused(&["alert", "add", &receiver.url, "--format=ntfy"]).contains("ntfy exists"));
    assert!(server.cli(&["alert", "add", &format!("{}2", receiver.url), "--format=ntfy"]).0.contains("ntfy-2"));
    assert_eq!(server.cli(&["alert", "rm", "ntfy-2", "--yes"]).1, 0);
    receiver.bodies.lock().clear();
    receiver.status.store(500, Ordering::Relaxed);
    assert_eq!(server.cli(&["alert", "add", &receiver.url, "--name", "refused"]).1, 1);
    assert!(!server.cli(&["alert", "ls"]).0.contains("refused"));

    server.s3().put("films", "confidential", body(1)).await.ok();
    destroy(home.path().join("drive-1"));
    wait_for("the failure is shown", || server.cli(&["status"]).0.contains("the alert ntfy could not be delivered"));
    assert_eq!(server.cli(&["alert", "test"]).1, 3);
    for command in ["alert ls", "alert test", "target ls", "status", "doctor", "log tail --all"] {
        let (text, _) = server.cli(&Vec::from_iter(command.split(' ').chain(["--json"])));
        assert!(!text.is_empty() && !text.contains(SECRET), "{command}: {text}");
    }
    let rules = "<NotificationConfiguration><QueueConfiguration><Queue>arn:cairn:sqs::ntfy:queue</Queue>\
                 <Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>";
    assert_eq!(server.s3().request("PUT", "/films", "notification=", &[], rules.into()).await.status(), Some(400));

    receiver.status.store(200, Ordering::Relaxed);
    wait_for("the message arrives", || receiver.count("drive-1") > 0);
    assert_eq!(receiver.count("confidential"), 0);
}

#[test]
fn cluster_reports_once_and_without_a_quorum() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::from_launch(Launch::dev(CAIRN, home.path()).args(FAST_BACKUPS), 3);
    wait_for("the cluster is healthy", || {
        cluster.status()["metadata"]["voters"] == 3 && cluster.cli(&["status"]).1 == 0
    });
    let receiver = Receiver::add(|args| cluster.cli(args));
    let nodes = cluster.nodes();
    cluster.kill(&nodes[1]);
    wait_for("the failure is reported", || !receiver.messages().is_empty());
    cluster.kill(&nodes[0]);
    wait_for("the last node reports", || receiver.count("NO QUORUM") > 0);
    cluster.restart_all(&nodes[..2]);
    wait_for("the recovery is reported", || receiver.count("has recovered") > 0);
    receiver.wait_for_two_heartbeats();
    let messages = receiver.messages();
    assert!(
        receiver.count("NO QUORUM") == 1 && receiver.count("has recovered") == 1 && messages.len() <= 4,
        "{messages:#?}"
    );
}
