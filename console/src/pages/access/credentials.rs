//! "My keys": the identity of the login, its keys, and how to connect a client.

use cairn_admin_api::api::identity::ListKeysRequest;
use cairn_admin_api::{endpoints, grant};
use cairn_iam::PrincipalKind;
use maud::{Markup, html};
use serde_json::json;

use super::snippets::snippets;
use super::{document, keys};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Tone, text};

const KEY_ACTIONS: [&str; 4] =
    ["iam:ListAccessKeys", "iam:CreateAccessKey", "iam:UpdateAccessKey", "iam:DeleteAccessKey"];

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let (principal, is_temporary) = (&cx.login.principal, cx.login.session_token().is_some());
    let keys = match (principal.kind(), principal.entity()) {
        (PrincipalKind::User, Some(user)) => own_keys(cx, Some(&user.name)).await,
        (PrincipalKind::Account, _) => own_keys(cx, None).await,
        _ => html! {},
    };
    let body = html! {
        (ui::header("My keys", "Your identity, and the credentials with which your programs reach S3.", html! {}))
        (ui::card("Identity", html! {}, html! {
            div.columns.identity-facts {
                (ui::copyable("ARN", text(principal.arn())))
                (ui::copyable("Account id", principal.owner_id().unwrap_or_default()))
                @if let Some(endpoint) = cx.s3_endpoint() { (ui::copyable("S3 endpoint", endpoint.origin())) }
            }
        }))
        @if is_temporary { (temporary_card(cx)) }
        (keys)
        @if !is_temporary {
            (ui::card("Connect a client", html! {}, html! {
                p.muted { "Replace the placeholders with a key. A new key is shown with these snippets filled in." }
                (snippets(cx, ("ACCESS_KEY", "SECRET_KEY"), None))
            }))
        }
    };
    Ok(Page::new(Section::Credentials, "My keys", body).into())
}

async fn own_keys(cx: &Context<'_>, user: Option<&str>) -> Markup {
    if cx.login.principal.has_restricted_key() {
        return ui::card(
            "This login is restricted",
            html! {},
            html! {
                p.muted { "You have logged in with a restricted key. To manage your keys, log in with an unrestricted one." }
            },
        );
    }
    let request = ListKeysRequest { user: user.map(str::to_owned), root: user.is_none(), ..ListKeysRequest::default() };
    let listed = cx.admin(endpoints::LIST_ACCESS_KEYS, &request).await.map(|page| page.keys);
    let is_denied = listed.as_ref().is_err_and(Error::is_denied);
    let statement =
        json!({"Sid": "OwnKeys", "Effect": "Allow", "Action": KEY_ACTIONS, "Resource": cx.login.principal.arn()});
    html! {
        @if !is_denied || cx.may("iam:CreateAccessKey") { (keys::card(cx, user, listed.as_ref())) }
        @if is_denied || !KEY_ACTIONS.iter().all(|action| cx.may(action)) {
            (ui::card("Permission to manage your keys", html! {}, html! {
                p.muted { "You lack some of these permissions. An administrator can add this policy to your user." }
                (document::json("Policy", &grant::document(&[statement])))
            }))
        }
    }
}

fn expiry(cx: &Context<'_>) -> Markup {
    html! { @if let Some(expires) = cx.login.key_expires() { "They expire on " (ui::time(expires.as_millis())) "." } }
}

fn temporary_card(cx: &Context<'_>) -> Markup {
    ui::card(
        "Temporary credentials",
        html! {},
        html! {
            p { "This login has temporary credentials. " (expiry(cx)) " Log in again to get new ones." }
            form method="post" action="credentials" { button.primary { "Show credentials" } }
        },
    )
}

/// Shows the login's temporary credentials. This is a POST to protect the secret: other sites can trigger a GET, and its response
/// is compressed, so that its length could leak the secret (the BREACH attack).
pub async fn reveal_temporary(cx: &Context<'_>) -> Result<Reply> {
    // Never show the secret of a permanent key, or a stolen cookie would give access after the login has ended.
    let token = cx.login.session_token().ok_or_else(|| Error::invalid("this login has no temporary credentials"))?;
    let (access_key, secret_key) = cx.login.key();
    Ok(Reply::dialog(
        "Temporary credentials",
        html! {
            (ui::notice(Tone::Info, html! { (expiry(cx)) " Logging out does not end them." }))
            (snippets(cx, (access_key, secret_key), Some(token)))
            details {
                summary { "Separate values" }
                div.stack {
                    (ui::copyable("Access key", access_key))
                    (ui::copyable("Secret key", secret_key))
                    (ui::copyable("Session token", token))
                }
            }
            div.form-buttons { button.primary type="button" data-close { "Done" } }
        },
    ))
}
