//! The `cairn` command: parses, runs, and turns every failure into one line and an exit code.
//!
//! Exit codes: 0 done, 1 failed (of `bench`, also a load of which a part failed), 2 a command line that makes no sense, 3
//! `status` found less than full redundancy, `audit` something that does not balance, `doctor` something wrong, `unreadable`
//! objects that cannot be read, `node can-stop` that it cannot, `node remove` that it is not done yet. The help of each command says
//! its own (`src/cli/help.rs`).

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use cairn::cli::help;
use cairn::cli::{
    AdminArgs, BucketCommand, Cli, Command, DrainArgs, DriveCommand, LogCommand, NodeArgs, NodeCommand, PlaceArgs,
    PlacementCommand, ProfileCommand, RaftChangeArgs, RaftCommand, ScrubCommand, SecretCommand, ZoneCommand,
};
use cairn::client::{self, AskError, Target};
use cairn::commands::audit;
use cairn::commands::bench;
use cairn::commands::bucket;
use cairn::commands::doctor;
use cairn::commands::drain;
use cairn::commands::drive;
use cairn::commands::log;
use cairn::commands::node_setup::Made;
use cairn::commands::placement;
use cairn::commands::profile;
use cairn::commands::rebalance;
use cairn::commands::repair;
use cairn::commands::secret;
use cairn::commands::unreadable;
use cairn::commands::zone;
use cairn::commands::{self, bucket_limit, init, join, node, raft, server};
use cairn::dev;
use cairn::logging;
use cairn::output;
use cairn::output::status;
use cairn_core::clock::SystemClock;
use cairn_node::admin::raft::{Change, RaftStatus};
use cairn_node::admin::status::Status;
use cairn_node::admin::status::quorum::NoQuorumReport;
use cairn_node::drives::replacement::TakenIn;
use cairn_node::runtime::node_process::{self, NodeOptions};
use clap::FromArgMatches as _;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The exit code of `status` when redundancy is not full, of `audit` when something does not balance, of `doctor` when it found
/// something wrong, of `node can-stop` for no.
const NOT_AS_IT_SHOULD_BE: u8 = 3;

