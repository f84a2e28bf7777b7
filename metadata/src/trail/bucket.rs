//! Describes changes of a bucket's settings and history. The record names the bucket apart from these words.

use cairn_core::{BucketId, BucketName};
use cairn_state_machine::operation::{ConsumerChange, HistoryChange, MigrationChange, PruneChange};
use cairn_state_machine::rows::acl::{Acl, Grantee, Permission};
use cairn_state_machine::rows::bucket::{Quota, Versioning};
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, Ownership, PublicAccessBlock};
use cairn_state_machine::rows::encryption::DefaultEncryption;
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleRule};
use cairn_state_machine::rows::limit::LimitRow;
use cairn_state_machine::rows::lock::{BucketLock, Period, RetentionMode};
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::website::{Website, WebsiteHostRow};

use super::{Change, Describer, duration, list, or_unlimited, quote, quote_all, quote_or_none, tags};

pub(super) fn created(name: &BucketName, owner: &str, locked: Option<BucketLock>, grants: Option<&Acl>) -> Change {
    let mut text = "created the bucket".to_owned();
    if let Some(locked) = locked {
        text.push_str(&format!("; set {}", lock(locked)));
    }
    if let Some(grants) = grants {
        text.push_str(&format!("; set the ACL to {}", acl(grants)));
    }
    // The id is assigned only when the operation is applied. No bucket has the id 0.
    let bucket = Some((BucketId(0), name.to_string()));
    Change { bucket, ..Change::of_account(owner.parse().unwrap_or(EntityId::DEFAULT_ACCOUNT), text) }
}

pub(super) fn versioning(versioning: Versioning) -> String {
    format!("{} versioning", if versioning == Versioning::Enabled { "enabled" } else { "suspended" })
}

pub(super) fn lock(lock: BucketLock) -> String {
    let Some(default) = lock.default else { return "Object Lock without a default retention".to_owned() };
    let mode = if default.mode == RetentionMode::Compliance { "compliance" } else { "governance" };
    let period = match default.period {
        Period::Days(days) => format!("{days}d"),
        Period::Years(years) => format!("{years}y"),
    };
    format!("Object Lock with a default retention of {period} in {mode} mode")
}

pub(super) fn quota(Quota { bytes, objects }: Quota) -> String {
    format!("a quota of {} bytes and {} objects", or_unlimited(bytes), or_unlimited(objects))
}

pub(super) fn limits(limits: LimitRow) -> String {
    let (requests, bytes) = (or_unlimited(limits.rate.requests), or_unlimited(limits.rate.bytes));
    format!("a rate of {requests} requests and {bytes} bytes per second, and {}", quota(limits.quota))
}

pub(super) fn config_name(kind: ConfigKind) -> &'static str {
    match kind {
        ConfigKind::Tags => "the tags",
        ConfigKind::Acl => "the ACL",
        ConfigKind::Cors => "the CORS rules",
        ConfigKind::Policy => "the bucket policy",
        ConfigKind::PublicAccess => "Block Public Access",
        ConfigKind::Ownership => "the object ownership",
        ConfigKind::Lifecycle => "the lifecycle rules",
        ConfigKind::Website => "the website",
        ConfigKind::Profile => "the storage class",
        ConfigKind::Encryption => "the default encryption",
        ConfigKind::Logging => "access logging",
        ConfigKind::Notification => "the notification rules",
        ConfigKind::Replication => "the replication rules",
        ConfigKind::ReplicaMarkers => "the replica markers",
        ConfigKind::Compression => "compression",
        ConfigKind::AccelerationSuspended => "transfer acceleration",
        ConfigKind::MfaDeleteDisabled => "MFA delete",
    }
}

fn acl(acl: &Acl) -> String {
    list(acl.grants.iter().map(|grant| {
        let permission = match grant.permission {
            Permission::Read => "READ",
            Permission::Write => "WRITE",
            Permission::ReadAcl => "READ_ACP",
            Permission::WriteAcl => "WRITE_ACP",
            Permission::FullControl => "FULL_CONTROL",
        };
        match &grant.grantee {
            Grantee::User(id) => format!("{permission} for account {}", quote(id)),
            Grantee::Everyone => format!("{permission} for everyone"),
            Grantee::Authenticated => format!("{permission} for all authenticated callers"),
            Grantee::LogDelivery => format!("{permission} for log delivery"),
        }
    }))
}

fn public_access(block: PublicAccessBlock) -> String {
    let switches = [
        (block.block_acls, "BlockPublicAcls"),
        (block.ignore_acls, "IgnorePublicAcls"),
        (block.block_policy, "BlockPublicPolicy"),
        (block.restrict, "RestrictPublicBuckets"),
    ];
    list(switches.into_iter().filter(|(is_on, _)| *is_on).map(|(_, name)| name.to_owned()))
}

