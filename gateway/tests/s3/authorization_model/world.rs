//! The state of the model: policies, identities, buckets and objects, and how a served request changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cairn_state_machine::rows::config::{Ownership, PublicAccessBlock};
use cairn_state_machine::rows::identity::EntityId;

use crate::support::OTHER_ACCOUNT;
use crate::support::signer::Signer;

pub const ACCOUNTS: [EntityId; 3] = [EntityId::DEFAULT_ACCOUNT, OTHER_ACCOUNT, EntityId(444_455_556_666)];
/// Every account has two users, a group and a role, with the same names.
pub const HOLDERS: [(&str, &str); 4] = [("User", "ann"), ("User", "bob"), ("Group", "staff"), ("Role", "job")];
pub const GROUP: usize = 2;
pub const ROLE: usize = 3;
/// The name of the identity provider of every account.
pub const PROVIDER: &str = "idp.test";
pub const BUCKETS: [&str; 2] = ["plain", "locked"];
/// The bucket that has versioning and Object Lock.
pub const LOCKED: usize = 1;
pub const KEYS: [&str; 4] = ["ann/a", "bob/a", "red/b", "x"];

/// The index of the anonymous caller in [`World::credentials`].
pub const ANONYMOUS: usize = 3;

pub type Tags = Vec<(String, String)>;
pub type Policy = Rc<Vec<Statement>>;

#[derive(Debug, Clone)]
pub struct Statement {
    pub allow: bool,
    pub principals: List<Who>,
    pub actions: List<String>,
    pub resources: List<String>,
    pub conditions: Vec<Condition>,
}

/// An element such as `Action`, or `NotAction` if it is negated. A statement omits it if it has no items.
#[derive(Debug, Clone)]
pub struct List<T> {
    pub negated: bool,
    pub items: Vec<T>,
}

#[derive(Debug, Clone)]
pub struct Condition {
    /// `ForAnyValue:`, `ForAllValues:` or nothing.
    pub quantifier: &'static str,
    pub operator: &'static str,
    pub if_exists: bool,
    pub key: &'static str,
    pub values: Vec<String>,
}

