//! The user, group, role or policy that a request is about, and the words and actions that depend on its kind.

use cairn_admin_api::api::identity::{Change, ChangeRequest, Changed, Identity, IdentityRequest, Kind};
use cairn_admin_api::endpoints;
use maud::{Markup, Render, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{Command, text};
use crate::url::{Url, url};

pub const KINDS: [Kind; 4] = [Kind::User, Kind::Group, Kind::Role, Kind::Policy];

pub fn parse_kind(text: &str) -> Result<Kind> {
    let found = KINDS.into_iter().find(|kind| kind.to_string() == text);
    found.ok_or_else(|| Error::invalid("the kind must be user, group, role or policy"))
}

pub fn singular(kind: Kind) -> &'static str {
    ["User", "Group", "Role", "Policy"][kind as usize]
}

pub fn plural(kind: Kind) -> &'static str {
    ["Users", "Groups", "Roles", "Policies"][kind as usize]
}

/// Whether the user may perform the `iam:` action, in whose name `{}` stands for `kind`, as in `"Attach{}Policy"`.
pub fn may(cx: &Context<'_>, kind: Kind, action: &str) -> bool {
    cx.may(&format!("iam:{}", action.replace("{}", singular(kind))))
}

pub fn may_list(cx: &Context<'_>, kind: Kind) -> bool {
    may(cx, kind, &format!("List{}", plural(kind)))
}

/// An identity in the account of the login.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub kind: Kind,
    pub name: &'a str,
}

impl<'a> Target<'a> {
    /// Reads the parameters that [`Self::url`] adds.
    pub fn of(cx: &'a Context<'_>) -> Result<Self> {
        Ok(Self { kind: parse_kind(cx.required("kind")?)?, name: cx.required("name")?.trim() })
    }

    pub fn url(self, route: &'static str) -> Url {
        url!(route, kind = self.kind, name = self.name)
    }

    /// Its name, as a link if the user may open it.
    pub fn link(self, cx: &Context<'_>) -> Markup {
        let name = text(self.name);
        if may(cx, self.kind, "Get{}") {
            html! { a href=(self.url("identity")) { (name) } }
        } else {
            name
        }
    }

    /// `cairn KIND VERB NAME`
    pub fn command(self, verb: &'static str) -> Command {
        Command::new("cairn").arg(self.kind).words(verb).arg(self.name)
    }

    /// `aws iam VERB-KIND-policy --KIND-name NAME`. Only the AWS CLI edits inline policies.
    pub fn inline_command(self, verb: &str) -> Command {
        let Self { kind, name } = self;
        Command::new("aws iam").arg(format!("{verb}-{kind}-policy")).option(&format!("--{kind}-name"), name)
    }

    pub fn request(self) -> IdentityRequest {
        IdentityRequest { kind: self.kind, name: self.name.to_owned(), account: None }
    }

    pub async fn get(self, cx: &Context<'_>) -> Result<Identity> {
        cx.admin(endpoints::GET_IDENTITY, &self.request()).await
    }

    pub async fn change(self, cx: &Context<'_>, change: Change) -> Result<Changed> {
        let IdentityRequest { kind, name, account } = self.request();
        cx.admin(endpoints::CHANGE_IDENTITY, &ChangeRequest { kind, name, account, changes: vec![change] }).await
    }
}

impl core::fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl Render for Target<'_> {
    fn render(&self) -> Markup {
        html! { (self.kind.to_string()) " " strong { (text(self.name)) } }
    }
}

/// A message followed by the warnings of a change.
pub fn with_warnings(message: String, changed: &Changed) -> String {
    changed.warnings.iter().fold(message, |message, warning| format!("{message} Note that {warning}."))
}