fn lifecycle_rule(rule: &LifecycleRule) -> String {
    let mut effects = Vec::from_iter((!rule.enabled).then(|| "disabled".to_owned()));
    effects.extend(
        rule.filter.prefix.iter().filter(|prefix| !prefix.is_empty()).map(|prefix| format!("prefix {}", quote(prefix))),
    );
    match rule.expiration {
        Some(Expiration::Days(days)) => effects.push(format!("deletes objects after {days}d")),
        Some(Expiration::Date(_)) => effects.push("deletes objects from a date on".to_owned()),
        Some(Expiration::ExpiredDeleteMarkers) => effects.push("removes delete markers".to_owned()),
        Some(Expiration::Never) | None => {}
    }
    effects.extend(rule.noncurrent.map(|it| format!("deletes noncurrent versions after {}d", it.days.unwrap_or(0))));
    effects.extend(rule.abort_uploads_days.map(|days| format!("aborts uploads after {days}d")));
    effects.extend(rule.transitions.iter().flatten().map(|it| format!("moves objects to {}", quote(&it.class))));
    format!("{} ({})", quote(&rule.id), list(effects))
}

fn website(website: &Website) -> String {
    if let Some(target) = &website.redirect_all {
        return format!("redirect to {}", quote(&target.host));
    }
    let (index, error) = (quote_or_none(&website.index), quote_or_none(&website.error));
    let hosts = quote_all(website.rules.iter().filter_map(|rule| rule.host.as_ref()));
    format!("the index page {index} and the error page {error}, with redirects to other hosts: {hosts}")
}

fn encryption(encryption: &DefaultEncryption) -> String {
    match (&encryption.holder, &encryption.key) {
        (None, _) => "none".to_owned(),
        (Some(_), None) => "the default master key".to_owned(),
        (Some(_), Some(key)) => format!("the master key {}", quote(key)),
    }
}

