//! Measures the console's cost on a real server: its idle memory, and the time to load the first page of a bucket with a million
//! keys, alternating with a bucket of a thousand keys. The browser tests check the size of every page.
//!
//! ```text
//! cargo measure -p cairn --bench console
//! ```
//! `CAIRN_BASELINE` names the program whose idle memory is the baseline. The default is this one with `--console off`, which still
//! keeps the metrics history.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_harness::server::Server;
use cairn_http_client::{HttpClient, Reach, Trust};
use http::{Request, Response, header};
use serde_json::Value;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const BUCKETS: [(&str, u32); 2] = [("thousand", 1000), ("million", 1_000_000)];
const ROUNDS: usize = 300;

/// Long enough for the allocator to return freed memory, and for the metrics history to be written.
const IDLE: Duration = Duration::from_secs(75);

struct Browser {
    client: HttpClient,
    url: String,
    cookie: String,
}

impl Browser {
    async fn log_in(server: &Server) -> Self {
        let link: Value = serde_json::from_str(&server.cli(&["console", "--json"]).0).expect("the output is JSON");
        let (url, form) = link["url"].as_str().and_then(|url| url.split_once("login?")).expect("a login link");
        let browser = Self {
            client: HttpClient::with_tls(Trust::plaintext(), Reach::Any),
            url: url.into(),
            cookie: String::new(),
        };
        let response = browser.send("POST", "login-link", form.to_owned()).await;
        let cookie = response.headers()[header::SET_COOKIE].to_str().ok().and_then(|line| line.split(';').next());
        Self { cookie: cookie.expect("a cookie").to_owned(), ..browser }
    }

    async fn send(&self, method: &str, route: &str, body: String) -> Response<Bytes> {
        let request = Request::builder().method(method).uri(format!("{}{route}", self.url));
        let request = request.header(header::COOKIE, &self.cookie).header("sec-fetch-site", "same-origin");
        let request = request.body(body.into()).expect("the request is valid");
        self.client.send(request, Duration::from_secs(60), 1 << 20).await.expect("the console responds")
    }

    async fn get(&self, route: &str) -> String {
        let response = self.send("GET", route, String::new()).await;
        assert_eq!(response.status(), 200, "{route}");
        String::from_utf8_lossy(response.body()).into_owned()
    }
}

fn resident_mib(server: &Server) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("the server runs");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim_end_matches("kB").trim().parse::<f64>().ok());
    kib.expect("the status has VmRSS") / 1024.0
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let baseline = std::env::var("CAIRN_BASELINE").ok();
    let (_baseline_home, launch) = on_six_drives(baseline.as_deref().unwrap_or(CAIRN), &std::env::temp_dir());
    let baseline = launch.args(if baseline.is_some() { &[] } else { &["--console", "off"] }).start();
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let browser = Browser::log_in(&server).await;
    for route in ["", "cluster", "buckets", "access", "credentials", "activity", "assets/charts.js"] {
        browser.get(route).await;
    }
    tokio::time::sleep(IDLE).await;
    let (without, with) = (resident_mib(&baseline), resident_mib(&server));
    println!("idle memory: {without:.1} MiB without the console, {with:.1} MiB after using it (target: under 20 more)");
    drop(baseline);

    let mut pages = Vec::new();
    for (bucket, keys) in BUCKETS {
        server
            .bench(&format!("put --size 16 --concurrency 256 --duration 1h --keep --bucket {bucket} --objects {keys}"));
        // The load generator puts its keys in one folder.
        let top = browser.get(&format!("objects?bucket={bucket}")).await;
        let folder = &top[top.find("run-").expect("the folder is listed")..][.."run-".len() + 16];
        pages.push([format!("objects?bucket={bucket}"), format!("objects?bucket={bucket}&prefix={folder}%2F")]);
    }
    for (level, name) in ["with the folder of all keys", "within that folder"].into_iter().enumerate() {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let mut times = [0.0; 2];
            for (time, page) in times.iter_mut().zip(&pages) {
                let started = Instant::now();
                browser.get(&page[level]).await;
                *time = started.elapsed().as_secs_f64() * 1000.0;
            }
            rounds.push(times);
        }
        let [small, large] = [0, 1].map(|bucket| spread(rounds.iter().map(|times| times[bucket]), 2));
        let ratio = spread(rounds.iter().map(|[small, large]| large / small), 2);
        println!("first page {name}: 1,000 keys {small} ms; a million {large} ms; ratio {ratio} (target 1.5)");
    }
}
