//! Settings that are a list of items: lifecycle rules, CORS rules and tags.
//!
//! S3 replaces such a list as a whole, so a change has two steps: the fields of one item, and then a review with the command that
//! writes the resulting list. Every step checks that the list is still the one that the change began with.

use maud::{Markup, html};
use serde_json::{Value, json};

use super::setting::{self, State};
use super::{json, settings};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form};
use crate::url::Url;
use crate::xml::Element;

pub struct ItemList {
    pub title: &'static str,
    pub help: &'static str,
    /// What one item is called.
    pub noun: &'static str,
    /// What it means that the list is empty.
    pub when_empty: &'static str,
    pub subresource: &'static str,
    /// The names of the XML elements from the root to an item.
    pub xml_path: &'static [&'static str],
    /// The name of the list in JSON.
    pub json_name: &'static str,
    pub put_command: (&'static str, &'static str),
    pub delete_command: &'static str,
    /// The member in which no two items may be equal.
    pub unique_member: Option<&'static str>,
    pub describe: fn(&Value) -> Markup,
    /// The consequences of saving an item.
    pub warning: fn(&Value) -> Markup,
    /// The fields for an item, which is null if it is new.
    pub fields: fn(&Value) -> Markup,
    /// Applies the submitted fields to an item.
    pub edit: fn(&Context<'_>, &Value) -> Result<Value>,
}

impl ItemList {
    async fn load(&self, cx: &Context<'_>, bucket: &str) -> Result<Vec<Value>> {
        let root = setting::get(cx, bucket, self.subresource).await?;
        let mut elements = vec![&root];
        for name in self.xml_path.iter().skip(1) {
            elements = elements.into_iter().flat_map(|parent| parent.all(name)).collect();
        }
        Ok(elements.into_iter().map(json::from_xml).collect())
    }

    async fn store(&self, cx: &Context<'_>, bucket: &str, items: &[Value]) -> Result<()> {
        let Some((item_name, parents)) = self.xml_path.split_last().filter(|_| !items.is_empty()) else {
            return setting::delete(cx, bucket, self.subresource).await;
        };
        let mut children: Vec<Element> = items.iter().map(|item| json::to_xml(item_name, item)).collect();
        for name in parents.iter().rev() {
            children = vec![Element { name: (*name).to_owned(), content: String::new(), children }];
        }
        let document: String = children.iter().map(Element::to_string).collect();
        setting::put(cx, bucket, self.subresource, document).await
    }

    fn command(&self, bucket: &str, items: &[Value]) -> Command {
        if items.is_empty() {
            return Command::new(self.delete_command).option("--bucket", bucket);
        }
        let (words, flag) = self.put_command;
        Command::new(words).option("--bucket", bucket).option(flag, json!({ self.json_name: items }))
    }

    fn url(&self, route: &'static str, bucket: &str, revision: &str, index: Option<usize>) -> Url {
        let url = Url::new(route).with("bucket", bucket).with("list", self.subresource).with("revision", revision);
        index.into_iter().fold(url, |url, index| url.with("index", index))
    }

    pub async fn row(&self, cx: &Context<'_>, bucket: &str) -> Markup {
        let state = self.load(cx, bucket).await.map(|items| {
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
        let items = list.load(cx, bucket).await?;
        let revision = revision(&items);
        let index = cx.parse::<usize>("index")?;
        setting::check_revision(cx, &revision)?;
        if index.is_some_and(|index| index >= items.len()) {
            return Err(Error::invalid(format!("there is no such {}", list.noun)));
        }
        Ok(Self { list, bucket, items, revision, index })
    }

    fn url(&self, route: &'static str) -> Url {
        self.list.url(route, self.bucket, &self.revision, self.index)
    }

    fn original(&self) -> &Value {
        self.index.map_or(&Value::Null, |index| &self.items[index])
    }

    /// The list with the item added, replaced or, for `None`, removed.
    fn result(&self, item: Option<Value>) -> Vec<Value> {
        let mut items = self.items.clone();
        items.splice(self.index.map_or(items.len()..items.len(), |index| index..index + 1), item);
        items
    }
}

/// The item that the review has shown.
fn reviewed(cx: &Context<'_>) -> Result<Value> {
    cx.required("item")?.parse().map_err(Error::invalid)
}

/// Shows the fields of an item. Going back from the review posts the item, so that nothing has to be entered again.
pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let item = if cx.optional("item").is_some() { reviewed(cx)? } else { change.original().clone() };
    let title = format!("{} {}", if change.index.is_some() { "Edit the" } else { "Add a" }, change.list.noun);
    Ok(Reply::dialog(title, setting::review_form(change.url("bucket-item-review"), (change.list.fields)(&item))))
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
    };
    let form = Form::new(change.url("bucket-item"), "Save", list.command(change.bucket, &change.result(Some(item))));
    let form = form.secondary(change.url("bucket-item-back"), "Back");
    Ok(Reply::dialog(format!("Review the {}", list.noun), form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    change.list.store(cx, change.bucket, &change.result(Some(reviewed(cx)?))).await?;
    Ok(Reply::done(format!("Saved the {}.", change.list.noun)))
}

pub async fn removal_dialog(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    let command = change.list.command(change.bucket, &change.result(None));
    let form = Form::new(change.url("bucket-item-remove"), "Remove", command).dangerous();
    let body = form.fields(html! { div.setting-item { ((change.list.describe)(change.original())) } });
    Ok(Reply::dialog(format!("Remove the {}", change.list.noun), body))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let change = Change::load(cx).await?;
    change.list.store(cx, change.bucket, &change.result(None)).await?;
    Ok(Reply::done(format!("Removed the {}.", change.list.noun)))
}
