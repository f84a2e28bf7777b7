//! The page of one user, group, role or policy.

use cairn_admin_api::api::identity::{Identity, InlinePolicy, Kind};
use maud::{Markup, html};

use super::target::{Target, may, may_list, parse_kind, plural};
use super::{document, keys, reach};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, icon, text};
use crate::url::{Url, url};

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let requested = Target::of(cx)?;
    let kind = requested.kind;
    let identity = requested.get(cx).await?;
    let reach = if kind == Kind::Policy {
        html! {}
    } else {
        reach::Reader::new(cx).card(&identity).await
    };
    let view = View { cx, target: Target { kind, name: &identity.summary.name }, identity: &identity };
    let name = view.target.name;
    let body = html! {
        @if may_list(cx, kind) { (ui::breadcrumbs([(plural(kind), url!("access", kind = kind))])) }
        (ui::header(text(name), html! {
            @if !identity.summary.description.is_empty() { (text(&identity.summary.description)) }
        }, view.actions()))
        (view.properties())
        (reach)
        @match kind {
            Kind::User => {
                (keys::card(cx, Some(name), Ok(&identity.keys)))
                div.columns { (view.attached()) (view.groups()) }
                (view.inline())
            }
            Kind::Group => { div.columns { (view.attached()) (view.used_by()) } (view.inline()) }
            Kind::Role => {
                (view.document("Trust policy", "UpdateAssumeRolePolicy"))
                (view.attached())
                (view.inline())
            }
            Kind::Policy => { (view.document("Statements", "CreatePolicyVersion")) (view.used_by()) }
        }
    };
    Ok(Page::new(Section::Access, name, body).into())
}

struct View<'a> {
    cx: &'a Context<'a>,
    target: Target<'a>,
    identity: &'a Identity,
}

/// The link to a dialog of `change.rs`.
fn change(target: Target<'_>, change: &str, item: &str) -> Url {
    target.url("identity-change").with("change", change).with("item", item)
}

/// The label of a button that repeats in each row. It shows `verb`, and screen readers also read `item`.
fn row_label(verb: &str, item: &str) -> Markup {
    html! { (verb) span.visually-hidden { " " (text(item)) } }
}

fn add_label(label: &str) -> Markup {
    html! { (icon("plus")) (label) }
}

/// A card with names, each of which may have a button.
fn list_card(title: &str, add: Markup, empty: &str, rows: Vec<(Markup, Markup)>) -> Markup {
    ui::card(
        title,
        add,
        html! {
            @if rows.is_empty() { p.muted { (empty) } } @else {
                ul.identity-list { @for (name, button) in rows { li { span { (name) } (button) } } }
            }
        },
    )
}

