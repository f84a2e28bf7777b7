//! The lifecycle rules of a bucket. The form cannot edit tag or size filters, dates, or any transition but the first. It
//! preserves them in an existing rule.

use cairn_admin_api::format::counted;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::document::PlainDocument;
use super::filter;
use super::items::ItemList;
use super::json::{self, elements, text};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Field, Tone};

pub static RULES: ItemList = ItemList {
    title: "Lifecycle rules",
    help: "Delete old objects, versions and uploads, or move them to another storage class.",
    noun: "lifecycle rule",
    when_empty: "Nothing is deleted automatically.",
    subresource: "lifecycle",
    document: &PlainDocument {
        xml_path: &["LifecycleConfiguration", "Rule"],
        json_name: "Rules",
        put_command: ("aws s3api put-bucket-lifecycle-configuration", "--lifecycle-configuration"),
        delete_command: "aws s3api delete-bucket-lifecycle",
    },
    targets: None,
    unique_member: Some("ID"),
    describe,
    warning,
    fields,
    edit,
};

const NONCURRENT: &str = "NoncurrentVersionExpiration";
const UPLOADS: &str = "AbortIncompleteMultipartUpload";
const MARKERS: &str = "ExpiredObjectDeleteMarker";

/// For current and for noncurrent versions: the JSON name of the transition list, the JSON name of a transition's days, and the
/// form fields that edit the first transition.
const MOVES: [(&str, &str, [&str; 2]); 2] = [
    ("Transitions", "Days", ["move_days", "move_class"]),
    ("NoncurrentVersionTransitions", "NoncurrentDays", ["move_noncurrent_days", "move_noncurrent_class"]),
];

fn actions(rule: &Value) -> Vec<String> {
    let days = |value: &Value| value.as_u64().map(|days| counted(days, "day"));
    let (expiration, noncurrent) = (&rule["Expiration"], &rule[NONCURRENT]);
    let age = days(&noncurrent["NoncurrentDays"]).map(|days| format!(" {days} after they are replaced"));
    let kept = noncurrent["NewerNoncurrentVersions"].as_u64().map(|count| format!(", except the newest {count}"));
    let date = expiration["Date"].as_str().and_then(|date| date.split('T').next());
    let actions = [
        days(&expiration["Days"]).map(|days| format!("Deletes objects {days} after they are written.")),
        date.map(|date| format!("Deletes objects from {date} on.")),
        noncurrent
            .is_object()
            .then(|| format!("Deletes noncurrent versions{}{}.", age.unwrap_or_default(), kept.unwrap_or_default())),
        (expiration[MARKERS] == true).then(|| "Removes delete markers that have no versions left.".to_owned()),
        days(&rule[UPLOADS]["DaysAfterInitiation"]).map(|days| format!("Aborts incomplete uploads after {days}.")),
    ];
    let moves = MOVES.iter().flat_map(|(list, ..)| elements(&rule[*list])).map(|it| {
        let class = text(&it["StorageClass"]);
        let kept = it["NewerNoncurrentVersions"].as_u64().map(|count| format!(", except the newest {count}"));
        match (days(&it["Days"]), days(&it["NoncurrentDays"])) {
            (Some(days), _) => format!("Moves objects to {class} {days} after they are written."),
            (_, Some(days)) => {
                format!("Moves versions to {class} {days} after they are replaced{}.", kept.unwrap_or_default())
            }
            _ => {
                format!("Moves objects to {class} from {} on.", text(&it["Date"]).split('T').next().unwrap_or_default())
            }
        }
    });
    moves.chain(actions.into_iter().flatten()).collect()
}

fn describe(rule: &Value) -> Markup {
    html! {
        p {
            strong { (ui::text(&text(&rule["ID"]))) }
            @if rule["Status"] != "Enabled" { " " (ui::badge(Tone::Neutral, "Disabled")) }
        }
        p { "Applies to " (filter::scope(rule)) "." }
        p.muted { (actions(rule).join(" ")) }
    }
}

fn warning(rule: &Value) -> Markup {
    let expires = ["Days", "Date"].iter().any(|member| rule["Expiration"].get(member).is_some());
    html! {
        @if rule["Status"] == "Enabled" && (expires || rule[NONCURRENT].is_object()) {
            (ui::notice(Tone::Warning, html! {
                p {
                    strong { "This rule deletes data, including data that already exists. " }
                    "Anything that is already old enough can be deleted within minutes."
                }
                @if expires { p { "Without versioning or history, an expired object cannot be restored." } }
                @if rule[NONCURRENT].is_object() { p { "Without history, a deleted noncurrent version cannot be restored." } }
            }))
        }
    }
}

