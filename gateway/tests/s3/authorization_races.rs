//! Every operation, crossed with every change that can invalidate its authorization while the request is in progress.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_core::{BucketId, BucketName, ObjectKey};
use cairn_gateway::operations;
use cairn_metadata::{Client, query};
use cairn_state_machine::operation::{Conditions, IdentityChange, NewContent, VersionChoice};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::owner::DEFAULT_OWNER;
use cairn_state_machine::rows::upload::UploadId;
use cairn_state_machine::{Operation, Outcome, Row};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};

use crate::support::add_other_key;
use crate::support::client::{TestResponse, as_user};
use crate::support::{ACCESS_KEY, OTHER_ACCOUNT, OTHER_KEY, Server, md5};

/// One request for each operation: `name | method | target | headers | body`. `{b}` is the bucket, `{u}` an upload of the key
/// `k`, and `{large}` a body that is too large to be batched.
const REQUESTS: &str = r#"
ListBuckets | GET | / | |
CreateBucket | PUT | /{b}-new | | <CreateBucketConfiguration></CreateBucketConfiguration>
HeadBucket | HEAD | /{b} | |
DeleteBucket | DELETE | /{b} | |
GetBucketLocation | GET | /{b}?location= | |
ListObjects | GET | /{b} | |
ListObjectsV2 | GET | /{b}?list-type=2 | |
ListObjectVersions | GET | /{b}?versions= | |
GetChanges | GET | /{b}?cairn-changes= | |
ListenBucketNotification | GET | /{b}?events=s3%3AObjectCreated%3APut | |
ListMultipartUploads | GET | /{b}?uploads= | |
GetBucketVersioning | GET | /{b}?versioning= | |
PutBucketVersioning | PUT | /{b}?versioning= | | <VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>
GetBucketTagging | GET | /{b}?tagging= | |
PutBucketTagging | PUT | /{b}?tagging= | | <Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>
DeleteBucketTagging | DELETE | /{b}?tagging= | |
GetBucketPolicy | GET | /{b}?policy= | |
GetBucketPolicyStatus | GET | /{b}?policyStatus= | |
PutBucketPolicy | PUT | /{b}?policy= | | {"Statement": {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}}
DeleteBucketPolicy | DELETE | /{b}?policy= | |
GetPublicAccessBlock | GET | /{b}?publicAccessBlock= | |
PutPublicAccessBlock | PUT | /{b}?publicAccessBlock= | | <PublicAccessBlockConfiguration></PublicAccessBlockConfiguration>
DeletePublicAccessBlock | DELETE | /{b}?publicAccessBlock= | |
GetBucketOwnershipControls | GET | /{b}?ownershipControls= | |
PutBucketOwnershipControls | PUT | /{b}?ownershipControls= | | <OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>
DeleteBucketOwnershipControls | DELETE | /{b}?ownershipControls= | |
GetBucketLifecycleConfiguration | GET | /{b}?lifecycle= | |
PutBucketLifecycleConfiguration | PUT | /{b}?lifecycle= | | <LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter><Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>
DeleteBucketLifecycle | DELETE | /{b}?lifecycle= | |
GetBucketWebsite | GET | /{b}?website= | |
PutBucketWebsite | PUT | /{b}?website= | | <WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument></WebsiteConfiguration>
DeleteBucketWebsite | DELETE | /{b}?website= | |
GetBucketEncryption | GET | /{b}?encryption= | |
PutBucketEncryption | PUT | /{b}?encryption= | | <ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>
DeleteBucketEncryption | DELETE | /{b}?encryption= | |
GetBucketCors | GET | /{b}?cors= | |
PutBucketCors | PUT | /{b}?cors= | | <CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule></CORSConfiguration>
DeleteBucketCors | DELETE | /{b}?cors= | |
GetBucketAcl | GET | /{b}?acl= | |
PutBucketAcl | PUT | /{b}?acl= | | <AccessControlPolicy><Owner><ID>000000000000</ID></Owner><AccessControlList></AccessControlList></AccessControlPolicy>
GetObjectLockConfiguration | GET | /{b}?object-lock= | |
PutObjectLockConfiguration | PUT | /{b}?object-lock= | | <ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>
GetBucketLogging | GET | /{b}?logging= | |
PutBucketLogging | PUT | /{b}?logging= | | <BucketLoggingStatus></BucketLoggingStatus>
GetBucketNotificationConfiguration | GET | /{b}?notification= | |
PutBucketNotificationConfiguration | PUT | /{b}?notification= | | <NotificationConfiguration></NotificationConfiguration>
GetBucketRequestPayment | GET | /{b}?requestPayment= | |
PutBucketRequestPayment | PUT | /{b}?requestPayment= | | <RequestPaymentConfiguration><Payer>BucketOwner</Payer></RequestPaymentConfiguration>
GetBucketAccelerateConfiguration | GET | /{b}?accelerate= | |
PutBucketAccelerateConfiguration | PUT | /{b}?accelerate= | | <AccelerateConfiguration><Status>Suspended</Status></AccelerateConfiguration>
GetBucketAbac | GET | /{b}?abac= | |
PutBucketAbac | PUT | /{b}?abac= | | <AbacStatus><Status>Disabled</Status></AbacStatus>
GetBucketReplication | GET | /{b}?replication= | |
PutBucketReplication | PUT | /{b}?replication= | | <ReplicationConfiguration><Role></Role><Rule><Status>Disabled</Status><Filter></Filter><Destination><Bucket>arn:aws:s3:::t</Bucket></Destination></Rule></ReplicationConfiguration>
DeleteBucketReplication | DELETE | /{b}?replication= | |
ListBucketAnalyticsConfigurations | GET | /{b}?analytics= | |
GetBucketAnalyticsConfiguration | GET | /{b}?analytics=&id=a | |
DeleteBucketAnalyticsConfiguration | DELETE | /{b}?analytics=&id=a | |
ListBucketIntelligentTieringConfigurations | GET | /{b}?intelligent-tiering= | |
GetBucketIntelligentTieringConfiguration | GET | /{b}?intelligent-tiering=&id=a | |
DeleteBucketIntelligentTieringConfiguration | DELETE | /{b}?intelligent-tiering=&id=a | |
ListBucketInventoryConfigurations | GET | /{b}?inventory= | |
GetBucketInventoryConfiguration | GET | /{b}?inventory=&id=a | |
DeleteBucketInventoryConfiguration | DELETE | /{b}?inventory=&id=a | |
ListBucketMetricsConfigurations | GET | /{b}?metrics= | |
GetBucketMetricsConfiguration | GET | /{b}?metrics=&id=a | |
DeleteBucketMetricsConfiguration | DELETE | /{b}?metrics=&id=a | |
GetObject | GET | /{b}/k | |
HeadObject | HEAD | /{b}/k | |
GetObjectAttributes | GET | /{b}/k?attributes= | x-amz-object-attributes: ETag |
ListObjectAnnotations | GET | /{b}/k?annotation= | |
PutObject | PUT | /{b}/k | |
PutObject | PUT | /{b}/k | | small
PutObject | PUT | /{b}/k | | {large}
CopyObject | PUT | /{b}/k | x-amz-copy-source: /{b}/source |
RenameObject | PUT | /{b}/k?renameObject= | x-amz-rename-source: source |
Commit | POST | /{b}?cairn-commit= | | {"members": [{"op": "put", "key": "k", "text": "small"}]}
DeleteObject | DELETE | /{b}/k | |
DeleteObjects | POST | /{b}?delete= | | <Delete><Object><Key>k</Key></Object></Delete>
GetObjectTagging | GET | /{b}/k?tagging= | |
PutObjectTagging | PUT | /{b}/k?tagging= | | <Tagging><TagSet></TagSet></Tagging>
DeleteObjectTagging | DELETE | /{b}/k?tagging= | |
GetObjectAcl | GET | /{b}/k?acl= | |
PutObjectAcl | PUT | /{b}/k?acl= | | <AccessControlPolicy><Owner><ID>000000000000</ID></Owner><AccessControlList></AccessControlList></AccessControlPolicy>
GetObjectRetention | GET | /{b}/k?retention= | |
PutObjectRetention | PUT | /{b}/k?retention= | | <Retention></Retention>
GetObjectLegalHold | GET | /{b}/k?legal-hold= | |
PutObjectLegalHold | PUT | /{b}/k?legal-hold= | | <LegalHold><Status>OFF</Status></LegalHold>
CreateMultipartUpload | POST | /{b}/k?uploads= | |
UploadPart | PUT | /{b}/k?partNumber=2&uploadId={u} | | small
UploadPart | PUT | /{b}/k?partNumber=2&uploadId={u} | | {large}
UploadPartCopy | PUT | /{b}/k?partNumber=2&uploadId={u} | x-amz-copy-source: /{b}/source |
ListParts | GET | /{b}/k?uploadId={u} | |
AbortMultipartUpload | DELETE | /{b}/k?uploadId={u} | |
CompleteMultipartUpload | POST | /{b}/k?uploadId={u} | | <CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>d41d8cd98f00b204e9800998ecf8427e</ETag></Part></CompleteMultipartUpload>
"#;

