//! The notice of an upgrade that is not finalized, and the dialog that finalizes it.

use cairn_admin_api::api::upgrade::{FinalizeUpgradeRequest, UpgradeStatus};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use super::{action_button, list, plan_dialog};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};
use crate::url::url;

const TITLE: &str = "Finalize the upgrade";

pub fn notice(cx: &Context<'_>, upgrade: &UpgradeStatus) -> Markup {
    html! {
        @if upgrade.target.is_some() {
            (ui::notice(Tone::Info, html! {
                p { strong { "An upgrade is in progress. " } "It can be rolled back until it is finalized." }
                @if upgrade.blockers.is_empty() {
                    (action_button(cx, "cairn:FinalizeUpgrade", url!("upgrade"), "circle-check", TITLE))
                } @else { (list(&upgrade.blockers)) }
            }))
        }
    }
}

pub async fn plan(cx: &Context<'_>) -> Result<Reply> {
    let body = cx.admin(endpoints::GET_STATUS, &Empty {}).await.map(|status| match status.upgrade {
        UpgradeStatus { target: None, .. } => ui::notice(Tone::Good, "There is no upgrade to finalize."),
        UpgradeStatus { blockers, .. } if !blockers.is_empty() => ui::notice(Tone::Warning, list(&blockers)),
        UpgradeStatus { version, target: Some(target), warnings, .. } => {
            let form = Form::new(url!("upgrade", version = target), TITLE, Command::new("cairn upgrade finalize"));
            form.confirm("finalize").fields(html! {
                p { "This raises the state machine version from " (version) " to " (target) ", and enables the new features." }
                (ui::notice(Tone::Warning, "No node can return to the previous release afterwards."))
                @if !warnings.is_empty() { (ui::notice(Tone::Warning, list(&warnings))) }
            })
        }
    });
    plan_dialog(TITLE, body)
}

pub async fn finalize(cx: &Context<'_>) -> Result<Reply> {
    let version = cx.parse("version")?.ok_or_else(|| Error::invalid("the version is missing"))?;
    cx.admin(endpoints::FINALIZE_UPGRADE, &FinalizeUpgradeRequest { version }).await?;
    Ok(Reply::done("The upgrade is finalized."))
}
