//! "Why was this denied?": evaluates a hypothetical request, and shows the statement that decides it.

use cairn_admin_api::api::identity::{CheckRequest, Decision, Kind, MissingAllow};
use cairn_admin_api::endpoints;
use cairn_iam::policy::S3_ARN_PREFIX;
use http::Method;
use maud::{Markup, html};

use super::target::{Target, may, parse_kind};
use super::{CHECK_TAB, document, editor, page};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Tone, text};
use crate::url::url;

const UNSUPPORTED: &str = "only a user, a group or a role can be checked. For a user of single sign-on, check its \
                           groups. A root or an anonymous caller has no policies of its own";

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let given = ["principal", "action", "resource"].map(|name| cx.optional(name).map(str::trim));
    let result = match given {
        // Pass the resource untrimmed, because spaces can be part of an object key.
        [Some(principal), Some(action), Some(_)] => check(cx, principal, action, cx.required("resource")?).await,
        _ => Ok(html! {}),
    };
    let field = |name, label| Field::text(name, label).required().value(cx.optional(name).unwrap_or_default());
    let context = cx.optional("context").unwrap_or_default();
    let form = html! {
        p.muted { "Evaluates the policies and ACLs as for a real request, without sending one." }
        form.form action="access-check" {
            div.fields {
                (field("principal", "Caller").placeholder("app").help("A user, role/NAME, group/NAME or an ARN"))
                (field("action", "Action").placeholder("GetObject").help("Such as PutObject or cairn:GetStatus"))
                (field("resource", "Resource").placeholder("photos/a.jpg").help("BUCKET, BUCKET/KEY, an ARN or *"))
            }
            details open[!context.is_empty()] {
                summary { "Condition keys" }
                (Field::code("context", "One KEY=VALUE per line", 3).placeholder("aws:SourceIp=10.0.0.7").value(context)
                    .help("Other keys of the request count as absent, except the current time."))
            }
            div.form-buttons { button.primary { "Check" } }
        }
    };
    let body = html! {
        (ui::card("Why was this denied?", html! {}, form))
        (result.unwrap_or_else(|error| ui::failure(&error)))
    };
    Ok(page(cx, CHECK_TAB, html! {}, body))
}

/// Accepts `NAME`, `KIND/NAME` and an ARN. Also returns the account of an ARN.
fn parse_principal(text: &str) -> Option<(Target<'_>, Option<&str>)> {
    let (account, path) = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, _, _, account, path] => (Some(account), path),
        _ => (None, text),
    };
    let target = match path.split('/').collect::<Vec<_>>()[..] {
        [name] if account.is_none() => Target { kind: Kind::User, name },
        ["assumed-role", name, ..] => Target { kind: Kind::Role, name },
        [kind, .., name] => Target { kind: parse_kind(kind).ok()?, name },
        _ => return None,
    };
    Some((target, account))
}

async fn check(cx: &Context<'_>, principal: &str, action: &str, resource: &str) -> Result<Markup> {
    let (target, account) = parse_principal(principal).ok_or_else(|| Error::invalid(UNSUPPORTED))?;
    let account = account.filter(|account| !account.is_empty() && Some(*account) != cx.login.principal.owner_id());
    let mut command = Command::new("cairn policy check").arg(format!("{}/{}", target.kind, target.name));
    command =
        account.into_iter().fold(command.arg(action).arg(resource), |it, account| it.option("--account", account));
    let mut context = Vec::new();
    for line in cx.optional("context").unwrap_or_default().lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (key, value) =
            line.split_once('=').ok_or_else(|| Error::invalid(format!("expected KEY=VALUE, not {line}")))?;
        context.push((key.to_owned(), value.to_owned()));
        command = command.option("--context", line);
    }
    let request = CheckRequest {
        kind: target.kind,
        name: target.name.to_owned(),
        account: account.map(str::to_owned),
        action: action.to_owned(),
        resource: resource.to_owned(),
        context,
    };
    let decision = cx.admin(endpoints::CHECK_ACCESS, &request).await?;
    // If the principal belongs to another account, omit the details: they would load and link to identities of the same name in
    // the user's own account.
    let details = match (Source::of(&decision.reason), account) {
        (_, Some(_)) => html! {},
        (Some((number, source)), None) => deciding_statement(cx, &decision, number, source).await,
        (None, None) => advice(cx, target, &decision),
    };
    let Decision { allowed, principal, action, resource, reason, .. } = &decision;
    let (tone, verdict, may) =
        if *allowed { (Tone::Good, "Allowed", "may") } else { (Tone::Danger, "Denied", "may not") };
    Ok(ui::card(
        "Result",
        html! {},
        html! {
            (ui::notice(tone, html! {
                p { strong { (verdict) } " because " (text(reason)) "." }
                p {
                code { (text(principal)) } " " (may) " perform " code { (text(action)) }
                " on " code { (text(resource)) }
            }
            }))
            (details)
            (command)
        },
    ))
}