/// Operations that use a write method but change nothing in the test's bucket. They may succeed even if a concurrent change
/// revokes their authorization.
const NO_EFFECT: &[&str] = &[
    "DeleteBucketLifecycle",
    "DeleteBucketWebsite",
    "PutBucketAbac",
    "PutBucketAccelerateConfiguration",
    "PutBucketLogging",
    "PutBucketNotificationConfiguration",
    "PutBucketRequestPayment",
];

/// The tag that makes an object private in the test's policy. It must never appear in a response.
const SECRET: &str = "classified";

#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub operation: &'static str,
    pub method: &'static str,
    pub target: &'static str,
    pub header: Option<(&'static str, &'static str)>,
    pub body: &'static str,
}

impl Case {
    /// Whether the user must own the bucket for this case. A bucket policy cannot grant another account `cairn:` actions, or
    /// access to the policy itself.
    fn needs_own_bucket(self) -> bool {
        self.target.contains("?cairn-") || self.operation.ends_with("BucketPolicy")
    }
}

pub fn cases() -> impl Iterator<Item = Case> {
    REQUESTS.trim().lines().map(|line| {
        let [operation, method, target, header, body] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("malformed case: {line}")
        };
        Case { operation, method, target, header: header.split_once(": "), body }
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    BucketCreated,
    BucketRecreated,
    ObjectCreated,
    ObjectReplaced,
    KeyRevoked,
    SecretReplaced,
    PolicyRemoved,
    /// The policy is replaced by one that still allows the request.
    PolicyRewritten,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// The change commits after the server has started to read the body, before the first byte arrives.
    DuringBody,
    /// The change is queued when the request arrives: the request is authorized without it and commits after it.
    BeforeCommit,
}

impl Change {
    fn invalidates(self, case: Case) -> bool {
        match self {
            Self::KeyRevoked | Self::SecretReplaced => true,
            Self::PolicyRewritten => false,
            Self::PolicyRemoved if case.needs_own_bucket() => false,
            // The initiator of an upload needs no permission for these.
            Self::PolicyRemoved if matches!(case.operation, "AbortMultipartUpload" | "ListParts") => false,
            Self::BucketCreated | Self::BucketRecreated | Self::PolicyRemoved => {
                !matches!(case.operation, "ListBuckets" | "CreateBucket")
            }
            Self::ObjectCreated | Self::ObjectReplaced => {
                case.target.starts_with("/{b}/k") || matches!(case.operation, "DeleteObjects" | "Commit")
            }
        }
    }
}

/// Allows the user everything, except on objects that are tagged as secret.
fn policy(id: &str) -> String {
    let user = OTHER_ACCOUNT.to_string();
    format!(
        r#"{{"Id": "{id}", "Statement": [{{"Effect": "Allow", "Principal": {{"AWS": "{user}"}}, "Action": "*", "Resource": "*"}},
        {{"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*",
          "Condition": {{"StringEquals": {{"s3:ExistingObjectTag/level": "{SECRET}"}}}}}}]}}"#
    )
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

