//! The tags of a bucket.

use maud::{Markup, html};
use serde_json::{Value, json};

use super::document::PlainDocument;
use super::items::ItemList;
use super::json::text;
use crate::context::Context;
use crate::error::Result;
use crate::ui::{self, Field};

pub static TAGS: ItemList = ItemList {
    title: "Tags",
    help: "Label the bucket, for example with its project.",
    noun: "tag",
    when_empty: "The bucket has no tags.",
    subresource: "tagging",
    document: &PlainDocument {
        xml_path: &["Tagging", "TagSet", "Tag"],
        json_name: "TagSet",
        put_command: ("aws s3api put-bucket-tagging", "--tagging"),
        delete_command: "aws s3api delete-bucket-tagging",
    },
    targets: None,
    unique_member: Some("Key"),
    describe,
    warning: |_| html! {},
    fields,
    edit,
};

fn describe(tag: &Value) -> Markup {
    html! { p { strong { (ui::text(&text(&tag["Key"]))) } span.muted { " = " } (ui::text(&text(&tag["Value"]))) } }
}

fn fields(tag: &Value) -> Markup {
    html! {
        div.fields {
            (Field::text("key", "Key").value(text(&tag["Key"])).required())
            (Field::text("value", "Value").value(text(&tag["Value"])))
        }
        small { "Both may contain letters, digits, spaces and the characters _ . : / = + - @" }
    }
}

fn edit(cx: &Context<'_>, _: &Value) -> Result<Value> {
    Ok(json!({ "Key": cx.required("key")?, "Value": cx.optional("value").unwrap_or_default() }))
}
