//! A gateway and its model: sends requests, and compares their outcomes with the reference.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_core::entropy::SeededEntropy;
use cairn_iam::SecretCipher;
use cairn_metadata::query::{self, VersionEntry, VersionRequest};
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::acl::{self, Permission};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::history::{PastRow, bucket_prefix};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityKind, ManagedPolicy, PolicyVersion, Role};
use cairn_state_machine::rows::upload::{PartRow, UploadRetirementRow};
use cairn_state_machine::{Operation, Outcome, Row as _, RowSource as _, Table};
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::json;

use super::generate::{Generator, Scope};
use super::migration::{MIGRATED, Source};
use super::node::Node;
use super::reference::Truth;
use super::wire::{self, document};
use super::world::{
    ACCOUNTS, ANONYMOUS, Acl, BUCKETS, Credential, Grantee, HOLDERS, Identity, KEYS, LOCKED, Place, Policy, ROLE,
    Request, Stored, Version, Who, World,
};
use crate::support::client::TestResponse;
use crate::support::signer::Signer;
use crate::support::{ACCESS_KEY, CLUSTER_SECRET, OTHER_KEY, OTHER_SECRET, SECRET_KEY};

/// The number of credentials that are not sessions.
const KEY_COUNT: usize = 16;
const SESSIONS_MAX: usize = 16;

/// The name of the report's row that counts the requests of federated sessions. Each such request is also counted in the row of
/// its operation.
pub const FEDERATED: &str = "(federated sessions)";

/// The errors that an authorized request may get. Any other means that the generator made an invalid request.
const REFUSALS: &str =
    "AccessDenied NoSuch NotFound MethodNotAllowed PreconditionFailed BucketNotEmpty AccessControlListNotSupported
    InvalidBucketAclWithObjectOwnership";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Result {
    Served,
    Denied,
    /// The request was authorized, but failed for another reason.
    Refused,
}

#[derive(Debug, Default)]
pub struct Findings {
    /// For each operation, the count of each [`Result`], and of requests that the reference left undecided. Root keys are not
    /// counted.
    pub counts: BTreeMap<&'static str, [usize; 4]>,
    pub failures: Vec<String>,
}

pub struct Run {
    pub server: Node,
    pub source: Arc<Source>,
    pub world: World,
    pub generator: Generator,
}

fn entity_id(account: usize, holder: usize) -> EntityId {
    EntityId::from_random(EntityKind::User, (account * 10 + holder) as u64)
}

fn account_of(id: &str) -> usize {
    ACCOUNTS.iter().position(|account| account.to_string() == id).unwrap()
}

fn read_acl(stored: Option<&acl::Acl>, bucket_owner: usize) -> Acl {
    let owner = stored.and_then(|acl| acl.owner.as_deref()).map_or(bucket_owner, account_of);
    let grants = stored.into_iter().flat_map(|acl| &acl.grants).map(|grant| {
        let grantee = match &grant.grantee {
            acl::Grantee::User(id) => Grantee::Account(account_of(id)),
            acl::Grantee::Everyone => Grantee::Everyone,
            _ => Grantee::Authenticated,
        };
        let permission = match grant.permission {
            Permission::Read => "read",
            Permission::Write => "write",
            Permission::ReadAcl => "read-acp",
            Permission::WriteAcl => "write-acp",
            Permission::FullControl => "full-control",
        };
        (grantee, permission)
    });
    Acl { owner, grants: grants.filter(|grant| grant.0 != Grantee::Account(owner)).collect() }
}

