//! The machines of one row, and what an operator can see and do there. The status is always read on the machine `one`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_core::lock::Mutex;
use cairn_core::units::MIB;
use cairn_harness::s3::{Response, unsigned};
use cairn_harness::webhook::{self, Reply};
use cairn_harness::{S3, Testbed, disks};
use cairn_node::config::credentials::Credentials;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::CAIRN;
use crate::leak::login_link;
use crate::recover::FAST_BACKUPS;

pub const BUCKET: &str = "photos";

pub const THREE_DISKS: &str = "/srv/disk-1 /srv/disk-2 /srv/disk-3";

/// What "with its settings" means in a step.
pub const SETTINGS: &str = "--config /etc/cairn/node.toml";

const MACHINES: [&str; 5] = ["one", "two", "three", "four", "five"];

const TIMEOUT: Duration = Duration::from_secs(180);

pub struct Site {
    pub testbed: Testbed,
    /// The HTTP status with which the receiver of the alerts replies.
    pub receiver_status: Arc<AtomicU16>,
    /// How far the wall clocks of the machines are ahead.
    pub clock_offset_seconds: i64,
    kind: ProblemKind,
    /// The problem as it was seen, with the text of `cairn status` at that time.
    seen: Option<(Problem, String)>,
    /// The sizes of the objects that must be readable at the end, by key.
    objects: BTreeMap<String, u64>,
    receiver: String,
    alerts: Arc<Mutex<Vec<Value>>>,
    cookie: String,
    runtime: Runtime,
    /// Directories that are deleted after the servers have been killed.
    directories: Vec<TempDir>,
}

pub fn body(key: &str, size: u64) -> Bytes {
    let mut bytes = vec![0; size as usize];
    blake3::Hasher::new().update(key.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Setting up.
impl Site {
    pub fn new(home: &Path, kind: ProblemKind) -> Self {
        let (alerts, receiver_status) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicU16::new(200)));
        let (received, status) = (alerts.clone(), receiver_status.clone());
        let receiver = webhook::serve(move |request| {
            received.lock().push(request.body.parse().unwrap());
            Reply::Status(status.load(Ordering::Relaxed))
        });
        Self {
            testbed: Testbed::new(CAIRN, home).with_grace(3600),
            receiver_status,
            clock_offset_seconds: 0,
            kind,
            seen: None,
            objects: BTreeMap::new(),
            receiver,
            alerts,
            cookie: String::new(),
            runtime: Runtime::new().unwrap(),
            directories: Vec::new(),
        }
    }

    pub fn keep(&mut self, directory: TempDir) {
        self.directories.push(directory);
    }

    /// Starts a standalone server on `one`, with an object and an alert.
    pub fn server(&mut self, flags: &str) {
        self.configure("one", flags);
        self.start("one");
        self.put_into_service();
    }

    /// Writes the configuration of a standalone server.
    pub fn configure(&mut self, machine: &str, flags: &str) {
        let host = host(machine);
        self.testbed.configure_standalone(machine, &format!("{flags} --listen {host}:9000 --metrics {host}:9200"));
    }

    /// Starts a cluster in which each node has one drive, with an object and an alert.
    pub fn cluster(&mut self, nodes: usize) {
        for machine in &MACHINES[..nodes] {
            self.add_node(machine, "/srv/disk-1");
        }
        self.until_status("all nodes vote", |status| status["metadata"]["voters"] == nodes);
        self.put_into_service();
    }

    /// Starts a node. The one on `one` creates the cluster.
    pub fn add_node(&mut self, machine: &str, flags: &str) {
        let token = (machine != "one").then(|| self.run("cairn node token"));
        let host = host(machine);
        let flags = format!("{flags} --peer-listen {host}:7000 --metrics {host}:9200");
        self.testbed.configure(machine, &flags, token.as_deref().map(str::trim));
        self.start(machine);
    }

    pub fn put_into_service(&mut self) {
        self.testbed.run_until_ok("one", &format!("cairn bucket add {BUCKET}"));
        let has_space = |drive: &Value| drive["available_bytes"].is_u64();
        self.until_status("all drives are in use", |status| {
            status["fully_redundant"] == true && status["drives"].as_array().unwrap().iter().all(has_space)
        });
        self.put("kept");
        self.add_alert();
        assert!(self.overview().contains("Overview"));
    }

    pub fn add_alert(&mut self) {
        self.run(&format!("cairn alert add {} --format json", self.receiver));
    }

    /// Mounts a new filesystem on `one`.
    pub fn mount(&self, path: &str, mebibytes: u64) {
        disks::mount(&self.testbed.path("one", path), mebibytes * MIB);
    }

    /// Starts a server that checks its problems every second.
    pub fn start(&mut self, machine: &str) {
        self.start_with(machine, &[]);
    }

    pub fn start_with(&mut self, machine: &str, flags: &[&str]) {
        self.testbed.start_with(machine, &[FAST_BACKUPS, flags].concat());
    }

    pub fn restart_with(&mut self, machine: &str, flags: &[&str]) {
        self.testbed.stop(machine);
        self.start_with(machine, flags);
    }

    /// Runs a command on `one`, which must succeed.
    pub fn run(&mut self, command: &str) -> String {
        self.testbed.run_ok("one", command)
    }
}

