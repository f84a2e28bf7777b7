//! The tags of an object version. S3 replaces the whole set, so each change reads it first.

use http::Method;
use maud::{Markup, html};
use serde_json::json;

use super::target::Target;
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, icon};
use crate::xml::XmlText;

/// The limit of S3.
const TAGS_MAX: usize = 10;

type Tags = Vec<(String, String)>;

pub async fn read(cx: &Context<'_>, target: Target<'_>) -> Result<Tags> {
    let root = target.request(cx, Method::GET).query("tagging", "").xml().await?;
    let tags = root.all("TagSet").flat_map(|set| set.all("Tag"));
    Ok(tags.filter_map(|tag| Some((tag.text("Key")?.to_owned(), tag.text("Value")?.to_owned()))).collect())
}

async fn write(cx: &Context<'_>, target: Target<'_>, tags: &Tags) -> Result<()> {
    let document = html! {
        Tagging { TagSet { @for (key, value) in tags { Tag { Key { (XmlText(key)) } Value { (XmlText(value)) } } } } }
    };
    target.request(cx, Method::PUT).query("tagging", "").body(document).send().await.map(drop)
}

/// Returns the tag that the parameter `tag` names, and all others.
async fn split(cx: &Context<'_>, target: Target<'_>) -> Result<(Option<(String, String)>, Tags)> {
    let mut tags = read(cx, target).await?;
    let index = tags.iter().position(|(key, _)| Some(key.as_str()) == cx.optional("tag"));
    Ok((index.map(|index| tags.remove(index)), tags))
}

pub async fn card(cx: &Context<'_>, target: Target<'_>) -> Markup {
    let tags = match read(cx, target).await {
        Ok(tags) => tags,
        Err(error) => return ui::card("Tags", html! {}, ui::failure(&error)),
    };
    let can_add = target.at.is_none() && tags.len() < TAGS_MAX;
    let add = html! { @if can_add { (ui::dialog_button(target.url("object-tag"), "small", "Add tag")) } };
    let rows = html! {
        @for (key, value) in &tags {
            tr {
                td { (ui::text(key)) }
                td { (ui::text(value)) }
                td.row-actions { @if target.at.is_none() {
                    button.quiet.square type="button" data-dialog=(target.url("object-tag").with("tag", key))
                        aria-label={ "Edit " (ui::printable(key)) } { (icon("pencil")) }
                    button.quiet.square type="button" data-dialog=(target.url("object-untag").with("tag", key))
                        aria-label={ "Remove " (ui::printable(key)) } { (icon("x")) }
                } }
            }
        }
    };
    let body = if tags.is_empty() {
        html! { p.muted { "No tags. Policies and lifecycle rules can select objects by their tags." } }
    } else {
        ui::table("Tags", &["Key", "Value", "Actions|row-actions"], rows)
    };
    ui::card("Tags", add, body)
}

fn as_json(tags: &Tags) -> impl Iterator<Item = serde_json::Value> {
    tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value }))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let (edited, others) = split(cx, target).await?;
    let title = if edited.is_some() { "Edit tag" } else { "Add tag" };
    let (key, value) = edited.unwrap_or_default();
    let kept: String = as_json(&others).map(|tag| format!("{tag},")).collect();
    let start = format!(r#"{{"TagSet":[{kept}"#);
    // The command omits a template while any field in it is empty. A tag may have an empty value, so add a second template for
    // that case.
    let command = target
        .options(Command::new("aws s3api put-object-tagging"))
        .prefixed_template("--tagging", &start, r#"{"Key":"{name}","Value":"{value}"}]}"#)
        .when("value", "", |command| {
            command.prefixed_template("--tagging", &start, r#"{"Key":"{name}","Value":""}]}"#)
        });
    let fields = html! {
        div.fields { (Field::text("name", "Key").value(&key).required()) (Field::text("value", "Value").value(value)) }
        small { "Tags consist of letters, digits, spaces and " code { "_ . : / = + - @" } }
    };
    let form = Form::new(target.url("object-tag").with("tag", key), "Save tag", command);
    Ok(Reply::dialog(title, form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let (target, key) = (Target::of(cx)?, cx.required("name")?);
    let (_, mut tags) = split(cx, target).await?;
    tags.push((key.to_owned(), cx.optional("value").unwrap_or_default().to_owned()));
    write(cx, target, &tags).await?;
    Ok(Reply::done(format!("Saved the tag {key}.")))
}

pub async fn remove_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (target, key) = (Target::of(cx)?, cx.required("tag")?);
    let (_, others) = split(cx, target).await?;
    let set = json!({ "TagSet": as_json(&others).collect::<Vec<_>>() });
    let command = target.options(Command::new("aws s3api put-object-tagging")).option("--tagging", set);
    let form = Form::new(target.url("object-untag").with("tag", key), "Remove tag", command).dangerous();
    let plan = html! { p { "Policies and lifecycle rules that select " strong { (ui::text(key)) } " stop applying." } };
    Ok(Reply::dialog("Remove tag", form.fields(plan)))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let (target, key) = (Target::of(cx)?, cx.required("tag")?);
    write(cx, target, &split(cx, target).await?.1).await?;
    Ok(Reply::done(format!("Removed the tag {key}.")))
}
