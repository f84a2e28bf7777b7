//! Settings that are a list of items: tags, and the rules for lifecycle, CORS, notifications and replication.
//!
//! S3 replaces such a list as a whole. A change therefore has two steps: a form for one item, and then a review that shows the
//! command which writes the whole new list. Every step checks that the stored list has not changed since the first.

use maud::{Markup, html};
use serde_json::Value;

use super::document::Document;
use super::rule_targets::{self, RuleTargets};
use super::setting::{self, State};
use super::{json, settings};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::transfers::target_form::{self, PUT_TARGET};
use crate::reply::Reply;
use crate::ui::{self, Command, Form};
use crate::url::Url;
use crate::xml::Element;

pub struct ItemList {
    pub title: &'static str,
    pub help: &'static str,
    /// What one item is called.
    pub noun: &'static str,
    /// The text that explains the effect of an empty list.
    pub when_empty: &'static str,
    pub subresource: &'static str,
    pub document: &'static dyn Document,
    /// Set if each item names a target. The form then begins with the field `target`.
    pub targets: Option<RuleTargets>,
    /// The JSON member whose value must be unique among the items.
    pub unique_member: Option<&'static str>,
    pub describe: fn(&Value) -> Markup,
    /// Renders a warning about the consequences of saving an item, for the review step.
    pub warning: fn(&Value) -> Markup,
    /// Renders the form fields for an item. The argument is null for a new item.
    pub fields: fn(&Value) -> Markup,
    /// Applies the submitted fields to an item.
    pub edit: fn(&Context<'_>, &Value) -> Result<Value>,
}

impl ItemList {
    fn url(&self, route: &'static str, bucket: &str, revision: &str, index: Option<usize>) -> Url {
        let url = Url::new(route).with("bucket", bucket).with("list", self.subresource).with("revision", revision);
        index.into_iter().fold(url, |url, index| url.with("index", index))
    }

    pub async fn row(&self, cx: &Context<'_>, bucket: &str) -> Markup {
        let items = setting::get(cx, bucket, self.subresource).await.map(|root| self.document.items(&root));
        let delivery = match &self.targets {
            Some(targets) if items.as_ref().is_ok_and(|items| !items.is_empty()) => targets.delivery(cx, bucket).await,
            _ => html! {},
        };
        let state = items.map(|items| {
            let revision = revision(&items);
            let button = |route, index: usize, verb: &str| {
                let label = html! { (verb) span.visually-hidden { " " (self.noun) " " (index + 1) } };
                ui::dialog_button(self.url(route, bucket, &revision, Some(index)), "small quiet", label)
            };
            let description = html! {
                @if items.is_empty() {
                    (setting::summary(ui::Tone::Neutral, "None", self.when_empty))
                } @else {
                    ul.setting-items { @for (index, item) in items.iter().enumerate() {
                        li {
                            div { ((self.describe)(item)) }
                            (button("bucket-item", index, "Edit")) (button("bucket-item-remove", index, "Remove"))
                        }
                    } }
                    (delivery)
                }
            };
            let actions = setting::button(self.url("bucket-item", bucket, &revision, None), "Add", self.noun);
            State { description, actions }
        });
        setting::row(self.title, self.help, state)
    }
}

fn revision(items: &[Value]) -> String {
    setting::revision(&Value::from(items).to_string())
}

/// The list and the item that a request refers to.
struct Change<'a> {
    list: &'static ItemList,
    bucket: &'a str,
    /// The stored configuration.
    root: Element,
    items: Vec<Value>,
    revision: String,
    /// A valid index, or `None` for a new item.
    index: Option<usize>,
}

impl<'a> Change<'a> {
    async fn load(cx: &'a Context<'_>) -> Result<Self> {
        let bucket = cx.required("bucket")?;
        let list =
            settings::item_list(cx.required("list")?).ok_or_else(|| Error::invalid("there is no such setting"))?;
        let root = setting::get(cx, bucket, list.subresource).await?;
        let items = list.document.items(&root);
        let revision = revision(&items);
        let index = cx.parse::<usize>("index")?;
        setting::check_revision(cx, &revision)?;
        if index.is_some_and(|index| index >= items.len()) {
            return Err(Error::invalid(format!("there is no such {}", list.noun)));
        }
        Ok(Self { list, bucket, root, items, revision, index })
    }

    fn url(&self, route: &'static str) -> Url {
        self.list.url(route, self.bucket, &self.revision, self.index)
    }

    fn original(&self) -> &Value {
        self.index.map_or(&Value::Null, |index| &self.items[index])
    }

