//! Copies the configuration of a bucket from the source of a migration.

use cairn_admin_api::api::migration::StartMigrationRequest;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use cairn_core::BucketName;
use cairn_gateway::{BucketSetting, OnMigration};
use cairn_iam::policy::{Policy, PolicyKind, S3_ARN_PREFIX};
use cairn_s3_client::xml::Element;
use cairn_state_machine::rows::identity::EntityId;
use http::Method;

use crate::minio::{proxy_note, translate_bucket_policy};
use crate::transport::{self, Result, ServerError, Transport, bucket_request};

/// The configuration of a source bucket.
#[derive(Debug, Clone, Default)]
pub struct BucketCopy {
    source: String,
    is_minio: bool,
    documents: Vec<(&'static str, String)>,
    /// What is not copied, and why.
    pub omitted: Vec<String>,
}

/// Recognizes MinIO by its fixed ACL, which has no owner and has an element that S3 lacks. The `Server` header is not used,
/// because a proxy would replace it.
pub fn is_minio_acl(document: &str) -> bool {
    Element::parse(document.as_bytes()).is_some_and(|acl| {
        acl.text("Owner/ID").is_none_or(str::is_empty) && acl.get("AccessControlList/Grant/Grantee/Type").is_some()
    })
}

impl BucketCopy {
    /// All subresources that [`Self::read`] requests.
    pub fn subresources() -> impl Iterator<Item = &'static str> {
        BucketSetting::ALL.iter().copied().map(BucketSetting::subresource)
    }

