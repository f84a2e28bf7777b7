//! The reference evaluator. It is written from AWS's description of policy evaluation and from Cairn's documents, and must not
//! borrow from the code under test. Where those leave a result open, it is [`Truth::Maybe`].

mod admin;

use std::ops::{BitAnd, BitOr, Not};

use cairn_state_machine::rows::config::Ownership;

use self::Truth::{Maybe, No, Yes};
use super::world::{
    ACCOUNTS, Acl, AclHeader, Condition, GROUP, Grantee, HOLDERS, List, Login, Place, Policy, ROLE, Request, Statement,
    Tags, Version, Who, World,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Truth {
    No,
    Maybe,
    Yes,
}

impl From<bool> for Truth {
    fn from(value: bool) -> Self {
        if value { Yes } else { No }
    }
}

impl Not for Truth {
    type Output = Self;
    fn not(self) -> Self {
        [Yes, Maybe, No][self as usize]
    }
}

impl<T: Into<Self>> BitAnd<T> for Truth {
    type Output = Self;
    fn bitand(self, other: T) -> Self {
        self.min(other.into())
    }
}

impl<T: Into<Self>> BitOr<T> for Truth {
    type Output = Self;
    fn bitor(self, other: T) -> Self {
        self.max(other.into())
    }
}

fn any<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Truth) -> Truth {
    items.into_iter().fold(No, |found, item| if found == Yes { Yes } else { found | test(item) })
}

fn all<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Truth) -> Truth {
    !any(items, |item| !test(item))
}

/// Looks up a condition key's values: an empty list if the key is absent, and `None` if the documentation leaves it open.
type Keys<'a> = &'a dyn Fn(&str) -> Option<Vec<String>>;

fn matches(pattern: &str, text: &str, wildcards: bool, keys: Keys<'_>) -> Truth {
    let then = |pattern, text: Option<&str>| text.map_or(No, |text| matches(pattern, text, wildcards, keys));
    if let Some((key, rest)) = pattern.strip_prefix("${").and_then(|rest| rest.split_once('}')) {
        return keys(key).map_or(Maybe, |values| any(values, |value| then(rest, text.strip_prefix(&value))));
    }
    match pattern.chars().next() {
        None => text.is_empty().into(),
        Some('*') if wildcards && pattern.len() == 1 => Yes,
        Some('*') if wildcards => any(0..=text.len(), |skipped| then(&pattern[1..], text.get(skipped..))),
        Some('?') if wildcards => then(&pattern[1..], text.get(1..)),
        Some(letter) => then(&pattern[1..], text.strip_prefix(letter)),
    }
}

fn holds(condition: &Condition, keys: Keys<'_>) -> Truth {
    let Some(actual) = keys(condition.key) else { return Maybe };
    let (operator, negated) = (condition.operator.replace("Not", ""), condition.operator.contains("Not"));
    if operator == "Null" {
        return condition.values.contains(&actual.is_empty().to_string()).into();
    }
    let test = |actual: &String| {
        let number = |text: &str| text.parse::<u64>().unwrap();
        let found = any(&condition.values, |value| match operator.as_str() {
            "StringEquals" | "Bool" => matches(value, actual, false, keys),
            "StringLike" | "ArnLike" => matches(value, actual, true, keys),
            "NumericLessThan" => (number(actual) < number(value)).into(),
            // The times are all in UTC, and the networks all have a prefix of 8 bits.
            "DateLessThan" => (actual < value).into(),
            "IpAddress" => (actual.split('.').next() == value.split('.').next()).into(),
            other => panic!("unknown operator {other}"),
        });
        if negated { !found } else { found }
    };
    match condition.quantifier {
        "ForAllValues:" => all(&actual, test),
        "" if actual.is_empty() => (negated || condition.if_exists).into(),
        _ => any(&actual, test),
    }
}

fn covers<T>(list: &List<T>, test: impl FnMut(&T) -> Truth) -> Truth {
    let found = any(&list.items, test);
    if list.negated || list.items.is_empty() { !found } else { found }
}

