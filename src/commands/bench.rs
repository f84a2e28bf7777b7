//! `cairn bench`: flags to a plan, a plan to a report.

use std::process::ExitCode;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_loadgen::Server;
use cairn_loadgen::progress::Progress;
use cairn_loadgen::signature::Key;
use tokio_util::sync::CancellationToken;

use crate::cli::{AdminArgs, BenchArgs};
use crate::client::target::TargetError;
use crate::client::trust;
use crate::client::{Target, Trust};

/// Runs a load and prints what came of it. Fails where a single operation did: figures of errors are no figures.
pub fn run(args: &BenchArgs) -> anyhow::Result<ExitCode> {
    let plan = args.plan();
    plan.check()?;
    let server = target(args)?;
    let progress = if args.quiet { Progress::Silent } else { Progress::Shown };
    let finished = runtime(args)?.block_on(async {
        let stop = CancellationToken::new();
        let interrupted = {
            let stop = stop.clone();
            tokio::spawn(async move {
                if tokio::signal::ctrl_c().await.is_ok() {
                    stop.cancel();
                }
            })
        };
        let clock = SystemClock::start();
        let finished = cairn_loadgen::run(plan, &server, clock, &SystemEntropy, progress, stop).await;
        interrupted.abort();
        finished
    })?;
    let report = &finished.report;
    if args.json {
        println!("{}", serde_json::to_string_pretty(report)?);
    } else {
        print!("{}", report.text());
    }
    if let Some((bucket, failure)) = &finished.left {
        eprintln!("cairn: bucket {bucket} could not be cleared: {failure}");
    }
    let sound = report.errors == 0 && finished.left.is_none();
    Ok(if sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The server and the key: both by flags or variables, or both as a directory of this machine says.
fn target(args: &BenchArgs) -> anyhow::Result<Server> {
    let typed = args.access_key.clone().zip(args.secret_key.clone());
    let server = |endpoint: String, (access_key, secret_key), trust: Trust| {
        let trust = if args.insecure { Trust::Anybody } else { trust };
        let tls = if endpoint.starts_with("https:") { trust.config()? } else { trust::nobody() };
        Ok(Server { endpoint, key: Key { access_key, secret_key }, tls })
    };
    if let (Some(endpoint), Some(key)) = (&args.endpoint, typed) {
        return server(endpoint.clone(), key, args.ca.clone().map_or(Trust::System, Trust::Authorities));
    }
    let asked = AdminArgs { dir: args.dir.clone(), endpoint: args.endpoint.clone(), ca: args.ca.clone(), json: false };
    let found = Target::find(&asked).map_err(|error| match error {
        TargetError::NoKey => anyhow::anyhow!("{error}, or give --access-key and --secret-key"),
        other => other.into(),
    })?;
    // Where several processes serve, the first of them bears the load: the others can be named as endpoints.
    let found = found.into_iter().next().ok_or_else(|| anyhow::anyhow!("nobody serves there"))?;
    server(found.endpoint, (found.credentials.access_key, found.credentials.secret_key), found.trust)
}

/// Few threads: the server that is measured often stands on the same machine.
fn runtime(args: &BenchArgs) -> std::io::Result<tokio::runtime::Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    match args.threads.map_or((cores / 4).max(1), usize::from) {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        threads => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    }
}
