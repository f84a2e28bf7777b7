//! Handlers that add, test, list and remove targets. By default, a target is saved only after this node has connected to it.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::migration::{Migration, MigrationState};
use cairn_admin_api::api::target::{self as api, PutTargetRequest, RemoveTargetRequest, Target, TargetRequest};
use cairn_core::BucketName;
use cairn_events::{TargetError, TargetSettings, Targets};
use cairn_iam::entity;
use cairn_metadata::{Client, View, query};
use cairn_migration::Files;
use cairn_s3_client::S3Url;
use cairn_state_machine::operation::TargetChange;
use cairn_state_machine::rows::target::{TargetKind, TargetRow, validate_target_name};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};

use super::bucket::find_account;
use super::migration::from_source;
use crate::api_error::{AdminError, Result, conflict, invalid, not_found, refuse_in_drill};
use crate::imports::TAKEOVER_TARGET;
use crate::status::StatusService;

pub(super) type Deps = (Client, Arc<Targets>, Files);

pub(super) fn find(view: &View, name: &String) -> Result<TargetRow> {
    TargetRow::get(view, name)?.ok_or_else(|| not_found(format_args!("there is no target {name}")))
}

pub(super) async fn list(client: Client, _: Empty) -> Result<Vec<Target>> {
    let view = client.read().await?;
    query::targets(&view)?.into_iter().map(|(name, row)| describe(&view, name, row)).collect()
}

pub(super) async fn put((client, targets, files): Deps, request: PutTargetRequest) -> Result<Target> {
    let PutTargetRequest { name, url, user, secret, token, region, ca_pem, sasl, batch_size, .. } = request;
    validate_target_name(&name).map_err(invalid)?;
    let kind = match request.kind {
        api::TargetKind::Webhook => TargetKind::Webhook,
        api::TargetKind::Nats => TargetKind::Nats,
        api::TargetKind::Kafka => TargetKind::Kafka,
        api::TargetKind::S3 => TargetKind::S3,
        api::TargetKind::Files => TargetKind::Files,
    };
    let settings = TargetSettings { url, user, secret, token, region, ca_pem, sasl, batch_size };
    let (address, encrypted) = targets.encrypt(&name, kind, &settings).map_err(invalid)?;
    let mut row = TargetRow { bandwidth: request.bandwidth, ..TargetRow::new(kind, address, encrypted) };

    let view = client.read().await?;
    refuse_in_drill(&view)?;
    let before = TargetRow::get(&view, &name)?;
    if let Some(before) = &before {
        if !request.replace {
            return Err(conflict(format_args!("the target {name} exists; use --replace to change it")));
        }
        // Keep the old restrictions unless the request gives new ones, so that rotating credentials does not widen access.
        (row.account, row.buckets) = (before.account, before.buckets.clone());
    }
    if let Some(account) = &request.account {
        row.account = find_account(&view, account)?;
    }
    match &request.buckets[..] {
        [] => {}
        [all] if all == "*" => row.buckets.clear(),
        names => row.buckets = names.iter().map(BucketName::new).collect::<Result<_, _>>().map_err(invalid)?,
    }
    check_overlap(&view, &name, &row)?;
    let target = describe(&view, name.clone(), row.clone())?;
    drop(view);

    let tested = if request.skip_test {
        targets.open(&name, &row).map(drop)
    } else {
        check(&targets, &files, &name, &row).await
    };
    tested.map_err(|error| unusable(&name, &error))?;
    let change = match before {
        Some(before) => TargetChange::Replace(before.changed, row),
        None => TargetChange::Add(row),
    };
    apply(&client, name, change).await.map(|()| target)
}

async fn check(targets: &Targets, files: &Files, name: &str, row: &TargetRow) -> Result<(), TargetError> {
    if row.kind != TargetKind::Files {
        return targets.test(name, row).await;
    }
    from_source(files.run(&row.address, |drives| drives.buckets())).await.map(drop).map_err(TargetError::unavailable)
}