    /// `get` sends `GET /BUCKET?SUBRESOURCE` to the source, and returns the status and the body.
    pub async fn read<E: From<ServerError>>(
        bucket: &str,
        get: impl AsyncFn(&'static str) -> Result<(u16, String), E>,
    ) -> Result<Self, E> {
        let is_minio = is_minio_acl(&get("acl").await?.1);
        let mut copy = Self { source: bucket.to_owned(), is_minio, ..Self::default() };
        let unlisted = "objects that MinIO hides from all listings, if there are any: a/b while an object or delete marker a exists";
        copy.omitted.extend(is_minio.then(|| unlisted.to_owned()));
        for &setting in BucketSetting::ALL {
            let subresource = setting.subresource();
            let converted = match get(subresource).await? {
                (200, document) => copy.convert(setting, &document),
                (404 | 405 | 501, _) => Ok(None),
                (status @ 400..=499, _) if setting.on_migration() != OnMigration::Required => {
                    Err(format!("the source returns status {status}"))
                }
                (status, _) => {
                    let message = format!("the source returns status {status} for GET /{bucket}?{subresource}");
                    return Err(ServerError::Impossible(message).into());
                }
            };
            copy.add(subresource, converted);
        }
        Ok(copy)
    }

    /// `get` returns the document that MinIO has stored for a subresource.
    pub fn from_minio_files(bucket: &str, get: impl Fn(&'static str) -> Option<String>) -> Result<Self> {
        let mut copy = Self { source: bucket.to_owned(), is_minio: true, ..Self::default() };
        for &setting in BucketSetting::ALL {
            let subresource = setting.subresource();
            match get(subresource).map_or(Ok(None), |document| copy.convert(setting, &document)) {
                // Versioning and Object Lock must be copied, or the migration would omit older versions or their locks.
                Err(reason) if matches!(subresource, "versioning" | "object-lock") => {
                    return Err(ServerError::Impossible(format!(
                        "cannot copy {subresource} of bucket {bucket}: {reason}"
                    )));
                }
                converted => copy.add(subresource, converted),
            }
        }
        Ok(copy)
    }

    fn add(&mut self, subresource: &'static str, converted: Result<Option<String>, String>) {
        match converted {
            Ok(document) => self.documents.extend(document.map(|document| (subresource, document))),
            Err(reason) => self.omitted.push(format!("{subresource}: {reason}")),
        }
    }

    /// The subresources that [`Self::start`] sets.
    pub fn copied(&self) -> Vec<&'static str> {
        self.documents.iter().map(|(subresource, _)| *subresource).collect()
    }

    /// Converts the source's document for one setting into Cairn's. Returns `Ok(None)` if the source has nothing configured, and
    /// an error with the reason if the setting cannot be copied.
    fn convert(&mut self, setting: BucketSetting, document: &str) -> Result<Option<String>, String> {
        if setting == BucketSetting::Policy {
            let checked = |document: String| {
                let kind = PolicyKind::Bucket(&self.source);
                let parsed = Policy::parse(&document, kind, EntityId::DEFAULT_ACCOUNT, |_| {});
                parsed.map(|_| Some(document)).map_err(|error| error.to_string())
            };
            let original = checked(document.to_owned())?;
            if !self.is_minio {
                return Ok(original);
            }
            let original = document.parse().map_err(|_| "the source's document is malformed")?;
            self.omitted.extend(proxy_note(&original).map(|note| format!("part of the policy: {note}")));
            return checked(translate_bucket_policy(&original)?.to_string());
        }
        let mut root = Element::parse(document.as_bytes()).ok_or("the source's document is malformed")?;
        let check = |root: &Element| setting.normalize(&root.to_string());
        match setting {
            BucketSetting::Acl if root.get("AccessControlList").is_none_or(|grants| grants.children.len() <= 1) => {
                return Ok(None);
            }
            BucketSetting::Versioning => root.children.retain(|child| {
                let is_extension = child.name != "Status" && !matches!(&*child.content, "Disabled" | "false");
                self.omitted.extend(is_extension.then(|| format!("versioning: {} is not supported", child.name)));
                child.name == "Status"
            }),
            BucketSetting::Lifecycle => {
                let empty = Element { name: root.name.clone(), ..Element::default() };
                root.children.retain_mut(|rule| {
                    let id = rule.text("ID").unwrap_or_default().to_owned();
                    if rule.children.extract_if(.., |child| child.name.ends_with("Transition")).count() > 0 {
                        self.omitted
                            .push(format!("lifecycle rule {id}: transitions name the source's storage classes"));
                    }
                    let checked = check(&Element { children: vec![rule.clone()], ..empty.clone() });
                    let is_rule = rule.name == "Rule";
                    is_rule
                        && checked.map_err(|error| self.omitted.push(format!("lifecycle rule {id}: {error}"))).is_ok()
                });
            }
            BucketSetting::Encryption
                if root
                    .text("Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm")
                    .is_some_and(|it| it != "AES256") =>
            {
                self.omitted.push("encryption: the default becomes SSE-S3 instead of SSE-KMS".to_owned());
                let blocked = root.text("Rule/BlockedEncryptionTypes/EncryptionType").unwrap_or("NONE");
                let rule = serde_json::json!({"Rule": {
                    "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
                    "BlockedEncryptionTypes": {"EncryptionType": blocked},
                }});
                root = cairn_s3_client::xml::to_xml(&root.name, &rule);
            }
            _ => {}
        }
        if root.children.is_empty() {
            return Ok(None);
        }
        if setting.on_migration() == OnMigration::Reported {
            return Err("it names other resources of the source; set it up again".to_owned());
        }
        if setting != BucketSetting::Versioning {
            check(&root).map_err(|error| error.to_string())?;
        }
        Ok(Some(root.to_string()))
    }

    /// Creates the destination bucket, or reuses an empty one, configures it, and starts the migration. On failure, it deletes
    /// the bucket if it created it, so the call can be repeated.
    pub async fn start(&self, server: &dyn Transport, migration: &StartMigrationRequest) -> Result<()> {
        let name = BucketName::new(&migration.bucket).map_err(|error| ServerError::Impossible(error.to_string()))?;
        let name = name.as_str();
        let versions = transport::get(server, name, "versions").await?.map(|body| transport::xml(&body)).transpose()?;
        match &versions {
            None => drop(server.send(&bucket_request(Method::PUT, name, "", String::new())).await?),
            // Refuse a bucket that has objects: the source's lifecycle rules and policy must not apply to them.
            Some(versions) if versions.get("Version").or(versions.get("DeleteMarker")).is_some() => {
                return Err(ServerError::Impossible(format!("bucket {name} exists and is not empty")));
            }
            Some(_) => {}
        }
        let started = match self.configure(server, name).await {
            Ok(()) => transport::admin(server, endpoints::START_MIGRATION, migration).await.map(drop),
            failed => failed,
        };
        // After a failure, delete the bucket if this call created it. The server refuses the deletion if the migration has
        // started after all, or if a client has written an object.
        if let Err(error) = &started
            && versions.is_none()
            && let Err(reason) = server.send(&bucket_request(Method::DELETE, name, "", String::new())).await
        {
            return Err(ServerError::Impossible(format!("{error}; the new bucket {name} was not removed: {reason}")));
        }
        started
    }

    async fn configure(&self, server: &dyn Transport, name: &str) -> Result<()> {
        for (subresource, document) in &self.documents {
            let renamed = |document: String, end| {
                let [old, new] = [self.source.as_str(), name].map(|bucket| format!("{S3_ARN_PREFIX}{bucket}{end}"));
                document.replace(&old, &new)
            };
            let document = ['/', '"'].into_iter().filter(|_| *subresource == "policy").fold(document.clone(), renamed);
            server.send(&bucket_request(Method::PUT, name, subresource, document)).await.map_err(|error| {
                ServerError::Impossible(format!("cannot set {subresource} of bucket {name}: {error}"))
            })?;
        }
        Ok(())
    }
}

/// A note that tells the operator to set the source's quota by hand. It is not copied: MinIO enforces quotas with a delay, so the
/// source may already exceed its quota, which would then stop the migration.
pub fn omitted_quota(document: &str, bucket: &str) -> Option<String> {
    let Ok(quota) = serde_json::from_str::<serde_json::Value>(document) else {
        return Some(
            "the quota, if there is one: reading it needs admin:GetBucketQuota and access to MinIO's admin API"
                .to_owned(),
        );
    };
    // `quota` is the former name of `size`.
    let size = ["size", "quota"].into_iter().find_map(|field| quota[field].as_u64().filter(|size| *size > 0))?;
    Some(format!(
        "the quota of {}; after the migration, run `cairn limit set --bucket {bucket} --bytes {size}`",
        bytes(size)
    ))
}
