//! `cairn dev --processes N`: a cluster of node processes on this machine, with one drive each. This process only
//! starts them, prints their addresses and stops them.
//!
//! ```text
//! DIR/cluster.json      cluster id and secret     DIR/nodes.json    id, pid and address of each running node
//! DIR/credentials.json  root key                  DIR/node-1/       node.toml and drive-1/
//! DIR/master.keys       master keys
//! ```
//!
//! Each node adds itself to `nodes.json` when it is ready, so the file stays correct after a manual restart.

mod layout;
mod ports;

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use crate::dev::args::DevSettings;
use anyhow::Context;
use cairn_admin_api::format::counted;
use cairn_core::clock::SystemClock;
use cairn_node::config::console::ConsoleSettings;
use cairn_node::config::node::NodeConfig;
use cairn_node::config::settings::{self, Kind};
use cairn_node::config::sources::Scope as _;
use cairn_node::process::console;
use cairn_node::process::first_steps::first_steps;
use cairn_node::start::halted;
use cairn_platform::process::{has_exited, has_path_argument};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};

use crate::dev::DevArgs;
use crate::dev::processes::layout::{Layout, NodeSpec};
use crate::{connection, output};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::client::{Client, Target, Trust};
use cairn_admin_api::{Empty, endpoints};
use cairn_node::config::credentials::Credentials;
use cairn_node::config::state_dir::{RunningNode, nodes_path, read_nodes, write_nodes};

pub use layout::{LayoutError, existing_node_count};

/// Timeout for all nodes to become ready. It allows for an election and log replication on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How long to wait, once all nodes are ready, until the cluster has its target number of voters.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node may take to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("node-{0} has halted")]
struct Halted(u16);

struct NodeProcess {
    number: u16,
    child: Child,
    /// The node exits when this pipe closes, even if this process is killed.
    _input: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

pub async fn run(args: DevArgs, config: NodeConfig, processes: u16) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    config.console.validate()?;
    anyhow::ensure!(config.tls.is_none(), "--processes does not support TLS");
    // The nodes apply the setup file themselves. Validate it here first, so that an error is reported only once, and before any
    // directory is created.
    cairn_node::process::startup_setup::load(&config)?;
    let layout = Layout::prepare(&args.dir, processes, config.s3_address(), &config)?;
    let mut exits = tokio::select! {
        biased;
        _ = interrupt.recv() => return Ok(()),
        _ = terminate.recv() => return Ok(()),
        started = start(&args.dir, &config, &layout) => started?,
    };
    loop {
        tokio::select! {
            biased;
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            Some((number, status)) = exits.next() => {
                let spec = layout.node(number);
                let exit_status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
                output::println(format_args!("node-{number} has exited ({exit_status}); start it again with:\n  {}", spec.command()));
            }
        }
    }
    output::notice("stopping the nodes");
    stop(&args.dir, &layout).await
}

/// Yields each child when it exits.
type Exits = FuturesUnordered<BoxFuture<'static, (u16, io::Result<ExitStatus>)>>;

async fn start(dir: &Path, config: &NodeConfig, layout: &Layout) -> anyhow::Result<Exits> {
    write_nodes(dir, &[]).with_context(|| nodes_path(dir).display().to_string())?;
    let mut running = Vec::new();
    for spec in layout.nodes() {
        running.push(spawn(spec, layout, config)?);
    }
    // Wait for all nodes concurrently: none is ready before there is a quorum.
    let serving = running.iter_mut().map(wait_until_ready);
    let all = futures::future::try_join_all(serving);
    let started = tokio::time::timeout(START_TIMEOUT, all).await;
    match started.context("timed out waiting for the nodes to start; see their messages above")? {
        // If a node has halted, keep the other nodes running, because `cairn recover` needs them.
        Err(error) if error.is::<Halted>() => {
            output::println(format_args!("{error}; the processes are listed in {}", nodes_path(dir).display()))
        }
        Err(error) => return Err(error),
        Ok(_) => {
            let status = wait_for_voters(dir).await?;
            let console = console_lines(dir, layout, &config.console).await?;
            output::println(banner(dir, layout, &read_nodes(dir)?, &status, console));
        }
    }
    let exits = Exits::new();
    for node in running {
        exits.push(Box::pin(forward_output(node)));
    }
    Ok(exits)
}

