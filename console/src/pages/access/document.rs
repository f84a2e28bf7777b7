//! Shows a valid policy document: its statements in plain words, and its JSON.

use cairn_iam::policy::{POLICY_BYTES_MAX, S3_ARN_PREFIX};
use maud::{Markup, html};
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::pages::buckets::json::elements;
use crate::ui::{self, Tone, text};

/// The conventional order of the JSON members of a policy. Members that are not listed come last.
const MEMBER_ORDER: [&str; 11] = [
    "Version",
    "Id",
    "Statement",
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
];

/// What the common actions do. Any other action is shown by its name.
const ACTIONS: [(&str, &str); 21] = [
    ("all actions", "*"),
    ("all S3 actions", "s3:*"),
    ("all actions on users, groups, roles and policies", "iam:*"),
    ("all actions on the cluster", "cairn:*"),
    ("read objects and bucket settings", "s3:Get*"),
    ("list buckets, objects and uploads", "s3:List*"),
    ("read objects", "s3:GetObject"),
    ("read versions", "s3:GetObjectVersion"),
    ("read attributes", "s3:GetObjectAttributes s3:GetObjectVersionAttributes"),
    ("read tags", "s3:GetObjectTagging s3:GetObjectVersionTagging"),
    ("upload and overwrite objects", "s3:PutObject"),
    ("cancel uploads", "s3:AbortMultipartUpload"),
    ("list uploads", "s3:ListMultipartUploadParts s3:ListBucketMultipartUploads"),
    ("delete objects", "s3:DeleteObject"),
    ("delete versions", "s3:DeleteObjectVersion"),
    (
        "change tags",
        "s3:PutObjectTagging s3:PutObjectVersionTagging s3:DeleteObjectTagging s3:DeleteObjectVersionTagging",
    ),
    ("list objects", "s3:ListBucket"),
    ("list versions", "s3:ListBucketVersions"),
    ("see the bucket", "s3:HeadBucket s3:GetBucketLocation s3:ListAllMyBuckets"),
    ("assume the role", "sts:AssumeRole"),
    ("assume the role with a token", "sts:AssumeRoleWithWebIdentity"),
];

struct Ordered<'a>(&'a Value);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(values) => serializer.collect_seq(values.iter().map(Ordered)),
            Value::Object(members) => {
                let mut members: Vec<_> = members.iter().map(|(name, value)| (name, Ordered(value))).collect();
                members.sort_by_key(|(name, _)| MEMBER_ORDER.iter().take_while(|known| *known != name).count());
                serializer.collect_map(members)
            }
            value => value.serialize(serializer),
        }
    }
}

/// Indents a document that is on one line, unless it would then be too long to be saved.
pub fn indent(document: &str) -> String {
    let value = serde_json::from_str(document).ok().filter(|_| !document.trim().contains('\n'));
    let indented = value.and_then(|value| serde_json::to_string_pretty(&Ordered(&value)).ok());
    indented.filter(|indented| indented.len() <= POLICY_BYTES_MAX).unwrap_or_else(|| document.to_owned())
}

pub fn json(label: &str, document: &str) -> Markup {
    ui::copyable(label, html! { @for line in indent(document).lines() { (text(&line.replace('\t', "  "))) "\n" } })
}

/// Renders the policy's summary, and its JSON for the user to expand.
pub fn show(document: &str) -> Markup {
    html! { (summary(document)) details { summary { "JSON" } (json("Policy document", document)) } }
}

pub fn summary(document: &str) -> Markup {
    html! { div.statements { @for statement in statements(document) { (statement) } } }
}

/// Each statement in plain words.
pub fn statements(document: &str) -> Vec<Markup> {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    elements(&document["Statement"]).iter().map(statement).collect()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub fn strings(value: &Value) -> impl Iterator<Item = &str> {
    elements(value).iter().filter_map(Value::as_str)
}

fn code(content: &str) -> Markup {
    html! { code { (text(content)) } }
}

/// Joins phrases, and omits repeated ones.
fn join(phrases: impl IntoIterator<Item = Markup>) -> Markup {
    let mut seen = std::collections::BTreeSet::new();
    let distinct = phrases.into_iter().filter(|phrase| seen.insert(phrase.0.clone()));
    html! { @for (index, phrase) in distinct.enumerate() { @if index > 0 { ", " } (phrase) } }
}

fn statement(statement: &Value) -> Markup {
    let element = |label: &str, name: &str, describe: fn(&Value) -> Markup| {
        html! {
            @if let Some(value) = statement.get(name) { dt { (label) } dd { (describe(value)) } }
            @if let Some(value) = statement.get(format!("Not{name}")) {
                dt { (label) } dd { strong { "all except " } (describe(value)) }
            }
        }
    };
    let (tone, effect) = if statement["Effect"] == "Allow" { (Tone::Good, "Allow") } else { (Tone::Danger, "Deny") };
    html! {
        div.statement {
            div { (ui::badge(tone, effect)) @if let Some(sid) = statement["Sid"].as_str() { small { (text(sid)) } } }
            dl {
                (element("Who", "Principal", principals))
                (element("What", "Action", |value| join(strings(value).map(action))))
                (element("Where", "Resource", |value| join(strings(value).map(resource))))
                @for (operator, keys) in members(&statement["Condition"]) {
                    @for (key, values) in members(keys) {
                        @let values = elements(values).iter().map(|it| code(it.as_str().unwrap_or(&it.to_string())));
                        dt { "Only if" } dd { (code(key)) " " (text(operator)) " " (join(values)) }
                    }
                }
            }
        }
    }
}

fn principals(value: &Value) -> Markup {
    let names = strings(value).chain(members(value).flat_map(|(_, names)| strings(names)));
    join(names.map(|name| {
        if name == "*" {
            html! { "everyone" }
        } else {
            code(name)
        }
    }))
}

fn action(name: &str) -> Markup {
    let known = ACTIONS.iter().find(|(_, names)| names.split(' ').any(|known| known.eq_ignore_ascii_case(name)));
    known.map_or_else(|| code(name), |(phrase, _)| html! { (phrase) })
}

fn resource(arn: &str) -> Markup {
    let Some(path) = arn.strip_prefix(S3_ARN_PREFIX) else {
        return if arn == "*" {
            html! { "all resources" }
        } else {
            code(arn)
        };
    };
    match path.split_once('/') {
        None if path == "*" => html! { "all buckets and objects" },
        // A wildcard also matches slashes, so one in the bucket's name can match objects as well as buckets.
        _ if path.split('/').next().is_some_and(|bucket| bucket.contains(['*', '?'])) => {
            html! { "buckets and objects that match " (code(path)) }
        }
        None => html! { "bucket " (code(path)) },
        Some((bucket, "*")) => html! { "all objects in " (code(bucket)) },
        Some((bucket, key)) if !key.contains(['*', '?', '$']) => html! { "object " (code(key)) " in " (code(bucket)) },
        Some((bucket, key)) => html! { "objects in " (code(bucket)) " that match " (code(key)) },
    }
}
