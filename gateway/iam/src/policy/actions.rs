//! Validates the actions of a statement, so that a misspelled S3 action cannot leave a `Deny` without effect.
//!
//! The list includes actions that Cairn does not implement, because policies are copied from AWS. For the same reason, the actions
//! of other services, such as `kms:Decrypt`, are accepted. They never match.

use std::sync::LazyLock;

use crate::policy::{PolicyError, PolicyKind, malformed};

/// Each of these exists with the prefixes `Get`, `Put` and `Delete`, as far as validation is concerned.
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

/// Any action with one of these words belongs to a feature that Cairn does not have.
const FEATURES: [&str; 5] = ["accessgrant", "accesspoint", "dataaccess", "job", "storagelens"];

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

/// Returns the action pattern in lower case.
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
    // Only the text before the first wildcard is checked.
    let prefix = name.split(['*', '?']).next().unwrap_or_default();
    let next = S3_ACTIONS.get(S3_ACTIONS.partition_point(|(known, _)| known.as_str() < prefix));
    let known = next.is_some_and(|(known, _)| if prefix == name { known == name } else { known.starts_with(prefix) });
    if service == "s3" && !known && prefix != "describe" && !FEATURES.iter().any(|feature| name.contains(feature)) {
        return Err(malformed(format!("unknown action {text}")));
    }
    Ok(lower)
}
