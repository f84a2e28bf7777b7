//! `cairn bench`: runs the load generator and prints its report.

mod compare;

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::client::Trust;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_loadgen::progress::ProgressOutput;
use cairn_loadgen::quantity::{parse_duration, parse_size};
use cairn_loadgen::{Mix, Plan, Server, Workload};
use cairn_s3_client::signature::cached::Key;
use clap::{Args, Subcommand, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::connection::{ConnectionArgs, DiscoveryError};
use crate::output;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WorkloadArg {
    /// Upload new objects
    Put,
    /// Download random objects
    Get,
    /// Mix GET, HEAD, PUT and DELETE requests
    Mixed,
    /// Send HEAD requests for random objects
    Stat,
    /// List the bucket repeatedly, 1,000 keys per page
    List,
    /// Delete each object once, then stop
    Delete,
    /// Upload objects in parts, one part at a time
    Multipart,
}

impl From<WorkloadArg> for Workload {
    fn from(workload: WorkloadArg) -> Self {
        match workload {
            WorkloadArg::Put => Self::Put,
            WorkloadArg::Get => Self::Get,
            WorkloadArg::Mixed => Self::Mixed,
            WorkloadArg::Stat => Self::Stat,
            WorkloadArg::List => Self::List,
            WorkloadArg::Delete => Self::Delete,
            WorkloadArg::Multipart => Self::Multipart,
        }
    }
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    /// Workload to run
    #[arg(value_enum, required = true)]
    workload: Option<WorkloadArg>,
    /// URL of any S3 server
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Directory of a local Cairn server, instead of an endpoint and keys [default: ./cairn-data]
    #[arg(long, value_name = "DIR", conflicts_with = "endpoint")]
    dir: Option<PathBuf>,
    /// Object size
    #[arg(long, default_value = "10MiB", value_name = "SIZE", value_parser = parse_size)]
    size: u64,
    /// Number of concurrent requests, each on its own connection
    #[arg(long, default_value_t = 20, value_name = "N")]
    concurrency: usize,
    /// Length of the run
    #[arg(long, default_value = "60s", value_name = "TIME", value_parser = parse_duration)]
    duration: Duration,
    /// Requests per second. Latencies then include any wait for a free connection [default: as many as possible]
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
    /// Number of objects to upload before the run; for put and multipart, the most to upload in total [default: up to
    /// 2,500 or 1 GiB; unlimited for put and multipart]
    #[arg(long, value_name = "N")]
    objects: Option<u64>,
    /// Part size, for multipart [default: 5MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    part_size: Option<u64>,
    /// Weights of GET/HEAD/PUT/DELETE, for mixed [default: 45/30/15/10]
    #[arg(long, value_name = "SHARES")]
    mix: Option<Mix>,
    /// Verify the content of every download, for get and mixed
    #[arg(long)]
    verify: bool,
    /// Bucket to use, created if missing. Only this run's objects are deleted from it [default: a new bucket]
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Keep the bucket and objects afterwards
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Compare two S3 servers, and write a table and a page with plots
    ///
    /// Runs each load on both servers in alternating turns. A ratio above 1 means that the first server is faster. Downloads read up to 1 GiB
    /// repeatedly; from 1 MiB on, the first three reads of each object also have rows of their own. Each server needs space for what it can write in all turns of one load.
    ///
    /// Options follow `compare`. The servers share AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, unless the second has its own key.
    #[command(
        after_help = "Examples:\n  cairn bench compare http://127.0.0.1:9000 http://127.0.0.1:9100\n  cairn bench compare http://a:9000 http://b:9000 --workloads get --sizes 1MiB,64MiB --turns 5 --json"
    )]
    Compare(compare::CompareArgs),
}

#[derive(Debug, Args)]
struct ClientArgs {
    /// Access key
    #[arg(long, value_name = "ID", env = "AWS_ACCESS_KEY_ID", hide_env_values = true)]
    access_key: Option<String>,
    /// Secret key. Prefer the environment variable, because other users can see command lines
    #[arg(long, value_name = "SECRET", env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret_key: Option<String>,
    /// CA certificates (PEM) for verifying the server [default: the system's roots]
    #[arg(long, value_name = "FILE", env = "CAIRN_CA")]
    ca: Option<PathBuf>,
    /// Skip certificate verification, which allows man-in-the-middle attacks
    #[arg(long, conflicts_with = "ca")]
    insecure: bool,
    /// Whether to sign payloads with SHA-256, which the server must then compute. Turn it off with --sign-body=false [default: only without TLS, as most clients do]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    sign_body: Option<bool>,
    /// Timeout for each operation
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = parse_duration)]
    timeout: Duration,
    /// Region for SigV4 signatures
    #[arg(long, default_value = "us-east-1", value_name = "NAME")]
    region: String,
    /// Number of client threads. One handles about 60,000 requests per second [default: a quarter of the cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Do not print progress
    #[arg(long)]
    quiet: bool,
}

