//! Validates the actions of a statement, so that a misspelled action cannot leave a `Deny` without effect.
//!
//! The lists below include actions that Cairn does not implement, because users copy policies from AWS. For the same reason, the
//! actions of other services, such as `kms:Decrypt`, are accepted. Such actions never match a request.

use std::sync::LazyLock;

use crate::history;
use crate::policy::{PolicyError, PolicyKind, malformed};

/// Validation accepts each of these nouns as an S3 action after any of the verbs `Get`, `Put` and `Delete`.
const NOUNS: &str = "AccelerateConfiguration AccountPublicAccessBlock AnalyticsConfiguration BucketAbac BucketAcl BucketCORS \
    BucketLocation BucketLogging BucketMetadataTableConfiguration BucketNotification BucketObjectLockConfiguration \
    BucketOwnershipControls BucketPolicy BucketPolicyStatus BucketPublicAccessBlock BucketRequestPayment BucketTagging \
    BucketVersioning BucketWebsite EncryptionConfiguration IntelligentTieringConfiguration InventoryConfiguration \
    LifecycleConfiguration MetricsConfiguration Object ObjectAcl ObjectAnnotation ObjectAttributes ObjectLegalHold ObjectRetention \
    ObjectTagging ObjectTorrent ObjectVersion ObjectVersionAcl ObjectVersionAttributes ObjectVersionForReplication \
    ObjectVersionTagging ObjectVersionTorrent ReplicationConfiguration";

const OTHERS: &str = "AbortMultipartUpload BypassGovernanceRetention CreateBucket CreateBucketMetadataTableConfiguration DeleteBucket \
    ForceDeleteBucket HeadBucket InitiateReplication ListAllMyBuckets ListBucket ListBucketMultipartUploads ListBucketVersions \
    ListMultipartUploadParts ListObjectAnnotations ListTagsForResource ListenBucketNotification ListenNotification \
    ObjectOwnerOverrideToBucketOwner PauseReplication ReplicateDelete ReplicateObject ReplicateTags RestoreObject TagResource \
    UntagResource UpdateObjectEncryption";

/// An S3 action that contains one of these words is accepted unchecked: it belongs to a feature that Cairn does not have.
const FEATURES: [&str; 5] = ["accessgrant", "accesspoint", "dataaccess", "job", "storagelens"];

const CAIRN_ACTIONS: &str = "AddDrive ApplyProfile ChangeRaft CheckNodeStop CheckNodes ControlRepair CreateAccount \
    DeleteAccount DisableBackup Drain EnableDriveBackup EnableExternalBackup FinishRecovery GetAccount GetAudit GetBackup \
    GetBucketLimit GetDriveIdentity GetLimits GetMasterKeyUsage GetMasterKeys GetMetricsHistory GetOpenApi GetPlacement \
    GetQuarantine GetRaft GetRecovery GetRewrap GetScrub GetSecretFingerprints GetStatus GetTrace ListAccounts ListBackup \
    ListBuckets ListLimits ListProfiles ListUnreadable ManageAccount ManageSso PlanDrain PlanProfile PlanRebalance PlanRewrap \
    PurgeQuarantine PutProfile ReadLog ReloadMasterKeys RemoveNode RevokeAccountSessions RotateSecret SalvageObjects \
    SetBucketLimit SetBucketQuota SetLimits SetZone StartAudit StartRewrap StartScrub StopRewrap VerifyBackup \
    ControlMigration FinalizeUpgrade ListMigrations PruneMigrationSource ReadMigrationSource SetDriveClass StartMigration ControlJobs ListJobs \
    ClearFailures ListConsumers ListFailures ListTargets PutTarget RemoveTarget RetryFailures TestTarget VerifyReplica \
    SetBucketCompression ClearDrive AbandonDrive ListAlerts ManageAlerts TestAlerts GetStandby ManageStandby GetSpace GetReport";

/// The actions that release 0.3.0 does not know.
const CAIRN_ACTIONS_0_4: &str = "GetDriveUsage ManageWebsiteHosts";

const STS_ACTIONS: &str = "AssumeRole AssumeRoleWithLDAPIdentity AssumeRoleWithSAML AssumeRoleWithWebIdentity AssumeRoot \
    DecodeAuthorizationMessage GetAccessKeyInfo GetCallerIdentity GetFederationToken GetServiceBearerToken GetSessionToken \
    SetContext SetSourceIdentity TagSession";

