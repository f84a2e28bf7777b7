//! `cairn recover` and `cairn restore`: the offline commands of a disaster recovery, which run on one stopped node.

mod online;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::format::{bytes, parse_timestamp};
use cairn_backup::BackupError;
use cairn_core::lock::Mutex;
use cairn_core::{Geometry, LogIndex, WallTime};
use cairn_node::config::node::NodeConfig;
use cairn_node::config::ranges;
use cairn_node::config::sources::Settings;
use cairn_node::config::takeover;
use cairn_node::drives::markers::unfinished_restore;
use cairn_node::drives::user_state;
use cairn_node::environment::Environment;
use cairn_node::recovery::{
    self, NewNode, NodeReport, Plan, PointChoice, RecoveryOptions, RestoreTarget, Source, parse_target,
};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::commands::backup::location::LocationArgs;
use crate::output::{self, Progress, Text, confirm};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct RecoverArgs {
    #[command(subcommand)]
    command: Option<RecoverCommand>,
    /// Rebuild the metadata from the data drives: this node's, those of the running nodes, and these directories. If no drives
    /// are configured, the node that owns most of the directories receives the metadata
    #[arg(long, value_name = "DIR", num_args = 0..)]
    scan: Option<Vec<String>>,
    /// With --scan: recover up to this log index or time (RFC 3339) [default: the latest]
    #[arg(long, value_name = "INDEX|TIME", requires = "scan", value_parser = parse_target)]
    to: Option<RestoreTarget>,
    /// With --scan: the history to recover, if the drives hold several [default: list them and ask]
    #[arg(long, value_name = "NUMBER", requires = "scan")]
    timeline: Option<u64>,
    /// Continue from just before this log entry, at which the nodes have halted. It and the later entries are saved in the state directory
    #[arg(long, value_name = "INDEX", conflicts_with = "scan")]
    before: Option<u64>,
    /// With --before: continue even if a member may have applied the entry, so that acknowledged changes can be lost
    #[arg(long, requires = "before", conflicts_with = "scan")]
    accept_loss: bool,
    /// Rehearse on copies of all drives. The result cannot be finished, and uses no other node, external backup or target
    #[arg(long)]
    drill: bool,
    #[command(flatten)]
    offline: OfflineArgs,
}

#[derive(Debug, Subcommand)]
enum RecoverCommand {
    /// Let a stopped node that missed a recovery, or has diverged, give up its metadata and join
    ///
    /// A node that has metadata of its own, and did not answer during the recovery, exits when it meets the recovered cluster. This
    /// command shows how far that metadata goes, and records your consent. The node keeps its chunks.
    ///
    /// A node that has diverged serves no requests until you run this command. Its log may be the only copy of some writes: to keep its
    /// history instead of that of the others, stop all nodes and run `cairn recover` on it.
    #[command(
        after_help = "Examples:\n  cairn recover rejoin --config /etc/cairn/cairn.toml --dry-run\n  cairn recover rejoin --config /etc/cairn/cairn.toml"
    )]
    Rejoin(Box<OfflineArgs>),
    #[command(flatten)]
    Online(online::OnlineCommand),
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", requires = "key_file")]
    from: String,
    /// Restore up to this log index or time (RFC 3339) [default: the latest]
    #[arg(long, value_name = "INDEX|TIME", value_parser = parse_target)]
    to: Option<RestoreTarget>,
    /// The history to restore, if the backup has several [default: list them and ask]
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u64>,
    /// Restore a point whose deleted and overwritten data is no longer kept, or whose data in the backup is incomplete
    #[arg(long)]
    force: bool,
    /// On new drives: the geometry of STANDARD, and of the profiles that do not fit [default: the same parity as before]
    #[arg(long, value_name = "K+M")]
    geometry: Option<Geometry>,
    /// On new drives: read a locked backup as it was at this time (RFC 3339), before an attack
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_timestamp(text).ok_or("expected a time such as 2026-03-01T14:30:00Z"))]
    as_of: Option<WallTime>,
    /// Rehearse on new drives, or on copies of all drives. The result cannot be finished, only reads the backup, and uses no other node or target
    #[arg(long)]
    drill: bool,
    #[command(flatten)]
    location: LocationArgs,
    #[command(flatten)]
    offline: OfflineArgs,
}

