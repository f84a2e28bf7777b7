//! `cairn extract`: lists or writes the objects of a backup or of a stopped server's drives.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::history::time_of_moment;
use cairn_admin_api::format::{bytes, counted, counted_phrase, timestamp};
use cairn_core::clock::SystemClock;
use cairn_core::lock::Mutex;
use cairn_core::{BucketName, Clock as _, LogIndex};
use cairn_node::config::sources::Settings;
use cairn_node::config::{master_keys, ranges, takeover};
use cairn_node::extract::{self, Event, Origin, Reporter, Request, Summary};
use cairn_node::recovery::RestoreTarget;
use cairn_objects::MasterKeys;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::backup::location::LocationArgs;
use super::history::parse_moment;
use crate::output::{self, Progress, escape};

#[derive(Debug, Args)]
#[command(
    group = clap::ArgGroup::new("source").required(true),
    override_usage = "cairn extract [BUCKET[/PATH]] <--from <URL>|--drives <DIR>...> [OPTIONS]"
)]
pub struct ExtractArgs {
    /// A bucket, a folder or an object [default: all buckets]
    #[arg(value_name = "BUCKET[/PATH]")]
    path: Option<String>,
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", group = "source", requires = "key_file")]
    from: Option<String>,
    /// The drives of a stopped server or cluster. With 4+2, any four of six suffice
    #[arg(long, value_name = "DIR", group = "source", num_args = 1.., conflicts_with = "key_file")]
    drives: Vec<String>,
    /// Write each object to DIR/BUCKET/KEY [default: only list them]
    #[arg(long, short, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Use the state of this time (2026-12-25T18:00:00+01:00), age (2h or "3d ago") or log index [default: the latest]
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Include the older versions of objects
    #[arg(long)]
    versions: bool,
    /// Write each object's headers, metadata and tags beside it, to NAME.cairn-metadata.json
    #[arg(long, requires = "output")]
    metadata: bool,
    /// The file with the master keys of encrypted objects
    #[arg(long, value_name = "FILE")]
    master_keys: Option<PathBuf>,
    /// A server's configuration file, of which only `master_keys` and `[vault]` are used
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The history to read, if the source has several
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u64>,
    /// Print one JSON document per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    location: LocationArgs,
}

impl ExtractArgs {
    fn origin(&self) -> anyhow::Result<Origin> {
        if let Some(from) = &self.from {
            let mut url = from.clone();
            if !url.contains("://") {
                url = std::fs::canonicalize(from).with_context(|| format!("--from {from}"))?.display().to_string();
            }
            return Ok(Origin::Backup(self.location.settings(&url)?));
        }
        let mut dirs = Vec::new();
        for pattern in &self.drives {
            for dir in ranges::expand(pattern).map_err(|reason| anyhow::anyhow!("--drives: {reason}"))? {
                dirs.push(takeover::drive_at(std::path::absolute(dir)?));
            }
        }
        Ok(Origin::Drives(dirs))
    }

    fn master_keys(&self) -> anyhow::Result<MasterKeys> {
        let config = self.config.as_deref().map(|file| Settings::from_file(file).resolve()).transpose()?;
        let (file, vault) = config.map(|config| (config.master_keys, config.vault)).unwrap_or_default();
        master_keys::open(self.master_keys.as_deref().or(file.as_deref()), vault.as_ref(), &[])
    }

    fn request(&self) -> anyhow::Result<Request> {
        let path = self.path.as_deref().map(|path| path.strip_prefix("s3://").unwrap_or(path));
        let (bucket, path) = path.map(|path| path.split_once('/').unwrap_or((path, ""))).unzip();
        Ok(Request {
            origin: self.origin()?,
            bucket: bucket.map(BucketName::new).transpose().context("the path must begin with a bucket's name")?,
            path: path.unwrap_or_default().to_owned(),
            target: self.to.as_deref().map_or(Ok(RestoreTarget::Latest), parse_target)?,
            target_text: self.to.clone(),
            timeline: self.timeline.map(LogIndex),
            all_versions: self.versions,
            writes_metadata: self.metadata,
            master_keys: self.master_keys()?,
            output: self.output.clone(),
        })
    }
}