/// Whether a statement uses a condition key that describes the caller. In an inherited session policy, the reference treats the
/// result of such a statement as unknown.
fn describes_caller(statement: &Statement) -> bool {
    let values = statement.conditions.iter().flat_map(|it| &it.values).chain(&statement.resources.items);
    let mut texts = values.map(String::as_str).chain(statement.conditions.iter().map(|it| it.key));
    texts.any(|text| ["aws:Principal", "aws:username", "jwt:"].iter().any(|key| text.contains(key)))
}

fn is_public(policy: &Policy) -> bool {
    let restricts = |it: &Condition| it.operator == "IpAddress" && !it.if_exists;
    policy
        .iter()
        .any(|it| it.allow && it.principals.items.contains(&Who::Anyone) && !it.conditions.iter().any(restricts))
}

/// One action on one resource that a request needs.
#[derive(Debug, Clone)]
struct Need<'a> {
    action: String,
    /// The request that needs the action. The resource is `place`, which may differ from `request.place`.
    request: &'a Request,
    place: &'a Place,
    object: Option<&'a Version>,
    /// Whether the request's headers describe another object, as they do for the source of a copy.
    indirect: bool,
    prefix: Option<&'a str>,
}

impl<'a> Need<'a> {
    fn new(action: &str, request: &'a Request, place: &'a Place) -> Self {
        Self { action: action.to_owned(), request, place, object: None, indirect: false, prefix: None }
    }
}

/// The result of evaluating the policies for one [`Need`].
struct Findings {
    denied: Truth,
    /// Whether the identity policies allow the action.
    identity: Truth,
    /// Whether the resource policy allows the action to the caller itself. `to_account` is the same for the caller's account.
    to_caller: Truth,
    to_account: Truth,
    /// Whether the resource policy names the caller's session. If so, no session policy has to allow the action, unless the
    /// session derives from another session.
    to_session: Truth,
    /// Whether every session policy allows the action.
    session: Truth,
}

impl World {
    fn resource_account(&self, need: &Need<'_>) -> usize {
        let is_of_identity = need.action.starts_with("iam:") || need.action.starts_with("sts:");
        if is_of_identity || need.request.operation == "AdminCluster" {
            need.request.account
        } else {
            self.buckets[need.place.bucket].stored.acl.owner
        }
    }

    fn condition_key(&self, need: &Need<'_>, key: &str) -> Option<Vec<String>> {
        let (request, credential) = (need.request, &self.credentials[need.request.caller]);
        let who = credential.who;
        let level = |tags: &Tags| tags.iter().find(|tag| tag.0 == "level").map(|tag| tag.1.clone());
        let value = match (key, who.entity()) {
            ("aws:username", Who::Holder(_, holder)) if holder != ROLE => Some(HOLDERS[holder].1.to_owned()),
            ("aws:PrincipalTag/team", _) => self.team(credential).map(str::to_owned),
            ("aws:username", _) | ("aws:PrincipalArn", Who::Anyone) => None,
            ("aws:PrincipalArn", entity) => Some(entity.arn()),
            ("aws:PrincipalAccount", _) => {
                Some(who.account().map_or("anonymous".into(), |it| ACCOUNTS[it].to_string()))
            }
            ("aws:PrincipalType", Who::Anyone) => Some("Anonymous".to_owned()),
            ("aws:PrincipalType", Who::Root(_)) => Some("Account".to_owned()),
            ("aws:PrincipalType", Who::Holder(_, ROLE)) => Some("AssumedRole".to_owned()),
            ("aws:PrincipalType", Who::Federated(..)) => Some("FederatedUser".to_owned()),
            ("aws:PrincipalType", _) => Some("User".to_owned()),
            ("aws:ResourceAccount", _) => Some(ACCOUNTS[self.resource_account(need)].to_string()),
            ("jwt:sub", _) if credential.chained && credential.subject.is_some() => return None,
            ("jwt:sub", _) => credential.subject.map(str::to_owned),
            ("idp.test:sub", _) => request.login.map(|login| login.subject.to_owned()),
            ("aws:Referer", _) => request.referer.map(str::to_owned),
            ("aws:SourceIp", _) => (!request.direct).then(|| "127.0.0.1".to_owned()),
            ("aws:SecureTransport", _) => Some("false".to_owned()),
            ("aws:CurrentTime", _) => Some("2050".to_owned()),
            ("s3:prefix", _) => need.prefix.map(str::to_owned),
            ("s3:max-keys", _) => request.max_keys.map(|count| count.to_string()),
            ("s3:VersionId", _) => need.place.version.clone(),
            ("s3:ExistingObjectTag/level", _) if need.object.is_some_and(|it| it.has_unknown_tags) => return None,
            ("s3:ExistingObjectTag/level", _) => need.object.and_then(|object| level(&object.tags)),
            _ if need.indirect => return None,
            ("s3:x-amz-acl", _) => match request.acl {
                Some(AclHeader::Canned(name)) => Some(name.to_owned()),
                _ => None,
            },
            ("s3:RequestObjectTag/level", _) => level(&self.written_tags(request)),
            ("s3:RequestObjectTagKeys", _) => {
                return Some(self.written_tags(request).into_iter().map(|tag| tag.0).collect());
            }
            _ => panic!("unknown condition key {key}"),
        };
        Some(Vec::from_iter(value))
    }