#[derive(Debug, Args)]
struct OfflineArgs {
    /// Show the plan, and replace no metadata
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Print the plan and the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: Settings,
}

/// The JSON output.
#[derive(Serialize)]
struct Outcome<'a, P> {
    #[serde(flatten)]
    plan: &'a P,
    committed: bool,
    /// The nodes that responded, but have not recorded that they will give up their metadata. They may need `recover rejoin`.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    without_consent: &'a [String],
}

pub fn recover(args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let to_scan = match (args.command, args.scan) {
        (Some(RecoverCommand::Online(command)), _) => return super::block_on(online::run(command)),
        (Some(RecoverCommand::Rejoin(args)), _) => {
            let (config, env) = args.load(&[])?;
            return super::serve(&config, rejoin(&args, &config, &env));
        }
        (None, None) => None,
        (None, Some(patterns)) => {
            let mut dirs = Vec::new();
            for pattern in patterns {
                for dir in ranges::expand(&pattern).map_err(|reason| anyhow::anyhow!("--scan: {reason}"))? {
                    dirs.push(takeover::drive_at(std::path::absolute(dir)?));
                }
            }
            Some(dirs)
        }
    };
    let (config, env) = args.offline.load(to_scan.as_deref().unwrap_or_default())?;
    let to_scan = to_scan.map(|dirs| recovery::with_remembered(&config, &dirs, args.drill)).transpose()?;
    let source = |point| match (to_scan.clone(), args.before) {
        (Some(dirs), _) => Source::Scan { dirs, point },
        (None, Some(index)) => Source::Before { index: LogIndex(index), accept_loss: args.accept_loss },
        (None, None) => Source::Survivors,
    };
    let point = point_choice(args.to, args.timeline);
    super::serve(&config, rebuild(&args.offline, &config, &env, source, point, args.drill))
}

pub fn restore(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let (mut config, mut env) = args.offline.load(&[])?;
    config.drives = recovery::with_remembered(&config, &config.drives, args.drill)?;
    if unfinished_restore::are_unused(&*env.files, &config.drives)
        && config.taken_over.is_empty()
        && args.offline.settings.allows_user_state()
    {
        // The default state directory is named after the cluster id, which a drill shares with production, so they would collide.
        anyhow::ensure!(!args.drill, "a drill needs a state directory of its own: add --state, with a new directory");
        config.state = user_state::choose(&config.drives, false)?;
        env = Environment::real(&config)?;
    }
    let new_node =
        NewNode::from_config(&env, &config, args.geometry)?.map(|node| NewNode { as_of: args.as_of, ..node });
    anyhow::ensure!(
        new_node.is_some() || (args.geometry.is_none() && args.as_of.is_none()),
        "--geometry and --as-of apply only to a restore onto empty directories"
    );
    let mut from = args.from.clone();
    if !from.contains("://") && Path::new(&from).is_relative() {
        from = std::fs::canonicalize(&from).with_context(|| format!("--from {from}"))?.display().to_string();
    }
    let open = |cluster| args.location.open(&from, cluster, &env.backup_context());
    let settings = Box::new(args.location.settings(&from)?);
    let source = |point| match new_node.clone() {
        Some(node) => Source::NewDrives { settings: settings.clone(), node, point },
        None => Source::Backup { open: Box::new(open), location: from.clone(), point },
    };
    let point = PointChoice { force: args.force, ..point_choice(args.to, args.timeline) };
    super::serve(&config, rebuild(&args.offline, &config, &env, source, point, args.drill))
}

fn point_choice(to: Option<RestoreTarget>, timeline: Option<u64>) -> PointChoice {
    PointChoice { target: to.unwrap_or(RestoreTarget::Latest), timeline: timeline.map(LogIndex), force: false }
}

