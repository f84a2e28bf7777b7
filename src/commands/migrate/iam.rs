//! `cairn migrate iam`.

use std::path::PathBuf;
use std::process::ExitCode;

use cairn_apply::{MinioImport, Report};
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_node::imports;
use clap::Args;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, confirm};

#[derive(Debug, Args)]
pub struct IamArgs {
    /// The archive that `mc admin cluster iam export ALIAS` wrote, or all drives of a stopped MinIO. For encrypted drives, set MinIO's
    /// variables with its root key and its KMS key
    #[arg(required = true, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// MinIO's root user. Its service accounts become users with access to all buckets [default: they are left out]
    #[arg(long, value_name = "NAME")]
    root_user: Option<String>,
    /// Treat existing users, groups and policies with MinIO's names as imported, such as those that release 0.2.0 imported.
    /// MinIO's users then get their permissions [default: such a name is refused]
    #[arg(long)]
    adopt: bool,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    report: Report,
    omitted: &'a [String],
}

impl Outcome<'_> {
    fn text(&self) -> String {
        let (report, omitted) = (self.report.to_string(), self.omitted.iter().map(|it| format!("not imported: {it}")));
        report.lines().map(str::to_owned).chain(omitted).map(|line| output::escape(&line) + "\n").collect()
    }
}

pub async fn run(IamArgs { file, root_user, adopt, dry_run, yes, connection }: IamArgs) -> anyhow::Result<ExitCode> {
    let now = SystemClock::start().wall();
    let MinioImport { mut setup, omitted } = match &file[..] {
        [archive] if !archive.is_dir() && !archive.to_string_lossy().contains('{') => {
            MinioImport::read(archive, root_user.as_deref(), now)?
        }
        drives => imports::read_identities(drives, root_user.as_deref(), now)?,
    };
    if adopt {
        setup.adopt_identities();
    }
    let client = connection.client()?;
    let mut outcome = Outcome { report: setup.apply(&client, dry_run || !yes).await?, omitted: &omitted };
    if !dry_run && !yes && !outcome.report.changes.is_empty() {
        eprint!("{}", outcome.text());
        confirm(false, "Import these identities?")?;
        outcome.report = setup.apply(&client, false).await?;
    }
    output::print(connection.json, &outcome, outcome.text())?;
    Ok(ExitCode::SUCCESS)
}
