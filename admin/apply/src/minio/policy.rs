//! Translates MinIO's policies. The result gives no more access to objects than the original.

use std::collections::BTreeSet;

use cairn_iam::matching::{StepBudget, wildcard_match};
use cairn_iam::policy::{Policy, PolicyKind, S3_ARN_PREFIX};
use cairn_state_machine::rows::identity::EntityId;
use serde_json::{Map, Value, json};

/// The actions of MinIO's predefined policies. Cairn has built-in policies with these names.
const PREDEFINED: [(&str, &[&str]); 4] = [
    ("consoleAdmin", &["admin:*", "kms:*", "s3:*"]),
    ("readonly", &["s3:GetBucketLocation", "s3:GetObject"]),
    ("readwrite", &["s3:*"]),
    ("writeonly", &["s3:PutObject"]),
];

/// Pairs of actions. If a policy denies the first action, MinIO also refuses requests for the second.
const DENIED_TOGETHER: [(&str, &str); 11] = [
    ("s3:GetBucketPolicy", "s3:GetBucketAcl"),
    ("s3:ListBucket", "s3:ListBucketVersions"),
    ("s3:GetObject", "s3:GetObjectVersion"),
    ("s3:GetObject", "s3:GetObjectAttributes"),
    ("s3:GetObjectVersion", "s3:GetObject"),
    ("s3:GetObjectVersion", "s3:GetObjectAttributes"),
    ("s3:GetObjectVersion", "s3:GetObjectVersionAttributes"),
    ("s3:DeleteObject", "s3:DeleteObjectVersion"),
    ("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
    ("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    ("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
];

/// Pairs of actions: if a policy allows the first, MinIO also allows the second.
const ALLOWED_TOGETHER: [(&str, &str); 7] = [
    ("s3:GetObject", "s3:GetObjectVersion"),
    ("s3:DeleteObject", "s3:DeleteObjectVersion"),
    ("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
    ("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    ("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
    ("s3:ListBucket", "s3:ListBucketVersions"),
    // The statement's resources limit this action: a listing shows only the buckets that they match.
    ("s3:ListBucket", "s3:ListAllMyBuckets"),
];

/// The actions that set ACLs, and so can make data public. In MinIO, only `s3:PutBucketPolicy` can do that, so the translation
/// denies these actions wherever the original does not allow that one.
const ACL_WRITES: [&str; 3] = ["s3:PutBucketAcl", "s3:PutObjectAcl", "s3:PutObjectVersionAcl"];

/// Condition keys that MinIO evaluates as an empty string if the request lacks them. Cairn treats them as absent.
const NEVER_ABSENT: [&str; 3] = ["aws:Referer", "aws:UserAgent", "s3:versionid"];

/// The condition keys of MinIO that can have several values in Cairn.
const MULTIVALUED: [&str; 3] = ["jwt:groups", "ldap:groups", "s3:RequestObjectTagKeys"];

/// The values of an element that may be a list or a single value.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        one => core::slice::from_ref(one),
    }
}

fn texts(value: &Value) -> impl Iterator<Item = &str> {
    list(value).iter().filter_map(Value::as_str)
}

pub fn statements(document: &Value) -> &[Value] {
    list(&document["Statement"])
}

/// Builds a policy document from `statements`. Fails, with the reason, if the server would refuse it.
pub fn document(statements: &[Value]) -> Result<Value, String> {
    let document = json!({"Version": "2012-10-17", "Statement": statements});
    let parsed = Policy::parse(&document.to_string(), PolicyKind::Identity, EntityId::DEFAULT_ACCOUNT, |_| {});
    parsed.map(|_| document).map_err(|error| error.to_string())
}

/// Whether this is a predefined policy that has not been overwritten.
pub fn is_predefined(name: &str, original: &Value) -> bool {
    let is_plain = |statement: &Value| {
        let everywhere =
            texts(&statement["Resource"]).all(|resource| resource.strip_prefix(S3_ARN_PREFIX) == Some("*"));
        let is_restricted = ["Condition", "NotAction", "NotResource"].iter().any(|it| statement.get(it).is_some());
        statement["Effect"] == "Allow" && everywhere && !is_restricted
    };
    let actions = BTreeSet::from_iter(statements(original).iter().flat_map(|it| texts(&it["Action"])));
    statements(original).iter().all(is_plain)
        && PREDEFINED.iter().any(|(known, expected)| *known == name && actions.iter().eq(expected.iter()))
}

/// For a resource `BUCKET/*`, returns `BUCKET`, because in MinIO that resource also matches the bucket itself. `None` if `BUCKET`
/// has a wildcard other than a final `*`: as a resource of its own, it could then match additional object keys.
fn bucket_of(resource: &str) -> Option<&str> {
    resource.strip_suffix("/*").filter(|bucket| !bucket.trim_end_matches('*').contains(['/', '*', '?']))
}

fn covers_action(statement: &Value, action: &str) -> bool {
    let matches =
        |pattern: &str| wildcard_match(&pattern.to_lowercase(), &action.to_lowercase(), &mut StepBudget::new(|_| {}));
    statement.get("NotAction").map_or(texts(&statement["Action"]).any(matches), |others| !texts(others).any(matches))
}

/// A Deny with the principals and conditions of `statement`.
fn denial(statement: &Value, actions: &[&str], resources: Option<BTreeSet<String>>) -> Value {
    let mut members = statement.as_object().cloned().unwrap_or_default();
    members.retain(|name, _| !matches!(name.as_str(), "Sid" | "NotAction"));
    members.extend([("Effect".to_owned(), json!("Deny")), ("Action".to_owned(), json!(actions))]);
    if let Some(resources) = resources {
        members.remove("NotResource");
        members.insert("Resource".to_owned(), json!(resources));
    }
    members.into()
}

/// Returns `statement`, which must be valid, and the Denies that keep it from allowing more in Cairn than in MinIO.
fn with_denials(mut statement: Value) -> Vec<Value> {
    let (allows, mut denials) = (statement["Effect"] == "Allow", Vec::new());
    // `None` for a statement with `NotResource`, because the resources that it matches cannot be enumerated.
    let resources = statement.get("Resource").map(|it| Vec::from_iter(texts(it).map(str::to_owned)));
    let mut acl_resources = BTreeSet::new();
    if allows && ACL_WRITES.iter().any(|action| covers_action(&statement, action)) {
        let sets_policy = covers_action(&statement, "s3:PutBucketPolicy");
        let is_bucket = |it: &String| !bucket_of(it).unwrap_or(it).trim_end_matches('*').contains(['/', '*', '?']);
        acl_resources = match resources {
            Some(resources) => resources.into_iter().filter(|it| !(sets_policy && is_bucket(it))).collect(),
            None => BTreeSet::from(["*".to_owned()]),
        };
    } else if !allows {
        // Extend the Deny to the bucket of each `BUCKET/*`, as MinIO does. A wildcard in the bucket's name then also matches
        // keys, but denying too much is safe.
        let resources = resources.unwrap_or_else(|| vec!["*".to_owned()]);
        let buckets = resources
            .iter()
            .map(|it| it.trim_end_matches('*').strip_suffix('/').unwrap_or(it))
            .filter(|it| !it.contains('/'));
        if statement.get("Resource").is_some() {
            // Also deny `KEY/`: MinIO removes a key's final slash before comparing it with a resource that has no wildcard.
            let keys = resources.iter().filter(|it| it.contains('/') && !it.ends_with('/') && !it.contains(['*', '?']));
            let mut denied = BTreeSet::from_iter(keys.map(|key| format!("{key}/")));
            denied.extend(resources.iter().cloned().chain(buckets.clone().map(str::to_owned)));
            statement["Resource"] = json!(denied);
        }
        if covers_action(&statement, "s3:PutBucketPolicy") {
            acl_resources.extend(buckets.clone().filter(|it| !it.ends_with('*')).map(|it| format!("{it}/*")));
            acl_resources.extend(buckets.map(str::to_owned));
        }
        let implied = DENIED_TOGETHER.iter().filter(|(denied, _)| covers_action(&statement, denied)).map(|it| it.1);
        let implied = BTreeSet::from_iter(implied.filter(|action| !covers_action(&statement, action)));
        match statement.get("Action") {
            Some(actions) => statement["Action"] = json!(BTreeSet::from_iter(texts(actions).chain(implied))),
            None => denials.extend((!implied.is_empty()).then(|| denial(&statement, &Vec::from_iter(implied), None))),
        }
    }
    denials.extend((!acl_resources.is_empty()).then(|| denial(&statement, &ACL_WRITES, Some(acl_resources))));
    [statement].into_iter().chain(denials).collect()
}

/// Compares Cairn, for which a condition key is absent, with MinIO, which evaluates it as an empty string. Returns Cairn's result
/// of the condition if the two differ, and otherwise `None`.
fn differing_result(operator: &str, values: &Value) -> Option<bool> {
    if operator == "Null" {
        return Some(values.to_string().contains("true"));
    }
    let is_negated = operator.contains("Not");
    let if_absent = operator.split_once(':').map_or(is_negated, |(quantifier, _)| quantifier == "ForAllValues");
    let matches_empty = |it: &str| it.chars().all(|character| character == '*' && operator.contains("Like"));
    let if_empty = texts(values).any(matches_empty) != is_negated;
    (if_absent != if_empty).then_some(if_absent)
}

/// Swaps the quantifier of `StringNot*`, because MinIO negates the result for the whole set and Cairn for each value.
fn translate_operator(operator: &str, key: &str) -> String {
    let (quantifier, comparison) = operator.split_once(':').unwrap_or(("", operator));
    match quantifier {
        _ if !comparison.starts_with("StringNot") => operator.to_owned(),
        "ForAllValues" => format!("ForAnyValue:{comparison}"),
        "ForAnyValue" => format!("ForAllValues:{comparison}"),
        "" if MULTIVALUED.contains(&key) => format!("ForAllValues:{comparison}"),
        _ => operator.to_owned(),
    }
}

fn translate_operators(conditions: &Map<String, Value>) -> Result<Map<String, Value>, String> {
    let mut translated = Map::new();
    for (operator, tests) in conditions {
        let tests = tests.as_object().filter(|tests| !tests.is_empty());
        for (key, values) in tests.ok_or_else(|| format!("{operator} has no condition key"))? {
            let merged = translated.entry(translate_operator(operator, key)).or_insert(Value::Null);
            if merged.get(key).is_some() {
                return Err(format!("{operator} and an equivalent operator both test {key}"));
            }
            merged[key] = values.clone();
        }
    }
    Ok(translated)
}

/// Replaces `aws:userid` with `aws:username`, which are equal in MinIO. Fails if a condition would give more access here than in
/// MinIO.
fn translate_conditions(statement: &mut Value) -> Result<(), String> {
    let allows = statement["Effect"] == "Allow";
    let is_anonymous = statement.get("Principal").is_some();
    let Some(Value::Object(conditions)) = statement.get_mut("Condition") else { return Ok(()) };
    *conditions = translate_operators(conditions)?;
    for (operator, tests) in conditions {
        let Value::Object(tests) = tests else { continue };
        if let Some(names) = tests.remove("aws:userid")
            && tests.insert("aws:username".to_owned(), names).is_some()
        {
            return Err(format!("{operator} tests both aws:userid and aws:username"));
        }
        for (key, values) in &*tests {
            let may_be_empty = NEVER_ABSENT.contains(&key.as_str()) || (is_anonymous && key.ends_with(":username"));
            if may_be_empty && differing_result(operator, values) == Some(allows) {
                return Err(format!("{operator} relies on MinIO treating an absent {key} as empty"));
            }
        }
    }
    Ok(())
}

/// MinIO sets the condition key `ldap:username` for local users too, but Cairn does not. A Deny is therefore repeated with
/// `aws:username`, and an Allow that tests `ldap:username` also requires that key to be present.
fn restrict_local_users(mut statement: Value) -> Vec<Value> {
    const KEY: &str = "ldap:username";
    let text = statement.to_string();
    if statement["Effect"] != "Allow" && text.contains(KEY) {
        let mut local: Value = text.replace(KEY, "aws:username").parse().expect("only letters in strings have changed");
        local["Condition"]["Null"][KEY] = json!("true");
        return vec![statement, local];
    }
    if statement["Condition"].to_string().contains(KEY) {
        // The statement requires the key to be absent, but MinIO always sets it. So the statement never applied, and is dropped.
        if statement["Condition"]["Null"][KEY].to_string().contains("true") {
            return Vec::new();
        }
        statement["Condition"]["Null"][KEY] = json!("false");
    }
    vec![statement]
}

/// A warning for a policy that tests `aws:SourceIp`. Behind a proxy, MinIO takes the client's address from the forwarding
/// headers. By default Cairn uses the proxy's address, which the policy often allows, so that every client would pass.
pub fn proxy_note(original: &Value) -> Option<String> {
    let note = "aws:SourceIp from forwarding headers; behind a proxy, set --trusted-proxies, or every client has the proxy's address";
    original.to_string().contains("\"aws:SourceIp\"").then(|| note.to_owned())
}

/// Translates a valid bucket policy. MinIO applies it only to anonymous requests.
pub fn translate_bucket_policy(original: &Value) -> Result<Value, String> {
    let mut checked = statements(original).to_vec();
    checked.iter_mut().try_for_each(translate_conditions)?;
    let mut translated: Vec<_> = checked.into_iter().flat_map(with_denials).collect();
    // To keep the policy from applying to users, add the condition that the caller is anonymous. Omit it if every statement
    // allows everyone: users then gain nothing, and `mc anonymous` recognizes only statements without it.
    let is_public = |statement: &Value| {
        let is_everyone = texts(&statement["Principal"]).chain(texts(&statement["Principal"]["AWS"])).eq(["*"]);
        let tests_caller = statement.to_string().replace(S3_ARN_PREFIX, "").contains("aws:");
        statement["Effect"] == "Allow" && is_everyone && !tests_caller
    };
    if !translated.iter().all(is_public) {
        for statement in &mut translated {
            statement["Condition"]["StringEquals"]["aws:PrincipalType"] = json!("Anonymous");
        }
    }
    Ok(json!({"Version": "2012-10-17", "Statement": translated}))
}

/// Returns the statements for Cairn, and adds a note for each permission that is left out. Fails if a Deny would be lost.
pub fn translate(original: &Value, notes: &mut Vec<String>) -> Result<Vec<Value>, String> {
    notes.extend(proxy_note(original));
    if original.to_string().contains("\"ldap:groups\"") {
        notes.push("ldap:groups as DNs; with --group-base, the conditions must use the short names".to_owned());
    }
    let mut translated = Vec::new();
    for (number, statement) in (1..).zip(statements(original)) {
        // In MinIO, `aws:userid` is the user's name, so use the variable that has this value in Cairn.
        let text = statement.to_string().replace("${aws:userid}", "${aws:username}");
        let Ok(Value::Object(mut members)) = text.parse() else {
            return Err(format!("statement {number} is malformed"));
        };
        members.remove("Sid");
        let (mut statement, allows) = (Value::Object(members), statement["Effect"] == "Allow");
        let element = if statement.get("NotResource").is_some() { "NotResource" } else { "Resource" };
        let resources = texts(&statement[element]).flat_map(|it| [it, bucket_of(it).unwrap_or(it)]);
        statement[element] = json!(BTreeSet::from_iter(resources));
        if statement.get("Action").is_some() {
            let is_known = |action: &&str| {
                let probe = json!({"Effect": "Allow", "Action": action, "Resource": "*"});
                action.starts_with("s3:") && document(&[probe]).is_ok()
            };
            // Narrow `*` to `s3:*`, to exclude Cairn's admin actions. Sort the actions, which MinIO exports in random order.
            let actions = texts(&statement["Action"]).map(|it| if it == "*" { "s3:*" } else { it });
            let (known, unknown): (BTreeSet<_>, BTreeSet<_>) = actions.partition(is_known);
            if allows && !unknown.is_empty() {
                notes.push(format!("Cairn has no action {}", Vec::from_iter(unknown).join(", ")));
            } else if unknown.iter().any(|action| action.starts_with("admin:")) {
                translated.push(json!({"Effect": "Deny", "Action": ["cairn:*", "iam:*"], "Resource": "*"}));
            }
            if known.is_empty() {
                continue;
            }
            let implied = ALLOWED_TOGETHER.iter().filter(|(allowed, _)| allows && covers_action(&statement, allowed));
            let implied = implied.map(|it| it.1).filter(|action| !covers_action(&statement, action));
            statement["Action"] = json!(BTreeSet::from_iter(known.into_iter().chain(implied)));
        } else if allows {
            notes.push(format!("statement {number} allows with NotAction"));
            continue;
        }
        let checked = translate_conditions(&mut statement).and_then(|()| document(core::slice::from_ref(&statement)));
        match checked {
            Ok(_) => translated.extend(restrict_local_users(statement).into_iter().flat_map(with_denials)),
            Err(error) if allows => notes.push(format!("statement {number}: {error}")),
            Err(error) => return Err(format!("statement {number} denies access, and is invalid here: {error}")),
        }
    }
    Ok(translated)
}

/// Approximates the intersection of two lists of wildcard patterns: keeps each pattern that some pattern of the other list covers
/// entirely. Patterns that overlap only in part are dropped, so the result never matches too much.
fn common_patterns<'a>(left: &'a Value, right: &'a Value) -> BTreeSet<&'a str> {
    let covers = |wide: &str, narrow: &str| wide.strip_suffix('*').map_or(wide == narrow, |it| narrow.starts_with(it));
    let covered = |narrow, wide| texts(narrow).filter(move |narrow| texts(wide).any(|wide| covers(wide, narrow)));
    covered(left, right).chain(covered(right, left)).collect()
}

/// An Allow for the requests that both statements allow.
fn common_allow(left: &Value, right: &Value) -> Option<Value> {
    let [actions, resources] = ["Action", "Resource"].map(|name| common_patterns(&left[name], &right[name]));
    let mut common = json!({"Effect": "Allow", "Action": actions, "Resource": resources});
    for (operator, tests) in [left, right].iter().filter_map(|it| it["Condition"].as_object()).flatten() {
        for (key, values) in tests.as_object()? {
            let slot = &mut common["Condition"][operator][key];
            if !slot.is_null() && slot != values {
                return None;
            }
            *slot = values.clone();
        }
    }
    (!actions.is_empty() && !resources.is_empty()).then_some(common)
}

/// The statements that allow what both lists allow.
pub fn intersect(left: &[Value], right: &[Value]) -> Vec<Value> {
    let allows = |statement: &&Value| statement["Effect"] == "Allow";
    let pairs = left.iter().filter(allows).flat_map(|left| right.iter().filter(allows).map(move |right| (left, right)));
    let denials = left.iter().chain(right).filter(|it| !allows(it)).cloned();
    pairs.filter_map(|(left, right)| common_allow(left, right)).chain(denials).collect()
}
