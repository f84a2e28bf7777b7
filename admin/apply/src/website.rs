//! Publishes a bucket as a website, and withdraws it. `cairn website` and the console share these steps.
//!
//! A published bucket has a website configuration and the statement of [`grant::public_read_statement`] in its policy. Both are set
//! through S3, so a user needs no other permissions than for setting them by hand.

use bytes::Bytes;
use cairn_admin_api::api::website::AddHostRequest;
use cairn_admin_api::client::HttpRequest;
use cairn_admin_api::{endpoints, grant};
use cairn_core::BucketName;
use cairn_s3_client::encode_path;
use cairn_s3_client::xml::{from_xml, to_xml};
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};

use crate::transport::{self, Result, ServerError, Transport, admin, admin_request, bucket_request};

const DEFAULT_INDEX: &str = "index.html";
const DEFAULT_ERROR: &str = "404.html";

/// What to publish. A page that is not named stays as the bucket's website has it, or else gets its default.
#[derive(Debug, Clone, Default)]
pub struct WebsiteOptions {
    pub index: Option<String>,
    pub error: Option<String>,
    /// The host names to add.
    pub hosts: Vec<String>,
}

/// The checked plan for publishing a bucket.
#[derive(Debug, Serialize)]
pub struct Publication {
    pub bucket: String,
    pub index: String,
    pub error: String,
    pub added_hosts: Vec<String>,
    /// What the user should know before agreeing, in whole sentences.
    pub warnings: Vec<String>,
    #[serde(skip)]
    requests: Vec<HttpRequest>,
}

impl Publication {
    /// Changes nothing.
    pub async fn plan(server: &dyn Transport, bucket: &BucketName, options: &WebsiteOptions) -> Result<Self> {
        let bucket = bucket.as_str();
        let policy = read_policy(server, bucket).await?;
        check_not_blocked(server, bucket).await?;
        let mut website = match transport::get(server, bucket, "website").await? {
            Some(document) => from_xml(&transport::xml(&document)?),
            None => Value::Null,
        };
        let mut warnings = policy_warnings(bucket, &policy);
        if has_public_acl(server, bucket).await? {
            warnings.push("The bucket's ACL already gives access to anyone, which may include listing or uploading. That access remains.".to_owned());
        }
        if website.get("RedirectAllRequestsTo").is_some() {
            warnings
                .push("The website redirects all requests to another host now. That setting is replaced.".to_owned());
        }
        // Keep the routing rules of an existing website. A redirect of all requests excludes pages, so it is replaced.
        if website.get("IndexDocument").is_none() {
            website = json!({});
        }
        let index = options.index.as_deref().or(website["IndexDocument"]["Suffix"].as_str()).unwrap_or(DEFAULT_INDEX);
        let error = options.error.as_deref().or(website["ErrorDocument"]["Key"].as_str()).unwrap_or(DEFAULT_ERROR);
        let (index, error) = (index.to_owned(), error.trim_start_matches('/').to_owned());
        if index.is_empty() || index.contains('/') || error.is_empty() {
            return Err(ServerError::Impossible(format!(
                "the index page must be a file name without a folder, such as {DEFAULT_INDEX}, and the error page must be a key, \
                 such as {DEFAULT_ERROR}"
            )));
        }
        website["IndexDocument"] = json!({"Suffix": index});
        website["ErrorDocument"] = json!({"Key": error});

        let document = to_xml("WebsiteConfiguration", &website).to_string();
        let mut requests = vec![bucket_request(Method::PUT, bucket, "website", document)];
        let mut added_hosts = Vec::new();
        for host in &options.hosts {
            let request = AddHostRequest { host: host.clone(), bucket: bucket.to_owned(), dry_run: true };
            added_hosts.push(check_host(server, &request).await?);
            requests.push(admin_request(endpoints::ADD_WEBSITE_HOST, &AddHostRequest { dry_run: false, ..request })?);
        }
        if is_missing(server, bucket, &index).await? {
            warnings.push(format!("The bucket has no object {index} yet, so its home page is missing."));
        }
        // Change the policy last, so that a failed step leaves the bucket private.
        requests.extend(set_public_read(bucket, policy, true));
        Ok(Self { bucket: bucket.to_owned(), index, error, added_hosts, warnings, requests })
    }

    pub async fn execute(&self, server: &dyn Transport) -> Result<()> {
        for request in &self.requests {
            server.send(request).await?;
        }
        Ok(())
    }
}

/// Removes the public statement and the website configuration. Host names stay assigned, and respond with 404. Returns whether the
/// bucket is still public because of another statement or its ACL.
pub async fn unpublish(server: &dyn Transport, bucket: &BucketName) -> Result<bool> {
    let bucket = bucket.as_str();
    if let Some(request) = set_public_read(bucket, read_policy(server, bucket).await?, false) {
        server.send(&request).await?;
    }
    server.send(&bucket_request(Method::DELETE, bucket, "website", String::new())).await?;
    let status = server.send(&bucket_request(Method::GET, bucket, "policyStatus", String::new())).await?;
    Ok(transport::xml(&status)?.text("IsPublic") == Some("true"))
}

