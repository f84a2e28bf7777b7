//! `cairn report`: collects one archive for a bug report.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cairn_admin_api::api::metrics::HistoryRequest;
use cairn_admin_api::api::report::{ReportFiles, ReportRequest, omitted};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::clock::SystemClock;
use cairn_core::{Clock, WallTime};
use cairn_node::config::sources::Settings;
use cairn_node::config::state_dir::NODE_FILE;
use cairn_node::drives::{remembered, user_state};
use cairn_node::report::{dev_drives, machine_files};
use clap::Args;
use flate2::write::GzEncoder;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::connection::ConnectionArgs;
use crate::output;

/// The fields of the status whose text cannot quote an object's key or a secret. All other text is left out.
const PLAIN_FIELDS: &str = "address began bottleneck bucket class cluster code condition down drive drive_class drives filesystem finished \
    full_nodes geometry healing id job kind label leader leader_zone level liveness log_drives name node protection release role \
    s3 severity standard state state_hash target task tls version zone";

#[derive(Debug, Args)]
pub struct ReportArgs {
    /// Drives to describe if no node responds [default: those that the state directory knows]
    #[arg(value_name = "DIR")]
    drives: Vec<PathBuf>,
    /// The file to create [default: cairn-report-TIME.tar.gz]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Default)]
struct Report {
    files: ReportFiles,
    /// The parts that could not be collected.
    missing: Vec<String>,
}

impl Report {
    fn check<T>(&mut self, part: &str, result: Result<T, impl std::fmt::Display>) -> Option<T> {
        if let Err(error) = &result {
            output::notice(format_args!("the report lacks {part}: {error}"));
            self.missing.push(part.to_owned());
        }
        result.ok()
    }

    fn add_json(&mut self, name: &str, result: Result<impl serde::Serialize, ClientError>) {
        if let Some(mut value) = self.check(name, result).map(|value| json!(value)) {
            redact("", &mut value);
            self.files.insert(name.to_owned(), format!("{value:#}\n"));
        }
    }

    fn add_directory(&mut self, dir: &str, files: ReportFiles) {
        self.files.extend(files.into_iter().map(|(name, text)| (format!("{dir}/{name}"), text)));
    }

    async fn ask_nodes(&mut self, client: &Client) {
        let nodes = match client.call(endpoints::GET_STATUS, &Empty {}).await {
            Ok(status) => {
                self.add_json("status.json", Ok(&status));
                self.add_json("jobs.json", client.call(endpoints::LIST_JOBS, &Empty {}).await);
                self.add_json("raft.json", client.call(endpoints::GET_RAFT, &Empty {}).await);
                let history = client.call(endpoints::GET_METRICS_HISTORY, &HistoryRequest::default()).await;
                self.add_json("traffic.json", history);
                status.nodes
            }
            Err(ClientError::NoQuorum(status)) => {
                self.add_json("status.json", Ok(&status));
                status.nodes
            }
            Err(error) => self.check("status.json", Err(error)).unwrap_or_default(),
        };
        let mut requests = Vec::from_iter(nodes.into_iter().map(|node| ReportRequest { node: Some(node.id) }));
        requests.extend(requests.is_empty().then(ReportRequest::default));
        let responses = join_all(requests.iter().map(|request| client.call(endpoints::GET_REPORT, request))).await;
        for (request, response) in requests.into_iter().zip(responses) {
            let dir = request.node.map_or_else(|| "node".to_owned(), |id| format!("node-{id}"));
            let files = self.check(&dir, response).unwrap_or_default();
            self.add_directory(&dir, files);
        }
    }

    fn write(&self, path: &Path, now: WallTime) -> std::io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(File::create_new(path)?, flate2::Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(now.as_millis() / 1000);
            archive.append_data(&mut header, format!("cairn-report/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish().map(drop)
    }
}

fn redact(field: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| redact(name, value)),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(field, item)),
        Value::String(text) if !PLAIN_FIELDS.split(' ').any(|plain| plain == field) => *text = omitted(text),
        _ => {}
    }
}

pub async fn run(ReportArgs { mut drives, output, connection }: ReportArgs) -> anyhow::Result<()> {
    let mut report = Report::default();
    if let Some(client) = report.check("the nodes", connection.client()) {
        report.ask_nodes(&client).await;
    }
    if report.files.is_empty() {
        output::notice("no node has responded, so the report describes only this machine");
        let dir = connection.directory();
        let file = dir.join(NODE_FILE);
        let config = if file.exists() { Settings::from_file(&file) } else { Settings::from_environment() }.resolve();
        let config = report.check("the settings", config).filter(|config| !config.drives.is_empty());
        if drives.is_empty() {
            drives.extend(
                dev_drives(&dir)
                    .chain(remembered::paths(&dir))
                    .chain(user_state::read_paths(&dir).into_iter().flatten()),
            );
        }
        if config.is_none() && drives.is_empty() {
            report.check::<()>("the drives", Err("name them, as in `cairn report /mnt/disk-1`"));
        }
        report.add_directory("this-machine", machine_files(config, drives).await);
    }
    report.files.insert("missing.txt".to_owned(), report.missing.join("\n"));

    let now = SystemClock::start().wall();
    let path = output.unwrap_or_else(|| format!("cairn-report-{}.tar.gz", now.as_millis() / 1000).into());
    report.write(&path, now).with_context(|| format!("cannot create {}", path.display()))?;
    let text = format!(
        "wrote {}\nIt has no secrets and no object names. It does name hosts, drives, buckets and targets.\n\
         Attach it to an issue at the site from which you got Cairn's source. For a vulnerability, see SECURITY.md there.\n",
        path.display()
    );
    let files = Vec::from_iter(report.files.keys());
    output::print(
        connection.json,
        &json!({ "path": path.to_string_lossy(), "files": files, "missing": report.missing }),
        text,
    )
}
