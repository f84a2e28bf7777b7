//! Forms and their fields. The script submits a form in the background, so after an error it keeps what was entered.

use std::sync::atomic::{AtomicU64, Ordering};

use maud::{Markup, Render, html};

use super::{Command, printable, text};
use crate::url::Url;

/// A form that changes something. Name the affected resource in the query of `action`, because a hidden field would not keep the
/// control characters of an object key.
#[derive(Debug)]
#[must_use]
pub struct Form {
    action: Url,
    label: String,
    command: Command,
    is_dangerous: bool,
    is_download: bool,
    confirmation: Option<String>,
    secondary: Option<(Url, &'static str)>,
}

impl Form {
    /// `label` is the text of the submit button.
    pub fn new(action: Url, label: impl Into<String>, command: Command) -> Self {
        Self {
            action,
            label: label.into(),
            command,
            is_dangerous: false,
            is_download: false,
            confirmation: None,
            secondary: None,
        }
    }

    pub fn dangerous(self) -> Self {
        Self { is_dangerous: true, ..self }
    }

    /// Leaves the submission to the browser, which saves the response as a file.
    pub fn download(self) -> Self {
        Self { is_download: true, ..self }
    }

    /// Makes the user type a word, such as the name of what cannot be restored.
    pub fn confirm(self, word: &str) -> Self {
        Self { confirmation: Some(printable(word)), ..self.dangerous() }
    }

    /// Adds a button that posts the same fields to another route, for example to validate them.
    pub fn secondary(self, action: Url, label: &'static str) -> Self {
        Self { secondary: Some((action, label)), ..self }
    }

    pub fn fields(self, fields: Markup) -> Markup {
        html! {
            form.form method="post" action=(self.action) data-confirm=[&self.confirmation] data-download[self.is_download] {
                (fields)
                @if let Some(word) = &self.confirmation {
                    (Field::text("confirmation", &format!("Type {word} to confirm")).required())
                }
                (self.command)
                div.form-buttons {
                    button class=(if self.is_dangerous { "primary danger" } else { "primary" }) { (self.label) }
                    @if let Some((action, label)) = &self.secondary { button formaction=(action) formnovalidate { (label) } }
                    button.in-dialog type="button" data-close { "Cancel" }
                }
            }
        }
    }
}

/// Fields that are shown and submitted only while the field `name` has this value.
pub fn fields_when(name: &str, value: &str, fields: impl Render) -> Markup {
    html! { fieldset.stack data-when=(name) data-equals=(value) { (fields) } }
}

#[derive(Debug)]
enum Control {
    Input(&'static str),
    Checkbox(bool),
    Select(Vec<(String, String)>),
    /// A text area with this number of rows.
    Code(usize),
}

#[derive(Debug)]
#[must_use]
pub struct Field {
    name: &'static str,
    label: String,
    control: Control,
    value: String,
    help: Option<Markup>,
    placeholder: Option<&'static str>,
    autocomplete: &'static str,
    suggestions: Option<&'static str>,
    is_required: bool,
    has_focus: bool,
}

impl Field {
    fn new(name: &'static str, label: &str, control: Control) -> Self {
        let (label, value) = (label.to_owned(), String::new());
        Self {
            name,
            label,
            control,
            value,
            help: None,
            placeholder: None,
            autocomplete: "off",
            suggestions: None,
            is_required: false,
            has_focus: false,
        }
    }

    pub fn text(name: &'static str, label: &str) -> Self {
        Self::new(name, label, Control::Input("text"))
    }

    pub fn password(name: &'static str, label: &str) -> Self {
        Self::new(name, label, Control::Input("password"))
    }

    /// A password for another server. Browsers must not autofill the console's login password here.
    pub fn secret(name: &'static str, label: &str) -> Self {
        Self::password(name, label).autocomplete("new-password")
    }

    /// A whole number that is not negative.
    pub fn number(name: &'static str, label: &str) -> Self {
        Self::new(name, label, Control::Input("number"))
    }

    /// Submits `true`, or another [`Self::value`], if it is checked.
    pub fn checkbox(name: &'static str, label: &str, is_checked: bool) -> Self {
        Self::new(name, label, Control::Checkbox(is_checked)).value("true")
    }

    /// `options` are pairs of a value and its label.
    pub fn select(
        name: &'static str,
        label: &str,
        options: impl IntoIterator<Item = (impl ToString, impl ToString)>,
    ) -> Self {
        let options = options.into_iter().map(|(value, label)| (value.to_string(), printable(&label.to_string())));
        Self::new(name, label, Control::Select(options.collect()))
    }

    /// Several lines in a fixed-width font.
    pub fn code(name: &'static str, label: &str, rows: usize) -> Self {
        Self::new(name, label, Control::Code(rows))
    }

    pub fn value(self, value: impl ToString) -> Self {
        Self { value: value.to_string(), ..self }
    }

    pub fn help(self, help: impl Render) -> Self {
        Self { help: Some(help.render()), ..self }
    }

    pub fn placeholder(self, placeholder: &'static str) -> Self {
        Self { placeholder: Some(placeholder), ..self }
    }

    pub fn autocomplete(self, autocomplete: &'static str) -> Self {
        Self { autocomplete, ..self }
    }

    /// Offers the options of the `datalist` element with this `id` as suggestions.
    pub fn suggestions(self, id: &'static str) -> Self {
        Self { suggestions: Some(id), ..self }
    }

    pub fn autofocus(self, has_focus: bool) -> Self {
        Self { has_focus, ..self }
    }

    pub fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

/// An element id that differs from those of every other page and dialog.
fn unique_id() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("field-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Render for Field {
    fn render(&self) -> Markup {
        let Self { name, label, control, value, help, placeholder, autocomplete, suggestions, is_required, has_focus } =
            self;
        let id = unique_id();
        let help_id = help.as_ref().map(|_| format!("{id}-help"));
        html! {
            div.field.checkbox[matches!(control, Control::Checkbox(_))] {
                label for=(id) { (text(label)) }
                @match control {
                    Control::Input(kind) => input id=(id) type=(kind) name=(name) value=(value) required[*is_required] autofocus[*has_focus]
                        min=[(*kind == "number").then_some(0)] placeholder=[placeholder] autocomplete=(autocomplete) list=[suggestions]
                        autocapitalize="none" spellcheck="false" aria-describedby=[&help_id];
                    Control::Checkbox(is_checked) => input id=(id) type="checkbox" name=(name) value=(value)
                        checked[*is_checked] required[*is_required] aria-describedby=[&help_id];
                    Control::Select(options) => select id=(id) name=(name) required[*is_required] aria-describedby=[&help_id] {
                        @for (option, label) in options { option value=(option) selected[option == value] { (label) } }
                    },
                    // Browsers drop a newline at the start of a `textarea`, so add one in case the value begins with its own.
                    Control::Code(rows) => textarea id=(id) name=(name) rows=(rows) required[*is_required] placeholder=[placeholder]
                        autocapitalize="none" spellcheck="false" aria-describedby=[&help_id] { "\n" (value) },
                }
                @if let Some(help) = help { small id=[&help_id] { (help) } }
            }
        }
    }
}
