//! Summarizes a policy document. The keys of its conditions are named, but not their values.

use serde_json::Value;

use super::{Describer, list, quote};

impl Describer<'_> {
    /// The statements of a policy, in parentheses.
    pub(super) fn policy(self, document: &str) -> String {
        let Ok(parsed) = document.parse::<Value>() else { return "(not JSON)".to_owned() };
        if self.is_brief {
            let is_public = |statement: &Value| {
                statement["Effect"] == "Allow" && strings(&statement["Principal"]).iter().any(|name| name == "*")
            };
            let remark =
                if elements(&parsed["Statement"]).iter().any(is_public) { ", with an Allow for *" } else { "" };
            return format!("(too long to record{remark})");
        }
        if let Some(name) = (self.name_policy)(document) {
            return format!("({name})");
        }
        let statements = Vec::from_iter(elements(&parsed["Statement"]).iter().map(statement));
        format!("({})", statements.join(" | "))
    }
}

/// The elements of a list, which a policy may write as a single value.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(values) => values,
        Value::Null => &[],
        value => core::slice::from_ref(value),
    }
}

/// All strings in a value. A principal can be a map of lists.
fn strings(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![quote(text)],
        Value::Array(values) => values.iter().flat_map(strings).collect(),
        Value::Object(members) => members.values().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => vec![value.to_string()],
    }
}

fn statement(statement: &Value) -> String {
    let mut words = strings(&statement["Effect"]);
    for (member, introduction) in [
        ("Action", ""),
        ("NotAction", "all actions except "),
        ("Resource", "on "),
        ("NotResource", "on all resources except "),
        ("Principal", "for "),
        ("NotPrincipal", "for everyone except "),
    ] {
        if let Some(value) = statement.get(member) {
            words.push(format!("{introduction}{}", list(strings(value))));
        }
    }
    let operators = statement["Condition"].as_object().into_iter().flat_map(|operators| operators.values());
    let keys =
        Vec::from_iter(operators.filter_map(Value::as_object).flat_map(|keys| keys.keys()).map(|key| quote(key)));
    if !keys.is_empty() {
        words.push(format!("with conditions on {}", list(keys)));
    }
    words.join(" ")
}
