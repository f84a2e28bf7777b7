//! `cairn bucket restore`, and the advice for a moment that only the backup may have.

use std::process::ExitCode;

use cairn_admin_api::api::backup::{BackupRequest, BackupTarget};
use cairn_admin_api::api::history::{RestoreObjectsRequest, RestorePlan, RestoredObjects};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::backup::extraction_advice;
use cairn_admin_api::format::{bytes, counted, restore, shell, timestamp};
use cairn_admin_api::{Empty, ErrorCode, endpoints};
use cairn_core::WallTime;
use clap::Args;

use super::job::warnings;
use super::{MOMENTS, parse_moment};
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Bucket name
    bucket: String,
    /// Only keys with this prefix, such as a folder with its final slash
    #[arg(long)]
    prefix: Option<String>,
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, help = format!("Restore the objects of this moment. {MOMENTS} [default: the last object of every deleted key]"))]
    to: Option<String>,
    /// Also replace the objects that have been overwritten since the moment
    #[arg(long, requires = "to")]
    changed: bool,
    /// Only show the plan
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let RestoreArgs { bucket, prefix, to, changed, dry_run, yes, connection } = args;
    if let Some((name, folder)) = bucket.split_once('/') {
        anyhow::bail!(
            "give the bucket and the folder separately, as in `cairn bucket restore {name} --prefix {}`",
            shell::quote(folder)
        );
    }
    let client = connection.client()?;
    let request = RestoreObjectsRequest { bucket, prefix, to, changed, after: None, planned_index: None };
    let plan = match plan(&client, request.clone()).await {
        Ok(plan) => plan,
        Err(error) => {
            let RestoreObjectsRequest { bucket, prefix, to, .. } = &request;
            return Err(with_backup_advice(&client, error, bucket, prefix.as_deref(), to.as_deref()).await);
        }
    };
    let mut text = render_plan(&request, &plan);
    if let Some(warning) = restore::unsearched(&plan) {
        text += &format!("{warning}\n");
    }
    if plan.keys.restore == 0
        && let Some(advice) =
            backup_advice(&client, &request.bucket, request.prefix.as_deref(), request.to.as_deref()).await
    {
        text += &format!("{advice}.\n");
    }
    if dry_run || plan.keys.restore == 0 {
        output::print(connection.json, &plan, text)?;
        return Ok(output::exit_code(plan.unsearched.is_empty()));
    }
    output::print_interim(connection.json, &text);
    output::confirm(yes, "Restore these objects?")?;
    let mut request = RestoreObjectsRequest { to: plan.to.clone(), planned_index: Some(plan.index), ..request };
    let (mut total, mut progress) = (RestoredObjects::default(), Progress::new());
    loop {
        let step = client.call(endpoints::RESTORE_OBJECTS, &request).await;
        total.add(step.map_err(|error| {
            if total.restored == 0 {
                return error.into();
            }
            anyhow::anyhow!("{error}. {} Repeat the command for the rest", restore::summary(&total))
        })?);
        request.after = total.next.take();
        if request.after.is_none() {
            break;
        }
        progress.remaining(plan.keys.restore.saturating_sub(total.restored), &restore::summary(&total));
    }
    drop(progress);
    let mut text = Text::default();
    text.line(restore::summary(&total));
    text.list(total.exceptions.iter().map(|text| output::escape(text)));
    output::print(connection.json, &total, text.into())?;
    Ok(output::exit_code(total.refused == 0))
}

async fn plan(client: &Client, mut request: RestoreObjectsRequest) -> Result<RestorePlan, ClientError> {
    let (mut plan, mut progress) = (client.call(endpoints::PLAN_RESTORE, &request).await?, Progress::new());
    while plan.keys.next.is_some() {
        progress.message(&format!("planning: {} so far", counted(plan.keys.restore, "object")));
        (request.to, request.after) = (plan.to.clone(), plan.keys.next.take());
        plan.add(client.call(endpoints::PLAN_RESTORE, &request).await?);
    }
    Ok(plan)
}

fn render_plan(request: &RestoreObjectsRequest, plan: &RestorePlan) -> String {
    let subject = format!("{}/{}", request.bucket, output::escape(request.prefix.as_deref().unwrap_or_default()));
    let mut source = restore::source(plan).to_owned();
    if plan.to.is_some() {
        source += &format!(", as of {}", timestamp(WallTime(plan.keys.to.time_ms)));
    }
    let mut text = Text::default();
    if plan.keys.restore == 0 {
        let kind = if request.changed { "deleted or changed" } else { "deleted" };
        text.line(format!("There is no {kind} object in {subject} to restore from {source}."));
        if !request.changed {
            text.line("For an object that was overwritten, use --to TIME with --changed.");
        }
        return text.into();
    }
    let (objects, size) = (counted(plan.keys.restore, "object"), bytes(plan.keys.restore_bytes));
    text.line(format!("This restores {objects} ({size}) in {subject} from {source}:"));
    for key in &plan.keys.sample {
        let replaced = key.old_size.map(|size| format!(", replacing the current {}", bytes(size))).unwrap_or_default();
        // If the deletion is older than the window, the object is that of a snapshot, and may not be the last one.
        let written =
            key.new_modified_ms.map(|time| format!(", written {}", timestamp(WallTime(time)))).unwrap_or_default();
        let size = bytes(key.new_size.unwrap_or_default());
        text.line(format!("  {} ({size}{written}{replaced})", output::escape(&key.key)));
    }
    if let more @ 1.. = plan.keys.restore.saturating_sub(plan.keys.sample.len() as u64) {
        text.line(format!("  and {more} more"));
    }
    text.line(restore::consequence(plan));
    text.append(&warnings(&request.bucket, &plan.keys));
    text.into()
}

/// If `error` means that the bucket does not have the moment, adds what the backup offers. A caller who may not see the backup
/// gets the error as it is.
pub(super) async fn with_backup_advice(
    client: &Client,
    error: ClientError,
    bucket: &str,
    prefix: Option<&str>,
    to: Option<&str>,
) -> anyhow::Error {
    if !matches!(&error, ClientError::Api(error) if error.code == ErrorCode::HistoryExpired) {
        return error.into();
    }
    match backup_advice(client, bucket, prefix, to).await {
        Some(advice) => anyhow::anyhow!("{error}. {advice}"),
        None => error.into(),
    }
}

/// `None` if the caller may not see the backup.
async fn backup_advice(client: &Client, bucket: &str, prefix: Option<&str>, to: Option<&str>) -> Option<String> {
    let backups = client.call(endpoints::GET_BACKUPS, &Empty {}).await.ok()?;
    let contents = client.call(endpoints::LIST_BACKUP, &BackupRequest { target: BackupTarget::External }).await;
    Some(extraction_advice(&backups, contents.ok().as_ref(), bucket, prefix.unwrap_or_default(), to))
}