/// The words in the names of IAM actions. Instead of listing about two hundred actions, we accept any sequence of them.
const IAM_WORDS: &str = "access accessed account add advisor alias aliases all assume attach attached authorization boundary \
    certificate certificates change client connect context create credential credentials custom deactivate default delete \
    description detach details device devices disable enable entities for from generate get granting group groups id instance key \
    keys last linked list login management mfa open organizations pass password permissions policies policy preferences principal \
    profile profiles provider providers public put remove report reset resync revoke role roles root saml security server service \
    sessions set signing simulate specific ssh summary tag tags thumbprint to token untag update upload used user users version \
    versions virtual with";

/// Whether `text` is a sequence of [`IAM_WORDS`]. If it is only the `prefix` of a pattern, the last word may be incomplete.
fn is_iam_action(text: &str, prefix: bool) -> bool {
    static WORDS: LazyLock<Vec<&str>> = LazyLock::new(|| IAM_WORDS.split(' ').collect());
    // The length bounds the depth of the recursion.
    let continues = |word: &&str| text.strip_prefix(word).is_some_and(|rest| is_iam_action(rest, prefix));
    text.is_empty()
        || (text.len() <= 64 && WORDS.iter().any(|word| continues(word) || (prefix && word.starts_with(text))))
}

/// The name of each action in lower case, and the action as AWS spells it. Sorted.
static S3_ACTIONS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let verbs = NOUNS.split(' ').flat_map(|noun| ["Get", "Put", "Delete"].map(|verb| format!("{verb}{noun}")));
    let names = verbs.chain(OTHERS.split(' ').map(str::to_owned));
    let mut actions: Vec<_> = names.map(|name| (name.to_lowercase(), format!("s3:{name}"))).collect();
    actions.sort();
    actions
});

/// The usual spelling of an S3 action that is given in any case.
pub fn s3_action(action: &str) -> Option<&'static str> {
    S3_ACTIONS.iter().map(|(_, known)| known.as_str()).find(|known| known.eq_ignore_ascii_case(action))
}

/// Validates an action, which may contain wildcards, and returns it in lower case.
pub(super) fn parse(text: &str, kind: PolicyKind<'_>) -> Result<String, PolicyError> {
    let lower = text.to_ascii_lowercase();
    let is_word = |word: &str, others: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || others.contains(it))
    };
    let (service, name) = match lower.split_once(':') {
        _ if lower == "*" => return Ok(lower),
        Some((service, name)) if is_word(service, "-") && is_word(name, "*?") => (service, name),
        _ => return Err(malformed(format!("{text} is not an action; an example is s3:GetObject"))),
    };
    match kind {
        PolicyKind::Bucket(_) if service != "s3" => return Err(malformed("a bucket policy can name only s3: actions")),
        PolicyKind::Trust if service != "sts" => return Err(malformed("a trust policy can name only sts: actions")),
        _ => {}
    }
    let prefix = before_wildcard(name);
    let matches = |known: &str| may_match(name, known);
    let known = match service {
        "s3" => {
            S3_ACTIONS
                .get(S3_ACTIONS.partition_point(|(known, _)| known.as_str() < prefix))
                .is_some_and(|(next, _)| matches(next))
                || prefix == "describe"
                || FEATURES.iter().any(|feature| name.contains(feature))
        }
        "cairn" => cairn_actions_0_3().chain(CAIRN_ACTIONS_0_4.split(' ')).any(matches),
        "sts" => STS_ACTIONS.split(' ').any(matches),
        "iam" => is_iam_action(prefix, prefix != name),
        _ => true,
    };
    if !known {
        return Err(malformed(format!("unknown action {text}")));
    }
    Ok(lower)
}

fn before_wildcard(pattern: &str) -> &str {
    pattern.split(['*', '?']).next().unwrap_or_default()
}

/// Whether a pattern may match the action `known`. Only the text before its first wildcard is compared.
fn may_match(pattern: &str, known: &str) -> bool {
    let prefix = before_wildcard(pattern);
    known.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        && (prefix != pattern || known.len() == pattern.len())
}

fn cairn_actions_0_3() -> impl Iterator<Item = &'static str> {
    let history = history::BUCKET_ACTIONS.iter().chain(&history::CLUSTER_ACTIONS);
    CAIRN_ACTIONS.split(' ').chain(history.filter_map(|action| action.strip_prefix("cairn:")))
}

/// Whether release 0.3.0 would refuse an action that [`parse`] has returned.
pub(super) fn needs_release_0_4(action: &str) -> bool {
    action.strip_prefix("cairn:").is_some_and(|name| !cairn_actions_0_3().any(|known| may_match(name, known)))
}
