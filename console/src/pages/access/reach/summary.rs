//! Reduces policies to the objects that they allow or deny reading, writing and deleting.
//!
//! The summary only restates the policies, and does not evaluate them: a `Deny` is listed beside the `Allow` that it overrides,
//! and a statement with a condition is only marked as conditional.

use std::collections::{BTreeMap, BTreeSet};

use cairn_iam::matching::{StepBudget, wildcard_match};
use cairn_iam::policy::S3_ARN_PREFIX;
use serde_json::Value;

use crate::pages::access::document::strings;
use crate::pages::buckets::json::elements;

/// The most Allow entries, and the most Deny entries, that a summary keeps.
pub const ENTRIES_MAX: usize = 32;

/// A longer pattern is cut, so that the size of a summary is bounded.
const PATTERN_CHARS_MAX: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Read,
    ReadVersions,
    Write,
    Delete,
    DeleteVersions,
}

const ACTIONS: [(Verb, &str); 5] = [
    (Verb::Read, "s3:getobject"),
    (Verb::ReadVersions, "s3:getobjectversion"),
    (Verb::Write, "s3:putobject"),
    (Verb::Delete, "s3:deleteobject"),
    (Verb::DeleteVersions, "s3:deleteobjectversion"),
];

/// A set of objects. Broader variants sort first, so that truncating a summary never hides them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Objects {
    All,
    AllExcept(String),
    /// A bucket, or a pattern for `BUCKET/KEY`.
    Matching(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    pub objects: Objects,
    pub has_condition: bool,
}

/// The summary of either all Allow statements or all Deny statements.
#[derive(Debug, Clone, Default)]
pub struct Entries {
    pub verbs: BTreeMap<Scope, BTreeSet<Verb>>,
    pub is_truncated: bool,
}

impl Entries {
    fn add(&mut self, scope: Scope, verbs: &BTreeSet<Verb>) {
        self.verbs.entry(scope).or_default().extend(verbs);
        if self.verbs.len() > ENTRIES_MAX {
            self.verbs.pop_last();
            self.is_truncated = true;
        }
    }

