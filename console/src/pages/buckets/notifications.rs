//! The notification rules of a bucket. A rule's JSON uses the XML element names, which differ from the AWS CLI's names.

use cairn_admin_api::api::consumer::ConsumerKind;
use cairn_admin_api::api::target::{TargetKind, notification_arn, target_in_arn};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::document::Document;
use super::items::ItemList;
use super::json::{self, Object, elements, text};
use super::rule_targets::RuleTargets;
use super::setting::edited;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Command, Field};
use crate::xml::Element;

pub static RULES: ItemList = ItemList {
    title: "Notifications",
    help: "Send events to a webhook, NATS or Kafka.",
    noun: "notification rule",
    when_empty: "No target receives the events of this bucket.",
    subresource: "notification",
    document: &Configuration,
    targets: Some(RuleTargets {
        consumer: ConsumerKind::Notification,
        kinds: &[TargetKind::Webhook, TargetKind::Nats, TargetKind::Kafka],
        name_in: target,
        introduction: "The target is the server that receives the events. You choose the events in the next step.",
        when_unused: "Events that it has not received yet are discarded.",
    }),
    unique_member: None,
    describe,
    warning: |_| html! { p { "Events arrive in order and at least once. Existing objects cause none." } },
    fields,
    edit,
};

/// The events that the form offers. Any other event of an existing rule is offered under its name.
const EVENTS: [(&str, &str); 7] = [
    ("s3:ObjectCreated:*", "Written"),
    ("s3:ObjectRemoved:*", "Deleted by a client"),
    ("s3:LifecycleExpiration:*", "Deleted by a lifecycle rule"),
    ("s3:ObjectTagging:*", "Tags changed"),
    ("s3:ObjectAcl:Put", "ACL changed"),
    ("s3:ObjectRetention:Put", "Retention changed"),
    ("s3:ObjectLegalHold:Put", "Legal hold changed"),
];

/// The events that a new rule preselects. They are the same as the defaults of `cairn notification add`.
const DEFAULT_EVENTS: [&str; 2] = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"];

/// The names, in XML and in the AWS CLI, of one of S3's three types of notification rule. Cairn treats the types alike, but
/// editing a rule preserves its type.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RuleForm {
    xml: &'static str,
    cli: &'static str,
}

const FORMS: [RuleForm; 3] = [
    RuleForm { xml: "Queue", cli: "Queue" },
    RuleForm { xml: "Topic", cli: "Topic" },
    RuleForm { xml: "CloudFunction", cli: "LambdaFunction" },
];

fn form_of(rule: &Value) -> RuleForm {
    FORMS.into_iter().find(|form| rule.get(form.xml).is_some()).unwrap_or(FORMS[0])
}

struct Configuration;

impl Document for Configuration {
    fn items(&self, stored: &Element) -> Vec<Value> {
        stored.children.iter().map(json::from_xml).collect()
    }

    /// Returns a document even without rules, because S3 has no request that deletes this configuration.
    fn xml(&self, _: &Element, rules: &[Value]) -> Option<Element> {
        let element = |rule: &Value| json::to_xml(&format!("{}Configuration", form_of(rule).xml), rule);
        let children = rules.iter().map(element).collect();
        Some(Element { name: "NotificationConfiguration".to_owned(), content: String::new(), children })
    }

    fn command(&self, bucket: &str, _: &Element, rules: &[Value]) -> Command {
        let mut configuration = Object::new();
        for form in FORMS {
            let list: Vec<Value> = rules.iter().filter(|rule| form_of(rule) == form).map(with_cli_names).collect();
            if !list.is_empty() {
                configuration.insert(format!("{}Configurations", form.cli), list.into());
            }
        }
        Command::new("aws s3api put-bucket-notification-configuration")
            .option("--bucket", bucket)
            .option("--notification-configuration", Value::from(configuration))
    }
}

