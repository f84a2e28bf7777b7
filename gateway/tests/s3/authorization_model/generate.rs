//! Random policies and requests.

use std::sync::Arc;

use cairn_core::Entropy as _;
use cairn_core::entropy::SeededEntropy;
use cairn_state_machine::rows::config::{Ownership, PublicAccessBlock};

use super::admin::through_admin_api;
use super::reference::action;
use super::world::{
    ACCOUNTS, ANONYMOUS, AclHeader, BUCKETS, Condition, Grantee, KEYS, LOCKED, List, Place, Policy, ROLE, Request,
    Statement, Tags, Who, World,
};

/// The operations that change who may do what. IAM names omit the kind of entity: `PutPolicy`, not `PutUserPolicy`.
pub const CHANGES: &str = "PutBucketPolicy DeleteBucketPolicy PutBucketAcl PutPublicAccessBlock DeletePublicAccessBlock
    PutBucketOwnershipControls DeleteBucketOwnershipControls PutObject DeleteObject PutObjectTagging DeleteObjectTagging
    PutObjectAcl PutObjectRetention PutObjectLegalHold PutPolicy AttachPolicy AddUserToGroup Tag SetDefaultPolicyVersion
    UpdateAssumeRolePolicy UpdateAccessKey DeleteAccessKey";

/// `Configuration` stands for every operation on a bucket's configuration that does not affect access. The `Admin` operations
/// stand for the endpoints of the admin API.
pub const OTHERS: &str = "GetObject HeadObject GetObjectAttributes GetObjectTagging GetObjectAcl GetObjectRetention
    GetObjectLegalHold PostObject CopyObject RenameObject DeleteObjects Commit CreateMultipartUpload UploadPart UploadPartCopy
    ListParts CompleteMultipartUpload AbortMultipartUpload HeadBucket ListObjects ListObjectsV2 ListObjectVersions
    ListMultipartUploads GetChanges GetBucketAcl Configuration AssumeRole GetSessionToken AssumeRoleWithWebIdentity
    AdminCluster AdminIdentity AdminHistory";

const ACTIONS: &str =
    "* s3:* s3:* cairn:* iam:* sts:* s3:Get* s3:Put* s3:List* s3:Delete* s3:*Object s3:*Version* s3:*Tagging
    s3:???Object* s3:*Acl s3:*Bucket* s3:*Configuration S3:getobject s3:GetObject s3:PutObject s3:GetObjectTagging
    s3:PutObjectTagging s3:PutObjectAcl s3:DeleteObject s3:ListBucket s3:PutObjectRetention s3:PutObjectLegalHold
    s3:BypassGovernanceRetention cairn:ReadHistory cairn:Get* cairn:ManageAccount sts:TagSession";

const KEY_PATTERNS: &str = "* * * ann/* ???/a */b x X ${aws:username}/* ${aws:PrincipalTag/team}/* ${aws:Referer}";

