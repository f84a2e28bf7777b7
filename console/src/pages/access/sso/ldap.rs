//! The properties and the form of the LDAP directory.

use cairn_admin_api::api::sso::{LdapSettings, PutLdapRequest};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::{edited_provider, fields, form_url, saved};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{Command, Field, Form, text};

pub fn properties(settings: &LdapSettings) -> Markup {
    let code = |content: &str| html! { code { (text(content)) } };
    html! {
        dl.properties {
            dt { "URL" } dd { (text(&settings.url)) }
            dt { "Encryption" } dd {
                @if settings.start_tls { "StartTLS" } @else if settings.url.starts_with("ldaps:") { "TLS" } @else { "None" }
                @if settings.ca_pem.is_some() { ", verified with a stored CA" }
            }
            dt { "Bind DN" } dd { (code(&settings.bind_dn)) }
            dt { "Users" } dd {
                (code(&settings.user_filter)) " in " (code(&settings.user_base)) ", named by " (code(&settings.username_attribute))
            }
            dt { "Groups" } dd {
                @match &settings.group_base {
                    Some(base) => { (code(&settings.group_filter)) " in " (code(base)) }
                    None => { "The attribute " (code("memberOf")) " of the user" }
                }
            }
        }
    }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let provider = edited_provider(cx).await?;
    let exists = provider.ldap.is_some();
    let proposed = LdapSettings {
        user_filter: "(uid={username})".to_owned(),
        username_attribute: "uid".to_owned(),
        group_filter: "(member={dn})".to_owned(),
        ..LdapSettings::default()
    };
    let settings = provider.ldap.as_ref().unwrap_or(&proposed);
    let command = Command::new("cairn sso add-ldap")
        .field("", "url")
        .if_set("start_tls", "--start-tls")
        .if_set("allow_plaintext", "--allow-plaintext")
        .field("--bind-dn", "bind_dn")
        .words("--bind-password-file password.txt")
        .field("--user-base", "user_base")
        .field("--user-filter", "user_filter")
        .field("--username-attribute", "username_attribute")
        .field("--group-base", "group_base")
        .field("--group-filter", "group_filter");
    let body = html! {
        (fields::text("url", "URL", &settings.url).required().help("ldaps://HOST[:PORT], or ldap://HOST[:PORT] with StartTLS."))
        (Field::checkbox("start_tls", "StartTLS", settings.start_tls))
        div.fields {
            (fields::text("bind_dn", "Bind DN", &settings.bind_dn).required().help("The entry that searches for users and groups."))
            (Field::secret("bind_password", "Bind password").required()
                .help(if exists { fields::STORED_SECRET_HELP } else { fields::SECRET_HELP }))
        }
        div.fields {
            (fields::text("user_base", "User base", &settings.user_base).required().help("Such as ou=people,dc=example,dc=org."))
            (fields::text("group_base", "Group base", settings.group_base.as_deref().unwrap_or_default())
                .help("Without it, map the full DNs in memberOf."))
        }
        (fields::mapping(&settings.mapping))
        details {
            summary { "More settings" }
            div.stack {
                div.fields {
                    (fields::text("user_filter", "User filter", &settings.user_filter))
                    (fields::text("username_attribute", "User name attribute", &settings.username_attribute))
                    (fields::text("group_filter", "Group filter", &settings.group_filter))
                }
                (fields::advanced(settings.ca_pem.as_deref(), &settings.mapping))
                (Field::checkbox("allow_plaintext", "Allow ldap:// without StartTLS", settings.allow_plaintext)
                    .help("Passwords can then be read on the network."))
            }
        }
    };
    let form = Form::new(form_url("sso-ldap", &provider)?, "Test and save", fields::flags(command, exists));
    Ok(Reply::dialog(if exists { "Edit the LDAP directory" } else { "Add an LDAP directory" }, form.fields(body)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let provider = edited_provider(cx).await?;
    let replace = provider.ldap.is_some();
    let old = provider.ldap.unwrap_or_default();
    let settings = LdapSettings {
        url: fields::read_text(cx, "url", &old.url),
        start_tls: cx.flag("start_tls"),
        allow_plaintext: cx.flag("allow_plaintext"),
        ca_pem: cx.parse("ca")?,
        bind_dn: fields::read_text(cx, "bind_dn", &old.bind_dn),
        user_base: fields::read_text(cx, "user_base", &old.user_base),
        user_filter: fields::read_text(cx, "user_filter", &old.user_filter),
        username_attribute: fields::read_text(cx, "username_attribute", &old.username_attribute),
        group_base: fields::read_optional_text(cx, "group_base", old.group_base.as_deref()),
        group_filter: fields::read_text(cx, "group_filter", &old.group_filter),
        mapping: fields::read_mapping(cx, &old.mapping)?,
    };
    let bind_password = cx.required("bind_password")?.to_owned();
    let request = PutLdapRequest { settings, bind_password, replace, skip_test: cx.flag("skip_test") };
    Ok(saved(&cx.admin(endpoints::PUT_LDAP_PROVIDER, &request).await?))
}
