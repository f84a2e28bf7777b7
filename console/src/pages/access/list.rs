//! The lists of users, groups, roles and policies.

use cairn_admin_api::api::identity::{Kind, ListRequest, Summary};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::page;
use super::target::{KINDS, Target, may, may_list, parse_kind, plural};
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
    let body = html! {
        div.card { @if listed.identities.is_empty() { (empty(kind)) } @else { (table(cx, kind, &listed.identities)) } }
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

fn table(cx: &Context<'_>, kind: Kind, identities: &[Summary]) -> Markup {
    let has_description = matches!(kind, Kind::Role | Kind::Policy);
    let headings = ["Name", if has_description { "Description|wide" } else { "ARN|wide" }, "Created"];
    ui::table(
        plural(kind),
        &headings,
        html! {
            @for Summary { name, arn, created_ms, description, .. } in identities {
                tr {
                    td.identity-name { (Target { kind, name }.link(cx)) }
                    td.wide.muted.mono[!has_description] { (text(if has_description { description } else { arn })) }
                    td.muted { (created_ms.map_or_else(|| ui::badge(Tone::Neutral, "Built-in"), ui::time)) }
                }
            }
        },
    )
}