/// The conditions to choose from, as lines of `key | operators | values`. Any key may also get the operator `Null`.
const CONDITIONS: &str = "
    s3:prefix | StringEquals StringNotEquals StringLike StringNotLike | ann/ ann/* red/* * ${aws:username}/*
    s3:max-keys | NumericLessThan | 10
    s3:VersionId | StringEquals StringNotEquals | null {version} {version}
    s3:ExistingObjectTag/level | StringEquals StringNotEquals | red blue ${aws:PrincipalTag/team}
    s3:ExistingObjectTag/level | StringEquals StringNotLike | red bl*
    s3:RequestObjectTag/level | StringEquals StringNotEquals | red blue ${aws:PrincipalTag/team}
    s3:RequestObjectTagKeys | StringEquals StringNotEquals | level extra
    s3:x-amz-acl | StringEquals StringNotEquals StringLike | private public-* bucket-owner-full-control
    aws:username | StringEquals StringNotEquals | ann bob Ann
    aws:PrincipalTag/team | StringEquals StringNotEquals | red blue
    aws:PrincipalAccount | StringEquals StringNotEquals | {account} ${aws:ResourceAccount}
    aws:PrincipalArn | ArnLike ArnNotLike | arn:aws:iam::*:user/ann arn:aws:iam::*:role/* arn:aws:iam::{account}:*
    aws:PrincipalType | StringEquals StringNotEquals | Anonymous Account User AssumedRole FederatedUser
    jwt:sub | StringEquals StringNotEquals | ann bob
    aws:ResourceAccount | StringEquals StringNotEquals | {account}
    aws:Referer | StringEquals StringNotLike | x *
    aws:SourceIp | IpAddress IpAddress NotIpAddress | 127.0.0.0/8 10.0.0.0/8
    aws:CurrentTime | DateLessThan | 2000-01-01T00:00:00Z 2200-01-01T00:00:00Z";

const TRUST_CONDITION: &str = "idp.test:sub | StringEquals StringNotEquals | ann bob";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Scope {
    Identity,
    Bucket(usize),
    Trust,
}

pub struct Generator(pub Arc<SeededEntropy>);

impl Generator {
    pub fn below(&self, bound: usize) -> usize {
        (self.0.next_u64() % bound as u64) as usize
    }

    pub fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T>(&self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }

    pub fn word(&self, words: &'static str) -> &'static str {
        self.pick(words.split_whitespace()).unwrap()
    }

    fn some<T>(&self, most: usize, item: impl Fn() -> T) -> Vec<T> {
        (0..=self.below(most)).map(|_| item()).collect()
    }

    fn condition(&self, world: &World, scope: Scope) -> Condition {
        let rows = if scope == Scope::Trust && self.one_in(3) { TRUST_CONDITION } else { CONDITIONS };
        let row = self.pick(rows.trim().lines()).unwrap().split('|').map(str::trim).collect::<Vec<_>>();
        let (key, is_null) = (row[0], self.one_in(8));
        let versions =
            world.buckets[LOCKED].stored.objects.values().flatten().map(|it| it.identity.version_id.as_str());
        let version = self.pick(versions.filter(|id| !id.is_empty())).unwrap_or("null");
        let value = || {
            self.word(row[2]).replace("{version}", version).replace("{account}", &ACCOUNTS[self.below(3)].to_string())
        };
        let has_many = key.ends_with("TagKeys") && !is_null;
        Condition {
            quantifier: if has_many { self.word("ForAnyValue: ForAllValues:") } else { "" },
            operator: if is_null { "Null" } else { self.word(row[1]) },
            if_exists: !is_null && !has_many && self.one_in(4),
            key,
            values: if is_null { vec![self.one_in(2).to_string()] } else { self.some(2, value) },
        }
    }

    /// A policy that starts with a broad `Allow` in most cases, and often names the caller and the action of `focus`.
    pub fn policy(&self, world: &World, scope: Scope, focus: Option<&Request>) -> Policy {
        let principal = || {
            if scope == Scope::Trust && self.one_in(3) {
                return Who::Provider(focus.filter(|_| !self.one_in(4)).map_or(self.below(3), |it| it.account));
            }
            let caller = focus.map(|request| world.credentials[request.caller].who).filter(|_| !self.one_in(3));
            let account = caller.and_then(Who::account).unwrap_or_else(|| self.below(3));
            let others = [Who::Anyone, Who::Root(account), Who::Holder(account, self.pick([0, 1, ROLE]).unwrap())];
            self.pick(others.into_iter().chain(caller).chain([Who::Session(account, "red")])).unwrap()
        };
        let action = || loop {
            let name = match focus.filter(|_| self.one_in(2)) {
                _ if scope == Scope::Trust => {
                    return self.word("sts:* sts:AssumeRole sts:AssumeRoleWithWebIdentity sts:TagSession").to_owned();
                }
                Some(request) => action(self.pick(&request.members).filter(|_| self.one_in(2)).unwrap_or(request)),
                None => self.word(ACTIONS).to_owned(),
            };
            if scope == Scope::Identity || name == "*" || name.to_lowercase().starts_with("s3:") {
                return name;
            }
        };
        let resource = || {
            let bucket =
                if let Scope::Bucket(bucket) = scope { BUCKETS[bucket] } else { self.word("plain locked * l*") };
            match self.below(8) {
                0 if scope == Scope::Identity => {
                    format!("arn:aws:iam::*:{}", self.word("user/${aws:username} role/* *"))
                }
                0 | 1 => "*".to_owned(),
                2 | 3 => format!("arn:aws:s3:::{bucket}"),
                _ => format!("arn:aws:s3:::{bucket}/{}", self.word(KEY_PATTERNS)),
            }
        };
        let statement = |is_broad: bool| {
            let allow = is_broad || !self.one_in(3);
            let list = |item: &dyn Fn() -> String, everything: &str| match is_broad || self.one_in(5) {
                true => List { negated: false, items: vec![everything.to_owned()] },
                false => List { negated: self.one_in(6), items: self.some(3, item) },
            };
            let negated = !allow && matches!(scope, Scope::Bucket(_)) && self.one_in(4);
            let mut principals = List { negated, items: self.some(3, principal) };
            let mut resources = list(&resource, "*");
            let mut conditions = self.some(2, || self.condition(world, scope));
            conditions.dedup_by_key(|condition| condition.key);
            conditions.retain(|_| self.one_in(if is_broad { 4 } else { 2 }));
            match scope {
                Scope::Identity => principals.items.clear(),
                Scope::Trust => resources.items.clear(),
                Scope::Bucket(_) => {}
            }
            let actions = list(&action, if scope == Scope::Trust { "sts:*" } else { "*" });
            Statement { allow, principals, actions, resources, conditions }
        };
        let is_broad = !self.one_in(3);
        (0..=self.below(3)).map(|number| statement(is_broad && number == 0)).collect::<Vec<_>>().into()
    }

    fn tags(&self) -> Tags {
        let extra = self.one_in(4).then(|| ("extra".to_owned(), "1".to_owned()));
        extra.into_iter().chain([("level".to_owned(), self.word("red blue").to_owned())]).collect()
    }

    fn acl(&self, is_of_object: bool, canned_only: bool) -> AclHeader {
        match self.below(if canned_only { 3 } else { 6 }) {
            0 if is_of_object => AclHeader::Canned(self.word("bucket-owner-read bucket-owner-full-control")),
            0..3 => AclHeader::Canned(self.word("private private public-read public-read-write authenticated-read")),
            _ => {
                let grantee = self.pick([Grantee::Everyone, Grantee::Authenticated]).filter(|_| self.one_in(4));
                let permission = self.word(if is_of_object {
                    "read read-acp write-acp full-control"
                } else {
                    "read write write read-acp write-acp full-control"
                });
                AclHeader::Grant(grantee.unwrap_or(Grantee::Account(self.below(3))), permission)
            }
        }
    }

    /// Makes `place` name a version in half of the cases.
    fn with_version(&self, world: &World, place: Place) -> Place {
        let bucket = &world.buckets[place.bucket];
        let versions = if place.past { &bucket.past } else { &bucket.stored.objects }.get(place.key.unwrap());
        let version = self.pick(versions.into_iter().flatten()).filter(|_| self.one_in(2));
        Place { version: version.map(|it| it.identity.version_id.clone()).filter(|id| !id.is_empty()), ..place }
    }

    /// A random caller, and a key in a random bucket.
    pub fn base(&self, world: &World) -> Request {
        // Omit the cluster's root, which is never denied. Seldom pick other roots, which are rarely denied, or ended sessions,
        // which accumulate.
        let is_common = |caller: usize| caller >= ANONYMOUS && world.credentials[caller].usable;
        let callers = (1..world.credentials.len()).filter(|it| is_common(*it) || self.one_in(4));
        let callers = callers.chain([ANONYMOUS; 2]);
        Request {
            caller: self.pick(callers).unwrap(),
            presigned: self.one_in(5),
            referer: self.one_in(3).then(|| self.word("x *")),
            place: Place { bucket: self.below(2), key: self.pick(KEYS), ..Place::default() },
            account: self.below(3),
            ..Request::default()
        }
    }

    /// Completes `base` to a request for an operation. Returns `None` if the operation does not suit the caller or the place.
    #[expect(clippy::too_many_lines, reason = "one arm per operation")]
    pub fn request(
        &self,
        world: &World,
        operation: &'static str,
        base: &Request,
        focus: Option<&Request>,
    ) -> Option<Request> {
        let mut request = Request { operation, ..base.clone() };
        let (place, caller) = (base.place.clone(), &world.credentials[base.caller]);
        let (is_locked, whole) = (place.bucket == LOCKED, Place { key: None, ..base.place.clone() });
        let any_source = || {
            let source = Place { bucket: self.below(2), past: self.one_in(4), key: self.pick(KEYS), version: None };
            // The id of a delete marker is not a valid copy source. If one was picked, copy from the key without a version id.
            Some(self.with_version(world, source.clone())).filter(|it| world.object(it).is_some()).or(Some(source))
        };
        let other_key = |offset: usize| {
            let at = KEYS.iter().position(|key| Some(*key) == place.key).unwrap();
            Request { place: Place { key: Some(KEYS[(at + offset) % KEYS.len()]), ..place.clone() }, ..base.clone() }
        };
        if (operation.ends_with("Retention") || operation.ends_with("LegalHold")) && !is_locked {
            return None;
        }
        match operation {
            "AssumeRoleWithWebIdentity" => return Some(self.login(world, request)),
            "AdminCluster" => return self.cluster_request(request),
            "AdminHistory" => return self.history_request(request),
            "AdminIdentity" => return self.admin_identity_request(world, request),
            "PutObject" | "PostObject" | "CopyObject" | "CreateMultipartUpload" => {
                request.acl = self.one_in(3).then(|| self.acl(true, operation == "PostObject"));
                request.tags = self.one_in(2).then(|| self.tags());
                (request.retain, request.hold) = (is_locked && self.one_in(3), is_locked && self.one_in(5));
                request.source = any_source().filter(|_| operation == "CopyObject");
                request.if_match = matches!(operation, "PutObject" | "CopyObject") && self.one_in(5);
                request.large = operation == "PutObject" && request.direct && self.one_in(4);
            }
            "DeleteObject" => {
                request.place = self.with_version(world, place);
                (request.bypass, request.if_match) = (is_locked && self.one_in(2), self.one_in(5));
            }
            "DeleteObjects" => {
                (request.place, request.bypass) = (whole, is_locked && self.one_in(3));
                for offset in 0..=self.below(2) {
                    let member = self.request(world, "DeleteObject", &other_key(offset), None)?;
                    request.members.push(Request { bypass: request.bypass, ..member });
                }
            }
            "RenameObject" => {
                let delete = Request { operation: "DeleteObject", ..other_key(1 + self.below(3)) };
                request.source = Some(delete.place.clone());
                request.members = vec![Request { operation: "CopyObject", ..request.clone() }, delete];
            }
            "Commit" => {
                for offset in 0..=self.below(2) {
                    // Only the first member may be a copy. The server reads all sources before it applies any member, but the
                    // model applies the members in order.
                    let operations =
                        if offset == 0 { "CopyObject PutObject" } else { "PutObject DeleteObject HeadObject" };
                    let mut member = self.request(world, self.word(operations), &other_key(offset), None)?;
                    member.acl.take_if(|acl| matches!(acl, AclHeader::Grant(..)));
                    if member.operation == "HeadObject" {
                        (member.place, member.if_match) = (other_key(offset).place, true);
                    }
                    request.members.push(Request { retain: false, hold: false, bypass: false, ..member });
                }
                request.place = whole;
            }
            "UploadPart" | "UploadPartCopy" | "ListParts" | "CompleteMultipartUpload" | "AbortMultipartUpload" => {
                let upload = self.pick(&world.buckets[place.bucket].uploads)?;
                (request.place.key, request.upload) = (Some(upload.key), Some(upload.id.clone()));
                request.source = any_source().filter(|_| operation == "UploadPartCopy");
                request.large = operation == "UploadPart" && request.direct && self.one_in(4);
            }
            "ListObjects" | "ListObjectsV2" | "ListObjectVersions" | "ListMultipartUploads" | "GetChanges" => {
                let lists_objects = operation.starts_with("ListObject");
                request.place = Place { past: lists_objects && self.one_in(4), ..whole };
                request.prefix = self.pick([None, Some(""), Some("ann/"), Some("bob/a"), Some("red/")])?;
                request.max_keys = self.pick([None, Some(5), Some(50)])?.filter(|_| lists_objects);
            }
            _ if operation.contains("Object") => {
                let past = (operation.starts_with("Get") || operation == "HeadObject") && self.one_in(4);
                request.place = self.with_version(world, Place { past, ..place });
                match operation {
                    "PutObjectTagging" => request.tags = Some(self.tags()),
                    "PutObjectAcl" => request.acl = Some(self.acl(true, false)),
                    "PutObjectRetention" => (request.retain, request.bypass) = (self.one_in(2), self.one_in(2)),
                    "PutObjectLegalHold" => request.hold = self.one_in(3),
                    _ => {}
                }
            }
            _ if operation.contains("Bucket") || operation.ends_with("Block") || operation == "Configuration" => {
                request.place = whole;
                match operation {
                    "Configuration" => request.operation = *self.pick(&*super::wire::CONFIGURATIONS)?,
                    "PutBucketPolicy" => request.policy = self.policy(world, Scope::Bucket(place.bucket), focus),
                    "PutBucketAcl" => request.acl = Some(self.acl(false, false)),
                    "PutPublicAccessBlock" => {
                        let [block_acls, ignore_acls, block_policy, restrict] = [(); 4].map(|()| self.one_in(3));
                        request.block = PublicAccessBlock { block_acls, ignore_acls, block_policy, restrict };
                    }
                    "PutBucketOwnershipControls" => {
                        request.ownership =
                            self.pick([Ownership::OwnerEnforced, Ownership::OwnerPreferred, Ownership::Writer]);
                    }
                    _ => {}
                }
            }
            _ => {
                let own_account = caller.who.account()?;
                request.account = if operation == "AssumeRole" && self.one_in(2) { base.account } else { own_account };
                (request.place, request.presigned) = (Place::default(), false);
                let request = self.identity_request(world, request, focus)?;
                return Some(if operation.starts_with("Revoke") { through_admin_api(world, request) } else { request });
            }
        }
        request.if_match &= world.object(&request.place).is_some();
        Some(request)
    }

    pub fn identity_request(&self, world: &World, mut request: Request, focus: Option<&Request>) -> Option<Request> {
        let (account, caller) = (&world.accounts[request.account], &world.credentials[request.caller]);
        let focused = focus.map(|focus| world.credentials[focus.caller].who.entity()).filter(|_| !self.one_in(4));
        request.holder = if let Some(Who::Holder(_, holder)) = focused { holder } else { self.below(4) };
        let holder = &account.holders[request.holder];
        match request.operation {
            "PutPolicy" => request.policy = self.policy(world, Scope::Identity, focus),
            "AttachPolicy" => request.enable = !holder.attached,
            "AddUserToGroup" if request.holder < 2 => request.enable = !holder.in_group,
            "Tag" | "RevokeSessions" if request.holder != 2 => request.team = Some(self.word("red blue")),
            "SetDefaultPolicyVersion" => request.index = self.below(3),
            "UpdateAssumeRolePolicy" => {
                (request.holder, request.policy) = (ROLE, self.policy(world, Scope::Trust, focus))
            }
            "UpdateAccessKey" | "DeleteAccessKey" => {
                let owner = Who::Holder(request.account, request.holder);
                let keys = world.credentials.iter().filter(|it| it.who == owner && it.token.is_none() && !it.removed);
                let is_deletion = request.operation == "DeleteAccessKey";
                let key = self.pick(keys.skip(usize::from(is_deletion)))?;
                (request.index, request.enable) = (key.key, !key.usable && !is_deletion);
            }
            "ListAccessKeys" | "CreateAccessKey" if request.holder < 2 => {}
            "GetOpenIDConnectProvider" | "RevokeOpenIDConnectProviderSessions" => {}
            "GetSessionToken" if caller.token.is_some() => return None,
            "AssumeRole" | "GetSessionToken" => {
                request.holder = ROLE;
                request.team =
                    self.pick([None, None, Some("red"), Some("blue")])?.filter(|_| request.operation == "AssumeRole");
                if self.one_in(2) {
                    request.policy = self.policy(world, Scope::Identity, None);
                }
            }
            _ => return None,
        }
        Some(request)
    }

    /// A change by a root that may affect the decision on `focus`.
    pub fn change(&self, world: &World, focus: &Request) -> Option<Request> {
        let weighted =
            "PutBucketPolicy PutBucketPolicy PutBucketPolicy PutPolicy PutPolicy PutPolicy PutBucketAcl RevokeSessions
            RevokeOpenIDConnectProviderSessions";
        let operation = self.word(if self.one_in(2) { CHANGES } else { weighted });
        let target = self.pick(&focus.members).unwrap_or(focus);
        let near = target.source.as_ref().filter(|_| self.one_in(2)).unwrap_or(&target.place);
        let place = Place { bucket: near.bucket, key: near.key.or(self.pick(KEYS)), ..Place::default() };
        let is_of_s3 = ["Object", "Bucket", "Block"].iter().any(|part| operation.contains(part));
        let account = world.credentials[focus.caller].who.account().filter(|_| operation != "UpdateAssumeRolePolicy");
        let caller = if is_of_s3 { 0 } else { account.unwrap_or(focus.account) };
        let base = Request { caller, place, direct: focus.direct, ..Request::default() };
        self.request(world, operation, &base, Some(focus)).map(|change| Request { large: false, ..change })
    }
}