    pub fn identity_policies(&self, who: Who) -> Vec<&Policy> {
        let (account, holder) = match who.entity() {
            Who::Holder(account, holder) => (account, holder),
            Who::Federated(account, "ann") => (account, GROUP),
            Who::Federated(account, "bob") => {
                let account = &self.accounts[account];
                return vec![&account.managed[account.default_version]];
            }
            _ => return Vec::new(),
        };
        let account = &self.accounts[account];
        let (own, managed) = (&account.holders[holder], &account.managed[account.default_version]);
        let holders = [own].into_iter().chain(own.in_group.then_some(&account.holders[GROUP]));
        holders.flat_map(|it| [&it.inline].into_iter().chain(it.attached.then_some(managed))).collect()
    }

    fn examine(&self, need: &Need<'_>, resource: &str, resource_policy: &[Statement]) -> Findings {
        let credential = &self.credentials[need.request.caller];
        let (who, action) = (credential.who, need.action.to_lowercase());
        // In the policies of another account, a condition on a JWT claim is true in every `Deny` and false in every `Allow`.
        let has_foreign_claims =
            credential.subject.is_some() && !credential.chained && who.account() != Some(self.resource_account(need));
        let says = |policy: &[Statement], allow: bool, inherited: bool, names: &dyn Fn(&List<Who>) -> bool| {
            let keys = |key: &str| self.condition_key(need, key);
            any(policy.iter().filter(|it| it.allow == allow && names(&it.principals)), |statement| {
                if covers(&statement.actions, |pattern| matches(&pattern.to_lowercase(), &action, true, &keys)) == No {
                    return No;
                }
                if inherited && describes_caller(statement) {
                    return Maybe;
                }
                covers(&statement.resources, |pattern| matches(pattern, resource, true, &keys))
                    & all(&statement.conditions, |condition| match condition.key {
                        "jwt:sub" if has_foreign_claims && !statement.principals.items.is_empty() => (!allow).into(),
                        _ => holds(condition, &keys),
                    })
            })
        };
        let caller = |list: &List<Who>| list.items.iter().any(|it| [Who::Anyone, who, who.entity()].contains(it));
        let account = |list: &List<Who>| who.account().is_some_and(|it| list.items.contains(&Who::Root(it)));
        // `NotPrincipal` with an account exempts only its root.
        let is_denied = |list: &List<Who>| if list.negated { !caller(list) } else { caller(list) || account(list) };
        let identity = |allow| any(self.identity_policies(who), |policy| says(policy, allow, false, &|_| true));
        let session = |(policy, inherited): &(Policy, bool), allow| says(policy, allow, *inherited, &|_| true);
        Findings {
            denied: identity(false)
                | any(&credential.policies, |policy| session(policy, false))
                | says(resource_policy, false, false, &is_denied),
            identity: identity(true) | matches!(who, Who::Root(_)),
            to_caller: says(resource_policy, true, false, &caller),
            to_account: says(resource_policy, true, false, &account),
            to_session: says(resource_policy, true, false, &|list| list.items.contains(&who))
                & matches!(who, Who::Session(..))
                & !credential.chained,
            session: all(&credential.policies, |policy| session(policy, true)),
        }
    }

