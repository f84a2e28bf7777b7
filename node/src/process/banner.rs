//! Announces a standalone `cairn server` or `cairn dev` in `nodes.json` and in a banner, and serves it.

use std::io::{IsTerminal, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use cairn_core::NodeId;
use cairn_journal::files::is_read_only;
use cairn_platform::device::is_media_error;
use tokio_util::task::AbortOnDropHandle;

use crate::config::credentials::Credentials;
use crate::config::state_dir::{RunningNode, ignore_disk_full, nodes_path, read_nodes, spare_nodes_path, write_nodes};
use crate::drives::read_only::MOVE_STATE;
use crate::process::Process;
use crate::process::first_steps::first_steps;
use crate::process::main_loop::Components;
use crate::process::restart::StopReason;
use crate::process::service_manager;
use crate::start::NodeRuntime;
use crate::terminal;

/// Removes `nodes.json` when the process ends. Commands must still find the address during an in-process restart.
pub(super) struct NodesFileGuard {
    pub state: PathBuf,
}

impl Drop for NodesFileGuard {
    fn drop(&mut self) {
        let is_own = |nodes: Vec<RunningNode>| nodes.iter().any(|node| node.pid == std::process::id());
        if read_nodes(&self.state).is_ok_and(is_own)
            && let Err(error) = std::fs::rename(nodes_path(&self.state), spare_nodes_path(&self.state))
        {
            tracing::warn!(%error, "cannot remove nodes.json");
        }
    }
}

/// Writes `nodes.json`, in which commands find the server. A server whose state directory is on a dying disk must still serve reads.
pub(super) fn record(process: &Process, node: NodeId) -> anyhow::Result<()> {
    let state = &process.config.state;
    let written = write_nodes(state, &[process.running_node(node)]);
    if let Err(error) = &written
        && (is_read_only(error) || is_media_error(error))
    {
        let path = nodes_path(state);
        terminal::notice(format_args!(
            "cannot write {}: {error}. Commands may need --endpoint. {MOVE_STATE}",
            path.display()
        ));
        return Ok(());
    }
    ignore_disk_full(state, written).with_context(|| nodes_path(state).display().to_string())
}

/// Prints that the server is starting, unless the handle is dropped within a second. This runs in a task of its own, because
/// opening the drives blocks the caller.
pub fn print_if_slow() -> AbortOnDropHandle<()> {
    service_manager::status("Opening the drives and replaying the log");
    AbortOnDropHandle::new(tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        terminal::print("Cairn is starting: opening the drives and replaying the log");
    }))
}

#[derive(Default)]
pub(super) struct Banner {
    /// Text that is printed right after the number of drives.
    pub drives: String,
    /// Whether the banner has a link that logs in to the console as root. A production server must not log such a link.
    pub login_link: bool,
    pub warnings: Vec<String>,
    /// Whether to print one line of JSON instead of the banner.
    pub json: bool,
}

/// Applies `--apply`, `--default-buckets` and `--seed`, announces the server, and serves.
pub(super) async fn serve(
    process: &mut Process,
    runtime: NodeRuntime,
    banner: &Banner,
) -> anyhow::Result<Option<(Components, StopReason)>> {
    let state = &process.config.state;
    if Credentials::read(state).ok().flatten().as_ref() != Some(runtime.credentials()) {
        runtime.credentials().write(state)?;
    }
    let Some(runtime) = process.apply_setup(runtime).await? else { return Ok(None) };
    let safety = safety_lines(process, &runtime).await;
    record(process, runtime.node())?;
    let servers = process.start_servers(&runtime)?;
    let announced = if banner.json {
        print_json(process, &runtime, banner)
    } else {
        print_banner(process, &runtime, banner, &safety);
        Ok(())
    };
    service_manager::ready(format_args!("Serving S3 on {}", process.s3_endpoint()));
    let watchdog = process.watchdog.clone();
    let recovered = async {
        match &watchdog {
            Some(watchdog) => watchdog.recovered().await,
            None => std::future::pending().await,
        }
    };
    let other_reason = async {
        if announced.is_err() {
            return StopReason::Exit(announced);
        }
        let reason = tokio::select! {
            reason = runtime.may_become_writable() => reason,
            () = recovered => "a disk responds again",
            () = runtime.local_drives.last_drive_failed() => "a write has failed, and no other drive accepts writes",
        };
        StopReason::Restart(reason.to_owned())
    };
    let reason = Box::pin(process.serve(&runtime, servers, other_reason)).await;
    Ok(Some((Components::Full(runtime), reason)))
}