fn spawn(spec: &NodeSpec, layout: &Layout, config: &NodeConfig) -> anyhow::Result<NodeProcess> {
    let program = std::env::current_exe().context("cannot determine the path of this program")?;
    let mut command = Command::new(program);
    command.arg("server").arg("--config").arg(&spec.config).arg("--exit-on-stdin-close");
    // Remove the variables that would override the node's own configuration file, which has every setting but the secrets.
    for setting in settings::all() {
        let is_secret = matches!(setting.kind, Kind::Secret | Kind::SecretFile);
        if !is_secret || setting.key.starts_with("root_") || !DevSettings::includes(setting.key) {
            command.env_remove(setting.variable());
        }
    }
    if let Some(headers) = &config.otlp.headers {
        command.env_remove("CAIRN_OTLP_HEADERS_FILE").env("CAIRN_OTLP_HEADERS", headers.expose());
    }
    if layout.bootstraps(spec) {
        command.arg("--form");
    }
    if config.root_key()?.is_some() || layout.bootstraps(spec) {
        command.env("CAIRN_ROOT_ACCESS_KEY", &layout.credentials().access_key);
        command.env("CAIRN_ROOT_SECRET_KEY", &layout.credentials().secret_key);
    }
    // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the nodes.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("cannot start node-{}", spec.number))?;
    let input = child.stdin.take().context("the node's standard input is not a pipe")?;
    let lines = BufReader::new(child.stdout.take().context("the node's standard output is not a pipe")?).lines();
    Ok(NodeProcess { number: spec.number, child, _input: input, lines })
}

/// Waits for the line that a node prints when it is ready.
async fn wait_until_ready(node: &mut NodeProcess) -> anyhow::Result<()> {
    match node.lines.next_line().await {
        Ok(Some(line)) if line.ends_with(halted::ANNOUNCEMENT) => Err(Halted(node.number).into()),
        Ok(Some(_)) => Ok(()),
        Ok(None) | Err(_) => {
            let status = node.child.wait().await?;
            anyhow::bail!("node-{} did not start: it exited with {status}", node.number)
        }
    }
}

/// Forwards a node's output until it exits, so that it never blocks on a full pipe.
async fn forward_output(mut node: NodeProcess) -> (u16, io::Result<ExitStatus>) {
    while let Ok(Some(line)) = node.lines.next_line().await {
        // Skip these lines: the banner already has the console's address, and all nodes have the same memory budget.
        if !line.starts_with("  console ") && !line.starts_with("  memory ") {
            output::println(format_args!("node-{}: {line}", node.number));
        }
    }
    (node.number, node.child.wait().await)
}

fn target(endpoint: String, credentials: &Credentials) -> Target {
    let Credentials { access_key, secret_key } = credentials.clone();
    Target { endpoint, access_key, secret_key, session_token: None, trust: Trust::System }
}