fn fields(rule: &Value) -> Markup {
    let expiration = &rule["Expiration"];
    let noncurrent = &rule[NONCURRENT];
    let days = |name, label, value: &Value| Field::number(name, label).value(text(value)).placeholder("Never");
    let move_labels = [
        ["Move objects after (days)", "Storage class for objects"],
        ["Move noncurrent versions after (days)", "Storage class for noncurrent versions"],
    ];
    html! {
        (filter::fields(rule))
        @if let Some(date) = expiration["Date"].as_str() {
            p.muted { "Objects expire from " (date) " on, unless you choose another expiration here." }
        }
        div.fields {
            (days("days", "Delete objects after (days)", &expiration["Days"]))
            (days("upload_days", "Abort incomplete uploads after (days)", &rule[UPLOADS]["DaysAfterInitiation"]))
        }
        div.fields {
            (Field::number("noncurrent_days", "Delete noncurrent versions after (days)")
                .value(text(&noncurrent["NoncurrentDays"]))
                .help("Counted from when a version is replaced."))
            (Field::number("kept_versions", "Noncurrent versions to keep")
                .value(text(&noncurrent["NewerNoncurrentVersions"]))
                .help("Older ones are deleted."))
        }
        @for ((list, member, [days_field, class_field]), labels) in MOVES.into_iter().zip(move_labels) {
            div.fields {
                (days(days_field, labels[0], &rule[list][0][member]))
                (Field::text(class_field, labels[1]).value(text(&rule[list][0]["StorageClass"])))
            }
        }
        (Field::checkbox("markers", "Remove delete markers that have no versions left", expiration[MARKERS] == true))
        (Field::checkbox("enabled", "Enabled", rule["Status"] != "Disabled"))
    }
}

fn edit(cx: &Context<'_>, original: &Value) -> Result<Value> {
    let number = |name| match cx.parse::<i32>(name)? {
        Some(..=0) => Err(Error::invalid("a number of days or versions must be at least 1")),
        number => Ok(number),
    };
    let mut rule = json::members(original);
    json::set(&mut rule, "Status", Some(if cx.flag("enabled") { "Enabled" } else { "Disabled" }));
    filter::edit(cx, original, &mut rule)?;

    let old = &original["Expiration"];
    let expiration = match (number("days")?, cx.flag("markers")) {
        (Some(_), true) => {
            return Err(Error::invalid("a rule that deletes objects cannot also be set to remove delete markers"));
        }
        (Some(days), false) => Some(json!({ "Days": days })),
        (None, true) => Some(json!({ MARKERS: true })),
        (None, false) => (old.get("Date").is_some() || old[MARKERS] == false).then(|| old.clone()),
    };
    json::set(&mut rule, "Expiration", expiration);

    let mut noncurrent = json::members(&original[NONCURRENT]);
    json::set(&mut noncurrent, "NoncurrentDays", number("noncurrent_days")?);
    json::set(&mut noncurrent, "NewerNoncurrentVersions", number("kept_versions")?);
    json::set(&mut rule, NONCURRENT, Some(noncurrent).filter(|members| !members.is_empty()));
    json::set(&mut rule, UPLOADS, number("upload_days")?.map(|days| json!({ "DaysAfterInitiation": days })));

    for (list, member, [days_field, class_field]) in MOVES {
        let (mut first, others) =
            (json::members(&original[list][0]), elements(&original[list]).iter().skip(1).cloned());
        let (days, class) = (cx.parse::<u32>(days_field)?, cx.optional(class_field));
        if days.is_some() {
            first.remove("Date");
        }
        if class.is_some() != (days.is_some() || first.contains_key("Date") && class.is_some()) {
            return Err(Error::invalid("to move objects, give both a number of days and a storage class"));
        }
        json::set(&mut first, member, days);
        json::set(&mut first, "StorageClass", class);
        let moves: Vec<Value> = class.map(|_| first.into()).into_iter().chain(others).collect();
        json::set(&mut rule, list, Some(moves).filter(|moves| !moves.is_empty()));
    }

    if !["Expiration", NONCURRENT, UPLOADS, MOVES[0].0, MOVES[1].0].iter().any(|action| rule.contains_key(*action)) {
        return Err(Error::invalid("choose at least one thing that the rule deletes or moves"));
    }
    Ok(rule.into())
}