fn with_cli_names(rule: &Value) -> Value {
    let form = form_of(rule);
    let mut members = json::members(rule);
    let arn = members.remove(form.xml);
    json::set(&mut members, &format!("{}Arn", form.cli), arn);
    json::set(&mut members, "Filter", rule["Filter"].get("S3Key").map(|key| json!({ "Key": key })));
    members.into()
}

fn target(rule: &Value) -> Option<&str> {
    target_in_arn(rule[form_of(rule).xml].as_str()?)
}

/// The `prefix` or the `suffix` of a rule.
fn key_filter<'a>(rule: &'a Value, name: &str) -> &'a str {
    let filter = elements(&rule["Filter"]["S3Key"]["FilterRules"]).iter().find(|filter| filter["Name"] == name);
    filter.and_then(|filter| filter["Value"].as_str()).unwrap_or_default()
}

fn events(rule: &Value) -> Vec<&str> {
    elements(&rule["Events"]).iter().filter_map(Value::as_str).collect()
}

fn label(event: &str) -> Option<&'static str> {
    EVENTS.into_iter().find(|(name, _)| *name == event).map(|(_, label)| label)
}

fn describe(rule: &Value) -> Markup {
    let prefix = key_filter(rule, "prefix");
    let suffix = key_filter(rule, "suffix");
    let labels: Vec<&str> = events(rule).into_iter().map(|event| label(event).unwrap_or(event)).collect();
    html! {
        @if let Some(id) = rule["Id"].as_str() { p { strong { (ui::text(id)) } } }
        p {
            "Notifies " strong { (ui::text(target(rule).unwrap_or_default())) } " about "
            @if prefix.is_empty() && suffix.is_empty() { "all objects in the bucket" } @else { "objects whose key" }
            @if !prefix.is_empty() { " begins with " code { (ui::text(prefix)) } }
            @if !prefix.is_empty() && !suffix.is_empty() { " and" }
            @if !suffix.is_empty() { " ends with " code { (ui::text(suffix)) } }
            "."
        }
        p.muted { (ui::text(&labels.join(" · "))) }
    }
}

fn fields(rule: &Value) -> Markup {
    let selected = if rule.is_null() { DEFAULT_EVENTS.to_vec() } else { events(rule) };
    html! {
        fieldset.choices.events {
            legend { "Events" }
            @for (event, label) in EVENTS { (Field::checkbox("events", label, selected.contains(&event)).value(event)) }
            @for event in &selected {
                @if label(event).is_none() { (Field::checkbox("events", event, true).value(event)) }
            }
        }
        div.fields {
            (Field::text("prefix", "Key prefix").value(ui::printable(key_filter(rule, "prefix"))).placeholder("Any"))
            (Field::text("suffix", "Key suffix").value(ui::printable(key_filter(rule, "suffix"))).placeholder("Any"))
        }
        (Field::text("name", "Rule name").value(ui::printable(&text(&rule["Id"]))).placeholder("None")
            .help("The receiver gets it as the configurationId of each event."))
    }
}

fn edit(cx: &Context<'_>, original: &Value) -> Result<Value> {
    let mut rule = json::members(original);
    let chosen = cx.required("target")?.trim();
    if target(original) != Some(chosen) {
        json::set(&mut rule, form_of(original).xml, Some(notification_arn(chosen)));
    }
    let events: Vec<&str> = cx.values("events").collect();
    if events.is_empty() {
        return Err(Error::invalid("choose at least one event"));
    }
    json::set(&mut rule, "Events", Some(events));
    json::set(&mut rule, "Id", Some(edited(cx, "name", &text(&original["Id"]))).filter(|id| !id.is_empty()));

    let mut filters = Vec::new();
    for name in ["prefix", "suffix"] {
        let value = edited(cx, name, key_filter(original, name));
        if !value.is_empty() {
            filters.push(json!({ "Name": name, "Value": value }));
        }
    }
    json::set(&mut rule, "Filter", (!filters.is_empty()).then(|| json!({ "S3Key": { "FilterRules": filters } })));
    Ok(rule.into())
}
