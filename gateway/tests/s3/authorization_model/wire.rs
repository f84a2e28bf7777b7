//! Translates the model's policies and requests into JSON and HTTP.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cairn_state_machine::rows::config::Ownership;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::generate::{CHANGES, OTHERS};
use super::reference::action;
use super::world::{
    ACCOUNTS, AclHeader, BUCKETS, Credential, Grantee, HOLDERS, Place, Policy, Request, Tags, Who, World,
};
use crate::authorization_races::{Case, cases};
use crate::support::client::HttpClient;
use crate::support::signer::Signer;
use crate::support::{md5, signer_v2};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RETAIN_UNTIL: &str = "2100-01-01T00:00:00Z";

type Pairs = Vec<(String, String)>;

fn pair(name: &str, value: impl ToString) -> (String, String) {
    (name.to_owned(), value.to_string())
}

fn encode(pairs: &[(String, String)]) -> String {
    let encoded = pairs.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED)));
    encoded.collect::<Vec<_>>().join("&")
}

static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| cases().collect());

/// The operations on bucket configurations that the model does not track, except those that would change how objects are stored.
pub static CONFIGURATIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let untested = "PutBucketVersioning PutBucketEncryption PutBucketReplication PutObjectLockConfiguration ListenBucketNotification";
    let excluded = Vec::from_iter([CHANGES, OTHERS, untested].into_iter().flat_map(str::split_whitespace));
    let on_buckets = cases().filter(|case| case.target.split('?').next() == Some("/{b}"));
    on_buckets.map(|case| case.operation).filter(|operation| !excluded.contains(operation)).collect()
});

pub fn document(policy: &Policy) -> String {
    let statements = policy.iter().map(|statement| {
        let mut element = json!({"Effect": if statement.allow { "Allow" } else { "Deny" }});
        let mut put = |name: &str, negated: bool, items: &[String], value: Value| {
            if !items.is_empty() {
                element[format!("{}{name}", if negated { "Not" } else { "" })] = value;
            }
        };
        let principals: Vec<_> = statement.principals.items.iter().map(|who| who.arn()).collect();
        let of_kind =
            |is_provider: bool| Vec::from_iter(principals.iter().filter(|it| it.contains("provider/") == is_provider));
        let kinds = [("AWS", of_kind(false)), ("Federated", of_kind(true))];
        let named = kinds.iter().filter(|it| !it.1.is_empty()).map(|(kind, arns)| (*kind, json!(arns))).collect();
        put("Principal", statement.principals.negated, &principals, named);
        for (name, list) in [("Action", &statement.actions), ("Resource", &statement.resources)] {
            put(name, list.negated, &list.items, json!(list.items));
        }
        for it in &statement.conditions {
            let operator = format!("{}{}{}", it.quantifier, it.operator, if it.if_exists { "IfExists" } else { "" });
            element["Condition"][operator][it.key] = json!(it.values);
        }
        element
    });
    json!({"Version": "2012-10-17", "Statement": Vec::from_iter(statements)}).to_string()
}

fn bucket_name(place: &Place) -> String {
    format!("{}{}", BUCKETS[place.bucket], if place.past { "--old-s3alias" } else { "" })
}

