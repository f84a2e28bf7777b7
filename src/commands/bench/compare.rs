//! `cairn bench compare`: a matrix of loads on two servers.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::units::MIB;
use cairn_loadgen::compare::{Comparer, Comparison, Row, page};
use cairn_loadgen::quantity::{parse_duration, parse_size};
use cairn_loadgen::{Plan, Workload};
use cairn_s3_client::signature::cached::Key;
use clap::{Args, ValueEnum};

use super::ClientArgs;

use crate::output::{self, Table, Text};

/// The object size for workloads that transfer no object data.
const UNREAD_OBJECT_BYTES: u64 = 1024;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WorkloadArg {
    Put,
    Get,
    Stat,
    List,
}

#[derive(Debug, Args)]
pub struct CompareArgs {
    /// URL of the first server
    #[arg(value_name = "FIRST_URL")]
    first: String,
    /// URL of the second server
    #[arg(value_name = "SECOND_URL")]
    second: String,
    /// Access key for the second server [default: the first server's]
    #[arg(
        long,
        value_name = "ID",
        env = "CAIRN_SECOND_ACCESS_KEY",
        hide_env_values = true,
        requires = "second_secret_key"
    )]
    second_access_key: Option<String>,
    /// Secret key for the second server. Prefer the environment variable
    #[arg(
        long,
        value_name = "SECRET",
        env = "CAIRN_SECOND_SECRET_KEY",
        hide_env_values = true,
        requires = "second_access_key"
    )]
    second_secret_key: Option<String>,
    /// Workloads to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,stat,list", value_name = "LIST")]
    workloads: Vec<WorkloadArg>,
    /// Object sizes, for put and get
    #[arg(long, value_delimiter = ',', default_value = "4KiB,64KiB,1MiB,16MiB", value_name = "LIST", value_parser = parse_size)]
    sizes: Vec<u64>,
    /// Number of concurrent requests [default: 64; 8 for listings and for objects above 1 MiB]
    #[arg(long, value_name = "N")]
    concurrency: Option<usize>,
    /// Number of measured turns for each server and load. One more comes first, to warm up
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100))]
    turns: u16,
    /// Length of a turn
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = parse_duration)]
    duration: Duration,
    /// Number of objects to upload for get, stat and list [default: up to 2,500 or 1 GiB]
    #[arg(long, value_name = "N")]
    objects: Option<u64>,
    /// Where to write the page. An existing file is replaced
    #[arg(long, default_value = "cairn-compare.html", value_name = "FILE")]
    html: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

impl CompareArgs {
    fn plans(&self) -> Vec<Plan> {
        let mut plans = Vec::new();
        for workload in &self.workloads {
            let (workload, sizes) = match workload {
                WorkloadArg::Put => (Workload::Put, &self.sizes[..]),
                WorkloadArg::Get => (Workload::Get, &self.sizes[..]),
                WorkloadArg::Stat => (Workload::Stat, &[UNREAD_OBJECT_BYTES][..]),
                WorkloadArg::List => (Workload::List, &[UNREAD_OBJECT_BYTES][..]),
            };
            for &size in sizes {
                let concurrency =
                    self.concurrency.unwrap_or(if size > MIB || workload == Workload::List { 8 } else { 64 });
                let objects = self.objects.filter(|_| workload.needs_objects());
                plans.push(Plan { objects, ..self.client.plan(workload, size, concurrency, self.duration) });
            }
        }
        plans
    }
}

pub fn run(args: &CompareArgs) -> anyhow::Result<ExitCode> {
    let client = &args.client;
    let key = client.key().context("no key for the servers: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
    let second_key = args.second_access_key.clone().zip(args.second_secret_key.clone());
    let second_key = second_key.map_or_else(|| key.clone(), |(access_key, secret_key)| Key { access_key, secret_key });
    let servers = [
        client.server(args.first.clone(), key, client.trust())?,
        client.server(args.second.clone(), second_key, client.trust())?,
    ];
    let plans = args.plans();
    plans.iter().try_for_each(Plan::check)?;
    let cannot_write = || format!("cannot write {}", args.html.display());
    let directory = std::path::absolute(&args.html).with_context(cannot_write)?;
    anyhow::ensure!(directory.parent().is_some_and(Path::is_dir), "{}: no such directory", cannot_write());
    let (comparison, errors) = client.block_on(async |stop| {
        let (turns, progress) = (args.turns.into(), client.progress());
        Comparer { servers, turns, clock: SystemClock::start(), progress, stop }.run(&plans, &SystemEntropy).await
    })?;
    errors.iter().for_each(output::notice);
    if !comparison.rows.is_empty() {
        output::print(client.json, &comparison, render(&comparison, args))?;
        std::fs::write(&args.html, page(&comparison)).with_context(cannot_write)?;
    }
    Ok(if errors.is_empty() && !comparison.interrupted { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn render(comparison: &Comparison, args: &CompareArgs) -> String {
    let header = Row::HEADER.map(str::to_uppercase);
    let mut table = Table::new(&header.each_ref().map(String::as_str));
    for row in &comparison.rows {
        table.row(&row.cells().each_ref().map(String::as_str));
    }
    let mut text = Text::default();
    text.field("First", &args.first);
    text.field("Second", &args.second);
    text.field("Plots", args.html.display().to_string());
    text.line("");
    text.append(&table.align_right(1..=9).render());
    if comparison.interrupted {
        text.line("Interrupted: some loads are missing.");
    }
    text.into()
}
