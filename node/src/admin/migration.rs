//! Handlers that plan, start, list, prune and end migrations.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::migration::{
    self as api, ControlMigrationRequest, Migration, MigrationAction, MigrationFinding, MigrationPlan, MigrationReport,
    MigrationRequest, MigrationVolume, PlanMigrationRequest, PruneRequest, Pruning, SourceDocument,
    StartMigrationRequest,
};
use cairn_admin_api::api::repair::StalledJob;
use cairn_admin_api::api::target::TargetRequest;
use cairn_apply::{BucketCopy, is_minio_acl};
use cairn_core::BucketId;
use cairn_events::Target;
use cairn_gateway::MINIO_ADMIN_PREFIX;
use cairn_jobs::catalog;
use cairn_metadata::{Client, View};
use cairn_migration::Source;
use cairn_s3_client::xml::Element;
use cairn_s3_client::{ErrorKind, Listed, RemoteBucket, Request, S3Client, S3Error};
use cairn_state_machine::operation::{MigrationChange, PruneChange};
use cairn_state_machine::rows::background::PausedJobsRow;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::legacy_text;
use cairn_state_machine::rows::migration::{
    FileSource, Finding, MigrationReportRow, MigrationRow, MigrationSettings, MigrationState, Settled, Verification,
    Volume,
};
use cairn_state_machine::rows::takeover::{PruneRow, PruneState};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use http::Method;
use tokio::time::{Instant, timeout, timeout_at};

use super::bucket::find as find_bucket;
use super::target::{self, Deps};
use crate::api_error::{Result, conflict, invalid, not_found, refuse_in_drill};
use crate::imports::TAKEOVER_ADDRESS;
use crate::status::StatusService;

const LEFTOVER_REASON: &str =
    "some of its files are on too few drives, as after an interrupted write or delete. They are not copied";

const ASSUMED_REASON: &str = "a client has written or deleted it here, and the source's object is assumed to be older";

/// How long the planning of a migration may spend counting the source's objects.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the planning of a migration waits for the source bucket's quota before it continues without it.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a handler waits for everything else that it needs from the source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(15);

async fn open((client, targets, _): &Deps, name: &String) -> Result<Target> {
    refuse_in_drill(&client.read().await?)?;
    let row = target::find(&client.read().await?, name)?;
    targets.open(name, &row).map_err(invalid)
}

async fn open_bucket(deps: &Deps, target: &String, name: &str) -> Result<Source> {
    let source = open(deps, target).await?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err(invalid(format_args!("{name:?} is not a bucket name")));
    }
    if let Some(only) = source.s3().ok().and_then(|client| client.url().bucket.as_ref()).filter(|only| *only != name) {
        return Err(invalid(format_args!("the URL of target {target} is limited to bucket {only}")));
    }
    let bucket = Source::new(&deps.2, &source, name).map_err(invalid)?;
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

/// Awaits a request to the source, with a timeout. Failures become 409, because the client would retry a 5xx on every node.
pub(super) async fn from_source<T>(request: impl Future<Output = Result<T, S3Error>>) -> Result<T> {
    let result = timeout(SOURCE_TIMEOUT, request).await.map_err(|_| conflict("the source does not respond"))?;
    result.map_err(|error| conflict(format_args!("the source cannot be read: {error}")))
}

pub(super) async fn source_buckets(deps: Deps, TargetRequest { name }: TargetRequest) -> Result<Vec<String>> {
    let source = open(&deps, &name).await?;
    if source.files().is_some() {
        return from_source(deps.2.run(&source.row.address, |drives| drives.buckets())).await;
    }
    let source = source.s3().map_err(invalid)?;
    match &source.url().bucket {
        Some(only) => Ok(vec![only.clone()]),
        None => from_source(source.list_buckets()).await,
    }
}

