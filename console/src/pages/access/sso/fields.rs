//! The fields that the forms for OpenID Connect and LDAP share.
//!
//! Saving replaces all settings, so a form has a field for each. That includes a stored secret, which must be entered again.
//! Otherwise a user could weaken the connection's CA or encryption, and then intercept the secret.

use std::collections::BTreeMap;

use cairn_admin_api::api::sso::{GrantMapping, GrantRule};
use maud::{Markup, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::setting::edited;
use crate::ui::{self, Command, Field};

pub const SECRET_HELP: &str = "It is never shown again. The command reads it from a file.";
pub const STORED_SECRET_HELP: &str = "Enter it again to save a change.";

pub fn text(name: &'static str, label: &str, value: &str) -> Field {
    Field::text(name, label).value(ui::printable(value))
}

/// The value of a [`text`] field. The value is trimmed only if the user has changed it.
pub fn read_text(cx: &Context<'_>, name: &str, original: &str) -> String {
    let entered = edited(cx, name, original);
    String::from(if entered == original { original } else { entered.trim() })
}

pub fn read_optional_text(cx: &Context<'_>, name: &str, original: Option<&str>) -> Option<String> {
    Some(read_text(cx, name, original.unwrap_or_default())).filter(|text| !text.is_empty())
}

/// A value that is one line of a field.
pub trait Line: Clone {
    fn to_line(&self) -> String;
    fn from_line(line: &str) -> Result<Self>;
}

impl Line for String {
    fn to_line(&self) -> String {
        ui::printable(self)
    }

    fn from_line(line: &str) -> Result<Self> {
        Ok(line.to_owned())
    }
}

impl Line for GrantRule {
    fn to_line(&self) -> String {
        ui::printable(&format!("{}={}", self.value, self.name))
    }

    /// Splits at the last `=`, because a DN contains others.
    fn from_line(line: &str) -> Result<Self> {
        let parts = line.rsplit_once('=').filter(|(value, name)| !value.is_empty() && !name.is_empty());
        let malformed =
            || Error::invalid(format!("the mapping {line} must have a form such as engineering=developers"));
        let (value, name) = parts.ok_or_else(malformed)?;
        Ok(Self { value: value.trim().to_owned(), name: name.trim().to_owned() })
    }
}

pub fn lines<T: Line>(name: &'static str, label: &str, values: &[T]) -> Field {
    let lines: Vec<String> = values.iter().map(T::to_line).collect();
    Field::code(name, label, lines.len().clamp(3, 8)).value(lines.join("\n"))
}

/// The values of a [`lines`] field. An unchanged line keeps its original value, even if it would be parsed differently.
pub fn read_lines<T: Line>(cx: &Context<'_>, name: &str, originals: &[T]) -> Result<Vec<T>> {
    let originals: BTreeMap<String, &T> = originals.iter().map(|value| (value.to_line(), value)).collect();
    let lines = cx.optional(name).unwrap_or_default().lines().filter(|line| !line.trim().is_empty());
    lines
        .map(|line| originals.get(line).map_or_else(|| T::from_line(line.trim()), |&value| Ok(value.clone())))
        .collect()
}

pub fn mapping(mapping: &GrantMapping) -> Markup {
    html! {
        div.fields {
            (lines("groups", "Map to groups", &mapping.groups).help("One PROVIDER_GROUP=CAIRN_GROUP on each line."))
            (lines("policies", "Map to policies", &mapping.policies).help("Likewise, such as staff=AmazonS3ReadOnlyAccess."))
        }
    }
}

pub fn read_mapping(cx: &Context<'_>, original: &GrantMapping) -> Result<GrantMapping> {
    Ok(GrantMapping {
        groups: read_lines(cx, "groups", &original.groups)?,
        policies: read_lines(cx, "policies", &original.policies)?,
        by_name: cx.flag("by_name"),
    })
}

/// The last fields below "More settings".
pub fn advanced(ca_pem: Option<&str>, mapping: &GrantMapping) -> Markup {
    html! {
        (Field::code("ca", "CA certificates", 3).value(ca_pem.unwrap_or_default())
            .help("In PEM format. They replace the roots of the system."))
        (Field::checkbox("by_name", "Map other groups by name", mapping.by_name)
            .help("Each gets the group or policy of the same name, even AdministratorAccess."))
        (Field::checkbox("skip_test", "Skip the test", false).help("Saves the provider even if it cannot be reached now."))
    }
}

/// Appends the flags for [`mapping`] and [`advanced`].
pub fn flags(command: Command, replaces: bool) -> Command {
    let command = command
        .lines("--group", "groups")
        .lines("--policy", "policies")
        .if_set("by_name", "--by-name")
        .if_set("ca", "--provider-ca ca.pem")
        .if_set("skip_test", "--skip-test");
    if replaces { command.words("--replace") } else { command }
}
