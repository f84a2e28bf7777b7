//! Logging in and out. These are the only routes that need no login.

use cairn_gateway::frontend::Body;
use cairn_iam::Principal;
use cairn_identity::login::{Login, LoginError};
use futures::future::BoxFuture;
use http::{Method, Response, StatusCode, header};
use maud::{Markup, html};

use super::{Route, routes};
use crate::error::{Error, Result};
use crate::layout;
use crate::reply::{Page, Reply};
use crate::ui::{self, Field, Tone, text};
use crate::url::{Url, url};
use crate::visit::{CookieKind, Visit};

type Handler = for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<Reply>>;

/// The longest `next` link that is kept through an OpenID Connect login. It is part of the login's state, which must fit in a
/// cookie.
const NEXT_BYTES_MAX: usize = 2048;

static ROUTES: &[Route<Handler>] = routes![
    GET "login" => page,
    POST "login" => with_key,
    POST "login-ldap" => with_ldap,
    POST "login-link" => with_link,
    GET "login-oidc" => begin_oidc,
    GET "oidc-callback" => finish_oidc,
    POST "logout" => log_out,
];

pub fn find(method: &Method, path: &str) -> Option<Handler> {
    ROUTES.iter().find(|route| route.0 == method && route.1 == path).map(|route| route.2)
}

/// The page to show after the login.
fn next(visit: &Visit) -> Url {
    visit.optional("next").and_then(Url::parse).unwrap_or_else(|| url!(""))
}

/// The login page. When a login expires, the page's script fetches this and shows it as a dialog, so that the user's input on the
/// open page is not lost.
async fn page(visit: &Visit) -> Result<Reply> {
    if visit.is_fetch() {
        let body = html! { p { "Your login has expired. What you have entered is still there." } (methods(visit)?) };
        return Ok(Reply::dialog("Log in again", body));
    }
    Ok(login_page(
        visit,
        html! {
            @if let Some(token) = visit.optional("token") {
                // Only a POST consumes the token, because mail scanners fetch links. Submit the form automatically only if the
                // user opened the link directly: another site could otherwise log the user in to an attacker's account.
                @let is_typed = visit.header("sec-fetch-site") == Some("none");
                form.form method="post" action="login-link" data-submit-on-load[is_typed] {
                    input type="hidden" name="token" value=(token);
                    button.primary { "Log in with this link" }
                }
                p.divider { "or" }
            }
        },
    )?
    .into())
}

fn login_page(visit: &Visit, first: Markup) -> Result<Page> {
    let body = html! {
        div.brand { (layout::brand()) }
        div.card.stack { h1 { "Log in" } (first) (methods(visit)?) }
    };
    Ok(Page::new(None, "Log in", body))
}

fn methods(visit: &Visit) -> Result<Markup> {
    let (methods, next) = (visit.client.sso().login_methods().map_err(LoginError::from)?, next(visit));
    let has_sso = methods.ldap || !methods.oidc.is_empty();
    let new_tab = visit.is_fetch().then_some("_blank");
    Ok(html! {
        @for provider in &methods.oidc {
            a.button href=(url!("login-oidc", provider = provider, next = next)) target=[new_tab] {
                (ui::icon("log-in")) span { "Log in with " (text(provider)) }
            }
        }
        @if methods.ldap {
            form.form method="post" action=(url!("login-ldap", next = next)) {
                (Field::text("username", "User name").required().autocomplete("username"))
                (Field::password("password", "Password").required().autocomplete("current-password"))
                button.primary { "Log in with LDAP" }
            }
        }
        @if has_sso { p.divider { "or" } }
        form.form method="post" action=(url!("login", next = next)) {
            (Field::text("access_key", "Access key").required().autocomplete("username").autofocus(!has_sso))
            (Field::password("secret_key", "Secret key").required().autocomplete("current-password"))
            button.primary[!has_sso] { "Log in" }
        }
        p.muted { "On the server, " code { "cairn console" } " prints a link that logs you in." }
        @if !visit.address.secure {
            (ui::notice(Tone::Warning, html! {
                strong { "This connection is not encrypted. " }
                "Unless the server runs on this machine, keys and data can be read on the network."
            }))
        }
    })
}