pub(super) fn history_settings(settings: Option<HistorySettings>) -> String {
    let Some(HistorySettings { window, guaranteed, limit, schedule }) = settings else { return "off".to_owned() };
    let mut text =
        format!("{}, guaranteed for {}, in {} bytes", duration(window), duration(guaranteed), or_unlimited(limit));
    if let Some(schedule) = schedule {
        text.push_str(&format!(
            ", with a snapshot every {} of which {} are kept",
            duration(schedule.every),
            schedule.keep
        ));
    }
    text
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn migration(change: &MigrationChange) -> Option<String> {
    let text = match change {
        MigrationChange::Start(settings) => {
            let (source, target) = (quote(&settings.source_bucket), quote(&settings.target));
            return Some(format!("started a migration from bucket {source} of target {target}"));
        }
        MigrationChange::Repeat { copy: false, .. } => "started another verification of the migration",
        MigrationChange::Repeat { delete: false, .. } => "started a repair of the migration",
        MigrationChange::Repeat { .. } => "started a repair of the migration that also deletes objects",
        MigrationChange::Finish { force: false } => "finished the migration",
        MigrationChange::Finish { force: true } => "finished the migration by force",
        MigrationChange::Cancel => "cancelled the migration",
        MigrationChange::Prune(PruneChange::Start) => "started deleting the source files of the migration",
        MigrationChange::Prune(PruneChange::Stop) => "stopped deleting the source files of the migration",
        MigrationChange::Advance { .. }
        | MigrationChange::Clean
        | MigrationChange::Prune(PruneChange::Advance { .. }) => {
            return None;
        }
    };
    Some(text.to_owned())
}

impl Describer<'_> {
    pub(super) fn config(self, config: &BucketConfig) -> String {
        let name = config_name(config.kind());
        let value = match config {
            BucketConfig::Policy(document) => return format!("set {name} {}", self.policy(document)),
            _ if self.is_brief => return format!("set {name} (too long to record)"),
            BucketConfig::Tags(pairs) => tags(pairs),
            BucketConfig::Acl(grants) => acl(grants),
            BucketConfig::Cors(rules) => list(
                rules.iter().map(|rule| format!("({} from {})", quote_all(&rule.methods), quote_all(&rule.origins))),
            ),
            BucketConfig::PublicAccess(block) => public_access(*block),
            BucketConfig::Ownership(Ownership::OwnerEnforced) => "BucketOwnerEnforced".to_owned(),
            BucketConfig::Ownership(Ownership::OwnerPreferred) => "BucketOwnerPreferred".to_owned(),
            BucketConfig::Ownership(Ownership::Writer) => "ObjectWriter".to_owned(),
            BucketConfig::Lifecycle(rules) => list(rules.iter().map(lifecycle_rule)),
            BucketConfig::Website(settings) => website(settings),
            BucketConfig::Profile(it) => {
                self.get::<ProfileRow>(&it.profile).map_or_else(|| it.profile.0.to_string(), |row| quote(&row.class))
            }
            BucketConfig::Encryption(settings) => encryption(settings),
            BucketConfig::Logging(it) => format!("bucket {} and the prefix {}", it.target_name, quote(&it.prefix)),
            BucketConfig::Notification(rules) => list(
                rules.iter().map(|rule| format!("({} to target {})", quote_all(&rule.events), quote(&rule.target))),
            ),
            BucketConfig::Replication(replication) => list(replication.rules.iter().map(|rule| {
                let state = if rule.enabled { "" } else { ", disabled" };
                format!("{} (to target {}{state})", quote(&rule.id), quote(&rule.target))
            })),
            BucketConfig::ReplicaMarkers(markers) => format!("those of {} sources", markers.len()),
            BucketConfig::Compression(it) if it.includes_encrypted => "on, also for encrypted objects".to_owned(),
            BucketConfig::Compression(_) => "on".to_owned(),
            BucketConfig::AccelerationSuspended | BucketConfig::MfaDeleteDisabled => "off".to_owned(),
        };
        format!("set {name} to {value}")
    }

    pub(super) fn removed_website_host(self, host: &String) -> Change {
        let text = format!("removed the host name {} from the website", quote(host));
        match self.get::<WebsiteHostRow>(host) {
            Some(row) => self.of_bucket(row.bucket, text),
            None => Change::of_cluster(text),
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn history(self, change: &HistoryChange) -> Option<String> {
        Some(match change {
            HistoryChange::Configure { from, to, .. } => {
                format!("set the history to {} (before: {})", history_settings(*to), history_settings(*from))
            }
            HistoryChange::SetFeed(Some(seconds)) => format!("set the change feed to {}", duration(*seconds)),
            HistoryChange::SetFeed(None) => "switched the change feed off".to_owned(),
            // A schedule creates and deletes snapshots all the time. The trail has the change of the schedule.
            HistoryChange::CreateSnapshot { .. } | HistoryChange::DeleteSnapshot { .. } if !self.is_requested => {
                return None;
            }
            HistoryChange::CreateSnapshot { name, protected, .. } => {
                format!("created the {}snapshot {}", if *protected { "protected " } else { "" }, quote(name))
            }
            HistoryChange::DeleteSnapshot { name, .. } => format!("deleted the snapshot {}", quote(name)),
            HistoryChange::StartRewind { index, prefix, .. } if prefix.is_empty() => {
                format!("started a rewind to index {index}")
            }
            HistoryChange::StartRewind { index, prefix, .. } => {
                format!("started a rewind of the prefix {} to index {index}", quote(prefix))
            }
            HistoryChange::Fork { name, .. } => format!("created the fork {name}"),
            HistoryChange::CancelJob { .. } => "cancelled the rewind or fork".to_owned(),
            HistoryChange::Undelete(name) => format!("undeleted the bucket as {name}"),
            HistoryChange::PurgeKey(key) => format!("purged the history of the key {}", quote(key.as_str())),
            HistoryChange::RestoreKey(restore) => format!("restored the key {}", quote(restore.key.as_str())),
            HistoryChange::Expire { .. }
            | HistoryChange::RevertKey { .. }
            | HistoryChange::CopyVersion { .. }
            | HistoryChange::AdvanceJob { .. }
            | HistoryChange::Listen => return None,
        })
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn consumer(self, target: &str, change: &ConsumerChange) -> Option<String> {
        let action = match change {
            _ if !self.is_requested => return None,
            ConsumerChange::Clear => "cleared the failed deliveries to",
            ConsumerChange::RetryFailures => "retried the failed deliveries to",
            ConsumerChange::Compare { repair: true } | ConsumerChange::CompareListings { repair: true } => {
                "started a repair of the replica at"
            }
            ConsumerChange::Compare { .. } | ConsumerChange::CompareListings { .. } => "started a comparison with",
            ConsumerChange::Advance(_)
            | ConsumerChange::AnnounceMarker(_)
            | ConsumerChange::FoundMarker { .. }
            | ConsumerChange::CompareLocks
            | ConsumerChange::SetWitnesses(_)
            | ConsumerChange::LostWitness
            | ConsumerChange::Claim
            | ConsumerChange::SetUploads(_) => return None,
        };
        Some(format!("{action} target {}", quote(target)))
    }
}
