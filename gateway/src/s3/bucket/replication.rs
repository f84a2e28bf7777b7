//! The replication configuration of a bucket. The events daemon executes the rules (`docs/design/replication.md`).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_state_machine::Row as _;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::consumer::{CONSUMERS_MAX, ConsumerRow};
use cairn_state_machine::rows::lifecycle::FilterForm;
use cairn_state_machine::rows::replication::{REPLICATION_RULES_MAX, Replication, ReplicationRule};
use cairn_state_machine::rows::target::{TargetRow, validate_target_name};
use s3s::dto::{
    DeleteMarkerReplication, Destination, ExistingObjectReplication, GetBucketReplicationOutput,
    LifecycleRuleAndOperator, LifecycleRuleFilter, ReplicaModifications, ReplicationConfiguration,
    ReplicationRule as S3Rule, ReplicationRuleAndOperator, ReplicationRuleFilter, SourceSelectionCriteria,
    SseKmsEncryptedObjects,
};
use s3s::{S3Result, s3_error};

use super::lifecycle;
use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::GatewayError;

/// How long to probe the targets of new rules. A target that is down must not prevent adding a rule.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub fn get(decision: &Decision) -> Result<GetBucketReplicationOutput, GatewayError> {
    let Some(BucketConfig::Replication(Replication { role, rules })) = decision.config(ConfigKind::Replication)? else {
        let message = "The replication configuration was not found";
        return Err(s3_error!(ReplicationConfigurationNotFoundError, "{message}").into());
    };
    let configuration = ReplicationConfiguration { role, rules: rules.into_iter().map(to_s3).collect() };
    Ok(GetBucketReplicationOutput { replication_configuration: Some(configuration) })
}

pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    sent: ReplicationConfiguration,
) -> Result<(), GatewayError> {
    if sent.rules.is_empty() || sent.rules.len() > REPLICATION_RULES_MAX {
        return Err(s3_error!(MalformedXML).into());
    }
    let mut rules = sent.rules.into_iter().map(from_s3).collect::<S3Result<Vec<_>>>()?;
    lifecycle::assign_ids(rules.iter_mut().map(|rule| &mut rule.id).collect())?;
    if sent.role.len() + rules.iter().map(ReplicationRule::weight).sum::<usize>() > CONFIG_BYTES_MAX - 128 {
        return Err(s3_error!(InvalidRequest, "The replication configuration exceeds 64 KiB.").into());
    }
    let targets = new_targets(authorized.peek().await?, &rules)?;
    refuse_sources(context, targets).await?;
    authorized.put_config(BucketConfig::Replication(Replication { role: sent.role, rules })).await
}

/// The targets in `rules` that the bucket may use but does not replicate to yet. Returns each name with the key prefix of one of
/// its rules.
fn new_targets<'r>(decision: &Decision, rules: &'r [ReplicationRule]) -> Result<Vec<(&'r str, &'r str)>, GatewayError> {
    let (view, id) = (decision.view(), decision.bucket());
    let Some(bucket) = BucketRow::get(view, &id)? else { return Ok(Vec::new()) };
    let enabled = rules.iter().filter(|rule| rule.enabled);
    let named: BTreeMap<_, _> = enabled.map(|rule| (&rule.target, rule.filter.prefix())).collect();
    let mut targets = Vec::new();
    for (name, prefix) in named.into_iter().take(CONSUMERS_MAX) {
        if TargetRow::get(view, name)?.is_some_and(|target| target.admits_bucket(&bucket))
            && ConsumerRow::get(view, &(id, name.clone()))?.is_none()
        {
            targets.push((name.as_str(), prefix));
        }
    }
    Ok(targets)
}

/// Refuses a target whose bucket is known to have a replication rule of its own, because a replica must not be a source. If such
/// a rule is discovered only later, the replication worker stops.
async fn refuse_sources(context: &Context, targets: Vec<(&str, &str)>) -> Result<(), GatewayError> {
    let Some(remote) = context.sources.0.get() else { return Ok(()) };
    let deadline = tokio::time::Instant::now() + PROBE_TIMEOUT;
    for (name, prefix) in targets {
        match tokio::time::timeout_at(deadline, remote.is_replication_source(name, prefix)).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => {
                return Err(s3_error!(
                    InvalidRequest,
                    "The bucket of the target {name} has a replication rule of its own. Replication is one-way, and a \
                     replica cannot be a source: remove that rule first."
                )
                .into());
            }
            unknown => tracing::debug!(target = name, ?unknown, "cannot tell whether a new replica is a source"),
        }
    }
    Ok(())
}

