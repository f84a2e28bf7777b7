//! The components that pages are made of. Their styles are in `assets/components.css`.
//!
//! maud escapes HTML in every value. Text that a client has chosen must also go through [`text`], which makes invisible and
//! direction-changing characters visible.

mod command;
mod form;

use cairn_admin_api::format::shell::is_hidden;
use cairn_admin_api::format::timestamp;
use cairn_core::WallTime;
use maud::{Markup, Render, html};

pub use self::command::{Command, quote};
pub use self::form::{Field, Form, fields_when};
use crate::assets;
use crate::error::Error;
use crate::url::Url;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Neutral,
    Good,
    Info,
    Warning,
    Danger,
}

impl Tone {
    /// The class that sets the variables `--tone` and `--tone-soft`.
    pub fn class(self) -> &'static str {
        ["neutral", "good", "info", "warning", "danger"][self as usize]
    }

    pub fn icon(self) -> Markup {
        icon(["info", "circle-check", "info", "triangle-alert", "octagon-alert"][self as usize])
    }
}

/// Replaces invisible and direction-changing characters with escapes such as `\n`. Use it where [`text`] cannot go: in attributes
/// and titles.
pub fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden(character) { printable.extend(character.escape_default()) } else { printable.push(character) }
    }
    printable
}

/// Renders text that a client has chosen. Invisible and direction-changing characters are shown as highlighted escapes.
pub fn text(text: &str) -> Markup {
    html! {
        bdi {
            @for piece in text.split_inclusive(is_hidden) {
                @match piece.chars().next_back().filter(|last| is_hidden(*last)) {
                    Some(last) => { (piece[..piece.len() - last.len_utf8()]) span.escape { (last.escape_default().to_string()) } }
                    None => (piece),
                }
            }
        }
    }
}

/// Renders a message from the server, with its backticked parts as code.
pub fn message(message: &str) -> Markup {
    html! {
        @for (index, piece) in message.split('`').enumerate() {
            @if index % 2 == 1 { code { (text(piece)) } } @else { (text(piece)) }
        }
    }
}

/// An icon of `assets/vendor/icons.svg`.
pub fn icon(name: &str) -> Markup {
    html! { svg.icon aria-hidden="true" { use href={ (assets::url("icons.svg")) "#" (name) } {} } }
}

/// A time, which the script converts to the browser's time zone.
pub fn time(milliseconds: u64) -> Markup {
    let utc = timestamp(WallTime(milliseconds));
    html! { time datetime=(utc) title=(utc) { (utc) } }
}

/// A count with thousands separators.
pub fn number(count: u64) -> String {
    let digits = count.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// The title of a page that has no description and no actions.
pub fn heading(title: &str) -> Markup {
    header(text(title), "", html! {})
}

/// The top of a page.
pub fn header(title: impl Render, description: impl Render, actions: Markup) -> Markup {
    html! { div.page-header { div { h1 { (title) } p { (description) } } div.actions { (actions) } } }
}

/// The links to the pages above this one.
pub fn breadcrumbs<'a>(links: impl IntoIterator<Item = (&'a str, Url)>) -> Markup {
    html! { nav.breadcrumbs aria-label="Breadcrumbs" { @for (label, url) in links { a href=(url) { (text(label)) } } } }
}

/// Links to sibling pages. The one labeled `current` is marked.
pub fn tabs<'a>(links: impl IntoIterator<Item = (&'a str, Url)>, current: &str) -> Markup {
    html! {
        nav.tabs aria-label="Sections" {
            @for (label, url) in links { a href=(url) aria-current=[(label == current).then_some("page")] { (label) } }
        }
    }
}

pub fn card(title: impl Render, actions: Markup, body: Markup) -> Markup {
    html! { section.card { div.card-header { h2 { (title) } div.actions { (actions) } } (body) } }
}

/// One figure in a `div.stats`.
pub fn stat(label: &str, value: impl Render, detail: impl Render) -> Markup {
    html! { div.card.stat { span { (label) } strong { (value) } small { (detail) } } }
}

pub fn badge(tone: Tone, label: impl Render) -> Markup {
    html! { span.badge.(tone.class()) { (label) } }
}

pub fn notice(tone: Tone, content: impl Render) -> Markup {
    html! { div.notice.(tone.class()) { (tone.icon()) div { (content) } } }
}

/// Takes the place of a part of a page that could not be loaded.
pub fn failure(error: &Error) -> Markup {
    notice(if error.is_denied() { Tone::Neutral } else { Tone::Danger }, text(&error.sentence()))
}

/// Takes the place of an empty list, and says how to fill it.
pub fn empty(symbol: &str, title: &str, help: impl Render) -> Markup {
    html! { div.empty { (icon(symbol)) strong { (title) } p { (help) } } }
}

/// A bar for a `fraction` between 0 and 1.
pub fn bar(tone: Tone, label: &str, fraction: f64) -> Markup {
    html! { progress class=(tone.class()) aria-label=(printable(label)) value=(format!("{:.3}", fraction.clamp(0.0, 1.0))) {} }
}

/// A table that scrolls sideways if it must. A heading may be followed by `|` and the classes that the cells of its column have:
/// `number` aligns them to the right, `wide` hides them on a phone, and `row-actions` is for buttons.
pub fn table(label: &str, headings: &[&str], rows: Markup) -> Markup {
    html! {
        div.table role="group" aria-label=(label) tabindex="0" {
            table {
                thead { tr {
                    @for heading in headings {
                        @let (heading, class) = heading.split_once('|').unwrap_or((heading, ""));
                        th scope="col" class=(class) { span { (heading) } }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// The links below a page of a list.
pub fn pager(first: Option<Url>, next: Option<Url>) -> Markup {
    html! {
        @if first.is_some() || next.is_some() {
            div.pager {
                @if let Some(first) = first { a.button href=(first) { (icon("chevrons-left")) "First page" } }
                @if let Some(next) = next { a.button href=(next) rel="next" { "Next page" (icon("chevron-right")) } }
            }
        }
    }
}

/// Text to be copied, such as a snippet, a link or a key.
pub fn copyable(label: &str, content: impl Render) -> Markup {
    html! {
        div.copyable {
            div { span { (label) } button.quiet.small type="button" data-copy aria-label={ "Copy: " (label) } { (icon("copy")) "Copy" } }
            pre tabindex="0" role="group" aria-label=(label) { (content) }
        }
    }
}

/// A button that opens the [`Reply::Dialog`](crate::reply::Reply::Dialog) of a GET route. `classes` may contain `primary`,
/// `danger`, `quiet` and `small`.
pub fn dialog_button(url: Url, classes: &str, label: impl Render) -> Markup {
    html! { button class=(classes) type="button" data-dialog=(url) { (label) } }
}

/// The content of a `<dialog>`.
pub fn dialog(title: &str, body: &Markup) -> Markup {
    html! {
        div.dialog-header {
            h2 { (text(title)) }
            button.quiet.square type="button" data-close aria-label="Close" { (icon("x")) }
        }
        div.stack { (body) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_hidden_characters_are_shown_as_text() {
        assert_eq!(
            text("<b>\n\u{202e}é").0,
            r#"<bdi>&lt;b&gt;<span class="escape">\n</span><span class="escape">\u{202e}</span>é</bdi>"#
        );
        assert_eq!(printable("a\0é"), r"a\u{0}é");
    }

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!([0, 999, 1000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
    }
}
