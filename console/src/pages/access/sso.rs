//! The identity providers: their list, the page of one, and the dialogs that end its sessions or remove it.

mod fields;
pub mod ldap;
pub mod oidc;

use cairn_admin_api::api::identity::Kind;
use cairn_admin_api::api::sso::{
    GrantMapping, IdentityProvider, ListProvidersRequest, ProviderRequest, ProviderSummary,
};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::target::Target;
use super::{SSO_TAB, page};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::setting;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Form, Tone, icon, text};
use crate::url::{Url, url};

const MANAGE_SSO: &str = "cairn:ManageSso";

fn is_ldap(provider: &ProviderSummary) -> bool {
    provider.url.starts_with("ldap")
}

pub async fn list(cx: &Context<'_>) -> Result<Reply> {
    let after = cx.optional("after");
    let listed = cx.admin(endpoints::LIST_PROVIDERS, &ListProvidersRequest { after: after.map(str::to_owned) }).await?;
    let actions = html! {
        @if cx.may(MANAGE_SSO) {
            // A cluster can have only one LDAP directory.
            @if !listed.providers.iter().any(is_ldap) {
                (ui::dialog_button(url!("sso-ldap"), "", html! { (icon("plus")) "Add LDAP" }))
            }
            (ui::dialog_button(url!("sso-oidc"), "primary", html! { (icon("plus")) "Add OpenID Connect" }))
        }
    };
    let body = html! {
        div.card {
            @if listed.providers.is_empty() {
                (ui::empty("log-in", "No identity providers", "With one, people and CI jobs need no stored keys."))
            } @else {
                (table(cx, &listed.providers))
            }
        }
        (ui::pager(after.map(|_| url!("access-sso")), listed.next.map(|next| url!("access-sso", after = next))))
    };
    Ok(page(cx, SSO_TAB, actions, body))
}

fn table(cx: &Context<'_>, providers: &[ProviderSummary]) -> Markup {
    let may_open = cx.may("iam:GetOpenIDConnectProvider");
    let rows = html! {
        @for it in providers {
            tr {
                td { @if may_open { a href=(page_url(&it.name)) { (text(&it.name)) } } @else { (text(&it.name)) } }
                td { @if is_ldap(it) { "LDAP" } @else { "OpenID Connect" } }
                td.wide.muted { (text(&it.url)) }
            }
        }
    };
    ui::table("Identity providers", &["Name", "Protocol", "URL|wide"], rows)
}

fn page_url(name: &str) -> Url {
    url!("sso-provider", name = name)
}

fn request(cx: &Context<'_>) -> Result<ProviderRequest> {
    Ok(ProviderRequest { name: cx.required("name")?.to_owned() })
}

fn revision(provider: &IdentityProvider) -> Result<String> {
    Ok(setting::revision(&serde_json::to_string(provider).map_err(Error::internal)?))
}

/// The provider that a form edits, or an empty provider if the form adds one. Fails if the provider has changed since the form
/// was shown.
async fn edited_provider(cx: &Context<'_>) -> Result<IdentityProvider> {
    if cx.optional("name").is_none() {
        return Ok(IdentityProvider::default());
    }
    let provider = cx.admin(endpoints::GET_PROVIDER, &request(cx)?).await?;
    setting::check_revision(cx, &revision(&provider)?)?;
    Ok(provider)
}

/// The URL of a form that edits `provider`. It carries the name and revision that [`edited_provider`] checks.
fn form_url(route: &'static str, provider: &IdentityProvider) -> Result<Url> {
    Ok(url!(route, name = provider.name, revision = revision(provider)?))
}

fn saved(provider: &IdentityProvider) -> Reply {
    Reply::done_and_go(format!("Saved the provider {}.", provider.name), page_url(&provider.name))
}

pub async fn show(cx: &Context<'_>) -> Result<Reply> {
    let provider = cx.admin(endpoints::GET_PROVIDER, &request(cx)?).await?;
    let name = provider.name.as_str();
    let edit = form_url(if provider.ldap.is_some() { "sso-ldap" } else { "sso-oidc" }, &provider)?;
    let actions = html! {
        @if cx.may(MANAGE_SSO) { (ui::dialog_button(edit, "", html! { (icon("pencil")) "Edit" })) }
        @if cx.may("iam:RevokeOpenIDConnectProviderSessions") {
            (ui::dialog_button(url!("sso-revoke", name = name), "", "Revoke sessions"))
        }
        @if cx.may("iam:DeleteOpenIDConnectProvider") { (ui::dialog_button(url!("sso-remove", name = name), "danger", "Remove")) }
    };
    let body = html! {
        (ui::breadcrumbs([(SSO_TAB, url!("access-sso"))]))
        (ui::header(text(name), "", actions))
        @if let Some(settings) = &provider.oidc {
            div.card { (oidc::properties(cx, &provider, settings)) }
            @if settings.claim.is_some() { (mapping_card(cx, &settings.mapping)) }
        }
        @if let Some(settings) = &provider.ldap {
            div.card { (ldap::properties(settings)) }
            (mapping_card(cx, &settings.mapping))
        }
    };
    Ok(Page::new(Section::Access, name, body).into())
}

fn mapping_card(cx: &Context<'_>, mapping: &GrantMapping) -> Markup {
    let rows = html! {
        @for (kind, rules) in [(Kind::Group, &mapping.groups), (Kind::Policy, &mapping.policies)] {
            @for rule in rules {
                tr {
                    td { (text(&rule.value)) }
                    td { (Target { kind, name: &rule.name }.link(cx)) " " small { (kind.to_string()) } }
                }
            }
        }
        @if mapping.by_name { tr { td.muted { "Any other" } td { "The group or policy of the same name" } } }
    };
    ui::card("Permissions", html! {}, ui::table("Mappings", &["Group at the provider", "Its members get"], rows))
}

pub async fn revoke_dialog(cx: &Context<'_>) -> Result<Reply> {
    let name = cx.required("name")?;
    let form = Form::new(url!("sso-revoke", name = name), "Revoke", Command::new("cairn sso revoke").arg(name));
    let body = html! { p { "All logins and temporary credentials of this provider end. Its users can log in again." } };
    Ok(Reply::dialog("Revoke sessions", form.dangerous().fields(body)))
}

pub async fn revoke(cx: &Context<'_>) -> Result<Reply> {
    let request = request(cx)?;
    cx.admin(endpoints::REVOKE_PROVIDER_SESSIONS, &request).await?;
    Ok(Reply::done(format!("Revoked the sessions of {}.", request.name)))
}

pub async fn removal_dialog(cx: &Context<'_>) -> Result<Reply> {
    let name = cx.required("name")?;
    let form = Form::new(url!("sso-remove", name = name), "Remove", Command::new("cairn sso rm").arg(name));
    let warning = "Its users can no longer log in, and their sessions end, including yours if you logged in with it.";
    Ok(Reply::dialog("Remove the provider", form.confirm(name).fields(ui::notice(Tone::Danger, warning))))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let request = request(cx)?;
    cx.admin(endpoints::REMOVE_PROVIDER, &request).await?;
    Ok(Reply::done_and_go(format!("Removed the provider {}.", request.name), url!("access-sso")))
}