fn bucket_id(server: &Server, name: &str) -> BucketId {
    query::bucket_by_name(&server.metadata.read_stale(), &BucketName::new(name).unwrap()).unwrap().unwrap().0
}

/// Creates the state before a change. Returns the upload's id and the operations that make the change.
async fn prepare(server: &Server, name: &str, case: Case, change: Change) -> (String, Vec<Operation>) {
    let http = &server.http;
    let create = Operation::CreateBucket {
        name: BucketName::new(name).unwrap(),
        owner: DEFAULT_OWNER.into(),
        lock: None,
        acl: None,
    };
    if change == Change::BucketCreated {
        return ("0".to_owned(), vec![create]);
    }
    let creation = http.request("PUT", &format!("/{name}")).header("x-amz-bucket-object-lock-enabled", "true");
    if case.needs_own_bucket() { as_user(creation) } else { creation }.send().await.ok();
    http.put(&format!("/{name}?policy="), policy("first")).await.ok();
    let bucket = bucket_id(server, name);
    let mut emptying = Vec::new();
    let objects = match (case.operation, change) {
        ("DeleteBucket", _) => &[][..],
        (_, Change::ObjectCreated) => &["source"],
        _ => &["source", "k"],
    };
    for object in objects {
        let put = http.put(&format!("/{name}/{object}"), "").await.ok();
        let version = VersionChoice::Exactly(put.header("x-amz-version-id").parse().unwrap());
        let conditions = Conditions::default();
        emptying.push(Operation::DeleteObject { bucket, key: key(object), version, conditions, bypass: None });
    }
    let mut upload = String::new();
    if case.target.contains("{u}") {
        upload =
            as_user(http.request("POST", &format!("/{name}/k?uploads="))).send().await.ok().xml("UploadId").unwrap();
        as_user(http.request("PUT", &format!("/{name}/k?partNumber=1&uploadId={upload}"))).send().await.ok();
        emptying.push(Operation::AbortUpload {
            bucket,
            key: key("k"),
            upload: UploadId::from_client(&upload).unwrap(),
        });
    }
    let operations = match change {
        Change::BucketCreated => unreachable!("returned above"),
        Change::BucketRecreated => [emptying, vec![Operation::DeleteBucket { id: bucket }, create]].concat(),
        Change::ObjectCreated | Change::ObjectReplaced => {
            let view = server.metadata.read_stale();
            let template = query::newest(&view, bucket_id(server, "templates"), &key("secret")).unwrap().unwrap();
            vec![Operation::PutObject {
                bucket,
                key: key("k"),
                attributes: template.object().unwrap().0.clone(),
                content: NewContent::Extents(Vec::new()),
                conditions: Conditions::default(),
                session: server.metadata.session(),
            }]
        }
        Change::KeyRevoked => vec![IdentityChange::RemoveKey(OTHER_KEY.into()).into()],
        Change::SecretReplaced => {
            vec![Operation::Identity(vec![IdentityChange::RemoveKey(OTHER_KEY.into()), add_other_key(vec![1])])]
        }
        Change::PolicyRemoved => vec![Operation::RemoveBucketConfig { id: bucket, kind: ConfigKind::Policy }],
        Change::PolicyRewritten => {
            vec![Operation::PutBucketConfig { id: bucket, config: BucketConfig::Policy(policy("second")) }]
        }
    };
    (upload, operations)
}