    /// Whether one action that an S3 request needs is allowed.
    fn permits(&self, need: &Need<'_>) -> Truth {
        let (bucket, who) = (&self.buckets[need.place.bucket], self.credentials[need.request.caller].who);
        let (stored, action) = (&bucket.stored, need.action.split_once(':').unwrap().1);
        let (is_local, is_extension) = (who.account() == Some(stored.acl.owner), need.action.starts_with("cairn:"));
        let keeps_policy = who == Who::Root(stored.acl.owner) && action.ends_with("BucketPolicy");
        let policy = if who == Who::Root(0) || keeps_policy || is_extension { &[][..] } else { &bucket.policy };
        let Findings { denied, identity, to_caller, to_account, to_session, session } =
            self.examine(need, &need.place.arn(), policy);
        let upload = bucket.uploads.iter().find(|upload| Some(&upload.id) == need.request.upload.as_ref());
        let is_initiator = upload.is_some_and(|upload| upload.initiator.account() == who.account());
        let object_acl = need.object.map_or(&stored.acl, |object| &object.acl);
        let (acl, permission) = match action.replace("ObjectVersion", "Object").as_str() {
            "GetObject" | "GetObjectAttributes" => (object_acl, "read"),
            "GetObjectAcl" => (object_acl, "read-acp"),
            "PutObjectAcl" if need.request.operation == "PutObjectAcl" => (object_acl, "write-acp"),
            "PutObjectTagging" if need.request.operation == "PutObjectTagging" => (&stored.acl, ""),
            "DeleteObject" if need.place.version.is_some() => (&stored.acl, ""),
            "PutObject" | "PutObjectAcl" | "PutObjectTagging" | "DeleteObject" => (&stored.acl, "write"),
            "HeadBucket" | "ListBucket" | "ListBucketVersions" | "ListBucketMultipartUploads" => (&stored.acl, "read"),
            "GetBucketAcl" => (&stored.acl, "read-acp"),
            "PutBucketAcl" => (&stored.acl, "write-acp"),
            _ => (&stored.acl, ""),
        };
        let disabled = Acl { owner: stored.acl.owner, ..Acl::default() };
        let acl = if stored.ownership == Some(Ownership::OwnerEnforced) { &disabled } else { acl };
        let grants = |grantee| {
            let is_granted = [permission, "full-control"].iter().any(|it| acl.grants.contains(&(grantee, *it)));
            // With a write grant, the bucket's account can continue any multipart upload, and other callers only their own.
            let is_foreign_upload = permission == "write" && upload.is_some() && !is_initiator && !is_local;
            Truth::from(is_granted && !permission.is_empty() && !is_foreign_upload)
        };
        let public = (grants(Grantee::Everyone) | (grants(Grantee::Authenticated) & (who != Who::Anyone)))
            & !stored.block.ignore_acls;
        let is_restricted = !is_local && stored.block.restrict && is_public(&bucket.policy);
        let by_policy = (to_caller | to_account) & !is_restricted;
        let manages_upload = matches!(action, "AbortMultipartUpload" | "ListMultipartUploadParts");
        let granted = match who.account() {
            None => by_policy | public,
            Some(account) => {
                let by_owner = by_policy | public | grants(Grantee::Account(account)) | (account == acl.owner);
                (identity & (by_owner | (manages_upload && is_initiator))) | ((to_caller | public) & is_local)
            }
        };
        // An ACL grant on the bucket may let a caller of another account abort or list the multipart uploads that it began. The
        // reference leaves this case open.
        let as_writer = Maybe & manages_upload & is_initiator & !is_local & !stored.acl.grants.is_empty();
        !denied & (session | (to_session & is_local)) & (granted | as_writer | (who == Who::Root(0)))
    }

