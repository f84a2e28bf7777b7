//! SIGKILL, and lost and repeated requests, while eight writers add each snapshot to two Iceberg tables in one transaction.

pub mod client;
#[path = "../../gateway/tests/s3/tables/documents.rs"]
pub mod documents;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, Response, Seed};
use cairn_node::config::credentials::Credentials;
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::client::{Client, TABLES, parse};
use self::documents::{manifest_list, snapshots};
use crate::{CAIRN, long};

const NAMES: [&str; 2] = ["orders", "items"];
const WRITERS: usize = 8;
const COMMITS_PER_ROUND: usize = 4;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);

struct Writers {
    /// One for each node.
    clients: RefCell<Vec<Client>>,
    rng: RefCell<StdRng>,
    last_snapshot: Cell<u64>,
    acknowledged: RefCell<Vec<u64>>,
    refused: Cell<u64>,
    repeated: Cell<u64>,
    progress: Notify,
    is_stopping: Cell<bool>,
}

fn is_final(response: &Response) -> bool {
    response.status().is_some_and(|status| status < 500 && status != 429)
}

impl Writers {
    async fn new(clients: Vec<Client>) -> Self {
        clients[0].create_warehouse().await;
        for name in NAMES {
            clients[0].send("POST", TABLES, Some(&documents::table(name))).await.ok();
        }
        Self {
            clients: clients.into(),
            rng: Seed::take("tables").generator().into(),
            last_snapshot: Cell::new(0),
            acknowledged: RefCell::default(),
            refused: Cell::new(0),
            repeated: Cell::new(0),
            progress: Notify::new(),
            is_stopping: Cell::new(false),
        }
    }

    fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().random_range(0..end)
    }

    /// A random delay of up to the duration of a typical commit.
    fn random_delay(&self) -> Duration {
        Duration::from_micros(self.below(40_000) as u64)
    }

    /// Repeats a request through random nodes until its outcome is known.
    async fn retry(&self, request: impl AsyncFn(Client) -> Response) -> Response {
        loop {
            let node = self.below(self.clients.borrow().len());
            let client = self.clients.borrow()[node].clone();
            let response = request(client).await;
            if is_final(&response) {
                return response;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn load(&self, name: &str) -> Value {
        parse(self.retry(async |it| it.send("GET", &format!("{TABLES}/{name}"), None).await).await)["metadata"].take()
    }

    async fn on_files(&self, method: &str, tables: &[Value], snapshot: u64) {
        for path in tables.iter().map(|table| manifest_list(table, snapshot)) {
            let response = self.retry(async |it| it.s3.request(method, &path, "", &[], Bytes::new()).await).await;
            assert!(response.is_success(), "{method} {path}: {response:?}");
        }
    }

    async fn append(&self) {
        let mut names = NAMES;
        names.rotate_left(self.below(2));
        let tables = [self.load(names[0]).await, self.load(names[1]).await];
        let [earlier, later] = tables.each_ref().map(snapshots);
        assert!(later.starts_with(&earlier), "the tables disagree: {earlier:?}, and then {later:?}");
        let snapshot = self.last_snapshot.get() + 1;
        self.last_snapshot.set(snapshot);
        self.on_files("PUT", &tables, snapshot).await;
        let changes = [0, 1].map(|at| documents::append(&format!("sales.{}", names[at]), &tables[at], snapshot));
        for response in self.commit(&json!({"table-changes": changes})).await {
            if response.is_success() {
                self.acknowledged.borrow_mut().push(snapshot);
                self.progress.notify_waiters();
            } else {
                assert_eq!(response.status(), Some(409), "{response:?}");
                self.refused.update(|count| count + 1);
                self.on_files("DELETE", &tables, snapshot).await;
            }
        }
    }

    /// Commits a transaction, sometimes by duplicate or abandoned requests. Returns the responses that have a known outcome.
    async fn commit(&self, transaction: &Value) -> Vec<Response> {
        let send = || {
            Box::pin(self.retry(async |client| {
                let response = client.send("POST", "transactions/commit", Some(transaction)).await;
                self.repeated.update(|count| count + u64::from(!is_final(&response)));
                response
            }))
        };
        match self.below(4) {
            0 => vec![send().await],
            1 => join_all([send(), send()]).await,
            2 => Vec::from_iter(timeout(self.random_delay(), send()).await),
            _ => {
                drop(timeout(self.random_delay(), send()).await);
                vec![send().await]
            }
        }
    }

    async fn wait_for_commits(&self) {
        for _ in 0..COMMITS_PER_ROUND {
            timeout(PROGRESS_TIMEOUT, self.progress.notified()).await.expect("commits succeed");
        }
        sleep(self.random_delay()).await;
    }

    /// `crash` kills and restarts a node, and returns a client for it.
    async fn run(&self, rounds: usize, mut crash: impl AsyncFnMut(usize) -> Client) {
        let write = async |_| {
            while !self.is_stopping.get() {
                Box::pin(self.append()).await;
            }
        };
        let faults = async {
            for _ in 0..rounds {
                self.wait_for_commits().await;
                let node = self.below(self.clients.borrow().len());
                let client = crash(node).await;
                self.clients.borrow_mut()[node] = client;
            }
            self.wait_for_commits().await;
            self.is_stopping.set(true);
        };
        tokio::join!(join_all((0..WRITERS).map(write)), faults);
        self.verify().await;
    }

    async fn verify(&self) {
        // Commit once more, so that no abandoned request can still take effect: its requirements no longer hold.
        while self.acknowledged.borrow().last() != Some(&self.last_snapshot.get()) {
            Box::pin(self.append()).await;
        }
        let tables = [self.load(NAMES[0]).await, self.load(NAMES[1]).await];
        let committed = snapshots(&tables[0]);
        assert_eq!(committed, snapshots(&tables[1]), "the tables disagree");
        for snapshot in self.acknowledged.take() {
            assert!(committed.contains(&snapshot), "the acknowledged snapshot {snapshot} is lost");
        }
        for snapshot in &committed {
            self.on_files("GET", &tables, *snapshot).await;
        }
        let [refused, repeated] = [&self.refused, &self.repeated].map(Cell::get);
        eprintln!("{} commits, {refused} refusals, {repeated} repetitions after a failure", committed.len());
        assert!(refused > 0, "the writers never conflicted");
    }
}

#[tokio::test]
async fn tables_agree_and_keep_their_files_across_kill_9() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let writers = Writers::new(vec![Client::log_in(server.endpoint(), server.credentials()).await]).await;
    let mut running = Some(server);
    let crash = async |_| {
        let launch = running.take().unwrap().kill();
        let server = running.insert(launch.start());
        Client::log_in(server.endpoint(), server.credentials()).await
    };
    Box::pin(writers.run(if long() { 30 } else { 3 }, crash)).await;
}

#[tokio::test]
async fn tables_agree_while_nodes_of_a_cluster_are_killed() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut cluster = Cluster::start(CAIRN, &dir, 3);
    let key = Credentials::read(&dir).unwrap().unwrap();
    let mut nodes = cluster.nodes();
    let writers = Writers::new(join_all(nodes.iter().map(|node| Client::log_in(&node.s3, key.clone()))).await).await;
    let crash = async |at: usize| {
        cluster.kill(&nodes[at]);
        writers.wait_for_commits().await;
        nodes[at] = cluster.restart_all_async(&nodes[at..=at]).await.remove(0);
        Client::log_in(&nodes[at].s3, key.clone()).await
    };
    Box::pin(writers.run(if long() { 10 } else { 3 }, crash)).await;
}