/// The policy that has the deciding statement.
#[derive(Debug)]
enum Source<'a> {
    Bucket,
    Managed(Target<'a>),
    Inline(Target<'a>, &'a str),
}

impl<'a> Source<'a> {
    /// Parses a decision's reason, `statement NUMBER (SID) of POLICY allows
    /// it`, into the number and the policy. `SID` can be any text, so `POLICY` is matched from the end.
    fn of(reason: &'a str) -> Option<(usize, Self)> {
        let words: Vec<_> = reason.split(' ').collect();
        let ["statement", number, rest @ .., _, "it"] = &words[..] else { return None };
        let source = match *rest {
            [.., "of", "the", "bucket", "policy"] => Self::Bucket,
            [.., "of", "policy", name] => Self::Managed(Target { kind: Kind::Policy, name }),
            [.., "of", "inline", "policy", policy, "of", kind, name] => {
                Self::Inline(Target { kind: parse_kind(kind).ok()?, name }, policy)
            }
            _ => return None,
        };
        Some((number.parse().ok()?, source))
    }
}

async fn deciding_statement(cx: &Context<'_>, decision: &Decision, number: usize, source: Source<'_>) -> Markup {
    let (place, content) = match source {
        Source::Bucket => {
            let bucket = decision.resource.trim_start_matches(S3_ARN_PREFIX).split('/').next().unwrap_or_default();
            let content = cx.bucket(Method::GET, bucket).query("policy", "").bytes().await;
            (
                html! { "the policy of bucket " a href=(url!("bucket-settings", bucket = bucket)) { (text(bucket)) } },
                content.map(|content| Some(String::from_utf8_lossy(&content).into_owned())),
            )
        }
        Source::Managed(policy) => (html! { "policy " (policy.link(cx)) }, policy.get(cx).await.map(|it| it.document)),
        Source::Inline(holder, name) => (
            html! { "inline policy " (text(name)) " of " (holder.kind.to_string()) " " (holder.link(cx)) },
            holder
                .get(cx)
                .await
                .map(|it| it.inline_policies.into_iter().find(|it| it.name == name).map(|it| it.document)),
        ),
    };
    let statement = content.map(|content| document::statements(&content?).into_iter().nth(number.checked_sub(1)?));
    html! {
        h3 { "Statement " (number) " of " (place) }
        @match statement {
            Ok(statement) => div.statements { (statement.unwrap_or_default()) },
            Err(error) => (ui::failure(&error)),
        }
        @if !decision.allowed {
            h3 { "What to change" }
            p { "A Deny overrides every Allow. Remove this statement, or narrow it to exclude this request." }
        }
    }
}

/// Advice on what to change if no policy statement allows or denies the request.
fn advice(cx: &Context<'_>, target: Target<'_>, Decision { action, resource, missing, .. }: &Decision) -> Markup {
    let editor_url =
        target.url("identity-document").with("new", true).with("action", action).with("resource", resource);
    html! {
        @if *missing == Some(MissingAllow::IdentityPolicy) {
            h3 { "What to change" }
            p {
                "Add a statement like this one to " (target.kind.to_string()) " " (target.link(cx)) ". "
                "If a policy already has one with a condition, enter the condition keys of the request above."
            }
            (document::summary(&editor::allowing(action, resource)))
            @if may(cx, target.kind, "Put{}Policy") {
                div { (ui::dialog_button(editor_url, "", "Add as inline policy")) }
            }
        } @else if *missing == Some(MissingAllow::ResourcePolicy) {
            h3 { "What to change" }
            p { "The owner of the resource must also allow the request, for example in the bucket policy." }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_are_names_or_arns() {
        let parse = |text| parse_principal(text).map(|(target, account)| (target.to_string(), account));
        assert_eq!(parse("app"), Some(("user app".to_owned(), None)));
        assert_eq!(parse("arn:aws:iam::1:user/staff/ada"), Some(("user ada".to_owned(), Some("1"))));
        assert_eq!(parse("arn:aws:sts::1:assumed-role/ci/job"), Some(("role ci".to_owned(), Some("1"))));
        assert_eq!((parse("arn:aws:iam::1:root"), parse("arn:aws:sts::1:federated-user/ldap/ada")), (None, None));
    }
}