    /// Whether a `Deny` statement applies to one action that an S3 request needs.
    fn denies(&self, need: &Need<'_>) -> Truth {
        let is_root = self.credentials[need.request.caller].who == Who::Root(0);
        let policy = if is_root { &[][..] } else { &self.buckets[need.place.bucket].policy };
        self.examine(need, &need.place.arn(), policy).denied
    }

    /// Whether the caller may perform an action on the object at a place, which must exist.
    fn permits_existing(&self, need: &Need<'_>) -> Truth {
        let Need { place, .. } = need;
        let whole = Place { key: None, version: None, ..(*place).clone() };
        let on_bucket = |action: &str, prefix| {
            self.permits(&Need { action: action.to_owned(), place: &whole, object: None, prefix, ..need.clone() })
        };
        let history = if place.past { on_bucket("cairn:ReadHistory", None) } else { Yes };
        let Some(object) = need.object else {
            // If the object is missing, an operation on tags or locks may reveal that without the `s3:ListBucket` permission.
            if ["Tagging", "Retention", "LegalHold"].iter().any(|ending| need.action.ends_with(ending)) {
                return history & self.permits(need);
            }
            return history & on_bucket("s3:ListBucket", place.key) & (self.permits(need) | Maybe);
        };
        if !place.past {
            return self.permits(need);
        }
        let versions = &self.buckets[place.bucket].stored.objects[place.key.unwrap()];
        let now = versions.iter().find(|version| version.identity.position == object.identity.position);
        let last = self.buckets[place.bucket].last.get(&object.identity.position).unwrap_or(object);
        let mut stripped = Version { tags: Tags::new(), ..last.clone() };
        stripped.acl.grants.retain(|grant| matches!(grant.0, Grantee::Account(_)));
        let is_current = versions.first().is_some_and(|it| it.identity.position == object.identity.position);
        let by_id = Place { version: Some(object.identity.version_id.clone()), ..(*place).clone() };
        let permitted = all(now.map_or(vec![object, last, &stripped], |now| vec![object, now]), |state| {
            let named = Need { object: Some(state), ..need.clone() };
            let as_version = Need { action: versioned(&need.action, &by_id), place: &by_id, ..named.clone() };
            self.permits(&named)
                & match place.bucket {
                    _ if is_current || place.version.is_some() => Yes,
                    super::world::LOCKED => self.permits(&as_version),
                    _ => !self.denies(&as_version),
                }
        });
        // Only an administrator can read a removed version that had a lock. The model does not track administrators, so such a
        // read is `Maybe`.
        let is_open = now.is_some() || !(object.retained || object.held);
        history & permitted & (Maybe | is_open)
    }

