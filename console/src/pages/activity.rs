//! The activity pages: the live request trace and the operation log.

mod clients;
mod log;
mod trace;

use maud::{Markup, html};

use super::{Route, routes};
use crate::context::Context;
use crate::reply::{Page, Section};
use crate::ui;
use crate::url::url;

pub static ROUTES: &[Route] = routes![GET "activity" => trace::page, GET "trace" => trace::poll, GET "clients" => clients::page, GET "log" => log::page];

const TRACE: &str = "Live requests";
const CLIENTS: &str = "Busiest clients";
const LOG: &str = "Operation log";

fn frame(cx: &Context<'_>, tab: &str, body: Markup) -> Page {
    let tabs =
        [(TRACE, "activity", "cairn:GetTrace"), (CLIENTS, "clients", "cairn:GetTrace"), (LOG, "log", "cairn:ReadLog")];
    let tabs = tabs.into_iter().filter(|(.., action)| cx.may(action)).map(|(label, route, _)| (label, url!(route)));
    let body = html! {
        (ui::header("Activity", "The requests of clients, and the changes that the cluster has recorded.", html! {}))
        (ui::tabs(tabs, tab))
        (body)
    };
    Page::new(Section::Activity, tab, body)
}

fn filter_form(cx: &Context<'_>, route: &'static str, fields: Markup, switches: Markup) -> Markup {
    html! {
        form.activity-filters action=(route) role="search" aria-label="Filters" {
            div.fields { (fields) }
            div.actions {
                (switches)
                div.actions {
                    @if cx.head.uri.query().is_some() { a.button.quiet href=(route) { "Reset" } }
                    button { (ui::icon("funnel")) "Apply filters" }
                }
            }
        }
    }
}