async fn wait_for_voters(dir: &Path) -> anyhow::Result<ClusterStatus> {
    let clock = SystemClock::start();
    let credentials = Credentials::read(dir)?.context("credentials.json is missing")?;
    let nodes = read_nodes(dir)?;
    let client = Client::new(nodes.iter().map(|node| target(node.s3.clone(), &credentials)).collect(), clock);
    let deadline = tokio::time::Instant::now() + VOTERS_TIMEOUT;
    loop {
        let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
        // The target number of voters grows as gossip discovers nodes, so it is final only when all are discovered.
        let discovered = status.nodes.iter().filter(|node| node.is_alive() && node.member.is_some()).count();
        let complete = discovered >= nodes.len() && status.metadata.voters >= status.metadata.voters_target;
        if complete || tokio::time::Instant::now() >= deadline {
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The banner's lines about the console of the first node.
async fn console_lines(dir: &Path, layout: &Layout, settings: &ConsoleSettings) -> anyhow::Result<Vec<String>> {
    let NodeSpec { s3, console: Some(address), .. } = layout.node(1) else { return Ok(Vec::new()) };
    // The nodes ignore the configured root key if it was revoked. The file then has one that works.
    let credentials = Credentials::read(dir)?.context("credentials.json is missing")?;
    let link = connection::console_link(target(format!("http://{s3}"), &credentials)).await;
    let link = link.map_or_else(|error| format!("unavailable: {error}"), |link| link.url);
    Ok(vec![
        console::banner_line(&format!("http://{address}"), settings.url.as_ref()),
        format!("  login link   {link}"),
    ])
}

fn banner(dir: &Path, layout: &Layout, nodes: &[RunningNode], status: &ClusterStatus, console: Vec<String>) -> String {
    let mut lines = vec![format!(
        "Cairn {}: {} node processes serve S3 (erasure coding {}, {})",
        env!("CARGO_PKG_VERSION"),
        nodes.len(),
        status.standard,
        counted(status.metadata.voters, "voter")
    )];
    lines.push(format!("{:<9}{:<18}{:>9}   {:<23} {:<24} START IT AGAIN WITH", "NODE", "ID", "PID", "S3", "CONSOLE"));
    for spec in layout.nodes() {
        let endpoint = format!("http://{}", spec.s3);
        let Some(node) = nodes.iter().find(|node| node.s3 == endpoint) else { continue };
        let name = format!("node-{}", spec.number);
        let console = spec.console.map_or_else(|| "-".to_owned(), |address| format!("http://{address}/"));
        lines.push(format!(
            "{name:<9}{:<18}{:>9}   {:<23} {console:<24} {}",
            node.id,
            node.pid,
            node.s3,
            spec.command()
        ));
    }
    lines.push(String::new());
    lines.extend(cairn_admin_api::format::safety::banner_lines(&status.verdict()));
    if !console.is_empty() {
        lines.extend(console);
        lines.push(String::new());
    }
    lines.extend(first_steps(dir, &format!("http://{}", layout.node(1).s3)));
    lines.push(String::new());
    lines.push(format!("The nodes are also listed in {}. Press Ctrl-C to stop them.", nodes_path(dir).display()));
    lines.join("\n")
}

/// Stops every node of the directory, including those that were restarted manually.
async fn stop(dir: &Path, layout: &Layout) -> anyhow::Result<()> {
    let mut pids: Vec<Pid> = Vec::new();
    for node in read_nodes(dir)? {
        pids.extend(node_pid(node.pid, layout));
    }
    signal_all(&pids, Signal::TERM);
    let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
    while pids.iter().any(|pid| !has_exited(pid.as_raw_nonzero().get().unsigned_abs())) {
        if tokio::time::Instant::now() >= deadline {
            output::notice("killing the nodes that did not stop in time");
            signal_all(&pids, Signal::KILL);
            break;
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    // Remove `nodes.json`, so that later commands do not take the stopped nodes for running ones.
    std::fs::remove_file(nodes_path(dir)).with_context(|| nodes_path(dir).display().to_string())
}

fn signal_all(pids: &[Pid], signal: Signal) {
    for &pid in pids {
        // The process may have just exited.
        if let Err(error) = kill_process(pid, signal) {
            tracing::debug!(%error, ?pid, "the node had already exited");
        }
    }
}

/// Returns the pid only if it belongs to a node of this directory, because pids are reused.
fn node_pid(pid: u32, layout: &Layout) -> Option<Pid> {
    if !layout.nodes().iter().any(|spec| has_path_argument(pid, &spec.config)) {
        return None;
    }
    Pid::from_raw(i32::try_from(pid).ok()?)
}
