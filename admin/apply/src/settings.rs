//! The S3 configurations of a bucket. A setup file uses the S3 API's element names, without the enclosing elements.
//!
//! To compare a file's value with the server's, it is converted to XML, normalized by the gateway's own code, and converted back.
//! The result is what the server would return after the value has been applied.

use std::sync::LazyLock;

use cairn_admin_api::client::HttpRequest;
use cairn_gateway::BucketSetting;
use cairn_s3_client::xml::{from_xml, to_xml};
use http::Method;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::source::{Node, Parsed};
use crate::transport::{self, Result, Transport, bucket_request};

#[derive(Debug)]
pub struct Setting {
    kind: BucketSetting,
    /// Its key in the file.
    pub key: &'static str,
    /// The name of its root element.
    root: &'static str,
    /// Describes the values that a setup file may give this setting, other than `false`.
    expected: &'static str,
    /// Converts the setup file's value to the content of the XML root element. `None` if the value has the wrong type.
    encode: fn(Value) -> Option<Value>,
    /// The inverse of `encode`. It returns JSON null if the XML configures nothing.
    decode: fn(Value) -> Value,
}

pub const OBJECT_LOCK: &str = "object_lock";
pub const PUBLIC_ACCESS_BLOCK: &str = "public_access_block";
pub const LOGGING: &str = "logging";
const TAGS: &str = "tags";
const BLOCKED: &str = "BlockedEncryptionTypes";

const BLOCK_KEYS: &str = "BlockPublicAcls BlockPublicPolicy IgnorePublicAcls RestrictPublicBuckets";

/// The keys whose values are arrays.
const ARRAYS: [&str; 8] = [
    "lifecycle",
    "cors",
    "Tags",
    "AllowedOrigins",
    "AllowedMethods",
    "AllowedHeaders",
    "ExposeHeaders",
    "RoutingRules",
];

pub static SETTINGS: LazyLock<Vec<Setting>> =
    LazyLock::new(|| BucketSetting::ALL.iter().copied().filter_map(form_in_file).collect());