    /// The list after the change: `item` is appended if it is new, and otherwise replaces the item at `index`. `None` removes
    /// that item.
    fn result(&self, item: Option<Value>) -> Vec<Value> {
        let mut items = self.items.clone();
        items.splice(self.index.map_or(items.len()..items.len(), |index| index..index + 1), item);
        items
    }

    fn command(&self, item: Option<Value>) -> Command {
        self.list.document.command(self.bucket, &self.root, &self.result(item))
    }

    async fn store(&self, cx: &Context<'_>, item: Option<Value>) -> Result<()> {
        match self.list.document.xml(&self.root, &self.result(item)) {
            Some(root) => setting::put(cx, self.bucket, self.list.subresource, root.to_string()).await,
            None => setting::delete(cx, self.bucket, self.list.subresource).await,
        }
    }

    /// The consequence of a change that leaves a target without a rule.
    fn unused_target_warning(&self, item: Option<Value>) -> Markup {
        html! { @if let Some(targets) = &self.list.targets { (targets.unused_warning(self.original(), &self.result(item))) } }
    }
}

/// The item that was shown in the review step of the dialog.
fn reviewed(cx: &Context<'_>) -> Result<Value> {
    let item: Value = cx.required("item")?.parse().map_err(Error::invalid)?;
    if !json::is_within_limits(&item) {
        return Err(Error::invalid("this item is too large for the console; use the equivalent command"));
    }
    Ok(item)
}

/// Shows the form for an item. The review step's Back button also leads here, and posts the edited item to fill the form.
pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    item_dialog(cx, &Change::load(cx).await?, None).await
}

async fn item_dialog(cx: &Context<'_>, change: &Change<'_>, new_target: Option<&str>) -> Result<Reply> {
    let list = change.list;
    let item = if cx.optional("item").is_some() { reviewed(cx)? } else { change.original().clone() };
    let mut chooser = html! {};
    if let Some(targets) = &list.targets {
        let selected = new_target.or((targets.name_in)(&item));
        let choices = targets.choices(cx, change.bucket).await?;
        if selected.is_none() && choices.as_ref().is_some_and(Vec::is_empty) && cx.may(PUT_TARGET) {
            return Ok(targets.add_dialog(change.url("bucket-item-target"), change.bucket));
        }
        chooser = rule_targets::chooser(cx, choices, selected, change.url("bucket-item-target"));
    }
    let fields = html! {
        @if let Some(name) = new_target { (ui::notice(ui::Tone::Good, html! { "Added the target " (ui::text(name)) "." })) }
        (chooser)
        ((list.fields)(&item))
    };
    let title = format!("{} {}", if change.index.is_some() { "Edit the" } else { "Add a" }, list.noun);
    Ok(Reply::dialog(title, setting::review_form(change.url("bucket-item-review"), fields)))
}

pub async fn target_dialog(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let targets = change.list.targets.as_ref().ok_or_else(|| Error::invalid("this setting has no targets"))?;
    Ok(targets.add_dialog(change.url("bucket-item-target"), change.bucket))
}

/// Adds a notification or replication target, and returns to editing the rule that needs it.
pub async fn add_target(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let target = target_form::submit(cx).await?;
    item_dialog(cx, &change, Some(&target.name)).await
}

pub async fn review(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let list = change.list;
    let item = (list.edit)(cx, change.original())?;
    if let Some(member) = list.unique_member
        && change.result(None).iter().any(|other| other[member] == item[member])
    {
        return Err(Error::invalid(format!("there already is a {} {}", list.noun, item[member])));
    }
    let fields = html! {
        input type="hidden" name="item" value=(item.to_string());
        div.setting-item { ((list.describe)(&item)) }
        ((list.warning)(&item))
        (change.unused_target_warning(Some(item.clone())))
    };
    let form = Form::new(change.url("bucket-item"), "Save", change.command(Some(item)));
    let form = form.secondary(change.url("bucket-item-back"), "Back");
    Ok(Reply::dialog(format!("Review the {}", list.noun), form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    change.store(cx, Some(reviewed(cx)?)).await?;
    Ok(Reply::done(format!("Saved the {}.", change.list.noun)))
}

pub async fn removal_dialog(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let command = change.command(None);
    let form = Form::new(change.url("bucket-item-remove"), "Remove", command).dangerous();
    let body = form.fields(html! {
        div.setting-item { ((change.list.describe)(change.original())) }
        (change.unused_target_warning(None))
    });
    Ok(Reply::dialog(format!("Remove the {}", change.list.noun), body))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    change.store(cx, None).await?;
    Ok(Reply::done(format!("Removed the {}.", change.list.noun)))
}