    fn allows_s3(&self, request: &Request) -> Truth {
        let Request { operation, place, .. } = request;
        let needs_signature = operation.ends_with("OwnershipControls")
            || matches!(*operation, "CopyObject" | "CreateMultipartUpload" | "PutBucketAcl" | "PutObjectAcl");
        let who = self.credentials[request.caller].who;
        let is_foreign = who != Who::Root(0) && who.account() != Some(self.buckets[place.bucket].stored.acl.owner);
        if (needs_signature && who == Who::Anyone) || (is_foreign && operation.ends_with("BucketPolicy")) {
            return No;
        }
        let need = |action: &str, place| {
            let (object, indirect) = (self.object(place), !std::ptr::eq(place, &request.place));
            Need { action: versioned(action, place), request, place, object, indirect, prefix: request.prefix }
        };
        let also = |applies: bool, action| if applies { self.permits(&need(action, place)) } else { Yes };
        let object = self.object(place);
        let writes = matches!(*operation, "PutObject" | "PostObject" | "CopyObject" | "CreateMultipartUpload");
        let action = action(request);
        let mut verdict = match *operation {
            "RenameObject" => return all(&request.members, |member| self.authorizes(member)),
            "Commit" => all(&request.members, |member| self.authorizes(member)) & also(true, &action),
            "HeadBucket" => {
                let policy = &self.buckets[place.bucket].policy;
                let listing = self.examine(&need(&action, place), &place.arn(), policy);
                also(true, &action) | (also(true, "s3:HeadBucket") & !listing.denied)
            }
            "GetObjectAttributes" => all([&action, "s3:GetObject"], |it| self.permits_existing(&need(it, place))),
            "GetChanges" => also(true, &action) & also(true, "s3:ListBucket"),
            _ if place.key.is_none() => also(true, &action) & also(place.past, "cairn:ReadHistory"),
            _ if writes || request.upload.is_some() || *operation == "DeleteObject" => also(true, &action),
            _ => self.permits_existing(&need(&action, place)),
        };
        if *operation == "GetChanges" || (place.past && matches!(*operation, "ListObjects" | "ListObjectsV2")) {
            verdict = verdict & !self.denies(&need("s3:ListBucketVersions", place));
        }
        if let Some(source) = &request.source {
            verdict = verdict & self.permits_existing(&need("s3:GetObject", source));
            if writes && request.tags.is_none() && !self.written_tags(request).is_empty() {
                verdict = verdict & self.permits_existing(&need("s3:GetObjectTagging", source));
            }
        }
        let is_plain = matches!(request.acl, None | Some(AclHeader::Canned("private" | "bucket-owner-full-control")));
        verdict
            & also(writes && !is_plain, "s3:PutObjectAcl")
            & also(writes && !self.written_tags(request).is_empty(), "s3:PutObjectTagging")
            & also(writes && request.retain, "s3:PutObjectRetention")
            & also(writes && request.hold, "s3:PutObjectLegalHold")
            & also(request.bypass, "s3:BypassGovernanceRetention")
            & if request.if_match && object.is_none() {
                Maybe
            } else {
                also(request.if_match && *operation != "HeadObject", "s3:GetObject")
            }
    }

    /// Whether a public access block or a lock forbids a request for every caller.
    fn is_blocked(&self, request: &Request) -> bool {
        let Request { operation, place, .. } = request;
        let (object, block) = (self.object(place), self.buckets[place.bucket].stored.block);
        let sets_public_acl = self.requested_acl(request, 0).grants.iter().any(|it| it.0 < Grantee::Account(0));
        let removes = *operation == "DeleteObject" && place.version.is_some();
        let ends_retention = removes || (*operation == "PutObjectRetention" && !request.retain);
        let is_locked =
            object.is_some_and(|it| (it.retained && ends_retention && !request.bypass) || (it.held && removes));
        is_locked
            || (block.block_acls && sets_public_acl)
            || (block.block_policy && *operation == "PutBucketPolicy" && is_public(&request.policy))
            || request.members.iter().any(|member| self.is_blocked(member))
    }

    fn allows_identity(&self, request: &Request, action: &str) -> Truth {
        let who = self.credentials[request.caller].who;
        let resource = match request.operation {
            "AddUserToGroup" => Who::Holder(request.account, GROUP).arn(),
            "SetDefaultPolicyVersion" => format!("arn:aws:iam::{}:policy/shared", ACCOUNTS[request.account]),
            operation if operation.contains("Provider") => Who::Provider(request.account).arn(),
            _ => Who::Holder(request.account, request.holder).arn(),
        };
        let (is_local, is_assumption) = (who.account() == Some(request.account), action.starts_with("sts:"));
        if !is_assumption
            && self.credentials[request.caller].token.is_some()
            && !matches!(who, Who::Session(..) | Who::Federated(..))
        {
            return No;
        }
        if let Some(call) = request.admin.as_ref().filter(|_| !is_local) {
            return self.allows_cluster(request, "cairn:GetAccount")
                & (self.allows_cluster(request, "cairn:ManageAccount") | (call.method == "GET"));
        }
        let trust = if is_assumption { &self.accounts[request.account].trust[..] } else { &[] };
        let need = Need::new(action, request, &request.place);
        let Findings { denied, identity, to_caller, to_account, to_session, session } =
            self.examine(&need, &resource, trust);
        !denied
            & (session | (to_session & is_local))
            & ((identity & (to_caller | to_account | !is_assumption)) | (to_caller & is_local))
    }

