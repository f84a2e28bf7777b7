//! Access keys. The parameter `user` names their owner; without it, they are the root keys of the account.

use cairn_admin_api::api::identity::{AddRootKeyRequest, Change, ChangeKeyRequest, Key, KeyAction, Kind, NewKey};
use cairn_admin_api::endpoints;
use cairn_admin_api::grant::Scope;
use maud::{Markup, html};

use super::fields;
use super::snippets::snippets;
use super::target::Target;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, icon, text};
use crate::url::url;

const DAY_SECONDS: u64 = 24 * 3600;

const LIFETIMES: [(&str, &str); 5] =
    [("", "Never"), ("1", "After a day"), ("30", "After 30 days"), ("90", "After 90 days"), ("365", "After a year")];

const RESTRICTIONS: [(&str, &str); 3] =
    [("", "Everything that the user may do"), ("bucket", "One bucket or prefix"), ("policy", "A policy")];

/// Whether the current login was made with this access key, and would therefore end with it.
fn is_of_login(cx: &Context<'_>, access_key: &str) -> bool {
    cx.login.principal.permanent_key() == Some(access_key)
}

pub fn card(cx: &Context<'_>, user: Option<&str>, keys: Result<&Vec<Key>, &Error>) -> Markup {
    let title = if user.is_some() { "Access keys" } else { "Root keys" };
    let create = html! {
        @if cx.may("iam:CreateAccessKey") {
            @let route = url!("access-key-create", user = user.unwrap_or_default());
            (ui::dialog_button(route, "small", html! { (icon("plus")) "Create key" }))
        }
    };
    let headings = ["Access key", "Status", "Created|wide", "Expires|wide", "Last used|wide", "Actions|row-actions"];
    ui::card(
        title,
        create,
        match keys {
            Err(error) => ui::failure(error),
            Ok(keys) if keys.is_empty() => {
                html! { p.muted { "Without a key, this user cannot use S3 or the console." } }
            }
            Ok(keys) => ui::table(title, &headings, html! { @for key in keys { (row(cx, key)) } }),
        },
    )
}

fn row(cx: &Context<'_>, key: &Key) -> Markup {
    let time_or_never = |time: Option<u64>| time.map_or_else(|| html! { "Never" }, ui::time);
    let button = |action: &str, classes, label| {
        ui::dialog_button(url!("access-key-change", access_key = key.access_key, action = action), classes, label)
    };
    html! {
        tr.key-row {
            td {
                span.mono { (text(&key.access_key)) }
                @if is_of_login(cx, &key.access_key) { " " (ui::badge(Tone::Info, "This login")) }
                @if let Some(restriction) = key.restriction() { div { small { "Restricted to " (text(&restriction)) } } }
                @if key.site_key { " " (ui::badge(Tone::Info, "Site key")) }
            }
            td { (ui::badge(if key.status() == "active" { Tone::Good } else { Tone::Warning }, key.status())) }
            td.wide.muted { (ui::time(key.created_ms)) }
            td.wide.muted { (time_or_never(key.expires_ms)) }
            td.wide.muted title="Recorded at most once an hour" { (time_or_never(key.last_used_ms)) }
            td.row-actions {
                @if cx.may("iam:UpdateAccessKey") {
                    @let (action, label) = if key.active { ("disable", "Disable") } else { ("enable", "Enable") };
                    (button(action, "quiet small", label))
                }
                @if cx.may("iam:DeleteAccessKey") { (button("remove", "quiet small danger", "Delete")) }
            }
        }
    }
}