fn host(machine: &str) -> String {
    format!("10.0.0.{}", MACHINES.iter().position(|name| *name == machine).unwrap() + 1)
}

/// Objects.
impl Site {
    pub fn credentials(&self, machine: &str) -> Credentials {
        Credentials::read(&self.testbed.path(machine, "/etc/cairn")).unwrap().unwrap()
    }

    fn s3(&self, machine: &str) -> S3 {
        let endpoint = self.testbed.address(&format!("http://{}:9000", host(machine)));
        S3::new(&endpoint, self.credentials(machine)).with_clock_offset(self.clock_offset_seconds)
    }

    pub fn request(&self, machine: &str, method: &str, key: &str, headers: &[(&str, &str)], body: Bytes) -> Response {
        self.runtime.block_on(self.s3(machine).request(method, &format!("/{BUCKET}/{key}"), "", headers, body))
    }

    pub fn put(&mut self, key: &str) {
        self.try_put(key, MIB, &[]).ok();
    }

    pub fn try_put(&mut self, key: &str, size: u64, headers: &[(&str, &str)]) -> Response {
        let response = self.request("one", "PUT", key, headers, body(key, size));
        if response.is_success() {
            self.objects.insert(key.to_owned(), size);
        }
        response
    }

    pub fn delete(&mut self, key: &str) {
        self.request("one", "DELETE", key, &[], Bytes::new()).ok();
        self.objects.remove(key);
    }
}

/// Watching the problem, and taking its step.
impl Site {
    pub fn status(&mut self) -> Value {
        let (text, code) = self.testbed.run("one", "cairn status --json");
        let status: Value = text.parse().unwrap_or_default();
        if status["problems"].is_array() {
            assert_eq!(code, if needs_attention(&status) { 3 } else { 0 }, "{status:#}");
        }
        status
    }

    pub fn until_status(&mut self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.until(what, |site| Some(site.status()).filter(|status| status["problems"].is_array() && holds(status)))
    }