pub(super) async fn plan(deps: Deps, request: PlanMigrationRequest) -> Result<MigrationPlan> {
    let source = open_bucket(&deps, &request.target, &request.source_bucket).await?;
    let mut plan = match &source {
        Source::S3(bucket) => s3_configuration(bucket, &request.source_bucket).await?,
        Source::Files(bucket) => {
            let settings = from_source(bucket.run(|drives, name| drives.bucket_settings(name))).await?;
            let documents =
                settings.into_iter().map(|(name, body)| (name.to_owned(), SourceDocument { status: 200, body }));
            MigrationPlan { configuration: documents.collect(), is_from_files: true, ..MigrationPlan::default() }
        }
    };
    let versioning = plan.configuration.get("versioning").and_then(|it| Element::parse(it.body.as_bytes()));
    let all_versions = !request.current_only && versioning.is_some_and(|it| it.text("Status").is_some());
    let (mut keys, deadline) = (source.keys(all_versions, None), Instant::now() + COUNT_TIMEOUT);
    let mut unsampled = if let Source::S3(bucket) = &source { Some(bucket) } else { None };
    while let Ok(next) = timeout_at(deadline, from_source(keys.next())).await {
        let Some(key) = next? else { return Ok(MigrationPlan { is_complete: true, ..plan }) };
        plan.volume.versions += key.versions.len() as u64;
        plan.volume.bytes = plan.volume.bytes.saturating_add(key.bytes());
        if let Some(sample) = key.versions.iter().find(|version| !version.is_delete_marker)
            && let Some(bucket) = unsampled.take()
        {
            let has_locks = plan.configuration.get("object-lock").is_some_and(|it| it.status == 200);
            plan.denied = from_source(denied_subresources(bucket, sample, has_locks)).await?;
        }
    }
    Ok(plan)
}

/// Finds the subresources that the source's access key may not read. The source silently omits such tags and locks from its
/// responses, so the copy itself would not notice that they are missing.
async fn denied_subresources(source: &RemoteBucket, sample: &Listed, has_locks: bool) -> Result<Vec<String>, S3Error> {
    let subresources: &[_] = if has_locks { &["tagging", "retention", "legal-hold"] } else { &["tagging"] };
    let mut denied = Vec::new();
    for &subresource in subresources {
        let request = source.object_request(Method::GET, &sample.key).query_if("versionId", sample.version.as_deref());
        match Box::pin(source.client().send(request.query(subresource, ""))).await {
            Err(error) if error.status == 403 => denied.push(subresource.to_owned()),
            Err(error) if error.kind == ErrorKind::Transient => return Err(error),
            // Other errors mean that the object does not have this subresource, or that the source lacks the feature.
            _ => {}
        }
    }
    Ok(denied)
}

async fn s3_configuration(source: &RemoteBucket, name: &str) -> Result<MigrationPlan> {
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
        plan.quota = Some(minio_quota(source.client(), name).await);
    }
    Ok(plan)
}

