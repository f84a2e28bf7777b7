//! Plans the migration of buckets, and creates and starts them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::migration::{MigrationState, MigrationVolume, PlanMigrationRequest, StartMigrationRequest};
use cairn_admin_api::api::target::TargetRequest;
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use cairn_apply::{BucketCopy, omitted_quota};
use cairn_core::BucketName;
use clap::Args;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

#[derive(Debug, Args)]
pub struct PlanArgs {
    /// The source: a target of the kind s3 or files that was added with `cairn target add`
    target: String,
    /// Buckets of the source, each optionally with another name for the destination [default: all]
    #[arg(value_name = "BUCKET[=NEW]")]
    buckets: Vec<String>,
    /// Leave out noncurrent versions and delete markers
    #[arg(long)]
    current_only: bool,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

#[derive(Serialize)]
struct BucketPlan {
    source_bucket: String,
    bucket: String,
    volume: MigrationVolume,
    is_complete: bool,
    /// Whether this migration exists already, so that a repeated command leaves it alone.
    is_started: bool,
    is_finished: bool,
    copied: Vec<&'static str>,
    omitted: Vec<String>,
    #[serde(skip)]
    copy: BucketCopy,
}

async fn plan(
    client: &Client,
    PlanArgs { target, buckets, current_only, .. }: &PlanArgs,
) -> anyhow::Result<Vec<BucketPlan>> {
    let names = match &buckets[..] {
        [] => client.call(endpoints::LIST_SOURCE_BUCKETS, &TargetRequest { name: target.clone() }).await?,
        names => names.to_vec(),
    };
    anyhow::ensure!(!names.is_empty(), "the source has no buckets");
    let migrations = client.call(endpoints::LIST_MIGRATIONS, &Empty {}).await?;
    let mut plans = Vec::<BucketPlan>::new();
    let mut progress = Progress::new();
    for name in &names {
        let (source, bucket) = name.split_once('=').unwrap_or((name, name));
        BucketName::new(bucket)
            .with_context(|| format!("cannot create bucket {bucket:?}; rename it with BUCKET=NEW"))?;
        anyhow::ensure!(plans.iter().all(|plan| plan.bucket != bucket), "bucket {bucket} is named twice");
        progress.message(&format!("planning {bucket}"));
        let request = PlanMigrationRequest {
            target: target.clone(),
            source_bucket: source.to_owned(),
            current_only: *current_only,
        };
        let plan = client.call(endpoints::PLAN_MIGRATION, &request).await?;
        let get = async |subresource: &'static str| {
            let document = plan.configuration.get(subresource).context("the server is older than this command")?;
            anyhow::Ok((document.status, document.body.clone()))
        };
        let copy = match plan.is_from_files {
            true => BucketCopy::from_minio_files(source, |name| Some(plan.configuration.get(name)?.body.clone()))?,
            false => BucketCopy::read(source, get).await?,
        };
        let existing = migrations.iter().find(|it| {
            (&it.target, &*it.source_bucket, &*it.bucket) == (&request.target, source, bucket)
                && it.state != MigrationState::Cancelled
        });
        let quota = plan
            .quota
            .as_ref()
            .or(plan.configuration.get("quota"))
            .and_then(|quota| omitted_quota(&quota.body, bucket));
        let denied = plan.denied.iter().map(|it| format!("the {it} of objects, which the source's key may not read"));
        plans.push(BucketPlan {
            source_bucket: source.into(),
            bucket: bucket.into(),
            volume: plan.volume,
            is_complete: plan.is_complete,
            is_started: existing.is_some(),
            is_finished: existing.is_some_and(|it| it.state == MigrationState::Finished),
            copied: copy.copied(),
            omitted: copy.omitted.iter().cloned().chain(quota).chain(denied).collect(),
            copy,
        });
    }
    Ok(plans)
}

fn render(plans: &[BucketPlan]) -> String {
    // A setting that is not copied for several buckets is printed once, at the end, instead of under each bucket.
    let mut shared = BTreeMap::<&String, Vec<&str>>::new();
    for plan in plans {
        for omission in BTreeSet::from_iter(&plan.omitted) {
            shared.entry(omission).or_default().push(&plan.bucket);
        }
    }
    shared.retain(|_, buckets| buckets.len() > 1);
    let mut text = Text::default();
    for BucketPlan { source_bucket, bucket, volume, is_complete, is_started, is_finished, copied, omitted, .. } in plans
    {
        let bound = if *is_complete { "" } else { "more than " };
        let note = match (is_finished, is_started) {
            (true, _) => " (finished earlier; nothing is copied)",
            (_, true) => " (already started)",
            _ => "",
        };
        let versions = counted(volume.versions, "version");
        let size = bytes(volume.bytes);
        text.line(format!("{source_bucket} -> {bucket}: {bound}{versions}, {size}{note}"));
        if !copied.is_empty() {
            text.line(format!("  configuration: {}", copied.join(", ")));
        }
        for omission in omitted.iter().filter(|omission| !shared.contains_key(omission)) {
            text.line(format!("  not copied: {}", output::escape(omission)));
        }
    }
    for (omission, buckets) in shared {
        let buckets = if buckets.len() == plans.len() { "any bucket".to_owned() } else { buckets.join(", ") };
        text.line(format!("not copied to {buckets}: {}", output::escape(omission)));
    }
    text.into()
}

pub async fn show(args: PlanArgs) -> anyhow::Result<ExitCode> {
    let plans = plan(&args.connection.client()?, &args).await?;
    output::print(args.connection.json, &plans, render(&plans))?;
    Ok(ExitCode::SUCCESS)
}

/// Shows the plan, asks for confirmation, and starts the migrations. Returns the names of the destination buckets.
pub async fn start(args: &PlanArgs, no_read_through: bool, yes: bool) -> anyhow::Result<Vec<String>> {
    let client = args.connection.client()?;
    let plans = plan(&client, args).await?;
    // A finished migration is an error only if the user named buckets, or if every migration is finished.
    if let Some(BucketPlan { source_bucket, bucket, .. }) = plans.iter().find(|plan| plan.is_finished)
        && (!args.buckets.is_empty() || plans.iter().all(|plan| plan.is_finished))
    {
        anyhow::bail!(
            "the migration of {bucket} is finished and cannot be resumed; to copy the source again, name a new destination with {source_bucket}=NEW"
        );
    }
    output::print_interim(args.connection.json, &render(&plans));
    let new: Vec<_> = plans.iter().filter(|plan| !plan.is_started).collect();
    output::confirm(yes || new.is_empty(), &format!("Migrate {}?", counted(new.len(), "bucket")))?;
    for plan in new {
        let request = StartMigrationRequest {
            bucket: plan.bucket.clone(),
            target: args.target.clone(),
            source_bucket: plan.source_bucket.clone(),
            current_only: args.current_only,
            no_read_through,
            expected: plan.is_complete.then_some(plan.volume),
        };
        plan.copy.start(&client, &request).await?;
    }
    Ok(plans.into_iter().map(|plan| plan.bucket).collect())
}