    fn allows_login(&self, request: &Request, login: Login) -> Truth {
        // An `Allow` must name the identity provider. A `Deny` also applies if its principal is `*`.
        let applies = |statement: &&Statement| {
            let named = &statement.principals.items;
            named.contains(&Who::Provider(request.account)) || (!statement.allow && named.contains(&Who::Anyone))
        };
        let mut trust = Vec::from_iter(self.accounts[request.account].trust.iter().filter(applies).cloned());
        trust.iter_mut().for_each(|statement| statement.principals.items = vec![Who::Anyone]);
        let actions = ["sts:AssumeRoleWithWebIdentity"].into_iter().chain(request.team.map(|_| "sts:TagSession"));
        let is_trusted = all(actions, |action| {
            let role = Who::Holder(request.account, ROLE).arn();
            let findings = self.examine(&Need::new(action, request, &request.place), &role, &trust);
            findings.to_caller & !findings.denied
        });
        let is_mapped = !self.identity_policies(Who::Federated(request.account, login.subject)).is_empty();
        (if login.has_role { is_trusted } else { is_mapped.into() }) & (login.signed_by == request.account)
    }

    /// Whether the server may fetch `key` from the migration source while it handles `request`. It may do so only if the caller
    /// would be authorized for some object that the source could return. The empty key stands for a listing, which the server
    /// also uses to confirm that a key is missing.
    pub fn may_consult_source(&self, request: &Request, bucket: usize, key: &str) -> Truth {
        let acl = Acl { owner: self.buckets[bucket].stored.acl.owner, ..Acl::default() };
        let any_object = Version { acl, has_unknown_tags: true, ..Version::default() };
        let admits = |action: &str, place: &Place| {
            if place.bucket != bucket || place.past || !(key.is_empty() || place.key == Some(key)) {
                return No;
            }
            let need =
                Need { indirect: true, prefix: request.prefix, ..Need::new(&versioned(action, place), request, place) };
            match place.key {
                Some(_) => self.permits_existing(&need) | self.permits(&Need { object: Some(&any_object), ..need }),
                None => self.permits(&need),
            }
        };
        // The rename source `plain/x` can mean the key `x` in the bucket `plain`, or the key `plain/x`. The server may look up
        // both.
        let literal = ["plain/ann/a", "plain/bob/a", "plain/red/b", "plain/x"].into_iter().find(|it| *it == key);
        let verdict = if request.operation == "RenameObject" && literal.is_some() {
            admits("s3:GetObject", &Place { key: literal, ..request.place.clone() })
        } else if request.members.is_empty() {
            admits(&action(request), &request.place) | any(&request.source, |source| admits("s3:GetObject", source))
        } else {
            any(&request.members, |member| self.may_consult_source(member, bucket, key))
        };
        verdict & self.credentials[request.caller].usable
    }

    /// Whether the request may be served in this state.
    pub fn allows(&self, request: &Request) -> Truth {
        self.authorizes(request) & !self.is_blocked(request)
    }

