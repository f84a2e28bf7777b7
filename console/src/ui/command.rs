//! The "equivalent command" of a form: the shell command that has the same effect. The browser's script fills in the values of
//! the form's fields as the user types.

use core::fmt::Display;

pub use cairn_admin_api::format::shell::quote;
use maud::{Markup, Render, html};

use super::copyable;

#[derive(Debug, Clone)]
#[must_use]
pub struct Command(String);

impl Command {
    /// `words` are not quoted: `Command::new("cairn drive drain")`.
    pub fn new(words: &'static str) -> Self {
        Self(words.render().0)
    }

    fn push(mut self, markup: Markup) -> Self {
        self.0.push_str(&markup.0);
        self
    }

    /// Appends words that are not quoted, such as `--yes` or `&& cairn status`.
    pub fn words(self, words: &'static str) -> Self {
        self.push(html! { " " (words) })
    }

    /// Appends a positional argument. One that begins with a hyphen would be taken for an option, and after `--` the options that
    /// follow would be taken for arguments. The style sheet hides such a command.
    pub fn arg(self, value: impl Display) -> Self {
        let value = value.to_string();
        if value.starts_with('-') {
            return self.push(html! { span data-hyphen {} });
        }
        self.push(html! { " " (quote(&value)) })
    }

    /// Appends a flag and its value. A value that begins with a hyphen is attached with `=`.
    pub fn option(self, flag: &str, value: impl Display) -> Self {
        let value = value.to_string();
        // The AWS CLI replaces a value that looks like a URL with the content at that URL. To keep such a value literal, pass it
        // as the content of a `file://` URL, which the CLI does not expand again.
        let is_reference = ["file://", "fileb://", "http://", "https://"].iter().any(|it| value.starts_with(it));
        let word = if is_reference && !self.0.starts_with("cairn") {
            format!("file://<(printf %s {})", quote(&value))
        } else {
            quote(&value)
        };
        self.push(html! { " " (flag) (if value.starts_with('-') { "=" } else { " " }) (word) })
    }

    /// Appends `flag`, unless it is empty, and the value of the form's field `name`. While the field is empty, both are omitted,
    /// or its name is shown as a placeholder if it is required. Each checked box or selected option counts as one value.
    pub fn field(self, flag: &'static str, name: &str) -> Self {
        self.template(flag, &format!("{{{name}}}"))
    }

    /// Like [`Self::field`], for one argument that combines text and fields, such as `"Status={status}"`. `{name/}` stands for a
    /// folder field, which may be empty and otherwise gets a final slash. The template must not contain text that a client has
    /// chosen.
    pub fn template(self, flag: &'static str, template: &str) -> Self {
        self.push(html! { span data-flag=(flag) data-template=(template) {} })
    }

    /// Like [`Self::template`], with a literal `prefix`, which may be arbitrary text.
    pub fn prefixed_template(self, flag: &'static str, prefix: &str, template: &str) -> Self {
        let prefix = serde_json::Value::from(prefix).to_string();
        self.push(html! { span data-flag=(flag) data-prefix=(prefix) data-template=(template) {} })
    }

    /// Like [`Self::field`], for a field in which each line is one value.
    pub fn lines(self, flag: &'static str, name: &str) -> Self {
        self.push(html! { span data-flag=(flag) data-template={ "{" (name) "}" } data-lines {} })
    }

    /// Like [`Self::field`], for a positional URL. The URL's query may be a secret, so the command reads the query from a file.
    pub fn url_field(self, name: &str) -> Self {
        self.push(html! { span data-flag="" data-template={ "{" (name) "}" } data-secret-query {} })
    }

    /// Appends `words` while the field `name` is checked or not empty. Its value is not shown, so it may be a secret.
    pub fn if_set(self, name: &str, words: &'static str) -> Self {
        self.push(html! { span data-if-set=(name) { " " (words) } })
    }

    /// Like [`Self::template`], for a positional argument with a literal `suffix`, which may be arbitrary text.
    pub fn suffixed_template(self, template: &str, suffix: &str) -> Self {
        let suffix = serde_json::Value::from(suffix).to_string();
        self.push(html! { span data-flag="" data-suffix=(suffix) data-template=(template) {} })
    }

    /// Appends `part` while the field `name` has this value. A checked box has the value `true`, and an unchecked one is empty.
    pub fn when(self, name: &str, value: &str, part: impl FnOnce(Self) -> Self) -> Self {
        let part = maud::PreEscaped(part(Self(String::new())).0);
        self.push(html! { span data-when=(name) data-equals=(value) { (part) } })
    }
}

impl Render for Command {
    fn render(&self) -> Markup {
        copyable("Equivalent command", maud::PreEscaped(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_neither_options_nor_file_names() {
        assert_eq!(Command::new("cairn key add").arg("--root").0, "cairn key add<span data-hyphen></span>");
        let command = Command::new("aws").option("--key", "file://~/a").option("--prefix", "-a");
        assert_eq!(command.0, "aws --key file://&lt;(printf %s 'file://~/a') --prefix=-a");
    }

    #[test]
    fn hostile_words_are_one_argument() {
        let words = ["s3://b/k", "", "$(reboot)", "a'b", "a\nb"];
        assert_eq!(words.map(quote), ["s3://b/k", "''", "'$(reboot)'", r"'a'\''b'", r"'a'$'\x0a''b'"]);
    }
}