/// A caller, or a principal in a policy. The first field is an index into [`ACCOUNTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Who {
    /// An anonymous caller, or `*`.
    Anyone,
    Root(usize),
    /// A user or, in a policy, also the role. The second field is an index into [`HOLDERS`].
    Holder(usize, usize),
    /// A session of the role.
    Session(usize, &'static str),
    /// The identity provider, in a trust policy.
    Provider(usize),
    /// A user of the identity provider who has no role.
    Federated(usize, &'static str),
}

impl Who {
    pub fn account(self) -> Option<usize> {
        match self {
            Self::Anyone => None,
            Self::Root(account) | Self::Holder(account, _) | Self::Session(account, _) => Some(account),
            Self::Provider(account) | Self::Federated(account, _) => Some(account),
        }
    }

    /// Maps a role session to its role. Other principals are unchanged.
    pub fn entity(self) -> Self {
        if let Self::Session(account, _) = self { Self::Holder(account, ROLE) } else { self }
    }

    pub fn arn(self) -> String {
        match self {
            Self::Anyone => "*".to_owned(),
            Self::Root(account) => format!("arn:aws:iam::{}:root", ACCOUNTS[account]),
            Self::Holder(account, holder) => {
                format!("arn:aws:iam::{}:{}/{}", ACCOUNTS[account], HOLDERS[holder].0.to_lowercase(), HOLDERS[holder].1)
            }
            Self::Session(account, name) => format!("arn:aws:sts::{}:assumed-role/job/{name}", ACCOUNTS[account]),
            Self::Provider(account) => format!("arn:aws:iam::{}:oidc-provider/{PROVIDER}", ACCOUNTS[account]),
            Self::Federated(account, name) => {
                format!("arn:aws:sts::{}:federated-user/{PROVIDER}/{name}", ACCOUNTS[account])
            }
        }
    }
}

#[derive(Debug, Clone)]
pub struct Credential {
    pub who: Who,
    pub signer: Signer,
    pub token: Option<String>,
    pub usable: bool,
    pub removed: bool,
    /// The index in [`World::credentials`] of the access key behind this credential: the key itself, or the key from which this
    /// session derives.
    pub key: usize,
    /// The users, roles and providers whose revocation ends this session.
    pub ancestors: Vec<Who>,
    /// Whether it is a session that another session created.
    pub chained: bool,
    /// Each session policy, and whether it was inherited from a parent session.
    pub policies: Vec<(Policy, bool)>,
    /// The subject of the token from which this session derives.
    pub subject: Option<&'static str>,
    /// The session tag `team`.
    pub team: Option<&'static str>,
}

#[derive(Debug, Clone, Default)]
pub struct Holder {
    pub inline: Policy,
    /// Whether the account's managed policy is attached.
    pub attached: bool,
    pub in_group: bool,
    /// The tag `team`.
    pub team: Option<&'static str>,
}

#[derive(Debug, Clone, Default)]
pub struct Account {
    pub holders: [Holder; 4],
    /// The versions of its managed policy.
    pub managed: [Policy; 3],
    pub default_version: usize,
    pub trust: Policy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grantee {
    Everyone,
    Authenticated,
    Account(usize),
}

/// An ACL. Permissions are named as in `x-amz-grant-*` headers, and grants to the owner are omitted.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Acl {
    pub owner: usize,
    pub grants: BTreeSet<(Grantee, &'static str)>,
}

/// The ids of a version. All values compare as equal, because the model cannot predict them.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    pub version_id: String,
    pub position: String,
}

impl PartialEq for Identity {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Version {
    pub identity: Identity,
    pub marker: bool,
    pub acl: Acl,
    pub tags: Tags,
    /// Whether it is under governance retention.
    pub retained: bool,
    pub held: bool,
    /// Whether this version is a placeholder for an object that may have any tags.
    pub has_unknown_tags: bool,
}

/// The versions of each key, newest first.
pub type Objects = BTreeMap<&'static str, Vec<Version>>;

/// What can be read back from a bucket's rows, apart from its policy.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Stored {
    pub acl: Acl,
    pub block: PublicAccessBlock,
    pub ownership: Option<Ownership>,
    pub objects: Objects,
}

#[derive(Debug, Clone)]
pub struct Upload {
    pub id: String,
    pub key: &'static str,
    pub initiator: Who,
    pub object: Version,
}

#[derive(Debug, Clone, Default)]
pub struct Bucket {
    pub stored: Stored,
    pub policy: Policy,
    /// The objects in the snapshot `old`.
    pub past: Objects,
    /// The last known live state of each version that is in the snapshot, keyed by `identity.position`.
    pub last: BTreeMap<String, Version>,
    pub uploads: Vec<Upload>,
}

#[derive(Debug, Clone, Default)]
pub struct World {
    pub accounts: [Account; 3],
    /// The root keys in the order of [`ACCOUNTS`], the anonymous caller, the keys of users, and then sessions.
    pub credentials: Vec<Credential>,
    pub buckets: [Bucket; 2],
}

#[derive(Debug, Clone, Default)]
pub struct Place {
    pub bucket: usize,
    /// Whether the bucket is named by the alias of its snapshot.
    pub past: bool,
    pub key: Option<&'static str>,
    pub version: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AclHeader {
    Canned(&'static str),
    Grant(Grantee, &'static str),
}

/// The token of AssumeRoleWithWebIdentity.
#[derive(Debug, Clone, Copy)]
pub struct Login {
    pub subject: &'static str,
    /// The account whose identity provider signed the token.
    pub signed_by: usize,
    pub has_role: bool,
}

#[derive(Debug, Clone)]
pub struct AdminCall {
    pub method: &'static str,
    /// Relative to `/.cairn/v1/`, unless it starts with a slash.
    pub path: &'static str,
    pub action: String,
    pub parameters: serde_json::Value,
}

/// A request to S3, IAM, STS or an admin API. Each operation uses some of the fields.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub operation: &'static str,
    /// An index into [`World::credentials`].
    pub caller: usize,
    pub presigned: bool,
    /// Whether the request is passed to the gateway without a connection, so that it has no source address.
    pub direct: bool,
    pub referer: Option<&'static str>,
    pub place: Place,
    pub source: Option<Place>,
    pub acl: Option<AclHeader>,
    pub tags: Option<Tags>,
    pub retain: bool,
    pub hold: bool,
    pub bypass: bool,
    pub if_match: bool,
    pub large: bool,
    pub prefix: Option<&'static str>,
    pub max_keys: Option<u32>,
    pub upload: Option<String>,
    /// For DeleteObjects, a rename or a commit: one equivalent single-key request for each key that it affects.
    pub members: Vec<Request>,
    pub policy: Policy,
    pub block: PublicAccessBlock,
    pub ownership: Option<Ownership>,
    /// For IAM and STS: the target account. `holder` indexes [`HOLDERS`], and `index` is a policy version or a credential.
    pub account: usize,
    pub holder: usize,
    pub index: usize,
    pub enable: bool,
    pub login: Option<Login>,
    pub admin: Option<AdminCall>,
    /// The value of the tag `team`. It also serves as the name of a role session.
    pub team: Option<&'static str>,
}

impl Place {
    pub fn arn(&self) -> String {
        format!("arn:aws:s3:::{}{}", BUCKETS[self.bucket], self.key.map(|key| format!("/{key}")).unwrap_or_default())
    }

    pub fn find<'a>(&self, objects: &'a Objects) -> Option<&'a Version> {
        let mut versions = objects.get(self.key?)?.iter();
        versions.find(|it| self.version.as_ref().is_none_or(|id| *id == it.identity.version_id))
    }
}

impl World {
    /// The object at a place, unless it is missing or a delete marker.
    pub fn object(&self, place: &Place) -> Option<&Version> {
        let bucket = &self.buckets[place.bucket];
        place.find(if place.past { &bucket.past } else { &bucket.stored.objects }).filter(|version| !version.marker)
    }

    /// The principal tag `team`. A session tag takes precedence.
    pub fn team(&self, credential: &Credential) -> Option<&'static str> {
        let Who::Holder(account, holder) = credential.who.entity() else { return None };
        credential.team.or(self.accounts[account].holders[holder].team)
    }

    /// The tags that a write gives its object.
    pub fn written_tags(&self, request: &Request) -> Tags {
        let source = request.source.as_ref().filter(|_| request.operation == "CopyObject");
        request.tags.clone().or_else(|| Some(self.object(source?)?.tags.clone())).unwrap_or_default()
    }

    pub fn requested_acl(&self, request: &Request, owner: usize) -> Acl {
        let bucket_owner = Grantee::Account(self.buckets[request.place.bucket].stored.acl.owner);
        let grants = match request.acl {
            Some(AclHeader::Grant(grantee, permission)) => vec![(grantee, permission)],
            Some(AclHeader::Canned("public-read")) => vec![(Grantee::Everyone, "read")],
            Some(AclHeader::Canned("public-read-write")) => {
                vec![(Grantee::Everyone, "read"), (Grantee::Everyone, "write")]
            }
            Some(AclHeader::Canned("authenticated-read")) => vec![(Grantee::Authenticated, "read")],
            Some(AclHeader::Canned("bucket-owner-read")) => vec![(bucket_owner, "read")],
            Some(AclHeader::Canned("bucket-owner-full-control")) => vec![(bucket_owner, "full-control")],
            _ => Vec::new(),
        };
        Acl { owner, grants: grants.into_iter().filter(|grant| grant.0 != Grantee::Account(owner)).collect() }
    }

    pub fn written_object(&self, request: &Request) -> Version {
        let stored = &self.buckets[request.place.bucket].stored;
        let hands_over = request.acl == Some(AclHeader::Canned("bucket-owner-full-control"));
        let owner = match (self.credentials[request.caller].who, stored.ownership) {
            (Who::Anyone | Who::Root(0), _) | (_, Some(Ownership::OwnerEnforced)) => stored.acl.owner,
            (_, Some(Ownership::OwnerPreferred)) if hands_over => stored.acl.owner,
            (writer, _) => writer.account().unwrap(),
        };
        let (acl, tags) = (self.requested_acl(request, owner), self.written_tags(request));
        Version { acl, tags, retained: request.retain, held: request.hold, ..Version::default() }
    }

    fn add_version(&mut self, place: &Place, mut version: Version) {
        let versions = self.buckets[place.bucket].stored.objects.entry(place.key.unwrap()).or_default();
        if place.bucket != LOCKED {
            versions.clear();
            version.identity.version_id = "null".to_owned();
        }
        if place.bucket == LOCKED || !version.marker {
            versions.insert(0, version);
        }
    }

    fn end_sessions(&mut self, ends: impl Fn(&Credential) -> bool) {
        self.credentials.iter_mut().filter(|it| it.token.is_some() && ends(it)).for_each(|it| it.usable = false);
    }

    /// Applies a request that was served. New uploads and sessions are added by the caller, which has their ids.
    pub fn apply(&mut self, request: &Request) {
        let Request { place, index, enable, .. } = request;
        let Bucket { stored, past, last, .. } = &mut self.buckets[place.bucket];
        for version in stored.objects.values().flatten() {
            if past.values().flatten().any(|it| it.identity.position == version.identity.position) {
                last.insert(version.identity.position.clone(), version.clone());
            }
        }
        let written = self.written_object(request);
        let replaced_acl = self.object(place).map(|object| self.requested_acl(request, object.acl.owner));
        let bucket_acl = self.requested_acl(request, self.buckets[place.bucket].stored.acl.owner);
        let (bucket, account) = (&mut self.buckets[place.bucket], &mut self.accounts[request.account]);
        let versions = place.key.and_then(|key| bucket.stored.objects.get_mut(key));
        let is_named = |it: &Version| place.version.as_ref().is_none_or(|id| *id == it.identity.version_id);
        let holder = &mut account.holders[request.holder];
        match (request.operation, versions) {
            ("PutObject" | "PostObject" | "CopyObject", _) => self.add_version(place, written),
            ("DeleteObject", Some(versions)) if place.version.is_some() => versions.retain(|it| !is_named(it)),
            ("DeleteObject", _) => self.add_version(place, Version { marker: true, ..Version::default() }),
            ("RenameObject" | "Commit", _) => request.members.iter().for_each(|member| self.apply(member)),
            ("CompleteMultipartUpload" | "AbortMultipartUpload", _) => {
                let at = bucket.uploads.iter().position(|upload| Some(&upload.id) == request.upload.as_ref());
                let upload = bucket.uploads.remove(at.unwrap());
                if request.operation == "CompleteMultipartUpload" {
                    self.add_version(place, upload.object);
                }
            }
            (operation, Some(versions)) => match (operation, versions.iter_mut().find(|it| is_named(it))) {
                (_, Some(Version { marker: true, .. })) => {}
                ("PutObjectTagging" | "DeleteObjectTagging", Some(object)) => object.tags = written.tags,
                ("PutObjectAcl", Some(object)) => object.acl = replaced_acl.unwrap(),
                ("PutObjectRetention", Some(object)) => object.retained = request.retain,
                ("PutObjectLegalHold", Some(object)) => object.held = request.hold,
                _ => {}
            },
            ("PutBucketPolicy" | "DeleteBucketPolicy", _) => bucket.policy = request.policy.clone(),
            ("PutBucketAcl", _) => bucket.stored.acl = bucket_acl,
            ("PutPublicAccessBlock" | "DeletePublicAccessBlock", _) => bucket.stored.block = request.block,
            ("PutBucketOwnershipControls" | "DeleteBucketOwnershipControls", _) => {
                bucket.stored.ownership = request.ownership;
            }
            ("PutPolicy", _) => holder.inline = request.policy.clone(),
            ("AttachPolicy", _) => holder.attached = *enable,
            ("AddUserToGroup", _) => holder.in_group = *enable,
            ("Tag", _) => holder.team = request.team,
            ("SetDefaultPolicyVersion", _) => account.default_version = *index,
            ("UpdateAssumeRolePolicy", _) => account.trust = request.policy.clone(),
            ("RevokeSessions", _) => {
                self.end_sessions(|it| it.ancestors.contains(&Who::Holder(request.account, request.holder)));
            }
            ("RevokeOpenIDConnectProviderSessions", _) => {
                self.end_sessions(|it| it.ancestors.contains(&Who::Provider(request.account)));
            }
            ("UpdateAccessKey" | "DeleteAccessKey", _) => {
                let key = &mut self.credentials[*index];
                (key.usable, key.removed) = (*enable, request.operation == "DeleteAccessKey");
                self.end_sessions(|it| it.key == *index && !enable);
            }
            _ => {}
        }
    }
}
