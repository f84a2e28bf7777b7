//! The frame around every page. The menu offers only what the user may open.

use cairn_iam::PrincipalKind;
use maud::{DOCTYPE, Markup, html};

use crate::assets;
use crate::context::Context;
use crate::reply::{Page, Section};
use crate::ui::{self, icon, text};
use crate::url::url;

/// Each entry's section, route, icon, label and IAM actions. If actions are listed, the user needs one of them.
const MENU: [(Section, &str, &str, &str, &[&str]); 7] = [
    (Section::Overview, "", "gauge", "Overview", &["cairn:GetStatus"]),
    (Section::Cluster, "cluster", "server", "Cluster", &["cairn:GetStatus"]),
    (Section::Buckets, "buckets", "database", "Buckets", &[]),
    (Section::Transfers, "transfers", "move-right", "Transfers", &["cairn:ListTargets", "cairn:ListConsumers"]),
    (
        Section::Access,
        "access",
        "users",
        "Access",
        &["iam:ListUsers", "iam:ListGroups", "iam:ListRoles", "iam:ListPolicies"],
    ),
    (Section::Credentials, "credentials", "key-round", "My keys", &[]),
    (Section::Activity, "activity", "activity", "Activity", &["cairn:GetTrace", "cairn:ReadLog"]),
];

/// Renders a page. Without a login it has no menu.
pub fn render(page: &Page, context: Option<&Context<'_>>) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (ui::printable(&page.title)) " · Cairn" }
                link rel="icon" href=(assets::url("logo.svg"));
                link rel="stylesheet" href=(assets::url("console.css"));
                script src=(assets::url("console.js")) {}
                @if let Some(script) = page.script { script defer src=(assets::url(script)) {} }
            }
            body class=(if context.is_some() { "app" } else { "anonymous" }) {
                @if let Some(context) = context {
                    a.skip href="#main" { "Skip to the content" }
                    (sidebar(context, page.section))
                }
                main #main tabindex="-1" data-refresh=[page.refresh_seconds] { (page.body) }
                div #messages role="status" {}
                noscript { "The console needs JavaScript." }
            }
        }
    }
}

/// The name of the page that shows the nodes and the drives.
pub fn cluster_label(context: &Context<'_>) -> &'static str {
    if context.site.config.is_standalone { "Drives" } else { "Cluster" }
}

pub fn brand() -> Markup {
    html! { img src=(assets::url("logo.svg")) alt="" width="28" height="28"; "Cairn" }
}

fn sidebar(context: &Context<'_>, current: Option<Section>) -> Markup {
    let principal = &context.login.principal;
    let (name, kind) = match (principal.kind(), principal.entity()) {
        (PrincipalKind::Account, Some(account)) => ("root", format!("Account {}", account.name)),
        (PrincipalKind::User, Some(user)) => (user.name.as_str(), "User".to_owned()),
        (PrincipalKind::AssumedRole, Some(role)) => (role.name.as_str(), "Role".to_owned()),
        _ => (context.login.external_name().unwrap_or_default(), "Single sign-on".to_owned()),
    };
    html! {
        header.sidebar {
            a.brand href="./" { (brand()) }
            nav aria-label="Main" {
                @for (section, route, symbol, label, actions) in MENU {
                    @let label = if section == Section::Cluster { cluster_label(context) } else { label };
                    @if actions.is_empty() || actions.iter().any(|action| context.may(action)) {
                        a href=(url!(route)) aria-current=[(Some(section) == current).then_some("page")] { (icon(symbol)) (label) }
                    }
                }
            }
            @if !context.address.secure {
                p.insecure title="Keys and data can be read on the network. Start the server with TLS, or use a proxy that has it." {
                    (icon("lock-open")) span { "Connection not encrypted" }
                }
            }
            div.account {
                div title=(ui::printable(principal.arn())) { strong { (text(name)) } small { (text(&kind)) } }
                button.quiet.square type="button" data-theme-switch aria-label="Switch between light and dark" title="Light or dark" { (icon("sun-moon")) }
                form method="post" action="logout" {
                    button.quiet.square aria-label="Log out" title="Log out" { (icon("log-out")) }
                }
            }
        }
    }
}