    fn until<T>(&mut self, what: &str, mut find: impl FnMut(&mut Self) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            if let Some(found) = find(self) {
                return found;
            }
            if started.elapsed() > TIMEOUT {
                let (status, _) = self.testbed.run("one", "cairn status --verbose");
                panic!("timed out waiting until {what}:\n{status}\nalerts: {:#?}", self.alerts.lock());
            }
            std::thread::sleep(Duration::from_millis(250));
        }
    }

    /// Waits until every display shows the problem.
    pub fn see(&mut self) -> Problem {
        self.see_when(|_| true)
    }

    /// Like [`Self::see`], for a problem that changes over time.
    pub fn see_when(&mut self, is_ready: impl Fn(&Problem) -> bool) -> Problem {
        let (kind, name) = (self.kind, self.kind.name());
        let find = |status: &Value| problems(status).into_iter().find(|problem| problem.is(kind) && is_ready(problem));
        let problem = find(&self.until_status("the status has the problem", |status| find(status).is_some())).unwrap();
        let is_urgent = problem.severity.needs_attention();
        if is_urgent {
            self.until("the alert arrives", |site| site.has_alerted().then_some(()));
        }
        let metric = format!("cairn_problems{{name=\"{name}\",severity=\"{}\"}}", problem.severity);
        self.until("the metrics have the problem", |site| {
            let metrics = site.metrics();
            let is_listed = metrics.contains(&metric);
            (is_listed && (!is_urgent || metrics.contains("cairn_needs_attention 1"))).then_some(())
        });
        // Without a quorum, logins fail.
        if kind != ProblemKind::NoQuorum {
            self.until("the console has the problem", |site| site.is_in_console().then_some(()));
        }
        assert_eq!(self.has_alerted(), is_urgent, "{:#?}", self.alerts.lock());
        let (text, code) = self.testbed.run("one", "cairn status --verbose");
        eprintln!("{text}");
        assert!(text.contains(&format!("[{name}]")) && (!is_urgent || code == 3), "{text}");
        let problem = find(&self.status()).expect("the problem does not end by itself");
        self.seen = Some((problem.clone(), text));
        problem
    }

    /// Checks that the step has these words. The caller then does what they say.
    #[track_caller]
    pub fn is_told(&self, words: &str) {
        let (problem, _) = self.seen.as_ref().expect("the problem has been seen");
        assert!(problem.next.contains(words), "{words:?} is not in the step: {}", problem.next);
    }

    /// The command of the step that begins with `words`, as `cairn status` has printed it.
    #[track_caller]
    pub fn command(&self, words: &str) -> String {
        let (problem, text) = self.seen.as_ref().expect("the problem has been seen");
        let command = problem.next.split('`').skip(1).step_by(2).find(|command| command.starts_with(words));
        let command = command.unwrap_or_else(|| panic!("`{words}` is not in the step: {}", problem.next));
        assert!(text.contains(&format!("`{command}`")), "{text}");
        command.to_owned()
    }

    /// Runs the command of the step that begins with `words`.
    #[track_caller]
    pub fn follow(&mut self, words: &str) -> String {
        self.run(&self.command(words))
    }

    /// Like [`Self::follow`], for a command that asks for confirmation.
    #[track_caller]
    pub fn follow_and_confirm(&mut self, words: &str) -> String {
        self.run(&format!("{} --yes", self.command(words)))
    }

    /// The command of the step that begins with `words`, with a new empty directory for `DIR`.
    #[track_caller]
    pub fn command_with_dir(&mut self, words: &str, dir: &str) -> String {
        self.run(&format!("mkdir -p {dir}"));
        self.command(words).replace(" DIR", &format!(" {dir}"))
    }

    /// Waits until no display shows the problem, and reads all objects.
    pub fn see_it_end(&mut self) {
        let (seen, _) = self.seen.take().expect("the problem has been seen");
        // A hint may have the same name, and is another problem.
        let is_same = |problem: &Problem| problem.name == seen.name && problem.severity > Severity::Hint;
        let has_ended = |status: &Value| !needs_attention(status) && !problems(status).iter().any(is_same);
        self.until_status("the problem ends", has_ended);
        self.until("the metrics agree", |site| {
            let metrics = site.metrics();
            let start = format!("cairn_problems{{name=\"{}\"", seen.name);
            let is_listed = metrics.lines().any(|line| line.starts_with(&start) && !line.contains("hint"));
            (!is_listed && metrics.contains("cairn_needs_attention 0")).then_some(())
        });
        self.until("the console agrees", |site| (!site.is_in_console()).then_some(()));
        if seen.severity.needs_attention() {
            let has_recovered = |site: &mut Self| site.alerts.lock().iter().any(|alert| alert["event"] == "recovery");
            self.until("the recovery is reported", |site| has_recovered(site).then_some(()));
        }
        for (key, size) in &self.objects {
            assert!(self.request("one", "GET", key, &[], Bytes::new()).ok() == body(key, *size), "{key} differs");
        }
    }

    /// Checks that nothing needs attention, and that no alert has been sent.
    pub fn assert_quiet(&mut self) {
        let status = self.until_status("the redundancy is known", |status| status["verdict"]["level"] != "unknown");
        assert!(!needs_attention(&status), "{:#}", status["problems"]);
        assert!(self.alerts.lock().iter().all(|alert| alert["event"] == "test"), "{:#?}", self.alerts.lock());
    }

    fn has_alerted(&self) -> bool {
        let alerts = self.alerts.lock();
        let mut problems = alerts.iter().flat_map(|alert| alert["problems"].as_array().unwrap());
        problems.any(|problem| problem["name"] == self.kind.name())
    }

    fn metrics(&self) -> String {
        let url = self.testbed.address("http://10.0.0.1:9200/metrics");
        String::from_utf8(self.runtime.block_on(unsigned("GET", &url, Bytes::new())).ok().into()).unwrap()
    }

    fn is_in_console(&mut self) -> bool {
        self.overview().split("Hints (").next().unwrap().contains(&format!("data-problem=\"{}\"", self.kind.name()))
    }

    /// Keeps its login as long as that works, because a server that cannot write accepts no new one.
    fn overview(&mut self) -> String {
        let (s3, endpoint) = (self.s3("one"), self.testbed.address("http://10.0.0.1:9000"));
        let (console, token) = self.runtime.block_on(login_link(&s3, &endpoint));
        let mut page = self.runtime.block_on(console.get("/", &self.cookie));
        if page.status() != 200 {
            self.cookie = self.runtime.block_on(console.log_in(&token)).unwrap();
            page = self.runtime.block_on(console.get("/", &self.cookie));
        }
        assert_eq!(page.status(), 200);
        String::from_utf8_lossy(page.body()).into_owned()
    }
}

fn problems(status: &Value) -> Vec<Problem> {
    serde_json::from_value(status["problems"].clone()).unwrap()
}

fn needs_attention(status: &Value) -> bool {
    problems(status).iter().any(|problem| problem.severity.needs_attention())
}