fn parse_status(status: &str) -> S3Result<bool> {
    match status {
        "Enabled" => Ok(true),
        "Disabled" => Ok(false),
        _ => Err(s3_error!(MalformedXML)),
    }
}

fn status<T: From<String>>(enabled: bool) -> T {
    String::from(if enabled { "Enabled" } else { "Disabled" }).into()
}

/// `Account`, `Metrics` and `ReplicationTime` are ignored: the target determines the account, and lag is always measured.
fn from_s3(rule: S3Rule) -> S3Result<ReplicationRule> {
    let Destination { bucket: arn, storage_class, access_control_translation, encryption_configuration, .. } =
        rule.destination;
    if access_control_translation.is_some() || encryption_configuration.is_some() {
        return Err(s3_error!(
            NotImplemented,
            "AccessControlTranslation and EncryptionConfiguration are not implemented."
        ));
    }
    let target = match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, "s3", _, _, target] if validate_target_name(target).is_ok() => target.to_owned(),
        _ => {
            return Err(s3_error!(
                InvalidArgument,
                "Destination.Bucket must be arn:aws:s3:::TARGET, with a target's name."
            ));
        }
    };
    let storage_class = storage_class.map(|class| class.as_str().to_owned());
    if storage_class.as_ref().is_some_and(|class| class.len() > 64 || !class.bytes().all(|it| it.is_ascii_graphic())) {
        return Err(s3_error!(InvalidStorageClass));
    }
    let filter = rule.filter.map(|ReplicationRuleFilter { and, prefix, tag }| {
        let and = and.map(|it| LifecycleRuleAndOperator { prefix: it.prefix, tags: it.tags, ..Default::default() });
        LifecycleRuleFilter { and, prefix, tag, ..LifecycleRuleFilter::default() }
    });
    let deletes = rule.delete_marker_replication.and_then(|it| it.status);
    let SourceSelectionCriteria { replica_modifications, sse_kms_encrypted_objects } =
        rule.source_selection_criteria.unwrap_or_default();
    let parsed = ReplicationRule {
        id: lifecycle::parse_id(rule.id)?,
        enabled: parse_status(rule.status.as_str())?,
        priority: rule.priority,
        filter: lifecycle::filter_from_s3(filter, rule.prefix)?,
        arn,
        target,
        storage_class,
        deletes: deletes.map(|status| parse_status(status.as_str())).transpose()?,
        existing: rule.existing_object_replication.map(|it| parse_status(it.status.as_str())).transpose()?,
        kms_objects: sse_kms_encrypted_objects.map(|it| parse_status(it.status.as_str())).transpose()?,
        replica_modifications: replica_modifications.map(|it| parse_status(it.status.as_str())).transpose()?,
    };
    if parsed.replicates_deletes() && parsed.filter.requires_object() {
        return Err(s3_error!(
            InvalidRequest,
            "Delete marker replication is not supported if any Tag filter is specified."
        ));
    }
    Ok(parsed)
}

fn to_s3(rule: ReplicationRule) -> S3Rule {
    let criteria = SourceSelectionCriteria {
        replica_modifications: rule.replica_modifications.map(|on| ReplicaModifications { status: status(on) }),
        sse_kms_encrypted_objects: rule.kms_objects.map(|on| SseKmsEncryptedObjects { status: status(on) }),
    };
    S3Rule {
        delete_marker_replication: rule.deletes.map(|on| DeleteMarkerReplication { status: Some(status(on)) }),
        destination: Destination {
            bucket: rule.arn,
            storage_class: rule.storage_class.map(Into::into),
            ..Destination::default()
        },
        existing_object_replication: rule.existing.map(|on| ExistingObjectReplication { status: status(on) }),
        prefix: rule.filter.prefix.clone().filter(|_| rule.filter.form == FilterForm::Prefix),
        filter: lifecycle::filter_to_s3(rule.filter).map(|LifecycleRuleFilter { and, prefix, tag, .. }| {
            let and = and.map(|it| ReplicationRuleAndOperator { prefix: it.prefix, tags: it.tags });
            ReplicationRuleFilter { and, prefix, tag }
        }),
        id: Some(rule.id),
        priority: rule.priority,
        source_selection_criteria: Some(criteria).filter(|criteria| *criteria != SourceSelectionCriteria::default()),
        status: status(rule.enabled),
    }
}
