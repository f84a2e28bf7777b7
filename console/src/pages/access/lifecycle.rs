//! Creates and deletes users, groups, roles and policies.

use cairn_admin_api::api::identity::{Change, CreateRequest, Document, Identity, Kind};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{counted, counted_phrase};
use maud::{Markup, Render as _, html};

use super::fields::{self, chooser};
use super::target::{Target, may, parse_kind, with_warnings};
use super::{editor, keys};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

pub async fn create_dialog(cx: &Context<'_>) -> Result<Reply> {
    let kind = parse_kind(cx.required("kind")?)?;
    if kind == Kind::Policy {
        return editor::create_dialog(cx);
    }
    let mut command = Command::new("cairn").arg(kind).words("add").field("", "name");
    command = fields::grant_flags(command).field("--policy", "policy").field("--group", "group");
    let mut own = html! {};
    if kind == Kind::User {
        command = command.when("key", "", |part| part.words("--no-key"));
        if cx.may("iam:CreateAccessKey") {
            own = Field::checkbox("key", "Create an access key", true).help("For S3 clients and this console").render();
        }
    } else if kind == Kind::Role {
        command = command.field("--description", "description").field("--trust-user", "trust_user");
        command = command.field("--trust-oidc", "issuer").field("--subject", "subject");
        own = trust_fields(cx).await;
    }
    let mut choosers = Vec::new();
    if may(cx, kind, "Attach{}Policy") {
        choosers.push(chooser(cx, Kind::Policy, "policy", None).await);
    }
    if kind == Kind::User && cx.may("iam:AddUserToGroup") {
        choosers.push(chooser(cx, Kind::Group, "group", None).await);
    }
    let (title, may_grant) = (format!("Create {kind}"), may(cx, kind, "Put{}Policy"));
    let form = Form::new(url!("identity-create", kind = kind), "Create", command).fields(html! {
        (Field::text("name", "Name").required().help("Letters, digits and _+=,.@-"))
        @if kind == Kind::Role { (Field::text("description", "Description")) }
        @if may_grant || !choosers.is_empty() {
            fieldset.access-fields {
                legend { "Permissions " small { "Optional; they can be added later" } }
                @if may_grant { div.fields { (fields::grant(false)) } }
                div.fields { @for chooser in choosers { (chooser) } }
            }
        }
        (own)
    });
    Ok(Reply::dialog(title, form))
}

async fn trust_fields(cx: &Context<'_>) -> Markup {
    let user = chooser(cx, Kind::User, "trust_user", Some("Trusted user")).await;
    html! {
        fieldset.access-fields {
            legend { "Who may assume it " small { "A user, or the tokens of an OpenID Connect provider" } }
            (user)
            div.fields {
                (Field::text("issuer", "Issuer").placeholder("https://ci.example.org"))
                (Field::text("subject", "Subject").placeholder("repo:shop:*"))
            }
        }
    }
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let field = |name| cx.optional(name).map(|value| value.trim().to_owned());
    let mut request = CreateRequest { description: field("description"), ..CreateRequest::new(target.request()) };
    request.document = match target.kind {
        Kind::Policy => Some(Document::Text(cx.required("document")?.to_owned())),
        Kind::Role => Some(Document::Trust {
            users: Vec::from_iter(field("trust_user")),
            issuer: field("issuer"),
            subjects: Vec::from_iter(field("subject")),
        }),
        Kind::User | Kind::Group => None,
    };
    let changes = [
        field("bucket").map(|_| fields::grant_change(cx)).transpose()?,
        field("policy").map(Change::Attach),
        field("group").map(Change::JoinGroup),
        cx.flag("key").then_some(Change::AddKey { expires_in_seconds: None, policy: None }),
    ];
    request.changes.extend(changes.into_iter().flatten());
    let created = cx.admin(endpoints::CREATE_IDENTITY, &request).await?;
    let message = with_warnings(format!("Created {target}."), &created);
    Ok(match &created.key {
        Some(key) => keys::reveal(cx, &message, key),
        None if may(cx, target.kind, "Get{}") => Reply::done_and_go(message, target.url("identity")),
        None => Reply::done(message),
    })
}

pub async fn delete_dialog(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let (title, identity) = (format!("Delete {target}"), target.get(cx).await?);
    if !identity.used_by.is_empty() {
        let advice = if target.kind == Kind::Group {
            "This group still has members. Remove them first."
        } else {
            "This policy is still attached. Detach it first."
        };
        return Ok(Reply::dialog(title, ui::notice(Tone::Warning, advice)));
    }
    let is_own = cx.login.principal.entity().is_some_and(|own| own.arn() == identity.summary.arn);
    let (command, parts) = (target.command("rm").words("--yes"), removed_parts(&identity));
    let form = Form::new(target.url("identity-delete"), "Delete", command).confirm(target.name).fields(html! {
        p { "This deletes " (target) @if parts.is_empty() { "." } @else { ", together with:" } }
        @if !parts.is_empty() { ul { @for part in parts { li { (part) } } } }
        @if matches!(target.kind, Kind::User | Kind::Role) {
            p { "Its temporary credentials stop working. Buckets and objects belong to the account, and remain." }
        }
        @if is_own { (ui::notice(Tone::Warning, "This is your own identity. You will be logged out.")) }
    });
    Ok(Reply::dialog(title, form))
}

fn removed_parts(Identity { keys, groups, policies, inline_policies, .. }: &Identity) -> Vec<String> {
    let parts = [
        (keys.len(), counted(keys.len(), "access key")),
        (inline_policies.len(), counted_phrase(inline_policies.len() as u64, "inline policy", "inline policies")),
        (groups.len(), format!("its membership in {}", groups.join(", "))),
        (policies.len(), format!("its attachment to {}", policies.join(", "))),
    ];
    parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, part)| part).collect()
}

pub async fn delete(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    cx.admin(endpoints::REMOVE_IDENTITY, &target.request()).await?;
    Ok(Reply::done_and_go(format!("Deleted {target}."), url!("access", kind = target.kind)))
}