    fn merge(&mut self, other: &Self) {
        self.is_truncated |= other.is_truncated;
        for (scope, verbs) in &other.verbs {
            self.add(scope.clone(), verbs);
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub allowed: Entries,
    pub denied: Entries,
    /// Whether any action is allowed, on objects or not.
    pub has_permissions: bool,
    /// Why a policy is missing from the summary, as a sentence.
    pub omission: Option<String>,
}

impl Summary {
    pub fn omitted(reason: impl Into<String>) -> Self {
        Self { omission: Some(reason.into()), ..Self::default() }
    }

    pub fn of_policy(document: &str) -> Self {
        let Ok(document) = document.parse::<Value>() else { return Self::omitted("A policy is not valid JSON.") };
        let mut summary = Self::default();
        let mut steps = StepBudget::new(|_| {});
        for statement in elements(&document["Statement"]) {
            let allows = statement["Effect"] == "Allow";
            summary.has_permissions |= allows;
            let verbs = verbs(statement, &mut steps);
            if verbs.is_empty() {
                continue;
            }
            let entries = if allows { &mut summary.allowed } else { &mut summary.denied };
            let has_condition = statement["Condition"].as_object().is_some_and(|it| !it.is_empty());
            for objects in objects(statement) {
                entries.add(Scope { objects, has_condition }, &verbs);
            }
        }
        if steps.is_exhausted() { Self::omitted("A policy is too complex to summarize.") } else { summary }
    }

    pub fn merge(&mut self, other: &Self) {
        self.allowed.merge(&other.allowed);
        self.denied.merge(&other.denied);
        self.has_permissions |= other.has_permissions;
        if self.omission.is_none() {
            self.omission.clone_from(&other.omission);
        }
    }
}

fn verbs(statement: &Value, steps: &mut StepBudget) -> BTreeSet<Verb> {
    let excluded = statement.get("NotAction");
    let patterns: Vec<String> =
        strings(excluded.unwrap_or(&statement["Action"])).map(str::to_ascii_lowercase).collect();
    let mut verbs = BTreeSet::new();
    for (verb, action) in ACTIONS {
        if patterns.iter().any(|pattern| wildcard_match(pattern, action, steps)) != excluded.is_some() {
            verbs.insert(verb);
        }
    }
    verbs
}

fn objects(statement: &Value) -> Vec<Objects> {
    let Some(excluded) = statement.get("NotResource") else {
        let patterns = strings(&statement["Resource"]).filter_map(object_pattern);
        return patterns.map(|it| if it == "*" { Objects::All } else { Objects::Matching(shorten(it)) }).collect();
    };
    let patterns: Vec<&str> = strings(excluded).filter_map(object_pattern).collect();
    if patterns.contains(&"*") {
        return Vec::new();
    }
    vec![if patterns.is_empty() { Objects::All } else { Objects::AllExcept(shorten(&patterns.join(", "))) }]
}

/// The short form of a resource, which is `*` for all objects. `None` if it cannot match an object.
fn object_pattern(resource: &str) -> Option<&str> {
    let literal_length = resource.find(['*', '?', '$']);
    let Some(path) = resource.strip_prefix(S3_ARN_PREFIX) else {
        let (literal, rest) = resource.split_at(literal_length?);
        return S3_ARN_PREFIX.starts_with(literal).then_some(if rest == "*" { rest } else { resource });
    };
    match path.split_once('/') {
        Some((bucket, "*")) => Some(bucket),
        Some(_) => Some(path),
        // A resource without a slash can match objects only if it contains a wildcard.
        None => path.contains(['*', '?']).then_some(path),
    }
}

fn shorten(pattern: &str) -> String {
    match pattern.char_indices().nth(PATTERN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &pattern[..end]),
        None => pattern.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summarize(statement: Value) -> Summary {
        Summary::of_policy(&json!({ "Statement": statement }).to_string())
    }

    #[test]
    fn only_resources_that_can_match_an_object_count() {
        for (resource, expected) in [
            ("*", Some("*")),
            ("arn:aws:*", Some("*")),
            ("arn:aws:s3:::*/*", Some("*")),
            ("arn:aws:s3:::logs*", Some("logs*")),
            ("arn:aws:s3:::logs/*", Some("logs")),
            ("arn:aws:s3:::home/${aws:username}/*", Some("home/${aws:username}/*")),
            ("arn:*:s3:::logs/*", Some("arn:*:s3:::logs/*")),
            ("arn:aws:s3:::logs", None),
            ("arn:aws:iam:::user/*", None),
        ] {
            assert_eq!(object_pattern(resource), expected, "{resource}");
        }
    }

    #[test]
    fn negated_elements_select_the_complement() {
        let statement =
            json!({ "Effect": "Deny", "NotAction": ["S3:Get*", "s3:Del*"], "NotResource": "arn:aws:s3:::tmp/*" });
        let summary = summarize(statement);
        let scope = Scope { objects: Objects::AllExcept("tmp".to_owned()), has_condition: false };
        assert_eq!(summary.denied.verbs, BTreeMap::from([(scope, BTreeSet::from([Verb::Write]))]));
        assert!(summary.allowed.verbs.is_empty() && !summary.has_permissions);
        assert_eq!(objects(&json!({ "NotResource": "arn:aws:s3:::tmp" })), [Objects::All]);
        assert!(objects(&json!({ "NotResource": "arn:aws:s3:::*" })).is_empty());
    }

    #[test]
    fn truncation_keeps_the_broadest_entry() {
        let buckets: Vec<String> = (0..100).map(|number| format!("arn:aws:s3:::b{number}/*")).collect();
        let mut summary = summarize(json!({ "Effect": "Allow", "Action": "s3:*", "Resource": buckets }));
        summary.merge(&summarize(json!({ "Effect": "Allow", "Action": "s3:GetObject", "Resource": "*" })));
        assert!(summary.allowed.is_truncated);
        assert_eq!(summary.allowed.verbs.len(), ENTRIES_MAX);
        assert_eq!(summary.allowed.verbs.keys().next().unwrap().objects, Objects::All);
    }
}