#[expect(clippy::too_many_lines, reason = "a table with one entry per setting")]
fn form_in_file(kind: BucketSetting) -> Option<Setting> {
    Some(match kind {
        BucketSetting::ObjectLock => Setting {
            kind,
            key: OBJECT_LOCK,
            root: "ObjectLockConfiguration",
            expected: r#"true or a default retention such as { Mode = "GOVERNANCE", Days = 30 }"#,
            encode: |value| match value {
                Value::Bool(true) => Some(json!({"ObjectLockEnabled": "Enabled"})),
                Value::Object(_) => Some(json!({"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": value}})),
                _ => None,
            },
            decode: |root| root.pointer("/Rule/DefaultRetention").cloned().unwrap_or(true.into()),
        },
        BucketSetting::Encryption => Setting {
            kind,
            key: "encryption",
            root: "ServerSideEncryptionConfiguration",
            expected: r#"true or a table such as { SSEAlgorithm = "aws:kms", KMSMasterKeyID = "NAME" }"#,
            encode: |value| {
                let mut default = if value == true { json!({"SSEAlgorithm": "AES256"}) } else { value };
                let members = default.as_object_mut()?;
                let mut rule = json!({
                    "BucketKeyEnabled": members.remove("BucketKeyEnabled").unwrap_or(false.into()),
                    // If the file blocks no encryption type, send NONE. Without this element, types blocked earlier stay blocked.
                    BLOCKED: {"EncryptionType": members.remove(BLOCKED).unwrap_or("NONE".into())},
                });
                if !members.is_empty() {
                    rule["ApplyServerSideEncryptionByDefault"] = default;
                }
                Some(json!({"Rule": rule}))
            },
            decode: |root| {
                let mut default = root["Rule"]["ApplyServerSideEncryptionByDefault"].clone();
                if root["Rule"]["BucketKeyEnabled"] == true {
                    default["BucketKeyEnabled"] = true.into();
                }
                if root["Rule"][BLOCKED]["EncryptionType"] == "SSE-C" {
                    default[BLOCKED] = "SSE-C".into();
                }
                if default == json!({"SSEAlgorithm": "AES256"}) { true.into() } else { default }
            },
        },
        BucketSetting::Tags => Setting {
            kind,
            key: TAGS,
            root: "Tagging",
            expected: "a table of strings",
            encode: |value| {
                let tags = value.as_object()?.iter().map(|(key, value)| json!({"Key": key, "Value": value}));
                Some(json!({"TagSet": {"Tags": tags.collect::<Value>()}}))
            },
            decode: |root| {
                let tags = root["TagSet"]["Tags"].as_array().into_iter().flatten();
                tags.map(|tag| (tag["Key"].as_str().unwrap_or_default(), tag["Value"].clone())).collect()
            },
        },
        BucketSetting::Lifecycle => Setting {
            kind,
            key: "lifecycle",
            root: "LifecycleConfiguration",
            expected: "an array of rules",
            encode: |mut rules| {
                for rule in rules.as_array_mut()? {
                    let rule = rule.as_object_mut()?;
                    rule.entry("Status").or_insert("Enabled".into());
                    if !rule.contains_key("Prefix") {
                        rule.entry("Filter").or_insert(json!({}));
                    }
                }
                Some(json!({"Rules": rules}))
            },
            decode: |root| root["Rules"].clone(),
        },
        BucketSetting::Cors => Setting {
            kind,
            key: "cors",
            root: "CORSConfiguration",
            expected: "an array of rules",
            encode: |rules| rules.is_array().then(|| json!({"CORSRules": rules})),
            decode: |root| root["CORSRules"].clone(),
        },
        BucketSetting::Website => Setting {
            kind,
            key: "website",
            root: "WebsiteConfiguration",
            expected: r#"a table such as { IndexDocument = { Suffix = "index.html" } }"#,
            encode: |mut website| {
                if let Some(rules) = website.as_object_mut()?.get_mut("RoutingRules") {
                    *rules = json!({"RoutingRules": rules.as_array()?});
                }
                Some(website)
            },
            decode: |mut website| {
                if let Some(rules) = website.get_mut("RoutingRules") {
                    *rules = rules["RoutingRules"].clone();
                }
                website
            },
        },
        BucketSetting::Ownership => Setting {
            kind,
            key: "ownership",
            root: "OwnershipControls",
            expected: r#""BucketOwnerEnforced", "BucketOwnerPreferred" or "ObjectWriter""#,
            encode: |name| name.is_string().then(|| json!({"Rule": {"ObjectOwnership": name}})),
            decode: |root| root["Rule"]["ObjectOwnership"].clone(),
        },
        BucketSetting::PublicAccess => Setting {
            kind,
            key: PUBLIC_ACCESS_BLOCK,
            root: "PublicAccessBlockConfiguration",
            expected: "true or a table such as { BlockPublicAcls = true }",
            encode: |value| if value == true { Some(block_all()) } else { value.is_object().then_some(value) },
            decode: |root| if root == block_all() { true.into() } else { root },
        },
        BucketSetting::Logging => Setting {
            kind,
            key: LOGGING,
            root: "BucketLoggingStatus",
            expected: r#"a table such as { TargetBucket = "logs", TargetPrefix = "photos/" }"#,
            encode: |value| value.is_object().then(|| json!({"LoggingEnabled": value})),
            decode: |root| {
                let mut logging = root["LoggingEnabled"].clone();
                // Remove the log key format `SimplePrefix`. It is the default, so naming it must not count as a difference.
                if let Some(members) = logging.as_object_mut() {
                    members.retain(|_, value| value.get("SimplePrefix").is_none());
                }
                logging
            },
        },
        // The module `bucket` handles these, because they depend on other keys of the file.
        BucketSetting::Versioning | BucketSetting::Policy => return None,
        // A file cannot set these.
        BucketSetting::Acl | BucketSetting::Notification | BucketSetting::Replication => return None,
    })
}

fn block_all() -> Value {
    BLOCK_KEYS.split(' ').map(|key| (key, true)).collect()
}

