//! Handlers that plan, start, list and end migrations.

use core::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::migration::{
    self as api, ControlMigrationRequest, Migration, MigrationAction, MigrationFinding, MigrationPlan, MigrationReport,
    MigrationRequest, MigrationVolume, PlanMigrationRequest, SourceDocument, StartMigrationRequest,
};
use cairn_admin_api::api::repair::StalledJob;
use cairn_admin_api::api::target::TargetRequest;
use cairn_apply::{BucketCopy, is_minio_acl};
use cairn_core::{BucketId, BucketName};
use cairn_events::Targets;
use cairn_gateway::MINIO_ADMIN_PREFIX;
use cairn_jobs::catalog;
use cairn_metadata::{Client, View, query};
use cairn_migration::SourceKeys;
use cairn_s3_client::xml::Element;
use cairn_s3_client::{RemoteBucket, Request, S3Client, S3Error};
use cairn_state_machine::operation::MigrationChange;
use cairn_state_machine::rows::background::PausedJobsRow;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::migration::{
    Finding, MigrationReportRow, MigrationRow, MigrationSettings, MigrationState, Settled, Verification, Volume,
};
use cairn_state_machine::{Operation, Outcome, Rejection, Row, Table};
use http::Method;
use tokio::time::{Instant, timeout, timeout_at};

use super::error::{Result, conflict, invalid, not_found};
use super::target;

/// How long a plan counts the source's objects.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a plan waits for the quota, which it can do without.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a handler waits for everything else that it needs from the source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(15);

type Deps = (Client, Arc<Targets>);

async fn open((client, targets): &Deps, name: &String) -> Result<S3Client> {
    super::recovery::refuse_in_drill(&client.read().await?)?;
    let row = target::find(&client.read().await?, name)?;
    targets.open(name, &row).and_then(|target| target.s3().cloned()).map_err(invalid)
}

async fn open_bucket(deps: &Deps, target: &String, name: &str) -> Result<RemoteBucket> {
    let source = open(deps, target).await?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err(invalid(format_args!("{name:?} is not a bucket name")));
    }
    if let Some(only) = source.url().bucket.as_ref().filter(|only| *only != name) {
        return Err(invalid(format_args!("the URL of target {target} is limited to bucket {only}")));
    }
    let bucket = source.bucket(name);
    let exists = async {
        match bucket.check().await {
            Err(error) if error.code == "NoSuchBucket" => Ok(false),
            checked => checked.map(|()| true),
        }
    };
    if !from_source(exists).await? {
        return Err(not_found(format_args!(
            "the source {target} has no bucket {name}; `cairn migrate plan {target}` lists its buckets"
        )));
    }
    Ok(bucket)
}

/// Never a server error, or the client would repeat the request on every node.
async fn from_source<T>(request: impl Future<Output = Result<T, S3Error>>) -> Result<T> {
    let result = timeout(SOURCE_TIMEOUT, request).await.map_err(|_| conflict("the source does not respond"))?;
    result.map_err(|error| conflict(format_args!("the source cannot be read: {error}")))
}

pub(super) async fn source_buckets(deps: Deps, TargetRequest { name }: TargetRequest) -> Result<Vec<String>> {
    let source = open(&deps, &name).await?;
    match &source.url().bucket {
        Some(only) => Ok(vec![only.clone()]),
        None => from_source(source.list_buckets()).await,
    }
}

