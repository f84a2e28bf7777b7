//! The editor for managed, inline and trust policies.

use cairn_admin_api::api::identity::{Change, Document, InlinePolicy, Kind};
use cairn_admin_api::grant::{self, Scope};
use cairn_iam::policy::{Policy, PolicyKind};
use http::StatusCode;
use maud::{Markup, html};
use serde_json::json;

use super::target::Target;
use super::{document, fields};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, text};
use crate::url::{Url, url};

const EXAMPLE: &str = r#"{
  "Version": "2012-10-17",
  "Statement": [
    {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
  ]
}"#;

/// The policy that allows one action on one resource.
pub fn allowing(action: &str, resource: &str) -> String {
    grant::document(&[json!({"Effect": "Allow", "Action": action, "Resource": resource})])
}

/// The initial text of a new policy: the grant that was chosen in the [`templates`] form, or an Allow for the action and resource
/// of a denied request, or else nothing.
fn draft(cx: &Context<'_>) -> Result<String> {
    if let Some(bucket) = cx.optional("bucket") {
        return Ok(Scope::parse(bucket.trim()).map_err(Error::invalid)?.policy(fields::access(cx)?));
    }
    let denied = cx.optional("action").zip(cx.optional("resource"));
    Ok(denied.map(|(action, resource)| allowing(action, resource)).unwrap_or_default())
}

/// The template form. Submitting it reopens the editor dialog with a draft policy.
fn templates(dialog: &Url) -> Markup {
    html! {
        form.form.policy-template action=(dialog) data-fetch aria-label="Template" {
            div.filters { (fields::grant(true)) button { "Use as template" } }
        }
    }
}

fn editor(form: Form, is_trust: bool, first: Markup, content: &str) -> Markup {
    let field =
        Field::code("document", "Document", 12).required().placeholder(EXAMPLE).value(document::indent(content));
    form.secondary(url!("identity-validate", trust = is_trust), "Validate").fields(html! { (first) (field) })
}

fn pipe_to(words: &'static str) -> Command {
    Command::new("printf %s").field("", "document").words("|").words(words)
}

pub fn create_dialog(cx: &Context<'_>) -> Result<Reply> {
    let route = url!("identity-create", kind = Kind::Policy);
    let command = pipe_to("cairn policy add").field("", "name").words("-").field("--description", "description");
    let first = html! {
        div.fields { (Field::text("name", "Name").required()) (Field::text("description", "Description")) }
    };
    let body = html! { (templates(&route)) (editor(Form::new(route, "Create", command), false, first, &draft(cx)?)) };
    Ok(Reply::dialog("Create policy", body))
}

/// Edits the inline policy that `inline` names, or else the document of a role or a policy. With `new`, adds an
/// inline policy.
pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let target = Target::of(cx)?;
    let (route, put) = (target.url("identity-document"), target.inline_command("put"));
    if cx.flag("new") {
        let command = put.field("--policy-name", "inline").field("--policy-document", "document");
        let name = Field::text("inline", "Name").required().help("An inline policy with the same name is replaced.");
        let route = route.with("new", true);
        let form = editor(Form::new(route.clone(), "Save", command), false, html! { (name) }, &draft(cx)?);
        let body = html! { (templates(&route)) (form) };
        return Ok(Reply::dialog(format!("Add an inline policy to {target}"), body));
    }
    let (identity, inline) = (target.get(cx).await?, cx.optional("inline"));
    let (title, command, content) = match (inline, target.kind) {
        (Some(name), _) => (
            format!("Edit inline policy {name}"),
            put.option("--policy-name", name).field("--policy-document", "document"),
            identity.inline_policies.into_iter().find(|policy| policy.name == name).map(|policy| policy.document),
        ),
        (None, Kind::Role) => (
            format!("Edit the trust policy of {target}"),
            pipe_to("cairn role set-trust").arg(target.name).words("--trust-file -"),
            identity.document,
        ),
        (None, _) => {
            (format!("Edit {target}"), pipe_to("cairn policy update").arg(target.name).words("-"), identity.document)
        }
    };
    let content = content.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, "the policy does not exist"))?;
    let form = Form::new(route.with("inline", inline.unwrap_or_default()), "Save", command);
    Ok(Reply::dialog(title, editor(form, inline.is_none() && target.kind == Kind::Role, html! {}, &content)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let (target, document) = (Target::of(cx)?, cx.required("document")?.to_owned());
    // Check `new` too: a new inline policy with an empty name would otherwise replace the role's trust policy.
    let change = if cx.flag("new") || cx.optional("inline").is_some() {
        Change::PutInline(InlinePolicy { name: cx.optional("inline").unwrap_or_default().trim().to_owned(), document })
    } else {
        Change::SetDocument(Document::Text(document))
    };
    target.change(cx, change).await?;
    Ok(Reply::done("Saved the policy. It applies at once."))
}

/// Changes nothing and reads nothing, so it needs no permission.
pub async fn validate(cx: &Context<'_>) -> Result<Reply> {
    let content = cx.optional("document").unwrap_or_default();
    let kind = if cx.flag("trust") { PolicyKind::Trust } else { PolicyKind::Identity };
    let account = cx.login.principal.account().ok_or_else(|| Error::internal("the login has no account"))?;
    Ok(Reply::Result(match Policy::parse(content, kind, account, |_| {}) {
        Ok(_) => {
            let verdict = ui::notice(Tone::Good, "The policy is valid. It has not been saved.");
            html! { (verdict) (document::summary(content)) }
        }
        Err(error) => {
            ui::notice(Tone::Danger, html! { strong { "The policy is invalid. " } (text(&error.to_string())) })
        }
    }))
}
