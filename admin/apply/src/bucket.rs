//! One bucket of a setup file. A field is `None` if the file omits it; that setting is neither read nor changed.

use std::collections::BTreeSet;

use cairn_admin_api::api::bucket::{Bucket, Compression, ListBucketsRequest, SetCompressionRequest, SetQuotaRequest};
use cairn_admin_api::api::history::{BucketRequest, HistorySettings, SetHistoryRequest, SettingsChange};
use cairn_admin_api::format::duration;
use cairn_admin_api::{endpoints, grant};
use cairn_core::BucketName;
use cairn_iam::policy::PolicyKind;
use http::Method;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::document;
use crate::plan::{Plan, Stage};
use crate::settings::{Configuration, LOGGING, OBJECT_LOCK, PUBLIC_ACCESS_BLOCK, SETTINGS, Setting};
use crate::source::{Node, Parsed};
use crate::transport::{self, Result, ServerError, Transport, admin_request, bucket_request};

/// The units of a quota, largest first.
const UNITS: [(&str, u64); 11] = [
    ("PiB", 1 << 50),
    ("PB", 1_000_000_000_000_000),
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("KB", 1000),
    ("B", 1),
];

fn parse_size(node: &Node<'_>) -> Parsed<u64> {
    let Some(text) = node.value.as_str() else { return node.number() };
    let in_unit = |&(unit, factor)| text.strip_suffix(unit)?.trim().parse::<u64>().ok()?.checked_mul(factor);
    UNITS.iter().find_map(in_unit).ok_or_else(|| node.problem(r#"expected a size such as "500GiB""#))
}

fn size(bytes: u64) -> Value {
    let unit = UNITS.into_iter().find(|&(_, factor)| bytes >= factor && bytes.is_multiple_of(factor));
    unit.map_or(bytes.into(), |(unit, factor)| format!("{}{unit}", bytes / factor).into())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Versioning {
    Off,
    Enabled,
    Suspended,
}

impl Versioning {
    fn parse(node: &Node<'_>) -> Parsed<Self> {
        match node.value {
            DeValue::Boolean(true) => Ok(Self::Enabled),
            DeValue::Boolean(false) => Ok(Self::Off),
            DeValue::String(text) if text == "suspended" => Ok(Self::Suspended),
            _ => Err(node.problem(r#"expected true, false or "suspended""#)),
        }
    }

    async fn read(server: &dyn Transport, bucket: &str) -> Result<Self> {
        let root = transport::get(server, bucket, "versioning").await?.map(|body| transport::xml(&body)).transpose()?;
        Ok(match root.as_ref().and_then(|root| root.text("Status")) {
            Some("Enabled") => Self::Enabled,
            Some(_) => Self::Suspended,
            None => Self::Off,
        })
    }

    fn value(self) -> Option<Value> {
        match self {
            Self::Off => None,
            Self::Enabled => Some(true.into()),
            Self::Suspended => Some("suspended".into()),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Quota {
    bytes: Option<u64>,
    objects: Option<u64>,
}

impl Quota {
    fn parse(node: &Node<'_>) -> Parsed<Self> {
        if node.value.as_bool() == Some(false) {
            return Ok(Self::default());
        }
        let fields = node.fields("bytes objects")?;
        Ok(Self { bytes: fields.parse("bytes", parse_size)?, objects: fields.parse("objects", Node::number)? })
    }

    fn of(bucket: &Bucket) -> Self {
        Self { bytes: bucket.quota_bytes, objects: bucket.quota_objects }
    }

    fn value(self) -> Option<Value> {
        let members = [("bytes", self.bytes.map(size)), ("objects", self.objects.map(Value::from))];
        let quota: Value = members.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        (quota != json!({})).then_some(quota)
    }
}

/// Parses a bucket's `history` field. `schedule` is always `None`, because a setup file does not manage snapshot schedules.
fn parse_history(node: &Node<'_>) -> Parsed<Option<HistorySettings>> {
    if node.value.as_bool() == Some(false) {
        return Ok(None);
    }
    let fields = node.fields("window guaranteed limit")?;
    let seconds = |key| fields.parse(key, |node| node.check(duration::parse(node.string()?)));
    let window_seconds = seconds("window")?.ok_or_else(|| node.problem("needs a window"))?;
    let guaranteed_seconds = seconds("guaranteed")?.unwrap_or(window_seconds);
    node.require(guaranteed_seconds <= window_seconds, "guaranteed must not exceed the window")?;
    let limit_bytes = fields.parse("limit", parse_size)?;
    Ok(Some(HistorySettings { window_seconds, guaranteed_seconds, limit_bytes, schedule: None }))
}

fn history_value(settings: HistorySettings) -> Value {
    let [window, guaranteed] = [settings.window_seconds, settings.guaranteed_seconds].map(duration::exact);
    let limit = settings.limit_bytes.map(|limit| ("limit", size(limit)));
    [("window", window.into()), ("guaranteed", guaranteed.into())].into_iter().chain(limit).collect()
}

fn parse_compression(node: &Node<'_>) -> Parsed<Compression> {
    let invalid = || node.problem(r#"expected true, false or "encrypted""#);
    match node.value {
        DeValue::Boolean(true) => Ok(Compression::On),
        DeValue::Boolean(false) => Ok(Compression::Off),
        DeValue::String(text) => Compression::ALL.into_iter().find(|it| *text == it.to_string()).ok_or_else(invalid),
        _ => Err(invalid()),
    }
}

fn compression_value(compression: Compression) -> Option<Value> {
    match compression {
        Compression::Off => None,
        Compression::On => Some(true.into()),
        Compression::Encrypted => Some("encrypted".into()),
    }
}

async fn read_history(server: &dyn Transport, bucket: &str) -> Result<Option<Value>> {
    let history =
        transport::admin(server, endpoints::GET_HISTORY, &BucketRequest { bucket: bucket.to_owned() }).await?;
    Ok(history.settings.map(history_value))
}

#[derive(Debug, Default)]
pub struct WantedBucket {
    pub name: String,
    versioning: Option<Versioning>,
    quota: Option<Quota>,
    compression: Option<Compression>,
    history: Option<Option<HistorySettings>>,
    settings: Vec<(&'static Setting, Option<Configuration>)>,
    policy: Option<Option<Value>>,
    /// The prefix of the public objects.
    public_read: Option<Option<String>>,
}

impl WantedBucket {
    /// A bucket without any settings, so that applying it only ensures that it exists.
    pub fn named(name: &BucketName) -> Self {
        Self { name: name.to_string(), ..Self::default() }
    }

    /// `buckets` are the names of all buckets in the file.
    pub fn parse(node: &Node<'_>, buckets: &BTreeSet<String>) -> Parsed<Self> {
        let mut bucket = Self::named(&node.check(BucketName::new(node.key))?);
        let keys = SETTINGS.iter().map(|setting| setting.key).collect::<Vec<_>>().join(" ");
        let fields = node.fields(&format!("versioning quota compression history policy public_read {keys}"))?;
        bucket.versioning = fields.parse("versioning", Versioning::parse)?;
        bucket.quota = fields.parse("quota", Quota::parse)?;
        bucket.compression = fields.parse("compression", parse_compression)?;
        bucket.history = fields.parse("history", parse_history)?;
        for setting in SETTINGS.iter() {
            let Some(field) = fields.get(setting.key) else { continue };
            let wanted = setting.parse(field)?;
            match (setting.key, &wanted) {
                (OBJECT_LOCK, Some(_)) => {
                    let versioning = *bucket.versioning.get_or_insert(Versioning::Enabled);
                    field.require(versioning == Versioning::Enabled, "Object Lock requires versioning")?;
                }
                (LOGGING, Some(logging)) => {
                    let target = log_target(&logging.value);
                    field.require(buckets.contains(target), format!("bucket {target} is not in the file"))?;
                }
                _ => {}
            }
            bucket.settings.push((setting, wanted));
        }
        let kind = PolicyKind::Bucket(node.key);
        bucket.policy = fields.parse("policy", |field| match field.value.as_bool() {
            Some(false) => Ok(None),
            _ => document::parse(field, kind).map(Some),
        })?;
        if let Some(field) = fields.get("public_read") {
            bucket.public_read = Some(match field.value {
                DeValue::Boolean(is_public) => is_public.then(String::new),
                DeValue::String(prefix) if !prefix.is_empty() && !prefix.ends_with('*') => Some(prefix.to_string()),
                _ => return Err(field.problem(r#"expected true, false or a prefix such as "public/""#)),
            });
            if let Some(policy) = bucket.wanted_policy(None) {
                document::validate(field, &policy.to_string(), kind)?;
            }
        }
        Ok(bucket)
    }

    /// The policy that the bucket should have: the file's `policy`, or `current` if the file omits that field, with the statement
    /// for `public_read` added or removed.
    fn wanted_policy(&self, current: Option<&Value>) -> Option<Value> {
        let base = self.policy.as_ref().map_or(current, Option::as_ref);
        let Some(public_read) = &self.public_read else { return base.cloned() };
        let mut statements = base.map(statements).unwrap_or_default().to_vec();
        let prefix_of = |statement: &Value| grant::public_read_prefix(&self.name, statement);
        if statements.iter().filter_map(prefix_of).eq(public_read.clone()) {
            return base.cloned();
        }
        statements.retain(|statement| prefix_of(statement).is_none());
        statements.extend(public_read.iter().map(|prefix| grant::public_read_statement(&self.name, prefix)));
        let mut policy = base.cloned().unwrap_or_else(|| json!({"Version": "2012-10-17"}));
        let is_empty = statements.is_empty();
        policy.as_object_mut()?.insert("Statement".to_owned(), statements.into());
        (!is_empty).then_some(policy)
    }

    pub async fn plan(&self, server: &dyn Transport) -> Result<Plan> {
        let name = self.name.as_str();
        let exists = transport::get(server, name, "location").await?.is_some();
        let mut plan = Plan::new("bucket", name, exists);
        if !exists {
            plan.push(bucket_request(Method::PUT, name, "", String::new()));
        }
        if let Some(wanted) = self.versioning {
            plan_versioning(server, &mut plan, name, wanted).await?;
        }
        if let Some(wanted) = self.quota {
            let current = describe(server, name).await?.as_ref().map(Quota::of).unwrap_or_default();
            if plan.differs("quota", current.value(), wanted.value()) {
                let (bytes, objects) = (Some(wanted.bytes), Some(wanted.objects));
                let request = SetQuotaRequest { bucket: name.to_owned(), bytes, objects };
                plan.push(admin_request(endpoints::SET_QUOTA, &request)?);
            }
        }
        if let Some(compression) = self.compression {
            let current = describe(server, name).await?.and_then(|bucket| compression_value(bucket.compression));
            if plan.differs("compression", current, compression_value(compression)) {
                let request = SetCompressionRequest { bucket: name.to_owned(), compression };
                plan.push(admin_request(endpoints::SET_COMPRESSION, &request)?);
            }
        }
        if let Some(wanted) = self.history {
            let current = if exists { read_history(server, name).await? } else { None };
            // Always send the setting for a new bucket, which could otherwise get history from the cluster's default.
            if plan.differs("history", current, wanted.map(history_value)) || !exists {
                let settings = SettingsChange {
                    window_seconds: wanted.map(|it| it.window_seconds),
                    guaranteed_seconds: wanted.map(|it| it.guaranteed_seconds),
                    limit_bytes: wanted.map(|it| it.limit_bytes),
                    schedule: None,
                    off: wanted.is_none(),
                };
                let request = SetHistoryRequest { bucket: name.to_owned(), settings, feed_seconds: None };
                plan.push(admin_request(endpoints::SET_HISTORY, &request)?);
            }
        }
        let has_policy = self.policy.is_some() || self.public_read.is_some();
        let current_policy = if has_policy { read_policy(server, name).await? } else { None };
        let policy = self.wanted_policy(current_policy.as_ref());
        for (setting, wanted) in &self.settings {
            let value = wanted.as_ref().map(|wanted| wanted.value.clone());
            let stage = match (setting.key, &value) {
                // Enable logging last, because the policy of the target bucket must already allow log delivery.
                (LOGGING, _) => Stage::Final,
                // An exported bucket can have both a public policy and `BlockPublicPolicy`, which would make the server reject
                // that policy. So if the policy changes, set the block only afterwards.
                (PUBLIC_ACCESS_BLOCK, Some(block)) if *block == true || block["BlockPublicPolicy"] == true => {
                    if policy == current_policy { Stage::Main } else { Stage::Final }
                }
                _ => Stage::Main,
            };
            if plan.differs(setting.key, setting.read(server, name).await?, value) {
                if setting.key == OBJECT_LOCK && wanted.is_none() {
                    return Err(ServerError::Impossible("Object Lock is enabled, and cannot be disabled".to_owned()));
                }
                plan.steps.push((stage, setting.request(name, wanted.as_ref())));
            }
        }
        // The policy is changed after the settings, because it may deny the caller further changes.
        if policy != current_policy {
            let [before, after] = [&current_policy, &policy].map(|it| it.as_ref().map(|it| policy_field(name, it)));
            for field in ["policy", "public_read"] {
                let value = |it: &Option<(&str, Value)>| it.clone().filter(|it| it.0 == field).map(|it| it.1);
                plan.differs(field, value(&before), value(&after));
            }
            let method = if policy.is_some() { Method::PUT } else { Method::DELETE };
            plan.push(bucket_request(method, name, "policy", policy.map(|it| it.to_string()).unwrap_or_default()));
        }
        Ok(plan)
    }
}

async fn plan_versioning(server: &dyn Transport, plan: &mut Plan, bucket: &str, wanted: Versioning) -> Result<()> {
    let current = Versioning::read(server, bucket).await?;
    // S3 cannot turn versioning off again.
    let wanted = if wanted == Versioning::Off && current != Versioning::Off { Versioning::Suspended } else { wanted };
    if !plan.differs("versioning", current.value(), wanted.value()) {
        return Ok(());
    }
    if current == Versioning::Enabled && transport::get(server, bucket, "object-lock").await?.is_some() {
        return Err(ServerError::Impossible("Object Lock is enabled, so versioning cannot be suspended".to_owned()));
    }
    let status = if wanted == Versioning::Enabled { "Enabled" } else { "Suspended" };
    let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    plan.push(bucket_request(Method::PUT, bucket, "versioning", body));
    Ok(())
}

fn log_target(logging: &Value) -> &str {
    logging["TargetBucket"].as_str().unwrap_or_default()
}

fn statements(policy: &Value) -> &[Value] {
    policy["Statement"].as_array().map_or(core::slice::from_ref(&policy["Statement"]), Vec::as_slice)
}

async fn read_policy(server: &dyn Transport, bucket: &str) -> Result<Option<Value>> {
    transport::get(server, bucket, "policy").await?.map(|text| document::from_server(&text)).transpose()
}

/// The field of a setup file that expresses this policy, and its value: `public_read` if that field alone would generate the
/// policy, and otherwise `policy`.
fn policy_field(bucket: &str, policy: &Value) -> (&'static str, Value) {
    let is_generated = *policy == json!({"Version": "2012-10-17", "Statement": [policy["Statement"][0]]});
    match grant::public_read_prefix(bucket, &policy["Statement"][0]).filter(|it| is_generated && !it.ends_with('*')) {
        Some(prefix) if prefix.is_empty() => ("public_read", true.into()),
        Some(prefix) => ("public_read", prefix.into()),
        None => ("policy", document::display(policy)),
    }
}

/// What the admin API knows about a bucket.
pub async fn describe(server: &dyn Transport, name: &str) -> Result<Option<Bucket>> {
    let request = ListBucketsRequest { after: None, from: Some(name.to_owned()), limit: Some(1) };
    let page = transport::admin(server, endpoints::LIST_BUCKETS, &request).await?;
    Ok(page.buckets.into_iter().find(|bucket| bucket.name == name))
}

/// The lines of a bucket's TOML table. `buckets` are the names of all exported buckets.
pub async fn export(
    server: &dyn Transport,
    (name, described): (&str, Option<&Bucket>),
    buckets: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let line = |field: &str, value: Option<Value>| value.map(|value| crate::text::assignment(field, &value));
    let mut lines = Vec::from_iter(line("versioning", Versioning::read(server, name).await?.value()));
    lines.extend(line("quota", described.and_then(|bucket| Quota::of(bucket).value())));
    lines.extend(line("compression", described.and_then(|bucket| compression_value(bucket.compression))));
    if described.is_none_or(|bucket| bucket.history_bytes.is_some()) {
        match read_history(server, name).await {
            Err(error) if error.status() == Some(403) => {
                lines.push("# History is left out, because reading it requires cairn:GetHistory.".to_owned());
            }
            history => lines.extend(line("history", history?)),
        }
    }
    for setting in SETTINGS.iter() {
        match setting.read(server, name).await? {
            Some(logging) if setting.key == LOGGING && !buckets.contains(log_target(&logging)) => {
                lines.push(format!("# Logging is left out, because bucket {} is missing.", log_target(&logging)));
            }
            value => lines.extend(line(setting.key, value)),
        }
    }
    if let Some((field, value)) = read_policy(server, name).await?.map(|policy| policy_field(name, &policy)) {
        lines.extend(line(field, Some(value)));
    }
    Ok(lines)
}