impl OfflineArgs {
    fn load(&self, scanned: &[PathBuf]) -> anyhow::Result<(NodeConfig, Environment)> {
        let mut config = self.settings.resolve()?;
        if !takeover::locate(&mut config, self.settings.names_state())?
            && self.settings.allows_user_state()
            && let Some(state) = user_state::find(&[&config.drives[..], scanned].concat())?
        {
            config.state = state;
        }
        let env = Environment::real(&config)?;
        Ok((config, env))
    }

    /// Prompts for a timeline if `error` says that the backup has several. Without a reply, fails with advice to use
    /// `--timeline`.
    fn ask_timeline(&self, error: anyhow::Error) -> anyhow::Result<LogIndex> {
        let Some(BackupError::SeveralTimelines(list)) = error.downcast_ref::<BackupError>() else { return Err(error) };
        list.lines().for_each(output::notice);
        let reply = if self.yes { None } else { output::read_reply("Which timeline?").ok() };
        reply.and_then(|reply| reply.trim().parse().ok()).map(LogIndex).context(
            "the newest history in the backup may be that of a clone, a drill or an abandoned recovery. Choose from the list \
             above with `--timeline NUMBER`; `--dry-run` shows the plan",
        )
    }

    /// Shows the plan, and returns whether to proceed. With --json, the plan goes to standard error if there will be a prompt.
    fn decide(&self, plan: &impl Serialize, text: String, prompt: &str) -> anyhow::Result<bool> {
        if self.dry_run {
            let outcome = Outcome { plan, committed: false, without_consent: &[] };
            output::print(self.json, &outcome, text + "\nThis was a dry run; no metadata was replaced.\n")?;
            return Ok(false);
        }
        match (self.json, self.yes) {
            (false, _) => output::println(text),
            (true, false) => output::notice(text),
            (true, true) => {}
        }
        confirm(self.yes, prompt)?;
        Ok(true)
    }
}

async fn rebuild<'a>(
    args: &OfflineArgs,
    config: &NodeConfig,
    env: &Environment,
    source: impl Fn(PointChoice) -> Source<'a>,
    point: PointChoice,
    is_drill: bool,
) -> anyhow::Result<()> {
    let prepare = async |point| {
        let options = RecoveryOptions::from_config(config, is_drill).await?;
        let bar = Mutex::new(Progress::new());
        // With `--json`, print no progress, because scripts read standard output and standard error together.
        let show = |step: recovery::RecoveryProgress| {
            if !args.json {
                bar.lock().message(&step.to_string());
            }
        };
        recovery::prepare(env, options, source(point), &show).await
    };
    let prepared = match prepare(point).await {
        Ok(prepared) => prepared,
        Err(error) => prepare(PointChoice { timeline: Some(args.ask_timeline(error)?), ..point }).await?,
    };
    let (plan, cluster_path) = (prepared.plan.clone(), config.cluster_file_path());
    let prompt =
        if plan.new_drives { "Restore onto these drives?" } else { "Replace the cluster's metadata with this copy?" };
    let decided = args.decide(&plan, render_plan(&plan), prompt);
    let is_written = match decided.and_then(|yes| yes.then(|| prepared.restore_cluster_file(&cluster_path)).transpose())
    {
        Ok(Some(is_written)) => is_written,
        undecided => {
            prepared.abandon();
            return undecided.map(drop);
        }
    };
    let without_consent = prepared.commit().await?;
    if plan.new_drives {
        user_state::record_paths(&config.state, &config.drives)?;
    }
    let mut text = Text::default();
    text.line(format!("Recovered up to index {}.", plan.index));
    if is_written {
        let advice = if plan.new_drives { "" } else { " Copy it to every node that has lost it." };
        text.line(format!("Wrote {} from the backup.{advice}", cluster_path.display()));
    }
    if !without_consent.is_empty() {
        text.line("These nodes have not recorded their consent. If one exits, run `cairn recover rejoin` there:");
        text.list(&without_consent);
    }
    text.line("Next steps:");
    text.list(&plan.next_steps);
    output::print(args.json, &Outcome { plan: &plan, committed: true, without_consent: &without_consent }, text.into())
}