pub(super) async fn plan(deps: Deps, request: PlanMigrationRequest) -> Result<MigrationPlan> {
    let source = open_bucket(&deps, &request.target, &request.source_bucket).await?;
    let read = async |subresource: &'static str| {
        let document = match source.client().send(source.request(Method::GET).query(subresource, "")).await {
            Ok(response) => SourceDocument { status: 200, body: String::from_utf8_lossy(response.body()).into_owned() },
            Err(error) if error.status == 0 => return Err(error),
            Err(error) => SourceDocument { status: error.status, body: String::new() },
        };
        Ok((subresource.to_owned(), document))
    };
    let documents: Vec<_> = BucketCopy::subresources().map(read).collect();
    let configuration = from_source(futures::future::try_join_all(documents)).await?.into_iter().collect();
    let mut plan = MigrationPlan { configuration, ..MigrationPlan::default() };
    if plan.configuration.get("acl").is_some_and(|acl| is_minio_acl(&acl.body)) {
        plan.quota = Some(minio_quota(source.client(), &request.source_bucket).await);
    }
    let versioning = plan.configuration.get("versioning").and_then(|it| Element::parse(it.body.as_bytes()));
    let all_versions = !request.current_only && versioning.is_some_and(|it| it.text("Status").is_some());
    let (mut keys, deadline) = (SourceKeys::new(source, all_versions, None), Instant::now() + COUNT_TIMEOUT);
    while let Ok(next) = timeout_at(deadline, from_source(keys.next())).await {
        let Some(versions) = next? else { return Ok(MigrationPlan { is_complete: true, ..plan }) };
        plan.volume.versions += versions.len() as u64;
        plan.volume.bytes = versions.iter().map(|version| version.size).fold(plan.volume.bytes, u64::saturating_add);
    }
    Ok(plan)
}

/// A migration needs no access to MinIO's admin API, so a failure is only reported in the plan.
async fn minio_quota(source: &S3Client, bucket: &str) -> SourceDocument {
    let request = Request::new(Method::GET, format!("{MINIO_ADMIN_PREFIX}get-bucket-quota")).query("bucket", bucket);
    match timeout(QUOTA_TIMEOUT, Box::pin(source.send(request))).await {
        Ok(Ok(response)) => SourceDocument { status: 200, body: String::from_utf8_lossy(response.body()).into_owned() },
        Ok(Err(error)) => SourceDocument { status: error.status, body: String::new() },
        Err(_) => SourceDocument::default(),
    }
}

pub(super) async fn start(deps: Deps, request: StartMigrationRequest) -> Result<Migration> {
    let StartMigrationRequest { bucket, target, source_bucket, current_only, no_read_through, expected } = request;
    open_bucket(&deps, &target, &source_bucket).await?;
    let (id, row) = find_bucket(&deps.0.read().await?, &bucket)?;
    let settings = MigrationSettings {
        target,
        source_bucket,
        all_versions: !current_only && row.versioning != Versioning::Off,
        read_through: !no_read_through,
        unversioned: (row.versioning == Versioning::Off).then_some(true),
        expected: expected.map(|MigrationVolume { versions, bytes }| Volume { versions, bytes }),
    };
    apply(&deps.0, (id, bucket), MigrationChange::Start(settings)).await
}

pub(super) async fn control(client: Client, request: ControlMigrationRequest) -> Result<Migration> {
    let change = match request.action {
        MigrationAction::Verify => MigrationChange::Repeat { copy: false, delete: false },
        MigrationAction::Repair => MigrationChange::Repeat { copy: true, delete: false },
        MigrationAction::RepairAndDelete => MigrationChange::Repeat { copy: true, delete: true },
        MigrationAction::Finish => MigrationChange::Finish { force: false },
        MigrationAction::ForceFinish => MigrationChange::Finish { force: true },
        MigrationAction::Cancel => MigrationChange::Cancel,
    };
    let (id, _) = find_bucket(&client.read().await?, &request.bucket)?;
    apply(&client, (id, request.bucket), change).await
}

async fn apply(client: &Client, (id, name): (BucketId, String), change: MigrationChange) -> Result<Migration> {
    let outcome = client.propose(vec![Operation::Migration(id, change)]).await?.pop();
    let migration = find(&client.read().await?, id, &name);
    let Some(Outcome::Rejected(rejection)) = outcome else { return migration };
    Err(match (rejection, migration) {
        (Rejection::Conflict, Ok(it)) => conflict(format_args!("the migration of {name} is in the state {}", it.state)),
        (Rejection::TargetUnavailable { name: target }, _) => conflict(format_args!(
            "bucket {name} may not use the target {target}; see --account and --bucket of `cairn target add`"
        )),
        (rejection, _) => conflict(format_args!("bucket {name}: {rejection}")),
    })
}

