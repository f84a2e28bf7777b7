//! Data that leaves or enters the cluster: targets, their consumers, and migrations.

mod consumers;
mod migrations;
pub(super) mod target_form;
mod targets;

use cairn_admin_api::api::consumer::ListConsumersRequest;
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use super::{Route, routes};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, icon};
use crate::url::{Url, url};

pub static ROUTES: &[Route] = routes![
    GET "transfers" => page,
    GET "target-add" => targets::add_dialog,
    POST "target-add" => targets::add,
    GET "target" => targets::dialog,
    POST "target-test" => targets::test,
    POST "target-remove" => targets::remove,
    GET "consumer" => consumers::dialog,
    POST "consumer-clear" => consumers::clear,
    POST "consumer-retry" => consumers::retry,
    POST "consumer-verify" => consumers::verify,
    GET "migration" => migrations::dialog,
];

const REFRESH_SECONDS: u32 = 3;

/// A dialog lists this many keys.
const KEYS_MAX: usize = 50;

async fn page(cx: &Context<'_>) -> Result<Reply> {
    let request = ListConsumersRequest { after: cx.parse("after")?, ..ListConsumersRequest::default() };
    let consumers = cx.admin(endpoints::LIST_CONSUMERS, &request).await.map(|page| consumers::table(cx, &page));
    let targets = cx.admin(endpoints::LIST_TARGETS, &Empty {}).await.map(|targets| targets::table(&targets));
    let card =
        |title, body: Result<Markup>| ui::card(title, html! {}, body.unwrap_or_else(|error| ui::failure(&error)));
    let add = html! {
        @if cx.may(target_form::PUT_TARGET) { (ui::dialog_button(url!("target-add"), "primary", html! { (icon("plus")) "Add a target" })) }
    };
    let migrations = cx.admin(endpoints::LIST_MIGRATIONS, &Empty {}).await.map(|found| migrations::table(&found));
    let body = html! {
        (ui::header("Transfers", "Notifications and replicas that buckets send, and migrations from other servers.", add))
        (card("Targets", targets))
        (card("Notifications and replication", consumers))
        (card("Migrations", migrations))
    };
    Ok(Page::new(Section::Transfers, "Transfers", body).live(REFRESH_SECONDS).into())
}

fn details_button(url: Url, of: &str) -> Markup {
    ui::dialog_button(url, "small", html! { "Details" span.visually-hidden { " of " (of) } })
}

/// A table of the first few `keys`, each with its problem.
fn key_table<'a>(label: &str, keys: impl ExactSizeIterator<Item = (&'a str, String)>) -> Markup {
    let count = keys.len();
    let rows = html! { @for (key, problem) in keys.take(KEYS_MAX) { tr { td { (ui::text(key)) } td { (ui::text(&problem)) } } } };
    html! {
        @if count > 0 { (ui::table(label, &["Key", "Problem"], rows)) }
        @if count > KEYS_MAX { small { "These are the first " (KEYS_MAX) ". The command line lists more." } }
    }
}
