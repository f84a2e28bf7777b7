//! The sections "Access" and "My keys": users, groups, roles, policies, access keys and single sign-on.

mod change;
mod check;
mod credentials;
mod document;
mod editor;
mod fields;
mod identity;
mod keys;
mod lifecycle;
mod list;
mod reach;
mod snippets;
mod sso;
mod target;

use maud::{Markup, html};

use self::target::{KINDS, may_list, plural};
use super::{Route, routes};
use crate::context::Context;
use crate::reply::{Page, Reply, Section};
use crate::ui;
use crate::url::url;

pub static ROUTES: &[Route] = routes![
    GET "access" => list::show,
    GET "access-sso" => sso::list,
    GET "sso-provider" => sso::show,
    GET "sso-oidc" => sso::oidc::dialog,
    POST "sso-oidc" => sso::oidc::save,
    GET "sso-ldap" => sso::ldap::dialog,
    POST "sso-ldap" => sso::ldap::save,
    GET "sso-revoke" => sso::revoke_dialog,
    POST "sso-revoke" => sso::revoke,
    GET "sso-remove" => sso::removal_dialog,
    POST "sso-remove" => sso::remove,
    GET "access-check" => check::show,
    GET "identity" => identity::show,
    GET "identity-create" => lifecycle::create_dialog,
    POST "identity-create" => lifecycle::create,
    GET "identity-delete" => lifecycle::delete_dialog,
    POST "identity-delete" => lifecycle::delete,
    GET "identity-change" => change::dialog,
    POST "identity-change" => change::apply,
    GET "identity-document" => editor::dialog,
    POST "identity-document" => editor::save,
    POST "identity-validate" => editor::validate,
    GET "access-key-create" => keys::create_dialog,
    POST "access-key-create" => keys::create,
    GET "access-key-change" => keys::change_dialog,
    POST "access-key-change" => keys::change,
    GET "credentials" => credentials::show,
    POST "credentials" => credentials::reveal_temporary,
];

const SSO_TAB: &str = "Single sign-on";
const CHECK_TAB: &str = "Check access";

/// A page of "Access", with the tabs that the user may open.
fn page(cx: &Context<'_>, tab: &str, actions: Markup, content: Markup) -> Reply {
    let lists = KINDS.map(|kind| may_list(cx, kind).then(|| (plural(kind), url!("access", kind = kind))));
    let others = [
        cx.may("iam:ListOpenIDConnectProviders").then(|| (SSO_TAB, url!("access-sso"))),
        cx.may("iam:SimulatePrincipalPolicy").then(|| (CHECK_TAB, url!("access-check"))),
    ];
    let body = html! {
        (ui::header("Access", "Who may do what in this account.", actions))
        (ui::tabs(lists.into_iter().chain(others).flatten(), tab))
        (content)
    };
    Page::new(Section::Access, tab, body).into()
}