pub async fn create_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (command, fields) = match cx.optional("user") {
        Some(name) => (
            Command::new("cairn key add")
                .arg(name)
                .template("--expires", "{days}d")
                .when("restriction", "bucket", |command| {
                    command.field("--bucket", "bucket").field("--access", "access")
                })
                .when("restriction", "policy", |command| command.words("--policy policy.json")),
            html! {
                p { "The key can never do more than " (Target { kind: Kind::User, name }) "." }
                (Field::select("restriction", "Restrict it to", RESTRICTIONS))
                (ui::fields_when("restriction", "bucket", fields::grant(false)))
                (ui::fields_when("restriction", "policy", Field::code("policy", "Policy", 10)))
                (Field::select("days", "Expires", LIFETIMES))
            },
        ),
        None => (
            Command::new("cairn key add --root"),
            ui::notice(Tone::Warning, "No policy limits a root key. For an application, create a user instead."),
        ),
    };
    let action = url!("access-key-create", user = cx.optional("user").unwrap_or_default());
    Ok(Reply::dialog("Create an access key", Form::new(action, "Create", command).fields(fields)))
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let Some(name) = cx.optional("user") else {
        let created = cx.admin(endpoints::ADD_ROOT_KEY, &AddRootKeyRequest::default()).await?;
        return Ok(reveal(cx, "Created a root key.", &created.key));
    };
    let expires_in_seconds = cx.parse::<u64>("days")?.map(|days| days.saturating_mul(DAY_SECONDS));
    let target = Target { kind: Kind::User, name };
    let policy = match cx.optional("restriction") {
        None => None,
        Some("bucket") => {
            Some(Scope::parse(cx.required("bucket")?.trim()).map_err(Error::invalid)?.policy(fields::access(cx)?))
        }
        Some("policy") => Some(cx.required("policy")?.to_owned()),
        Some(_) => return Err(Error::invalid("the restriction must be bucket or policy")),
    };
    let changed = target.change(cx, Change::AddKey { expires_in_seconds, policy }).await?;
    let key = changed.key.as_ref().ok_or_else(|| Error::internal("the response has no key"))?;
    Ok(reveal(cx, &format!("Created a key for {target}."), key))
}

/// Shows a new access key and its secret. The console shows the secret of a permanent key nowhere else.
pub fn reveal(cx: &Context<'_>, message: &str, key: &NewKey) -> Reply {
    Reply::dialog(
        "Save the secret key",
        html! {
            p { (text(message)) @if let Some(expires) = key.expires_ms { " It expires on " (ui::time(expires)) "." } }
            (ui::notice(Tone::Warning, "The secret key is shown only once. If it is lost, create another key."))
            (ui::copyable("Access key", &key.access_key))
            (ui::copyable("Secret key", &key.secret_key))
            (snippets(cx, (&key.access_key, &key.secret_key), None))
            div.form-buttons { button.primary type="button" data-close { "Done" } }
        },
    )
}

fn change_request(cx: &Context<'_>) -> Result<ChangeKeyRequest> {
    let action = match cx.required("action")? {
        "enable" => KeyAction::Enable,
        "disable" => KeyAction::Disable,
        "remove" => KeyAction::Remove,
        _ => return Err(Error::invalid("the action must be enable, disable or remove")),
    };
    Ok(ChangeKeyRequest {
        access_key: cx.required("access_key")?.to_owned(),
        action,
        force: cx.flag("force"),
        dry_run: false,
    })
}

pub async fn change_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (request, verb) =
        (ChangeKeyRequest { force: true, dry_run: true, ..change_request(cx)? }, cx.required("action")?);
    let key = cx.admin(endpoints::CHANGE_ACCESS_KEY, &request).await?;
    let ends_login = request.action != KeyAction::Enable && is_of_login(cx, &key.access_key);
    let mut command = Command::new("cairn key").arg(verb).arg(&key.access_key);
    if ends_login {
        command = command.words("--force");
    }
    let route = url!("access-key-change", access_key = key.access_key, action = verb, force = ends_login);
    let (title, form, effect) = match request.action {
        KeyAction::Enable => {
            ("Enable a key", Form::new(route, "Enable", command), "Requests with this key are accepted again.")
        }
        KeyAction::Disable => (
            "Disable a key",
            Form::new(route, "Disable", command).dangerous(),
            "Requests with this key are refused until it is enabled. The logins and sessions that it created end.",
        ),
        KeyAction::Remove => (
            "Delete a key",
            Form::new(route, "Delete", command.words("--yes")).dangerous(),
            "The key cannot be restored. The logins and sessions that it created end.",
        ),
    };
    Ok(Reply::dialog(
        title,
        form.fields(html! {
            dl.properties {
                dt { "Access key" } dd.mono { (text(&key.access_key)) }
                dt { "Owner" } dd { (text(key.user.as_deref().unwrap_or("The root of the account"))) }
                dt { "Last used" } dd { (key.last_used_ms.map_or_else(|| html! { "Never" }, ui::time)) }
            }
            p { (effect) }
            @if ends_login { (ui::notice(Tone::Warning, "You are logged in with this key, and will be logged out.")) }
        }),
    ))
}

pub async fn change(cx: &Context<'_>) -> Result<Reply> {
    let request = change_request(cx)?;
    let key = cx.admin(endpoints::CHANGE_ACCESS_KEY, &request).await?;
    let message = format!("{} key {}.", ["Enabled", "Disabled", "Deleted"][request.action as usize], key.access_key);
    let has_ended_login = request.action != KeyAction::Enable && is_of_login(cx, &key.access_key);
    Ok(Reply::Done { message, next: has_ended_login.then(|| url!("login")) })
}
