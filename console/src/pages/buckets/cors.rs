//! The CORS rules of a bucket.

use maud::{Markup, html};
use serde_json::Value;

use super::document::PlainDocument;
use super::items::ItemList;
use super::json::{self, elements, text};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Field};

pub static RULES: ItemList = ItemList {
    title: "CORS rules",
    help: "Let scripts of other websites send requests.",
    noun: "CORS rule",
    when_empty: "Scripts of other websites are blocked, unless the server allows them with --cors-origins. The console needs no rule.",
    subresource: "cors",
    document: &PlainDocument {
        xml_path: &["CORSConfiguration", "CORSRule"],
        json_name: "CORSRules",
        put_command: ("aws s3api put-bucket-cors", "--cors-configuration"),
        delete_command: "aws s3api delete-bucket-cors",
    },
    targets: None,
    unique_member: None,
    describe,
    warning: |_| html! { p { "A CORS rule grants no permission. Requests still need a signature or public access." } },
    fields,
    edit,
};

const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// For each form field that holds a list: its name, and the corresponding JSON member of a CORS rule.
const LISTS: [(&str, &str); 4] = [
    ("origins", "AllowedOrigins"),
    ("methods", "AllowedMethods"),
    ("headers", "AllowedHeaders"),
    ("exposed", "ExposeHeaders"),
];

fn joined(list: &Value) -> String {
    elements(list).iter().map(text).collect::<Vec<_>>().join(", ")
}

fn describe(rule: &Value) -> Markup {
    let details = [
        ("Name", text(&rule["ID"])),
        ("Request headers", joined(&rule["AllowedHeaders"])),
        ("Exposed headers", joined(&rule["ExposeHeaders"])),
        ("Cache time in seconds", text(&rule["MaxAgeSeconds"])),
    ];
    html! {
        p {
            strong { (joined(&rule["AllowedMethods"])) }
            " from " code { (ui::text(&joined(&rule["AllowedOrigins"]))) }
        }
        p.muted { @for (label, value) in details { @if !value.is_empty() { (label) ": " (ui::text(&value)) ". " } } }
    }
}

fn fields(rule: &Value) -> Markup {
    let is_allowed = |method: &str| match rule {
        Value::Null => ["GET", "HEAD"].contains(&method),
        _ => elements(&rule["AllowedMethods"]).contains(&method.into()),
    };
    html! {
        (Field::text("origins", "Origins").value(joined(&rule["AllowedOrigins"])).required()
            .placeholder("https://app.example.org")
            .help("Separate entries with commas. Each may contain one * as a wildcard."))
        fieldset.choices {
            legend { "Methods" }
            @for method in METHODS { (Field::checkbox("methods", method, is_allowed(method)).value(method)) }
        }
        div.fields {
            (Field::text("headers", "Request headers").value(joined(&rule["AllowedHeaders"]))
                .help("Signed requests and uploads usually need *."))
            (Field::text("exposed", "Exposed headers").value(joined(&rule["ExposeHeaders"]))
                .help("Multipart uploads need ETag."))
        }
        (Field::number("cache_time", "Cache time in seconds").value(text(&rule["MaxAgeSeconds"]))
            .help("How long a browser may reuse the response to a preflight request."))
    }
}

fn edit(cx: &Context<'_>, original: &Value) -> Result<Value> {
    let mut rule = json::members(original);
    for (field, member) in LISTS {
        let entries = cx.values(field).flat_map(|value| value.split([',', ' '])).filter(|entry| !entry.is_empty());
        json::set(&mut rule, member, Some(entries.collect::<Vec<_>>()).filter(|entries| !entries.is_empty()));
    }
    if !rule.contains_key("AllowedOrigins") || !rule.contains_key("AllowedMethods") {
        return Err(Error::invalid("a rule needs at least one origin and one method"));
    }
    json::set(&mut rule, "MaxAgeSeconds", cx.parse::<i32>("cache_time")?);
    Ok(rule.into())
}
