//! The name and the filter of a lifecycle or replication rule. A form changes the prefix, and keeps the other conditions.

use cairn_admin_api::format::bytes;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::json::{self, Object, elements, text};
use super::setting::edited;
use crate::context::Context;
use crate::error::Result;
use crate::ui::{self, Field};

/// The conditions of a rule as an `And` filter, whichever of the three filter syntaxes the rule uses.
fn conditions(rule: &Value) -> Value {
    let filter = &rule["Filter"];
    let mut conditions = json::members(filter.get("And").unwrap_or(filter));
    if let Some(tag) = conditions.remove("Tag") {
        conditions.insert("Tags".to_owned(), json!([tag]));
    }
    conditions.extend(rule.get("Prefix").map(|prefix| ("Prefix".to_owned(), prefix.clone())));
    conditions.into()
}

/// The conditions other than the prefix, in words.
fn other_conditions(conditions: &Value) -> Vec<String> {
    let tags = elements(&conditions["Tags"]).iter();
    let tags = tags.map(|tag| format!("tagged {}={}", text(&tag["Key"]), text(&tag["Value"])));
    let size = |member: &str, words: &str| conditions[member].as_u64().map(|size| format!("{words} {}", bytes(size)));
    tags.chain(size("ObjectSizeGreaterThan", "larger than")).chain(size("ObjectSizeLessThan", "smaller than")).collect()
}

/// The objects that a rule selects, in words.
pub fn scope(rule: &Value) -> Markup {
    let conditions = conditions(rule);
    let prefix = text(&conditions["Prefix"]);
    let others = other_conditions(&conditions);
    html! {
        @if prefix.is_empty() && others.is_empty() { "all objects in the bucket" } @else { "objects" }
        @if !prefix.is_empty() { " whose key begins with " code { (ui::text(&prefix)) } }
        @if !others.is_empty() {
            @if !prefix.is_empty() { " and" } " that are " (ui::text(&others.join(" and ")))
        }
    }
}

pub fn fields(rule: &Value) -> Markup {
    let conditions = conditions(rule);
    let others = other_conditions(&conditions);
    html! {
        div.fields {
            (Field::text("name", "Rule name").value(ui::printable(&text(&rule["ID"]))).required())
            (Field::text("prefix", "Key prefix").value(ui::printable(&text(&conditions["Prefix"])))
                .placeholder("All objects"))
        }
        @if !others.is_empty() {
            p.muted { "The rule remains limited to objects that are " (ui::text(&others.join(" and "))) "." }
        }
    }
}

/// Applies the submitted [`fields`] to `rule`.
pub fn edit(cx: &Context<'_>, original: &Value, rule: &mut Object) -> Result<()> {
    cx.required("name")?;
    json::set(rule, "ID", Some(edited(cx, "name", &text(&original["ID"]))));
    let conditions = conditions(original);
    let old_prefix = text(&conditions["Prefix"]);
    let prefix = edited(cx, "prefix", &old_prefix);
    if original.is_null() || prefix != old_prefix {
        rule.remove("Prefix");
        json::set(rule, "Filter", Some(with_prefix(json::members(&conditions), prefix)));
    }
    Ok(())
}

fn with_prefix(mut conditions: Object, prefix: &str) -> Value {
    conditions.insert("Prefix".to_owned(), prefix.into());
    if conditions.len() == 1 { conditions.into() } else { json!({ "And": conditions }) }
}