/// Fails if the bucket does not exist.
async fn read_policy(server: &dyn Transport, bucket: &str) -> Result<Value> {
    match server.send(&bucket_request(Method::GET, bucket, "policy", String::new())).await {
        Ok(document) => serde_json::from_slice(&document).map_err(|_| ServerError::Malformed),
        Err(error) if error.has_s3_code("NoSuchBucketPolicy") => Ok(json!({"Version": "2012-10-17"})),
        Err(error) if error.has_s3_code("NoSuchBucket") => {
            Err(ServerError::Impossible(format!("there is no bucket {bucket}")))
        }
        Err(error) => Err(error.into()),
    }
}

async fn check_not_blocked(server: &dyn Transport, bucket: &str) -> Result<()> {
    let Some(document) = transport::get(server, bucket, "publicAccessBlock").await? else { return Ok(()) };
    let block = transport::xml(&document)?;
    if ["BlockPublicPolicy", "RestrictPublicBuckets"].iter().any(|name| block.text(name) == Some("true")) {
        return Err(ServerError::Impossible(format!(
            "public access to bucket {bucket} is blocked. To allow it, run `aws s3api delete-public-access-block --bucket {bucket}`"
        )));
    }
    Ok(())
}

/// Returns the name in the form in which it would be stored.
async fn check_host(server: &dyn Transport, request: &AddHostRequest) -> Result<String> {
    match admin(server, endpoints::ADD_WEBSITE_HOST, request).await {
        Ok(checked) => Ok(checked.host),
        Err(error) if error.status() == Some(403) => Err(ServerError::Impossible(format!(
            "you may not assign a host name. Publish the bucket without one, and ask an administrator to run `cairn website \
             add-host {} {}`",
            request.bucket, request.host
        ))),
        Err(error) => Err(error),
    }
}

/// False also if the caller may not read the ACL.
async fn has_public_acl(server: &dyn Transport, bucket: &str) -> Result<bool> {
    let document = match server.send(&bucket_request(Method::GET, bucket, "acl", String::new())).await {
        Ok(document) => transport::xml(&document)?,
        Err(error) if error.status() == Some(403) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let grants = document.all("AccessControlList").flat_map(|list| list.all("Grant"));
    let mut groups = grants.flat_map(|grant| grant.all("Grantee")).filter_map(|grantee| grantee.text("URI"));
    Ok(groups.any(|group| group.ends_with("/AllUsers") || group.ends_with("/AuthenticatedUsers")))
}

/// False also if the caller may not read the object.
async fn is_missing(server: &dyn Transport, bucket: &str, key: &str) -> Result<bool> {
    let request = HttpRequest::s3(Method::HEAD, format!("/{bucket}/{}", encode_path(key)), String::new(), Bytes::new());
    match server.send(&request).await {
        Ok(_) => Ok(false),
        Err(error) if matches!(error.status(), Some(400..500)) => Ok(error.status() == Some(404)),
        Err(error) => Err(error.into()),
    }
}

/// A field of a policy may hold a list, or a single item.
fn items(field: &Value) -> &[Value] {
    match field {
        Value::Null => &[],
        Value::Array(items) => items,
        only => std::slice::from_ref(only),
    }
}

/// Describes the public access that a policy already gives.
fn policy_warnings(bucket: &str, policy: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut has_other_public_statement = false;
    for statement in items(&policy["Statement"]) {
        let principal = &statement["Principal"];
        let is_for_anyone = principal == "*" || items(&principal["AWS"]).iter().any(|name| name == "*");
        match grant::public_read_prefix(bucket, statement) {
            Some(prefix) if prefix.is_empty() => {}
            Some(prefix) => warnings.push(format!(
                "Only the objects below {prefix} are public now. That setting is replaced, and unpublishing does not restore it."
            )),
            None if items(&statement["Action"]) == ["s3:GetObject"] => {}
            None => has_other_public_statement |= is_for_anyone && statement["Effect"] == "Allow",
        }
    }
    if has_other_public_statement {
        warnings.push(
            "The bucket policy already gives other access to anyone, which may include listing or uploading. That access remains."
                .to_owned(),
        );
    }
    warnings
}

/// The request that adds or removes the statement that makes all objects public. `None` if the policy needs no change.
fn set_public_read(bucket: &str, mut policy: Value, is_public: bool) -> Option<HttpRequest> {
    let wanted = grant::public_read_statement(bucket, "");
    let mut statements = items(&policy["Statement"]).to_vec();
    if statements.contains(&wanted) == is_public {
        return None;
    }
    if is_public {
        // The new statement includes one for a single folder, which has the same `Sid`.
        statements.retain(|statement| grant::public_read_prefix(bucket, statement).is_none());
        statements.push(wanted);
    } else {
        statements.retain(|statement| *statement != wanted);
    }
    if statements.is_empty() {
        return Some(bucket_request(Method::DELETE, bucket, "policy", String::new()));
    }
    policy["Statement"] = statements.into();
    Some(bucket_request(Method::PUT, bucket, "policy", policy.to_string()))
}