impl View<'_> {
    /// A button that opens the dialog at `url`. It is omitted unless the user may perform `action`.
    fn button(&self, action: &str, url: Url, classes: &str, label: Markup) -> Markup {
        html! { @if may(self.cx, self.target.kind, action) { (ui::dialog_button(url, classes, label)) } }
    }

    fn is_builtin(&self) -> bool {
        self.identity.summary.created_ms.is_none()
    }

    fn actions(&self) -> Markup {
        let (target, kind) = (self.target, self.target.kind);
        html! {
            @if kind != Kind::Policy && self.cx.may("iam:SimulatePrincipalPolicy") {
                a.button href=(url!("access-check", principal = format!("{kind}/{}", target.name))) { "Check access" }
            }
            @if matches!(kind, Kind::User | Kind::Role) {
                (self.button("Revoke{}Sessions", change(target, "revoke", ""), "", html! { "Revoke sessions" }))
            }
            @if !self.is_builtin() {
                @let label = html! { "Delete " (kind.to_string()) };
                (self.button("Delete{}", target.url("identity-delete"), "danger", label))
            }
        }
    }

    fn properties(&self) -> Markup {
        let Identity { summary, version, session_seconds_max, sessions_revoked_ms, .. } = self.identity;
        html! {
            div.card { dl.properties {
                dt { "ARN" } dd.mono { (text(&summary.arn)) }
                @match summary.created_ms {
                    Some(created) => { dt { "Created" } dd { (ui::time(created)) } }
                    None => { dt { "Type" } dd { "Built-in; it cannot be changed" } }
                }
                @if let Some(version) = version { dt { "Version" } dd { (version) } }
                @if let Some(seconds) = session_seconds_max {
                    dt { "Longest session" } dd { (seconds / 60) " minutes" }
                }
                @if let Some(revoked) = sessions_revoked_ms { dt { "Sessions revoked" } dd { (ui::time(*revoked)) } }
            } }
        }
    }

    fn attached(&self) -> Markup {
        let add = self.button("Attach{}Policy", change(self.target, "attach", ""), "small", add_label("Attach policy"));
        let rows = self.identity.policies.iter().map(|name| {
            let (url, label) = (change(self.target, "detach", name), row_label("Detach", name));
            (
                Target { kind: Kind::Policy, name }.link(self.cx),
                self.button("Detach{}Policy", url, "quiet small", label),
            )
        });
        list_card("Attached policies", add, "No policy is attached.", rows.collect())
    }

    fn groups(&self) -> Markup {
        let add = self.button("AddUserToGroup", change(self.target, "join", ""), "small", add_label("Add to group"));
        let rows = self.identity.groups.iter().map(|name| {
            let (url, label) = (change(self.target, "leave", name), row_label("Leave", name));
            let group = Target { kind: Kind::Group, name };
            (group.link(self.cx), self.button("RemoveUserFromGroup", url, "quiet small", label))
        });
        list_card("Groups", add, "This user is in no group.", rows.collect())
    }

    /// The members of a group, or what a policy is attached to.
    fn used_by(&self) -> Markup {
        let is_group = self.target.kind == Kind::Group;
        let row = |entry: &String| {
            let (kind, name) = entry.split_once(' ')?;
            let other = Target { kind: parse_kind(kind).ok()?, name };
            let (action, edit, verb) = if is_group {
                ("RemoveUserFromGroup", "leave", "Remove")
            } else {
                ("Detach{}Policy", "detach", "Detach")
            };
            let button = ui::dialog_button(change(other, edit, self.target.name), "quiet small", row_label(verb, name));
            let label = html! { (other.link(self.cx)) @if !is_group { " " small { (kind) } } };
            Some((label, html! { @if may(self.cx, other.kind, action) { (button) } }))
        };
        let mut rows: Vec<_> = self.identity.used_by.iter().filter_map(row).collect();
        rows.extend(self.identity.used_by_more.then(|| (html! { small { "There are more." } }, html! {})));
        if !is_group {
            return list_card(
                "Attached to",
                html! {},
                "Attach this policy on the page of a user, group or role.",
                rows,
            );
        }
        let add =
            self.button("AddUserToGroup", change(self.target, "add-member", ""), "small", add_label("Add member"));
        list_card("Members", add, "This group has no members.", rows)
    }

    fn inline(&self) -> Markup {
        let (target, editor) = (self.target, || self.target.url("identity-document"));
        let actions = html! {
            (self.button("Put{}Policy", change(target, "grant", ""), "small", add_label("Grant bucket access")))
            (self.button("Put{}Policy", editor().with("new", true), "small", add_label("Add inline policy")))
        };
        ui::card(
            "Inline policies",
            actions,
            html! {
                @if self.identity.inline_policies.is_empty() {
                p.muted { "This " (target.kind.to_string()) " has no policy of its own." }
            }
                @for InlinePolicy { name, document } in &self.identity.inline_policies {
                    div.inline-policy.stack {
                        div.card-header {
                            h3 { (text(name)) }
                            div.actions {
                                @let edit = editor().with("inline", name);
                            (self.button("Put{}Policy", edit, "quiet small", row_label("Edit", name)))
                                @let delete = change(target, "delete-inline", name);
                                (self.button("Delete{}Policy", delete, "quiet small danger", row_label("Delete", name)))
                            }
                        }
                        (document::show(document))
                    }
                }
            },
        )
    }

    fn document(&self, title: &str, action: &str) -> Markup {
        let edit = html! {
            @if !self.is_builtin() {
                (self.button(action, self.target.url("identity-document"), "small", html! { "Edit" }))
            }
        };
        ui::card(title, edit, document::show(self.identity.document.as_deref().unwrap_or_default()))
    }
}