/// Generates an account's random policies in `world`. Returns the changes that create its provider, managed policy, users, group
/// and role.
fn draw_entities(random: &Generator, world: &mut World, number: usize) -> Vec<IdentityChange> {
    let (id, created) = (ACCOUNTS[number], WallTime(0));
    let provider = Box::new(super::federation::provider(number));
    let mut changes = vec![IdentityChange::Create(entity_id(number, 8), provider, created)];
    let policy = |scope| random.policy(&World::default(), scope, None);
    let account = &mut world.accounts[number];
    (account.managed, account.trust) = ([Scope::Identity; 3].map(policy), policy(Scope::Trust));
    let versions =
        (1..).zip(&account.managed).map(|(number, it)| PolicyVersion { number, document: document(it), created });
    let managed =
        ManagedPolicy { description: String::new(), versions: versions.collect(), default_version: 1, last_version: 3 };
    changes.push(IdentityChange::Create(
        entity_id(number, 9),
        Box::new(Entity::new(id, "shared", Detail::Policy(managed))),
        created,
    ));
    let role = Role { trust_policy: document(&account.trust), description: String::new(), session_seconds_max: 3600 };
    for (holder, detail) in [Detail::User, Detail::User, Detail::Group, Detail::Role(role)].into_iter().enumerate() {
        account.holders[holder].inline = policy(Scope::Identity);
        let inline_policies = vec![("inline".to_owned(), document(&account.holders[holder].inline))];
        let entity = Entity { inline_policies, ..Entity::new(id, HOLDERS[holder].1, detail) };
        changes.push(IdentityChange::Create(entity_id(number, holder), Box::new(entity), created));
    }
    changes
}

/// Classifies a response as served, denied or refused; for DeleteObjects, once per key. If a response header reveals tags or
/// Object Lock state, that counts as a further served request, such as GetObjectTagging.
pub fn results(request: &Request, response: &TestResponse) -> Vec<(Request, Result)> {
    let contains = |text| String::from_utf8_lossy(&response.body).contains(text);
    let result = match response.status.as_u16() {
        200..300 => Result::Served,
        403 => Result::Denied,
        405 if request.operation.ends_with("BucketPolicy") => Result::Denied,
        400 if request.operation == "AdminCluster" && contains("invalid_request") => Result::Served,
        400 if contains("InvalidIdentityToken") => Result::Denied,
        // The access keys of other accounts are hidden, so this 404 is a denial.
        404 if request.admin.as_ref().is_some_and(|call| call.path == "keys/change") => Result::Denied,
        _ => Result::Refused,
    };
    if request.operation == "DeleteObjects" {
        let of_member = |member: &Request| {
            let key = format!("<Key>{}</Key>", member.place.key.unwrap());
            let error = response.xml_all("Error").into_iter().find(|error| error.contains(&key));
            let is_denial =
                |error: String| ["AccessDenied", "InvalidAccessKeyId"].iter().any(|code| error.contains(code));
            (
                member.clone(),
                error.map_or(result, |error| if is_denial(error) { Result::Denied } else { Result::Refused }),
            )
        };
        return request.members.iter().map(of_member).collect();
    }
    let disclosures = [
        ("x-amz-tagging-count", "GetObjectTagging"),
        ("x-amz-object-lock-mode", "GetObjectRetention"),
        ("x-amz-object-lock-legal-hold", "GetObjectLegalHold"),
    ];
    let disclosed = disclosures.into_iter().filter(|(header, _)| response.headers.contains_key(*header));
    let disclosed = disclosed.map(|(_, operation)| (Request { operation, ..request.clone() }, Result::Served));
    [(request.clone(), result)].into_iter().chain(disclosed).collect()
}

impl Run {
    pub async fn start(seed: u64, findings: &mut Findings) -> Self {
        let generator = Generator(SeededEntropy::new(seed));
        let source = Arc::new(Source::default());
        let mut run = Self { server: Node::start(source.clone()).await, source, world: World::default(), generator };
        run.create_identities().await;
        for (bucket, name) in BUCKETS.into_iter().enumerate() {
            let (http, owner) = (&run.server.http, run.generator.below(3));
            let creation = http.request("PUT", &format!("/{name}")).signer(run.world.credentials[owner].signer.clone());
            creation.header("x-amz-bucket-object-lock-enabled", &(bucket == LOCKED).to_string()).send().await.ok();
            // No generated request deletes this key, so the bucket is never empty and DeleteBucket always fails.
            http.put(&format!("/{name}/kept"), "").await.ok();
            run.server
                .administer("history/settings", json!({"bucket": name, "settings": {"window_seconds": 3600}}))
                .await;
        }
        run.synchronize();
        for (bucket, name) in BUCKETS.into_iter().enumerate() {
            for key in [KEYS, KEYS].concat() {
                let base =
                    Request { place: Place { bucket, key: Some(key), ..Place::default() }, ..Request::default() };
                run.step(&run.generator.request(&run.world, "PutObject", &base, None).unwrap(), findings).await;
            }
            run.server.administer("history/snapshots", json!({"bucket": name, "name": "old"})).await;
            run.world.buckets[bucket].past = run.world.buckets[bucket].stored.objects.clone();
        }
        run
    }

