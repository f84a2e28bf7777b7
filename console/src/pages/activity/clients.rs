//! The busiest clients, and the requests that are running now.

use cairn_admin_api::api::clients::ClientsRequest;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use cairn_admin_api::format::traffic::{client_columns, latency};
use maud::html;

use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Tone, text};
use crate::url::url;

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let by = cx.parse("by")?.unwrap_or_default();
    let clients = cx.admin(endpoints::GET_CLIENTS, &ClientsRequest { by }).await?;
    let choices = html! { @for by in ["user", "bucket", "address"] { a.button.small href=(url!("clients", by = by)) { "By " (by) } } };
    let groups = html! {
        @for (name, traffic) in clients.ranked() {
            tr { td.bucket-name { (text(name)) } @for value in client_columns(traffic) { td.number { (value) } } }
        }
    };
    let running = html! {
        @for request in &clients.running {
            tr {
                td { (request.method) " " (text(&request.target)) div { small { (text(&request.user)) " at " (request.address) } } }
                td.number { (latency(Some(request.duration_micros))) }
                td.number { (bytes(request.bytes)) }
            }
        }
    };
    let headings = ["Name", "Requests|number", "Errors|number", "Data|number", "Slowest|number", "Running|number"];
    let body = html! {
        @for it in &clients.missing_nodes { (ui::notice(Tone::Warning, format!("Requests of node {} are missing: {}.", it.node, it.reason))) }
        (ui::card(format!("The last two seconds, by {by}"), choices, ui::table("Clients", &headings, groups)))
        (ui::card("Running now", html! {}, ui::table("Running requests", &["Request", "Time|number", "Data|number"], running)))
        (Command::new("cairn top").option("--by", by))
    };
    Ok(super::frame(cx, super::CLIENTS, body).live(1).into())
}