fn parse_target(text: &str) -> anyhow::Result<RestoreTarget> {
    if let Ok(index) = text.strip_prefix('i').unwrap_or(text).parse() {
        return Ok(RestoreTarget::Index(LogIndex(index)));
    }
    let time = parse_moment(text).ok().as_deref().and_then(time_of_moment);
    let time = time.context(
        "--to needs a time with a zone such as 2026-12-25T18:00:00+01:00, an age such as 2h, or a log index",
    )?;
    let now = SystemClock::start().wall();
    anyhow::ensure!(time <= now, "--to {text} is in the future: it is now {}", timestamp(now));
    Ok(RestoreTarget::Time(time))
}

pub fn run(args: &ExtractArgs) -> anyhow::Result<ExitCode> {
    let request = args.request()?;
    cairn_node::file_limit::raise_limit();
    let printer = Printer { args, progress: Mutex::new(Progress::new()) };
    let extraction = async {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let mut hangup = signal(SignalKind::hangup())?;
        tokio::select! {
            summary = Box::pin(extract::run(request, &printer)) => return summary,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        anyhow::bail!("interrupted; run the same command again to continue")
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let summary = runtime.block_on(extraction);
    // A read of a failing disk may never return.
    runtime.shutdown_background();
    let is_complete =
        |summary: Summary| summary.skipped == 0 && summary.incomplete_buckets == 0 && !summary.may_be_outdated;
    Ok(output::exit_code(summary?.is_none_or(is_complete)))
}

struct Printer<'a> {
    args: &'a ExtractArgs,
    progress: Mutex<Progress>,
}

impl Reporter for Printer<'_> {
    fn event(&self, event: Event) -> io::Result<()> {
        let line = if self.args.json { serde_json::to_string(&event)? } else { self.describe(event) };
        self.progress.lock().suspend(|| writeln!(io::stdout(), "{line}"))
    }

    fn activity(&self, text: &str) {
        // With `--json`, print no progress, because scripts read standard output and standard error together.
        if !self.args.json {
            self.progress.lock().message(text);
        }
    }

    fn progress(&self, remaining_bytes: u64, text: &str) {
        if !self.args.json {
            self.progress.lock().remaining(remaining_bytes, text);
        }
    }
}

impl Printer<'_> {
    fn describe(&self, event: Event) -> String {
        match event {
            Event::Moment { source, time, is_continued } => {
                let verb = if is_continued { "Continuing with" } else { "Reading" };
                format!("{verb} {source}, as of {time}. Later changes are not included.")
            }
            Event::Warning { message } => format!("Warning: {message}."),
            Event::Bucket { bucket, objects, bytes: size } => {
                let noun = if self.args.versions { "version" } else { "object" };
                format!("{bucket}: {} ({})", counted(objects, noun), bytes(size))
            }
            Event::Object { key, version_id, is_current, modified, bytes: size, .. } => {
                let version = if is_current { String::new() } else { format!("  (version {})", escape(&version_id)) };
                format!(
                    "{modified}  {:>10}  {}{version}",
                    size.map_or_else(|| "deleted".to_owned(), bytes),
                    escape(&key)
                )
            }
            Event::Renamed { bucket, key, path } => format!("Renamed {bucket}/{} to {}", escape(&key), escape(&path)),
            Event::Skipped { bucket, key, version_id, reason } => {
                let version =
                    if self.args.versions { format!(" (version {})", escape(&version_id)) } else { String::new() };
                format!("Skipped {bucket}/{}{version}: {}", escape(&key), escape(&reason))
            }
            Event::Summary(summary) => {
                describe_summary(&summary, self.args.output.as_deref().unwrap_or(Path::new(".")))
            }
        }
    }
}

fn describe_summary(summary: &Summary, output: &Path) -> String {
    let Summary { written, written_bytes, present, skipped, .. } = *summary;
    let mut text = format!("Wrote {} ({}) below {}.", counted(written, "file"), bytes(written_bytes), output.display());
    if present > 0 {
        text += &format!(" {} already there.", counted_phrase(present, "file was", "files were"));
    }
    if skipped > 0 {
        text += &format!(" {} NOT extracted; see above.", counted_phrase(skipped, "object was", "objects were"));
    }
    if summary.incomplete_buckets > 0 {
        text += " The source lacks some objects; see the warnings above.";
    }
    if summary.may_be_outdated {
        text += " Later objects may be MISSING; see the warning above.";
    }
    text
}
