//! The small changes of a user, group or role.
//!
//! The parameter `change` selects the kind of change, and `item` names the policy, group or member.

use cairn_admin_api::api::identity::{Change, Kind};
use maud::{Markup, Render as _, html};

use super::fields::{self, chooser};
use super::target::{Target, with_warnings};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{Command, Form, text};

fn unknown() -> Error {
    Error::invalid("unknown change")
}

async fn choose(cx: &Context<'_>, kind: Kind) -> Markup {
    chooser(cx, kind, "item", None).await.required().render()
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let (target, change, item) = (Target::of(cx)?, cx.required("change")?, cx.optional("item").unwrap_or_default());
    let action = target.url("identity-change").with("change", change).with("item", item);
    let form = |label, command| Form::new(action, label, command);
    let (holder, named) = (format!("--{}", target.kind), html! { strong { (text(item)) } });
    let (title, form, fields) = match change {
        "attach" => (
            "Attach a policy",
            form("Attach", Command::new("cairn policy attach").field("", "item").option(&holder, target.name)),
            choose(cx, Kind::Policy).await,
        ),
        "detach" => (
            "Detach a policy",
            form("Detach", Command::new("cairn policy detach").arg(item).option(&holder, target.name)).dangerous(),
            html! { p { "Policy " (named) " will no longer apply to " (target) "." } },
        ),
        "join" => (
            "Add to a group",
            form("Add", Command::new("cairn group add-user").field("", "item").arg(target.name)),
            choose(cx, Kind::Group).await,
        ),
        "add-member" => {
            ("Add a member", form("Add", target.command("add-user").field("", "item")), choose(cx, Kind::User).await)
        }
        "leave" => (
            "Remove from a group",
            form("Remove", Command::new("cairn group rm-user").arg(item).arg(target.name)).dangerous(),
            html! { p { "The policies of group " (named) " will no longer apply to " (target) "." } },
        ),
        "grant" => (
            "Grant bucket access",
            form("Grant", fields::grant_flags(target.command("grant"))),
            html! {
                p { "A grant covers objects, not settings. It replaces an earlier one for the same prefix." }
                div.fields { (fields::grant(true)) }
            },
        ),
        "delete-inline" => (
            "Delete an inline policy",
            form("Delete", target.inline_command("delete").option("--policy-name", item)).dangerous(),
            html! { p { "This deletes the inline policy " (named) " of " (target) ". It cannot be restored." } },
        ),
        "revoke" => (
            "Revoke sessions",
            form("Revoke", target.command("revoke-sessions")).dangerous(),
            html! {
                p { "All temporary credentials of " (target) " stop working. Access keys are not affected." }
            },
        ),
        _ => return Err(unknown()),
    };
    Ok(Reply::dialog(title, form.fields(fields)))
}

pub async fn apply(cx: &Context<'_>) -> Result<Reply> {
    let (mut target, item) = (Target::of(cx)?, cx.optional("item").unwrap_or_default().trim());
    let (change, message) = match cx.required("change")? {
        "attach" => (Change::Attach(item.to_owned()), format!("Attached {item} to {target}.")),
        "detach" => (Change::Detach(item.to_owned()), format!("Detached {item} from {target}.")),
        "join" => (Change::JoinGroup(item.to_owned()), format!("Added {target} to group {item}.")),
        "add-member" => {
            let group = std::mem::replace(&mut target, Target { kind: Kind::User, name: item });
            (Change::JoinGroup(group.name.to_owned()), format!("Added {target} to {group}."))
        }
        "leave" => (Change::LeaveGroup(item.to_owned()), format!("Removed {target} from group {item}.")),
        "grant" => (fields::grant_change(cx)?, format!("Granted access to {target}.")),
        "delete-inline" => (Change::DeleteInline(item.to_owned()), format!("Deleted the inline policy {item}.")),
        "revoke" => (Change::RevokeSessions, format!("Revoked the sessions of {target}.")),
        _ => return Err(unknown()),
    };
    Ok(Reply::done(with_warnings(message, &target.change(cx, change).await?)))
}