async fn commit(metadata: Client, operations: Vec<Operation>) {
    let outcomes = metadata.propose(operations).await.unwrap();
    assert!(!outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
}

/// Sends the case's request as the user, and makes the change at the given moment.
async fn race(server: &Server, name: &str, case: Case, change: Change, timing: Timing) -> TestResponse {
    let (upload, operations) = prepare(server, name, case, change).await;
    let body = if case.body == "{large}" { "x".repeat((1 << 20) + 1) } else { case.body.to_owned() };
    let mut request =
        as_user(server.http.request(case.method, &case.target.replace("{b}", name).replace("{u}", &upload)));
    if let Some((header, value)) = case.header {
        request = request.header(header, &value.replace("{b}", name));
    }
    if case.method == "PUT" || case.method == "POST" {
        request = request.header("content-length", &body.len().to_string());
    }
    if !body.is_empty() {
        request = request.header("content-md5", &md5(&body));
    }
    let (head, body) = (request.payload_hash("UNSIGNED-PAYLOAD").signed().0, Bytes::from(body));
    let change = commit(server.metadata.clone(), operations);
    let response = match timing {
        Timing::DuringBody => {
            let late = futures::stream::once(async move {
                change.await;
                Ok::<_, Infallible>(Frame::data(body))
            });
            server.gateway.handle(head.body(StreamBody::new(Box::pin(late))).unwrap()).await
        }
        // On a single-threaded runtime the log cannot apply the change before the request has been polled.
        Timing::BeforeCommit => futures::join!(change, server.gateway.handle(head.body(Full::new(body)).unwrap())).1,
    };
    let (parts, mut body) = response.into_parts();
    if case.operation == "ListenBucketNotification" && parts.status.is_success() {
        // This response never ends.
        body = Default::default();
    }
    TestResponse { status: parts.status, headers: parts.headers, body: body.collect().await.unwrap().to_bytes() }
}

fn is_correct(case: Case, change: Change, timing: Timing, response: &TestResponse) -> bool {
    // DeleteObjects reports the error of each key in the body of a 200 response.
    let code = response.xml("Code").unwrap_or_default();
    let denied =
        response.status == 403 || ["AccessDenied", "InvalidAccessKeyId", "NoSuchBucket"].contains(&code.as_str());
    let writes = !matches!(case.method, "GET" | "HEAD") && !NO_EFFECT.contains(&case.operation);
    let leaked = case.operation != "GetBucketPolicy" && format!("{response:?}").contains(SECRET);
    if leaked || response.status.is_server_error() || response.status == 400 {
        false
    } else if !change.invalidates(case) {
        !denied
    } else if writes || timing == Timing::DuringBody {
        denied || response.status == 404
    } else {
        true
    }
}

async fn cross_all_operations_with(change: Change) {
    let server = crate::encryption::server().await;
    server.http.put("/templates", "").await.ok();
    let template = server.http.request("PUT", "/templates/secret").header("x-amz-meta-level", SECRET);
    template.header("x-amz-tagging", &format!("level={SECRET}")).send().await.ok();
    let access_key = AccessKeyRow::get(&server.metadata.read_stale(), &OTHER_KEY.to_owned()).unwrap().unwrap();
    let mut failures = Vec::new();
    for (number, case) in cases().enumerate() {
        for timing in [Timing::DuringBody, Timing::BeforeCommit] {
            if timing == Timing::DuringBody && case.body.is_empty() {
                continue;
            }
            let response = race(&server, &format!("bucket-{number}-{}", timing as u8), case, change, timing).await;
            if !is_correct(case, change, timing, &response) {
                failures.push(format!("{} {timing:?}: {} {:?}", case.operation, response.status, response.xml("Code")));
            }
            if matches!(change, Change::KeyRevoked | Change::SecretReplaced) {
                let replaced = (change == Change::SecretReplaced).then(|| IdentityChange::RemoveKey(OTHER_KEY.into()));
                let restore = Operation::Identity(
                    replaced.into_iter().chain([add_other_key(access_key.encrypted_secret.to_vec())]).collect(),
                );
                commit(server.metadata.clone(), vec![restore]).await;
            }
        }
    }
    assert!(failures.is_empty(), "{change:?}: {} failures: {failures:#?}", failures.len());
    server.check_invariants();
}

#[test]
fn table_covers_every_operation() {
    let covered: BTreeSet<_> = cases().map(|case| case.operation).collect();
    assert_eq!(covered, operations::names().collect());
}

#[tokio::test]
async fn request_cannot_reach_bucket_created_later() {
    cross_all_operations_with(Change::BucketCreated).await;
}

#[tokio::test]
async fn request_cannot_reach_bucket_recreated_by_another_user() {
    cross_all_operations_with(Change::BucketRecreated).await;
}

#[tokio::test]
async fn request_cannot_reach_object_created_later() {
    cross_all_operations_with(Change::ObjectCreated).await;
}

#[tokio::test]
async fn request_cannot_reach_object_replaced_later() {
    cross_all_operations_with(Change::ObjectReplaced).await;
}

#[tokio::test]
async fn request_does_not_commit_after_its_key_is_revoked() {
    cross_all_operations_with(Change::KeyRevoked).await;
}

#[tokio::test]
async fn request_does_not_commit_after_its_secret_is_replaced() {
    cross_all_operations_with(Change::SecretReplaced).await;
}

#[tokio::test]
async fn unfinished_uploads_cannot_exceed_the_quota() {
    const SIZE: usize = 2 << 20;
    let server = Server::start().await;
    let http = &server.http;
    http.put("/bucket", "").await.ok();
    let quota = Quota { bytes: Some(3 << 20), objects: None };
    commit(server.metadata.clone(), vec![Operation::SetQuota(bucket_id(&server, "bucket"), quota)]).await;
    let head = || {
        let request = http.request("PUT", "/bucket/k").header("content-length", &SIZE.to_string());
        request.payload_hash("UNSIGNED-PAYLOAD").signed().0
    };
    let (gateway, second) = (Arc::clone(&server.gateway), head());
    let late = futures::stream::once(async move {
        let never = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
        assert_eq!(gateway.handle(second.body(StreamBody::new(never)).unwrap()).await.status(), 403);
        Ok::<_, Infallible>(Frame::data(Bytes::from(vec![0; SIZE])))
    });
    assert_eq!(server.gateway.handle(head().body(StreamBody::new(Box::pin(late))).unwrap()).await.status(), 200);
    http.put("/bucket/k", vec![0; SIZE]).await.ok();
}

#[tokio::test]
async fn request_does_not_commit_after_its_policy_is_removed() {
    cross_all_operations_with(Change::PolicyRemoved).await;
}

#[tokio::test]
async fn request_is_retried_when_a_changed_policy_still_allows_it() {
    cross_all_operations_with(Change::PolicyRewritten).await;
}

#[tokio::test]
async fn admin_request_fails_if_its_key_is_replaced_during_the_body() {
    let server = Server::start().await;
    let replace = Operation::PutRootKey { id: ACCESS_KEY.into(), encrypted_secret: vec![1].into() };
    let change = commit(server.metadata.clone(), vec![replace]);
    let late = futures::stream::once(async move {
        change.await;
        Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"{}")))
    });
    let request = server.http.request("POST", "/.cairn/v1/users").header("content-length", "2").body("{}");
    let response = server.gateway.handle(request.signed().0.body(StreamBody::new(Box::pin(late))).unwrap()).await;
    assert_eq!(response.status(), 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permission_to_list_never_reads_a_private_object() {
    let server = Server::start().await;
    server.http.request("PUT", "/bucket").header("x-amz-acl", "public-read").send().await.ok();
    let done = Arc::new(AtomicBool::new(false));
    let poll = |_| {
        let (gateway, done) = (Arc::clone(&server.gateway), Arc::clone(&done));
        tokio::spawn(async move {
            while !done.load(Ordering::Relaxed) {
                let request = http::Request::get("/bucket/k").header("host", "localhost");
                let status = gateway.handle(request.body(Full::<Bytes>::default()).unwrap()).await.status();
                assert!(status == 403 || status == 404, "{status}");
                tokio::task::yield_now().await;
            }
        })
    };
    let pollers: Vec<_> = (0..4).map(poll).collect();
    for _ in 0..200 {
        server.http.put("/bucket/k", SECRET).await.ok();
        server.http.delete("/bucket/k").await.ok();
    }
    done.store(true, Ordering::Relaxed);
    for poller in pollers {
        poller.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorized_requests_succeed_while_the_object_is_overwritten() {
    let server = Server::start().await;
    let http = &server.http;
    as_user(http.request("PUT", "/bucket")).send().await.ok();
    let overwrite = || async { as_user(http.request("PUT", "/bucket/k")).body("text").send().await.ok() };
    overwrite().await;
    let overwriter = |_| async {
        for _ in 0..60 {
            overwrite().await;
        }
    };
    let client = async {
        for _ in 0..30 {
            as_user(http.request("GET", "/bucket/k")).send().await.ok();
            as_user(http.request("PUT", "/bucket/k?acl=")).header("x-amz-acl", "public-read").send().await.ok();
        }
    };
    futures::join!(futures::future::join_all((0..4).map(overwriter)), client);
}