async fn safety_lines(process: &Process, runtime: &NodeRuntime) -> Vec<String> {
    if process.config.is_temporary {
        return vec!["  temporary    all data is deleted when this server stops".to_owned()];
    }
    match runtime.admin.status().cluster().await {
        Ok(status) => cairn_admin_api::format::safety::banner_lines(&status.verdict()).collect(),
        Err(error) => vec![format!("  safety       unknown: {error}")],
    }
}

/// Prints the endpoint and the key. Fails if standard output is closed, because no client would learn of the server.
fn print_json(process: &Process, runtime: &NodeRuntime, banner: &Banner) -> anyhow::Result<()> {
    #[derive(serde::Serialize)]
    struct Ready<'a> {
        endpoint: String,
        #[serde(flatten)]
        key: &'a Credentials,
    }
    runtime.notices().iter().chain(&banner.warnings).for_each(terminal::notice);
    let line = serde_json::to_string(&Ready { endpoint: process.s3_endpoint(), key: runtime.credentials() })?;
    writeln!(std::io::stdout(), "{line}").context("cannot print the endpoint to standard output")
}

fn print_banner(process: &Process, runtime: &NodeRuntime, banner: &Banner, safety: &[String]) {
    let Banner { drives, login_link, warnings, .. } = banner;
    let state = &process.config.state;
    let endpoint = process.s3_endpoint();
    let standard = runtime.standard_geometry();
    terminal::print(format_args!("Cairn {} serves S3 on {endpoint}", env!("CARGO_PKG_VERSION")));
    terminal::print(format_args!("  drives       {}{drives}", runtime.drive_count()));
    terminal::print(format_args!("  coding       {standard}; `cairn status` shows how many drives may fail"));
    safety.iter().for_each(terminal::print);
    terminal::print(runtime.memory().banner_line());
    if let Some(metrics_endpoint) = process.listeners.metrics_address {
        terminal::print(format_args!("  metrics      http://{metrics_endpoint}/metrics"));
    }
    if let Some(console) = &process.listeners.console {
        terminal::print(console.banner_line(runtime.gateway().tls().is_some()));
        if *login_link {
            let link = console.root_link(runtime).unwrap_or_else(|error| format!("unavailable: {error}"));
            terminal::print(format_args!("  login link   {link}"));
        }
    }
    let key = runtime.credentials();
    if std::io::stdout().is_terminal() {
        terminal::print(format_args!("  access key   {}", key.access_key));
        terminal::print(format_args!("  secret key   {}", key.secret_key));
    } else {
        terminal::print(format_args!("  credentials  {}", Credentials::path_in(state).display()));
    }
    for notice in runtime.notices().iter().chain(warnings) {
        terminal::print(format_args!("  note         {notice}"));
    }
    if let Some(address) = process.listeners.s3_address
        && !address.ip().is_loopback()
        && runtime.gateway().tls().is_none()
    {
        terminal::print(format_args!(
            "  WARNING      {address} is not loopback and there is no TLS: traffic can be read on the network"
        ));
    }
    terminal::print("");
    if crate::config::host::is_image() {
        return crate::config::host::image_hints(state).iter().for_each(terminal::print);
    }
    first_steps(state, &endpoint).iter().for_each(terminal::print);
    terminal::print("");
    terminal::print("Press Ctrl-C to stop.");
}