    async fn create_identities(&mut self) {
        let (mut changes, created, random) = (Vec::new(), WallTime(0), &self.generator);
        let mut keys =
            vec![(Who::Root(0), ACCESS_KEY.to_owned(), SECRET_KEY), (Who::Root(1), OTHER_KEY.to_owned(), OTHER_SECRET)];
        keys.extend([(Who::Root(2), "AKIDTHIRD".to_owned(), "secret"), (Who::Anyone, String::new(), "")]);
        for (id, name) in [(ACCOUNTS[1], "other"), (ACCOUNTS[2], "third")] {
            changes.push(IdentityChange::Create(id, Box::new(Entity::new(id, name, Detail::Account)), created));
        }
        for number in 0..ACCOUNTS.len() {
            changes.extend(draw_entities(random, &mut self.world, number));
            keys.extend((0..4).map(|key| (Who::Holder(number, key / 2), format!("AKIDUSER{number}{key}"), "secret")));
        }
        for (key, (who, id, secret)) in keys.into_iter().enumerate() {
            let (signer, token, ancestors, policies) = (Signer::new(&id, secret), None, vec![who], Vec::new());
            let credential = Credential {
                who,
                signer,
                token,
                usable: true,
                removed: false,
                key,
                ancestors,
                chained: false,
                policies,
                subject: None,
                team: None,
            };
            self.world.credentials.push(credential);
            let owner = match who {
                Who::Root(account @ 1..) => ACCOUNTS[account],
                Who::Holder(account, holder) => entity_id(account, holder),
                _ => continue,
            };
            let encrypted_secret = SecretCipher::new(&CLUSTER_SECRET).encrypt(&id, secret, &*random.0).unwrap().into();
            changes.push(IdentityChange::AddKey { id, owner, encrypted_secret, expires: None, created, policy: None });
        }
        for change in changes {
            assert_eq!(self.server.metadata.propose(vec![Operation::from(change)]).await.unwrap(), [Outcome::Done]);
        }
    }