fn tagging(tags: &Tags) -> String {
    let tags = tags.iter().map(|(key, value)| format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"));
    format!("<Tagging><TagSet>{}</TagSet></Tagging>", String::from_iter(tags))
}

fn commit_member(member: &Request) -> Value {
    let source = member.source.as_ref();
    let op = [("PutObject", "put"), ("CopyObject", "copy"), ("DeleteObject", "delete"), ("HeadObject", "check")];
    let mut fields = json!({
        "op": op.iter().find(|op| op.0 == member.operation).unwrap().1,
        "key": member.place.key,
        "version": member.place.version,
        "text": (member.operation == "PutObject").then_some("text"),
        "source": source.map(|source| source.key),
        "source_bucket": source.map(bucket_name),
        "source_version": source.map(|source| &source.version),
        "tags": member.tags.as_ref().map(|tags| Value::from_iter(tags.iter().cloned())),
        "acl": if let Some(AclHeader::Canned(name)) = member.acl { Some(name) } else { None },
        "if_match": member.if_match.then_some("*"),
    });
    fields.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    fields
}

/// The `x-amz-*` headers of an S3 request.
fn amz_headers(request: &Request) -> Pairs {
    let Request { operation, .. } = *request;
    let is_write = matches!(operation, "PutObject" | "PostObject" | "CopyObject" | "CreateMultipartUpload");
    let mut headers = Pairs::new();
    let mut add =
        |applies: bool, name: &str, value: &str| headers.extend(applies.then(|| pair(&format!("x-amz-{name}"), value)));
    match request.acl {
        Some(AclHeader::Canned(name)) => add(true, "acl", name),
        Some(AclHeader::Grant(grantee, permission)) => {
            let grantee = match grantee {
                Grantee::Account(account) => format!("id=\"{}\"", ACCOUNTS[account]),
                Grantee::Everyone => "uri=\"http://acs.amazonaws.com/groups/global/AllUsers\"".to_owned(),
                Grantee::Authenticated => {
                    "uri=\"http://acs.amazonaws.com/groups/global/AuthenticatedUsers\"".to_owned()
                }
            };
            add(true, &format!("grant-{permission}"), &grantee);
        }
        None => {}
    }
    if let Some(source) = &request.source {
        let version = source.version.as_ref().map(|id| format!("?versionId={id}")).unwrap_or_default();
        let name = if operation == "RenameObject" { "rename-source" } else { "copy-source" };
        add(true, name, &format!("/{}/{}{version}", bucket_name(source), source.key.unwrap()));
    }
    add(operation == "CopyObject", "metadata-directive", "REPLACE");
    add(operation == "CopyObject" && request.tags.is_some(), "tagging-directive", "REPLACE");
    add(is_write && request.tags.is_some(), "tagging", &encode(request.tags.as_deref().unwrap_or_default()));
    add(is_write && request.retain, "object-lock-mode", "GOVERNANCE");
    add(is_write && request.retain, "object-lock-retain-until-date", RETAIN_UNTIL);
    add(is_write && request.hold, "object-lock-legal-hold", "ON");
    add(request.bypass, "bypass-governance-retention", "true");
    add(operation == "GetObjectAttributes", "object-attributes", "ETag");
    headers
}

fn s3_body(request: &Request, case: Case) -> String {
    let Request { block, members, .. } = request;
    match request.operation {
        _ if request.large => "x".repeat((1 << 20) + 1),
        "PutObject" => "text".to_owned(),
        "PutObjectAcl" | "PutBucketAcl" => String::new(),
        "PutObjectTagging" => tagging(request.tags.as_ref().unwrap()),
        "PutObjectRetention" if request.retain => {
            format!("<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{RETAIN_UNTIL}</RetainUntilDate></Retention>")
        }
        "PutObjectLegalHold" if request.hold => case.body.replace("OFF", "ON"),
        // Disable the lifecycle rule, because the model does not predict what it would remove.
        "PutBucketLifecycleConfiguration" => case.body.replace("Enabled", "Disabled"),
        "PutBucketPolicy" => document(&request.policy),
        "PutPublicAccessBlock" => {
            let names = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];
            let settings = names.iter().zip([block.block_acls, block.ignore_acls, block.block_policy, block.restrict]);
            case.body.replace(
                "><",
                &format!(">{}<", String::from_iter(settings.map(|(name, on)| format!("<{name}>{on}</{name}>")))),
            )
        }
        "PutBucketOwnershipControls" => match request.ownership.unwrap() {
            Ownership::OwnerEnforced => case.body.replace("ObjectWriter", "BucketOwnerEnforced"),
            Ownership::OwnerPreferred => case.body.replace("ObjectWriter", "BucketOwnerPreferred"),
            Ownership::Writer => case.body.to_owned(),
        },
        "DeleteObjects" => {
            let objects = members.iter().map(|Request { place, if_match, .. }| {
                let version =
                    place.version.as_ref().map(|id| format!("<VersionId>{id}</VersionId>")).unwrap_or_default();
                format!(
                    "<Object><Key>{}</Key>{version}{}</Object>",
                    place.key.unwrap(),
                    if *if_match { "<ETag>*</ETag>" } else { "" }
                )
            });
            format!("<Delete>{}</Delete>", String::from_iter(objects))
        }
        "Commit" => json!({"members": Vec::from_iter(members.iter().map(commit_member))}).to_string(),
        _ => case.body.to_owned(),
    }
}

