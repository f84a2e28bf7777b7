//! A pair of sites: a primary, and a standby that follows it.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The role of a site in a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StandbyRole {
    /// The site accepts writes and has issued a pairing token, which no other site has used yet.
    Inviting,
    /// It accepts writes.
    Primary,
    /// A primary that has stopped its writes for a planned switch.
    Stopped,
    /// It follows the primary.
    Standby,
    /// A standby that is becoming the primary.
    Candidate,
    /// The site neither accepts writes nor follows the other site, until an operator chooses its role.
    Fenced,
    /// It accepts writes, and has ended the pairing.
    Unpaired,
}

display_as_json!(StandbyRole);

/// The state of a pair, as one of its sites knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyStatus {
    /// The role of the responding site.
    pub role: StandbyRole,
    /// Rises with each change of roles.
    pub term: u64,
    /// The URL of the other site.
    pub peer: String,
    /// The standby's lag: it has everything that the primary had this many seconds ago. During the first copy, the time since
    /// that copy began.
    pub lag_seconds: u64,
    /// Whether the standby has yet to finish its first complete copy.
    pub first_copy: bool,
    /// Why the standby does not catch up.
    pub problem: Option<String>,
    /// How long this site, as a standby, keeps the data that the primary's changes have overwritten or deleted.
    pub keep_seconds: u64,
    /// The buckets whose first copy to this site is unfinished.
    pub incomplete: Vec<String>,
    /// The buckets that accept no writes yet after a forced promotion.
    pub read_only: Vec<String>,
    /// The writes that the other site never received.
    pub unsent: Vec<UnsentSnapshot>,
    /// Unless this site is the primary, the age of the keys and permissions that it enforces.
    #[serde(default)]
    pub permissions_age_seconds: u64,
    /// The site that has gone back to an earlier state, if that is why the standby cannot follow.
    #[serde(default)]
    pub rolled_back: Option<RolledBackSite>,
    /// The buckets that serve only their owner, because they have the other site's new access settings, but older objects.
    #[serde(default)]
    pub owner_only: Vec<String>,
    /// Whether the other site was a primary too when it last responded, so that the sites may accept different writes.
    #[serde(default)]
    pub two_primaries: bool,
}

/// One site of a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolledBackSite {
    /// The responding site.
    This,
    /// Its peer.
    Other,
}

/// A snapshot that a former primary took of a bucket before it became the standby. It keeps the writes that the other site never
/// received. A snapshot named `unsent-arrived-N` keeps a round that a forced promotion has interrupted, and one named
/// `unsent-locked-N` keeps versions that the primary has removed before the end of their compliance locks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnsentSnapshot {
    /// The name of the bucket.
    pub bucket: String,
    /// Its id, which tells deleted buckets with the same name apart.
    #[serde(default)]
    pub bucket_id: String,
    /// Whether the bucket no longer exists.
    pub deleted: bool,
    /// The name of the snapshot.
    pub snapshot: String,
    /// The bucket name under which S3 clients read the snapshot.
    pub alias: String,
}

/// Invites another site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AllowRequest {
    /// The S3 endpoint of the standby.
    pub url: String,
    /// The S3 endpoint of this site, as the standby reaches it.
    pub own_url: String,
    /// CA certificates for verifying the standby.
    pub ca_pem: Option<String>,
    /// How long this site, as a standby, keeps the data that the primary's changes have overwritten or deleted. The default is
    /// seven days.
    pub keep_seconds: Option<u64>,
}

/// Makes a site the standby.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// The pairing token from the primary. A fenced site needs no token.
    pub token: Option<String>,
    /// Replaces the URL in the token.
    pub url: Option<String>,
    /// CA certificates for verifying the primary. Allowed only together with `token`.
    pub ca_pem: Option<String>,
    /// How long this site keeps the data that the primary's changes have overwritten or deleted. Allowed only together with
    /// `token`. The default is seven days.
    pub keep_seconds: Option<u64>,
    /// Returns the plan for making this fenced site the standby, and changes nothing. Not allowed with a token.
    pub dry_run: bool,
}

cairn_core::opaque_debug!(FollowRequest);

/// The result of inviting or following.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PairingResult {
    /// The pairing token to pass to the standby. It can be used once, within an hour.
    pub token: Option<String>,
    /// A root key of this site that is never copied to the other site. Empty when a fenced site becomes the standby.
    pub site_access_key: String,
    /// The secret of `site_access_key`. Empty if that key existed before.
    pub site_secret_key: String,
    /// The primary's master keys that this node lacks.
    pub missing_master_keys: Vec<String>,
    /// This node's master keys that the primary lacks.
    pub unshared_master_keys: Vec<String>,
    /// The buckets that may have writes which the other site never received, each with its changed keys.
    pub unsent: BTreeMap<String, BTreeSet<String>>,
    /// The buckets in `unsent` whose changed keys are too many to list, or are not known.
    #[serde(default)]
    pub partly_listed: BTreeSet<String>,
}

cairn_core::opaque_debug!(PairingResult);

/// Makes a site the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteRequest {
    /// Promotes this site without waiting for the other site, or for changes that only the other site has.
    pub force: bool,
}

/// Ends the pairing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveStandbyRequest {
    /// Promotes this site by force in the same step, so that the other site cannot interfere.
    pub force: bool,
}

/// Changes the settings of a paired site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StandbySettings {
    /// The S3 endpoint of the other site.
    pub url: Option<String>,
    /// CA certificates for verifying it.
    pub ca_pem: Option<String>,
    /// How long this site, as a standby, keeps the data that the primary's changes have overwritten or deleted.
    pub keep_seconds: Option<u64>,
    /// Replaces the site key. The new key is not returned: each node writes it to `site-key.json`.
    pub new_site_key: bool,
}
