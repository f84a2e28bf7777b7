//! The identity providers. They are changed with `cairn sso`, because their settings include files and secrets.

use cairn_admin_api::api::sso::{ListProvidersRequest, ProviderSummary};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::{SSO_TAB, page};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, text};
use crate::url::url;

const ADD_OIDC: &str = "cairn sso add-oidc https://id.example.org \\
  --client-id cairn --client-secret-file secret \\
  --claim groups --group engineering=developers";

const ADD_LDAP: &str = "cairn sso add-ldap ldaps://ldap.example.org \\
  --bind-dn cn=cairn,dc=example,dc=org \\
  --bind-password-file password \\
  --user-base ou=people,dc=example,dc=org \\
  --group-base ou=groups,dc=example,dc=org \\
  --group engineering=developers";

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let after = cx.optional("after");
    let listed = cx.admin(endpoints::LIST_PROVIDERS, &ListProvidersRequest { after: after.map(str::to_owned) }).await?;
    let body = html! {
        div.card {
            @if listed.providers.is_empty() {
                (ui::empty("log-in", "No identity providers", "With one, people and CI jobs need no stored keys."))
            } @else {
                (table(&listed.providers))
            }
        }
        (ui::pager(after.map(|_| url!("access-sso")), listed.next.map(|next| url!("access-sso", after = next))))
        @if cx.may("cairn:ManageSso") { (instructions(cx)) }
    };
    Ok(page(cx, SSO_TAB, html! {}, body))
}

fn table(providers: &[ProviderSummary]) -> Markup {
    ui::table(
        "Identity providers",
        &["Name", "URL", "ARN|wide"],
        html! {
            @for ProviderSummary { name, arn, url } in providers {
                tr { td { strong { (text(name)) } } td { (text(url)) } td.wide.muted.mono { (text(arn)) } }
            }
        },
    )
}

fn instructions(cx: &Context<'_>) -> Markup {
    html! {
        div.columns {
            (ui::card("Add an OpenID Connect provider", html! {}, html! {
                p.muted { "Register a client with this redirect URI. Then map the values of a claim to groups." }
                (ui::copyable("Redirect URI", format!("{}oidc-callback", cx.address)))
                (ui::copyable("Command for OpenID Connect", ADD_OIDC))
            }))
            (ui::card("Add an LDAP directory", html! {}, html! {
                p.muted { "Users log in with their LDAP password. Map their LDAP groups to groups of this account." }
                (ui::copyable("Command for LDAP", ADD_LDAP))
            }))
        }
    }
}