fn form(request: &Request, credential: &Credential) -> String {
    let mut fields = vec![pair("key", request.place.key.unwrap())];
    fields.extend(amz_headers(request).into_iter().map(|(name, value)| match name.as_str() {
        "x-amz-acl" => pair("acl", value),
        "x-amz-tagging" => pair("tagging", tagging(request.tags.as_ref().unwrap())),
        _ => (name, value),
    }));
    fields.extend(credential.token.iter().map(|token| pair("x-amz-security-token", token)));
    if credential.who != Who::Anyone {
        let conditions = fields.iter().map(|(name, value)| json!({name: value}));
        let conditions = Vec::from_iter(conditions.chain([json!({"bucket": bucket_name(&request.place)})]));
        let policy = BASE64.encode(json!({"expiration": RETAIN_UNTIL, "conditions": conditions}).to_string());
        let signature = signer_v2::sign(&credential.signer.secret_key, &policy);
        fields.extend([
            pair("AWSAccessKeyId", &credential.signer.access_key),
            pair("policy", policy),
            pair("signature", signature),
        ]);
    }
    fields.push(pair("file", "text ".repeat(1000)));
    let parts = fields
        .iter()
        .map(|(name, value)| format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n"));
    format!("{}--b--\r\n", String::from_iter(parts))
}

/// The parameters of a request to IAM or STS.
fn parameters(world: &World, request: &Request, action: &str) -> Pairs {
    let (kind, name) = HOLDERS[request.holder];
    let holder = pair(&format!("{kind}Name"), name);
    let managed = pair("PolicyArn", format!("arn:aws:iam::{}:policy/shared", ACCOUNTS[request.account]));
    let policy = |name| (!request.policy.is_empty()).then(|| pair(name, document(&request.policy)));
    let key = || pair("AccessKeyId", &world.credentials[request.index].signer.access_key);
    let mut parameters = match request.operation {
        "PutPolicy" => vec![holder, pair("PolicyName", "inline")],
        "AttachPolicy" => vec![holder, managed],
        "AddUserToGroup" => vec![holder, pair("GroupName", "staff")],
        "SetDefaultPolicyVersion" => vec![managed, pair("VersionId", format!("v{}", request.index + 1))],
        "UpdateAccessKey" => vec![holder, key(), pair("Status", if request.enable { "Active" } else { "Inactive" })],
        "DeleteAccessKey" => vec![holder, key()],
        _ if request.login.is_some_and(|login| !login.has_role) => Vec::new(),
        "AssumeRole" | "AssumeRoleWithWebIdentity" => {
            let role = Who::Holder(request.account, request.holder);
            vec![pair("RoleArn", role.arn()), pair("RoleSessionName", request.team.unwrap_or("plain"))]
        }
        "GetSessionToken" => Vec::new(),
        _ => vec![holder],
    };
    // GetSessionToken takes no session policy. A request that has one is sent as AssumeRole without a role instead.
    let action = if action == "GetSessionToken" && !request.policy.is_empty() { "AssumeRole" } else { action };
    parameters.extend(policy(if action.starts_with("AssumeRole") { "Policy" } else { "PolicyDocument" }));
    if let Some(login) = request.login {
        parameters.push(pair("WebIdentityToken", super::federation::token(login, request.team)));
    } else if let Some(team) = request.team {
        parameters.extend([pair("Tags.member.1.Key", "team"), pair("Tags.member.1.Value", team)]);
    }
    parameters.push(pair("Action", action));
    parameters
}

fn s3_query(request: &Request, case: Case) -> Pairs {
    let fixed = case.target.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
    let fixed = fixed.map(|it| it.split_once('=').unwrap()).filter(|it| it.0 != "uploadId");
    let mut query = Vec::from_iter(fixed.map(|(name, value)| pair(name, value)));
    query.extend(request.upload.iter().map(|id| pair("uploadId", id)));
    query.extend(request.place.version.iter().map(|id| pair("versionId", id)));
    query.extend(request.prefix.map(|prefix| pair("prefix", prefix)));
    query.extend(request.max_keys.map(|count| pair("max-keys", count)));
    query
}

/// The signed head and the body of a request.
pub fn build(http: &HttpClient, world: &World, request: &Request) -> (http::request::Builder, Bytes) {
    let Request { operation, place, .. } = request;
    let credential = &world.credentials[request.caller];
    let mut signer = Some(Signer::new(&credential.signer.access_key, &credential.signer.secret_key));
    let mut headers = Vec::from_iter(credential.token.iter().map(|token| pair("x-amz-security-token", token)));
    let (mut method, mut target) = ("POST", format!("/{}", bucket_name(place)));
    let body = match (&request.admin, action(request).split_once(':').unwrap()) {
        (Some(call), _) => {
            method = call.method;
            if call.path.starts_with("/minio/") {
                target = call.path.to_owned();
                signer.as_mut().unwrap().region.clear();
                headers.push(pair("user-agent", "MinIO (linux; amd64) madmin-go/3.0.70"));
            } else {
                target = format!("/.cairn/v1/{}", call.path.replace("{name}", "none"));
            }
            if method == "POST" {
                call.parameters.to_string()
            } else {
                let fields = call.parameters.as_object().unwrap().iter();
                let query = Vec::from_iter(fields.map(|(name, value)| pair(name, value.as_str().unwrap())));
                target = format!("{target}?{}", encode(&query));
                String::new()
            }
        }
        (_, (service @ ("iam" | "sts"), action)) => {
            headers.push(pair("content-type", "application/x-www-form-urlencoded"));
            (target, signer.as_mut().unwrap().service) = ("/".to_owned(), service.to_owned());
            encode(&parameters(world, request, action))
        }
        _ if *operation == "PostObject" => {
            (headers, signer) = (vec![pair("content-type", "multipart/form-data; boundary=b")], None);
            form(request, credential)
        }
        _ => {
            let case = *CASES.iter().find(|case| case.operation == *operation).unwrap();
            let query = s3_query(request, case);
            target.extend(place.key.map(|key| format!("/{key}")));
            headers.extend(amz_headers(request));
            method = case.method;
            signer.take_if(|_| credential.who == Who::Anyone);
            let query = match signer.take_if(|_| request.presigned) {
                Some(signer) => {
                    let moved = headers
                        .drain(..)
                        .map(|(name, value)| (name.replace("x-amz-security-token", "X-Amz-Security-Token"), value));
                    let extra =
                        String::from_iter(query.into_iter().chain(moved).map(|it| format!("&{}", encode(&[it]))));
                    signer.presigned_with(method, &http.host, &target, 600, &extra)
                }
                None => encode(&query),
            };
            target = format!("{target}?{query}");
            let body = s3_body(request, case);
            headers.extend((!body.is_empty()).then(|| pair("content-md5", md5(&body))));
            body
        }
    };
    signer.take_if(|_| credential.who == Who::Anyone);
    headers.extend(request.referer.map(|referer| pair("referer", referer)));
    headers.extend(request.if_match.then(|| pair("if-match", "*")));
    headers.extend(matches!(method, "PUT" | "POST").then(|| pair("content-length", body.len())));
    let body = Bytes::from(body);
    let builder =
        headers.iter().fold(http.request(method, &target), |builder, (name, value)| builder.header(name, value));
    let builder = builder.body(body.clone());
    (if let Some(signer) = signer { builder.signer(signer) } else { builder.anonymous() }.signed().0, body)
}