    /// Reads a bucket and the text of its policy from the rows.
    pub fn observe(&self, bucket: usize) -> (Stored, String) {
        let remote = if bucket == MIGRATED { self.remote_objects() } else { Vec::new() };
        let (view, bucket) = (self.server.metadata.read_stale(), self.server.id_of(BUCKETS[bucket]));
        let owner = account_of(&BucketRow::get(&view, &bucket).unwrap().unwrap().owner);
        let objects = KEYS.map(|key| (key, Vec::new())).into();
        let (mut stored, mut policy) =
            (Stored { acl: read_acl(None, owner), objects, ..Stored::default() }, document(&Policy::default()));
        for row in ConfigKind::ACCESS.iter().filter_map(|kind| BucketConfigRow::get(&view, &(bucket, *kind)).unwrap()) {
            match row.config {
                BucketConfig::Acl(acl) => stored.acl = read_acl(Some(&acl), owner),
                BucketConfig::Policy(text) => policy = text,
                BucketConfig::PublicAccess(block) => stored.block = block,
                BucketConfig::Ownership(ownership) => stored.ownership = Some(ownership),
                _ => {}
            }
        }
        let everything = VersionRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: 1000 };
        for entry in query::list_versions(&view, &everything).unwrap().entries {
            let VersionEntry::Version { key, row, .. } = entry else { unreachable!("there is no delimiter") };
            let position = row.version.to_string();
            let identity =
                Identity { version_id: if row.null { "null".to_owned() } else { position.clone() }, position };
            let mut version = Version { identity, marker: row.object().is_none(), ..Version::default() };
            if let Some((attributes, _)) = row.object() {
                (version.acl, version.tags) =
                    (read_acl(attributes.acl.as_ref(), owner), attributes.tags.clone().unwrap_or_default());
                version.retained = attributes.lock.is_some_and(|lock| lock.retention.is_some());
                version.held = attributes.lock.is_some_and(|lock| lock.legal_hold == Some(true));
            }
            stored.objects.get_mut(key.as_str()).into_iter().for_each(|versions| versions.push(version.clone()));
        }
        stored.objects.extend(remote);
        (stored, policy)
    }

    /// Whether the rows of the buckets are as in `world`.
    pub fn is_in_state(&self, world: &World) -> bool {
        world
            .buckets
            .iter()
            .enumerate()
            .all(|(bucket, it)| self.observe(bucket) == (it.stored.clone(), document(&it.policy)))
    }

    /// Reloads the model's buckets from the metadata rows, to learn the ids of new versions and the outcome of a race.
    pub fn synchronize(&mut self) {
        for (bucket, name) in BUCKETS.into_iter().enumerate() {
            self.world.buckets[bucket].stored = self.observe(bucket).0;
            // Reload the tags and ACLs of removed versions, because a change to them may have raced with the removal.
            let prefix = bucket_prefix(Table::Past, self.server.id_of(name));
            let model = &mut self.world.buckets[bucket];
            let scanned = PastRow::scan(&self.server.metadata.read_stale(), &prefix, |_, past| {
                if let Some((attributes, _)) = past.row.object().filter(|_| past.removed)
                    && let Some(last) = model.last.get_mut(&past.row.version.to_string())
                {
                    last.acl = read_acl(attributes.acl.as_ref(), model.stored.acl.owner);
                    last.tags = attributes.tags.clone().unwrap_or_default();
                }
                ControlFlow::Continue(())
            });
            scanned.unwrap();
        }
    }

    /// The rows that a denied request must not change.
    fn rows(&self) -> Vec<(Vec<u8>, Bytes)> {
        use Table::{Bucket, BucketConfig, Entity, Link, Object, OlderVersion, Part, Upload};
        let (view, mut rows) = (self.server.metadata.read_stale(), Vec::new());
        for table in [Bucket, BucketConfig, Object, OlderVersion, Upload, Part, Entity, Link].map(|table| table as u8) {
            let scanned = view.scan(&[table], Some(&[table + 1]), &mut |key, value| {
                rows.push((key.to_vec(), value.clone()));
                ControlFlow::Continue(())
            });
            scanned.unwrap();
        }
        // Ignore the parts of aborted uploads, because the repair daemon may remove them at any time.
        let is_aborted =
            |key: &[u8]| UploadRetirementRow::get(&view, &PartRow::parse_key(key).unwrap().0).unwrap().is_some();
        rows.retain(|(key, _)| key[0] != Part as u8 || !is_aborted(key));
        rows
    }

    /// Sends a request. If it is `direct`, the second half of its body waits for `pause`.
    pub async fn send(&self, request: &Request, pause: impl Future<Output = ()> + Send + 'static) -> TestResponse {
        let (head, mut body) = wire::build(&self.server.http, &self.world, request);
        if !request.direct {
            return self.server.http.send(head.body(Full::new(body)).unwrap()).await;
        }
        let response = if body.is_empty() {
            self.server.gateway.handle(head.body(Full::new(body)).unwrap()).await
        } else {
            let halves = stream::iter([body.split_to(body.len() / 2)]).chain(stream::once(async move {
                pause.await;
                body
            }));
            let frames = halves.map(|bytes| Ok::<_, Infallible>(Frame::data(bytes)));
            self.server.gateway.handle(head.body(StreamBody::new(Box::pin(frames))).unwrap()).await
        };
        let (parts, body) = response.into_parts();
        TestResponse {
            status: parts.status,
            headers: parts.headers,
            body: BodyExt::collect(body).await.unwrap().to_bytes(),
        }
    }

    /// Describes a failure with everything that the decision depends on.
    pub fn describe(&self, problem: &str, world: &World, request: &Request, response: &TestResponse) -> String {
        let caller = &world.credentials[request.caller];
        let (head, body) = wire::build(&self.server.http, world, request);
        let headers = head.headers_ref().unwrap().iter().filter(|(name, _)| {
            !["authorization", "host", "date", "sha256", "token", "md5", "length"]
                .iter()
                .any(|it| name.as_str().ends_with(it))
        });
        let (method, uri, body) = (head.method_ref().unwrap(), head.uri_ref().unwrap(), String::from_utf8_lossy(&body));
        let mut lines = vec![
            format!(
                "{} {problem}: {} {:?} {:?}",
                request.operation,
                response.status,
                response.xml("Code"),
                response.xml("Message").unwrap_or_else(|| format!("{:.400}", String::from_utf8_lossy(&response.body)))
            ),
            format!("{method} {uri} {:?} {body:.1500}", Vec::from_iter(headers)),
            format!(
                "caller {:?}, usable {}, session {}, subject {:?}, team {:?}",
                caller.who,
                caller.usable,
                caller.token.is_some(),
                caller.subject,
                world.team(caller)
            ),
        ];
        lines.extend(world.identity_policies(caller.who).into_iter().map(|it| format!("identity {}", document(it))));
        lines.extend(
            caller.policies.iter().map(|(it, inherited)| format!("session (inherited {inherited}) {}", document(it))),
        );
        if request.operation.starts_with("AssumeRole") {
            lines.push(format!("{:?}, trust {}", request.login, document(&world.accounts[request.account].trust)));
        }
        let requests = [request].into_iter().chain(&request.members);
        for place in requests.flat_map(|it| [&it.place].into_iter().chain(&it.source)) {
            let bucket = &world.buckets[place.bucket];
            let Stored { acl, block, ownership, objects } = &bucket.stored;
            let upload = bucket.uploads.iter().find(|upload| Some(&upload.id) == request.upload.as_ref());
            lines.push(format!("{place:?}: {:?}, now {:?}, {upload:?}", world.object(place), place.find(objects)));
            let line = format!(
                "bucket {}: {acl:?} {block:?} {ownership:?} {}",
                BUCKETS[place.bucket],
                document(&bucket.policy)
            );
            lines.extend((!lines.contains(&line)).then_some(line));
        }
        lines.join("\n    ")
    }

    /// Compares a response with the reference's verdict in each state that the server may have used, and counts the result.
    pub fn check(&self, states: &[World], request: &Request, response: &TestResponse, findings: &mut Findings) {
        let row = match request.operation {
            operation if wire::CONFIGURATIONS.contains(&operation) => "Configuration",
            operation if request.admin.is_some() && !operation.starts_with("Admin") => "AdminIdentity",
            operation => operation,
        };
        let federated = states[0].credentials[request.caller].subject.map(|_| FEDERATED);
        let is_refusal = |code: &String| REFUSALS.split_whitespace().any(|refusal| code.contains(refusal));
        let is_expected = response.xml_all("Code").iter().all(is_refusal)
            && !response.status.is_server_error()
            && (request.admin.is_none() || matches!(response.status.as_u16(), 404 | 409));
        for (number, (part, result)) in results(request, response).into_iter().enumerate() {
            // If the request failed with an error other than a denial, check only its permissions: such an error may take
            // precedence over a public access block or Object Lock, but not over a missing permission.
            let decide = if result == Result::Refused { World::authorizes } else { World::allows };
            let verdicts = Vec::from_iter(states.iter().map(|state| decide(state, &part)));
            let is_always = |verdict| verdicts.iter().all(|it| *it == verdict);
            let problem = match result {
                Result::Denied if states.len() == 1 && is_always(Truth::Yes) => {
                    "was denied, but the reference allows it"
                }
                Result::Served | Result::Refused if is_always(Truth::No) => "passed, but the reference denies it",
                Result::Refused if !is_expected => "failed",
                _ => "",
            };
            if !problem.is_empty() {
                let problem = format!("(part {number}, {}) {problem}", part.operation);
                findings.failures.push(self.describe(&problem, &states[0], request, response));
            }
            if request.caller >= ANONYMOUS && (number == 0 || request.operation == "DeleteObjects") {
                for row in [row].into_iter().chain(federated) {
                    let counts = findings.counts.entry(row).or_default();
                    counts[result as usize] += 1;
                    counts[3] += usize::from(!is_always(Truth::Yes) && !is_always(Truth::No));
                }
            }
        }
    }

    /// Sends one request while nothing else happens, and checks its outcome and its effect.
    pub async fn step(&mut self, request: &Request, findings: &mut Findings) -> TestResponse {
        let before = self.world.clone();
        let rows = self.rows();
        self.source.requested.lock().unwrap().clear();
        let response = self.send(request, async {}).await;
        self.check(std::slice::from_ref(&before), request, &response, findings);
        let served = Vec::from_iter(results(request, &response).into_iter().filter(|it| it.1 == Result::Served));
        served.iter().for_each(|(part, _)| self.world.apply(part));
        // Even a denied request can change rows: the server may import the object from the migration source, and only then deny
        // the request because of the object's tags.
        let may_change_rows = !served.is_empty() || !self.source.requested.lock().unwrap().is_empty();
        if !self.is_in_state(&self.world) || (!may_change_rows && rows != self.rows()) {
            let place = &request.place;
            let [expected, found] = [&self.world.buckets[place.bucket].stored, &self.observe(place.bucket).0]
                .map(|stored| format!("{:?}", place.find(&stored.objects)));
            let problem = format!("had a wrong effect (expected {expected}, found {found})");
            findings.failures.push(self.describe(&problem, &before, request, &response));
        }
        self.synchronize();
        if !served.is_empty() {
            self.adopt(request, &response).await;
        }
        response
    }

    /// If a request has created a multipart upload or a session, adds that to the model.
    async fn adopt(&mut self, request: &Request, response: &TestResponse) {
        let (parent, place) = (self.world.credentials[request.caller].clone(), &request.place);
        if request.operation == "CreateMultipartUpload" {
            let (id, key, object) =
                (response.xml("UploadId").unwrap(), place.key.unwrap(), self.world.written_object(request));
            self.server
                .http
                .put(&format!("/{}/{key}?partNumber=1&uploadId={id}", BUCKETS[place.bucket]), "")
                .await
                .ok();
            self.world.buckets[place.bucket].uploads.push(super::world::Upload {
                id,
                key,
                initiator: parent.who,
                object,
            });
        } else if let Some(token) = response.xml("SessionToken") {
            let signer = Signer::new(&response.xml("AccessKeyId").unwrap(), &response.xml("SecretAccessKey").unwrap());
            let mut session = Credential {
                signer,
                token: Some(token),
                chained: parent.token.is_some(),
                team: request.team,
                ..parent
            };
            if let Some(login) = request.login {
                session.who = Who::Federated(request.account, login.subject);
                session.subject = Some(login.subject);
                session.ancestors.push(Who::Provider(request.account));
            }
            if request.operation == "AssumeRole" || request.login.is_some_and(|login| login.has_role) {
                session.who = Who::Session(request.account, request.team.unwrap_or("plain"));
                session.ancestors.push(Who::Holder(request.account, ROLE));
            }
            session.policies.iter_mut().for_each(|policy| policy.1 = true);
            session.policies.extend((!request.policy.is_empty()).then(|| (request.policy.clone(), false)));
            self.world.credentials.push(session);
            if self.world.credentials.len() > KEY_COUNT + SESSIONS_MAX {
                self.world.credentials.remove(KEY_COUNT);
            }
        }
    }
}
