//! The lists of users, groups, roles and policies.

use cairn_admin_api::api::identity::{Identity, Kind, ListRequest, Summary};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::target::{KINDS, Target, may, may_list, parse_kind, plural};
use super::{page, reach};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Tone, icon, text};
use crate::url::url;

const PAGE_SIZE: usize = 50;

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let first = || KINDS.into_iter().find(|kind| may_list(cx, *kind)).unwrap_or(Kind::User);
    let kind = cx.optional("kind").map(parse_kind).transpose()?.unwrap_or_else(first);
    let after = cx.optional("after");
    let request = ListRequest { kind, account: None, after: after.map(str::to_owned), limit: Some(PAGE_SIZE) };
    let listed = cx.admin(endpoints::LIST_IDENTITIES, &request).await?;
    let actions = html! {
        @if may(cx, kind, "Create{}") {
            (ui::dialog_button(url!("identity-create", kind = kind), "primary", html! {
                (icon("plus")) "Create " (kind.to_string())
            }))
        }
    };
    let content = match kind {
        _ if listed.identities.is_empty() => html! { div.card { (empty(kind)) } },
        Kind::User | Kind::Group => {
            let table = access_table(cx, kind, &listed.identities).await;
            html! { div.card { (table) } (reach::caveat(cx)) }
        }
        Kind::Role | Kind::Policy => html! { div.card { (description_table(cx, kind, &listed.identities)) } },
    };
    let body = html! {
        (content)
        (ui::pager(
            after.map(|_| url!("access", kind = kind)),
            listed.next.map(|next| url!("access", kind = kind, after = next)),
        ))
    };
    Ok(page(cx, plural(kind), actions, body))
}

fn empty(kind: Kind) -> Markup {
    match kind {
        Kind::User => ui::empty("user", "No users", "Give each person and each application its own user and keys."),
        Kind::Group => ui::empty("users", "No groups", "The members of a group share its policies."),
        Kind::Role => ui::empty("id-card", "No roles", "A role gives temporary credentials to a user or a CI job."),
        Kind::Policy => ui::empty("file-text", "No policies", "A policy allows or denies actions on resources."),
    }
}

/// The table of users or groups.
async fn access_table(cx: &Context<'_>, kind: Kind, identities: &[Summary]) -> Markup {
    let mut reader = reach::Reader::new(cx);
    let mut rows = Vec::new();
    for Summary { name, created_ms, .. } in identities {
        let identity = reader.get(kind, name).await;
        let access = match &identity {
            Ok(identity) => reader.cell(identity).await,
            Err(error) => reach::unknown(error),
        };
        rows.push(html! {
            tr.reach-row {
                td { (Target { kind, name }.link(cx)) }
                td { (access) }
                td.wide.muted { @if let Ok(identity) = &identity { (sources(identity)) } }
                td.wide.muted { @if let Some(created) = created_ms { (ui::time(*created)) } }
            }
        });
    }
    let sources = if kind == Kind::User { "Groups and policies|wide" } else { "Policies|wide" };
    ui::table(
        plural(kind),
        &["Name", "Access to objects", sources, "Created|wide"],
        html! { @for row in rows { (row) } },
    )
}

/// Where the permissions of an identity come from.
fn sources(identity: &Identity) -> Markup {
    let mut names: Vec<String> = identity.groups.iter().chain(&identity.policies).cloned().collect();
    match identity.inline_policies.len() {
        0 => {}
        1 => names.push("1 inline policy".to_owned()),
        count => names.push(format!("{count} inline policies")),
    }
    text(&names.join(", "))
}

/// The table of roles or policies.
fn description_table(cx: &Context<'_>, kind: Kind, identities: &[Summary]) -> Markup {
    let rows = html! {
        @for Summary { name, created_ms, description, .. } in identities {
            tr {
                td.identity-name { (Target { kind, name }.link(cx)) }
                td.wide.muted { (text(description)) }
                td.muted { (created_ms.map_or_else(|| ui::badge(Tone::Neutral, "Built-in"), ui::time)) }
            }
        }
    };
    ui::table(plural(kind), &["Name", "Description|wide", "Created"], rows)
}