/// How long the end of a server waits for threads that are at a disk.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let cli = Cli::from_arg_matches_mut(&mut help::whole().get_matches()).unwrap_or_else(|error| error.exit());
    match run(cli.command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cairn: {}", one_line(&*error));
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Dev(args) => {
            logging::start();
            cairn_node::runtime::file_limit::raise_limit();
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            runtime.block_on(dev::run(args))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Server(args) => {
            logging::start();
            cairn_node::runtime::file_limit::raise_limit();
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            let result = runtime.block_on(server::run(args));
            // A disk that hangs may keep a thread for ever; nothing that it does now matters.
            runtime.shutdown_timeout(SHUTDOWN_PATIENCE);
            result.map(|()| ExitCode::SUCCESS)
        }
        Command::Init(args) => {
            let made = if args.recover {
                init::recover::run(&args)?
            } else if args.from_server.is_empty() {
                init::run(&args)?
            } else {
                init::from_server::run(&args)?
            };
            begin(&args.place, made)
        }
        Command::Join(args) => {
            let made = asking()?.block_on(join::run(&args))?;
            begin(&args.place, made)
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Show { node, server }), .. }) => {
            let shown = node::pick(&status(&server)?, &node)?;
            print(&server, &shown, node::one(&shown))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::CanStop(args)), .. }) => {
            let verdict = asking()?.block_on(node::can_stop(&args))?;
            print(&args.server, &verdict, node::verdict(&verdict))?;
            Ok(if verdict.safe { ExitCode::SUCCESS } else { ExitCode::from(NOT_AS_IT_SHOULD_BE) })
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Remove(args)), .. }) => {
            let removal = asking()?.block_on(node::remove(&args))?;
            print(&args.server, &removal, node::removal(&removal))?;
            Ok(if removal.removed { ExitCode::SUCCESS } else { ExitCode::from(NOT_AS_IT_SHOULD_BE) })
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Token(args)), .. }) => {
            let token = join::token(&args)?;
            output::answer(args.json, &serde_json::json!({ "token": token }), format_args!("{token}\n"))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Doctor(args) => {
            let report = asking()?.block_on(doctor::run(&args))?;
            print(&args, &report, doctor::show(&report))?;
            Ok(if report.sound { ExitCode::SUCCESS } else { ExitCode::from(NOT_AS_IT_SHOULD_BE) })
        }
        Command::Node(NodeArgs { command: Some(NodeCommand::Ls(args)), .. }) => match status(&args) {
            Ok(Status { nodes, .. }) => print(&args, &nodes, status::nodes(&nodes)).map(|()| ExitCode::SUCCESS),
            Err(error) => no_quorum(&args, error, |report| status::nodes(&report.nodes)),
        },
        Command::Node(NodeArgs { command: Some(NodeCommand::Drain(args)), .. }) => drain(&args, true),
        Command::Node(args) => {
            logging::start();
            cairn_node::runtime::file_limit::raise_limit();
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            let NodeArgs { config, master_keys, form, clock_ahead, function, until_input_ends, .. } = args;
            let config = config.ok_or_else(|| anyhow::anyhow!("a node needs its file: --config FILE"))?;
            let options = NodeOptions { config, master_keys, form, clock_ahead, function, until_input_ends };
            let result = runtime.block_on(node_process::run(options));
            runtime.shutdown_timeout(SHUTDOWN_PATIENCE);
            result.map(|()| ExitCode::SUCCESS)
        }
        Command::Env(args) => {
            let variables = commands::env::variables(&args)?;
            print(&args, &variables, commands::env::exports(&variables))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Status(args) => {
            let tables =
                |report: &NoQuorumReport| status::nodes(&report.nodes) + "\n" + &status::drives(&report.drives);
            let status = match status(&args) {
                Ok(status) => status,
                Err(error) => return no_quorum(&args, error, tables),
            };
            print(&args, &status, status::status(&status))?;
            Ok(if status.fully_redundant && !status.capacity.is_full() {
                ExitCode::SUCCESS
            } else {
                ExitCode::from(NOT_AS_IT_SHOULD_BE)
            })
        }
        Command::Zone(ZoneCommand::Ls(args)) => {
            let zones = zone::look(&status(&args)?);
            print(&args, &zones, zone::show(&zones))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Zone(ZoneCommand::Set { node, zone, server }) => {
            let node = asking()?.block_on(zone::set(&server, &node, &zone))?;
            print(&server, &node, zone::done(&node))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Secret(SecretCommand::Status(args)) => {
            let secrets = asking()?.block_on(secret::status(&args))?;
            print(&args, &secrets, secret::show(&secrets))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Secret(SecretCommand::Rotate(args)) => {
            let secrets = asking()?.block_on(secret::rotate(&args))?;
            print(&args.server, &secrets, secret::rotated(&secrets))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Secret(SecretCommand::Renew(args)) => {
            let renewed = asking()?.block_on(secret::renew::run(&args))?;
            output::answer(args.json, &renewed, &renewed)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Drive(DriveCommand::Ls(args)) => match status(&args) {
            Ok(Status { drives, .. }) => {
                print(&args, &drives, status::drives_in_detail(&drives)).map(|()| ExitCode::SUCCESS)
            }
            Err(error) => no_quorum(&args, error, |report| status::drives_in_detail(&report.drives)),
        },
        Command::Bucket(BucketCommand::Ls(args)) => {
            let buckets = asking()?.block_on(bucket::list(&args, None))?;
            print(&args, &buckets, bucket::show(&buckets))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Bucket(BucketCommand::Usage { bucket, server }) => {
            let found = asking()?.block_on(bucket::list(&server, Some(&bucket)))?;
            print(&server, &found[0], bucket::show(&found))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Bucket(BucketCommand::Quota(args)) => {
            let found = asking()?.block_on(bucket::quota(&args))?;
            print(&args.server, &found, bucket::show(std::slice::from_ref(&found)))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Bucket(BucketCommand::Limit(args)) => {
            asking()?.block_on(bucket_limit::run(&args))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Log(LogCommand::Tail(args)) => {
            asking()?.block_on(log::run(&args))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Audit(args) => {
            let report = asking()?.block_on(audit::run(&args))?;
            print(&args.server, &report, audit::show(&report))?;
            Ok(if report.balanced { ExitCode::SUCCESS } else { ExitCode::from(NOT_AS_IT_SHOULD_BE) })
        }
        Command::Unreadable(args) => {
            let found = asking()?.block_on(unreadable::run(&args, &mut std::io::stdout()))?;
            Ok(if found == 0 { ExitCode::SUCCESS } else { ExitCode::from(NOT_AS_IT_SHOULD_BE) })
        }
        Command::Placement(PlacementCommand::Explain(args)) => {
            let explanation = asking()?.block_on(placement::explain(&args))?;
            print(&args.server, &explanation, placement::show(&explanation))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Profile(command) => profile(command),
        Command::Scrub(ScrubCommand::Status(args)) => {
            let answers = asking()?.block_on(drive::scrubs(&args))?;
            print(&args, &answers, drive::show_scrubs(&answers))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Scrub(ScrubCommand::Start { drive, bytes_per_second, server }) => {
            let begun = drive::scrub(&server, drive.as_deref(), bytes_per_second);
            let answers = asking()?.block_on(begun)?;
            let said = format!("{} drives read everything back: see `cairn scrub status`\n", answers.drives.len());
            print(&server, &answers, said)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Drive(DriveCommand::Identify { drive, server }) => {
            let found = asking()?.block_on(drive::identify(&server, &drive))?;
            print(&server, &found, drive::show_disk(&found))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Raft(RaftCommand::Status(args)) => match asking()?.block_on(raft::status(&args)) {
            Ok(status) => print(&args, &status, raft::show(&status)).map(|()| ExitCode::SUCCESS),
            Err(error) => no_quorum(&args, error, |report| raft::show(&report.raft)),
        },
        Command::Raft(RaftCommand::Add(args)) => raft(&args, Change::Add),
        Command::Raft(RaftCommand::Remove { fewer, args }) => {
            raft(&args, |member| Change::Remove { member, lowers: fewer })
        }
        Command::Raft(RaftCommand::Transfer(args)) => raft(&args, Change::Lead),
        Command::Raft(RaftCommand::BelieveClock(args)) => raft_change(&args, |_| Ok(Change::BelieveClock)),
        Command::Drive(DriveCommand::Drain(args)) => drain(&args, false),
        Command::Drive(DriveCommand::Replace { old, new, server }) => change_drives(&server, Some(&old), &new),
        Command::Drive(DriveCommand::Add { new, server }) => change_drives(&server, None, &new),
        Command::Repair(command) => {
            asking()?.block_on(repair::run(&command))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Rebalance(command) => {
            asking()?.block_on(rebalance::run(&command))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Bench(args) => bench::run(&args),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::whole(), "cairn", &mut script);
            std::io::stdout().write_all(&script)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Says what was made of this machine, and runs it where that is wished.
fn begin(place: &PlaceArgs, made: Made) -> anyhow::Result<ExitCode> {
    output::answer(place.json, &made, &made)?;
    if place.run { run(NodeArgs::of(made.config).into()) } else { Ok(ExitCode::SUCCESS) }
}

fn drain(args: &DrainArgs, node: bool) -> anyhow::Result<ExitCode> {
    asking()?.block_on(drain::run(args, node))?;
    Ok(ExitCode::SUCCESS)
}

fn profile(command: ProfileCommand) -> anyhow::Result<ExitCode> {
    let runtime = asking()?;
    let (found, server) = match command {
        ProfileCommand::Ls(server) => (runtime.block_on(profile::list(&server))?, server),
        ProfileCommand::Add { class, geometry, yes, server } => {
            (runtime.block_on(profile::put(&server, &class, &geometry, yes))?, server)
        }
        ProfileCommand::SetDefault { geometry, yes, server } => {
            (runtime.block_on(profile::put(&server, "STANDARD", &geometry, yes))?, server)
        }
        ProfileCommand::Apply { bucket, class, yes, server } => {
            let plan = runtime.block_on(profile::apply(&server, &bucket, &class, yes))?;
            let said = format!("{bucket} has {class}; `cairn profile ls` says when everything in it does\n");
            print(&server, &plan, said)?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    print(&server, &found, profile::show(&found))?;
    Ok(ExitCode::SUCCESS)
}

fn raft(args: &RaftChangeArgs, change: impl FnOnce(u64) -> Change) -> anyhow::Result<ExitCode> {
    raft_change(&args.server, |status| status.find(&args.member).map(change))
}

fn raft_change(
    args: &AdminArgs,
    change: impl FnOnce(&RaftStatus) -> anyhow::Result<Change>,
) -> anyhow::Result<ExitCode> {
    let status = asking()?.block_on(raft::change(args, change))?;
    print(args, &status, raft::show(&status))?;
    Ok(ExitCode::SUCCESS)
}

/// For a command that asks a server and waits.
fn asking() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Has a running server take a fresh drive in, in the place of an old one or beside all others.
fn change_drives(args: &AdminArgs, old: Option<&str>, new: &Path) -> anyhow::Result<ExitCode> {
    // The server has a working directory of its own.
    let new = std::path::absolute(new)?;
    let targets = Target::local(args)?;
    let [target] = &targets[..] else {
        anyhow::bail!(
            "several nodes run here: name the one that the drive is for by --endpoint, as `cairn node ls` shows it"
        )
    };
    let question = client::query(&[("new", &new.to_string_lossy()), ("old", old.unwrap_or_default())]);
    let clock = SystemClock::start();
    let question = client::Question::change(cairn_node::admin::DRIVES_PATH, &question);
    let taken: TakenIn = serde_json::from_slice(&asking()?.block_on(client::ask(target, question, &*clock))?)?;
    print(args, &taken, taken.to_string())?;
    Ok(ExitCode::SUCCESS)
}

fn status(args: &AdminArgs) -> anyhow::Result<Status> {
    let targets = Target::find(args)?;
    let answer = asking()?.block_on(client::any(&targets, cairn_node::admin::STATUS_PATH, &*SystemClock::start()))?;
    Ok(serde_json::from_slice(&answer)?)
}

/// Prints the report of a node without a quorum, followed by `details`. Any other error is returned.
fn no_quorum(
    args: &AdminArgs,
    error: anyhow::Error,
    details: impl FnOnce(&NoQuorumReport) -> String,
) -> anyhow::Result<ExitCode> {
    let Some(AskError::NoQuorum(report)) = error.downcast_ref() else { return Err(error) };
    print(args, report, status::no_quorum(report) + &details(report))?;
    Ok(ExitCode::from(NOT_AS_IT_SHOULD_BE))
}

fn print(args: &AdminArgs, value: &impl serde::Serialize, table: String) -> anyhow::Result<()> {
    Ok(output::answer(args.json, value, table)?)
}

/// An error and what caused it, without saying twice what a cause repeats.
fn one_line(error: &dyn std::error::Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_line = cause.to_string();
        if !line.contains(&cause_line) {
            line.push_str(": ");
            line.push_str(&cause_line);
        }
        source = cause.source();
    }
    line.replace('\n', " ")
}