/// Reads the bucket's quota from MinIO's admin API. The migration does not need it, so a failure is only noted in the plan.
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
    let files = match open_bucket(&deps, &target, &source_bucket).await? {
        Source::S3(_) => None,
        Source::Files(source) => {
            let address = target::find(&deps.0.read().await?, &target)?.address;
            let is_takeover = address == TAKEOVER_ADDRESS;
            Some(FileSource { digests: from_source(source.usage_digests()).await?, is_takeover, address })
        }
    };
    let (id, row) = find_bucket(&deps.0.read().await?, &bucket)?;
    let settings = MigrationSettings {
        target,
        source_bucket,
        all_versions: !current_only && row.versioning != Versioning::Off,
        files,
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

pub(super) async fn prune((deps, status): (Deps, Arc<StatusService>), request: PruneRequest) -> Result<Migration> {
    let PruneRequest { bucket, stop, dry_run } = request;
    let (id, _) = find_bucket(&deps.0.read().await?, &bucket)?;
    let migration = find(&deps.0.read().await?, id, &bucket)?;
    if !migration.is_from_files {
        return Err(invalid(format_args!("the source of {bucket} is an S3 server, and only files can be pruned")));
    }
    if !stop {
        let row = MigrationRow::get(&deps.0.read().await?, &id)?
            .filter(|row| !matches!(row.state, MigrationState::Cancelling | MigrationState::Cancelled));
        let row = row
            .ok_or_else(|| conflict(format_args!("the migration of {bucket} was cancelled, so its source is kept")))?;
        status.require_prunable().await?;
        let Source::Files(source) = open_bucket(&deps, &migration.target, &migration.source_bucket).await? else {
            return Err(conflict(format_args!("the target {} no longer consists of files", migration.target)));
        };
        source.require_source_of(&row.settings).map_err(conflict)?;
    }
    if dry_run {
        return Ok(migration);
    }
    apply(&deps.0, (id, bucket), MigrationChange::Prune(if stop { PruneChange::Stop } else { PruneChange::Start }))
        .await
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
    let view = client.read().await?;
    let paused_jobs = PausedJobsRow::read(&view)?;
    let mut migrations = Vec::new();
    for (id, row) in MigrationRow::all(&view)? {
        let pruning = PruneRow::get(&view, &id)?;
        migrations.extend(
            BucketRow::get(&view, &id)?.map(|bucket| describe(bucket.name.as_str(), row, pruning, &paused_jobs)),
        );
    }
    migrations.sort_by(|a, b| a.bucket.cmp(&b.bucket));
    Ok(migrations)
}

pub(super) async fn report(
    status: Arc<StatusService>,
    MigrationRequest { bucket }: MigrationRequest,
) -> Result<MigrationReport> {
    let warnings = status.uncopied_from_minio().await?;
    let view = status.client.read().await?;
    let (id, _) = find_bucket(&view, &bucket)?;
    let findings =
        MigrationReportRow::get(&view, &id)?.unwrap_or_default().findings.into_iter().map(|(key, finding)| {
            let (kind, reason) = match finding {
                Finding::Missing => ("missing", None),
                Finding::Leftover => (api::LEFTOVER, Some(LEFTOVER_REASON.to_owned())),
                Finding::AssumedOlder => (api::ASSUMED, Some(ASSUMED_REASON.to_owned())),
                Finding::Extra => ("extra", None),
                Finding::Different => ("different", None),
                Finding::Conflict(reason) => ("different", Some(reason)),
                Finding::Failed(reason) if legacy_text::is_conflict(&reason) => ("different", Some(reason)),
                Finding::Failed(reason) => ("failed", Some(reason)),
            };
            MigrationFinding { key, kind: kind.into(), reason }
        });
    Ok(MigrationReport { migration: find(&view, id, &bucket)?, findings: findings.collect(), warnings })
}

fn find(view: &View, id: BucketId, name: &str) -> Result<Migration> {
    let row = MigrationRow::get(view, &id)?.ok_or_else(|| not_found(format_args!("bucket {name} has no migration")))?;
    Ok(describe(name, row, PruneRow::get(view, &id)?, &PausedJobsRow::read(view)?))
}

fn describe(
    bucket: &str,
    MigrationRow { settings, state, pass, started, updated, progress, finishes, .. }: MigrationRow,
    pruning: Option<PruneRow>,
    paused_jobs: &PausedJobsRow,
) -> Migration {
    let job = catalog::MIGRATION.name;
    let has_work = state != MigrationState::Verified && !state.has_ended();
    let pause = (has_work && paused_jobs.contains(job)).then(|| StalledJob::paused(job).message);
    let volume = |Volume { versions, bytes }| MigrationVolume { versions, bytes };
    let Verification { equal, changed, missing, extra, different, compared } = progress.verification;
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
        expected: settings.expected.or(progress.counted).map(volume),
        is_from_files: settings.files.is_some(),
        pruning: pruning.map(|row| describe_pruning(row, paused_jobs)),
        failed: progress.failed,
        equal,
        changed,
        assumed: changed.saturating_sub(compared.unwrap_or(0)),
        missing,
        extra,
        different,
        last_error: pause.or(progress.error),
    }
}

fn describe_pruning(row: PruneRow, paused_jobs: &PausedJobsRow) -> Pruning {
    let job = catalog::PRUNE.name;
    let is_running = row.has_work();
    let pause = (is_running && paused_jobs.contains(job)).then(|| StalledJob::paused(job).message);
    let finding = |(key, reason)| MigrationFinding { key, kind: "kept".to_owned(), reason: Some(reason) };
    Pruning {
        is_running,
        is_complete: row.state == PruneState::Complete,
        pruned_keys: row.progress.pruned_keys,
        freed_bytes: row.progress.freed_bytes,
        kept_keys: row.progress.kept_keys,
        kept: row.progress.kept.into_iter().map(finding).collect(),
        last_error: pause.or(row.progress.error),
    }
}