pub(super) async fn list(client: Client, _: Empty) -> Result<Vec<Migration>> {
    let (view, mut rows) = (client.read().await?, Vec::new());
    MigrationRow::scan(&view, &[Table::Migration as u8], |id, row| {
        rows.push((id, row));
        ControlFlow::Continue(())
    })?;
    let paused_jobs = PausedJobsRow::read(&view)?;
    let mut migrations = Vec::new();
    for (id, row) in rows {
        migrations.extend(BucketRow::get(&view, &id)?.map(|bucket| describe(bucket.name.as_str(), row, &paused_jobs)));
    }
    migrations.sort_by(|a, b| a.bucket.cmp(&b.bucket));
    Ok(migrations)
}

pub(super) async fn report(client: Client, MigrationRequest { bucket }: MigrationRequest) -> Result<MigrationReport> {
    let view = client.read().await?;
    let (id, _) = find_bucket(&view, &bucket)?;
    let findings =
        MigrationReportRow::get(&view, &id)?.unwrap_or_default().findings.into_iter().map(|(key, finding)| {
            let (kind, reason) = match finding {
                Finding::Missing => ("missing", None),
                Finding::Extra => ("extra", None),
                Finding::Different => ("different", None),
                Finding::Failed(reason) => ("failed", Some(reason)),
            };
            MigrationFinding { key, kind: kind.into(), reason }
        });
    Ok(MigrationReport { migration: find(&view, id, &bucket)?, findings: findings.collect() })
}

fn find_bucket(view: &View, name: &str) -> Result<(BucketId, BucketRow)> {
    let found = query::bucket_by_name(view, &BucketName::new(name).map_err(invalid)?)?;
    found.ok_or_else(|| not_found(format_args!("there is no bucket {name}")))
}

fn find(view: &View, id: BucketId, name: &str) -> Result<Migration> {
    let row = MigrationRow::get(view, &id)?.ok_or_else(|| not_found(format_args!("bucket {name} has no migration")))?;
    Ok(describe(name, row, &PausedJobsRow::read(view)?))
}

fn describe(
    bucket: &str,
    MigrationRow { settings, state, pass, started, updated, progress, finishes, .. }: MigrationRow,
    paused_jobs: &PausedJobsRow,
) -> Migration {
    let job = catalog::MIGRATION.name;
    let has_work = state != MigrationState::Verified && !state.has_ended();
    let pause = (has_work && paused_jobs.contains(job)).then(|| StalledJob::paused(job).message);
    let volume = |Volume { versions, bytes }| MigrationVolume { versions, bytes };
    let Verification { equal, changed, missing, extra, different } = progress.verification;
    Migration {
        bucket: bucket.to_owned(),
        target: settings.target,
        source_bucket: settings.source_bucket,
        state: match state {
            MigrationState::Copying => api::MigrationState::Copying,
            MigrationState::Verifying => api::MigrationState::Verifying,
            MigrationState::Verified => api::MigrationState::Verified,
            MigrationState::Finishing | MigrationState::Cancelling => api::MigrationState::Ending,
            MigrationState::Finished => api::MigrationState::Finished,
            MigrationState::Cancelled => api::MigrationState::Cancelled,
        },
        finishes: finishes == Some(true),
        pass,
        all_versions: settings.all_versions,
        reads_source: state.is_open() && settings.read_through && progress.settled != Settled::All,
        started_ms: started.as_millis(),
        updated_ms: updated.as_millis(),
        done: volume(progress.done),
        expected: settings.expected.map(volume),
        failed: progress.failed,
        equal,
        changed,
        missing,
        extra,
        different,
        last_error: pause.or(progress.error),
    }
}