async fn rejoin(args: &OfflineArgs, config: &NodeConfig, env: &Environment) -> anyhow::Result<()> {
    let rejoin = recovery::prepare_rejoin(env, RecoveryOptions::from_config(config, false).await?).await?;
    let (plan, mut text) = (rejoin.plan.clone(), Text::default());
    text.field("Node", &plan.node.id);
    text.field("Metadata", describe(&plan.node));
    text.field("Joins", format!("generation {}", plan.generation));
    text.line("");
    let prompt = if plan.diverged_member.is_some() {
        text.line("This node has diverged or halted. Its metadata is deleted at its next start, and changes that only this node has are lost.");
        text.line("Its chunks are kept. To keep its history instead of that of the others, see docs/how-to/troubleshooting.md.");
        "Delete this node's metadata?"
    } else {
        text.line("This node's metadata is set aside, and is deleted once the recovery is finished. Changes that only this node has");
        text.line(
            "are lost; `cairn recover status` shows up to which index the cluster was recovered. Its chunks are kept.",
        );
        "Set this node's metadata aside?"
    };
    if !args.decide(&plan, text.into(), prompt)? {
        return Ok(());
    }
    rejoin.commit()?;
    let text = "Recorded. Start this node with `cairn server`: it joins as a new member.\n".to_owned();
    output::print(args.json, &Outcome { plan: &plan, committed: true, without_consent: &[] }, text)
}

fn describe(node: &NodeReport) -> String {
    match &node.position {
        Some(end) => format!("generation {}, term {}, index {} ({})", node.generation, end.term, end.index, end.time),
        None => format!("no copy: {}", node.problem.as_deref().unwrap_or_default()),
    }
}

fn render_plan(plan: &Plan) -> String {
    let mut text = Text::default();
    let drives: Vec<String> = plan.drives.iter().map(|dir| dir.display().to_string()).collect();
    text.field("Source", &plan.source);
    if let Some(timeline) = plan.timeline.filter(|timeline| *timeline > 0) {
        text.field("Timeline", timeline.to_string());
    }
    text.field("Recovers", format!("up to index {} ({})", plan.index, plan.time));
    if let Some(data) = plan.data {
        text.field("Data", format!("{} in the backup", bytes(data.bytes - data.missing_bytes)));
    }
    text.field("Onto", format!("node {}, with the drives {}", plan.node, drives.join(", ")));
    for (at, node) in plan.nodes.iter().enumerate() {
        text.field(if at == 0 { "Nodes" } else { "" }, format!("{}: {}", node.name(), describe(node)));
    }
    plan.silent_voters.iter().for_each(|voter| text.field("", format!("{voter}: a voter that did not answer")));
    for file in plan.dropped.iter().flat_map(|dropped| &dropped.files) {
        text.field("Dropped", format!("the later entries are saved in {}", file.display()));
    }
    if let Some(scan) = &plan.scan {
        text.field("Scan", scan.to_string());
    }
    plan.backup_problems.iter().for_each(|problem| text.field("Damaged", problem));
    text.line("");
    text.line("Warnings:");
    text.list(&plan.warnings);
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Command, parse};

    #[test]
    fn directories_after_scan_are_not_this_nodes_drives() {
        let lists = |line| match parse(line).unwrap() {
            Command::Recover(args) => {
                (args.offline.settings.resolve().unwrap().drives.len(), args.scan.map(|it| it.len()))
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(lists("cairn recover a b"), (2, None));
        assert_eq!(lists("cairn recover a b --scan"), (2, Some(0)));
        assert_eq!(lists("cairn recover a --scan b c --to 5"), (1, Some(2)));
        assert!(parse("cairn recover a --to 5").is_err() && parse("cairn restore a --from /backup").is_err());
        let Ok(Command::Recover(args)) = parse("cairn recover rejoin a") else { panic!("rejected") };
        assert!(matches!(args.command, Some(RecoverCommand::Rejoin(_))));
    }
}
