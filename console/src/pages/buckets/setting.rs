//! What all settings of a bucket share: their row on the page, their requests, and the detection of concurrent changes.

use http::{Method, StatusCode};
use maud::{Markup, Render, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Tone};
use crate::url::Url;
use crate::xml::Element;

/// The current value of a setting in words, and the buttons that change it.
pub struct State {
    pub description: Markup,
    pub actions: Markup,
}

pub fn row(title: &str, help: &str, state: Result<State>) -> Markup {
    html! {
        div.setting role="group" aria-label=(title) {
            div { h3 { (title) } small { (help) } }
            @match state {
                Ok(State { description, actions }) => { div.setting-state { (description) } div.actions { (actions) } }
                Err(error) if error.is_denied() => p.setting-state.muted title=(ui::printable(&error.sentence())) {
                    span { (ui::icon("lock")) " You may not view this setting." }
                },
                Err(error) => div.setting-state { (ui::failure(&error)) },
            }
        }
    }
}

/// A state in one word, followed by its consequence.
pub fn summary(tone: Tone, label: &str, consequence: impl Render) -> Markup {
    html! { p { (ui::badge(tone, ui::text(label))) " " (consequence) } }
}

/// A button that shows only `verb`. Screen readers also read `object`, because the page has many such buttons.
pub fn button(url: Url, verb: &str, object: &str) -> Markup {
    ui::dialog_button(url, "small", html! { (verb) span.visually-hidden { " " (object) } })
}

pub fn cancel_button() -> Markup {
    html! { button.in-dialog type="button" data-close { "Cancel" } }
}

/// The form for the first step of a change. Submitting it changes nothing yet: `action` returns a second dialog, which shows the
/// effect and the equivalent command.
pub fn review_form(action: Url, fields: Markup) -> Markup {
    html! {
        form.form method="post" action=(action) {
            (fields)
            div.form-buttons { button.primary { "Review" } (cancel_button()) }
        }
    }
}

/// Reads a configuration. It is empty if the bucket has none.
pub async fn get(cx: &Context<'_>, bucket: &str, subresource: &'static str) -> Result<Element> {
    Ok(cx.bucket(Method::GET, bucket).query(subresource, "").optional_xml().await?.unwrap_or_default())
}

pub async fn put(cx: &Context<'_>, bucket: &str, subresource: &'static str, document: impl Into<String>) -> Result<()> {
    cx.bucket(Method::PUT, bucket).query(subresource, "").body(document).send().await.map(drop)
}

pub async fn delete(cx: &Context<'_>, bucket: &str, subresource: &'static str) -> Result<()> {
    cx.bucket(Method::DELETE, bucket).query(subresource, "").send().await.map(drop)
}

/// Identifies the document that an edit is based on. It is passed from step to step as the parameter `revision`.
pub fn revision(document: &str) -> String {
    blake3::hash(document.as_bytes()).to_hex()[..16].to_owned()
}

/// Fails if the setting has changed since the edit began. S3 cannot write a configuration conditionally, so a change between this
/// check and the write is still overwritten.
pub fn check_revision(cx: &Context<'_>, current: &str) -> Result<()> {
    if cx.required("revision")? == current {
        return Ok(());
    }
    let message = "this setting has changed since you opened it, so nothing was saved. Reload the page and try again";
    Err(Error::new(StatusCode::CONFLICT, message))
}

/// Reads a text field that was filled with [`ui::printable`], and returns `original` if the user has not changed it. Otherwise,
/// saving the form would replace hidden characters with their escapes.
pub fn edited<'a>(cx: &'a Context<'_>, name: &str, original: &'a str) -> &'a str {
    let entered = cx.optional(name).unwrap_or_default();
    if entered == ui::printable(original) { original } else { entered }
}