/// Refuses an S3 target that overlaps another, because repairing one replica would delete the objects of the other.
fn check_overlap(view: &View, name: &str, row: &TargetRow) -> Result<()> {
    let location = |row: &TargetRow| {
        let url = S3Url::parse(&row.address).ok().filter(|_| row.kind == TargetKind::S3)?;
        Some(format!("{}/{}/{}", url.host.to_lowercase(), url.bucket?, url.prefix))
    };
    let Some(own) = location(row) else { return Ok(()) };
    let overlaps = |row: &TargetRow| location(row).is_some_and(|it| it.starts_with(&own) || own.starts_with(&it));
    match query::targets(view)?.into_iter().find(|(other, row)| other != name && overlaps(row)) {
        Some((other, row)) => Err(conflict(format_args!(
            "the URL overlaps with that of the target {other}, {}; choose another bucket or prefix",
            row.address
        ))),
        None => Ok(()),
    }
}

pub(super) async fn test((client, targets, files): Deps, TargetRequest { name }: TargetRequest) -> Result<Target> {
    refuse_in_drill(&client.read().await?)?;
    let row = find(&client.read().await?, &name)?;
    check(&targets, &files, &name, &row).await.map_err(|error| unusable(&name, &error))?;
    describe(&client.read().await?, name, row)
}

pub(super) async fn remove(
    status: Arc<StatusService>,
    RemoveTargetRequest { name, force }: RemoveTargetRequest,
) -> Result<Empty> {
    let client = status.client.clone();
    find(&client.read().await?, &name)?;
    let migrations = super::migration::list(client.clone(), Empty {}).await?;
    let is_running = |state| !matches!(state, MigrationState::Finished | MigrationState::Cancelled);
    if let Some(Migration { bucket, .. }) = migrations.iter().find(|it| it.target == name && is_running(it.state)) {
        return Err(conflict(format_args!(
            "the target {name} is used by the migration of {bucket}; finish or cancel it first, see `cairn migrate status {bucket}`"
        )));
    }
    if let Some(Migration { bucket, .. }) = migrations.iter().find(|it| it.target == name && it.is_pruning()) {
        return Err(conflict(format_args!(
            "the target {name} is being pruned; wait, or run `cairn migrate prune {bucket} --stop`"
        )));
    }
    if name == TAKEOVER_TARGET
        && !force
        && let Some(warning) = status.uncopied_from_minio().await?.first()
    {
        return Err(conflict(warning));
    }
    apply(&client, name, TargetChange::Remove).await.map(|()| Empty {})
}

/// Reports an unusable target as a 4xx error, because the client would retry a 5xx on every node.
fn unusable(name: &str, error: &TargetError) -> AdminError {
    let code = if matches!(error, TargetError::Invalid(_)) { invalid } else { conflict };
    code(format!("the target {name} does not work: {error}"))
}

async fn apply(client: &Client, name: String, change: TargetChange) -> Result<()> {
    match client.propose(vec![Operation::Target(name.clone(), change)]).await?.pop() {
        Some(Outcome::Rejected(Rejection::EntityInUse { by })) => {
            Err(conflict(format_args!("the target {name} is used by {by}; see `cairn target status {name}`")))
        }
        Some(Outcome::Rejected(Rejection::NameTaken | Rejection::Conflict)) => {
            Err(conflict(format_args!("another request has changed the target {name}")))
        }
        Some(Outcome::Rejected(rejection @ Rejection::Malformed { .. })) => Err(invalid(rejection)),
        Some(Outcome::Rejected(rejection)) => Err(rejection.into()),
        _ => Ok(()),
    }
}

fn describe(view: &View, name: String, row: TargetRow) -> Result<Target> {
    let kind = match row.kind {
        TargetKind::Webhook => api::TargetKind::Webhook,
        TargetKind::Nats => api::TargetKind::Nats,
        TargetKind::Kafka => api::TargetKind::Kafka,
        TargetKind::S3 => api::TargetKind::S3,
        TargetKind::Files => api::TargetKind::Files,
    };
    Ok(Target {
        arn: match kind {
            api::TargetKind::S3 | api::TargetKind::Files => format!("arn:aws:s3:::{name}"),
            _ => api::notification_arn(&name),
        },
        name,
        kind,
        url: row.address,
        account: entity::get(view, row.account)?.map_or_else(|| row.account.to_string(), |it| it.row.entity.name),
        buckets: row.buckets.iter().map(ToString::to_string).collect(),
    })
}
