//! The replication rules of a bucket. The form cannot edit tags, selection criteria or the role, but preserves them.

use cairn_admin_api::api::consumer::ConsumerKind;
use cairn_admin_api::api::target::TargetKind;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::document::Document;
use super::filter;
use super::items::ItemList;
use super::json::{self, text};
use super::rule_targets::RuleTargets;
use crate::context::Context;
use crate::error::Result;
use crate::ui::{self, Command, Field, Tone};
use crate::xml::Element;

pub static RULES: ItemList = ItemList {
    title: "Replication",
    help: "Keeps a copy on another S3 server.",
    noun: "replication rule",
    when_empty: "This bucket sends no objects to a replica.",
    subresource: "replication",
    document: &Configuration,
    targets: Some(RuleTargets {
        consumer: ConsumerKind::Replication,
        kinds: &[TargetKind::S3],
        name_in: target,
        introduction: "The target is the bucket that holds the replica. If that is on another Cairn, create its key there \
                       with `cairn user add NAME --bucket BUCKET --access replica`. NAME is a new name, and BUCKET is the replica in its `cairn bucket ls`.",
        when_unused: "The replica keeps its objects, but receives no more changes, including those that are waiting.",
    }),
    unique_member: Some("ID"),
    describe,
    warning,
    fields,
    edit,
};

const DELETES: &str = "DeleteMarkerReplication";
const EXISTING: &str = "ExistingObjectReplication";

struct Configuration;

fn content(stored: &Element, rules: &[Value]) -> Option<Value> {
    (!rules.is_empty()).then(|| json!({ "Role": stored.text("Role").unwrap_or_default(), "Rules": rules }))
}

impl Document for Configuration {
    fn items(&self, stored: &Element) -> Vec<Value> {
        stored.all("Rule").map(json::from_xml).collect()
    }

    fn xml(&self, stored: &Element, rules: &[Value]) -> Option<Element> {
        Some(json::to_xml("ReplicationConfiguration", &content(stored, rules)?))
    }

    fn command(&self, bucket: &str, stored: &Element, rules: &[Value]) -> Command {
        match content(stored, rules) {
            Some(content) => Command::new("aws s3api put-bucket-replication")
                .option("--bucket", bucket)
                .option("--replication-configuration", content),
            None => Command::new("aws s3api delete-bucket-replication").option("--bucket", bucket),
        }
    }
}

fn target(rule: &Value) -> Option<&str> {
    rule["Destination"]["Bucket"].as_str()?.rsplit(':').next()
}

/// Whether a rule replicates deletes. As in S3, a rule in the legacy form, which has no `Filter`, does so by default.
fn replicates_deletes(rule: &Value) -> bool {
    match rule[DELETES]["Status"].as_str() {
        Some(status) => status == "Enabled",
        None => rule.is_object() && rule.get("Filter").is_none(),
    }
}

fn copies_existing(rule: &Value) -> bool {
    rule[EXISTING]["Status"] != "Disabled"
}

fn describe(rule: &Value) -> Markup {
    html! {
        p {
            strong { (ui::text(&text(&rule["ID"]))) }
            @if rule["Status"] != "Enabled" { " " (ui::badge(Tone::Neutral, "Disabled")) }
        }
        p { "Copies " (filter::scope(rule)) " to " strong { (ui::text(target(rule).unwrap_or_default())) } "." }
        p.muted {
            @if copies_existing(rule) { "Includes existing objects. " } @else { "Only new objects. " }
            @if replicates_deletes(rule) { "Replicates deletes." } @else { "Does not replicate deletes." }
            @if let Some(priority) = rule["Priority"].as_i64() { " Priority " (priority) "." }
            @if let Some(class) = rule["Destination"]["StorageClass"].as_str() { " Storage class " (ui::text(class)) "." }
        }
    }
}

fn warning(rule: &Value) -> Markup {
    html! {
        @if rule["Status"] == "Enabled" {
            p {
                "Objects with the same keys at the target can be overwritten. If several rules for this target select an object, \
                 only the first with the highest priority applies."
            }
            @if replicates_deletes(rule) {
                (ui::notice(Tone::Warning, html! {
                    strong { "What is deleted here is also deleted at the replica. " }
                    "The replica is no backup unless it has versioning or history."
                }))
            }
        }
    }
}

fn fields(rule: &Value) -> Markup {
    html! {
        (filter::fields(rule))
        div.fields {
            (Field::text("class", "Storage class at the replica").value(text(&rule["Destination"]["StorageClass"]))
                .placeholder("Its default"))
            (Field::text("priority", "Priority").value(text(&rule["Priority"])).placeholder("None")
                .help("Decides between rules for one target."))
        }
        (Field::checkbox("existing", "Copy existing objects", copies_existing(rule)))
        (Field::checkbox("deletes", "Replicate deletes", replicates_deletes(rule)).help("Includes those of lifecycle rules."))
        (Field::checkbox("enabled", "Enabled", rule["Status"] != "Disabled"))
    }
}

fn edit(cx: &Context<'_>, original: &Value) -> Result<Value> {
    let status = |field: &str| if cx.flag(field) { "Enabled" } else { "Disabled" };
    let mut destination = json::members(&original["Destination"]);
    let chosen = cx.required("target")?.trim();
    if target(original) != Some(chosen) {
        json::set(&mut destination, "Bucket", Some(format!("arn:aws:s3:::{chosen}")));
    }
    json::set(&mut destination, "StorageClass", cx.parse::<String>("class")?);

    let mut members = json::members(original);
    filter::edit(cx, original, &mut members)?;
    json::set(&mut members, "Destination", Some(destination));
    json::set(&mut members, "Priority", cx.parse::<i32>("priority")?);
    json::set(&mut members, "Status", Some(status("enabled")));

    // Write a status only where the checkbox differs from what the edited rule would do. The original rule is no guide: changing
    // the prefix of a legacy rule adds a `Filter`, which changes the default for deletes.
    let mut rule = Value::from(members);
    if replicates_deletes(&rule) != cx.flag("deletes") {
        rule[DELETES] = json!({ "Status": status("deletes") });
    }
    if copies_existing(&rule) != cx.flag("existing") {
        rule[EXISTING] = json!({ "Status": status("existing") });
    }
    Ok(rule)
}