/// The keys that the TOML table `table` may contain. They are checked here because the XML parser ignores some unknown elements,
/// and rejects the others without naming them.
fn known_keys(table: &str) -> Option<&'static str> {
    Some(match table {
        OBJECT_LOCK => "Mode Days Years",
        "encryption" => "SSEAlgorithm KMSMasterKeyID BucketKeyEnabled BlockedEncryptionTypes",
        "lifecycle" => "ID Status Prefix Filter Expiration NoncurrentVersionExpiration AbortIncompleteMultipartUpload",
        "Filter" => "Prefix Tag ObjectSizeGreaterThan ObjectSizeLessThan And",
        "And" => "Prefix Tags ObjectSizeGreaterThan ObjectSizeLessThan",
        "Tag" | "Tags" => "Key Value",
        "Expiration" => "Days Date ExpiredObjectDeleteMarker",
        "NoncurrentVersionExpiration" => "NoncurrentDays NewerNoncurrentVersions",
        "AbortIncompleteMultipartUpload" => "DaysAfterInitiation",
        "cors" => "ID AllowedOrigins AllowedMethods AllowedHeaders ExposeHeaders MaxAgeSeconds",
        "website" => "IndexDocument ErrorDocument RedirectAllRequestsTo RoutingRules",
        "IndexDocument" => "Suffix",
        "ErrorDocument" => "Key",
        "RedirectAllRequestsTo" => "HostName Protocol",
        "RoutingRules" => "Condition Redirect",
        "Condition" => "KeyPrefixEquals HttpErrorCodeReturnedEquals",
        "Redirect" => "HostName Protocol HttpRedirectCode ReplaceKeyWith ReplaceKeyPrefixWith",
        PUBLIC_ACCESS_BLOCK => BLOCK_KEYS,
        LOGGING => "TargetBucket TargetPrefix TargetObjectKeyFormat",
        "TargetObjectKeyFormat" => "SimplePrefix PartitionedPrefix",
        "PartitionedPrefix" => "PartitionDateSource",
        "SimplePrefix" => "",
        _ => return None,
    })
}

/// Converts the value of a setting, or an element of an array.
fn to_json(node: &Node<'_>) -> Parsed<Value> {
    match node.value {
        DeValue::Table(_) => {
            node.fields(known_keys(node.key).ok_or_else(|| node.problem("must not be a table"))?)?;
            node.entries()?.iter().map(|member| Ok((member.key, member_to_json(member)?))).collect()
        }
        DeValue::Array(_) => Err(node.problem("must not be an array")),
        DeValue::String(text) => Ok(text.as_ref().into()),
        DeValue::Boolean(flag) => Ok((*flag).into()),
        DeValue::Datetime(time) => Ok(time.to_string().into()),
        DeValue::Integer(_) | DeValue::Float(_) => Ok(node.number()?.into()),
    }
}

/// Converts a member of a table, after checking that it is a table or an array where one is expected. Otherwise `Filter = "a"`
/// would become an empty filter in XML, which matches every object.
fn member_to_json(member: &Node<'_>) -> Parsed<Value> {
    let convert = |node: &Node<'_>| {
        node.require(known_keys(node.key).is_none() || node.value.is_table(), "expected a table")?;
        to_json(node)
    };
    if ARRAYS.contains(&member.key) { member.items()?.iter().map(convert).collect() } else { convert(member) }
}

/// A configuration that the file sets.
#[derive(Debug)]
pub struct Configuration {
    /// The normalized value, in the form that a setup file uses.
    pub value: Value,
    xml: String,
}

impl Setting {
    /// Returns `None` if the file removes the configuration.
    pub fn parse(&self, node: &Node<'_>) -> Parsed<Option<Configuration>> {
        let value = match node.value {
            DeValue::Table(_) if self.key == TAGS => {
                node.entries()?.iter().map(|tag| Ok((tag.key, tag.string()?))).collect::<Parsed<Value>>()?
            }
            DeValue::Array(_) => member_to_json(node)?,
            _ => to_json(node)?,
        };
        if [json!(false), json!([]), json!({})].contains(&value) {
            return Ok(None);
        }
        let content = (self.encode)(value).ok_or_else(|| node.problem(format!("expected {}", self.expected)))?;
        let xml = to_xml(self.root, &content).to_string();
        let normalized = node.check(self.kind.normalize(&xml))?;
        Ok(node.check(self.value(&normalized))?.map(|value| Configuration { value, xml }))
    }

    fn value(&self, xml: &[u8]) -> Result<Option<Value>> {
        Ok(Some((self.decode)(from_xml(&transport::xml(xml)?))).filter(|value| !value.is_null()))
    }

    pub async fn read(&self, server: &dyn Transport, bucket: &str) -> Result<Option<Value>> {
        transport::get(server, bucket, self.kind.subresource()).await?.map_or(Ok(None), |xml| self.value(&xml))
    }

    pub fn request(&self, bucket: &str, wanted: Option<&Configuration>) -> HttpRequest {
        let (method, body) = match wanted {
            Some(wanted) => (Method::PUT, wanted.xml.clone()),
            None if self.key == LOGGING => (Method::PUT, format!("<{0}></{0}>", self.root)),
            None => (Method::DELETE, String::new()),
        };
        bucket_request(method, bucket, self.kind.subresource(), body)
    }
}