    /// Whether the caller has the permissions for a request.
    pub fn authorizes(&self, request: &Request) -> Truth {
        let verdict = match (request.operation, action(request)) {
            ("GetSessionToken", _) => Yes,
            ("AssumeRoleWithWebIdentity", _) => self.allows_login(request, request.login.unwrap()),
            ("AdminCluster", action) => self.allows_cluster(request, &action),
            ("AdminHistory", _) => self.allows_history(request, request.admin.as_ref().unwrap()),
            ("AssumeRole", action) if request.team.is_some() => {
                self.allows_identity(request, &action) & self.allows_identity(request, "sts:TagSession")
            }
            (_, action) if action.starts_with("iam:") || action.starts_with("sts:") => {
                self.allows_identity(request, &action)
            }
            ("DeleteObjects", _) => all(&request.members, |member| self.authorizes(member)),
            _ => self.allows_s3(request),
        };
        verdict & self.credentials[request.caller].usable
    }
}

fn versioned(action: &str, place: &Place) -> String {
    let has_variant =
        ["Object", "ObjectAttributes", "ObjectAcl", "ObjectTagging"].iter().any(|ending| action.ends_with(ending));
    if has_variant && place.version.is_some() { action.replace("Object", "ObjectVersion") } else { action.to_owned() }
}

/// The main action of a request, as AWS's service authorization reference names it.
pub fn action(request: &Request) -> String {
    if let Some(call) = &request.admin {
        return call.action.clone();
    }
    let (operation, kind) = (request.operation, HOLDERS[request.holder].0);
    let either = |enabled: String, disabled: String| if request.enable { enabled } else { disabled };
    let name = match operation {
        "HeadObject" => "GetObject",
        "PostObject" | "CopyObject" | "RenameObject" | "CreateMultipartUpload" | "CompleteMultipartUpload" => {
            "PutObject"
        }
        "UploadPart" | "UploadPartCopy" => "PutObject",
        "DeleteObjects" => "DeleteObject",
        "ListParts" => "ListMultipartUploadParts",
        "HeadBucket" | "ListObjects" | "ListObjectsV2" => "ListBucket",
        "ListObjectVersions" => "ListBucketVersions",
        "ListMultipartUploads" => "ListBucketMultipartUploads",
        "DeleteBucket" | "DeleteBucketPolicy" | "DeleteBucketWebsite" | "AbortMultipartUpload" => operation,
        _ if request.place.key.is_some() => operation,
        "Commit" => return "cairn:Commit".to_owned(),
        "GetChanges" => return "cairn:ReadChanges".to_owned(),
        "AssumeRole" | "AssumeRoleWithWebIdentity" | "GetSessionToken" => return format!("sts:{operation}"),
        "PutPolicy" => return format!("iam:Put{kind}Policy"),
        "AttachPolicy" => return either(format!("iam:Attach{kind}Policy"), format!("iam:Detach{kind}Policy")),
        "AddUserToGroup" => return either("iam:AddUserToGroup".into(), "iam:RemoveUserFromGroup".into()),
        "Tag" => return format!("iam:Tag{kind}"),
        "SetDefaultPolicyVersion" | "UpdateAssumeRolePolicy" => return format!("iam:{operation}"),
        _ if operation.contains("AccessKey") || operation.contains("Provider") => {
            return format!("iam:{operation}");
        }
        "RevokeSessions" => return format!("iam:Revoke{kind}Sessions"),
        _ => return configuration_action(operation),
    };
    format!("s3:{name}")
}

fn configuration_action(operation: &str) -> String {
    const STANDALONE: [&str; 8] = [
        "Lifecycle",
        "Encryption",
        "Accelerate",
        "Replication",
        "Analytics",
        "IntelligentTiering",
        "Inventory",
        "Metrics",
    ];
    let verb = if operation.starts_with("Get") || operation.starts_with("List") { "Get" } else { "Put" };
    let subject =
        ["Get", "List", "Put", "Delete", "Bucket"].iter().fold(operation, |name, it| name.trim_start_matches(it));
    match STANDALONE.iter().find(|name| subject.starts_with(**name)) {
        Some(name) => format!("s3:{verb}{name}Configuration"),
        None => format!("s3:{verb}Bucket{}", subject.replace("NotificationConfiguration", "Notification")),
    }
}
