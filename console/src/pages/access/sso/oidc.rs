//! The properties and the form of an OpenID Connect provider.

use cairn_admin_api::api::sso::{IdentityProvider, OidcSettings, PutOidcRequest};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::{edited_provider, fields, form_url, saved};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, text};

/// The form fields for an optional secret of a provider. Leaving its field empty never removes a stored secret: that needs the
/// checkbox `removal_field`.
struct Secret {
    field: &'static str,
    label: &'static str,
    removal_field: &'static str,
    flag: &'static str,
}

const CLIENT_SECRET: Secret = Secret {
    field: "client_secret",
    label: "Client secret",
    removal_field: "no_client_secret",
    flag: "--client-secret-file secret.txt",
};
const BEARER_TOKEN: Secret = Secret {
    field: "bearer_token",
    label: "Bearer token",
    removal_field: "no_bearer_token",
    flag: "--bearer-token-file token.txt",
};

impl Secret {
    fn fields(&self, is_stored: bool) -> Markup {
        let field = Field::secret(self.field, self.label);
        html! {
            @if is_stored {
                div.stored-secret {
                    (field.help(fields::STORED_SECRET_HELP))
                    (Field::checkbox(self.removal_field, &format!("Remove the {}", self.label.to_lowercase()), false))
                }
            } @else {
                (field.placeholder("None").help(fields::SECRET_HELP))
            }
        }
    }

    /// Appends the secret's flag to the equivalent CLI command. If a secret is stored, the flag is needed unless the user removes
    /// it, because the command without the flag removes the secret.
    fn flag(&self, command: Command, is_stored: bool) -> Command {
        if is_stored {
            command.when(self.removal_field, "", |it| it.words(self.flag))
        } else {
            command.if_set(self.field, self.flag)
        }
    }

    fn read(&self, cx: &Context<'_>, is_stored: bool) -> Result<Option<String>> {
        let entered = cx.parse::<String>(self.field)?;
        if is_stored && entered.is_some() == cx.flag(self.removal_field) {
            return Err(Error::invalid(format!("either enter the {} again, or remove it", self.label.to_lowercase())));
        }
        Ok(entered)
    }
}

fn redirect_uri(cx: &Context<'_>) -> Markup {
    ui::copyable("Redirect URI", format!("{}oidc-callback", cx.address))
}

pub fn properties(cx: &Context<'_>, provider: &IdentityProvider, settings: &OidcSettings) -> Markup {
    html! {
        dl.properties {
            dt { "Issuer" } dd { (text(&settings.issuer)) }
            dt { "Client IDs" } dd { (text(&settings.client_ids.join(", "))) }
            dt { "Client secret" } dd { @if provider.has_client_secret { "Stored" } @else { "None" } }
            dt { "Keys" } dd {
                @if settings.key_set.is_some() { "A stored key set" } @else { "Fetched from the issuer" }
                @if provider.has_secret { " with a bearer token" }
                @if settings.ca_pem.is_some() { ", verified with a stored CA" }
            }
            dt { "Groups claim" } dd { (text(settings.claim.as_deref().unwrap_or("None; tokens can only assume roles"))) }
            dt { "ARN" } dd.mono { (text(&provider.arn)) }
        }
        @if settings.claim.is_some() && settings.key_set.is_none() { (redirect_uri(cx)) }
    }
}

/// The client id of the console, and the other audiences.
fn split_client_ids(settings: &OidcSettings) -> (&str, &[String]) {
    match settings.client_ids.split_first() {
        Some((first, others)) => (first, others),
        None => ("", &[]),
    }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let provider = edited_provider(cx).await?;
    let exists = provider.oidc.is_some();
    let proposed = OidcSettings { claim: Some("groups".to_owned()), ..OidcSettings::default() };
    let settings = provider.oidc.as_ref().unwrap_or(&proposed);
    let (client_id, audiences) = split_client_ids(settings);

    let command = Command::new("cairn sso add-oidc");
    let command = if exists { command.arg(&settings.issuer) } else { command.field("", "issuer") };
    let command = command.field("--client-id", "client_id").lines("--client-id", "audiences");
    let command = CLIENT_SECRET.flag(command, provider.has_client_secret);
    let command =
        BEARER_TOKEN.flag(command, provider.has_secret).if_set("keys", "--keys jwks.json").field("--claim", "claim");
    let body = html! {
        @if !exists {
            p.muted { "For logins to the console, first register a client with this redirect URI at the provider." }
            (redirect_uri(cx))
        }
        div.fields {
            @if !exists { (Field::text("issuer", "Issuer").required().help("Exactly as in tokens, such as https://id.example.org.")) }
            (fields::text("claim", "Groups claim", settings.claim.as_deref().unwrap_or_default())
                .help("Clear it if tokens only assume roles, as in CI jobs."))
        }
        div.fields {
            (fields::text("client_id", "Client ID", client_id).required())
            (CLIENT_SECRET.fields(provider.has_client_secret))
        }
        (fields::mapping(&settings.mapping))
        details open[provider.has_secret] {
            summary { "More settings" }
            div.stack {
                div.fields {
                    (fields::lines("audiences", "Other client IDs", audiences).help("Accepted as audiences. One on each line."))
                    (BEARER_TOKEN.fields(provider.has_secret))
                }
                (Field::code("keys", "JSON Web Key Set", 3).value(settings.key_set.as_deref().unwrap_or_default())
                    .help("With it, the issuer is never contacted, and the console does not offer its login."))
                (fields::advanced(settings.ca_pem.as_deref(), &settings.mapping))
            }
        }
    };
    let form = Form::new(form_url("sso-oidc", &provider)?, "Test and save", fields::flags(command, exists));
    let title = if exists { format!("Edit {}", provider.name) } else { "Add an OpenID Connect provider".to_owned() };
    Ok(Reply::dialog(title, form.fields(body)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let provider = edited_provider(cx).await?;
    let replace = provider.oidc.is_some();
    let old = provider.oidc.unwrap_or_default();
    let (client_id, audiences) = split_client_ids(&old);
    let mut client_ids = vec![fields::read_text(cx, "client_id", client_id)];
    client_ids.extend(fields::read_lines(cx, "audiences", audiences)?);
    let settings = OidcSettings {
        // The issuer identifies the provider, so an edit cannot change it.
        issuer: if replace { old.issuer } else { cx.required("issuer")?.trim().to_owned() },
        client_ids,
        ca_pem: cx.parse("ca")?,
        key_set: cx.parse("keys")?,
        claim: fields::read_optional_text(cx, "claim", old.claim.as_deref()),
        mapping: fields::read_mapping(cx, &old.mapping)?,
    };
    let request = PutOidcRequest {
        settings,
        bearer_token: BEARER_TOKEN.read(cx, provider.has_secret)?,
        client_secret: CLIENT_SECRET.read(cx, provider.has_client_secret)?,
        replace,
        skip_test: cx.flag("skip_test"),
    };
    Ok(saved(&cx.admin(endpoints::PUT_OIDC_PROVIDER, &request).await?))
}