impl ClientArgs {
    fn plan(&self, workload: Workload, size: u64, concurrency: usize, duration: Duration) -> Plan {
        Plan {
            workload,
            size,
            concurrency,
            duration,
            rate: None,
            objects: None,
            part_size: None,
            mix: None,
            verify: false,
            sign_body: self.sign_body,
            bucket: None,
            keep: false,
            timeout: self.timeout,
            region: self.region.clone(),
        }
    }

    fn key(&self) -> Option<Key> {
        Some(Key { access_key: self.access_key.clone()?, secret_key: self.secret_key.clone()? })
    }

    fn trust(&self) -> Trust {
        self.ca.clone().map_or(Trust::System, Trust::Authorities)
    }

    fn server(&self, endpoint: String, key: Key, trust: Trust) -> anyhow::Result<Server> {
        let trust = if self.insecure { Trust::Insecure } else { trust };
        let tls = if endpoint.starts_with("https:") { trust.config()? } else { Trust::plaintext() };
        Ok(Server { endpoint, key, tls })
    }

    fn progress(&self) -> ProgressOutput {
        if self.quiet { ProgressOutput::Silent } else { ProgressOutput::Shown }
    }

    /// Runs a load, and gives it a token that is cancelled on a signal, so that the load can clean up. Uses few threads by
    /// default, because the server often runs on the same machine.
    fn block_on<T>(&self, load: impl AsyncFnOnce(CancellationToken) -> T) -> std::io::Result<T> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = match self.threads.map_or((cores / 4).max(1), usize::from) {
            1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
            threads => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
        }?;
        let stop = CancellationToken::new();
        let _context = runtime.enter();
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let (mut signal, stop) = (signal(kind)?, stop.clone());
            runtime.spawn(async move { signal.recv().await.map(|()| stop.cancel()) });
        }
        Ok(runtime.block_on(load(stop)))
    }
}

impl BenchArgs {
    fn plan(&self) -> Plan {
        let workload = self.workload.expect("clap requires a workload or a subcommand");
        Plan {
            rate: self.rate,
            objects: self.objects,
            part_size: self.part_size,
            mix: self.mix,
            verify: self.verify,
            bucket: self.bucket.clone(),
            keep: self.keep,
            ..self.client.plan(workload.into(), self.size, self.concurrency, self.duration)
        }
    }
}

/// Fails if any operation failed, because the measurements are then unreliable.
pub fn run(args: &BenchArgs) -> anyhow::Result<ExitCode> {
    if let Some(BenchCommand::Compare(args)) = &args.command {
        return compare::run(args);
    }
    let plan = args.plan();
    plan.check()?;
    let (server, progress) = (target(args)?, args.client.progress());
    let outcome = args.client.block_on(async |stop| {
        cairn_loadgen::run(plan, &server, SystemClock::start(), &SystemEntropy, progress, stop).await
    })??;
    let report = &outcome.report;
    output::print(args.client.json, report, report.text())?;
    if let Some((bucket, failure)) = &outcome.cleanup_error {
        output::notice(format_args!("cannot clean up bucket {bucket}: {failure}"));
    }
    let succeeded = report.errors == 0 && outcome.cleanup_error.is_none();
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Takes the endpoint and keys from flags or the environment, or else from a local server's directory.
fn target(args: &BenchArgs) -> anyhow::Result<Server> {
    let client = &args.client;
    if let (Some(endpoint), Some(key)) = (&args.endpoint, client.key()) {
        return client.server(endpoint.clone(), key, client.trust());
    }
    let connection =
        ConnectionArgs { dir: args.dir.clone(), endpoint: args.endpoint.clone(), ca: client.ca.clone(), json: false };
    let targets = connection.targets().map_err(|error| match error {
        DiscoveryError::NoCredentials => anyhow::anyhow!("{error}, or pass --access-key and --secret-key"),
        other => other.into(),
    })?;
    // If several local nodes serve S3, use the first. The user can select another with `--endpoint`.
    let target = targets.into_iter().next().context("no local node serves S3")?;
    anyhow::ensure!(target.session_token.is_none(), "temporary credentials are not supported: use an access key");
    client.server(target.endpoint, Key { access_key: target.access_key, secret_key: target.secret_key }, target.trust)
}

#[cfg(test)]
mod tests {
    use crate::commands::{Command, parse};

    #[test]
    fn defaults_and_invalid_flags() {
        let plan = |line: &str| match parse(line).unwrap() {
            Command::Bench(args) => args.plan(),
            other => panic!("{other:?}"),
        };
        let default = plan("cairn bench mixed");
        assert_eq!((default.size, default.concurrency, default.mix().get), (10 << 20, 20, 45));
        assert_eq!(default.check(), Ok(()));
        assert_eq!(plan("cairn bench get --size 4KiB").size, 4096);
        for invalid in
            ["--size x", "--duration soon", "--mix 1/2", "--threads 0", "--size 1 --dir x --endpoint http://y"]
        {
            assert!(parse(&format!("cairn bench put {invalid}")).is_err(), "{invalid}");
        }
    }
}