/// Records a login attempt in the metrics, and sets the login cookie if it succeeded.
fn begin(visit: &Visit, method: &'static str, attempt: Result<Login, LoginError>) -> Result<()> {
    let result = match attempt.as_ref().map_err(LoginError::status) {
        Ok(_) => "success",
        Err(401) => "denied",
        Err(429) => "throttled",
        Err(_) => "error",
    };
    visit.site.login_counts.get_or_create(&[("method", method), ("result", result)]).inc();
    let (login, source) = (attempt?, visit.client.peer.address);
    tracing::info!(principal = login.principal.arn(), method, %source, "logged in to the console");
    visit.set_cookie(CookieKind::Login, &visit.site.logins.cookie(&login))
}

async fn with_key(visit: &Visit) -> Result<Reply> {
    let (access_key, secret_key) = (visit.required("access_key")?.trim(), visit.required("secret_key")?);
    begin(visit, "key", visit.site.logins.with_key(visit.client.peer.address, access_key, secret_key).await)?;
    Ok(Reply::done_and_go("", next(visit)))
}

async fn with_link(visit: &Visit) -> Result<Reply> {
    begin(visit, "link", visit.site.logins.with_link(visit.client.peer.address, visit.required("token")?).await)?;
    Ok(Reply::done_and_go("", url!("")))
}

async fn with_ldap(visit: &Visit) -> Result<Reply> {
    let (client, username, password) = (&visit.client, visit.required("username")?, visit.required("password")?);
    let origin = (client.sso(), &client.caller(Principal::ANONYMOUS), client.peer.address);
    begin(visit, "ldap", visit.site.logins.with_ldap(origin, username, password).await)?;
    Ok(Reply::done_and_go("", next(visit)))
}

async fn begin_oidc(visit: &Visit) -> Result<Reply> {
    let (client, provider) = (&visit.client, visit.required("provider")?);
    let (caller, callback) = (client.caller(Principal::ANONYMOUS), format!("{}oidc-callback", visit.address));
    let next = Some(next(visit).to_string()).filter(|next| next.len() <= NEXT_BYTES_MAX).unwrap_or_default();
    let (url, flow) = visit.site.logins.begin_oidc((client.sso(), &caller), provider, callback, next).await?;
    visit.set_cookie(CookieKind::CodeFlow, &flow)?;
    let response = Response::builder().status(StatusCode::SEE_OTHER).header(header::LOCATION, url);
    Ok(Reply::Raw(Box::new(response.body(Body::empty()).map_err(Error::internal)?)))
}

async fn finish_oidc(visit: &Visit) -> Result<Reply> {
    let (client, flow) = (&visit.client, visit.cookie(CookieKind::CodeFlow)?);
    visit.set_cookie(CookieKind::CodeFlow, "")?;
    // Do not show the error description from the URL: any site can link here and choose that text.
    let rejected =
        || Error::new(StatusCode::UNAUTHORIZED, "the login was canceled or rejected at the identity provider");
    let state_and_code = visit.optional("state").zip(visit.optional("code")).ok_or_else(rejected)?;
    let origin = (client.sso(), &client.caller(Principal::ANONYMOUS), client.peer.address);
    let attempt = visit.site.logins.with_code(origin, &flow, state_and_code).await;
    let next = attempt.as_ref().ok().and_then(|(_, next)| Url::parse(next)).unwrap_or_else(|| url!(""));
    begin(visit, "oidc", attempt.map(|(login, _)| login))?;
    Ok(Reply::Redirect(next))
}

/// Logs out. The cookie is cleared even if the cluster cannot record the logout.
async fn log_out(visit: &Visit) -> Result<Reply> {
    let (logins, cookie) = (&visit.site.logins, visit.cookie(CookieKind::Login)?);
    visit.set_cookie(CookieKind::Login, "")?;
    let message = match async { logins.log_out(logins.open_cookie(&cookie)?).await }.await {
        Ok(()) | Err(LoginError::Expired) => "You are logged out.".to_owned(),
        Err(error) => format!("This browser is logged out, but the cluster could not record it: {error}."),
    };
    Ok(Reply::done_and_go(message, url!("login")))
}
